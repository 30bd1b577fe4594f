"""Makes the calls of a batch: independent calls of one function, for which the thread is prepared only once.

Each call is still a step, with its own name, output and outcome. Only plain successes take the short way.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextvars import Context
from functools import partial
from types import BuiltinFunctionType, FunctionType, MethodDescriptorType, ModuleType, WrapperDescriptorType
from typing import Any, overload

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.caller_context import context_of, contexts_by_key
from mpreg_lab.engine.generators import seeding_of
from mpreg_lab.engine.interrupt import interruptible_on
from mpreg_lab.engine.invoke import end_child
from mpreg_lab.engine.per_node_values import holding
from mpreg_lab.engine.shared_connections import use_connections
from mpreg_lab.errors import MpregError
from mpreg_lab.node.functions import Function
from mpreg_lab.protocol.messages import BatchReturned, Call, CallBatch, CallFailed, CallReturned, Chain
from mpreg_lab.step_context import set_step
from mpreg_lab.system import after_fork
from mpreg_lab.values.copying import copied_result
from mpreg_lab.values.differences import check_arguments, received
from mpreg_lab.values.items import Brief, Item, arguments_in, as_payload, brief_of, may_have_objects
from mpreg_lab.values.unpickling import load_plain
from mpreg_lab.workflow.model import Ref

from .caller import Caller
from .copied_generators import watch_draws
from .jobs import Job
from .journal import Journal, tag_of

_UFUNC = "numpy", "ufunc"
_forks: list[None] = []
"""It grows in each fork of this process. Asking for the process id would take as long as the rest of a call."""
after_fork(partial(_forks.append, None))


class BatchCalls(Sequence[Call]):
    """The calls of a job that is a batch. A Call is only created for those that need one.

    Attributes:
        todo: The positions of the calls that have not begun. Threads take from it without a lock.
        done: The key, start, duration and result of each call that has not been reported.
        needs_copies: Whether the function that is sent has turned out to be an object, of which each call has a copy.
    """

    def __init__(self, first: Call, batch: CallBatch, items: Sequence[Item]) -> None:
        self.items = items
        self.function, self.batch, self._first = first.function, batch, first
        self.todo = iter(range(len(batch.keys)))
        self.done: deque[tuple[int, float, float, Brief]] = deque()
        self.needs_copies = False
        self._calls = dict(batch.calls)

    def __len__(self) -> int:
        return len(self.batch.keys)

    @overload
    def __getitem__(self, position: int) -> Call: ...
    @overload
    def __getitem__(self, position: slice) -> BatchCalls: ...
    def __getitem__(self, position: int | slice) -> Call | BatchCalls:
        batch = self.batch
        if isinstance(position, slice):
            kept = range(len(self))[position]
            calls = {at - kept.start: call for at, call in batch.calls.items() if at in kept}
            part = CallBatch(batch.keys[position], batch.steps[position], b"", calls, batch.shared)
            return BatchCalls(self._first, part, self.items[position])
        if (found := self._calls.get(position)) is None:
            first = () if batch.shared is None else (Ref(batch.shared),)
            key, step, arguments = batch.keys[position], batch.steps[position], as_payload(self.items[position], *first)
            found = self._calls[position] = Call(
                key,
                step,
                self.function,
                arguments,
                refers=bool(first),
                fetches=self._first.fetches if first else (),
                submitted=self._first.submitted,
            )
        return found

    @property
    def unreported_s(self) -> float:
        """When the first call in `done` began. Only for the thread that may call `take_done`."""
        return self.done[0][1] if self.done else math.inf

    def take_rest(self, parts: int) -> list[BatchCalls]:
        """Take the calls that have not begun from this batch, and return them as at most so many batches."""
        rest = list(self.todo)
        size = -(-len(rest) // parts)
        return [self[start : start + size] for start in rest[:: size or 1]]

    def take_done(self) -> BatchReturned | None:
        """Return the outcome of the calls in `done`, and remove them. Only one thread may do this at a time."""
        if not self.done:
            return None
        take = self.done.popleft
        keys, began_s, ran_s, values = zip(*[take() for _ in range(len(self.done))], strict=True)
        return BatchReturned(keys, began_s, ran_s, values, runtime.monotonic())


def calls_of(chain: Chain) -> Sequence[Call]:
    """Return the calls of a chain or a batch."""
    batch = chain.batch
    return chain.calls if batch is None else BatchCalls(chain.calls[0], batch, load_plain(batch.items))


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
    others = calls.batch.calls
    can_be_quick = function is not None and job.unfetched is None and not caller.shares_values
    position: int | None = next(calls.todo, None)
    while position is not None:
        # The first call is made like any other: it compares variables, and sets up what the others use.
        job.position, call = position, calls[position]
        if job.unfetched is not None:
            job.unfetched = replace(job.unfetched, key=call.key)
        make_call(job, call, function)
        job.handed, position = None, next(calls.todo, None)
        is_set_up = can_be_quick and job.printed.place is not None  # A call that was dropped has set up nothing.
        if position is not None and position not in others and is_set_up and not caller.memory.is_tight:
            assert function is not None
            position = _make_quick_calls(job, calls, position, function, caller, journal, put)


def _make_quick_calls(
    job: Job,
    calls: BatchCalls,
    position: int,
    function: Function,
    caller: Caller,
    journal: Journal | None,
    put: Callable[[Job, CallReturned | CallFailed], object],
) -> int | None:
    """Make calls from this position on. Return that of the next call that needs more. None: there is none."""
    batch, printed, meter, run, state = calls.batch, job.printed, job.meter, job.run, caller.process_state
    if calls.needs_copies or (first := _shared_function(job, batch)) is None:
        calls.needs_copies = True
        return position
    if seeding_of(first[0] if first else function, run, batch.steps[position]) is not None:
        return position  # Each such call may need a warning.
    job.meter = None  # Reading it takes longer than a brief call. The first call of each batch is measured.
    keys, steps, items, others, todo, done = batch.keys, batch.steps, calls.items, batch.calls, calls.todo, calls.done
    now, node, forks, tag, packs = runtime.monotonic, caller.node, len(_forks), tag_of(run), job.pack
    thread = runtime.current_thread().ident if caller.interrupts else None
    entered, context, prepared, submitted = calls[position], None, Context(), calls[position].submitted
    contexts, node_values = contexts_by_key(run), printed.place[0]
    no_keywords: dict[str, Any] = {}
    following: int | None = position
    check_draws = None if state is None else watch_draws(first[0] if first else function, run)
    release = use_connections(first[0] if first else function)
    try:
        while (at := following) is not None and at not in others:
            key, job.position = keys[at], at
            job.since_s = began_s = now()  # Before `dropped` is read: see `Executor._begin`.
            if job.dropped and key in job.dropped:
                job.since_s, following = None, next(todo, None)
                continue
            if journal is not None:
                journal.begin(next(journal.places), tag, key, 1, began_s)
            printed.place = node_values, key, submitted
            is_ours = True
            try:
                if context is None or (contexts is not None and contexts.get(key, context) is not context):
                    caller.leave(job, entered)
                    entered = calls[at]
                    prepared, context = caller.enter(job, entered, printed), context_of(run, job.settings, key)
                variables = context.renewed(prepared)
                variables.run(set_step, (run, steps[at], 1, node, printed))
                if type(item := items[at]) is tuple:
                    args, kwargs, has_objects = first + item, no_keywords, False
                elif has_objects := may_have_objects(item):
                    args, kwargs = received(_arguments, item, first)
                else:
                    args, kwargs = arguments_in(item, *first)
                try:
                    is_ours = False
                    if thread is None:
                        value = variables.run(function, *args, **kwargs)
                    else:
                        value = interruptible_on(thread, (run, key, 1), variables.run, (function, *args), kwargs)
                    is_ours = True
                finally:
                    if has_objects:
                        check_arguments(first[0] if first else function, run, steps[at])
                if check_draws is not None:
                    variables.run(check_draws)
                ran_s = now() - began_s
                if len(_forks) != forks:
                    end_child(None)
                is_plain = printed.is_empty and not (holding and (run, steps[at], 1) in holding)
                if is_plain and (brief := brief_of(value, any_class=packs)) is not ...:
                    if journal is not None:
                        journal.returned(tag, key, ran_s, brief)
                    job.since_s, job.told = None, False
                    done.append((key, began_s, ran_s, brief))
                else:
                    del args, kwargs  # Otherwise, a result that is an argument would be copied.
                    value = copied_result(value)
                    put(job, caller.returned(job, calls[at], value, began_s, printed, None))
                    if caller.memory.is_tight:
                        return next(todo, None)
            except BaseException as error:  # noqa: BLE001  # user code; SystemExit must not end the thread
                put(job, caller.raised(job, calls[at], error, began_s, printed, None, __file__, is_ours=is_ours))
            if state is not None and state.has_changes:
                caller.leave(job, calls[at])
                return next(todo, None)
            following = next(todo, None)
        return following
    finally:
        job.meter = meter
        if release is not None:
            release()
        caller.leave(job, entered)


def _shared_function(job: Job, batch: CallBatch) -> tuple[Any, ...] | None:
    """Return the arguments that precede those of each item. None: each call needs its own copy, or fails to get it."""
    if batch.shared is None:
        return ()
    try:
        # Not the value that the payload would keep: batches on other threads would modify the same variables.
        payload = job.values[batch.shared]
        function = payload.value() if payload.is_loaded else payload.copy()
    except (KeyError, MpregError):
        return None
    return (function,) if type(function) is FunctionType or _has_no_state(function) else None


def _has_no_state(function: object) -> bool:
    """Whether a copy of a callable would be the same object. A built-in method, such as `[].append`, has its object."""
    kind = type(function)
    if kind is BuiltinFunctionType:
        return isinstance(getattr(function, "__self__", None), ModuleType | type | None)
    return (
        issubclass(kind, (type, MethodDescriptorType, WrapperDescriptorType))
        or (kind.__module__, kind.__name__) == _UFUNC
    )


def _arguments(_: object, item: Item, first: tuple[Any, ...]) -> tuple[Any, dict[str, Any]]:
    return arguments_in(item, *first)
