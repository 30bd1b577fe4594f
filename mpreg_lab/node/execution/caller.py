"""Makes one call on a node: gives it its context, looks in the cache, invokes the function, and keeps its result.

For the step `total = sum(rows)`, `Caller.call` does this:

1. `enter` gives the thread the settings of the caller, and `work_of` describes the call for its watches.
2. If the step is cached and has a result, that is its outcome.
3. `_arguments` copies `rows` from the results on this node, and `invoke` calls `sum`.
4. `returned` keeps `total`, and puts it into the outcome if it is small. After an exception, `raised` describes that.
5. `leave` undoes what the step has changed in the process.
"""

from __future__ import annotations

import asyncio
import gc
import os
from collections import ChainMap
from collections.abc import Callable, Mapping, Sequence
from contextvars import Context, ContextVar
from functools import partial
from types import CoroutineType
from typing import Any
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.calling.copied_locks import has_own_locks, is_serial, warn_of_locks_in
from mpreg_lab.engine.calling.fresh_generators import begin_work, end_work
from mpreg_lab.engine.calling.import_times import take_import_s
from mpreg_lab.engine.calling.invoke import (
    Arguments,
    Invocation,
    end_child,
    invoke,
    invoke_async,
    is_of_function,
    reportable,
)
from mpreg_lab.engine.calling.ownership import Ownership
from mpreg_lab.engine.calling.watch import Copies, SeedsOfWork, Work
from mpreg_lab.engine.memory import Memory
from mpreg_lab.engine.output import Printed, capture_with, reclaim_streams
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.caller_context import context_of, lenders
from mpreg_lab.engine.settings.library_follower import follower
from mpreg_lab.engine.settings.seeds import seed_of
from mpreg_lab.engine.tracking import RelativePathRefused
from mpreg_lab.errors import (
    ClusterError,
    MpregError,
    NodeLostError,
    NotCachedError,
    UnknownFunctionError,
)
from mpreg_lab.node.cache.cache import Cache
from mpreg_lab.node.functions import Function
from mpreg_lab.node.loops.copy_costs import costs_of, notice_of_copies
from mpreg_lab.node.loops.latest_loop import LatestLoop
from mpreg_lab.node.loops.loaded_blocks import LoadedBlocks
from mpreg_lab.node.loops.repeated_values import RepeatedOnNode, WithRepeats
from mpreg_lab.node.loops.sent_function import SentFunction
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.protocol.messages import (
    Call,
    CallFailed,
    CallReturned,
)
from mpreg_lab.step_context import enter_step
from mpreg_lab.types import SCALARS, NodeName, RunId, StepName
from mpreg_lab.values.deferred import Deferred
from mpreg_lab.values.payload import Handed, Payload
from mpreg_lab.workflow.chunks import WithCaught
from mpreg_lab.workflow.plan import EARLIER_RESULT, SENT_FUNCTION
from mpreg_lab.workflow.record import MEASURED_S, Usage
from mpreg_lab.workflow.scheduling.fallbacks import aligns, check_lengths, kinds_outside_function, with_fallbacks
from mpreg_lab.workflow.scheduling.retries import asked_delay_s, kinds_of
from mpreg_lab.workflow.scheduling.sites import site_of
from mpreg_lab.workflow.steps.blocks import body_of, without_waits
from mpreg_lab.workflow.steps.findings import OWN_LOCKS, PROCESS
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind
from mpreg_lab.workflow.steps.resources import Lender
from mpreg_lab.workflow.steps.text import whole

from . import awaiting
from .cached_call import CachedCall
from .item_inputs import ItemInputs
from .jobs import Job
from .module_copies import modules
from .process_state import ProcessState
from .results import TOO_HEAVY_BYTES, Captured, Inputs, capture, count, inputs_of, keep, keep_captured, weight_of
from .seed_lineage import SeedLineage
from .step_threads import StepThreads
from .unloaded_functions import UnloadedFunction

INLINE_BYTES = 64 * 1024
"""Packed results up to this size are sent with their outcome. Larger ones stay on the node until they are fetched."""
_NOTABLE_IMPORT_S = 0.02
_TOO_BRIEF_S = 0.00005
"""A faster step has no time to fill much memory, so its result is not measured."""


def _call_sent_function(function: Function, /, *args: Any, **kwargs: Any) -> Any:
    result = function(*args, **kwargs)
    if type(result) is not CoroutineType:
        return result
    warn_of_locks_in(function, args, kwargs)
    return asyncio.run(result)


def _get_earlier_result(step: str) -> None:
    raise NodeLostError(
        f"the result of step {step!r} of an earlier run was lost or discarded. Run that workflow again: run.rerun()",
        step=step,
    )


INTERNAL: dict[str, Function] = {SENT_FUNCTION: _call_sent_function, EARLIER_RESULT: _get_earlier_result}
"""See INTERNAL_FUNCTIONS."""


class Caller:
    """Makes the calls of one node, on any thread, and returns their outcomes.

    Args:
        node: The name of the node, for `current_step()`.
        was_alone: Returns whether only one slot of the node has been in use since a time.
        cache: The cache for results of equal calls. None: nothing is cached.
        share_values: Whether functions receive the original values instead of copies.

    Attributes:
        interrupts: Whether cancelled sync functions are interrupted with a KeyboardInterrupt.
        checks_results: Whether a result that cannot be pickled fails its step although it stays in this process.
        variables: Context variables that all steps have, with their values.
        process_state: None: the process belongs to the user, and keeps the changes that steps make to it.
        threads: None: libraries keep the threads that they have in this process.
    """

    def __init__(
        self,
        node: NodeName,
        lock: StateLock,
        was_alone: Callable[[float], bool],
        *,
        cache: Cache | None,
        share_values: bool,
        memory: Memory,
    ) -> None:
        self.interrupts = False
        self.checks_results = True
        self.variables: Sequence[tuple[ContextVar[Any], Any]] = ()
        self.process_state: ProcessState | None = None
        self.threads: StepThreads | None = None
        self.explain: Callable[[BaseException], None] = lambda _: None
        """Can add a note to the exception of a call."""
        self.seed_error: Callable[[Call], Exception] | None = None
        """Returns why an async call cannot have a seed at all. None: it can."""
        self._process = os.getpid()  # A function can fork it.
        self._sent: WeakKeyDictionary[Payload, dict[object, SentFunction]] = WeakKeyDictionary()
        self._lineage = SeedLineage()
        self.blocks = LoadedBlocks()
        self.latest_loop = LatestLoop()
        self.repeated = RepeatedOnNode()
        self._call_on_loop = partial(awaiting.call_on_loop, asyncio.get_running_loop())
        self.node = node
        self._lock = lock
        self.was_alone = was_alone
        self._cache = cache
        self.memory = memory
        self.shares_values = share_values
        self._captures = memory.owns_process and not share_values

    def call(
        self, job: Job, call: Call, function: Function | None, began_s: float, printed: Printed
    ) -> CallReturned | CallFailed:
        """Make a call on this thread, and return its outcome."""
        if job.unfetched is not None and job.unfetched.key == call.key:
            return job.unfetched
        cached = None
        try:
            if function is None:
                raise _missing_function(call)
            if type(function) is UnloadedFunction:
                function = function.load()
                began_s = runtime.monotonic()
            enter_step(job.run, call.step, call.attempt, self.node, printed)
            function, call, cached, how, loading_s = self._prepare(job, call, function, printed)
            began_s += loading_s
            if cached is not None:
                found = cached.find_now()
                # Otherwise, brief calls would seem slow while the entry node is busy, and never relieve it by batches.
                began_s += cached.asking_s
                if found is not None:
                    return self._cached(job, call, found, began_s, cached, printed)
            is_sent = call.function == SENT_FUNCTION
            attempt = attempt_of(job.run, call) if self.interrupts else None
            called = function
            if call.is_job and call.seed is None:  # A seed holds only for this thread.
                called = self._call_on_loop
            value = invoke(called, self._arguments(job, call, function, printed, cached, how), how, is_sent, attempt)
            return self.returned(job, call, value, began_s, printed, cached, how.work.ownership)
        except BaseException as error:  # noqa: BLE001  # user code; SystemExit must not end the thread
            return self.raised(job, call, error, began_s, printed, cached, is_ours=not is_of_function(error))
        finally:
            job.item_inputs = None
            if cached is not None:
                cached.end()
            if self.process_state is not None or follower.running or not program.is_here:
                self.leave(job, call)

    async def call_async(
        self, job: Job, call: Call, function: Function, began_s: float, printed: Printed
    ) -> CallReturned | CallFailed:
        """Await a call of an async function, and return its outcome."""
        if job.unfetched is not None and job.unfetched.key == call.key:
            return job.unfetched
        cached = None
        try:
            if call.seed is not None and self.seed_error is not None:
                raise self.seed_error(call)
            function, call, cached, how, loading_s = self._prepare(job, call, function, printed)
            began_s += loading_s
            if cached is not None and (found := await cached.find()) is not None:
                return self._cached(job, call, found, began_s, cached, printed)
            value = await invoke_async(function, self._arguments(job, call, function, printed, cached, how), how)
            return self.returned(job, call, value, began_s, printed, cached, how.work.ownership)
        except asyncio.CancelledError as error:
            if call.key in job.dropped:
                raise
            return self.raised(job, call, error, began_s, printed, cached)  # the function cancelled itself
        except BaseException as error:  # noqa: BLE001  # user code; SystemExit must not end the loop
            return self.raised(job, call, error, began_s, printed, cached, is_ours=not is_of_function(error))
        finally:
            if cached is not None:
                cached.end()
            self.leave(job, call)

    def _prepare(
        self, job: Job, call: Call, function: Function, printed: Printed
    ) -> tuple[Function, Call, CachedCall | None, Invocation, float]:
        """Return what a call is made with, and how long it took to load what the calls of its loop share.

        That time is not the item's. Otherwise, items would seem slow, and go on travelling singly.
        """
        variables = self.enter(job, call, printed, function)
        if call.amounts:
            itself = Lender(job.run, call.key, self.node, call.amounts, is_async=job.task is not None)
            variables.run(lenders.set, (*variables.get(lenders, ()), itself))
        loading_s = 0.0
        if call.loop is not None and call.loop.repeated is not None:
            before_s = runtime.monotonic()
            call = self.repeated.get(job.values[call.loop.repeated]).with_item(job.run, call)
            loading_s = runtime.monotonic() - before_s
        elif call.item is not None:
            call, loading_s = self.blocks.with_item(job.run, call)
        values: Mapping[StepName, Payload] = job.values
        sent = None
        if call.loop is not None and call.loop.function is not None:
            before_s = runtime.monotonic()
            name = call.loop.function
            sent = self.sent_function(job, call, name)
            if call.caching is not None and sent is not None and sent.for_keys is not None:
                values = ChainMap({name: sent.for_keys}, job.values)
            loading_s += runtime.monotonic() - before_s
        if call.fallbacks or call.shortened:
            function, call = _with_fallbacks(function, call, printed)
        seed = None if call.seed is None else seed_of(*call.seed, call.step)
        shares = self.shares_values or call.is_part
        work = self.work_of(job, call)
        if call.loop is not None and call.key < call.loop.watched and not self.shares(call):
            work.originals = partial(_originals, job, call, function)
            work.is_first = call.key == 0
        how = Invocation(work, seed, variables, shares)
        cached = None if call.caching is None else self._cached_call(job, call, function, values)
        if cached is not None and not cached.has_key and sent is not None and sent.as_sent is not None:
            # An earlier item may have put a connection or the like into a variable, which a new copy does not have.
            cached = self._cached_call(job, call, function, ChainMap({name: sent.as_sent}, job.values))
            if cached is not None and cached.has_key:
                sent.discard()
        if self._captures and job.pack and cached is None:
            # A cached step compares all inputs, because another cell can use its findings.
            work.ownership = Ownership() if call.watched else None
            how.capture = partial(capture, job, call, self.memory, work.ownership)
        return function, call, cached, how, loading_s

    def shares(self, call: Call) -> bool:
        """Whether a call receives its arguments without copies."""
        return self.shares_values or call.is_part or (call.loop is not None and call.loop.shares_values)

    def sent_function(self, job: Job, call: Call, name: StepName) -> SentFunction | None:
        """Return the function in a shared argument. That of a loop stays loaded as long as this node has the argument.

        Each thread has its own, even with one slot: a connection of sqlite3 only works on the thread that opened it.

        Returns:
            None if it cannot be loaded. Each call then fails with the reason.
        """
        try:
            payload = job.values[name]
            by_thread = {} if call.loop is None else self._sent.setdefault(payload, {})
            thread = None if payload.is_loaded else runtime.current_thread()
            if thread not in by_thread:
                is_cached = call.caching is not None
                by_thread[thread] = SentFunction(payload, is_shared=self.shares(call), is_cached=is_cached)
        except KeyError, MpregError:
            return None
        return by_thread[thread]

    def work_of(self, job: Job, call: Call) -> Work:
        """Describe a call, or the batch that begins with it, for its watches. Call it after `enter`."""
        copies: Copies = "none"
        if self.process_state is not None:
            copies = "all"
        elif job.pack and call.function == SENT_FUNCTION:
            copies = "sent"
        loop = call.loop
        return Work(
            job.run,
            call.step,
            copies,
            call.watched,
            has_seed=call.seed is not None,
            is_of_loop=loop is not None,
            has_function_of_loop=loop is not None and loop.function is not None,
            seeds=job.seeds,
            is_for_steps=(call.is_kept or call.is_temporary) and not call.submitted and loop is None,
        )

    def enter(self, job: Job, call: Call, printed: Printed, function: Function | None = None) -> Context:
        """Give a step the settings of its caller. Return its context variables, which no other step has."""
        context = context_of(job.run, job.settings, call.key)
        step = job.run, call.step, call.attempt
        has_changed = False
        if context.is_received and (context.assigned or follower.wanted):
            has_changed = follower.begin(step, context.assigned, context.received_users)
        if self.process_state is not None:
            modules.use_settings(context.options, has_changed=has_changed)
            self.process_state.begin(step, context.pandas)
        if self.threads is not None and not call.is_part:
            self.threads.begin(step, call.share)
        if not program.is_here:
            is_in_chain = job.position > 0 and _continues(job, call, function)
            continues = self._lineage.begin(job.run, call, is_in_chain=is_in_chain, is_in_batch=function is None)
            job.may_inherit_seed = continues and not is_in_chain
            begin_work(job, continues=continues)
            is_item = call.loop is not None or call.step.endswith("]")
            job.seeds = None if call.is_part else SeedsOfWork(call.earlier_seeds, is_item, PROCESS in call.watched)
        variables = context.enter()
        for variable, value in self.variables:
            variables.run(variable.set, value)
        variables.run(enter_step, job.run, call.step, call.attempt, self.node, printed)
        variables.run(capture_with, printed)
        if call.is_serial:
            variables.run(is_serial.set, True)
        if call.has_own_locks or OWN_LOCKS in call.watched or (call.loop is not None and call.loop.has_own_locks):
            variables.run(has_own_locks.set, True)
        reclaim_streams()
        return variables

    def _confirm_seeds(self, job: Job, call: Call, inputs: Sequence[StepName]) -> None:
        """Renew the generators after all, unless a call depends only on the steps that have left them."""
        if not self._lineage.confirm(call, inputs):
            end_work(job)
            begin_work(job, continues=False)

    def leave(self, job: Job, call: Call) -> None:
        """Undo what a step has changed in the process."""
        step = job.run, call.step, call.attempt
        end_work(job)
        if self.process_state is not None:
            self.process_state.end(step)
        if self.threads is not None:
            self.threads.end(step)
        if follower.running:
            follower.end(step)

    def _cached_call(
        self, job: Job, call: Call, function: Function, values: Mapping[StepName, Payload]
    ) -> CachedCall | None:
        """Return a call that uses the cache. None if this node has none."""
        if self._cache is not None:
            settings = context_of(job.run, job.settings, call.key).settings
            return CachedCall(self._cache, job, call, function, values, settings, shared=self.shares(call))
        if call.caching is not None and call.caching.only:
            raise NotCachedError(f"step {call.step!r} is not cached: node {self.node!r} has no cache", step=call.step)
        return None

    def _cached(
        self, job: Job, call: Call, found: Payload, began_s: float, cached: CachedCall, printed: Printed
    ) -> CallReturned:
        if job.may_inherit_seed:
            self._confirm_seeds(job, call, ())
        self._discard_inputs(job, call)
        job.handed = None
        job.values[call.step] = found
        self.memory.add(found, job.run)
        large = job.pack and (found.size_bytes > INLINE_BYTES or type(found) is Deferred)
        value, usage = (None, Usage(out_bytes=found.size_bytes)) if large else (found, None)
        waited_s, found_s = began_s - job.arrived_s, runtime.monotonic() - began_s
        weight_bytes = 0
        if call.is_weighed:
            weight_bytes = found.size_bytes if job.pack else found.packed_bytes or found.memory_bytes
        return CallReturned(
            call.key,
            call.attempt,
            waited_s,
            found_s,
            0.0,
            value,
            cached.output + printed.take(),
            cached=True,
            usage=usage,
            lookup=cached.lookup(),
            weight_bytes=weight_bytes,
        )

    def _inputs(self, job: Job, call: Call, ownership: Ownership | None) -> Mapping[StepName, Payload]:
        """Return the values that take the place of the references of a call."""
        loop = call.loop
        is_item = loop is None and call.step.endswith("]")
        notes_uses = ownership is not None or call.is_part or job.may_inherit_seed or is_item
        if loop is None and not self.memory.has_large and job.handed is None and not notes_uses:
            return job.values
        inputs = inputs_of(job, call, self.memory, ownership)
        if is_item:
            _lend_copies(job, call, inputs)
        if loop is not None and loop.function is not None:
            inputs.only_first = loop.are_items
            sent = self.sent_function(job, call, loop.function)
            if sent is not None and (function := sent.for_call()) is not None:
                inputs[loop.function] = function
        return inputs

    def _arguments(
        self, job: Job, call: Call, function: Function, printed: Printed, cached: CachedCall | None, how: Invocation
    ) -> Arguments:
        results = self._inputs(job, call, how.work.ownership) if call.refers else None
        if call.loop is None or not call.loop.offers_sharing or results is None or self.shares(call):
            arguments = call.arguments.arguments(results, self.shares(call))
        else:
            began_s = runtime.monotonic()
            processor_s = runtime.thread_time()
            arguments = call.arguments.arguments(results, False)
            # By now, they have what the call has used. No option saves the time for loading its own item.
            has_copies = type(call.arguments) is WithRepeats or any(
                type(each) is not Handed for each in results.values()
            )
            if has_copies and costs_of(self.node, job.run).add(
                began_s, runtime.monotonic(), runtime.thread_time() - processor_s
            ):
                called, *args = arguments[0] if call.function == SENT_FUNCTION else (function, *arguments[0])
                if type(call.arguments) is WithRepeats:
                    args = call.arguments.repeated.values
                printed.add_notice(notice_of_copies(called, args))
        if job.may_inherit_seed and isinstance(results, Inputs):
            self._confirm_seeds(job, call, [*results, *results.lists])
        if call.discards:
            self._discard_inputs(job, call)
        if call.shortened:
            check_lengths((*arguments[0], *arguments[1].values()), call.shortened, printed.write)
        assert how.variables is not None
        return arguments if cached is None else cached.watch(arguments, how.variables)

    def arguments_in_batch(self, job: Job, call: Call, given: Mapping[StepName, Any]) -> Arguments:
        """Return the arguments of a call in the quick loop.

        Args:
            given: The shared arguments that its batch has loaded, of which it needs no copies.
        """
        inputs = None
        if call.refers:
            inputs = Inputs(job.values, self.memory, None, stay=not job.pack)
            inputs.update({name: Handed(value) for name, value in given.items()})
            _lend_copies(job, call, inputs)
        args, kwargs = call.arguments.arguments(inputs, False)
        self._discard_inputs(job, call)
        return args, without_waits(kwargs)

    def _discard_inputs(self, job: Job, call: Call) -> None:
        for step in call.discards:
            with self._lock:
                if call.key not in job.dropped:  # Otherwise, the next attempt may have arrived, and needs the result.
                    job.values.pop(step, None)

    def returned(
        self,
        job: Job,
        call: Call,
        value: Any,
        began_s: float,
        printed: Printed,
        cached: CachedCall | None,
        ownership: Ownership | None = None,
    ) -> CallReturned:
        """Keep the result of a call, which the function can no longer modify, and return the outcome."""
        if os.getpid() != self._process:
            end_child(None)
        ran_s = runtime.monotonic() - began_s
        usage = None if ran_s < MEASURED_S else self._usage(job, call, began_s, ran_s)
        if usage is not None and (import_s := take_import_s(began_s)) >= _NOTABLE_IMPORT_S:
            # Whichever step comes first on a node pays for these, so they count as waiting.
            began_s += import_s
            ran_s -= import_s
            if usage.cpu_s is not None:
                usage.cpu_s = max(usage.cpu_s - import_s, min(usage.cpu_s, ran_s))
        if usage is not None and self.memory.owns_process:
            gc.collect(0)  # It runs rarely by itself in such a process, and a few objects can hold much memory.
        if usage is not None and call.refers and self.memory.keeping_s:
            usage.kept_s = self.memory.keeping_s.pop(job.run, 0.0)
        if type(value) is Captured:
            return self._captured(job, call, value, began_s, ran_s, usage or Usage(), printed)
        if type(value) is WithCaught:
            usage = usage or Usage()
            usage.failed_calls, value = value.failed_calls, list(value)
        payload: Payload | None
        is_cached = cached is not None
        payload = result = keep(
            job, call, value, self.memory, ownership, checks=self.checks_results, is_cached=is_cached
        )
        lookup = None
        if cached is not None:
            cached.keep(payload, printed)
            lookup = cached.lookup()
            if cached.problem:
                problem = whole(cached.problem)
                printed.add_notice(Notice(NoticeKind.NOT_CACHED, (problem,), f"not cached: {problem}"))
        if job.pack and (usage is not None or payload.size_bytes > INLINE_BYTES):
            usage = usage or Usage()
            usage.out_bytes = payload.size_bytes
            if usage.out_bytes > _inline_bytes(call):
                result.release_buffers()
                payload = None
        if ran_s > _TOO_BRIEF_S and type(value) not in SCALARS:
            count(job, call, result, self.memory)
        waited_s = began_s - job.arrived_s
        output = printed.take() if cached is None else cached.output + printed.take()
        weight_bytes = weight_of(value) if call.is_weighed else 0
        return CallReturned(
            call.key,
            call.attempt,
            waited_s,
            ran_s,
            0.0,
            payload,
            output,
            False,
            usage,
            lookup,
            False,
            weight_bytes,
            None if job.seeds is None else job.seeds.left,
        )

    def _captured(
        self, job: Job, call: Call, result: Captured, began_s: float, ran_s: float, usage: Usage, printed: Printed
    ) -> CallReturned:
        kept, usage.out_bytes = result.kept, result.size_bytes
        keep_captured(job, call, result, self.memory)
        if result.handed is not None:
            usage.kept_s += result.took_s
        sent, waited_s = kept if result.size_bytes <= _inline_bytes(call) else None, began_s - job.arrived_s
        return CallReturned(
            call.key,
            call.attempt,
            waited_s,
            ran_s,
            0.0,
            sent,
            printed.take(),
            usage=usage,
            is_handed_over=kept is None,
            weight_bytes=TOO_HEAVY_BYTES if call.is_weighed else 0,
            seeds=None if job.seeds is None else job.seeds.left,
        )

    def raised(
        self,
        job: Job,
        call: Call,
        error: BaseException,
        began_s: float,
        printed: Printed,
        cached: CachedCall | None,
        *files: str,
        is_ours: bool = False,
    ) -> CallFailed:
        """Return the outcome of a call that has raised. Its traceback leaves out the first frames in these files.

        Args:
            is_ours: Whether the exception was raised before or after the function. `on_error` must not hide it.
        """
        if os.getpid() != self._process:
            end_child(error)
        ran_s = runtime.monotonic() - began_s
        if isinstance(error, RelativePathRefused):
            error = ClusterError(str(error)).with_traceback(error.__traceback__)
            is_ours = True
        self.explain(error)
        exception, description = reportable(error, (__file__, awaiting.__file__, *files))
        asked_s = asked_delay_s(error, runtime.time())
        return CallFailed(
            call.key,
            call.attempt,
            began_s - job.arrived_s,
            ran_s,
            0.0,
            Payload(exception),
            description,
            printed.take(),
            None if ran_s < MEASURED_S else self._usage(job, call, began_s, ran_s),
            None if cached is None else cached.lookup(),
            kinds_outside_function(error) if is_ours else kinds_of(type(error)),
            asked_s,
            site_of(error) if asked_s else "",
        )

    def _usage(self, job: Job, call: Call, began_s: float, ran_s: float) -> Usage:
        """Return the processor time and the memory of a step that has just ended, if its function is not async."""
        usage = Usage() if job.meter is None else job.meter.usage(ran_s, alone=self.was_alone(began_s))
        if self.threads is not None:
            usage.processors = self.threads.processors_of(call.share)
        return usage


def _lend_copies(job: Job, call: Call, inputs: Inputs) -> None:
    job.item_inputs = ItemInputs(are_compared=bool(call.watched))
    inputs.copy_whole = job.item_inputs.copy


def _originals(job: Job, call: Call, function: Function) -> tuple[Any, Sequence[Any]]:
    """Return the user's function and the arguments of a call, without copies."""
    args = call.arguments.arguments(job.values if call.refers else None, True)[0]
    return (args[0], args[1:]) if call.function == SENT_FUNCTION else (function, args)


def _inline_bytes(call: Call) -> int:
    """Return up to which size the result of a call is sent with its outcome."""
    return INLINE_BYTES if call.loop is None else max(INLINE_BYTES, call.loop.result_bytes)


def _with_fallbacks(function: Function, call: Call, printed: Printed) -> tuple[Function, Call]:
    """Return a call whose arguments no longer refer to steps that have failed."""
    args, kwargs = call.arguments.value()
    given = None if call.function == SENT_FUNCTION else function
    called, args, kwargs = with_fallbacks(given, args, kwargs, call.fallbacks or {}, printed.write, call.shortened)
    shortened = () if aligns(called, args) else call.shortened
    return function if called is None else called, replace(call, arguments=Payload((args, kwargs)), shortened=shortened)


def attempt_of(run: RunId, call: Call) -> tuple[RunId, int, int]:
    """Identify an attempt of a call. A late interrupt of one attempt must not reach the next."""
    return run, call.key, call.attempt


def _continues(job: Job, call: Call, function: Function | None) -> bool:
    """Whether plain Python would make a call right after the previous one of its job, so that it needs its seed.

    The stages of one iteration follow each other. The items of two fan-outs do not, although they can form a chain.
    """
    is_chain = type(job.calls) is tuple
    return is_chain and (line_of(call.step) == call.step or body_of(function) is not None)


def _missing_function(call: Call) -> UnknownFunctionError:
    return UnknownFunctionError(
        f"step {call.step!r}: the node no longer has a function {call.function!r}", step=call.step
    )
