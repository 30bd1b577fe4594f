"""Finds the seeds of polars in code, because the state of its global generator cannot be read."""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from types import FunctionType
from typing import Any, NamedTuple

from mpreg_lab.support.global_generators import POLARS
from mpreg_lab.types import RunId
from mpreg_lab.values.comparing.library_names import library_names
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.copies.differences import unwrapped
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import imported, is_library, module_of
from mpreg_lab.workflow.steps.notices import NoticeKind

from .known_functions import Known

_SEEDER = "set_random_seed"
_DRAWING = frozenset(("sample", "shuffle"))


class Use(NamedTuple):
    """What the code of a function seems to do with the generator."""

    seeds: bool = False
    draws: bool = False


@dataclass
class _State:
    """The seed that this node process has for all its work.

    Attributes:
        module: The module whose import has set it. Empty: none has.
    """

    is_of_set_up: bool = False
    module: str = ""
    has_warned: bool = False


state = _State()


def use_by(function: Any, known: Known, run: RunId) -> Use:
    """Return what a function does with the generator. It is searched once in a run."""
    if imported(POLARS) is None:
        return Use()
    if known.sampling_run != run:
        known.sampling = _search(unwrapped(function))
        known.sampling_run = run
    return Use(*known.sampling)


def note_set_up(set_up: Any) -> None:
    """Keep the seed that a set-up has set."""
    if imported(POLARS) is not None:
        state.is_of_set_up |= _search(set_up).seeds


def note_imports(modules: Iterable[str]) -> None:
    """Keep the seed that one of these new modules has set."""
    if imported(POLARS) is None:
        return
    for name in modules:
        if not is_library(name) and _seeds_on_import(sys.modules.get(name)):
            state.module = name


def note_seed_of_work() -> bool:
    """Note that work with a seed in its code has run. Return whether that seed will end."""
    state.module = ""
    return not state.is_of_set_up


def warn_of_import(function: Any) -> None:
    """Say once that all nodes have the same seed, if an import has set it."""
    if state.module and not state.has_warned:
        state.has_warned = True
        warn_of_step(
            NoticeKind.SHARED_GENERATORS,
            (POLARS, state.module),
            f"the import of {state.module} seeds the global generator of polars on each node, so steps that use it "
            "can draw the same random numbers. Give each draw its own seed, as in sample(n, seed=item)",
            RuntimeWarning,
            function,
        )


def _search(function: Any) -> Use:
    if isinstance(function, type) and is_library(module_of(function)):
        return Use()
    parts = Parts(only_code).follow(function)
    names = [use.name for use in library_names(parts)]
    codes = [each.__code__ for each in (function, *parts.references) if type(each) is FunctionType]
    # The keywords of a call are a constant, and `sample(5, seed=1)` does not use the global generator.
    codes = [code for code in codes if not any(type(each) is tuple and "seed" in each for each in code.co_consts)]
    return Use(
        seeds=any(name.startswith(POLARS) and name.endswith(f".{_SEEDER}") for name in names),
        draws=any(not _DRAWING.isdisjoint(mentions(code).names) for code in codes),
    )


def _seeds_on_import(module: Any) -> bool:
    try:
        tree = ast.parse(inspect.getsource(module))
        called = [_value_of(call.func, module) for call in _calls_on_import(tree)]
    except OSError, TypeError, SyntaxError, ValueError, RecursionError:  # It has no source that can be read.
        return False
    seeder = getattr(sys.modules[POLARS], _SEEDER, None)
    functions = {each for each in called if type(each) is FunctionType}
    return seeder in functions or any(_search(each).seeds for each in functions if not is_library(module_of(each)))


def _calls_on_import(node: ast.AST) -> Iterator[ast.Call]:
    is_for_script = isinstance(node, ast.If) and ast.unparse(node.test) == "__name__ == '__main__'"
    if is_for_script or isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
        return
    if isinstance(node, ast.Call):
        yield node
    for child in ast.iter_child_nodes(node):
        yield from _calls_on_import(child)


def _value_of(node: ast.expr, module: Any) -> Any:
    """Return what a dotted name means in a module, without running code. None: it is unknown."""
    if isinstance(node, ast.Attribute):
        return inspect.getattr_static(_value_of(node.value, module), node.attr, None)
    return vars(module).get(node.id) if isinstance(node, ast.Name) else None
