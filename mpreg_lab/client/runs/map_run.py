"""The run of a `map`. It keeps its rows and its small results as ranges."""

from __future__ import annotations

import copy
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from mpreg_lab.client.runs.rows import RowOwner, RowRun
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.errors import DebugError, RunCancelledError, StepNotFinishedError
from mpreg_lab.step_context import CurrentStep
from mpreg_lab.types import NodeName, StepName
from mpreg_lab.values.items import SmallResult, payload_of
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.columns import keys_where
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.plan import EARLIER_RESULT, SENT_FUNCTION, map_steps
from mpreg_lab.workflow.ranges import RangeValues
from mpreg_lab.workflow.record import RunRecord, StepRecord, StepStatus
from mpreg_lab.workflow.scheduling.results import discarded_result

from .failed_items import debug_note, set_note

if TYPE_CHECKING:
    from mpreg_lab.client.debug import StepCall


class MapRun(RowRun):
    """The calls of one `map`, or a part of an endless one.

    Args:
        context: The settings of all calls.

    Attributes:
        briefs: The results that have arrived as ranges, by their keys.
        packed_bytes: The size of its items.
        threads: The `n_jobs` of a loop with `threads=True`.
    """

    _has_ranges = True

    def __init__(self, owner: RowOwner, name: str, context: CallerContext) -> None:
        self._given = weakref.WeakValueDictionary[int, RunCancelledError]()
        super().__init__(owner, name)
        self._context = context
        self.briefs = RangeValues(payload_of)
        self.packed_bytes = 0
        self.threads: int | None = None
        self._stopped_at: int | None = None
        self._arrived.payloads = _ResultsByName(self.briefs, self.queue.keys, self.table.names)

    def __repr__(self) -> str:
        return self._text("Run")

    @property
    def _refused(self) -> Exception | None:
        """A failed item cancels the run. If that exception referred to the run, the cycle would keep all items."""
        if not isinstance(self._cause, RunCancelledError):
            return self._cause
        error = copy.copy(self._cause)
        error.run = self
        return self._given.setdefault(id(self._cause), error)

    @_refused.setter
    def _refused(self, error: Exception | None) -> None:
        if isinstance(error, RunCancelledError):
            error.run = None
        self._cause = error

    def cancel(self) -> None:
        """Cancel the calls that have not ended, and make no others."""
        with self.queue.lock:
            self.queue.cancelled = self.queue.cancelled or not self.done
            self.close()
        super().cancel()

    def stop_at(self, first: int) -> None:
        """Cancel the calls from this key on. The earlier ones go on."""
        if self._stopped_at is None or first < self._stopped_at:
            self._stopped_at = first
            self.queue.drop_from(first)

    def _workflow_to_repeat(self) -> Workflow:
        """A workflow has no `n_jobs`. Without a limit, each item would get a thread at once."""

        def limited(step: Step) -> Step:
            if self.threads is None or (step.limit is not None and step.limit <= self.threads):
                return step
            return replace(step, limit=self.threads, limit_key=f"n_jobs {self.id[:8]}")

        return map_steps(super()._workflow_to_repeat(), limited)

    def _is_cancelled(self, record: RunRecord) -> bool:
        # After `stop_at`, the run can end before its loop cancels it.
        cancelled = keys_where(record.table.status, lambda status: status is StepStatus.CANCELLED)
        return self.queue.cancelled or (self._stopped_at is not None and next(cancelled, None) is not None)

    @property
    def _contexts(self) -> CallerContext:
        return self._context

    def _take_range(self, first: int, briefs: list[SmallResult]) -> None:
        if self.briefs.range_at(first) is None:  # Otherwise, it is repeated after a reconnection.
            self.briefs.add_range(first, briefs)
            self.queue.end_range(range(first, first + len(briefs)))

    def result_reader(self) -> Callable[[StepName], Any]:
        """Return a function like `value_of` that does not keep the run and its items alive."""
        return partial(_result_of, weakref.ref(self), self._arrived.payloads)

    def _show_item(self, error: Exception, name: StepName, step: Step) -> None:
        super()._show_item(error, name, step)
        key = self.queue.keys[name]
        record = StepRecord(self.table, key)  # `record.steps` would create one for each item.
        if step.function != EARLIER_RESULT and not self.table.needs[key]:
            # This call needs nothing of the run. See `failed_items.py`.
            place = CurrentStep(self.id, name, max(1, record.attempts), record.node or NodeName("notebook"))
            set_note(error, debug_note(partial(_call_of, weakref.ref(self), self._owner, place, step)))

    def _names_here(self) -> Iterable[str]:
        return [group.name for group in self.record.groups if self._are_here(group.name)]


def _result_of(run: weakref.ref[MapRun], payloads: Mapping[StepName, Payload], name: StepName) -> Any:
    if (found := run()) is not None:
        return found.value_of(name)
    if name not in payloads:
        raise StepNotFinishedError(discarded_result(name), step=name)
    return payloads[name].copy()


def _call_of(run: weakref.ref[MapRun], owner: RowOwner, place: CurrentStep, step: Step) -> StepCall:
    from mpreg_lab.client.debug import call_of  # It imports pdb.

    if (found := run()) is not None:
        return found._call_with(step.name, step)
    function = step.args[0] if step.function == SENT_FUNCTION else owner.function(step.function)
    if function is None:
        raise DebugError(f"the function {step.function!r} was not registered by this program", step=step.name)
    return call_of(place, step, function, dict[StepName, Any]().__getitem__, None)


class _ResultsByName(dict[StepName, Payload]):
    """Results by the names of their steps. Those in ranges are looked up."""

    def __init__(self, briefs: RangeValues, keys: Mapping[StepName, int], names: Sequence[StepName]) -> None:
        self._briefs = briefs
        self._keys = keys
        self._names = names

    def __missing__(self, name: StepName) -> Payload:
        payload: Payload = self._briefs[self._keys[name]]
        return payload

    def __contains__(self, name: Any) -> bool:
        return dict.__contains__(self, name) or self._keys.get(name, -1) in self._briefs

    def __iter__(self) -> Iterator[StepName]:
        names = dict.fromkeys(self.keys())
        for first, briefs in self._briefs.ranges:
            names.update({self._names[key]: None for key, brief in enumerate(briefs, first) if brief is not ...})
        return iter(names)

    def get(self, name: StepName, default: Any = None, /) -> Any:
        return self[name] if name in self else default  # this is `get`

    def pop(self, name: StepName, default: Any = None, /) -> Any:
        return dict.pop(self, name, self._briefs.pop(self._keys.get(name, -1), default))
