"""Turns the arguments of the items of a `map` into calls in a run.

The items are packed into blocks, and added as one range. Their steps are only created when someone asks for them. Calls
that need more than their arguments, because they wait for futures or have large values, are added as ordinary steps. In
both cases, the same queue, batches and routine on the nodes make the calls.

Only one thread at a time adds items. They are pending before their run sends them, so a cancellation finds them all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import CancelledError
from dataclasses import dataclass
from inspect import iscoroutinefunction
from operator import index
from typing import Any

from msgspec.structs import replace

from mpreg_lab.cells.reading.set_search import MOST_PARTS
from mpreg_lab.client.aio import RunOwner
from mpreg_lab.client.blocking import checking_arguments
from mpreg_lab.client.calls.futures import futures_in
from mpreg_lab.client.calls.inputs import unpacked
from mpreg_lab.client.calls.lookups import check_lookups
from mpreg_lab.client.calls.repeated_draws import PassedGenerators
from mpreg_lab.client.calls.set_orders import SetOrders
from mpreg_lab.client.calls.submitter import with_futures_as_references
from mpreg_lab.client.runs.changed_files import may_change_files
from mpreg_lab.client.runs.items import Items
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.engine.calling.copied_locks import ItemLocks
from mpreg_lab.protocol.messages import OfLoop
from mpreg_lab.types import FunctionName, Resource
from mpreg_lab.values.blocks import BlockKind, Blocks, TableBlocks
from mpreg_lab.values.comparing.sharing import cells_of
from mpreg_lab.values.copies.differences import noting_generators
from mpreg_lab.values.items import FlatArguments
from mpreg_lab.workflow.model import Group, Step, Workflow
from mpreg_lab.workflow.parameters import parameters_of_calls
from mpreg_lab.workflow.plan import SENT_FUNCTION, validate
from mpreg_lab.workflow.ranges import ItemNames
from mpreg_lab.workflow.scheduling.batch_sizes import can_be_batched
from mpreg_lab.workflow.steps.limits import MAX_STEPS
from mpreg_lab.workflow.steps.wrappers import user_function

from .fan_out import FanOut
from .finished import ResultsSoFar
from .loop_runs import is_own
from .pending import PendingItems
from .settings import LoopSettings

_MOST_DESCRIBED = 1000
"""More items that are cheap to run are only known by their positions. Describing them would cost more than that."""
_MOST_IN_BATCH = 100_000
"""The limit for `chunksize`."""
_RESULT_BYTES = 1100 << 10
"""An array of 1 MiB fits."""
_RANGE_BYTES = 32 << 20
_WATCHED_ITEMS = 4
"""On threads, a warning says so if one of the first calls changes its copy of an argument."""


@dataclass
class CommonCall:
    """What the calls of all items have in common.

    Attributes:
        options: The fields of their steps.
        settings: Its `n_jobs` must not be negative.
        waits: Whether the caller leaves the items unchanged until all calls have ended.
    """

    function: str | Callable[..., Any]
    options: dict[str, Any]
    settings: LoopSettings
    chunksize: int
    waits: bool

    def called(self, owner: RunOwner) -> Callable[..., Any] | None:
        """Return the function, also if the call has only its name. None: this process does not have it."""
        return owner.function(FunctionName(self.function)) if isinstance(self.function, str) else self.function


class ItemAdder:
    """Adds the items of one loop.

    Attributes:
        notes: The warnings that the loop has shown, so that each appears once.
        locks: Must see the items before they are added.
        finds_callees: Whether it looks for the placed functions and the sets that the calls reach. See `place`.
    """

    def __init__(
        self, owner: RunOwner, call: CommonCall, fan_out: FanOut, pending: PendingItems, so_far: ResultsSoFar
    ) -> None:
        self._owner = owner
        self._client = fan_out.runs.client
        self.call = call
        self.fan_out = fan_out
        self._pending = pending
        self._so_far = so_far
        self._batch_size = _batch_size(call)
        self._of_loop = _of_loop(
            call.settings, is_saved=fan_out.runs.are_saved, is_in_open_run=fan_out.open_run is not None
        )
        if _may_share_files(call, owner):
            self._of_loop = replace(self._of_loop, notes_files=True)
        self.notes: set[str] = set()
        self.locks = ItemLocks(star=call.settings.star)
        self.generators = PassedGenerators()
        for _ in range(2):  # All calls have the generators that their function is bound to.
            self.generators.note((call.function,))
        self.finds_callees = True
        self._sets = SetOrders()
        self._callees: set[str] = set()
        self._resources: dict[FunctionName, frozenset[Resource]] = {}
        """By the function of a step. One that calls a placed function by its name needs none for it."""

    @property
    def notes_files(self) -> bool:
        """Whether the calls report their files."""
        return self._of_loop.notes_files

    def add(self, calls: FlatArguments | TableBlocks) -> None:
        """Add the next items, and let them begin."""
        placements = self._client.placements
        if placements.places and self.finds_callees:
            values = calls.values if isinstance(calls, FlatArguments) else []
            self.place(placements.called_by(self.call.function, [values]))
        if self._of_loop.has_own_locks != self.locks.are_separate:
            self._of_loop = replace(self._of_loop, has_own_locks=self.locks.are_separate)
        if self.call.settings.star and isinstance(calls, FlatArguments):
            with checking_arguments():
                groups = unpacked(calls.values, self.fan_out.count)
            for group in groups:
                self._add_calls(group)
        else:
            self._add_calls(calls)

    def place(self, callees: set[str]) -> None:
        """Give all further steps the resources of these placed functions too."""
        if not callees <= self._callees:
            self._callees |= callees
            self._resources.clear()

    def step(self, function: str | Callable[..., Any]) -> Step:
        """Return what the next steps have in common. It has the name of the first one."""
        name = f"{self.fan_out.group}[{self.fan_out.count}]"
        options = self._client.with_cache(self.call.options)
        if isinstance(function, str):
            step = Step(name, function, **options)
        else:
            step = Step(name, SENT_FUNCTION, (function,), **options)
        if not self._callees:
            return step
        if step.function not in self._resources:
            self._resources[step.function] = self._client.placements.for_callees(step, self._callees).resources
        return replace(step, resources=self._resources[step.function])

    def _add_calls(self, calls: FlatArguments | TableBlocks) -> None:
        if calls and self.finds_callees:
            self._check_sets(calls)
            if isinstance(calls, FlatArguments):
                self.generators.note_items(calls)
                self.check_lookups(calls)
        if calls and not self._add_items(calls):
            arguments = calls.arguments() if isinstance(calls, TableBlocks) else calls
            for first in range(0, len(arguments), MAX_STEPS):
                self._add_steps(arguments[first : first + MAX_STEPS])

    def check_lookups(self, calls: Iterable[Iterable[Any]]) -> None:
        """Raise if the function would look for copies of these items among their originals."""
        if not (self.call.settings.share_values or self._client.aio._share_values):
            check_lookups(self.call.called(self._owner), calls)

    def see_original(self, item: Any) -> None:
        """Look at an item of an iterator, of which a copy will be added."""
        self.generators.note_items([(item,)])
        self.check_lookups([(item,)])

    def _check_sets(self, calls: FlatArguments | TableBlocks) -> None:
        arguments: dict[int, Sequence[Any]]
        if self.call.settings.share_values:
            arguments = {}
        elif isinstance(calls, FlatArguments):
            arguments = {position: calls.values[position :: calls.width] for position in range(calls.width)}
        elif getattr(calls.source, "ndim", 0) == 1:
            arguments = {0: cells_of(calls.source) or []}
        elif cells_of(calls.source):  # Each of these dicts stands for a part of a row.
            arguments = {0: [{name: cell} for name, column in calls.source.items() for cell in _first_cells(column)]}
        else:
            arguments = {0: [getattr(calls.source, "obj", None)]}  # The table has the columns of its groups.
        self._sets.check(self.call.called(self._owner), arguments, self._client.pickles_arguments)

    def _add_items(self, calls: FlatArguments | TableBlocks) -> bool:
        """Add calls as a range. Return False if they need steps of their own."""
        call, fan_out = self.call, self.fan_out
        if isinstance(call.function, str) and call.called(self._owner) is None:
            return False  # It may be a function of an MPREG server, which takes no blocks.
        with noting_generators(self.notes):
            function = self._client.offered(call.function)
        packed = self._client.pack_items(self.step(function), calls, self._of_loop)
        if packed is None:
            return False
        # Objects are shown and debugged as the caller has them. Their copies may be made for another process.
        originals = None
        if isinstance(calls, FlatArguments) and any(block.kind is not BlockKind.PLAIN for block in packed.blocks):
            originals = calls
        blocks = Blocks(packed.blocks)
        run = fan_out.next_run()
        names = ItemNames(fan_out.group, range(fan_out.count, fan_out.count + len(blocks)))
        items = Items(self.step(function), names, blocks, calls.width, originals, repeated=packed.repeated)
        keys = fan_out.runs.add(run, items, self._batch_size, call.settings.n_jobs or 0, self._of_loop)
        if keys is None:
            return False
        is_cheap = originals is None and not _is_about_single_calls(items.step)
        self._added(run, keys, calls, _MOST_DESCRIBED if is_cheap else MAX_STEPS)
        return True

    def _add_steps(self, calls: FlatArguments) -> None:
        call, fan_out = self.call, self.fan_out
        futures = futures_in(calls.values)
        waits = not all(future.done() for future in futures)
        with noting_generators(self.notes):
            function = self._client.offered(call.function, waits=waits)
        while True:
            run = fan_out.next_run()
            common = self.step(function)
            names = ItemNames(fan_out.group, range(fan_out.count, fan_out.count + len(calls)))
            steps = [
                replace(common, name=name, args=(*common.args, *args)) for name, args in zip(names, calls, strict=True)
            ]
            if futures:
                steps = list(map(with_futures_as_references, steps))
            plan = validate(Workflow(steps))
            placed = self._client.add_plan(
                run,
                plan,
                fan_out.runs.context,
                "map()",
                waits=call.waits,
                batch_size=self._batch_size,
                n_jobs=call.settings.n_jobs or 0,
                loop=self._of_loop,
            )
            if placed is not None:
                break
            if run.queue.cancelled or run.refusal is not None:
                raise run.refusal or CancelledError()
            fan_out.leave_run()
        self._added(run, placed.own, calls, MAX_STEPS)

    def _added(self, run: RowRun, keys: range, calls: FlatArguments | TableBlocks, most_described: int) -> None:
        """Let new steps begin, as members of the fan-out."""
        settings, fan_out = self.call.settings, self.fan_out
        is_endless = fan_out.runs.is_endless
        self._pending.ranges.append((run, keys))
        if settings.threads and is_own(run):
            run.threads = settings.n_jobs
        if self._pending.watched:
            self._pending.watch(run)
        if not is_endless:
            self._so_far.ranges.append((run, keys))
        fan_out.count += len(keys)
        is_whole = not is_endless and len(keys) == fan_out.count and not settings.star
        if is_whole and isinstance(calls, FlatArguments) and len(keys) <= most_described:
            run.queue.add_groups([self._described(calls)])
        elif is_own(run):
            run.record.items = ItemNames(fan_out.group, range(fan_out.first_in_run, fan_out.count))
        else:
            run.queue.add_members(fan_out.group, {run.table.names[key]: {} for key in keys})
        run.queue.flush()

    def _described(self, calls: FlatArguments) -> Group:
        """Return the fan-out of all calls, with the arguments that differ between them as its parameters."""
        group = self.fan_out.group
        positional = [calls.values[position :: calls.width] for position in range(calls.width)]
        names = ItemNames(group, range(len(calls)))
        return Group(group, tuple(names), parameters_of_calls(self.call.called(self._owner), positional, {}))


def _first_cells(column: Any) -> list[Any]:
    return (cells_of(column) or [])[:MOST_PARTS]


def _batch_size(call: CommonCall) -> int:
    """Return the number of items in a batch. 0: the scheduler chooses it."""
    if call.settings.n_jobs is not None and iscoroutinefunction(user_function(call.function)):
        return 1  # The calls of a batch would wait for each other.
    return min(index(call.chunksize), _MOST_IN_BATCH) if call.chunksize > 1 else 0


def _may_share_files(call: CommonCall, owner: RunOwner) -> bool:
    """Whether calls can run at the same time, and their code may change files. Watching them slows brief ones."""
    return 1 not in (call.settings.n_jobs, call.options.get("limit")) and may_change_files(call.called(owner))


def _of_loop(settings: LoopSettings, *, is_saved: bool, is_in_open_run: bool) -> OfLoop:
    """Return how the nodes treat the arguments and results of the items."""
    is_watched = settings.threads and not settings.share_values
    of_loop = OfLoop(settings.share_values, watched=_WATCHED_ITEMS if is_watched else 0)
    if is_in_open_run:  # Later steps may need the results on their nodes.
        return of_loop
    # With a store, the run keeps the results that were yielded.
    range_bytes = 0 if is_saved else _RANGE_BYTES
    return replace(of_loop, result_bytes=_RESULT_BYTES, range_bytes=range_bytes)


def _is_about_single_calls(step: Step) -> bool:
    """Whether a step has an option whose users read the outcome of each item, by its parameters."""
    if step.cache or step.always_run or not can_be_batched(step):
        return True
    return step.timeout_s is not None or step.max_failures is not None
