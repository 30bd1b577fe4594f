"""Functions that a step has defined, as in a loop. Their global variables are those of the step, which has ended.

In a cell that assigns, a variable with such a function gets one that reads the variables of the notebook, as in Python.
A function inside another value cannot be replaced. It is named if it reads a variable that its own statement assigns.
"""

from __future__ import annotations

from functools import WRAPPER_ASSIGNMENTS
from types import FunctionType
from typing import Any, TypeGuard

from mpreg_lab.cells.reading.scopes import global_names
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.workflow.steps.blocks import with_globals

from .uses import Uses


def attach_functions(values: dict[str, Any], uses: Uses, notebook: dict[str, Any]) -> list[str]:
    """Replace the functions among the final values of a cell. Return a message for each variable that holds others."""
    messages = []
    held: set[FunctionType] = set()
    for use in uses.statements:
        for name in sorted(use.outputs.keys() & values.keys()) if use.late_bound else ():
            functions = _functions_inside(values[name], notebook)
            if read := [each for function in functions for each in _reads(function) & use.late_bound]:
                held.update(functions)
                messages.append(
                    f"line {use.line}: a function in {name!r} keeps the last value of {min(read)!r}, and does not see "
                    "later changes of that variable. Pass the value as an argument, or run the line in a plain cell"
                )
    attached: dict[FunctionType, FunctionType] = {}
    for name, value in values.items():
        if not _is_of_step(value, notebook) or value in held:
            continue
        if all(each in values or each in notebook for each in _reads(value)):
            values[name] = attached.setdefault(value, _attached(value, notebook))
    return messages


def _functions_inside(value: object, notebook: dict[str, Any]) -> list[FunctionType]:
    return [each for each in only_references(value).references if each is not value and _is_of_step(each, notebook)]


def _is_of_step(value: object, notebook: dict[str, Any]) -> TypeGuard[FunctionType]:
    if type(value) is not FunctionType or value.__globals__ is notebook:
        return False
    return value.__code__.co_filename.startswith("<workflow ")


def _reads(function: FunctionType) -> set[str]:
    return function.__globals__.keys() & global_names(function.__code__)


def _attached(function: FunctionType, notebook: dict[str, Any]) -> FunctionType:
    made = with_globals(function, notebook)
    for attribute in WRAPPER_ASSIGNMENTS:
        setattr(made, attribute, getattr(function, attribute))
    # Since Python 3.14, these are no longer among the assignments, and an unpickled function cannot compute them.
    if getattr(function, "__annotate__", None) is None:
        made.__annotations__ = function.__annotations__
    return made
