"""Copies of functions that keep the current values of their variables, for sending them to other processes later."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from types import CellType, FunctionType, MemberDescriptorType
from typing import Any

from mpreg_lab.support.user_warnings import user_line, warn_at
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.comparing.parts import Part, Parts, global_names, parts_of
from mpreg_lab.values.copies import copying
from mpreg_lab.values.copies.differences import OWN_GENERATOR, note_generator
from mpreg_lab.values.copies.reducers import is_generator_class, library_generators
from mpreg_lab.values.inspection.annotations import annotations_of
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_always_code
from mpreg_lab.values.packing.type_pickling import failing_annotations

FUNCTIONS = (FunctionType, functools._lru_cache_wrapper)
_OF_METHODS = (staticmethod, classmethod, property, functools.cached_property, MemberDescriptorType)
_LARGE_BYTES = 1_000_000
_MODULE_NAMES = frozenset(("__name__", "__file__", "__package__", "__path__"))
shown_warnings: dict[Any, Any] = {}
"""The warnings about variables since the last cluster has started. Its nodes warn in later runs."""


def namesake(function: Any) -> Any:
    """Return what the name of a function refers to now in the module that defines it."""
    unwrapped = inspect.unwrap(function) if hasattr(function, "__wrapped__") else function  # Check first, for speed.
    return getattr(unwrapped, "__globals__", {}).get(function.__name__)


def place_of(function: Any) -> tuple[str, str]:
    """Return the module and the qualified name of a function."""
    return getattr(function, "__module__", None) or "", getattr(function, "__qualname__", "")


def settings_in(parts: Parts) -> list[type]:
    """Return the classes of the program that have no methods, and whose attributes are only read: `Config.rate`.

    Nothing instantiates, modifies or passes on these classes, so they are safe to copy.
    """
    return [
        kind for kind in parts.references if type(kind) is type and parts.only_read[id(kind)] and _has_no_methods(kind)
    ]


def _has_no_methods(kind: type) -> bool:
    return all(
        owner.__module__ == "__main__"
        and not any(isinstance(value, _OF_METHODS) for value in vars(owner).copy().values())
        and not any(place_of(item)[1].startswith(f"{owner.__qualname__}.") for item in _data_of(owner).values())
        for owner in kind.__mro__[:-1]
    )


def _data_of(kind: type) -> dict[str, Any]:
    """Return the attributes of a class and its base classes, except those that Python defines."""
    owners = reversed(kind.__mro__[:-1])
    return {name: value for owner in owners for name, value in vars(owner).copy().items() if not name.startswith("__")}


def with_current_variables(
    function: Callable[..., Any],
    parts: Parts | None = None,
    *,
    replaced: Callable[[Any], Any] = lambda _: None,
    memo: copying.SubmittedMemo | None = None,
) -> Callable[..., Any]:
    """Return a copy of a function that keeps the current values of its outer variables, and of those that it uses.

    The program may modify these values in place, so they are copied too. Functions that other processes can import are
    not copied.

    Args:
        parts: The parts of the function, if they are known.
        replaced: Returns what the copy has in place of a value. None: a copy of the value.
        memo: Receives the copies of the values.
    """
    copies = copying.SubmittedMemo() if memo is None else memo
    settings = settings_in(parts_of(function, only_references) if parts is None else parts)
    functions: dict[int, FunctionType] = {}
    variables: dict[int, dict[str, Any]] = {}
    cells: dict[int, CellType] = {}

    def copy(value: Any) -> Any:
        if type(value) is functools.partial:
            keywords = {name: copy(item) for name, item in value.keywords.items()}
            copied = functools.partial(copy(value.func), *map(copy, value.args), **keywords)
            vars(copied).update(vars(value))
            return copied
        if type(value) is not FunctionType:
            return copying.copy_one(value, copies) if (other := replaced(value)) is None else other
        if not is_always_code(value.__module__) and namesake(value) is value:
            return value
        if id(value) in functions:
            return functions[id(value)]
        known, closure = value.__globals__, value.__closure__ or ()
        current = variables.setdefault(id(known), {name: known[name] for name in _MODULE_NAMES & known.keys()})
        new_closure = tuple([cells.setdefault(id(cell), CellType()) for cell in closure])
        new = functions[id(value)] = FunctionType(
            value.__code__, current, value.__name__, value.__defaults__, new_closure
        )
        functools.update_wrapper(new, value)
        new.__dict__.clear()
        new.__dict__.update({name: copy(item) for name, item in value.__dict__.copy().items()})
        new.__defaults__ = value.__defaults__ and tuple(map(copy, value.__defaults__))
        new.__kwdefaults__ = value.__kwdefaults__ and {name: copy(item) for name, item in value.__kwdefaults__.items()}
        for cell, new_cell in zip(closure, new_closure, strict=True):
            if cell != CellType() and new_cell == CellType():  # An empty cell has no contents.
                new_cell.cell_contents = copy(cell.cell_contents)
        for name in [name for name in global_names(value) if name not in current]:
            item = known[name]
            current[name] = copy_settings(item) if isinstance(item, type) and item in settings else copy(item)
        _warn_of_variables(value)
        return new

    @functools.cache
    def copy_settings(kind: Any) -> type:
        names = {name: getattr(kind, name) for name in ("__module__", "__qualname__", "__doc__")}
        copied = type(kind.__name__, (), names)
        if (failing := failing_annotations(kind)) is None:
            copied.__annotations__ = dict(annotations_of(kind))
        else:
            copied.__annotate__ = failing
        for name, item in _data_of(kind).items():
            setattr(copied, name, copy(item))
        return copied

    def copy_all() -> Callable[..., Any]:
        made: Callable[..., Any] = copy(function)
        # `copy` refers to itself, and would keep these until the next garbage collection.
        for found in (functions, variables, cells):
            found.clear()
        copy_settings.cache_clear()
        return made

    result = copying.copied_together(copy_all, function, copies)
    copies, replaced = copying.SubmittedMemo(), id
    return result


def large_parts(parts: Parts) -> list[Part]:
    """Return the parts that are worth the effort to save their memory."""
    return [part for part in parts.found if part.fingerprint.size_bytes > _LARGE_BYTES]


def with_small_variables(function: Callable[..., Any], parts: Parts) -> Callable[..., Any]:
    """Like `with_current_variables`, but share large tables and models. Copies would double their memory use."""
    large = {id(part.value) for part in large_parts(parts)}
    return with_current_variables(function, parts, replaced=lambda value: value if id(value) in large else None)


def _warn_of_variables(function: FunctionType) -> None:
    """Warn about global variables that make the results of a function differ if each node has a copy of them."""
    known, code = function.__globals__, function.__code__
    names = mentions(code)
    for name in sorted((names.variables.keys() & known.keys()) - {*code.co_freevars}):
        warn_of_generator(f"{function.__name__}()", name, known[name], function)
        # Changes in place are observed on the nodes. Variables that are None at first are created on first use.
        if name in names.assigned and type(known[name]) in (int, float):
            _warn_at(
                function,
                f"{function.__name__}() changes the global variable {name!r}. Each node has a copy of it: later calls "
                "on this node see the changes, but other nodes and the notebook do not. Return the new values instead",
            )


def _warn_at(function: FunctionType, text: str) -> None:
    """Warn at the first line of a function. The line that has sent it may be on another thread."""
    code = function.__code__
    warn_at(text, UserWarning, code.co_filename, code.co_firstlineno, __name__, shown_warnings)


def warn_of_generator(user: str, name: str, value: Any, function: FunctionType | None = None) -> None:
    """Warn if a variable of which each node receives a copy is a random generator."""
    if is_generator_class(type(value)) and not any(value is each for each in library_generators().values()):
        text = (
            f"{user} uses the random generator {name!r} of the program. Each node has a copy of it, so steps can "
            f"receive the same numbers. {OWN_GENERATOR}"
        )
        if function is None:
            user_line()._replace(shown=shown_warnings).warn(text, UserWarning)
        else:
            # The registry changes if Python shows the warning, which it does again after any change of its filters.
            before = shown_warnings.copy()
            _warn_at(function, text)
            if shown_warnings != before:
                note_generator(name)
