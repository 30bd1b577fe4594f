"""Only one module in the package unpickles data, so that only one place must be secured."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2] / "mpreg_lab"
UNPICKLERS = {"load", "loads", "Unpickler", "_Unpickler", "_loads", "_load", "read_pickle"}
LIBRARIES = {
    "cPickle",
    "cloudpickle",
    "dill",
    "joblib",
    "marshal",
    "pandas",
    "pickle",
    "pickletools",
    "shelve",
    "torch",
}


def unpickling(tree: ast.AST) -> Iterator[int]:
    """Yield the lines that use or import a function for unpickling."""
    aliases = set(LIBRARIES)
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            aliases |= {name.asname for name in node.names if name.name in LIBRARIES and name.asname}
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.module in LIBRARIES:
            if any(name.name in (*UNPICKLERS, "*") for name in node.names):
                yield node.lineno
        elif isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            if node.value.id in aliases and node.attr in UNPICKLERS:
                yield node.lineno
        elif isinstance(node, ast.Call) and getattr(node.func, "id", "") == "getattr":
            yield from (node.lineno for argument in node.args[:1] if getattr(argument, "id", "") in aliases)


def test_there_is_exactly_one_module_that_unpickles():
    found = [
        f"{path.relative_to(ROOT)}: {path.read_text(encoding='utf-8').splitlines()[line - 1].strip().partition('(')[0]}"
        for path in sorted(ROOT.rglob("*.py"))
        for line in unpickling(ast.parse(path.read_text(encoding="utf-8")))
    ]
    assert sorted(found) == [
        # It runs in Dask's workers, which lack this package and unpickle each task.
        "cluster/dask_pool/agent/host.py: call, classes = cloudpickle.loads",
        "values/unpickling.py: class _EarlierUnpickler",
        "values/unpickling.py: load_plain = pickle.loads",
        "values/unpickling.py: return pickle.loads",
    ]


@pytest.mark.parametrize(
    "code",
    [
        "import pickle\npickle.loads(x)",
        "import pickle as p\nf = p.load",
        "from pickle import loads",
        "from pickle import *",
        "import cloudpickle\ncloudpickle.loads(x)",
        "import pickle\npickle.Unpickler(x)",
        "import pickle\ngetattr(pickle, 'lo' + 'ads')",
        "import pandas as pd\npd.read_pickle(x)",
    ],
)
def test_other_ways_to_unpickle_are_detected(code):
    assert len(list(unpickling(ast.parse(code)))) == 1
