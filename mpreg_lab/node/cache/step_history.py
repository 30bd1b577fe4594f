"""The side of the cache on the entry node: it records why steps ran, and lets only one of several equal steps run."""

from __future__ import annotations

import json
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import msgspec

from mpreg_lab.protocol.messages import CallFailed, CallReturned, Claim, Claimed
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.fingerprint import combined
from mpreg_lab.workflow.cache_notes import CacheNote, Reason, ReasonKind
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.names import line_of
from mpreg_lab.workflow.record import RunRecord, StepStatus

from .changes import NEW, Line, reasons_for

if TYPE_CHECKING:
    from mpreg_lab.store import CacheFolder

_FORMAT = "steps 1"
"""Part of the name of each file, so that other formats are not found."""
_MOST_LINES = 2000
ALWAYS_RUNS = CacheNote(reasons=(Reason(ReasonKind.REQUESTED, "it always runs"),))


class StepHistory:
    """The last run of each line of the workflows that a node has coordinated, and the calls that are in progress.

    Args:
        folder: Keeps the lines after the cluster has stopped, for all clusters that use it. None: there is none.
    """

    def __init__(self, folder: CacheFolder | None = None) -> None:
        self._folder = folder
        self._lines: OrderedDict[str, Line] = OrderedDict()
        self.runs: dict[RunId, RunNotes] = {}
        """The active runs that use the cache."""
        self.claims: dict[str, Claim] = {}
        """For each cache key, the last call of these runs that has set out to compute the result."""

    def last(self, workflow: str, line: StepName) -> Line | None:
        """Return the last run of a line. None if there is none."""
        name = _file_name(workflow, line)
        found = None if self._folder is None else self._folder.read(name, None)
        try:
            return self._lines.get(name) if found is None else msgspec.convert(json.loads(bytes(found[0])), Line)
        except (ValueError, msgspec.ValidationError):  # The file is damaged.
            return None

    def keep(self, workflow: str, line: StepName, run: Line) -> None:
        """Replace the last run of a line."""
        name = _file_name(workflow, line)
        self._lines.pop(name, None)
        if self._folder is None or not self._folder.put(name, (json.dumps({"seen": run.seen}).encode(), ())):
            self._lines[name] = run
            if len(self._lines) > _MOST_LINES:
                self._lines.popitem(last=False)

    def clear(self) -> None:
        """Forget the lines that are in memory."""
        self._lines.clear()

    def claim(self, claim: Claim) -> Claimed:
        """Let a call compute a result, unless an equal call is doing so. That ends with its attempt."""
        other = self.claims.get(claim.cache_key)
        if other is not None and (other.run, other.key) == (claim.run, claim.key):
            other = None  # A retry, or the same message again.
        of_other = None if other is None else self.runs.get(other.run)
        is_running = other is not None and of_other is not None and of_other.is_current(other.key, other.attempt)
        if not is_running and (notes := self.runs.get(claim.run)) is not None:
            self.claims[claim.cache_key] = claim
            notes.claimed.append(claim.cache_key)
        return Claimed(claim.u, "" if other is None else f"{other.run}/{other.key}/{other.attempt}", is_running)


class RunNotes:
    """Writes the column `cache` of the record of one run. The caller holds the lock of the node.

    Args:
        is_current: Returns whether a node has this attempt of the step with this key.
    """

    def __init__(
        self, history: StepHistory, run: RunId, record: RunRecord, is_current: Callable[[int, int], bool]
    ) -> None:
        self._history, self._run, self._record = history, run, record
        self.is_current = is_current
        self.claimed: list[str] = []
        self._last: dict[StepName, Line | None] = {}
        self._now: dict[StepName, Line] = {}
        self._new: set[StepName] = set()
        history.runs[run] = self

    def take(self, outcome: CallReturned | CallFailed, steps: Sequence[Step]) -> None:
        """Note the outcome of a call, before the scheduler receives it."""
        lookup, step = outcome.lookup, steps[outcome.key]
        if lookup is None or not self.is_current(outcome.key, outcome.attempt):
            return
        note, line = lookup.note, line_of(step.name)
        if line not in self._last:
            self._last[line] = self._history.last(self._record.name, line)
        if not note.reasons and not (type(outcome) is CallReturned and outcome.cached):
            is_new, ttl_s = self._new.__contains__, step.cache_ttl_s
            reasons = reasons_for(lookup, self._last[line], is_member=line != step.name, is_new=is_new, ttl_s=ttl_s)
            note = msgspec.structs.replace(note, reasons=reasons)
            if reasons == (NEW,):
                self._new.add(step.name)
        self._record.table.cache[outcome.key] = note
        if type(outcome) is CallReturned and note.key and not step.cache_only:
            self._now.setdefault(line, Line()).add(lookup)

    def end(self) -> None:
        """Keep the lines of the run for later ones."""
        history, table = self._history, self._record.table
        del history.runs[self._run]
        for key in self.claimed:
            if (claim := history.claims.get(key)) is not None and claim.run == self._run:
                history.claims.pop(key, None)
        ran = (StepStatus.DONE, StepStatus.CACHED)
        partial = {line_of(name) for name, status in zip(table.names, table.status, strict=False) if status not in ran}
        for line, now in self._now.items():
            last = self._last[line]
            if last is not None and line in partial:
                now.add_members_of(last)
            if last is not None:
                now.add_former(last)
            if now != last:
                history.keep(self._record.name, line, now)


def _file_name(workflow: str, line: StepName) -> str:
    return f"steps-{combined(_FORMAT, workflow, line).hex()}"
