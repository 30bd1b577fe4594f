"""The table has each numeric constant of the package, and drawn values reach all code that uses them."""

import ast
import functools
import os
import shutil
import sys
from pathlib import Path

import mpreg_lab
from mpreg_lab import LocalCluster
from tests.thresholds import override
from tests.thresholds.drawing import DRAWN, REASONS, TABLE, draw, needed

PACKAGE = Path(mpreg_lab.__file__).parent
WITHOUT_PATHS = ("cli.", "examples.", "jobs.", "load.", "notebook.", "system.windows.", "testing.", "view.")
"""The oracle and the simulator do not compare what these packages do."""


def is_number(node, names):
    match node:
        case ast.Constant(value):
            return type(value) in (int, float)
        case ast.Name(name):
            return name in names
        case ast.UnaryOp(operand=operand):
            return is_number(operand, names)
        case ast.BinOp(left, _, right):
            return is_number(left, names) and is_number(right, names)
        case ast.Attribute(attr="size"):  # of a struct
            return True
    return False


def assignments(tree):
    """Yield the names that a module assigns at its top level, each with its expression."""
    for statement in tree.body:
        match statement:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), value=value):
                yield name, value
            case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)):
                yield from zip(map(ast.unparse, targets), values, strict=False)


def read_at_import(node):
    """Yield the names that are read when a module is imported, such as those in default arguments."""
    if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load):
        yield node.id
    is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda)
    for child in [node.args] if is_function else ast.iter_child_nodes(node):
        yield from read_at_import(child)


def constants_in(source):
    """Return the numeric constants of a module, and the names that anything else reads when it is imported."""
    tree = ast.parse(source)
    imported = [alias.name for each in tree.body if isinstance(each, ast.ImportFrom) for alias in each.names]
    known = {name for name in imported if name.isupper()}
    constants = {}
    for name, value in assignments(tree):
        if name.isupper() and not isinstance(value, ast.Name) and is_number(value, known | constants.keys()):
            constants[name] = value
    early = list(read_at_import(tree))
    for value in constants.values():
        for name in read_at_import(value):
            early.remove(name)  # A derived constant has its own line.
    return set(constants), set(early)


@functools.cache
def modules():
    found = {".".join(path.relative_to(PACKAGE).with_suffix("").parts): path for path in PACKAGE.rglob("*.py")}
    return {name: constants_in(path.read_bytes()) for name, path in found.items() if not name.startswith(WITHOUT_PATHS)}


def test_constants_are_found_in_each_form():
    source = "from m import N\nA = 1 << 20\n_B, C = 0.5, 'c'\nD: int = 2 * N\nE = -A\nF = 'f' * 2\ndef f(x=_B): A"

    constants, early = constants_in(source)

    assert constants == {"A", "_B", "D", "E"}
    assert early == {"int", "_B"}


def test_the_table_has_exactly_the_numeric_constants_of_the_package():
    constants = {f"{module}.{name}" for module, (names, _) in modules().items() for name in names}

    missing = sorted(constants - TABLE.keys())
    assert not missing, f"add these to tests/thresholds/table.txt: {missing}"
    assert sorted(TABLE.keys() - constants) == [], "remove these from tests/thresholds/table.txt"
    assert all(words[0] in REASONS and len(words) == 1 for name, words in TABLE.items() if name not in DRAWN)


def test_no_drawn_constant_is_read_before_it_can_be_changed():
    too_early = []
    for path in DRAWN:
        home, _, name = path.rpartition(".")
        for module, (names, early) in modules().items():
            is_imported = not name.startswith("_") and name not in names
            if name in early and (module == home or is_imported):
                too_early.append(f"{path} in {module}")

    assert too_early == []


def test_seeds_draw_each_value_and_also_the_real_ones():
    draws = [draw(seed) for seed in range(300)]

    assert {} in draws
    assert draws[1:3] == [draw(1), draw(2)]
    for name, values in DRAWN.items():
        assert {drawn[name] for drawn in draws if name in drawn} == set(values), name


def test_values_hold_in_importers_and_node_processes_until_the_block_ends(tmp_path, monkeypatch):
    def read():
        modules = [sys.modules[f"mpreg_lab.{name}"] for name in ("node.execution.caller", "node.entry.run_calls")]
        return [module.INLINE_BYTES for module in modules]

    shutil.copy(override.__file__, tmp_path / "sitecustomize.py")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    values = {"node.execution.caller.INLINE_BYTES": 777}

    with override.overridden(values), LocalCluster(1, processes=True) as cluster:
        assert cluster.submit(read).result() == [777, 777]
        assert read() == [777, 777]

    assert read() == [64 * 1024] * 2


def test_shrinking_keeps_the_thresholds_that_a_failure_needs():
    thresholds = dict.fromkeys("abcdefg", 1)

    assert needed(thresholds, lambda some: "b" in some and "g" in some) == {"b": 1, "g": 1}
    assert needed(thresholds, lambda some: True) == {}
