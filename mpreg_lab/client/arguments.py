"""The arguments of submitted steps: whether they can be sent, their copies, and those that several steps share."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import starmap
from operator import attrgetter
from typing import Any

from msgspec.structs import replace

from mpreg_lab.errors import UnserialisableArgumentError
from mpreg_lab.protocol.messages import SharedArgument
from mpreg_lab.support.frames import without_collections
from mpreg_lab.types import SCALARS, StepName
from mpreg_lab.values.copies.copying import Memo, copied, copied_arguments
from mpreg_lab.values.inspection.frontend import WITHOUT_SHELL
from mpreg_lab.values.packing.pickling import snapshot
from mpreg_lab.values.payload import CannotTravelError, Payload, check_serialisable
from mpreg_lab.values.shared_memory import SHARED_BYTES
from mpreg_lab.workflow.model import Keep, Ref, Step, Workflow, references
from mpreg_lab.workflow.plan import SENT_FUNCTION, function_name
from mpreg_lab.workflow.steps.blocks import ALIASES
from mpreg_lab.workflow.steps.containers import is_container

_LONG_TEXT = 1024
"""A string of at least this many characters is sent only once when several steps have it as an argument."""
_FEW_ITEMS = 50
_MANY_OBJECTS = 1000
"""Fewer are copied within milliseconds."""
_NUMBERS = SCALARS | {Ref}
"""Arguments of these types are small and immutable."""
_UNCHECKED = _NUMBERS | {str}
_arguments_of = attrgetter("args", "kwargs")


def keeping(workflow: Workflow, keep: Keep | None) -> Workflow:
    """Apply the option `keep` of a call. Anything but a workflow is left for `validate` to refuse."""
    return workflow.keeping(keep) if keep is not None and isinstance(workflow, Workflow) else workflow


def are_plain(values: Iterable[Any]) -> bool:
    """Whether all values are numbers, strings or references, which need no copy and no check."""
    return _UNCHECKED.issuperset(map(type, values))


def have_plain_arguments(steps: Iterable[Step]) -> bool:
    """Whether all arguments of these steps are plain. See `are_plain`."""
    return _argument_types(steps) <= _UNCHECKED


def shared_arguments(
    steps: Sequence[Step], memo: Memo | None, unique: Callable[[str], StepName], may_share: Callable[[Payload], bool]
) -> tuple[list[tuple[Any, Any]], tuple[SharedArgument, ...]]:
    """Return the arguments of each step, and separately the objects that are arguments of several steps.

    Args:
        memo: For copies of the arguments, which the caller can modify afterwards. None: they are not copied.
        unique: Returns a name that no step and no other shared argument has.
        may_share: Returns whether a large argument may move to shared memory, which replaces its copy.
    """
    arguments: list[tuple[Any, Any]] = list(map(_arguments_of, steps))
    if _argument_types(steps) <= _NUMBERS:
        return arguments, ()
    users: dict[int, list[int]] = {}
    values: dict[int, Any] = {}
    for key, step in enumerate(steps):
        for value in (*step.args, *step.kwargs.values()) if step.kwargs else step.args:
            if type(value) in _UNCHECKED and (type(value) is not str or len(value) < _LONG_TEXT):
                continue
            values[id(value)] = value
            having = users.setdefault(id(value), [])
            if not having or having[-1] != key:
                having.append(key)
    several = [
        address
        for address, having in users.items()
        if len(having) > 1 and not is_small(values[address]) and not _refers(values[address])
    ]
    names = {address: unique(f"*{number}") for number, address in enumerate(several)}
    for key in {key for address in several for key in users[address]}:
        args, kwargs = arguments[key]
        arguments[key] = (
            tuple([Ref(names[id(value)]) if id(value) in names else value for value in args]),
            {name: Ref(names[id(value)]) if id(value) in names else value for name, value in kwargs.items()},
        )
    if memo is not None:
        arguments = [copied_arguments(args, kwargs, memo) for args, kwargs in arguments]

    def payload_of(value: Any) -> Payload:
        payload = Payload(value)
        is_shared = payload.memory_bytes >= SHARED_BYTES and may_share(payload) and payload.share()
        return payload if is_shared or memo is None else Payload(copied(value, memo))

    return arguments, tuple(
        SharedArgument(name, payload_of(values[address]), tuple(users[address])) for address, name in names.items()
    )


def argument_payloads(
    steps: Sequence[Step],
    memo: Memo | None,
    unique: Callable[[str], StepName],
    may_share: Callable[[Payload], bool],
    *,
    are_pickled: bool,
) -> tuple[tuple[Payload, ...], tuple[SharedArgument, ...]]:
    """Like `shared_arguments`, with a payload for each step.

    Args:
        are_pickled: Whether the arguments are about to be pickled anyway. That replaces the copy of many objects.
    """
    if (
        memo is None
        or not are_pickled
        or have_plain_arguments(steps)
        or not any(_has_many_objects(*_arguments_of(step)) for step in steps)
    ):
        arguments, shared = shared_arguments(steps, memo, unique, may_share)
        return tuple(map(Payload, arguments)), shared

    def of_step(args: Any, kwargs: dict[str, Any]) -> Payload:
        pickled = _pickled((args, kwargs)) if _has_many_objects(args, kwargs) else None
        return pickled or Payload(copied_arguments(args, kwargs, memo))

    def of_several(payload: Payload) -> Payload:
        if not payload.is_loaded:  # It has moved to shared memory.
            return payload
        pickled = _pickled(payload.value()) if _is_long(payload.value()) else None
        return pickled or Payload(copied(payload.value(), memo))

    arguments, shared = shared_arguments(steps, None, unique, may_share)
    return tuple(starmap(of_step, arguments)), tuple([replace(each, value=of_several(each.value)) for each in shared])


def _has_many_objects(args: Iterable[Any], kwargs: dict[str, Any]) -> bool:
    return any(map(_is_long, (*args, *kwargs.values(), *kwargs.get(ALIASES, {}).values())))


def _is_long(value: Any) -> bool:
    """Guess whether a value is a container whose copy takes longer than its pickle."""
    if type(value) not in (list, tuple, dict) or len(value) < _MANY_OBJECTS:
        return False
    return type(next(reversed(value.values() if type(value) is dict else value))) not in _UNCHECKED


def _pickled(value: Any) -> Payload | None:
    """Return a value in a form that later changes do not reach. None: it needs a copy."""
    with suppress(CannotTravelError), without_collections():  # The step reports it.
        if (packed := snapshot(value)) is not None:
            return Payload.packed(*packed)
    return None


def _argument_types(steps: Iterable[Step]) -> set[type]:
    values: list[Any] = []
    for step in steps:
        values += step.args
        if step.kwargs:
            values += step.kwargs.values()
    return set(map(type, values))


def is_small(value: Any) -> bool:
    """Whether a value is plain data with so few items that sending it repeatedly is cheaper than a reference."""
    if type(value) in _NUMBERS:
        return True
    todo, left = [value], _FEW_ITEMS
    while todo:
        item = todo.pop()
        if isinstance(item, dict):
            todo += [*item, *item.values()] if len(item) <= left else [None] * left
        elif isinstance(item, (list, tuple, set, frozenset)):
            todo += item if len(item) <= left else [None] * left
        elif type(item) not in _UNCHECKED or (type(item) is str and len(item) >= _LONG_TEXT):
            return False
        left -= 1
        if left < 0:
            return False
    return True


def _refers(value: Any) -> bool:
    """Whether a value contains references to steps."""
    return is_container(value) and bool(references(Step("shared", "shared", (value,))))


def check_arguments(steps: Sequence[Step], check: Callable[[Any, str], object] = check_serialisable) -> None:
    """Check that all arguments can be serialised.

    Args:
        check: Called with a value and its name. Raises CannotTravelError if the value cannot be serialised.

    Raises:
        UnserialisableArgumentError: If an argument cannot be serialised. Names the step and the argument.
    """
    if _argument_types(steps) <= _UNCHECKED:
        return
    checked: set[int] = set()  # The steps of a fan-out often have the same function or table as an argument.
    for step in steps:
        for position, value in enumerate(step.args):
            # A sent function can refer to anything if its node is in this process. Otherwise, sending it fails.
            is_sent = step.function == SENT_FUNCTION
            if type(value) not in _UNCHECKED and id(value) not in checked and (position or not is_sent):
                _check_argument(step, f"argument {position + (not is_sent)}", value, check)
                checked.add(id(value))
        for keyword, value in step.kwargs.items():
            if type(value) not in _UNCHECKED and id(value) not in checked:
                _check_argument(step, f"argument {keyword!r}", value, check)
                checked.add(id(value))


def _check_argument(step: Step, argument: str, value: object, check: Callable[[Any, str], object]) -> None:
    try:
        check(value, argument)
    except CannotTravelError as exc:
        advice = "Pass its result: .result()" if "CallFuture" in exc.culprit else "Pass plain data"
        if exc.remedy == WITHOUT_SHELL:
            advice = WITHOUT_SHELL.partition(", or use threads")[0]  # This check also applies to threads.
        raise UnserialisableArgumentError(
            f"step {step.name!r}: {exc.path} of {function_name(step)} is {exc.culprit}, which cannot be sent to "
            f"another node. {advice}",
            step=step.name,
        ) from None


def check_wholly(value: object, argument: str) -> None:
    """Like `check_serialisable`, but check all of a large value instead of a sample."""
    try:
        Payload(value).pack()
    except CannotTravelError as exc:
        raise CannotTravelError(exc.culprit, argument + exc.path.removeprefix("value")) from exc
