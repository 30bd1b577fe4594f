"""The life of a result on a node, from the return of its function to the steps that receive it.

    returned --+-- many objects ---> PICKLED --+-- idle or shared --> MOVED
               +-- anything else --> OBJECT ---+
               +-- objects with large arrays, if they are bound for the disk --> MOVED
               +-- in a chain -----> HANDED, and also PICKLED if it must stay readable

PICKLED  Only in a node process. The result is pickled once. These bytes are the version that stays readable, the file
         and the message. Each step loads its own copy. The step for a variable of a statement takes a part of them.
OBJECT   Small results, arrays, tables of constants, cached results, and all results on threads. The node keeps an
         object that nothing else has, and steps receive copies, which are cheap for these. If a large one has a
         pickle that is sure to load, that becomes its file. A table stays an object if its pickle does not load.
HANDED   The next step of a chain is the only user, so it receives the object itself. That needs certainty that no
         variable or cache of the node has any part of it. In doubt, the step loads the pickle, as a retry does.
MOVED    The bytes are in a file or in shared memory. `engine/memory.py` decides when, and `Payload` reads all forms.
         Buffers that an earlier result has on disk are not written again.

A step *owns* an input if its cell has no other use for it (`findings.OWNS`), and the step that made it has found no
link to another value. No variable could see a change of it, so `StepWatch` does not compare it. Only the node that has
made a result knows that. On another one, the step compares it, and finds nothing that the cell would report.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import FunctionType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary, ref

from mpreg_lab import runtime
from mpreg_lab.engine.calling.ownership import Ownership
from mpreg_lab.engine.memory import Memory
from mpreg_lab.errors import UnserialisableResultError
from mpreg_lab.protocol.messages import Call
from mpreg_lab.types import ATOMS, StepName
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.comparing.tables import is_container_of_library
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.copying import StepMemo, copied, owns_parts
from mpreg_lab.values.copies.differences import warn_of_uncopied
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.packing.blame import CannotTravelError, check_serialisable, is_table
from mpreg_lab.values.packing.pickling import has_large_arrays
from mpreg_lab.values.packing.result_pickles import (
    ResultPickle,
    is_largest_in,
    pickle_result,
    pickle_table,
    pickle_variables,
    variable_in,
)
from mpreg_lab.values.payload import Handed, Payload, Sources, has_lazy_copies
from mpreg_lab.workflow.chunks import WithCaught
from mpreg_lab.workflow.model import SENT_FUNCTION, Ref
from mpreg_lab.workflow.steps.blocks import Missing
from mpreg_lab.workflow.steps.findings import OWNS
from mpreg_lab.workflow.steps.names import line_of

from .jobs import Job

_LARGE_BYTES, _LARGE_TABLE_BYTES = 200_000, 4_000_000
"""Smaller results are quick to copy. They are then available if the next step fails, whatever the workflow keeps."""
TOO_HEAVY_BYTES = 1 << 40
"""A weight for which no run has room."""
_MANY_ITEMS = 8


class _Facts(NamedTuple):
    """What a node has learned while it made a large result of a cell.

    Attributes:
        is_linked: See `Ownership`.
        code: See `ResultPickle`, as for `is_by_value`. None: it is unknown.
    """

    is_linked: bool
    code: tuple[Any, ...] | None = None
    is_by_value: bool = False


_facts: WeakKeyDictionary[Payload, _Facts] = WeakKeyDictionary()
_largest: WeakKeyDictionary[Payload, ref[Payload]] = WeakKeyDictionary()
"""For the pickled result of a statement, the result that was made of its largest variable."""


@dataclass(slots=True)
class Captured:
    """A result that is pickled, handed over, or both.

    Attributes:
        kept: None: it is only for the next step.
        handed: None: the next step loads `kept`.
        took_s: How long it took to pickle.
    """

    kept: Payload | None
    handed: Payload | None
    size_bytes: int
    took_s: float = 0.0


class _TableInParts(Payload):
    """Has the result of `Rules.take_apart`. Who else has its cells is only known when the step has let them go."""

    __slots__ = ()


@dataclass(slots=True)
class _Variable:
    """The pickle of a variable of a statement. Its step receives and returns this object in place of the value."""

    payload: Payload


# --- from the function to the node ---


def capture(
    job: Job, call: Call, memory: Memory, ownership: Ownership | None, value: Any, is_held: bool
) -> Captured | None:
    """Take the result of the current call in a node process, as it is now. None: it is kept as an object.

    Args:
        is_held: Whether something else refers to the value itself.
    """
    size_bytes = estimated_bytes(value)
    if size_bytes < _LARGE_BYTES or isinstance(value, BaseException | WithCaught):
        return None
    ownership = ownership or Ownership()
    has_next = not is_held and job.position + 1 < len(job.calls)
    is_worth_it = size_bytes >= _LARGE_TABLE_BYTES or not is_table(value)
    is_only_for_next = has_next and is_worth_it and call.is_temporary and _next_needs_only_object(job)
    if is_only_for_next and (handed := _without_pickle(value)) is not None:
        _facts[handed] = _Facts(ownership.is_linked)
        return Captured(None, handed, size_bytes)
    rules = rules_of(type(value))
    has_cells = rules.has_mutable_cells(value)
    if is_table(value) and not has_cells:
        return None
    began_s = runtime.monotonic()
    has_variables = ownership.has_variables and type(value) is dict
    pickle_value = pickle_table if has_cells else pickle_result
    pickled = (pickle_variables if has_variables else pickle_value)(value, by_value=ownership.is_by_value)
    if pickled is None:
        return None
    facts = _Facts(ownership.is_linked, pickled.code, pickled.is_by_value)
    kept: Payload | None
    if has_cells or not has_large_arrays(pickled.packed):
        kept = Payload.packed(pickled.packed[0], tuple(map(bytes, pickled.packed[1]))).as_complete()
    elif (kept := _on_disk(job, call, memory, pickled)) is None:
        return None
    del pickled  # Its views would count as other users of the arrays.
    captured = Captured(kept, None, kept.size_bytes, runtime.monotonic() - began_s)
    if has_next and not job.calls[job.position + 1].is_part:
        if has_cells and rules.take_apart is not None:
            captured.handed = _TableInParts(rules.take_apart(value))
        elif owns_parts(value):
            captured.handed = Handed(value)
    if call.watched:
        _facts[kept] = facts
        if captured.handed is not None:
            _facts[captured.handed] = facts
    return captured


def _on_disk(job: Job, call: Call, memory: Memory, pickled: ResultPickle) -> Payload | None:
    """Write a result with large arrays that is bound for the disk. That spares its copy, and those of its users."""
    kept = Payload.packed(*pickled.packed).as_complete()
    if not _stays_on_node(job, call) or not memory.is_short_of_room(kept.size_bytes):
        return None
    if any(map(has_lazy_copies, pickled.kinds)):  # These take less time than the step would wait for the disk.
        return None
    if not memory.write_now(kept, job.run):
        return None
    return kept if pickled._replace(packed=kept.pack()).can_load() else None


def _without_pickle(value: Any) -> Handed | None:
    """Return a result for the next step alone. None: others may have its parts, and a pickle is the fastest copy."""
    if owns_parts(value):
        return Handed(value)
    if not is_container_of_library(type(value)):
        return None
    # The copy of a table can share its columns until they change, which is much faster than a pickle.
    memo = StepMemo()
    copy = copied(value, memo)
    warn_of_uncopied(memo)
    return Handed(copy)


def _next_needs_only_object(job: Job) -> bool:
    """Whether the chain continues with a call that has all other inputs, and no cache key that depends on this one."""
    following = job.calls[job.position + 1 : job.position + 2]
    return bool(following) and following[0].caching is None and job.unfetched is None


def _code_of_copies(code: tuple[Any, ...]) -> tuple[Any, ...] | None:
    """Return what leads to the code of a loaded copy. None: it has functions of its own, which loading makes again."""
    once_per_process = tuple([each for each in code if type(each) is not FunctionType])
    if len(once_per_process) == len(code):
        return code
    try:
        reached = Parts(only_code).follow(*once_per_process).references
    except Exception:  # noqa: BLE001  # It runs code of the user's classes and modules.
        return None
    # By their code, because loading a class can replace its methods.
    of_classes = {each.__code__ for each in reached if type(each) is FunctionType}
    has_no_others = all(each.__code__ in of_classes for each in code if type(each) is FunctionType)
    return once_per_process if has_no_others else None


def keep_captured(job: Job, call: Call, captured: Captured, memory: Memory) -> None:
    """Make a captured result available to later steps. Raises UnserialisableResultError."""
    if captured.kept is not None:
        job.values[call.step] = captured.kept
        count(job, call, captured.kept, memory)
    elif captured.handed is not None:
        try:
            check_serialisable(captured.handed.value(), "its result")
        except CannotTravelError as error:
            raise _unserialisable(call, error) from None
    job.handed = captured.handed


def keep(
    job: Job, call: Call, value: Any, memory: Memory, ownership: Ownership | None, *, checks: bool, is_cached: bool
) -> Payload:
    """Make a result that was not captured available to later steps. Raises UnserialisableResultError.

    Args:
        checks: Whether it must be possible to pickle it, even if it stays in this process.
    """
    if type(value) is _Variable:
        job.values[call.step] = value.payload
        return value.payload
    payload = Payload(value)
    needs_check = checks and type(value) not in ATOMS and not call.is_part
    try:
        if needs_check and (is_cached or not job.pack):
            check_serialisable(value, "its result")
        if is_cached:
            payload.fingerprint()  # Now, so that it travels with the result.
        if job.pack:
            if call.loop is None and memory.owns_process:
                _pack_for_file(payload, has_objects=is_cached or call.is_part)
            _pack(payload, needs_check=needs_check)
            if call.refers and memory.has_large:
                payload = payload.detached()
    except CannotTravelError as error:
        raise _unserialisable(call, error) from None
    if ownership is not None and payload.size_bytes >= _LARGE_BYTES:
        _facts[payload] = _Facts(ownership.is_linked)
    job.values[call.step] = payload
    return payload


def _pack_for_file(payload: Payload, *, has_objects: bool) -> None:
    """Pack a large result so that it need not be pickled again when it moves.

    Args:
        has_objects: Whether it can consist of many objects, because it was not offered to `capture`.
    """
    value = payload.value()
    if isinstance(value, BaseException) or not (has_objects or rules_of(type(value)).take_apart):
        return
    pickled = pickle_result(value) if estimated_bytes(value) >= _LARGE_BYTES else None
    if pickled is None:
        return
    payload.use_pickle(pickled.packed)
    if pickled.is_reliable:  # Otherwise, `move` finds out whether the value can be loaded.
        payload.as_complete()


def _pack(payload: Payload, *, needs_check: bool) -> None:
    try:
        payload.pack()
    except CannotTravelError:
        if needs_check:
            check_serialisable(payload.value(), "its result")  # Its message has the better path.
        raise


def count(job: Job, call: Call, result: Payload, memory: Memory) -> None:
    """Count the memory of a result, so that it can move."""
    memory.add(result, job.run, is_kept=_stays_on_node(job, call))


def _stays_on_node(job: Job, call: Call) -> bool:
    return job.pack and call.is_kept and call.loop is None


def weight_of(value: Any) -> int:
    """Return the size of a result that may stay readable, or TOO_HEAVY_BYTES if it may be handed over.

    Whether a step is in a chain depends on timing. So such a result is released even if it was not handed over.
    """
    size_bytes = estimated_bytes(value)
    if size_bytes < _LARGE_BYTES or (size_bytes < _LARGE_TABLE_BYTES and is_table(value)):
        return size_bytes
    return TOO_HEAVY_BYTES


def _unserialisable(call: Call, error: CannotTravelError) -> UnserialisableResultError:
    function = "its function" if call.function == SENT_FUNCTION else call.function
    return UnserialisableResultError(
        f"step {call.step!r}: {function} returned a value that cannot be sent to another node: "
        f"{error.path} is {error.culprit}. Return plain data",
        step=call.step,
    )


# --- from the node to the next steps ---


class Inputs(Sources):
    """The values of a run, for one call. It reports those that the call uses: see `Memory.use`.

    Args:
        previous: The step before it in its chain. No other step uses that result, so one copy is cheapest.
        stay: Whether the results stay in this process.
    """

    lists: frozenset[StepName] = frozenset()
    """The results of which the call has taken an item without their becoming keys."""
    is_part = False
    is_instant = False
    """See `Call` for these two. A result does not move for a call that needs no copy of it, or only a lazy one."""

    def __init__(
        self, values: Mapping[StepName, Payload], memory: Memory, previous: StepName | None, *, stay: bool
    ) -> None:
        self._values, self._memory, self._previous, self._stay = values, memory, previous, stay

    def for_item(self, step: StepName) -> Payload:
        value = self.get(step) or self._values[step]
        # In shared memory, each use of an item would load the whole list.
        is_list = value.is_loaded and type(items := value.value()) in (list, tuple, dict) and len(items) >= _MANY_ITEMS
        if not is_list:
            return self[step]
        self.lists |= {step}
        return value

    def __missing__(self, step: StepName) -> Payload:
        value = self[step] = self._values[step]
        needs_copy = not (self.is_part or (self.is_instant and value.copies_lazily))
        if step != self._previous and needs_copy:
            self._memory.use(value, stays=self._stay)
        return value


class _InputsOfLine(Inputs):
    """The inputs of a step of a cell. It notes those that the step owns."""

    call: Call
    ownership: Ownership

    def note(self, step: StepName, received: Any) -> None:
        facts = _facts.get(self[step])
        if facts is None:
            return
        self.ownership.is_by_value |= facts.is_by_value
        is_item = line_of(self.call.step) != self.call.step  # The other items have the same inputs.
        if not facts.is_linked and not is_item and OWNS + step in self.call.watched:
            is_copy = type(self[step]) is not Handed
            self.ownership.owned[id(received)] = _code_of_copies(facts.code) if facts.code and is_copy else facts.code


def inputs_of(job: Job, call: Call, memory: Memory, ownership: Ownership | None) -> Inputs:
    """Return the values that take the place of the references of the current call."""
    is_in_chain = job.position and not (call.loop and call.loop.are_items)
    previous = job.calls[job.position - 1].step if is_in_chain else None
    if ownership is None:
        inputs = Inputs(job.values, memory, previous, stay=not job.pack)
    else:
        inputs = _InputsOfLine(job.values, memory, previous, stay=not job.pack)
        inputs.call = call
        inputs.ownership = ownership
    inputs.is_part = call.is_part
    inputs.is_instant = call.is_instant
    if previous is not None and (handed := _take_handed(job)) is not None:
        inputs[previous] = handed
    if call.is_part and job.pack:
        _offer_variable(inputs, call)
    return inputs


def _take_handed(job: Job) -> Payload | None:
    offered = job.handed
    job.handed = None
    if type(offered) is not _TableInParts:
        return offered
    table = offered.take().put_together()
    if table is None:
        return None
    handed = Handed(table)
    if offered in _facts:
        _facts[handed] = _facts[offered]
    return handed


def _offer_variable(inputs: Inputs, call: Call) -> None:
    """Spare a call of `blocks.variable` the loading of its statement's result, and of an earlier version."""
    match call.arguments.copy()[0]:
        case [_, str(name), _, Ref(path=[_]) as part, *earlier]:
            whole = inputs.for_item(part.step)
        case _:
            return  # It only waits, or its statement has failed with a fallback.
    value: Any = _pickled_variable(whole, name) if whole.has_pickle else None
    if value is None:
        variables = whole.value()
        if type(variables) is not dict or name not in variables:
            return
        value = variables[name]
    inputs[part.step] = Payload({name: value})
    if type(value) is not Missing:
        unused = [version.step for version in earlier if type(version) is Ref and not version.path]
        inputs.update(dict.fromkeys(unused, Payload(None)))


def _pickled_variable(whole: Payload, name: str) -> _Variable | Missing | None:
    """See `variable_in`. All names for the largest variable get one result."""
    packed = whole.pack()
    is_largest = is_largest_in(packed, name)
    if is_largest and whole in _largest and (known := _largest[whole]()) is not None:
        return _Variable(known)
    found = variable_in(packed, name)
    if found is None or isinstance(found, Missing):
        return found
    payload = Payload.packed(*found).as_complete()
    if whole in _facts:
        _facts[payload] = _facts[whole]
    if is_largest:
        _largest[whole] = ref(payload)
    return _Variable(payload)
