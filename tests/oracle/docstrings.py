"""Runs the examples in the docstrings of installed libraries as workflow cells, and compares them with plain Python.

    python -m tests.oracle.docstrings --count 500 [--assign] [LIBRARY...]

They are everyday code that was not written for this package. Each example is one cell, after a cell with its imports.
"""

from __future__ import annotations

import argparse
import ast
import contextlib
import doctest
import importlib
import inspect
import random
import re
import tempfile
import warnings
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from IPython.utils.capture import capture_output
from matplotlib import pyplot

from tests.oracle.kernel import Notebook

LIBRARIES = (
    *("networkx", "numpy", "numpy.linalg", "pandas", "scipy.optimize", "scipy.sparse"),
    *("sklearn.linear_model", "sklearn.metrics", "sklearn.model_selection", "sklearn.preprocessing"),
)
_ASSUMED = "import datetime, networkx as nx, numpy as np, pandas as pd"
_WITH_METHODS = ("DataFrame", "Series", "Graph")
_LEFT_OUT = re.compile(
    r"plt\.|plot|draw|http|s3:|fetch_|open\(|input\(|option|[Cc]onfig|seterr|setbufsize|clipboard|/tmp|read_|write_|"
    r"to_(csv|sql)|\.test\(|help\(|load\(|save|\bid\(|register|empty|ndarray\(|timeit|now\(|today|"
    r"recarray\(|eigenvector_centrality_numpy"
)
"""Examples with figures, files, the network, settings, or values that differ between processes or times."""


class Example(NamedTuple):
    """An example, and what plain Python makes of it."""

    name: str
    imports: str
    cell: str
    variables: dict[str, str]
    printed: list[str]


class Difference(NamedTuple):
    """How a cell differs from plain Python. Its kind is "error" or "wrong"."""

    name: str
    kind: str
    text: str


def examples(libraries: Iterable[str], seed: int) -> Iterator[Example]:
    """Yield the examples that give the same values twice in plain Python, in an order that depends on the seed."""
    texts = sorted({text: name for name, text in _docstrings(libraries)}.items(), key=lambda pair: pair[1])
    random.Random(seed).shuffle(texts)
    for text, name in texts:
        try:
            imports, cell = _as_cells(text)
            if _LEFT_OUT.search(imports + cell):
                continue
            first = _in_plain_python(imports, cell)
            is_steady = first == _in_plain_python(imports, cell)
        except Exception:  # noqa: BLE001  # Many examples show an error, or need the names of another one.
            continue
        if is_steady and first[0]:
            yield Example(name, imports, cell, *first)


def differences(notebook: Notebook, chosen: Iterable[Example], *, assigns: bool) -> Iterator[Difference]:
    """Run each example under the magic."""
    names = notebook.names
    before = dict(names)
    for example in chosen:
        notebook.require(f"{_ASSUMED}\n{example.imports}")
        pyplot.close("all")
        outcome = notebook.run(f"%%mpreg_workflow -o run {'' if assigns else '--no-assign'}\n{example.cell}")
        if outcome.error is not None:
            yield Difference(example.name, "error", repr(outcome.error)[:300])
        elif wrong := _wrong_parts(example, names if assigns else names["run"], outcome.printed):
            is_missing = all(" is UnknownStepError(" in part for part in wrong)  # `run[name]` raises that.
            kind = "error" if is_missing or "stayed on its node" in wrong[0] else "wrong"
            yield Difference(example.name, kind, wrong[0][:300])
        for name in names.keys() - before.keys():
            del names[name]
        names.update(before)


def _wrong_parts(example: Example, variables, printed: str) -> list[str]:
    own = [line for line in printed.splitlines() if line in example.printed]
    wrong = [] if own == example.printed else [f"it prints {own} instead of {example.printed}"]
    for name, expected in example.variables.items():
        try:
            found = _shown(variables[name])
        except Exception as error:  # noqa: BLE001  # It is the difference.
            found = repr(error)
        if found != expected and not ("{" in expected and sorted(found) == sorted(expected)):  # A set has any order.
            wrong.append(f"{name} is {found} instead of {expected}")
    return wrong


def _docstrings(libraries: Iterable[str]) -> Iterator[tuple[str, str]]:
    for library in libraries:
        module = importlib.import_module(library)
        owners = {library: module} | {f"{library}.{n}": getattr(module, n) for n in _WITH_METHODS if hasattr(module, n)}
        for path, owner in owners.items():
            for name in [name for name in dir(owner) if not name.startswith("_")]:
                with warnings.catch_warnings(action="ignore"):
                    member = getattr(owner, name, None)
                text = getattr(member, "__doc__", None)
                if isinstance(text, str) and ">>>" in text and not inspect.ismodule(member):
                    yield f"{path}.{name}", text


def _as_cells(docstring: str) -> tuple[str, str]:
    """Return the imports and the other lines. Each value that an example shows gets a variable."""
    imports, lines = [], []
    for example in doctest.DocTestParser().get_examples(docstring):
        for node in ast.parse(example.source).body:
            line = ast.unparse(node)
            if isinstance(node, ast.Import | ast.ImportFrom):
                imports.append(line)
            elif isinstance(node, ast.Expr) and example.want and not line.startswith(("print", "pprint")):
                lines.append(f"shown_{len(lines)} = {line}")
            else:
                lines.append(line)
    return "\n".join(imports), "\n".join(lines)


def _in_plain_python(imports: str, cell: str) -> tuple[dict[str, str], list[str]]:
    names = {"__name__": "__main__"}
    pyplot.close("all")  # An example can draw into the figure of an earlier one.
    with capture_output() as shown, warnings.catch_warnings(action="ignore"):
        exec(f"{_ASSUMED}\n{imports}", names)
        imported = dict(names)
        exec(cell, names)
    assigned = {name: value for name, value in names.items() if imported.get(name, names) is not value}
    texts = {name: _shown(value) for name, value in assigned.items() if not callable(value) and name[0] != "_"}
    printed = [line for line in shown.stdout.splitlines() if line.strip() and "0x" not in line and "{" not in line]
    return {name: text for name, text in texts.items() if " object " not in text}, printed


def _shown(value: object) -> str:
    return re.sub(r"0x[0-9a-fA-F]+", "", repr(value))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("libraries", nargs="*", default=LIBRARIES)
    parser.add_argument("--count", type=int, help="how many examples to run. By default, all")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--assign", action="store_true")
    options = parser.parse_args()
    notebook = Notebook()
    notebook.require("%load_ext mpreg_lab\n%mpreg config view none")
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        chosen = list(islice(examples(options.libraries, options.seed), options.count))
        for difference in differences(notebook, chosen, assigns=options.assign):
            print(difference.kind, difference.name, difference.text, flush=True)  # noqa: T201
    print(f"{len(chosen)} examples")  # noqa: T201
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
