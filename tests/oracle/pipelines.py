"""Generates a cached pipeline over files from a seed, and a sequence of edits. `programs.py` explains the notation.

After each edit, the cell makes a dry run and a run. The results and the output are compared with plain Python, and
`reruns.py` checks which steps ran. For that, the cell lists the inputs of each step, without the help of mpreg_lab.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field

from tests.oracle import ways
from tests.oracle.programs import Cell, Program, named
from tests.oracle.reruns import DRAWS


@dataclass(frozen=True)
class Reader:
    """An expression for the numbers in the file `path`."""

    name: str
    ending: str
    imports: str
    source: str


_PANDAS, _POLARS, _DUCKDB = "import pandas as pd", "import polars as pl", "import duckdb"
_PARQUET = "import pyarrow.parquet as pq"
_ON_THREAD = "ThreadPoolExecutor(1).submit(lambda: {}).result()"
READERS = (
    Reader("pathlib", "csv", "", "pathlib.Path(path).read_text().split()[1:]"),
    Reader("csv", "csv", "import csv", "[row['x'] for row in csv.DictReader(open(path))]"),
    Reader("pandas, CSV", "csv", _PANDAS, "pd.read_csv(path)['x']"),
    Reader("pandas, Parquet", "parquet", _PANDAS, "pd.read_parquet(path)['x']"),
    Reader("pyarrow, CSV", "csv", "from pyarrow.csv import read_csv", "read_csv(path)['x'].to_pylist()"),
    Reader("pyarrow, Parquet", "parquet", _PARQUET, "pq.read_table(path)['x'].to_pylist()"),
    Reader("ParquetFile", "parquet", _PARQUET, "pq.ParquetFile(path).read()['x'].to_pylist()"),
    Reader("polars, CSV", "csv", _POLARS, "pl.read_csv(path)['x']"),
    Reader("polars, lazy", "parquet", "from polars import scan_parquet", "scan_parquet(path).collect()['x']"),
    Reader("DuckDB, SQL", "csv", _DUCKDB, "duckdb.connect().sql(f\"select x from '{path}'\").fetchnumpy()['x']"),
    Reader("DuckDB, Parquet", "parquet", _DUCKDB, "duckdb.connect().read_parquet(str(path)).fetchnumpy()['x']"),
    Reader("NumPy, text", "csv", "import numpy as np", "np.loadtxt(path, skiprows=1)"),
    Reader("NumPy, mapped", "npy", "import numpy as np", "np.load(path, mmap_mode='r')"),
    Reader("Pillow", "png", "import PIL.Image", "PIL.Image.open(path).tobytes()"),
    Reader(
        "on a thread",
        "parquet",
        f"{_PANDAS}\nfrom concurrent.futures import ThreadPoolExecutor",
        _ON_THREAD.format("pd.read_parquet(path)['x']"),
    ),
)


@dataclass(frozen=True)
class Location:
    """How a step gets from the name of a file to its path."""

    name: str
    path: str
    argument: str = "name"
    define: str = ""


LOCATIONS = (
    Location("string as argument", "given", "'data$/' + name"),
    Location("Path as argument", "given", "pathlib.Path('data$', name)"),
    Location("absolute path as argument", "given", "os.path.abspath('data$/' + name)"),
    Location("folder and name as argument", "given[0] / given[1]", "(pathlib.Path('data$'), name)"),
    Location("constant folder", "f'data$/{given}'"),
    Location("global folder", "FOLDER$ / given", define="FOLDER$ = pathlib.Path('data$')"),
    Location("resolved path", "pathlib.Path('data$', given).resolve()"),
    Location("folder in a dict", "os.path.join(PLACES$['in'], given)", define="PLACES$ = {'in': 'data$'}"),
    Location("computed folder", "os.path.join('DATA$'.lower(), given)"),
)


@dataclass(frozen=True)
class Listing:
    """An expression for the names of the files that end with `<ending>`."""

    name: str
    source: str
    sees_all: bool = False
    """Whether the other files of the folder are inputs too."""


LISTINGS = (
    Listing("glob", "map(os.path.basename, glob.glob('data$/*.<ending>'))"),
    Listing("Path.glob", "[path.name for path in pathlib.Path('data$').glob('*.<ending>')]"),
    Listing("rglob", "[path.name for path in pathlib.Path('data$').rglob('*.<ending>')]"),
    Listing("listdir", "[name for name in os.listdir('data$') if name.endswith('.<ending>')]", sees_all=True),
    Listing("walk", "fnmatch.filter(next(os.walk('data$'))[2], '*.<ending>')", sees_all=True),
)
OPTIONAL_FILES = {
    "exists": "path = pathlib.Path('side$', 'rate')\n    return int(path.read_text()) if path.exists() else 1",
    "isfile": "return int(open('side$/rate').read()) if os.path.isfile('side$/rate') else 1",
    "FileNotFoundError": "try: return int(open('side$' + os.sep + 'rate').read())\n    except OSError: return 1",
}
"""The body of a function that reads a file if it exists."""
WRITERS = {
    "write_text": ("", "pathlib.Path(path).write_text(f'x\\n{total}\\n')"),
    "rename": ("", "pathlib.Path(path + '.new').write_text(f'x\\n{total}\\n'); os.replace(path + '.new', path)"),
    "to_csv": (_PANDAS, "pd.DataFrame({'x': [total]}).to_csv(path, index=False)"),
    "write_csv": (_POLARS, "pl.DataFrame({'x': [total]}).write_csv(path)"),
    "COPY": (_DUCKDB, "duckdb.connect().execute(f\"copy (select {total} as x) to '{path}'\")"),
}

_FUNCTIONS = {
    "find": "def find$():\n    return sorted(<listing>)",
    "load": "def load$(given):\n    path = <path>\n    return [int(x) + <k> // 2 for x in <reader>]",
    "helper": "def limited$(x):\n    return min(x, LIMIT$) + <k> // 2",
    "clean": "def clean$(rows):\n    return [limited$(x) * (1 + <k> // 2) for x in rows]",
    "rate": "def rate$():\n    <optional>",
    "total": "def total$(tables, factor):\n    return sum(map(sum, tables)) * factor * rate$() + <k> // 2",
    "report": "def report$(total):\n    os.makedirs('out$', exist_ok=True)\n    path = 'out$/' + 'report.csv'.lower()\n"
    "    <writer>\n    return path",
    "review": "def review$(path):\n    return pathlib.Path(path).read_text().split() + [<k> // 2]",
    "unknown": "def unknown$(total):\n    return eval(str(total))",
    "draw": "def draw$(given):\n    return os.urandom(8).hex()",
}
"""An edit raises `<k>` by one, so every other edit leaves the results as they were."""
_AFTER_RERUN = ["found", "table", "cleaned", "amount", "reviewed"]
_UNCACHED = "cleaned = [clean$(rows) for rows in ([10, 60], [70])]\\namount = sum(map(sum, cleaned))"
"""A workflow without files. Its rerun must notice edits without the cache."""
_OUTPUT = "'out$/report.csv'"
_FILES = "reruns.contents('data$', 'side$', 'out$')"


@dataclass
class Pipeline:
    """The state of a pipeline while its cells are written."""

    rng: random.Random
    reader: Reader
    location: Location
    listing: Listing
    optional: str
    writer: str
    lists_in_step: bool
    has_switch: bool
    has_unknown: bool
    versions: dict[str, int] = field(default_factory=lambda: dict.fromkeys(_FUNCTIONS, 2))
    parameters: dict[str, int] = field(default_factory=lambda: {"LIMIT$": 50, "FACTOR$": 1})
    files: dict[str, list[list[int]]] = field(default_factory=dict)
    """The contents that each file has had."""
    count: int = 0

    def define(self, name: str) -> str:
        replacements = {
            "<listing>": self.listing.source,
            "<ending>": self.reader.ending,
            "<path>": self.location.path,
            "<reader>": self.reader.source,
            "<optional>": OPTIONAL_FILES[self.optional],
            "<writer>": WRITERS[self.writer][1],
            "<k> // 2": f"int({self.versions[name]} / 2)",
        }
        text = _FUNCTIONS[name]
        for old, new in replacements.items():
            text = text.replace(old, new)
        return text

    def setup(self) -> str:
        """Return the cell that a user runs after each start of the kernel."""
        imports = ["import fnmatch, glob, os, pathlib, shutil", "from oracle import reruns"]
        imports += self.reader.imports, WRITERS[self.writer][0], self.location.define
        definitions = [*map(self.define, _FUNCTIONS), *(f"{name} = {value}" for name, value in self.parameters.items())]
        return "\n".join([*imports, *self.rng.sample(definitions, len(definitions))])

    def run(self) -> Cell:
        option = "" if self.has_switch else " | cache()"
        names = "found" if self.lists_in_step else "find$()"
        steps = {
            "found": "find$()",
            "table": f"[load$({self.location.argument}){option} for name in {names}]",
            "cleaned": f"[clean$(rows){option} for rows in table]",
            "amount": "total$(cleaned, FACTOR$)",
            "written": "report$(amount)",
            "reviewed": "review$(written)",
            "drawn": f"[draw$(rows){option} for rows in cleaned]",
            "sampled": f"[draw$(0){option} for i in range(FACTOR$ + 1)]",
            **({"guessed": "unknown$(amount)"} if self.has_unknown else {}),
        }
        if self.lists_in_step and self.location.argument != "name":
            # The arguments of a fan-out over a result can only be references.
            steps["given"] = f"[locate$(name){option} for name in found]"
            steps = {name: steps[name] for name in ("found", "given", *[*steps][1:-1])}
            steps["table"] = f"[load$(each){option} for each in given]"
        text = "\n".join(f"{name} = {call}{'' if call[0] == '[' else option}" for name, call in steps.items())
        flags = "--cache" if self.has_switch else ""
        compared = [
            name for name in steps if name not in ("given", *DRAWS)
        ]  # Absolute paths differ between the two forms.
        distinct = f"[len(set(got$[name])) for name in {DRAWS}]"
        observe = f"observe(*[got$[name] for name in {compared}], {distinct}, reruns.content({_OUTPUT}))"
        source = [
            f'before$ = {_FILES}\ntext$ = """\n{text}\n"""',
            f"get_ipython().run_cell_magic('mpreg_workflow', '{flags} --dry-run -o plan$', text$)",
            f"assert {_FILES} == before$, 'the dry run has written a file'",
            f"get_ipython().run_cell_magic('mpreg_workflow', '{flags} -o got$', text$)",
            observe,
            f"reruns.check(got$, plan$, (before$, {_FILES}), lambda files: {self._inputs(steps)}, 'inputs$.json')",
        ]
        lines = [f"{name} = {call.replace(option, '') if option else call}" for name, call in steps.items()]
        plain = "\n    ".join(["def plain$():", *lines, "return locals()"])
        return Cell("\n".join(source), f"{plain}\ngot$ = plain$()\n{observe}")

    def rerun(self) -> Cell:
        """Return a cell that asks the last run for what has failed, which is nothing. Outdated steps must run."""
        observe = f"observe(*[again$[name] for name in {_AFTER_RERUN}], reruns.content({_OUTPUT}))"
        lines = [
            "found = find$()",
            f"table = [load$({self.location.argument}) for name in found]",
            "cleaned = [clean$(rows) for rows in table]",
            "amount = total$(cleaned, FACTOR$)",
            "reviewed = review$(report$(amount))",
        ]
        plain = "\n    ".join(["def plain$():", *lines, "return locals()"])
        return Cell(f"again$ = got$.rerun(from_failed=True)\n{observe}", f"{plain}\nagain$ = plain$()\n{observe}")

    def _inputs(self, steps: dict[str, str]) -> str:
        """Return an expression for the inputs of the steps of each line, given the contents of all `files`."""
        version = self.versions
        listed = "name.startswith('data$')" if self.listing.sees_all else f"name.endswith('.{self.reader.ending}')"
        inputs = {
            "found": f"[[name for name in files if {listed} and name.startswith('data$')]]",
            "table": f"[({version['load']}, name, files['data$/' + name]) for name in got$['found']]",
            "cleaned": f"[({version['clean']}, {version['helper']}, LIMIT$, rows) for rows in got$['table']]",
            "amount": f"[({version['total']}, got$['cleaned'], FACTOR$, files.get('side$/rate'))]",
            "written": f"[(got$['amount'], files.get({_OUTPUT}))]",
            "reviewed": f"[({version['review']}, reruns.content({_OUTPUT}))]",
            "given": "got$['found']",
            "guessed": "None",
            "drawn": "got$['cleaned']",
            "sampled": "[0] * (FACTOR$ + 1)",
        }
        return "{" + ", ".join(f"{name!r}: {inputs[name]}" for name in steps) + "}"

    # --- edits ---

    def any_file(self) -> str:
        return self.rng.choice(sorted(self.files))

    def new_name(self) -> str:
        self.count += 1
        return f"data$/{self.rng.choice('abc')}{self.count}.{self.reader.ending}"

    def write(self, path: str, numbers: list[int] | None = None, options: str = "") -> str:
        numbers = numbers or [self.rng.choice((10, 20, 60, 70)) for _ in range(2)]
        self.files.setdefault(path, []).append(numbers)
        return f"reruns.write_table('{path}', {numbers}{options})"

    def write_again(self, place: int) -> str:
        path = self.any_file()
        return self.write(path, self.files[path][place])

    def delete(self) -> str:
        if len(self.files) == 1:
            return "pass"
        del self.files[path := self.any_file()]
        return f"os.remove('{path}')"

    def rename(self) -> str:
        old, new = self.any_file(), self.new_name()
        self.files[new] = self.files.pop(old)
        return f"os.rename('{old}', '{new}')"

    def edit_function(self, step: int) -> str:
        name = self.rng.choice(("load", "helper", "clean", "total", "review"))
        self.versions[name] = max(2, self.versions[name] + step)
        return self.define(name)

    def reformat(self) -> str:
        return "\n\n" + self.define(self.rng.choice([*_FUNCTIONS])).replace(":\n", ":  # a comment\n\n", 1)

    def set_parameter(self) -> str:
        name, values = self.rng.choice((("LIMIT$", (15, 50, 80, 90)), ("FACTOR$", (1, 2, 3))))
        self.parameters[name] = self.rng.choice(values)
        return f"{name} = {self.parameters[name]}"


EDITS: dict[str, Callable[[Pipeline], str]] = {
    "edit a file": lambda p: p.write(p.any_file()),
    "edit a file and keep its time": lambda p: p.write(p.any_file(), options=", keep_time=True"),
    "replace a file": lambda p: p.write(p.any_file(), options=", keep_time=True, replace=True"),
    "save a file unchanged": lambda p: p.write_again(-1),
    "restore a file": lambda p: p.write_again(0),
    "touch a file": lambda p: f"os.utime('{p.any_file()}')",
    "add a file": lambda p: p.write(p.new_name()),
    "delete a file": Pipeline.delete,
    "rename a file": Pipeline.rename,
    "add another kind of file": lambda p: f"pathlib.Path('{p.new_name()}.txt').touch()",
    "write the optional file": lambda p: f"pathlib.Path('side$/rate').write_text('{p.rng.choice((1, 2, 3))}')",
    "delete the optional file": lambda p: "pathlib.Path('side$/rate').unlink(missing_ok=True)",
    "delete the output": lambda p: "shutil.rmtree('out$', ignore_errors=True)",
    "edit the output": lambda p: f"os.path.exists({_OUTPUT}) and pathlib.Path({_OUTPUT}).write_text('x 0')",
    "edit a function": lambda p: p.edit_function(1),
    "undo the edit of a function": lambda p: p.edit_function(-1),
    "add comments and blank lines": Pipeline.reformat,
    "set a parameter": Pipeline.set_parameter,
    "run all cells again": Pipeline.setup,
    "nothing": lambda p: "pass",
}


def generate(seed: int) -> Program:
    """Return the pipeline of a seed."""
    rng = random.Random(seed)
    kinds = map(rng.choice, (READERS, LOCATIONS, LISTINGS, [*OPTIONAL_FILES], [*WRITERS]))
    pipeline = Pipeline(rng, *kinds, *(rng.random() < share for share in (0.6, 0.6, 0.2)))
    cluster = rng.choice(ways.CLUSTERS)
    rounds = [rng.sample([*EDITS], rng.choice((1, 1, 2, 3))) for _ in range(rng.randint(2, 5))]
    restart = rng.randrange(len(rounds)) if rng.random() < 0.3 else None

    def cell(source: str, plain: str | None = None) -> Cell:
        return Cell(named(source, seed), named(source if plain is None else plain, seed))

    def setup() -> Cell:
        return cell(f"{pipeline.setup()}\ndef locate$(name): return {pipeline.location.argument}")

    def run() -> Cell:
        found = pipeline.run()
        return cell(found.source, found.plain)

    first = [pipeline.write(pipeline.new_name()) for _ in range(3)]
    sessions = [[setup(), cell("\n".join(["os.mkdir('data$'); os.mkdir('side$')", *first])), run()]]
    repeats, reruns = random.Random(f"reruns {seed}"), set()
    for number, names in enumerate(rounds):
        kind, factor = repeats.choice(("", "", "with the cache", "without the cache")), pipeline.parameters["FACTOR$"]
        if number == restart:
            sessions.append([setup()])
        if kind == "without the cache":
            sessions[-1].append(cell(f"loose$ = cluster.run(parse_workflow('{_UNCACHED}', {{}}).workflow)", ""))
        sessions[-1].append(cell("\n".join([EDITS[name](pipeline) for name in names])))
        if kind == "without the cache":
            plain = "observe(sum(clean$([10, 60, 70])))"
            sessions[-1].append(cell("observe(loose$.rerun(from_outdated=True)['amount'])", plain))
            reruns.add(kind)
        elif kind and number != restart and pipeline.lists_in_step and factor == pipeline.parameters["FACTOR$"]:
            # A rerun keeps its arguments, so these must be the same.
            again = pipeline.rerun()
            sessions[-1].append(cell(again.source, again.plain))
            reruns.add(kind)
        sessions[-1].append(run())
    facts = [
        f"reader: {pipeline.reader.name}",
        f"location: {pipeline.location.name}",
        *(f"rerun {kind}" for kind in sorted(reruns)),
        f"listing: {pipeline.listing.name}",
        f"optional file: {pipeline.optional}",
        f"writer: {pipeline.writer}",
        f"on: {cluster.name}",
        *(f"edit: {name}" for names in rounds for name in names),
        *["restart"] * (restart is not None),
    ]
    launch = cluster.launch if restart is None else cluster.launch_with_store
    return Program(seed, "; ".join(facts), launch, has_pyarrow=True, files={}, sessions=sessions)
