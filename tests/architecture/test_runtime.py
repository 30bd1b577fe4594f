"""`runtime.use` replaces the clock, threads and queues, even in modules that were imported before."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from mpreg_lab import runtime
from tests.architecture.imports import Module, read_tree, tree_of

ROOT = Path(__file__).parents[2] / "mpreg_lab"
BOUND = {"runtime.Event", "runtime.SimpleQueue", "runtime.Thread", "runtime.local"}
"""Objects that belong to the runtime that created them. Locks are excluded if no thread waits while it holds them."""


def created_on_import(module: Module) -> Iterator[str]:
    """Yield the objects of the default runtime that a module creates on import, as "file:line: object"."""
    for statement in ast.parse(module.text).body:
        if isinstance(statement, ast.Assign | ast.AnnAssign):
            for node in ast.walk(statement):
                if isinstance(node, ast.Call) and ast.unparse(node.func) in BOUND:
                    yield f"{module.path}:{node.lineno}: {ast.unparse(node.func)}"


def test_no_module_keeps_objects_of_the_default_runtime():
    assert [found for module in read_tree(ROOT).values() for found in created_on_import(module)] == []


def test_an_object_of_the_default_runtime_would_be_found():
    text = "_lock = runtime.Lock()\n_here = runtime.local()\ndef f():\n    done = runtime.Event()"

    assert list(created_on_import(tree_of({"a.py": text})["a"])) == ["mpreg_lab/a.py:2: runtime.local"]


def test_another_runtime_is_used_until_the_end_of_the_context():
    before = dict(vars(runtime))
    other = SimpleNamespace(**{**before, "monotonic": lambda: 5.0})

    with suppress(ZeroDivisionError), runtime.use(other):
        during = runtime.monotonic()
        raise ZeroDivisionError

    assert during == 5.0
    assert vars(runtime) == before


def test_a_runtime_with_missing_parts_is_refused():
    with pytest.raises(AttributeError), runtime.use(SimpleNamespace(monotonic=lambda: 5.0)):
        pass
