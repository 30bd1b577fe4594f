"""The side of the cache on the entry node: records why steps ran, numbers draws, and lets equal steps run only once."""

from __future__ import annotations

import json
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import count
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

import msgspec

from mpreg_lab import runtime
from mpreg_lab.protocol.file_states import Observed
from mpreg_lab.protocol.lookups import Lookup, StagesSeen
from mpreg_lab.protocol.messages import CallFailed, CallReturned, Claim, Claimed, ClaimedMany, ClaimMany
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.comparing.fingerprint import combined
from mpreg_lab.workflow.cache_notes import CacheNote
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.record import RunRecord, StepStatus
from mpreg_lab.workflow.scheduling.rows import Rows
from mpreg_lab.workflow.steps.names import line_of

from .cell_reasons import in_words_of_cell
from .changes import NEW, Line, reasons_for
from .draws import Draws, Numbers, fan_out_of
from .whole_statements import stages_seen

if TYPE_CHECKING:
    from mpreg_lab.store import CacheFolder

_FORMAT = "steps 1"
"""Part of the name of each file, so that other formats are not found."""
_MOST_LINES = 2000
_MOST_REPEATED_CALLS = 100_000
_MOST_MAPS = 8

_runs_here: WeakValueDictionary[RunId, RunNotes] = WeakValueDictionary()
"""The active runs of all entry nodes in this process."""


def drawn_here(claim: Claim) -> Claimed | None:
    """Answer a claim for a draw on any thread. None if the entry node of its run is in another process."""
    notes = _runs_here.get(claim.run)
    return None if notes is None else notes.draw(claim)


class StepHistory:
    """The last run of each line of the workflows that a node has coordinated, and the calls that are in progress.

    Args:
        folder: Keeps the lines after the cluster has stopped, for all clusters that use it. None: there is none.
    """

    def __init__(self, folder: CacheFolder | None = None) -> None:
        self._folder = folder
        self.default_folder: tuple[str, int] | None = None
        """See `Caching.folder`."""
        self._lines: OrderedDict[str, Line] = OrderedDict()
        self.runs: dict[RunId, RunNotes] = {}
        """The active runs that use the cache."""
        self.claims: dict[str, Claim] = {}
        """For each cache key, the last call of these runs that has set out to compute the result."""
        self._numbers: OrderedDict[str, Numbers] = OrderedDict()
        self._maps: OrderedDict[RunId, Draws] = OrderedDict()
        """The draws of the last maps, by their first runs."""
        self.drawing = runtime.Lock()
        """For all draws. Worker threads take them too."""

    def use_default(self, folder: CacheFolder) -> None:
        """Keep the lines in the folder of a default store from now on."""
        self._folder, self.default_folder = folder, (str(folder.folder), folder.max_bytes)

    def last(self, workflow: str, line: StepName) -> Line | None:
        """Return the last run of a line. None if there is none."""
        name = _file_name(workflow, line)
        found = None if self._folder is None else self._folder.read(name, None)
        try:
            return self._lines.get(name) if found is None else msgspec.convert(json.loads(bytes(found[0])), Line)
        except ValueError, msgspec.ValidationError:  # The file is damaged.
            return None

    def keep(self, workflow: str, line: StepName, run: Line) -> None:
        """Replace the last run of a line."""
        name = _file_name(workflow, line)
        self._lines.pop(name, None)
        if self._folder is None or not self._folder.put(name, (json.dumps({"seen": run.seen}).encode(), ())):
            self._lines[name] = run
            if len(self._lines) > _MOST_LINES:
                self._lines.popitem(last=False)

    def numbers(self, key: str) -> Numbers:
        """Return the draws that the calls with a key had in earlier runs."""
        found = None
        # Few calls have such a file, and the test is much faster than the failure of `read`.
        if self._folder is not None and self._folder.has(f"draws-{key}"):
            found = self._folder.read(f"draws-{key}", None)
        try:
            return (
                self._numbers.get(key, {}) if found is None else msgspec.convert(json.loads(bytes(found[0])), Numbers)
            )
        except ValueError, msgspec.ValidationError:  # The file is damaged.
            return {}

    def keep_numbers(self, key: str, numbers: Numbers) -> None:
        """Replace the draws of the calls with a key."""
        self._numbers.pop(key, None)
        if self._folder is None or not self._folder.put(f"draws-{key}", (json.dumps(numbers).encode(), ())):
            self._numbers[key] = numbers
            if len(self._numbers) > _MOST_REPEATED_CALLS:
                self._numbers.popitem(last=False)

    def draws_of_map(self, first: RunId, name: str) -> Draws | None:
        """Return the draws of a `map` for one of its further runs. None if they are not known any more."""
        if first in self._maps:
            self._maps.move_to_end(first)
            return self._maps[first]
        notes = self.runs.get(first)
        return None if notes is None else notes.draws_of(name)

    def new_map(self, first: RunId) -> Draws:
        """Return the draws for the first run of a `map`."""
        draws = self._maps[first] = Draws(self.numbers)
        if len(self._maps) > _MOST_MAPS:
            self._maps.popitem(last=False)
        return draws

    def clear(self) -> None:
        """Forget the lines that are in memory."""
        self._lines.clear()
        with self.drawing:
            self._numbers.clear()

    def claim(self, claim: Claim) -> Claimed:
        """Let a call compute a result, unless an equal call is doing so. That ends with its attempt."""
        if claim.fan_out:
            return drawn_here(claim) or Claimed(claim.u)
        other = self.claims.get(claim.cache_key)
        if other is not None and (other.run, other.key) == (claim.run, claim.key):
            other = None  # A retry, or the same message again.
        of_other = None if other is None else self.runs.get(other.run)
        is_running = other is not None and of_other is not None and of_other.is_current(other.key, other.attempt)
        if not is_running and (notes := self.runs.get(claim.run)) is not None:
            self.claims[claim.cache_key] = claim
            notes.claimed.append(claim.cache_key)
        return Claimed(claim.u, "" if other is None else f"{other.run}/{other.key}/{other.attempt}", is_running)

    def claim_many(self, claims: ClaimMany) -> ClaimedMany:
        """Give the calls of a batch their draws, and let them compute their results unless equal calls do so."""
        cache_keys, others = [], {}
        calls = zip(claims.keys, claims.steps, claims.cache_keys, strict=False)
        for position, (key, step, own_key) in enumerate(calls):
            cache_key = own_key
            if claims.fan_out:
                cache_key = self.claim(Claim("", claims.run, key, 1, own_key, claims.fan_out, step)).cache_key
            cache_keys.append(cache_key)
            if cache_key and not claims.only_draws:
                claimed = self.claim(Claim("", claims.run, key, 1, cache_key))
                if claimed.other:
                    others[position] = claimed
        return ClaimedMany(claims.u, cache_keys, others)


class RunNotes:
    """Writes the column `cache` of the record of one run. The caller holds the lock of the node.

    Args:
        is_current: Returns whether a node has this attempt of the step with this key.
        continues: See `Submit.continues`.
        cell: The cell of the workflow. Its steps are only compared with those of the same cell.
    """

    def __init__(
        self,
        history: StepHistory,
        run: RunId,
        record: RunRecord,
        is_current: Callable[[int, int], bool],
        continues: RunId | None = None,
        cell: CellLines | None = None,
    ) -> None:
        self._cell = cell
        self._identities = (record.name,) if cell is None else cell.identities
        self._history, self._run, self._record = history, run, record
        self.is_current, self._continues = is_current, continues
        self.claimed: list[str] = []
        self.disturbed: dict[int, tuple[str, ...]] = {}
        """`Observed.disturbed` of the steps that have any, by their keys."""
        self._last: dict[StepName, Line | None] = {}
        self._now: dict[StepName, Line] = {}
        self._members = Counter[StepName]()
        self._counted = 0
        self._new: set[StepName] = set()
        self._groups = {step: group.name for group in record.groups for step in group.steps}
        self._draws: dict[str, Draws | None] = {}
        self._rows: dict[str, int] = {}
        self._only_looks_up = True
        self._observed: dict[int, Observed | None] = {}
        history.runs[run] = _runs_here[run] = self

    def fan_out(self, step: Step) -> str:
        """Return `Caching.fan_out` for a step that is sent."""
        self._only_looks_up &= step.cache_only
        return self._fan_out(step.name)

    def seen_by(self, loops: Sequence[Sequence[str]]) -> StagesSeen | None:
        """Return `Caching.stages` for a step with these fan-outs."""
        return stages_seen(self._record.table, loops, self._observed) if loops else None

    def reuse(self, cache_keys: Mapping[int, tuple[StepName, str]]) -> None:
        """Note the names and the cache keys of steps whose results are reused, by their keys."""
        for key, (step, cache_key) in cache_keys.items():
            self._record.table.cache.setdefault(key, CacheNote(key=cache_key))  # For a rerun of this run.
            if name := self._fan_out(step):
                with self._history.drawing:
                    if (draws := self.draws_of(name)) is not None:
                        draws.reserve(step.removeprefix(name), cache_key)

    def draw(self, claim: Claim) -> Claimed:
        """Give a call of a fan-out its cache key. It can be called on any thread, without the lock."""
        name, table, rows = claim.fan_out, self._record.table, self._rows

        def is_ahead(position: str) -> bool:
            rows.update(zip(table.names[len(rows) :], count(len(rows))))
            row = rows.get(name + position, rows.get(position, claim.key))
            return row < claim.key and not table.status[row].ended

        with self._history.drawing:
            if (draws := self.draws_of(name)) is None:
                return Claimed(claim.u)  # The name of the step is then part of its key, which no other draw has.
            key = draws.key_for(claim.step.removeprefix(name), claim.cache_key, runtime.monotonic(), is_ahead)
        return Claimed(claim.u, running=not key, cache_key=key)

    def draws_of(self, name: str) -> Draws | None:
        """Return the draws of a fan-out. None: it is the rest of a `map` whose earlier draws are not known."""
        if name not in self._draws:
            if self._continues is not None:
                self._draws[name] = self._history.draws_of_map(self._continues, name)
            elif name == self._record.name and not self._only_looks_up:
                steps = (step for step in self._record.table.names if fan_out_of(step) == name)
                first = f"{name}[0]"
                self._draws[name] = self._history.new_map(self._run) if next(steps, first) == first else None
            else:
                self._draws[name] = Draws(self._history.numbers)
        return self._draws[name]

    def _fan_out(self, step: StepName) -> str:
        return fan_out_of(step) or self._groups.get(step, "")

    def take(self, outcome: CallReturned | CallFailed, steps: Sequence[Step]) -> None:
        """Note the outcome of a call, before the scheduler receives it."""
        if outcome.lookup is None or not self.is_current(outcome.key, outcome.attempt):
            return
        step = steps[outcome.key]
        is_hit = type(outcome) is CallReturned and outcome.cached
        self._write(outcome.key, step.name, step, outcome.lookup, is_hit=is_hit)
        if type(outcome) is CallReturned:
            self._remember(step.name, step, outcome.lookup)

    def take_many(self, lookups: Mapping[int, Lookup], hits: Collection[int], rows: Rows) -> None:
        """Like `take`, for first attempts that have returned in a batch."""
        keys = [key for key in lookups if 0 <= key < len(rows) and self.is_current(key, 1)]
        common = rows.common_step(keys) if keys else None
        names = self._record.table.names
        for key in keys:
            step = common or rows.steps[key]
            name = names[key]
            self._write(key, name, step, lookups[key], is_hit=key in hits)
            self._remember(name, step, lookups[key])

    def _write(self, key: int, name: StepName, options: Step, lookup: Lookup, *, is_hit: bool) -> None:
        """Write the note of a step, with the reasons why it ran."""
        note, line = lookup.note, line_of(name)
        if lookup.disturbed or key in self.disturbed:
            self.disturbed[key] = lookup.disturbed
        if lookup.observed is not None or key in self._observed:
            self._observed[key] = lookup.observed
        if line not in self._last:
            earlier = (self._history.last(identity, line) for identity in self._identities)
            self._last[line] = next((run for run in earlier if run is not None), None)
        if not note.reasons and not is_hit:
            is_new, ttl_s = self._new.__contains__, options.cache_ttl_s
            last = self._last[line]
            members = 0 if last is None else self._members_of(line)
            reasons = reasons_for(lookup, last, is_member=line != name, is_new=is_new, ttl_s=ttl_s, members=members)
            note = msgspec.structs.replace(note, reasons=reasons)
            if reasons == (NEW,):
                self._new.add(name)
        if note.reasons and self._cell is not None and (written := self._cell.of(name)) is not None:
            note = msgspec.structs.replace(note, reasons=in_words_of_cell(note.reasons, written, lookup.arguments))
        self._record.table.cache[key] = note

    def _members_of(self, line: StepName) -> int:
        """Return the number of steps that a line has so far."""
        names = self._record.table.names
        if self._counted < len(names):
            added = names[self._counted :]
            self._counted += len(added)
            self._members.update(map(line_of, added))
        return self._members[line]

    def _remember(self, name: StepName, options: Step, lookup: Lookup) -> None:
        """Add a step that has succeeded to its line, with which the next run is compared."""
        if lookup.note.key and not options.cache_only:
            line = line_of(name)
            if line not in self._now:
                self._now[line] = Line()
            self._now[line].add(lookup)

    def end(self) -> None:
        """Keep the lines of the run for later ones."""
        history, table = self._history, self._record.table
        del history.runs[self._run]
        _runs_here.pop(self._run, None)
        with history.drawing:
            for draws in filter(None, self._draws.values()):
                for key, numbers in draws.changed():
                    history.keep_numbers(key, numbers)
        for key in self.claimed:
            if (claim := history.claims.get(key)) is not None and claim.run == self._run:
                history.claims.pop(key, None)
        ran = (StepStatus.DONE, StepStatus.CACHED)
        partial = {line_of(name) for name, status in zip(table.names, table.status, strict=False) if status not in ran}
        for line, now in self._now.items():
            last = self._last[line]
            if line in partial:
                now.set_members(self._members_of(line))
            if last is not None and line in partial:
                now.add_members_of(last)
            if last is not None:
                now.add_former(last)
            if now != last or self._cell is not None:  # One of its identities may be new.
                for identity in self._identities:
                    history.keep(identity, line, now)


def _file_name(workflow: str, line: StepName) -> str:
    return f"steps-{combined(_FORMAT, workflow, line).hex()}"
