"""Functions that a step has defined, as in a loop. Their global variables are those of the step, which has ended.

In a cell that assigns, each is replaced by one that reads the variables of the notebook, as in Python. If it is in a
place that cannot be written to, and reads a variable that its own statement assigns, that line is doubted.

A function of the notebook that returns in a result is a copy too. The original takes its place, because pickle only
saves a function that is the very object of its name.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from functools import WRAPPER_ASSIGNMENTS, partial
from types import FunctionType
from typing import Any, TypeGuard

from mpreg_lab.cells.reading.scopes import global_names
from mpreg_lab.values.comparing.fingerprint import fingerprint, only_references
from mpreg_lab.values.comparing.object_parts import named_parts, with_part
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.comparing.sharing import occurrences_in
from mpreg_lab.workflow.steps.blocks import with_globals

from .damage import Apart
from .uses import Uses


def attach_functions(values: dict[str, Any], uses: Uses, notebook: dict[str, Any]) -> list[Apart]:
    """Replace the functions in the final values of a cell. Return each variable that still holds one."""
    attached: dict[FunctionType, FunctionType] = {}
    searches = any(use.defines_functions for use in uses.statements)
    unknown = set()
    for name, value in values.items():
        try:
            is_searched = searches and type(value) is not FunctionType
            for part, path in list(occurrences_in(value)) if is_searched else [(value, ())]:
                if path is not None and _is_of_step(part, notebook) and _reads(part) <= values.keys() | notebook.keys():
                    values[name] = with_part(values[name], path, attached.setdefault(part, _attached(part, notebook)))
        except Exception:  # noqa: BLE001  # It runs code of the values' classes.
            unknown.add(name)
    found = []
    for use in uses.statements:
        for name in sorted(use.outputs.keys() & unknown) if use.defines_functions else ():
            text = (
                f"line {use.line}: {name!r} cannot be examined, so a function in it may not see later changes of "
                "variables. Run the line in a plain cell"
            )
            found.append(Apart(use.line, text))
        for name in sorted(use.outputs.keys() & values.keys()) if use.late_bound else ():
            functions = _functions_inside(values[name], notebook)
            if read := [each for function in functions for each in _reads(function) & use.late_bound]:
                text = (
                    f"line {use.line}: a function in {name!r} keeps the last value of {min(read)!r}, and does not see "
                    "later changes of that variable. Pass the value as an argument, or run the line in a plain cell"
                )
                found.append(Apart(use.line, text))
    return found


def with_original_functions(notebook: dict[str, Any], hidden: Collection[str], result: Any) -> Any:
    """Replace the copies of the notebook's functions in a result, and return it.

    Args:
        hidden: The names of the cell that the notebook does not get. A function that reads one stays a copy.
    """
    originals: dict[int, Any] = {}

    def original_of(copy: Any) -> Any:
        if id(copy) not in originals:
            is_function = type(copy) is FunctionType and copy.__globals__ is not notebook
            named = notebook.get(copy.__qualname__) if is_function else None
            originals[id(copy)] = named if _is_copy_of(copy, named) and not _reads_any(copy, hidden) else copy
        return originals[id(copy)]

    places = []
    with suppress(Exception):  # It runs code of the values' classes. One that raises must not hide the other parts.
        for place in occurrences_in(result):
            places.append(place)
    for part, path in places:
        with suppress(Exception):
            if type(part) is partial:
                keywords = {name: original_of(each) for name, each in part.keywords.items()}
                attributes = named_parts(part) or None
                state = original_of(part.func), tuple(map(original_of, part.args)), keywords, attributes
                vars(partial)["__setstate__"](part, state)
            elif type(part) is FunctionType and path is not None:
                result = with_part(result, path, original_of(part))
    return result


def _is_copy_of(copy: Any, original: object) -> bool:
    if type(original) is not FunctionType or original.__closure__ or original.__code__ != copy.__code__:
        return False
    # A `def` in a loop makes functions that differ only in their defaults.
    first, second = (fingerprint((each.__defaults__, each.__kwdefaults__, vars(each))) for each in (copy, original))
    return copy.__module__ == original.__module__ and first.digest == second.digest and not first.unknown


def _reads_any(function: FunctionType, names: Collection[str]) -> bool:
    """Whether a function, or one that it may call, names one of some global variables."""
    reached = [function, *Parts(only_code).follow(function).references] if names else []
    return any(not global_names(each.__code__).isdisjoint(names) for each in reached if type(each) is FunctionType)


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
