"""Raises before a call looks for the copy of its argument in a collection that has the original.

    seeded = {teams[0], teams[1]}
    def is_seeded(team):
        return team in seeded     # never true for a copy, unless the class has `__eq__`

Arguments and variables are copied separately.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import pairwise, takewhile
from types import CodeType, FunctionType, MethodType
from typing import Any

from mpreg_lab.engine.items.reach import has_identity
from mpreg_lab.errors import RunError
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.copies.closures import state_of
from mpreg_lab.values.inspection.bytecode import ATTRIBUTE, Instruction, instructions, with_inner
from mpreg_lab.workflow.steps.attributes import look_up
from mpreg_lab.workflow.steps.wrappers import name_of

from .nearby import objects_near

_METHODS = ("get", "index", "count")
_HASHED = (set, frozenset, dict)
_COLLECTIONS = (*_HASHED, list, tuple)
_Kinds = tuple[type, ...]


def check_lookups(function: Any, calls: Iterable[Iterable[Any]]) -> None:
    """Raise RunError if a function would not find an object of its arguments. It reads the calls only if necessary."""
    collections: list[tuple[str, set[int]]] | None = None
    for arguments in calls:
        own = [each for each in objects_near(arguments) if has_identity(each) and not callable(each)]
        if own and collections is None:
            collections = [(name, set(map(id, members))) for name, members in _searched_by(function)]
        if not collections:
            return  # The calls of a loop are alike.
        for name, members in collections:
            if found := next((type(each).__name__ for each in own if id(each) in members), ""):
                raise RunError(
                    f"{name_of(function)}() looks for its argument in {name!r}, but it gets a copy, and a {found} "
                    f"is only equal to itself. Give the class __eq__ and __hash__, as @dataclass(frozen=True) does, "
                    "or pass a name or an index"
                )


def _searched_by(function: Any) -> Iterator[tuple[str, Any]]:
    """Yield the collections in variables in which the code of a function looks for something that it was given."""
    try:
        references = Parts(only_code).add("", function).references
    except Exception as error:  # It reads objects of the user.
        raise RunError(
            f"{name_of(function)}() gets copies of objects that are only equal to themselves, and may look for them "
            f"in its variables, but examining these has raised {type(error).__name__}. Pass a name or an index"
        ) from error
    for each in references:
        for path, kinds in _searched_in(each.__code__) if type(each) is FunctionType else ():
            names = each.__code__.co_freevars
            free = {names[position]: value for position, value in state_of(each)[0].items()}
            if type(function) is MethodType and function.__func__ is each:
                free[each.__code__.co_varnames[0]] = function.__self__
            collection = look_up(path, free if path.partition(".")[0] in free else each.__globals__)
            if isinstance(collection, kinds):
                yield path, collection


@lru_cache(1024)
def _searched_in(code: CodeType) -> tuple[tuple[str, _Kinds], ...]:
    """Return `table` for `item in table`, `table[item]` and `table.get(item)`, if `item` is no variable of a loop.

    Each comes with the collections for which that is a search. `nodes[item.parent]` only takes a position in a list.
    """
    found: list[tuple[str, _Kinds]] = []
    for inner in with_inner(code):
        steps = instructions(inner)
        of_loops = {then.argval for each, then in pairwise(steps) if each.opname == "FOR_ITER"}
        parameters = inner.co_varnames[: inner.co_argcount + inner.co_kwonlyargcount]
        given = {*parameters, *_unpacked(steps, parameters)} - of_loops
        for start, step in enumerate(steps):
            is_owner = step.opname == "LOAD_FAST" and parameters[:1] == (step.argval,) == ("self",)
            if step.opname not in ("LOAD_GLOBAL", "LOAD_DEREF") and not is_owner:
                continue
            path = [step.argval, *_attributes(steps[start + 1 :])]
            after = steps[start + len(path) :]
            before = list(takewhile(lambda each: each.opname in ATTRIBUTE, reversed(steps[:start])))
            if after[0].opname == "CONTAINS_OP" and _is_given(steps[start - len(before) - 1], given):
                found.append((".".join(path), _COLLECTIONS))
            elif _is_given(after[0], given) and path[-1] in _METHODS and len(path) > 1:
                found.append((".".join(path[:-1]), _COLLECTIONS))
            elif _is_given(after[0], given) and after[1 + len(_attributes(after[1:]))].opname == "BINARY_OP":
                found.append((".".join(path), _HASHED))
    return tuple(dict.fromkeys(found))


def _attributes(steps: list[Instruction]) -> list[str]:
    return [each.argval for each in takewhile(lambda each: each.opname in ATTRIBUTE, steps)]


def _is_given(step: Instruction, given: set[str]) -> bool:
    return step.opname in ("LOAD_FAST", "LOAD_DEREF") and step.argval in given


def _unpacked(steps: list[Instruction], parameters: tuple[str, ...]) -> Iterator[str]:
    """Yield the variables of `home, away = match`."""
    for position, step in enumerate(steps):
        if step.opname == "UNPACK_SEQUENCE" and _is_given(steps[position - 1], set(parameters)):
            yield from (each.argval for each in steps[position + 1 : position + 1 + step.argval])
