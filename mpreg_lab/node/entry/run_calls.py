"""The calls of a run: sends steps to nodes with the values that they need, and converts their outcomes to events."""

from __future__ import annotations

import math
from bisect import bisect
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any

import msgspec
from msgspec.structs import replace

from mpreg_lab.engine.settings.caller_context import lenders_of, settings_of
from mpreg_lab.node.cache.awaited import AwaitedRuns, LastRun
from mpreg_lab.node.cache.earlier_writes import EarlierWrites
from mpreg_lab.node.cache.step_history import RunNotes, StepHistory
from mpreg_lab.node.execution.caller import INLINE_BYTES
from mpreg_lab.node.execution.calls import NOT_SENT
from mpreg_lab.node.execution.journal import RESULT_BYTES_PER_S
from mpreg_lab.protocol.messages import (
    BatchHandedBack,
    BatchReturned,
    Caching,
    Call,
    CallBatch,
    CallFailed,
    CallHandedBack,
    CallReported,
    CallReturned,
    Calls,
    CallStarted,
    CallWaiting,
    CancelCalls,
    Chain,
    NewSteps,
    OfLoop,
    Outcome,
    RemoteResult,
    Submit,
    is_mpreg_server,
    spans_of,
)
from mpreg_lab.types import POOL, ClockTime, FunctionName, NodeName, StepName
from mpreg_lab.values.blocks import LARGEST_BYTES, InBlock, block_of, for_call
from mpreg_lab.values.items import OWN_CALL, Item
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.cache_notes import ALWAYS_RUNS
from mpreg_lab.workflow.columns import LazyColumn, are_all, compact, fill, read
from mpreg_lab.workflow.model import Ref, Step, references
from mpreg_lab.workflow.plan import SENT_FUNCTION
from mpreg_lab.workflow.ranges import ranges_of
from mpreg_lab.workflow.record import MEASURED_S, StepStatus, Usage
from mpreg_lab.workflow.review import OF_LOOP, for_cache
from mpreg_lab.workflow.scheduling.events import (
    Abort,
    Began,
    Event,
    Execute,
    HandedBack,
    HandedBackMany,
    Raised,
    Reported,
    Returned,
    ReturnedMany,
    Waiting,
)
from mpreg_lab.workflow.scheduling.fallbacks import Shortened, ShortenedLists, fallbacks_for
from mpreg_lab.workflow.scheduling.scheduler import RunScheduler
from mpreg_lab.workflow.scheduling.sites import compared_keys, is_one_of_several, sites_in
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.resources import Lender, joined, names_in

from .run_batches import ItemArguments, LargeInRanges, item_for, returned_many
from .run_seeds import RunSeeds
from .run_values import RunValues
from .sender import Sender

_TOO_BRIEF_S = 0.00005
"""A faster step has no time to fill much memory, so its result is not measured."""
_MANY_USERS = 4
"""A pool runs fewer steps where their list is, instead of sending items to them."""
_LONGEST_REPORT_S = 0.015
"""A large result may mostly be its class, which a batch sends once. Only a small batch can show that."""
_NO_ARGUMENTS = Payload(((), {}))
_NOT_SENT = -math.inf, NOT_SENT


class RunCalls:
    """Carries out the instructions of a RunScheduler, and returns events for it. The caller holds the lock.

    Args:
        is_local: Whether the client is in this process. The arguments of other clients are not unpickled here.
    """

    began_s: ClockTime
    """When the run began, on the clock of the loop. The owner sets it before the first call is sent."""

    def __init__(
        self,
        submit: Submit,
        scheduler: RunScheduler,
        values: RunValues,
        sender: Sender,
        history: StepHistory,
        *,
        is_local: bool,
    ) -> None:
        self.id = submit.u
        self._scheduler, self._rows, self._results = scheduler, scheduler.rows, scheduler.results
        self._fallbacks = scheduler.record.table.fallback
        self._shortened: ShortenedLists | None = None
        self._values = values
        self._sender = sender
        self._history = history
        self._notes: RunNotes | None = None
        """None: no step has used the cache."""
        self._is_local = is_local
        self._is_open, self._continues = submit.open, submit.continues
        self._arguments: LazyColumn[Payload | InBlock] = LazyColumn(submit.arguments)
        self._late: dict[int, Callable[[], tuple[FunctionName, Payload] | None]] = {}
        """See `NewSteps.late`."""
        self._fresh = set(submit.fresh)
        self._cell = cell = submit.workflow.cell
        self._watch = submit.workflow.watch
        self._is_watched = cell is not None or self._watch is not None
        self._has_temporary = cell is not None and any(line.is_temporary for line in cell.lines.values())
        self._append_starts = [0]
        """The first key of the workflow, and of each group of steps that was appended."""
        self._settings = submit.settings
        self._added_settings = [""]
        """The settings of each of these."""
        self._loops: list[OfLoop | None] = [None]
        self._with_own_locks: set[int] = set()
        self.seeds = RunSeeds(self._rows, is_open=submit.open)
        self._large = LargeInRanges()
        self._with_items: set[int] = set()
        """The steps that were sent with their inputs in an item. Their nodes do not keep these."""
        self._sent: list[tuple[float, int]] = scheduler.record.table.new_column()
        """When each step was last sent, and the number of the message. Nodes of this process need no message."""
        self._sent.extend([_NOT_SENT] * len(submit.arguments))
        if submit.cache_keys:
            self._reuse_cached(submit.workflow.steps, 0, submit.cache_keys)

    def add(self, new: NewSteps) -> None:
        """Take the arguments and options of steps that are appended."""
        first = len(self._arguments)
        if new.each is None:
            self._arguments.extend(new.arguments)
        else:
            repeated = None if new.loop is None else new.loop.repeated
            shared = next((each.name for each in new.shared if each.name != repeated), None)
            arguments = ItemArguments(new.each, shared, is_local=self._is_local)
            self._arguments.extend_lazily(len(new.each.names), arguments)
        self._sent.extend(self._scheduler.record.table.repeated(_NOT_SENT, len(self._arguments) - first))
        self._fresh.update(new.fresh)
        self._append_starts.append(first)
        self._late.update(new.late or ())
        self._added_settings.append(new.settings)
        self._loops.append(new.loop)
        self._with_own_locks.update(new.with_own_locks)
        if new.cache_keys:
            self._reuse_cached(new.steps, first, new.cache_keys)

    def _reuse_cached(self, steps: Iterable[Step], first: int, cache_keys: dict[StepName, str]) -> None:
        names = enumerate([step.name for step in steps], first)
        self._cache_notes().reuse({key: (name, cache_keys[name]) for key, name in names if name in cache_keys})

    def _cache_notes(self) -> RunNotes:
        scheduler = self._scheduler
        self._notes = self._notes or RunNotes(
            self._history, self.id, scheduler.record, scheduler.attempts.is_current, self._continues, self._cell
        )
        return self._notes

    def drop_arguments(self, ended: Iterable[int]) -> None:
        """Release the arguments of steps that have ended, unless they may run again."""
        for key in filter(self._arguments.__contains__, ended):  # The others have only an item.
            if self._scheduler.record.table.status[key].ended and not self._scheduler.can_repeat(key):
                self._arguments[key] = _NO_ARGUMENTS
            self._late.pop(key, None)

    def finish(self) -> None:
        """Release all arguments at the end of the run, because its results may be kept for a long time."""
        self._arguments, self._late = LazyColumn(), {}
        notes, self._notes = self._notes, None
        if notes is not None:
            notes.end()

    # --- messages to nodes ---

    def execute(self, todo: list[Execute | Abort], now_s: float) -> None:
        """Carry out instructions of the scheduler. Brief steps for nodes of this process need no message."""
        aborted: dict[tuple[NodeName, bool], list[int]] = {}
        direct: dict[NodeName, list[tuple[Call, ...]]] = {}
        sent: dict[tuple[NodeName, str], list[Execute]] = {}
        neighbours = {} if self._values.are_remote else self._sender.neighbours(self.id)
        is_brief = self._sender.is_brief
        for item in map(self._bound, self._singly(todo)) if self._late else todo:
            node = item.node
            if not isinstance(item, Execute):
                was_sent = self._sent[item.key] is not _NOT_SENT
                aborted.setdefault((node, was_sent), []).extend((item.key, *item.beside))
            elif item.beside:
                for settings, keys in self._by_settings(item).items():
                    part = Execute(self._rows.steps[keys[0]], keys[0], node, beside=keys[1:])
                    sent.setdefault((node, settings), []).append(part)
            elif (
                node in neighbours
                and is_brief(item.step.function)
                and (not item.then or all(map(is_brief, {piece.step.function for piece in item.then})))
            ):
                self._sent[item.key] = _NOT_SENT
                calls = tuple(map(self._call, (item, *item.then))) if item.then else (self._call(item),)
                direct.setdefault(node, []).append(calls)
            else:
                sent.setdefault((node, self._settings_of(item.key)), []).append(item)
        for (node, was_sent), keys in aborted.items():
            self._sender.cancel_calls(node, CancelCalls(self.id, tuple(keys)), sent=was_sent)
        for node, chains in direct.items():
            self._sender.pass_directly(neighbours[node], self.id, chains, self._values.here)
        for (node, settings), items in sent.items():
            self._send_calls(node, items, settings, now_s)

    def note_sent(self, node: NodeName, sent_s: float) -> None:
        """Note that the only step has left in the first message of the run, before this object existed."""
        self._sent[0] = sent_s, next(self._values.numbers)
        self._values.nodes.add(node)

    def _singly(self, todo: list[Execute | Abort]) -> Iterator[Execute | Abort]:
        """Take apart the batches in which a call may need another version of its function."""
        for item in todo:
            if isinstance(item, Execute) and item.beside and not self._late.keys().isdisjoint((item.key, *item.beside)):
                yield from (Execute(self._rows.steps[key], key, item.node) for key in (item.key, *item.beside))
            else:
                yield item

    def _by_settings(self, item: Execute) -> Mapping[str, Sequence[int]]:
        """Group the steps of a batch by their settings, because a message has one."""
        keys = _keys_of(item)
        if self._settings or self._rows.common_step(keys) is not None:
            return {self._settings_of(item.key): keys}
        groups: dict[str, list[int]] = {}
        for key in keys:
            groups.setdefault(self._settings_of(key), []).append(key)
        return groups

    def lenders_of(self, key: int) -> tuple[Lender, ...]:
        """Return the steps whose amounts a step can borrow."""
        added = self._added_settings[bisect(self._append_starts, key) - 1]
        return lenders_of(self.id, key, self._settings or added)

    def _settings_of(self, key: int) -> str:
        added = self._added_settings[bisect(self._append_starts, key) - 1]
        return self._settings or added or settings_of(self.id, key)

    def _bound(self, item: Execute | Abort) -> Execute | Abort:
        """Let a call that has waited use the function as it was submitted, if the nodes no longer have this version."""
        late = self._late.get(item.key)
        if late is None or not isinstance(item, Execute) or (found := late()) is None:
            return item
        function, self._arguments[item.key] = found
        return msgspec.structs.replace(item, step=msgspec.structs.replace(item.step, function=function))

    def _send_calls(self, node: NodeName, items: list[Execute], settings: str, now_s: float) -> None:
        """Send chains to a node in one message, with the values that they need."""
        message, chains = Calls(self.id, (), number=next(self._values.numbers), settings=settings), []
        sent = now_s, message.number
        for item in items:
            if item.beside:
                keys = _keys_of(item)
                fill(self._sent, keys, sent)
                batch = self._batch(message, item, keys)
                chains.append(self._for_pool(item.step, batch) if node == POOL else batch)
                continue
            calls, made = [], {item.key}
            for piece in (item, *item.then):
                self._sent[piece.key] = sent
                is_temporary = bool(item.then) and self._results.is_temporary(piece.key)
                calls.append(self._call(piece, self._add_values(message, piece.key, node, made), is_temporary))
                made.add(piece.key)
            chain = Chain(tuple(calls))
            chains.append(self._for_pool(item.step, chain) if node == POOL else chain)
        self._values.send(node, message, tuple(chains))

    def _batch(self, message: Calls, item: Execute, keys: Sequence[int]) -> Chain:
        """Return a batch, and add the values that it needs to its message."""
        first = self._call(item, self._add_values(message, item.key, item.node, ()))
        found = self._arguments.maker_of(keys)
        if type(keys) is range and found is not None and type(of_loop := found[1]) is ItemArguments:
            if item.step.always_run:
                self._scheduler.record.table.cache.update(dict.fromkeys(keys, ALWAYS_RUNS))
            batch = of_loop.batch(keys, keys.start - found[0], first)
        else:
            batch = self._batch_of_steps(message, item, keys, first)
        if item.step.max_failures is not None:
            batch = msgspec.structs.replace(batch, ends_at_failure=True)
        return Chain((first,), batch=batch)

    def _batch_of_steps(self, message: Calls, item: Execute, keys: Sequence[int], first: Call) -> CallBatch:
        """Return a batch of steps that have arguments of their own. As far as possible, these become items."""
        node, rows, results = item.node, self._rows, self._results
        # Calls of a function that is sent have it as their first argument.
        of_first = results.shared_with(item.key) if item.step.function == SENT_FUNCTION else ()
        shared = [each for each in of_first if _begins_with(first.arguments, each.name)]
        name = shared[0].name if shared else None
        calls = {0: first}
        items: list[Item] = [b""]
        for position, key in enumerate(keys[1:], 1):
            needs, own = rows.inputs(key), None
            step = rows.steps[key]
            caching = self._caching(key, step) if step.cache or step.always_run else None
            # An item has the options of the first call, and the reasons of a cached step name its inputs.
            is_alike = caching == first.caching and _seed_of(step) == first.seed and not (needs and caching)
            is_alike = is_alike and self._loop_of(key) == first.loop and not (first.is_part or first.is_instant)
            is_alike = is_alike and self._scheduler.shares.get(step.name) == first.share
            is_alike = is_alike and (key in self._with_own_locks) == first.has_own_locks
            is_alike = is_alike and (not self._is_watched or self._watched(step) == first.watched)
            is_alike = is_alike and (not self._has_temporary or self._is_weighed(key) == first.is_weighed)
            if is_alike and list(results.shared_with(key)) == shared and not (needs and self._fallbacks):
                own = item_for(self._arguments[key], needs, self._value_of, name)
            if own is None:
                calls[position] = self._call(Execute(step, key, node), self._add_values(message, key, node, ()))
                own = OWN_CALL if is_alike and self._is_item_of_line(calls[position], first, name) else b""
            items.append(own)
        self._with_items.update([key for key, own in zip(keys, items, strict=True) if own])
        names = tuple(read(self._scheduler.record.table.names, keys))
        return CallBatch(spans_of(keys), (block_of(items),), names=names, calls=calls, shared=name)

    def _is_item_of_line(self, call: Call, first: Call, function: StepName | None) -> bool:
        """Whether a call belongs to the same fan-out of a cell as the first, so that a node can watch both together.

        Args:
            function: The shared argument that is the function of the first call, if it is sent.
        """
        if not call.watched or line_of(call.step) != line_of(first.step):
            return False
        if call.caching or call.fallbacks or call.shortened or call.is_job:
            return False
        return call.function != SENT_FUNCTION or (function is not None and _begins_with(call.arguments, function))

    def _value_of(self, step: StepName) -> object:
        return self._results.values.get(self._rows.keys.get(step, -1))

    def _for_pool(self, first: Step, chain: Chain) -> Chain:
        """Return a chain or a batch with all that a pool needs to choose its worker."""
        calls = chain.calls if chain.batch is None else chain.batch.calls.values()
        keys = {call.key for call in calls}
        names = [
            self._name(need)
            for call in calls
            for need in self._rows.inputs(call.key)
            if need not in keys and need not in self._fallbacks
        ]
        names += [shared.name for call in calls for shared in self._results.shared_with(call.key)]
        inputs = tuple(dict.fromkeys(names))
        return replace(
            chain,
            inputs=inputs,
            resources=tuple(first.resources),
            node=first.node,
            items=self._items(keys),
            timeout_s=first.timeout_s,
        )

    def _items(self, keys: Collection[int]) -> dict[StepName, tuple[int, ...]]:
        """Return the items that a chain uses of large results with many dependents, unless it uses more of them."""
        rows, values = self._rows, self._results.values
        lists = {
            self._name(need)
            for key in keys
            for need in rows.inputs(key)
            if (users := len(rows.dependents[need])) >= _MANY_USERS
            and type(value := values.get(need)) is RemoteResult
            and value.packed_bytes > INLINE_BYTES * users
        }
        used: dict[StepName, list[Any]] = {}
        for key in keys if lists else ():
            for name, positions in self._used_items(key).items():
                used.setdefault(name, []).extend(positions)
        return {
            name: tuple(dict.fromkeys(at)) for name, at in used.items() if name in lists and {*map(type, at)} == {int}
        }

    def _call(self, piece: Execute, fetches: tuple[StepName, ...] = (), is_temporary: bool = False) -> Call:
        key, step = piece.key, piece.step
        arguments, item = for_call(self._arguments[key])
        loop = self._loop_of(key)
        hold = self._scheduler.amounts.held.get(key)
        return Call(
            key,
            step.name,
            step.function,
            arguments,
            piece.attempt,
            bool(self._rows.inputs(key) or self._results.shared_with(key)),
            self._caching(key, step) if step.cache or step.always_run else None,
            self._discards(key) if fetches else (),
            fetches,
            len(self._arguments) if self._is_open else 0,
            (self._fallbacks and fallbacks_for(self._scheduler.record.table, self._rows.inputs(key))) or None,
            self._shortened_before(key) if self._fallbacks else (),
            is_temporary,
            _seed_of(step),
            item,
            loop,
            step.function == SENT_FUNCTION and bool(self._scheduler.attempts.jobs_of(step)),
            self._cell is not None and self._cell.is_part(step.name),
            self._watched(step) if self._is_watched else OF_LOOP if loop is not None and loop.notes_files else (),
            not self._is_open and key not in self._results.released,
            self._is_weighed(key),
            share=self._scheduler.shares.get(step.name),
            is_serial=self._is_serial(step),
            has_own_locks=key in self._with_own_locks,
            awaited=self._only_awaited(key) if key in self._rows.awaited else (),
            earlier_seeds=self.seeds.pass_to(key) if self.seeds.by_step else None,
            is_instant=self._cell is not None and self._cell.is_instant(step.name),
            amounts=() if hold is None else tuple(joined(*each) for each in hold.units.items()),
        )

    def _only_awaited(self, key: int) -> tuple[StepName, ...]:
        if self._is_watched or self._name(key).endswith("]") or self._rows.inputs(key):
            return ()
        return tuple(map(self._name, self._rows.needs[key]))

    def _is_serial(self, step: Step) -> bool:
        return (step.limit == 1 and not step.limit_per_node) or self._scheduler.attempts.jobs_of(step) == 1

    def _is_weighed(self, key: int) -> bool:
        return self._has_temporary and self._cell is not None and self._cell.is_temporary(self._name(key))

    def _watched(self, step: Step) -> tuple[str, ...]:
        line = None if self._cell is None else self._cell.of(step.name)
        watched = () if line is None else line.watched
        if line is None and self._watch is not None:
            watched = self._watch.of(step.name)
        return for_cache(watched) if step.cache else watched

    def _loop_of(self, key: int) -> OfLoop | None:
        return self._loops[bisect(self._append_starts, key) - 1]

    def _shortened_before(self, key: int) -> Shortened:
        self._shortened = self._shortened or ShortenedLists(self._scheduler.record.table)
        return self._shortened.before(key)

    def _caching(self, key: int, step: Step) -> Caching | None:
        if step.always_run:
            self._scheduler.record.table.cache[key] = ALWAYS_RUNS
            return None
        if self._cell is not None and self._cell.is_part(step.name):
            return None  # Comparing and storing a variable takes much longer than taking it out of a result.
        fan_out = self._cache_notes().fan_out(step)
        resources, fresh = tuple(sorted(names_in(step.resources))), step.name in self._fresh
        batch = self._append_starts[bisect(self._append_starts, key) - 1]
        files, with_output = step.cache_files or (), self._cell is not None and not step.cache_only
        last = self._awaited_runs.before(key) if step.after and step.outdated_by_after else LastRun()
        caching = Caching(
            resources,
            step.cache_ttl_s,
            fresh,
            files,
            step.cache_only,
            batch,
            fan_out,
            with_output,
            *last,
            folder=self._history.default_folder,
        )
        if self._cell is not None and self._rows.needs[key]:
            caching = replace(caching, writes=self._earlier_writes.before(key))
        line = self._cell.of(step.name) if self._cell is not None and with_output else None
        if line is None or not (line.is_stage or line.stages):
            return caching
        return replace(caching, is_stage=line.is_stage, stages=self._cache_notes().seen_by(line.stages))

    @cached_property
    def _awaited_runs(self) -> AwaitedRuns:
        return AwaitedRuns(self._scheduler.record.table, self._rows, self._cell, self._cache_notes().disturbed)

    @cached_property
    def _earlier_writes(self) -> EarlierWrites:
        assert self._cell is not None
        return EarlierWrites(self._scheduler.record.table, self._rows, self._cell, self._cache_notes().disturbed)

    def _is_part_of_cached(self, key: int) -> bool:
        """Whether a step takes a variable out of a cached result. It then counts as cached too."""
        if self._cell is None or not self._cell.is_part(self._name(key)):
            return False
        status = self._scheduler.record.table.status
        return any(status[need] is StepStatus.CACHED for need in self._rows.needs[key][:1])

    def _add_values(self, message: Calls, key: int, node: NodeName, made: Collection[int]) -> tuple[StepName, ...]:
        """Add the values that a step needs, except those that the node has or computes earlier in its chain.

        Returns:
            The values that the node must fetch, unless it has them.
        """
        results, values, remote = self._results, message.values, []
        fetches: tuple[StepName, ...] = ()
        results.sending(key, node)
        for shared in results.shared_with(key):
            if results.sends_shared(shared, node):
                values[shared.name] = shared.value
            elif shared.name not in values:
                # The node fetches it from here if the earlier message was lost or overtaken.
                message.held[shared.name] = RemoteResult(self._sender.name, self.id, shared.name)
                fetches += (shared.name,)
        has = results.on(node)
        for need in self._rows.inputs(key):
            if need in has or need in made or need in self._fallbacks:
                continue
            if type(value := results.values[need]) is RemoteResult:
                remote.append(need)
            else:
                values[self._name(need)] = value
                results.sends(key, node, need)
        return fetches + self._add_remote_results(message, key, node, remote) if remote else fetches

    def _add_remote_results(self, message: Calls, key: int, node: NodeName, needs: list[int]) -> tuple[StepName, ...]:
        """Add the locations of results, and which of their items a step needs. Return the names of the results."""
        held, items, names = message.held, message.items, tuple(map(self._name, needs))
        used = None
        for need, name in zip(needs, names, strict=True):
            value, users, positions = self._results.values[need], len(self._rows.dependents[need]), []
            if value.packed_bytes > INLINE_BYTES * users:  # Otherwise, its items are small.
                used = self._used_items(key) if used is None else used
                positions = used.get(name, [])
            by_items = {*map(type, positions)} == {int}
            if (value.node, value.run) == (node, self.id) or is_mpreg_server(node):  # Never discard the original.
                by_items, part = False, None
            elif users == 1 and not self._scheduler.is_open:
                part = set[int]()
            else:
                part = set(positions) if by_items else None
            self._results.sends(key, node, need, part)
            self._values.note_fetch(need, node)
            if by_items and (name in items or name not in held):
                items[name] = tuple(dict.fromkeys((*items.get(name, ()), *positions)))
            else:
                items.pop(name, None)
            held[name] = value
        return names

    def _discards(self, key: int) -> tuple[StepName, ...]:
        """Return the results that a node fetches only for this step."""
        return tuple([self._name(need) for need, items in self._results.partial_inputs(key).items() if not items])

    def _used_items(self, key: int) -> dict[StepName, list[Any]]:
        """Return the items that a step uses of each result. None represents the whole result."""
        used: dict[StepName, list[Any]] = {}
        if self._is_local:
            # The copy of the arguments, because the caller may have modified those in the workflow.
            arguments = self._arguments[key]
            assert isinstance(arguments, Payload)  # Items need no results.
            for ref in references(Step(self._name(key), "function", *arguments.value())):
                used.setdefault(ref.step, []).append(ref.path[0] if ref.path else None)
        return used

    # --- messages from nodes ---

    def returned(self, node: NodeName, outcome: CallReturned, now_s: float, *, is_sent: bool = True) -> Returned:
        """Note where a new result is, and return the event for the scheduler.

        Args:
            is_sent: Whether the outcome came in a message. One from a journal says nothing about the link.
        """
        if self._notes is not None:
            self._notes.take(outcome, self._rows.steps)
        key, usage = outcome.key, outcome.usage
        if (outcome.seeds or self.seeds.by_step) and self._scheduler.attempts.is_current(key, outcome.attempt):
            self.seeds.returned(key, outcome.seeds)
        value: Payload | RemoteResult | None = outcome.value
        if value is None:
            value = RemoteResult(node, self.id, self._name(key), 0 if usage is None else usage.out_bytes or 0)
            self._values.are_remote = True
        if outcome.weight_bytes and self._scheduler.attempts.is_current(key, outcome.attempt):
            self._results.weights[key] = outcome.weight_bytes
        ended_s = known_s = now_s - outcome.idle_s
        if usage is not None:
            ended_s -= usage.overhead.packing_s
        was_sent = self._sent[key] is not _NOT_SENT
        opening_s = 0.0
        if was_sent and is_sent:
            opening_s, one_way_s = self._transit_s(node, key, on_node_s(outcome), now_s)
            ended_s -= one_way_s
        may_be_large = outcome.ran_s > _TOO_BRIEF_S or outcome.value is None or outcome.cached
        if (was_sent or may_be_large) and self._scheduler.attempts.is_current(key, outcome.attempt):
            if usage is not None:
                usage.in_bytes = self._received_bytes(key, node)
            if key in self._with_items or (was_sent and self._rows.common_step((key,)) is not None):
                self._results.fetches(key, node)  # It has the result, but no inputs.
            elif was_sent:
                self._results.computed(key, node)
            if usage is not None and usage.kept_s and not self._could_discard(key):
                usage.kept_s = 0.0
            if outcome.is_handed_over:
                self._results.handed_over.add(key)
            if may_be_large:
                self._values.measure(key, value)
            if not self._rows.steps[key].retries:
                self._arguments[key] = _NO_ARGUMENTS
        if opening_s:
            usage = _with_opening(usage, opening_s)
        started_s, printed = ended_s - outcome.ran_s, outcome.printed
        report_s = report_time_s(outcome)
        is_cached = outcome.cached or (self._cell is not None and self._is_part_of_cached(key))
        return Returned(
            now_s, key, outcome.attempt, started_s, ended_s, value, printed, known_s, is_cached, usage, report_s
        )

    def returned_many(self, node: NodeName, outcome: BatchReturned, now_s: float) -> Sequence[Event]:
        """Return the events for results of a batch. None of them stays on the node."""
        if self._cell is not None and self._notes is not None:
            parts = [key for key in outcome.keys if 0 <= key < len(self._rows) and self._is_part_of_cached(key)]
            outcome = replace(outcome, cached=outcome.cached.union(parts))
        one_way_s = 0.0
        if outcome.arrived_s is not None and 0 <= outcome.key < len(self._sent):
            _, one_way_s = self._transit_s(node, outcome.key, outcome.now_s - outcome.arrived_s, now_s)
        by_range = self._scheduler.record.table.has_ranges
        events = returned_many(node, outcome, len(self._rows), now_s, one_way_s, by_range=by_range)
        if self._notes is not None and events:
            self._notes.take_many(outcome.lookups, outcome.cached, self._rows)
        for event in events if self._with_items else ():
            self._with_items.difference_update(event.keys)
        return list(map(self._within_limit, events))

    def _within_limit(self, event: ReturnedMany) -> ReturnedMany:
        """Give each result a Payload, which can move to disk, if too many large ones wait for the caller."""
        loop = self._loop_of(event.keys[0])
        if loop is None or self._large.admit(event.values, loop.range_bytes):
            return event
        payloads = list(map(event.load, event.values))
        for key, payload in zip(event.keys, payloads, strict=True):
            if self._scheduler.attempts.is_current(key, 1):
                self._values.measure(key, payload)
        return replace(event, keys=list(event.keys), values=payloads, load=lambda payload: payload)

    def handed_back(self, outcome: BatchHandedBack, now_s: float) -> list[Event]:
        """Return the events for the rest of a batch."""
        events: list[Event] = []
        for first, count in outcome.spans:
            keys = range(first, min(first + count, len(self._sent)))
            # With another number, it is a late duplicate: the step was sent again and may have started.
            sent = self._sent[first] if keys else _NOT_SENT
            if sent[1] == outcome.number and are_all(self._sent, keys, sent):
                current = [keys]
            else:
                current = ranges_of([key for key in keys if self._sent[key][1] == outcome.number])
            events += [HandedBackMany(now_s, keys, not outcome.has_begun) for keys in current if keys]
        return events

    def sent_s(self, key: int) -> float:
        """Return when a step was last sent in a message."""
        return self._sent[key][0]

    def event(self, node: NodeName, outcome: Outcome, now_s: float, *, is_sent: bool = True) -> Event | None:
        """Convert any other outcome to an event for the scheduler. None: it is outdated. See `returned`."""
        if self._notes is not None and type(outcome) is CallFailed:
            self._notes.take(outcome, self._rows.steps)
        key, attempt = outcome.key, outcome.attempt
        match outcome:
            case CallStarted():
                return Began(now_s, key, attempt, now_s, outcome.worker)
            case CallReported():
                return Reported(now_s, key, attempt, outcome.printed, outcome.progress)
            case CallWaiting():
                return Waiting(now_s, key, attempt, outcome.waiting)
            # With another number, it is a late duplicate: the step was sent again and may have started.
            case CallHandedBack() if outcome.number == self._sent[key][1]:
                return HandedBack(now_s, key, attempt)
            case CallFailed(ran_s=None) if self._results.has_input_moved(key):
                return HandedBack(now_s, key, attempt)  # The node could not fetch it from its old location.
            case CallFailed(error=error, failure=failure, usage=usage):
                if usage is not None and not self._scheduler.done:
                    usage.in_bytes = self._received_bytes(key, node)
                ended_s = now_s - outcome.idle_s
                if is_sent:
                    opening_s, one_way_s = self._transit_s(node, key, on_node_s(outcome), now_s)
                    ended_s -= one_way_s
                    usage = _with_opening(usage, opening_s) if opening_s else usage
                began_s = None if outcome.ran_s is None else ended_s - outcome.ran_s
                return Raised(
                    now_s,
                    key,
                    attempt,
                    began_s,
                    ended_s,
                    error,
                    failure,
                    outcome.printed,
                    usage,
                    kinds=outcome.kinds,
                    retry_after_s=outcome.retry_after_s,
                    has_other_sites=bool(outcome.site) and self._has_other_sites(key, outcome.site),
                )
        return None

    def _has_other_sites(self, key: int, site: str) -> bool:
        """Whether other items of a loop do not use the site that has refused one."""
        if key >= len(self._arguments):  # The run has ended.
            return False
        steps = self._rows.steps
        function = steps[key].function
        keys = (other for other in compared_keys(key, len(self._arguments)) if steps[other].function == function)
        return is_one_of_several(site, self._visible_items([key]), self._visible_items(keys))

    def _visible_items(self, keys: Iterable[int]) -> Iterator[Any]:
        """Yield the inputs of steps without unpickling them. Each site in a pickle counts as an item."""
        seen = set()
        for key in keys:
            arguments = self._arguments[key]
            own = arguments.block.value if isinstance(arguments, InBlock) else arguments
            for payload in (own, *map(self._results.values.get, self._rows.inputs(key))):
                if not isinstance(payload, Payload) or payload in seen:
                    continue
                seen.add(payload)
                if payload.is_loaded:
                    value = payload.value()
                    yield from value if type(value) is list else [value]  # A fan-out can be over a result.
                elif payload.size_bytes <= LARGEST_BYTES:
                    head, buffers = payload.pack()
                    yield from sites_in(b" ".join([head, *buffers]).decode("latin-1"))

    def _could_discard(self, key: int) -> bool:
        """Whether `keep="returned"` would discard the result of a step, or one of its inputs."""
        results = self._results
        return not results.released and not all(map(results.is_wanted, (key, *self._rows.inputs(key))))

    def _transit_s(self, node: NodeName, key: int, on_node_s: float, now_s: float) -> tuple[float, float]:
        """Return how long a call has waited for its link to open, and how long the transfer of its outcome took.

        The clocks of nodes differ, so the second is an estimate: half of the time that the call was not on its node.
        """
        if node == self._sender.name or self._sent[key] is _NOT_SENT:
            return 0.0, 0.0
        sent_s = self._sent[key][0]
        left_s = max(sent_s, self._sender.open_since_s(node) - self.began_s)
        opening_s = left_s - sent_s
        return opening_s if opening_s >= MEASURED_S else 0.0, max(0.0, now_s - left_s - on_node_s) / 2

    def _received_bytes(self, key: int, node: NodeName) -> int | None:
        """Return the size of the values that a node has received for a step. None if no bytes were sent.

        If the node received items of a list, the size is the average of those that the steps use.
        """
        scheduler, dependents = self._scheduler, self._rows.dependents
        node = (scheduler.attempts.node[key] or node) if node == POOL else node
        size_bytes = self._arguments[key].packed_bytes
        size_bytes += sum(shared.value.packed_bytes for shared in self._results.shared_with(key))
        for need in self._rows.inputs(key):
            if scheduler.attempts.node[need] != node and need in scheduler.values:
                parts = len(dependents[need]) if need in self._results.partial_inputs(key) else 1
                size_bytes += scheduler.values[need].packed_bytes // parts
        return size_bytes or None

    def _name(self, key: int) -> StepName:
        return self._rows.steps[key].name


def on_node_s(outcome: CallReturned | CallFailed) -> float:
    """Return the time from the arrival of a call on its node until its outcome left."""
    packing_s = 0.0 if outcome.usage is None else outcome.usage.overhead.packing_s
    return outcome.waited_s + (outcome.ran_s or 0.0) + packing_s + outcome.idle_s


def report_time_s(outcome: CallReturned) -> float:
    """Return the estimated time that a node takes to send a result with its outcome."""
    size_bytes = 0 if outcome.value is None else outcome.value.packed_bytes
    return min(size_bytes / RESULT_BYTES_PER_S, _LONGEST_REPORT_S)


def _with_opening(usage: Usage | None, opening_s: float) -> Usage:
    usage = usage or Usage()
    return replace(usage, receiving_s=usage.receiving_s + opening_s)


def _seed_of(step: Step) -> tuple[int, int | None] | None:
    return None if step.seed is None else (step.seed, step.seed_position)


def _keys_of(item: Execute) -> Sequence[int]:
    """Return the keys of a batch, as a range if they are consecutive."""
    if type(item.beside) is range and item.beside.start == item.key + 1:
        return range(item.key, item.beside.stop)
    return compact([item.key, *item.beside])


def _begins_with(arguments: Payload, shared: StepName) -> bool:
    """Whether a shared argument is the first one. Packed arguments are not opened here."""
    if not arguments.is_loaded:
        return False
    args, _ = arguments.value()
    return bool(args) and type(args[0]) is Ref and args[0] == Ref(shared)
