"""The parameters of a fan-out: the values that differ between its steps, by name, such as `model` and `C`."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence, Sized
from datetime import date, time, timedelta
from enum import Enum
from numbers import Number
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any

from mpreg_lab.errors import UnknownStepError
from mpreg_lab.types import StepName

from .model import Group, ParameterValue, Ref
from .steps.attributes import attribute_of, signature_of

_LONGEST = 40
"""The maximum number of characters of a value. Longer texts are numbered."""
_LONGEST_PATH = 120
_PATH = re.compile(r"[^?@=\n]*[/\\][^?@=/\\\n]*\.\w{1,8}")
"""Matches the path or the URL of a file, without a query or a password."""
_MOST_ITEMS = 8
_MOST_OBJECTS = 200
"""If a parameter has more than this many values other than numbers and short strings, they are simply numbered."""


def parameters_of(
    columns: Mapping[str, Sequence[Any]], fan_outs: Iterable[Group] = ()
) -> dict[str, tuple[ParameterValue, ...]]:
    """Return the parameters of a fan-out, for `Group.parameters`.

    Numbers and short texts are kept. Functions and classes become their names, and other objects a short text, such as
    `SVC(C=1)` or the name of their class. Values without a text of their own, such as DataFrames, are numbered, or
    omitted if the other parameters already tell the steps apart. A dict becomes one parameter per key.

    Args:
        columns: For each loop variable or argument, its value for each step. Names that start with `_` are omitted.
        fan_outs: Other fan-outs of the workflow. Their parameters replace references to their steps.
    """
    every = {name: values for name, values in _expanded(columns, fan_outs) if not name.startswith("_")}
    found = {name: _texts(values) for name, values in every.items()}
    for name, texts in found.items():
        if texts is None:
            numbers = _numbers(every[name])
            others = [column for column in found.values() if column is not None]
            if len(set(numbers)) < len(numbers) and _count([*others, numbers]) > _count(others):
                found[name] = numbers
    return {name: column for name, column in found.items() if column is not None}


def parameters_of_calls(
    function: Callable[..., object] | None, positional: Sequence[Sequence[Any]], keywords: Mapping[str, Sequence[Any]]
) -> dict[str, tuple[ParameterValue, ...]]:
    """Return the arguments that differ between calls of a function, given the values of each argument."""
    try:
        names = [] if function is None else list(signature_of(function).parameters)
    except ValueError, TypeError:  # some built-in functions
        names = []
    columns = dict(keywords)
    for name, values in zip(names, positional, strict=False):
        columns.setdefault(name, values)
    return {name: values for name, values in parameters_of(columns).items() if len(set(values)) > 1}


def arguments_of(
    function: Callable[..., object], args: Sequence[object], kwargs: Mapping[str, object]
) -> dict[str, ParameterValue]:
    """Return the arguments of a call as numbers and short texts, as `parameters_of` does for a fan-out."""
    try:
        arguments = signature_of(function).bind(*args, **kwargs).arguments
    except TypeError, ValueError:  # Some built-in functions have no signature.
        arguments = dict(kwargs)
    columns = parameters_of({name: [value] for name, value in arguments.items()})
    return {name: column[0] for name, column in columns.items()}


FOLD = "fold"


class Candidate(dict[str, ParameterValue]):
    """The parameters and the fold of a fit in a search of scikit-learn. All of them are shown."""


def candidate_of(function: Callable[..., object], kwargs: Mapping[str, Any]) -> Candidate | None:
    """Return what describes a call with which scikit-learn fits a candidate. None for other calls."""
    is_fit = attribute_of(function, "__name__") == "_fit_and_score"
    if not is_fit or not str(attribute_of(function, "__module__")).startswith("sklearn."):
        return None
    columns = parameters_of({name: [value] for name, value in (kwargs.get("parameters") or {}).items()})
    found = Candidate({name: column[0] for name, column in columns.items()})
    match kwargs.get("split_progress"):
        case (int(split), _):
            found[FOLD] = split + 1
    return found


def distinguishing(calls: Sequence[Mapping[str, ParameterValue]]) -> dict[str, tuple[ParameterValue, ...]]:
    """Return the arguments that tell these calls apart, for `Group.parameters`. Empty if some have no arguments."""
    found: dict[str, tuple[ParameterValue, ...]] = {}
    if all(isinstance(call, Candidate) for call in calls):
        names = sorted(dict.fromkeys(name for call in calls for name in call), key=FOLD.__eq__)
        return {name: tuple([call.get(name) for call in calls]) for name in names}
    count = 1
    for name in calls[0] if all(calls) else ():
        column = tuple([call.get(name) for call in calls])
        if len(set(column)) > 1 and (more := _count([*found.values(), column])) > count:
            found[name], count = column, more
    return found


def parameters_of_stage(
    columns: Mapping[str, Sequence[Any]], fan_outs: Iterable[Group] = ()
) -> dict[str, tuple[ParameterValue, ...]]:
    """Same as `parameters_of`. If nothing else names the items, long paths do, without their common folders."""
    if found := parameters_of(columns, fan_outs):
        return found
    names = {name: _file_names(values) for name, values in columns.items() if not name.startswith("_")}
    return {name: column for name, column in names.items() if column}


def _file_names(values: Sequence[Any]) -> tuple[ParameterValue, ...]:
    """Return the shortest ends that tell paths apart. Empty for other values, which may be secrets."""
    if not all(isinstance(value, PurePath) or (type(value) is str and _PATH.fullmatch(value)) for value in values):
        return ()
    paths = [re.split(r"[/\\]", str(value)) for value in values]
    count = len(set(map(tuple, paths)))
    for depth in range(1, max(map(len, paths), default=0) + 1):
        ends = tuple(["/".join(parts[-depth:]) for parts in paths])
        if len(set(ends)) == count:
            return ends if all(len(end) <= _LONGEST_PATH and end.isprintable() for end in ends) else ()
    return ()


def described_items(
    items: Sequence[Any], variables: Sequence[str], is_stage: bool = False
) -> tuple[int, dict[str, tuple[ParameterValue, ...]]]:
    """Return the number of items of a fan-out over a result, and its parameters.

    Args:
        variables: The names of the loop variables. If there are several, each item is a tuple of their values.
    """
    columns = zip(*items, strict=True) if len(variables) > 1 else [items]
    describe = parameters_of_stage if is_stage else parameters_of
    return len(items), describe(dict(zip(variables, columns, strict=False)))


def step_with(group: Group, key: Sequence[object]) -> StepName:
    """Return the step of a fan-out whose parameters have these values, in the order of `group.parameters`.

    Raises:
        UnknownStepError: If no step has these values, or several have them.
    """
    columns = group.parameters
    if not columns:
        raise UnknownStepError(f"the steps of {group.name!r} have no parameters. Use their positions: {group.name}[0]")
    known = (f"{name} ({_listed(column)})" for name, column in columns.items())
    if len(key) != len(columns):
        raise UnknownStepError(
            f"a step of {group.name!r} has {len(columns)} parameter{'' if len(columns) == 1 else 's'}, but {len(key)} "
            f"value{' was' if len(key) == 1 else 's were'} given. Its parameters: {', '.join(known)}"
        )
    positions: Iterable[int] = range(len(group.steps))
    for value, column in zip(key, columns.values(), strict=True):
        wanted = _described(value)[0]
        positions = [i for i in positions if _equal(column[i], wanted)]
    found = list(positions)
    if len(found) != 1:
        given = ", ".join(f"{name}={_described(value)[0]!r}" for name, value in zip(columns, key, strict=True))
        if not found:
            raise UnknownStepError(f"{group.name!r} has no step with {given}. Its parameters: {', '.join(known)}")
        names = ", ".join(group.steps[i] for i in found[:3]) + (", ..." if len(found) > 3 else "")
        raise UnknownStepError(f"{group.name!r} has {len(found)} steps with {given}: {names}. Use one of these names")
    return group.steps[found[0]]


def label(parameters: Mapping[str, ParameterValue]) -> str:
    """Return the values as a short text, such as `svc C=10`.

    Parameter names from scikit-learn, such as `pca__n_components`, are reduced to their last part if this is
    unambiguous.
    """
    short = [name.rpartition("__")[2] for name in parameters]
    return " ".join(
        value if isinstance(value, str) and value[:1].isalpha() else f"{name}={_number(value)}"
        for name, value in zip(short if len(set(short)) == len(short) else parameters, parameters.values(), strict=True)
    )


def assignments(parameters: Mapping[str, ParameterValue]) -> str:
    """Return the values with all their names, such as `model=svc, C=10`."""
    return ", ".join(f"{name}={_number(value)}" for name, value in parameters.items())


def differing(group: Group) -> dict[str, tuple[ParameterValue, ...]]:
    """Return the parameters that differ between the steps, or all if none does but the fold."""
    columns = {name: column for name, column in group.parameters.items() if len(set(column)) > 1}
    return columns if columns.keys() - {FOLD} else dict(group.parameters)


def _number(value: ParameterValue) -> str:
    return f"{value:.6g}" if type(value) is float else str(value)


def _expanded(columns: Mapping[str, Sequence[Any]], fan_outs: Iterable[Group]) -> Iterable[tuple[str, Sequence[Any]]]:
    for name, values in columns.items():
        first = values[0] if values else None
        if Ref in map(type, values):
            yield from _inherited(values, fan_outs)
        elif type(first) is dict and 0 < len(first) <= _MOST_ITEMS and all(_same_keys(first, v) for v in values):
            yield from ((key, [value[key] for value in values]) for key in first)
        else:
            yield name, values


def _same_keys(first: dict[Any, Any], other: object) -> bool:
    return type(other) is dict and other.keys() == first.keys() and all(type(key) is str for key in other)


def _inherited(refs: Sequence[Any], fan_outs: Iterable[Group]) -> Iterable[tuple[str, Sequence[Any]]]:
    """Yield the parameters of the fan-out whose steps all these values refer to."""
    for group in fan_outs:
        if group.parameters and type(refs[0]) is Ref and refs[0].step in group.steps:
            position = {step: i for i, step in enumerate(group.steps)}
            rows = [position.get(ref.step) if type(ref) is Ref else None for ref in refs]
            if None not in rows:
                yield from ((name, [column[i] for i in rows]) for name, column in group.parameters.items())  # type: ignore[index]  # no None


def _texts(values: Sequence[Any]) -> tuple[ParameterValue, ...] | None:
    """Return the values as numbers and short texts. None if different values would have the same text."""
    if _are_numbers(values):
        return tuple(values)
    found: list[ParameterValue] = []
    known: dict[int, ParameterValue] = {}
    meanings: dict[ParameterValue, Hashable] = {}
    alive = []  # Objects are identified by their id.
    for value in map(_without_numpy, values):
        if _is_simple(value):
            found.append(value)
            continue
        if id(value) not in known:
            text, meaning = _described(value)
            if len(known) == _MOST_OBJECTS or meanings.setdefault(text, meaning) != meaning:
                return None
            known[id(value)] = text
            alive.append(value)
        found.append(known[id(value)])
    return tuple(found)


def _numbers(values: Sequence[Any]) -> tuple[int, ...]:
    """Number the different values."""
    count = len(set(map(id, values)))
    few = count <= _MOST_OBJECTS
    if not few and count == len(values):
        return tuple(range(count))
    numbers: dict[Hashable, int] = {}
    return tuple([numbers.setdefault(_described(v)[1] if few else id(v), len(numbers)) for v in values])


def _count(columns: Sequence[Sequence[ParameterValue]]) -> int:
    """Return how many steps the values of these parameters tell apart."""
    return len(set(zip(*columns, strict=True))) if columns else 1


def _equal(value: ParameterValue, wanted: ParameterValue) -> bool:
    if isinstance(value, float) and isinstance(wanted, (int, float)):
        return math.isclose(value, wanted)  # 0.3 finds 0.1 + 0.2.
    return value == wanted


def _without_numpy(value: Any) -> Any:
    """Return a numpy scalar as a Python number."""
    return value.item() if type(value).__module__ == "numpy" and getattr(value, "shape", None) == () else value


def _are_numbers(values: Sequence[Any]) -> bool:
    """Return whether `_is_simple` is true for all values, which are numbers of one type. Fast for 100,000 values."""
    kinds = set(map(type, values))
    if kinds == {int}:
        return all(map(_is_simple, (min(values), max(values))))
    return kinds == {float} and all(map(math.isfinite, values))


def _is_simple(value: Any) -> bool:
    kind = type(value)
    if kind is int:
        return bool(-(1 << 63) <= value < 1 << 63)  # JSON files cannot contain other numbers.
    if kind is float:
        return math.isfinite(value)
    if kind is str:
        return len(value) <= _LONGEST and value.isprintable()
    return value is None or kind is bool


def _described(value: Any) -> tuple[ParameterValue, Hashable]:
    """Return a short form of a value, and a key that is equal for values with the same meaning."""
    value = _without_numpy(value)
    if _is_simple(value):
        return value, value
    name, text = type(value).__name__, ""
    try:
        if isinstance(value, (type, FunctionType, BuiltinFunctionType, MethodType)):
            return value.__name__, getattr(value, "__code__", value)
        if isinstance(value, Enum):
            text = value.name
        elif isinstance(value, (str, Number, date, time, timedelta, PurePath)):
            text = str(value)
        elif not _is_large(value):
            text = repr(value)
    except Exception:  # noqa: BLE001  # a user's __repr__ or __len__
        return name, id(value)
    short = text.removesuffix("()")
    is_short = 0 < len(short) <= _LONGEST and short.isprintable() and " at 0x" not in short
    return short if is_short else name, text or id(value)


def _is_large(value: Any) -> bool:
    if isinstance(value, (list, tuple, set, frozenset, dict)):
        items = value.values() if isinstance(value, dict) else value
        return len(value) > _MOST_ITEMS or not all(map(_is_simple, items))
    # The length of a scikit-learn pipeline is the number of its stages.
    return attribute_of(value, "shape") is not None or (
        isinstance(value, Sized) and not hasattr(type(value), "get_params")
    )


def _listed(column: Sequence[ParameterValue]) -> str:
    values = [repr(value) for value in dict.fromkeys(column)]
    return ", ".join(values[:8]) + (", ..." if len(values) > 8 else "")
