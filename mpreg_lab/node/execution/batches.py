"""Makes the calls of a batch: independent calls of one function, for which the thread is prepared only once.

Each call is still a step, with its own name, output and outcome. Successes with small results are reported together.

The first call is made like any step, unless this process has just run a batch of the same loop (`LatestLoop`). The
others run in the *quick loop*, each with its own arguments, settings and seed, under one list of `Watches` for all.
A call stays in its batch but goes through `Caller.call` if it uses the cache, if the node is short of memory, or if the
call before it has changed the state of the process. So does one whose arguments are more than plain data, unless it
belongs to a fan-out of a cell, where watching each call by itself would take milliseconds.

A failure does not end the batch, and a retry is sent singly. With `max_failures`, the rest is handed back, because only
the entry node knows the number of failures. The executor also hands it back if a call or the batch takes long. A batch
of joblib stays whole if `n_jobs` is below the number of slots.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from contextvars import Context
from functools import partial
from operator import sub
from typing import Any, overload

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.calling.interrupt import interruptible_on
from mpreg_lab.engine.calling.invoke import Arguments, end_child
from mpreg_lab.engine.calling.overhead import overhead_of
from mpreg_lab.engine.calling.usage import FILLING_S
from mpreg_lab.engine.calling.watches import Watches
from mpreg_lab.engine.interrupted_programs import programs
from mpreg_lab.engine.output import Printed
from mpreg_lab.engine.set_ups.per_node_values import holding
from mpreg_lab.engine.settings.caller_context import context_of, contexts_by_key
from mpreg_lab.engine.settings.seeds import Turn, seed_of
from mpreg_lab.errors import MpregError
from mpreg_lab.node.functions import Function
from mpreg_lab.node.loops.copy_costs import CopyCosts, costs_of, notice_of_copies
from mpreg_lab.node.loops.repeated_values import RepeatedValues
from mpreg_lab.node.loops.sent_function import SentFunction
from mpreg_lab.protocol.messages import BatchReturned, Call, CallBatch, CallFailed, CallReturned, Chain, spans_of
from mpreg_lab.step_context import enter_step, set_step
from mpreg_lab.system import after_fork
from mpreg_lab.types import ClockTime
from mpreg_lab.values.blocks import Block, BlockKind, Blocks, InBlock, arguments_of, for_call, items_in
from mpreg_lab.values.copies.copying import (
    Memo,
    StepMemo,
    copied,
    copied_arguments,
    copied_result,
)
from mpreg_lab.values.copies.differences import check_arguments, compares_with_markers, received
from mpreg_lab.values.copies.originals import Originals
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.items import (
    OWN_CALL,
    Item,
    ToCopy,
    arguments_in,
    may_have_objects,
    small_result_of,
    with_classes_once,
)
from mpreg_lab.values.packing.known_classes import KnownClasses
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.cell_lines import LEAST_ROOM_BYTES
from mpreg_lab.workflow.ranges import pack_offsets
from mpreg_lab.workflow.record import MEASURED_S, Usage

from .caller import Caller
from .jobs import Job
from .journal import Journal, tag_of, write_start
from .look_ahead import LookAhead
from .unloaded_functions import UnloadedFunction

_NO_ARGUMENTS = Payload(((), {}))
_BRIEF_COPY_S = 0.0001
_forks: list[None] = []
"""It grows in each fork of this process. Asking for the process id would take as long as the rest of a call."""
after_fork(partial(_forks.append, None))


class BatchCalls(Sequence[Call]):
    """The calls of a job that is a batch. A Call is only created for those that need one.

    Attributes:
        caching: The cache options of the calls that are items.
        line: The name of the loop whose items they are. None: they are rows of their own.
        others: The calls that the quick loop cannot make, by their positions.
        with_arguments: The calls that the quick loop makes although they are no items. `load` finds them.
        todo: The positions of the calls that have not begun. Threads take from it without a lock.
        done: The key, start, end and result of each call that has not been reported, in one flat list. A tuple for
            each would keep the garbage collector busy.
        of_cache: The outcomes of those among them that have used the cache, by their keys.
        printed: The output of those among them that have any, by their keys.
        usage: The overhead of those among them that have any, by their keys.
        items: The arguments of the calls. None until `load` has succeeded.
        repeated: The values that the items repeat, if they are loaded and there are any.
        began_s: When a thread began with its calls. Infinite until then, and while its blocks are loaded.
    """

    def __init__(self, first: Call, batch: CallBatch) -> None:
        self.function = first.function
        self.seed = first.seed
        self.caching = first.caching
        self.batch = batch
        self.keys = batch.keys
        self.steps = batch.steps
        self.todo = iter(range(len(self.keys)))
        self.done: list[Any] = []
        self.of_cache: dict[int, CallReturned] = {}
        self.printed: dict[int, str] = {}
        self.usage: dict[int, Usage] = {}
        self.items: Sequence[Item] | None = None
        self.began_s = math.inf
        self._sent: SentFunction | None = None
        self.repeated: RepeatedValues | None = None
        self._first = first
        self._thread: object = None
        self._blocks = Blocks(batch.blocks)
        self._is_of_loop = not batch.names  # Otherwise, its block was made for this batch alone.
        self._calls = dict(batch.calls)
        self.others = {} if self._is_of_loop else dict(batch.calls)
        self.with_arguments: dict[int, Call] = {}
        self.line = batch.line if self._is_of_loop else None

    def __len__(self) -> int:
        return len(self.keys)

    def __iter__(self) -> Iterator[Call]:  # That of Sequence would ask the blocks for an item after their last one.
        return map(self.__getitem__, range(len(self)))

    @overload
    def __getitem__(self, position: int) -> Call: ...
    @overload
    def __getitem__(self, position: slice) -> list[Call]: ...
    def __getitem__(self, position: int | slice) -> Call | list[Call]:
        if isinstance(position, slice):
            return [self[at] for at in range(len(self))[position]]
        if (found := self._calls.get(position)) is None:
            found = self._calls[position] = self._new_call(position, self._arguments_at(position))
        return found

    def without_arguments(self, position: int) -> Call:
        """Return a call that is made directly with its item, which could take long to create again."""
        if position in self.with_arguments:
            return self.with_arguments[position]
        call = self._calls[position] = self._new_call(position, _NO_ARGUMENTS)
        return call

    def _arguments_at(self, position: int) -> Payload | InBlock:
        shared = self.batch.shared
        if type(self.items) is list:
            return arguments_of(self.items[position], shared)
        if self.items is not None and runtime.current_thread() is self._thread:
            with suppress(Exception):  # See below.
                # The row of a table is only valid until the next one is read, and a call is kept for longer.
                return arguments_of(copied(tuple(self.items[position])), shared)
        # The event loop asks for calls too, and must not create rows. The call loads its item, and reports errors.
        return self._blocks.arguments(self.batch.skipped + position, shared, may_load=not self._is_of_loop)

    def _new_call(self, position: int, given: Payload | InBlock) -> Call:
        arguments, item = for_call(given)
        refers = self.batch.shared is not None or (self._is_of_loop and self._first.refers)
        return Call(
            self.keys[position],
            self.steps[position],
            self.function,
            arguments,
            refers=refers,
            caching=self.caching,
            fetches=self._first.fetches if refers else (),
            submitted=self._first.submitted,
            seed=self.seed,
            item=item,
            loop=self._first.loop,
            share=self._first.share,
            watched=self._first.watched,
            is_serial=self._first.is_serial,
            has_own_locks=self._first.has_own_locks,
        )

    def load(self, job: Job, caller: Caller) -> None:
        """Take the blocks apart, on the thread of the batch. If that fails, each call fails with the reason."""
        start = self.batch.skipped
        loop = self._first.loop

        def load_block(block: Block, position: int) -> Sequence[Item]:
            if self._is_of_loop:
                loaded = caller.blocks if self.repeated is None else self.repeated.blocks
                return loaded.items(job.run, self.keys[0] - start + position, block, loop)
            return items_in(block)

        self._thread = runtime.current_thread()
        self.began_s = math.inf  # Otherwise, the batch would seem slow, and be handed back.
        with suppress(MpregError):
            if loop is not None and loop.repeated is not None and (payload := job.values.get(loop.repeated)):
                self.repeated = caller.repeated.get(payload)
            self.items = self._blocks.items(range(start, start + len(self)), load_block)
        self._find_calls_with_arguments(job, caller)
        self.began_s = runtime.monotonic()

    def _find_calls_with_arguments(self, job: Job, caller: Caller) -> None:
        items = self.items
        positions = [] if items is None else [at for at in self.others if items[at] == OWN_CALL]
        if positions and self.batch.shared is not None:
            sent = self.sent_function(job, caller)
            if sent is None or sent.originals is not None:
                return
        for at in positions:
            self.with_arguments[at] = self.others.pop(at)

    def sent_function(self, job: Job, caller: Caller) -> SentFunction | None:
        """Return the function that precedes each item. None: there is none, or each call must load it."""
        if self._sent is None and self.batch.shared is not None:
            self._sent = caller.sent_function(job, self._first, self.batch.shared)
        return None if self._sent is None or self._sent.function is None else self._sent

    def following(self, job: Job, caller: Caller, count: int) -> list[Call]:
        """Return those of so many calls after the current one that are items, as far as they are safe to read."""
        if self.items is None and all(block.kind is BlockKind.PLAIN for block in self.batch.blocks):
            self.load(job, caller)
        if self.items is None:
            return []
        positions = range(len(self))[job.position + 1 :][:count]
        return [self[position] for position in positions if position not in self.batch.calls]

    def take_rest(self) -> list[int]:
        """Take the calls that have not begun from this batch, and return their keys."""
        return list(map(self.keys.__getitem__, list(self.todo)))  # `list` takes all before another thread takes one.

    def take_done(self, arrived_s: float) -> BatchReturned | None:
        """Return the outcome of the calls in `done`, and remove them. Only one thread may do this at a time."""
        if not self.done:
            return None
        taken = self.done.copy()
        del self.done[: len(taken)]  # The thread of the batch may have added more.
        keys, began_s, ended_s, values = (taken[field::4] for field in range(4))
        origin_s = began_s[0]
        began = pack_offsets(began_s, origin_s)
        ended = pack_offsets(ended_s, origin_s)
        total_s = sum(map(sub, ended_s, began_s))
        values = with_classes_once(values)
        now_s = ClockTime(runtime.monotonic())
        done = BatchReturned(
            spans_of(keys), values, ClockTime(origin_s), began, ended, total_s, now_s, arrived_s=ClockTime(arrived_s)
        )
        if self.printed:
            done = replace(done, printed={key: self.printed.pop(key) for key in keys if key in self.printed})
        if self.usage:
            done = replace(done, usage={key: self.usage.pop(key) for key in keys if key in self.usage})
        if not self.of_cache:
            return done
        outcomes = [self.of_cache.pop(key) for key in keys if key in self.of_cache]
        lookups = {outcome.key: outcome.lookup for outcome in outcomes if outcome.lookup is not None}
        return replace(done, lookups=lookups, cached=frozenset([outcome.key for outcome in outcomes if outcome.cached]))


def calls_of(chain: Chain) -> Sequence[Call]:
    """Return the calls of a chain or a batch."""
    return chain.calls if chain.batch is None else BatchCalls(chain.calls[0], chain.batch)


def is_valid(batch: CallBatch) -> bool:
    """Whether a batch has a name and an item for each of its calls, and has any."""
    count = sum([length for _, length in batch.spans])
    items = sum([block.count for block in batch.blocks]) - batch.skipped
    return 0 < count <= items and len(batch.names) in (0, count)


def unbatched(chains: Sequence[Chain]) -> Iterator[Chain]:
    """Yield the chains, with one for each call of a batch."""
    for chain in chains:
        yield from (chain,) if chain.batch is None else [Chain((call,)) for call in calls_of(chain)]


def make_batch(
    job: Job,
    calls: BatchCalls,
    function: Function | None,
    caller: Caller,
    journal: Journal | None,
    make_call: Callable[[Job, Call, Function | None], object],
    put: Callable[[Job, CallReturned | CallFailed], object],
) -> None:
    """Make the calls of a batch on this thread.

    Args:
        make_call: Makes one call like any other.
        put: Stores the outcome of the current call.
    """
    others = calls.others
    if type(function) is UnloadedFunction:
        function = function if function.function is None else function.function
    is_loaded = function is not None and type(function) is not UnloadedFunction
    can_be_quick = is_loaded and job.unfetched is None and not caller.shares_values
    if calls.caching is not None:
        can_be_quick = False
        job.ahead = LookAhead(job.run, job.origin, calls.caching, partial(calls.following, job, caller))
    calls.began_s = runtime.monotonic()
    position: int | None = next(calls.todo, None)
    is_set_up = can_be_quick and calls.line is not None and caller.latest_loop.is_set_up(job.run, calls.line)
    if is_set_up and position is not None:
        enter_step(job.run, calls.steps[position], 1, caller.node, job.printed)
        calls.load(job, caller)
    while position is not None:
        if is_set_up and position not in others and not caller.memory.is_tight:
            assert function is not None
            position = _make_quick_calls(job, calls, position, function, caller, journal, put)
            if position is None:
                break
        # The first call of a loop is made like any other: it is measured, and sets up what the others use.
        job.position = position
        call = calls[position]
        if job.unfetched is not None:
            job.unfetched = replace(job.unfetched, key=call.key)
        make_call(job, call, function)
        job.handed = None
        if not position and calls.items is None:
            # After the first call, which has imported what the items need as part of a step.
            calls.load(job, caller)
        position = next(calls.todo, None)
        is_set_up = can_be_quick and call.key not in job.dropped  # A call that was dropped has set up nothing.
    job.ahead = None


def _make_quick_calls(
    job: Job,
    calls: BatchCalls,
    position: int,
    function: Function,
    caller: Caller,
    journal: Journal | None,
    put: Callable[[Job, CallReturned | CallFailed], object],
) -> int | None:
    """Make calls from this position on. Return that of the next call that needs more. None: there is none.

    The loop runs once for each item of a `map`. It is one piece with local variables, because a further call or
    attribute would cost as much as a brief item.
    """
    items = calls.items
    run = job.run
    sent = calls.sent_function(job, caller)
    if items is None or (sent is None and calls.batch.shared is not None):
        return position
    first = () if sent is None else (sent.function,)
    called = first[0] if first else function
    seed = calls.seed
    turn = None if seed is None else Turn()
    if type(calls.steps) is not list:  # They are faster to index. The loop can be entered again after each call.
        calls.keys = list(calls.keys)
        calls.steps = list(calls.steps)
    keys = calls.keys
    steps = calls.steps
    others = calls.others
    with_arguments = calls.with_arguments
    given = {} if calls.batch.shared is None else {calls.batch.shared: called}
    are_rows = calls.line is None  # The pickled items of a loop are plain data.
    todo = calls.todo
    printed = job.printed
    state = caller.process_state
    memory = caller.memory
    now = runtime.monotonic
    forks = len(_forks)
    tag = tag_of(run)
    if journal is not None:
        ring = journal.memory
        places = journal.places
    thread = runtime.current_thread().ident if caller.interrupts else None
    contexts = contexts_by_key(run)
    node_values = printed.place[0]
    node = caller.node
    no_keywords: dict[str, Any] = {}
    # The thread is prepared for this call, and again for a later one with other settings.
    entered = calls.without_arguments(position)
    shares = caller.shares(entered)
    bound = None if sent is None else sent.originals
    repeated = None if shares or calls.repeated is None or not calls.repeated.need_copies else calls.repeated
    copies = None
    if bound is not None or repeated or (not shares and compares_with_markers(called)):
        offers_sharing = entered.loop is not None and entered.loop.offers_sharing
        copies = _Copies(called, bound, repeated, costs_of(caller.node, run) if offers_sharing else None)
    classes = None
    if job.pack:
        classes = KnownClasses(None if calls.line is None else caller.latest_loop.begin_batch(run, calls.line))
    result_bytes = 0 if entered.loop is None else entered.loop.result_bytes
    is_weighed = entered.is_weighed
    submitted = entered.submitted
    context = None
    each_variables: Iterator[Context] = iter(())
    meter, job.meter = job.meter, None  # Reading it takes longer than a brief call. The first call was measured.
    assert meter is not None
    meter.read(now(), alone=caller.was_alone(now()), only_large=True)
    filling_s = math.inf if state is None else FILLING_S
    grown_bytes = None
    stopwatch = printed.stopwatch
    stopwatch.due_s = math.inf
    stopwatch.takes_turns = turn is not None
    # Only watches and slow copies set marks. Without them, an item has no overhead.
    notable_s = MEASURED_S if entered.watched or with_arguments or copies is not None else filling_s
    following: int | None = position
    watches = None
    checks_each = False
    interrupts = programs.count_interrupts()
    try:
        while True:  # Python 3.11 does not optimise a running loop that has a condition.
            at = following
            if at is None or at in others:
                break
            key = keys[at]
            job.position = at
            job.since_s = began_s = now()  # Before `dropped` is read: see `Executor._begin`.
            if job.dropped and key in job.dropped:
                job.since_s = None
                following = next(todo, None)
                continue
            if journal is not None:
                write_start(ring, next(places), tag, key, 1, began_s)
            printed.place = node_values, key, submitted
            is_ours = True
            try:
                if context is None or (contexts is not None and contexts.get(key, context) is not context):
                    caller.leave(job, entered)
                    entered = calls.without_arguments(at)
                    prepared = caller.enter(job, entered, printed)
                    context = context_of(run, job.settings, key)
                    each_variables = context.enter_each(prepared)
                variables = next(each_variables)
                variables.run(set_step, (run, steps[at], 1, node, printed))
                if watches is None:
                    watches = Watches(caller.work_of(job, entered), called, (), no_keywords)
                    function = watches.around(function)
                    checks_each = watches.checks_each
                    watches.before(variables)
                item = items[at]
                if with_arguments and at in with_arguments:
                    args, kwargs = caller.arguments_in_batch(job, with_arguments[at], given)
                    stopwatch.start()
                    has_objects = True
                elif copies is not None:
                    args, kwargs = copies.arguments(item, first, printed)
                    has_objects = True
                elif type(item) is tuple or (shares and type(item) is ToCopy):
                    args = first + item
                    kwargs = no_keywords
                    has_objects = False
                elif has_objects := type(item) is ToCopy or (are_rows and may_have_objects(item)):
                    args, kwargs = received(_arguments, item, first)
                else:
                    args, kwargs = arguments_in(item, *first)
                if seed is not None and turn is not None:
                    variables.run(turn.begin, seed_of(*seed, steps[at]))
                try:
                    is_ours = False
                    if thread is None:
                        value = variables.run(function, *args, **kwargs)
                    else:
                        value = variables.run(interruptible_on, thread, (run, key, 1), function, args, kwargs)
                    if programs.were_started:
                        before, interrupts = interrupts, programs.count_interrupts()
                        variables.run(programs.check, before)
                    is_ours = True
                finally:
                    if turn is not None and turn.is_awaited:
                        turn.end()
                    if has_objects:
                        check_arguments(called, run, steps[at])
                    if not is_ours:  # A failure can end the batch.
                        watches.after_last(variables)
                if checks_each:
                    watches.after_each(variables, value)
                ended_s = now()
                if len(_forks) != forks:
                    end_child(None)
                # Taken now, because a warning needs a step whose outcome has not been stored yet.
                following = next(todo, None)
                is_last = following is None or following in others or memory.is_tight
                has_changes = state is not None and state.has_changes()
                if is_last or has_changes or job.dropped:
                    watches.after_last(variables)
                is_plain = not holding or (run, steps[at], 1) not in holding
                if (ran_s := ended_s - began_s) >= notable_s:
                    if (overhead := overhead_of(stopwatch, began_s, ended_s)) is not None:
                        calls.usage[key] = Usage(overhead=overhead)
                    if ran_s >= filling_s:
                        grown_bytes = meter.large_growth(ended_s, alone=caller.was_alone(calls.began_s))
                        is_plain = is_plain and grown_bytes is None
                if is_weighed and estimated_bytes(value) > LEAST_ROOM_BYTES:
                    is_plain = False
                if is_plain and (small := small_result_of(value, classes, result_bytes)) is not ...:
                    text = printed.take()
                    if text:
                        calls.printed[key] = text
                    if journal is not None:
                        journal.returned(tag, key, ran_s, small, text)
                    job.since_s = None
                    job.told = False
                    calls.done.extend((key, began_s, ended_s, small))
                else:
                    del args, kwargs, item  # Otherwise, a result that is an argument would be copied.
                    if stopwatch.started_s < began_s:
                        stopwatch.cover(began_s, ended_s)
                    stopwatch.stop()
                    value = copied_result(value)
                    outcome = caller.returned(job, calls.without_arguments(at), value, began_s, printed, None)
                    if ran_s >= filling_s and outcome.usage is not None:
                        outcome.usage.memory_bytes = grown_bytes
                    put(job, outcome)
                    del outcome
            except BaseException as error:  # noqa: BLE001  # user code; SystemExit must not end the thread
                if is_ours:
                    context = None  # The exception may have ended `each_variables`.
                call = calls.without_arguments(at)
                put(job, caller.raised(job, call, error, began_s, printed, None, __file__, is_ours=is_ours))
                following = next(todo, None) if following == at else following
                is_last = False
                has_changes = state is not None and state.has_changes()
            if has_changes:
                # The next call is made like any other, which restores the process before it.
                caller.leave(job, calls.without_arguments(at))
            if is_last or has_changes:
                break
        return following
    finally:
        job.meter = meter
        if turn is not None:
            turn.end()
        if watches is not None:
            watches.close()
        caller.leave(job, entered)


class _Copies:
    """Gives each call of a batch its own copy of what the function binds, and of what the items repeat."""

    def __init__(
        self, called: Any, bound: Originals | None, repeated: RepeatedValues | None, costs: CopyCosts | None
    ) -> None:
        self._called = called
        self._bound = bound
        self._values = [] if repeated is None else repeated.values
        self._repeated = repeated
        self._costs = costs if bound is not None or repeated else None
        self._finds_markers = compares_with_markers(called)
        # Copies that can cause no warning need no `received`, which takes longer than most of them.
        is_plain = bound is not None and bound.are_prepared and not bound.generator_count
        self._plain = bound if is_plain and not self._finds_markers else None
        self._are_brief = False
        self._uncounted_s = 0.0

    def arguments(self, item: Item, first: tuple[Any, ...], printed: Printed) -> Arguments:
        # Reading the processor time takes as long as a brief copy, which cannot have waited for another thread anyway.
        before_s = None if self._are_brief else runtime.thread_time()
        began_s = runtime.monotonic()
        arguments: Arguments
        if self._plain is not None and type(item) is tuple:
            arguments = (self._plain.copy_of(self._called, StepMemo()), *item), {}
        elif self._plain is not None and not may_have_objects(item):
            arguments = arguments_in(item, self._plain.copy_of(self._called, StepMemo()))
        else:
            arguments = received(self._copied, item, first, finds_markers=self._finds_markers)
        took_s = runtime.monotonic() - began_s
        if before_s is None and self._uncounted_s + took_s < _BRIEF_COPY_S:
            self._uncounted_s += took_s
        else:
            self._count(began_s, took_s, before_s, printed)
            printed.stopwatch.start()
        return arguments

    def _count(self, began_s: float, took_s: float, before_s: float | None, printed: Printed) -> None:
        self._are_brief = took_s < _BRIEF_COPY_S
        processor_s = min(took_s, _BRIEF_COPY_S) if before_s is None else runtime.thread_time() - before_s
        earlier_s = self._uncounted_s
        self._uncounted_s = 0.0
        if self._costs is not None and self._costs.add(began_s - earlier_s, began_s + took_s, processor_s + earlier_s):
            printed.add_notice(notice_of_copies(self._called, self._values))

    def _copied(self, memo: StepMemo, item: Item, first: tuple[Any, ...]) -> Arguments:
        if self._bound is not None:
            first = (self._bound.copy_of(self._called, memo),)
            # The watches of the batch see those of the original, from which nothing draws.
            memo.bound_generators = self._bound.generator_count
        if self._repeated is not None and type(item) is ToCopy:
            self._repeated.begin_copy(memo, item)
        return _arguments(memo, item, first)


def _arguments(memo: Memo, item: Item, first: tuple[Any, ...]) -> Arguments:
    if type(item) is ToCopy:
        return first + copied_arguments(tuple(item), {}, memo)[0], {}
    return arguments_in(item, *first)
