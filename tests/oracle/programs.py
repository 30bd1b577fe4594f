"""Generates a program from a seed: notebook cells in two forms, with a cluster and in plain Python.

A program defines a value, a helper and a step. It calls the step, edits something, and calls the step again. Its parts
come from the lists in `values.py`, `places.py` and `ways.py`, and from `EDITS` and `EXTRAS` below. To test another kind
in all combinations, add it to its list. If it does not fit some others, say so in `Choice.fits`.

The parts are source text in this notation:

    $name   A definition of the program, in the notebook or in its module. It becomes `name_123` or `lib_123.name_123`.
    name$   A variable of the notebook, or a module. It becomes `name_123`.
    <k>     The version of a definition: 1 at first, another number after an edit.

All names contain the seed, so that programs can share a cluster. Imports are added for the libraries that a text names.
"""

from __future__ import annotations

import json
import random
import re
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from itertools import groupby
from textwrap import indent

from tests.oracle import bulk, places, ways
from tests.oracle.values import FAMILIES, Value
from tests.oracle.ways import Call

HOMES = (*["notebook"] * 7, "module", "module, with from-import", "module outside sys.path")
"""Where the definitions are."""

_STANDARD = """abc array asyncio collections contextlib copy dataclasses datetime decimal enum fractions functools
importlib operator os pathlib pickle random re sqlite3 sys threading types typing uuid importlib.util"""
_IMPORTS = {
    **{name: f"import {name}" for name in (*_STANDARD.split(), "joblib", "pydantic", "scipy.sparse")},
    **{name: f"import {module} as {name}" for name, module in {"np": "numpy", "pd": "pandas"}.items()},
    **{name: f"import {module} as {name}" for name, module in {"pl": "polars", "pa": "pyarrow"}.items()},
}


def named(text: str, seed: int) -> str:
    """Replace `$name` and `name$` by names with the seed."""
    return re.sub(r"\$(\w+)|(\w)\$", lambda found: f"{found[1] or found[2]}_{seed}", text)


def with_imports(text: str, used_by: str = "") -> str:
    """Import the libraries that either text names."""
    names = set(re.findall(r"(?<![\w.])(?=([a-z]\w*)\.(\w+))", f"{text}\n{used_by}"))
    dotted = {first for first, _ in names} | {f"{first}.{second}" for first, second in names}
    lines = [_IMPORTS[name] for name in dotted & _IMPORTS.keys()]
    lines += [f"import {name}" for name in dotted if name.startswith("sklearn.")]
    return "\n".join([*sorted(lines), text])


@dataclass(frozen=True)
class Cell:
    """A cell of a notebook. Both forms pass the same values to `observe`."""

    source: str
    plain: str
    error_words: tuple[str, ...] = ()
    """An error with all these words (regular expressions) may replace the results. Empty: none may."""
    compares_output: bool = False
    """Whether it must print the same text, apart from messages about its lines."""


@dataclass(frozen=True)
class Program:
    seed: int
    summary: str
    launch: str
    """The expression that launches `cluster`."""
    has_pyarrow: bool
    files: dict[str, str]
    sessions: list[list[Cell]]
    """The cells before and after a restart of the kernel."""
    thresholds: dict[str, float] = field(default_factory=dict)
    """Other values for constants of the package."""

    def __str__(self) -> str:
        parts = [f"# seed {self.seed}: {self.summary}", f"# thresholds: {json.dumps(self.thresholds)}"]
        parts.append(f"cluster = {self.launch}")
        parts += [f"# --- file {name}\n{text}" for name, text in self.files.items()]
        for number, cells in enumerate(self.sessions):
            parts += ["# === restart of the kernel"] * number
            parts += [f"# --- cell {index}\n{cell.source}" for index, cell in enumerate(cells, 1)]
        return "\n".join(parts)


@dataclass(frozen=True)
class Choice:
    """One item of each list."""

    family: str
    value: Value
    place: places.Place
    callable: places.Callable
    helper: places.Helper
    home: str
    way: ways.Way
    cluster: ways.Cluster
    cache: bool
    restart: bool
    has_pyarrow: bool

    @property
    def in_module(self) -> bool:
        return self.home != "notebook"

    def fits(self) -> bool:
        """Whether these kinds make a valid program together."""
        place, way, helper = self.place, self.way, self.helper
        return not (
            (place is places.INSTANCE and self.callable not in places.METHODS)
            # Most values are not hashable.
            or (self.callable is places.LRU_CACHE and place.parameters in ("x, value", "x, *, value"))
            or (place.keyword and way in (ways.MAP, ways.BATCH))
            or (way is ways.JOBLIB and (place.earlier or self.callable is places.ASYNC))
            or (helper is places.NESTED_JOBLIB and way is not ways.JOBLIB)
            or (helper.is_external and self.cache)
        )


def _choose(rng: random.Random) -> Choice:
    (family,) = rng.choices(list(FAMILIES), [weight for weight, _ in FAMILIES.values()])
    value = rng.choice(FAMILIES[family][1])
    has_pyarrow = family != "pandas" or value.needs_pyarrow or rng.random() < 0.65
    while True:
        way = rng.choice(ways.WAYS)
        cache = way.has_run and rng.random() < 0.8
        choice = Choice(
            family,
            value,
            rng.choice(rng.choice((places.ARGUMENTS, places.RESULTS, places.VARIABLES, places.VARIABLES))),
            rng.choice(places.CALLABLES),
            rng.choice(places.HELPERS),
            rng.choice(HOMES),
            way,
            rng.choice(ways.CLUSTERS),
            cache,
            cache and has_pyarrow and rng.random() < 0.35,
            has_pyarrow,
        )
        if choice.fits():
            return choice


@dataclass
class Writer:
    """Writes the cells of a program."""

    seed: int
    choice: Choice
    checks_class: bool
    """Whether the step names the class of the value. Otherwise it only reaches the class through the value."""
    versions: dict[str, int] = field(default_factory=dict)
    """The versions of the definitions that were edited."""
    later_error_words: tuple[str, ...] = ()

    # --- text ---

    def at_home(self, text: str) -> str:
        """Translate text that stands next to the definitions."""
        return named(text, self.seed)

    def in_notebook(self, text: str) -> str:
        return self.at_home(re.sub(r"\$(?=\w)", "lib$.$", text) if self.choice.in_module else text)

    def with_imports(self, text: str, used_by: str = "") -> str:
        """Add the imports that translated text needs, and those that `used_by` needs."""
        modules = ["shelf$"] if self.choice.place is places.MODULE_ATTRIBUTE else []
        modules += ["conf$"] if self.choice.helper.module and self.choice.helper is not places.LATE_IMPORT else []
        lines = [self.at_home(f"import {module}") for module in modules]
        return with_imports("\n".join([*lines, "from oracle.describe import describe", text]), used_by)

    def cell(self, source: str, plain: str | None = None) -> Cell:
        """Return a cell from translated text."""
        choice = self.choice
        # Every kind of cluster checks that arguments and results can be sent. An instance takes its class along.
        is_sent = choice.cluster.sends_values or choice.place.argument or choice.callable.name == "class"
        error_words = choice.value.refusal if is_sent else ()
        return Cell(source, source if plain is None else plain, error_words or self.later_error_words)

    # --- definitions ---

    def definitions(self, *names: str) -> str:
        """Return the current version of some definitions, or of all."""
        value, place, helper = self.choice.value, self.choice.place, self.choice.helper
        parts = {
            "classes": value.classes,
            "functions": f"{value.functions}\ndef $forward(v): return v",
            "value": place.hold,
            "helper": helper.define,
            "step": self._step(),
        }
        texts = [parts[name].replace("<k>", str(self.versions.get(name, 1))) for name in names or parts]
        return self.at_home("\n".join(filter(None, texts)))

    def _step(self) -> str:
        value, place, kind = self.choice.value, self.choice.place, self.choice.callable
        # The description shows what the step has received, and the value itself what comes back.
        seen = ["describe(v)", *([] if value.refusal else ["v"]), *(["isinstance(v, $Kind)"] * self.checks_class)]
        body = f"(x, <k>, {self.choice.helper.use}, *[({', '.join(seen)},) for v in [{place.read}]])"
        source = kind.source.replace("<parameters>", place.parameters).replace("<body>", body)
        source = source.replace("<held>", "$data" if place is places.INSTANCE else "None")
        wrap = place.wrap or "<source>"
        return (
            wrap.replace("<source>", source)
            .replace("<indented>", indent(source, "    "))
            .replace("<name>", kind.called)
        )

    def module(self, name: str) -> str:
        if name == "conf":
            return self.choice.helper.module.replace("<k>", str(self.versions.get("helper", 1)))
        return self.with_imports(self.definitions())

    def files(self) -> dict[str, str]:
        choice, files = self.choice, dict(self.choice.helper.files)
        if choice.helper.module:
            files["conf$.py"] = self.module("conf")
        if choice.place is places.MODULE_ATTRIBUTE:
            files["shelf$.py"] = "value = None"
        if choice.in_module:
            files[f"{'elsewhere/' if 'outside' in choice.home else ''}lib$.py"] = self.module("lib")
        return {self.at_home(name): self.at_home(text) for name, text in files.items()}

    def setup(self) -> Cell:
        if not self.choice.in_module:
            text = self.definitions()
        elif "outside" in self.choice.home:
            text = (
                "spec$ = importlib.util.spec_from_file_location('lib$', os.path.abspath('elsewhere/lib$.py'))\n"
                "lib$ = sys.modules['lib$'] = importlib.util.module_from_spec(spec$)\n"
                "spec$.loader.exec_module(lib$)"
            )
        else:
            text = "import lib$"
        return self.after_definitions(self.at_home(text), has_new_step=True)

    def after_definitions(self, text: str, *, has_new_step: bool) -> Cell:
        """Return a cell with definitions, and with what a user must run for a new step."""
        if has_new_step and "from-import" in self.choice.home:
            text += self.at_home(f"\nfrom lib$ import {self._called().partition('.')[0]}")
        if has_new_step and self.choice.way is ways.REGISTERED:
            return self.cell(f"{text}\ncluster.register({self.called()}, name='task_{self.seed}')", text)
        return self.cell(text)

    def _called(self) -> str:
        return "$step" if self.choice.place.wrap else self.choice.callable.called

    def called(self) -> str:
        return (self.at_home if "from-import" in self.choice.home else self.in_notebook)(self._called())

    # --- edits ---

    def statement(self, text: str, version: int) -> Cell:
        return self.cell(self.in_notebook(text.replace("<k>", str(version))))

    def save(self, module: str) -> str:
        """Return a statement that saves the current version of a module."""
        # Python only notices an edit within a second if the size of the file differs.
        self.versions["saves"] = self.versions.get("saves", 0) + 1
        text = f"{self.module(module)}\n{'#' * self.versions['saves']}\n"
        name = f"{module}_{self.seed}"
        return f"pathlib.Path(importlib.import_module('{name}').__file__).write_text(r'''{text}''')"

    def redefine(self, version: int, *names: str) -> Cell:
        """Return a cell that runs definitions again, or edits and reloads their module."""
        choice, lines = self.choice, []
        self.versions |= dict.fromkeys(names, version)
        if "value" in names and choice.place.captured:
            names = (*names, "step")
        if "helper" in names and choice.helper.module:
            lines += [self.save("conf"), self.at_home("importlib.reload(sys.modules['conf$'])")]
        if choice.in_module:
            reload = "spec$.loader.exec_module(lib$)" if "outside" in choice.home else "importlib.reload(lib$)"
            lines += [self.save("lib"), self.at_home(reload)]
        else:
            lines.append(self.definitions(*names))
        # A registered function follows a new `def` of the same name.
        follows = choice.callable is places.FUNCTION and not choice.place.wrap
        return self.after_definitions(
            "\n".join(lines), has_new_step=choice.in_module or ("step" in names and not follows)
        )

    def save_without_reload(self, version: int) -> Cell:
        module, name = ("conf", "helper") if self.choice.helper.module else ("lib", "step")
        self.versions[name] = version
        if self.choice.cluster.has_processes:
            self.later_error_words = (f"{module}_{self.seed}", "reload")
        return self.cell(self.save(module))

    # --- calls ---

    def step_call(self) -> Call:
        choice, place = self.choice, self.choice.place
        is_async = choice.callable is places.ASYNC
        return Call(self.called(), place.argument, place.target, place.keyword, place.earlier, choice.cache, is_async)

    def call(self, call: Call, plain: Call | None = None, after: str = "") -> Cell:
        """Return a cell that makes calls and observes their results. `after` only runs with a cluster."""
        way, named = self.choice.way, call
        if way is ways.REGISTERED and call.function == self.called():
            named = replace(call, function="task$")
        source = f"{way.write(named)}\nobserve(*got$)\n{after}".strip()
        return self.cell(self.in_notebook(source), self.in_notebook(f"{ways.plain(plain or call)}\nobserve(*got$)"))

    def call_step(self, *, unchanged: bool = False) -> Cell:
        is_cached = unchanged and self.choice.cache and not self.choice.value.refusal
        return self.call(self.step_call(), after="expect_cached(run$)" if is_cached else "")


@dataclass(frozen=True)
class Edit:
    """What a user does between two calls."""

    name: str
    fits: Callable[[Choice], object]
    write: Callable[[Writer, int], Cell]
    """Receives the new version."""
    weight: int = 1


EDITS = (
    Edit(
        "rebind",
        lambda c: c.place.target and c.place.can_rebind,
        lambda w, k: w.statement(f"{w.choice.place.target} = $build(<k>)", k),
        weight=4,
    ),
    Edit(
        "change in place",
        lambda c: c.place.target and c.value.alter,
        lambda w, k: w.statement(f"$alter({w.choice.place.target}, <k>)", k),
        weight=8,
    ),
    Edit("define the value again", lambda c: True, lambda w, k: w.redefine(k, "value"), weight=2),
    Edit("define the helper again", lambda c: True, lambda w, k: w.redefine(k, "helper"), weight=4),
    Edit("change the helper", lambda c: c.helper.change, lambda w, k: w.statement(w.choice.helper.change, k), weight=5),
    Edit("define the step again", lambda c: True, lambda w, k: w.redefine(k, "step")),
    Edit(
        "define the class and the value again",
        lambda c: c.value.classes,
        lambda w, k: w.redefine(k, "classes", "value"),
        weight=4,
    ),
    Edit("define only the class again", lambda c: c.value.classes, lambda w, k: w.redefine(k, "classes"), weight=2),
    Edit(
        "replace a method of the class",
        lambda c: c.value.classes,
        lambda w, k: w.statement("$Kind.probe = lambda self: -<k>", k),
        weight=2,
    ),
    Edit(
        "save a module without reloading it",
        lambda c: (c.in_module or c.helper.module) and c.helper is not places.LATE_IMPORT,
        Writer.save_without_reload,
    ),
    Edit("nothing", lambda c: True, lambda w, k: w.cell("pass")),
)


@dataclass(frozen=True)
class Extra:
    """Further cells after the first call, which test another promise."""

    name: str
    fits: Callable[[Choice], object]
    write: Callable[[Writer], list[Cell]]
    weight: int = 1


def _modify_argument(writer: Writer) -> list[Cell]:
    """Each call sees only its own change, and the notebook none. Plain Python creates a value for each call.

    In a workflow cell, calls can see each other's changes, as in Python. So they make the same one, to a new value.
    """
    place = writer.choice.place
    source = f"def spoil$(x, value):\n    v = {place.read}\n    $alter(v, 3 + x)\n    return describe(v)"
    call = replace(writer.step_call(), function="spoil$", is_async=False)
    if writer.choice.way.name == "workflow cell":
        first = writer.statement(f"{source.replace('3 + x', '4')}\nspoilt$ = $build(1)", 0)
        return [first, writer.call(replace(call, value="spoilt$"), replace(call, value="$build(1)"))]
    cells = [writer.statement(source, 0), writer.call(call, replace(call, value="$build(1)"))]
    if writer.choice.way.name == "joblib":  # As with joblib's own processes, arrays of 1 MB are read-only.
        cells[1] = replace(cells[1], error_words=cells[1].error_words or ("read-only",))
    return [*cells, writer.statement(f"observe({place.target})", 0)] if place.target else cells


def _modify_result(writer: Writer) -> list[Cell]:
    """A change to a result does not reach the cache, or the next run."""
    return [writer.statement("$alter(getattr(got$[0], 'result', got$[0])[-1][1], 4)", 0)]


def _modify_after_submit(writer: Writer) -> list[Cell]:
    """A call receives its arguments as they were when it was submitted."""
    call = writer.step_call()
    alter = f"$alter({call.value}, 4)"
    futures = f"futures$ = [cluster.submit({call.function}, {call.arguments()}) for x in (1, 2)]"
    source = f"{futures}\n{alter}\nobserve(*[future.result() for future in futures$])"
    plain = f"{ways.plain(call)}\nobserve(*got$)\n{alter}"
    return [writer.cell(writer.in_notebook(source), writer.in_notebook(plain))]


def _disturb_nodes(writer: Writer) -> list[Cell]:
    source = f"def disturb$(x): {writer.choice.helper.disturb}\nlist(cluster.map(disturb$, (1, 2)))"
    return [writer.cell(writer.in_notebook(source), "")]


def _rerun(writer: Writer) -> list[Cell]:
    source = "expect_computed(run$.rerun(from_step=(name$ := next(iter(run$.record.steps)))), name$)"
    return [writer.cell(writer.at_home(source), "")]


def _raise(writer: Writer) -> list[Cell]:
    def catching(calls: str) -> str:
        lines = ["def fail$(x): raise $build(1)", "try:", indent(calls, "    "), "except Exception as error:"]
        return writer.in_notebook("\n".join([*lines, "    observe(type(error), error.args, str(error))"]))

    return [writer.cell(catching(writer.choice.way.write(Call("fail$"))), catching(ways.plain(Call("fail$"))))]


def _share(make: str, body: str, after: str) -> Callable[[Writer], list[Cell]]:
    """An argument that stands for something outside the program."""

    def write(writer: Writer) -> list[Cell]:
        source = f"{make}\ndef use$(x, value): {body}"
        calls = writer.call(Call("use$", "<value>", "outside$"))
        return [writer.statement(source, 0), calls, writer.statement(f"observe({after})", 0)]

    return write


def _nest_deeply(writer: Writer) -> list[Cell]:
    source = (
        "deep$ = functools.reduce(lambda inner, _: [inner], range(5000), [])\ndef size$(x, value): return len(value)"
    )
    return [
        writer.statement(source, 0),
        replace(writer.call(Call("size$", "<value>", "deep$")), error_words=("nest|deep",)),
    ]


def _hash_on_all_nodes(writer: Writer) -> list[Cell]:
    steps = "[Step(node, 'bucket$', node=node) for node in cluster.nodes]"
    source = f"def bucket$(): return hash('ana')\nobserve(len(set(cluster.run(Workflow({steps})).results.values())))"
    return [writer.cell(writer.at_home(source), "observe(1)")]


_PATH = "os.environ['ORACLE_FOLDER'] + '/outside$'"
_SCRATCH = f"""class Scratch$:
    def __del__(self): self.path.rmdir()
outside$ = Scratch$()
outside$.path = pathlib.Path({_PATH})"""
EXTRAS = (
    Extra("", lambda c: True, lambda w: [], weight=16),
    Extra(
        "a step modifies its argument",
        lambda c: c.place.argument and c.value.alter and not c.value.refusal and len(c.place.earlier) < 2,
        _modify_argument,
        weight=24,
    ),
    Extra(
        "the notebook modifies a result",
        lambda c: len(c.place.earlier) == 1 and c.value.alter and not c.value.refusal,
        _modify_result,
        weight=12,
    ),
    Extra(
        "the notebook modifies a submitted argument",
        lambda c: c.place in places.ARGUMENTS and c.value.alter and c.way is ways.SUBMIT and not c.value.refusal,
        _modify_after_submit,
        weight=24,
    ),
    Extra("a step changes its node", lambda c: c.helper.disturb and c.cluster.has_processes, _disturb_nodes, weight=40),
    Extra("rerun from a cached step", lambda c: c.cache and not c.value.refusal, _rerun, weight=2),
    Extra(
        "a step raises the value",
        lambda c: c.family == "exceptions" and c.way in (ways.SUBMIT, ways.MAP, ways.BATCH, ways.JOBLIB),
        _raise,
        weight=30,
    ),
    Extra(
        "steps write to a memory map",
        lambda c: c.family == "numpy",
        _share(f"outside$ = np.memmap({_PATH}, 'f8', 'w+', shape=150_000)", "value[x] = x", "outside$[:3].tolist()"),
        weight=4,
    ),
    Extra(
        "steps write to a list of a manager",
        lambda c: c.family == "plain",
        _share("outside$ = manager().list()", "value.append(x)", "sorted(outside$)"),
        weight=2,
    ),
    Extra(
        "an argument has a finalizer",
        lambda c: c.family == "objects" and not c.cluster.sends_values,
        _share(f"{_SCRATCH}\noutside$.path.mkdir()", "return value.path.exists()", "outside$.path.exists()"),
        weight=4,
    ),
    Extra("an argument is nested deeply", lambda c: c.family == "plain", _nest_deeply),
    Extra("nodes hash a string", lambda c: c.cluster.has_processes, _hash_on_all_nodes),
)


def _joined(cells: list[Cell]) -> Cell:
    return replace(cells[-1], source="\n".join(c.source for c in cells), plain="\n".join(c.plain for c in cells))


def _pick(rng: random.Random, options, choice: Choice):
    fitting = [option for option in options if option.fits(choice)]
    return rng.choices(fitting, [option.weight for option in fitting])[0]


def generate(seed: int) -> Program:
    """Return the program of a seed."""
    rng = random.Random(seed)
    choice = _choose(rng)
    writer = Writer(seed, choice, checks_class=bool(choice.value.classes) and rng.random() < 0.4)
    files, setup = writer.files(), writer.setup()
    extra: Extra = _pick(rng, EXTRAS, choice)
    edits: list[Edit] = [_pick(rng, EDITS, choice) for _ in range(rng.choice((1, 1, 2)))]
    early, same_cell = rng.random() < 0.15, rng.random() < 0.35

    first = [writer.call_step(), *extra.write(writer)]
    if choice.cache or extra.name:
        first.append(writer.call_step(unchanged=True))
    if choice.restart:
        sessions, cells = [[setup, *first]], [writer.call_step(unchanged=True)]
    else:
        sessions, cells = [], first
    if early:
        cells = []
    # A second edit may return to the first version.
    for edit, version in zip(edits, (2, rng.choice((1, 3))), strict=False):
        cells.append(edit.write(writer, version))
        if choice.callable.reset:
            cells.append(writer.statement(choice.callable.reset, 0))
        cells.append(writer.call_step())
    if choice.cache and rng.random() < 0.3:
        cells.append(writer.call_step(unchanged=True))
    if same_cell:
        cells = [_joined(list(group)) for _, group in groupby(cells, lambda cell: cell.error_words)]
    sessions.append([setup, *cells])

    for session in sessions:
        code = re.sub(r"(?s)r'''.*?'''", "", "\n".join(cell.source + "\n" + cell.plain for cell in session))
        session[0] = Cell(
            writer.with_imports(setup.source, code), writer.with_imports(setup.plain, code), setup.error_words
        )
    last = bulk.draw(seed)
    sessions[-1].append(Cell(*(with_imports(named(text, seed)) for text in (last.source, last.plain))))
    facts = [
        f"value: {choice.value.name}",
        f"place: {choice.place.name}",
        f"step: {choice.callable.name}",
        f"helper: {choice.helper.name}",
        f"in: {choice.home}",
        f"way: {choice.way.name}",
        f"on: {choice.cluster.name}",
        *(f"edit: {edit.name}" for edit in edits),
        *["before the first call"] * early,
        *["in one cell"] * same_cell,
        *["cache"] * choice.cache,
        *["restart"] * choice.restart,
        *["without pyarrow"] * (not choice.has_pyarrow),
        *[extra.name] * bool(extra.name and (choice.restart or not early)),
        *last.facts,
    ]
    launch = choice.cluster.launch_with_store if choice.restart else choice.cluster.launch
    return Program(seed, "; ".join(facts), launch, choice.has_pyarrow, files, sessions)


def on_dask(program: Program) -> Program:
    """Return the same program with a DaskCluster. Workers in the notebook's process have no choice of transport."""
    launch = program.launch.replace("LocalCluster", "DaskCluster").replace(", transport='ws'", "")
    return replace(program, launch=launch)
