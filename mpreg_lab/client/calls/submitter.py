"""Turns single calls and workflows into rows of runs that grow."""

from __future__ import annotations

import sys
import weakref
from collections import deque
from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from concurrent.futures import CancelledError
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, partial
from itertools import chain
from types import FunctionType, MethodType
from typing import Any, NamedTuple, Protocol, TypeVar

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.aio import OTHER_CLUSTER, AsyncClient, RunOwner, with_saved_results
from mpreg_lab.client.arguments import are_plain, check_arguments, check_wholly, have_plain_arguments, shared_arguments
from mpreg_lab.client.runs.items import Items
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.client.runs.run import Run, note_functions, place_on_nodes
from mpreg_lab.client.runs.step_queue import NO_ARGUMENTS, SubmittedStep
from mpreg_lab.client.session import call_soon
from mpreg_lab.engine.calling.copied_locks import LockOwners, have_locks
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.engine.settings.seeds import warn_of_inner_call
from mpreg_lab.errors import (
    ClusterStoppedError,
    ConnectionLostError,
    MpregError,
    UnserialisableArgumentError,
    WorkflowError,
)
from mpreg_lab.protocol.messages import Each, Member, NewSteps, OfLoop, SharedArgument
from mpreg_lab.step_context import has_seed, is_in_step
from mpreg_lab.support.loop_thread import LoopThread, uninterrupted
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.types import FunctionName, StepName
from mpreg_lab.values.blocks import Block, Original, TableBlocks, are_constants, blocks_of, blocks_of_parts
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.copies.copying import SubmittedMemo, copied_arguments, is_handle_class
from mpreg_lab.values.items import FlatArguments
from mpreg_lab.values.payload import CannotTravelError, Payload
from mpreg_lab.workflow.model import Group, Ref, Step, Workflow, references, with_references
from mpreg_lab.workflow.plan import (
    EARLIER_RESULT,
    SENT_FUNCTION,
    Plan,
    named_groups,
    shape_of,
    validate,
    with_plain_waits,
    with_sent_functions,
)
from mpreg_lab.workflow.steps.wrappers import contents_of, name_of

from .call_runs import FuturesRun
from .futures import CallFuture, futures_in
from .inputs import blocks_of_originals
from .item_packer import ItemPacker
from .lookups import check_lookups
from .repeated_draws import PassedGenerators
from .set_orders import SetOrders

T = TypeVar("T")

collecting: ContextVar[tuple[weakref.ref[Submitter], weakref.ref[RowRun]] | None] = ContextVar(
    "mpreg_open_run", default=None
)
"""The open run whose `with` block is being executed, after its client.

The references are weak, because tasks and timers that start during the block keep a copy of the context.
"""

_MOST_OUTPUTS = 1000


class Placed(NamedTuple):
    """Where the steps of a workflow are in a run.

    Attributes:
        keys: The key of each step. Those that represent earlier results can be rows that the run had before.
        own: The keys of the rows that were added.
    """

    keys: Sequence[int]
    own: range


class PackedItems(NamedTuple):
    """The arguments of the calls of a loop. See Items."""

    blocks: list[Block]
    repeated: Payload | None = None


class Submitting(Protocol):
    """A blocking client."""

    @property
    def submitter(self) -> Submitter: ...


class Submitter:
    """The part of a blocking client that adds rows to runs. Can be used from any thread."""

    def __init__(self, loop: LoopThread, client: AsyncClient, *, owns_loop: bool) -> None:
        self.loop, self.aio, self.owns_loop = loop, client, owns_loop
        self.calls: set[CallFuture | Run] = set()
        """The submitted calls that have not ended, or whose callbacks run. A run contains those of `map`."""
        self.caches = False
        self.cache_clearings = 0
        """Tells the notebook when to drop the results of its own calls."""
        """Whether all steps and calls use the cache, except those with `always_run`."""
        self.placements = client._placements
        """The functions that only some nodes may run."""
        self._calls_run: Callable[[], FuturesRun | None] = lambda: None
        self._choosing = runtime.Lock()
        self._lock_owners = LockOwners()
        self._sets = SetOrders()
        self._generators = PassedGenerators()
        self.is_shut_down = False
        self.needs_rows: Callable[[set[type]], bool] | None = None
        """Returns whether items of these classes must stay out of blocks, because the cluster places them itself."""
        self.fit_workflow: Callable[[Workflow, Mapping[str, int] | None], Workflow] | None = None
        """Only the automatic cluster has it: see `AutomaticSize.fit_workflow`."""
        self.cluster: Callable[[], object] = lambda: None
        """Returns the cluster that stops when nothing refers to it. Calls keep it, as with other executors."""
        self._releases_on = loop
        """The loop of that cluster."""
        self.outputs: deque[list[str]] = deque(maxlen=_MOST_OUTPUTS)
        """The output of the last calls that have printed. Those whose result is never requested print it at the end."""
        self.unfetched = WeakSet[CallFuture]()
        """The futures whose results were left on their nodes."""

    def act_for(self, other: Submitter) -> None:
        """Let further calls count as those of another client: it lists and saves their runs, and waits for them."""
        self.aio.runs = other.aio.runs
        self.calls = other.calls
        self.outputs = other.outputs
        self.unfetched = other.unfetched
        self.caches = other.caches
        self.placements = other.placements.for_threads()
        self.cluster = other.cluster
        self._releases_on = other.loop

    def check_accepts_calls(self) -> None:
        """Raise ClusterStoppedError after `shutdown`."""
        # A call that `shutdown` waits for can submit further ones.
        if self.is_shut_down and not is_in_step():
            raise ClusterStoppedError("cannot schedule new futures after shutdown. Create another cluster or client")

    def open_run(self) -> RowRun | None:
        """Return the open run whose `with` block submits a call or workflow now, if it belongs to this client."""
        found = collecting.get()
        run = found[1]() if found is not None and found[0]() is self else None
        return run if run is not None and run.queue.is_open else None

    def _run_for_calls(self) -> RowRun:
        found = self.open_run()
        if found is not None:
            return found
        if (run := self._calls_run()) is not None and run.has_room:
            return run
        with self._choosing:
            if (full := self._calls_run()) is not None and full.has_room:
                return full
            run = FuturesRun(RunOwner(self.aio), self.aio._session.releases.release_with)
            self.keep_cluster_for(run)
            self._calls_run = weakref.ref(run)  # The session keeps it until it has ended.
        if full is not None:
            full.close()
        return run

    def keep_cluster_for(self, run: Run) -> None:
        """Keep the cluster running until a run has ended."""
        # It is released on the loop, because a thread of a node cannot wait for the end of that node.
        run.at_end(partial(self._releases_on.call_soon, [self.cluster()].clear))

    def forget(self, run: Run, *steps: StepName) -> None:
        """Let the nodes release results."""
        call_soon(self.aio._session.loop, self.aio._session.forget, run.id, *steps)

    # --- single calls ---

    def submit_call(
        self,
        function: str | Callable[..., Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        options: Mapping[str, Any] | None = None,
        after: Sequence[CallFuture] = (),
        context: CallerContext | None = None,
    ) -> CallFuture:
        """Call a function without waiting for it. As with other executors, the future raises all errors."""
        needs = futures_in((*args, *kwargs.values()) if kwargs else args)
        waits = bool(needs or after) and not all(need.done() for need in (*needs, *after))
        options = options and with_keys(options, function)
        if has_seed() and (not options or options.get("seed") is None):
            warn_of_inner_call()
        if type(function) is MethodType:  # A later call can have its object as an argument.
            self._claim_locks(function.__self__)
        # First, because the function and the arguments that are sent can be copies.
        self.check_sets(function, args, kwargs)
        given = function
        callees = self.placements.called_by(function, (*args, *kwargs.values())) if self.placements.places else None
        function = self.offered(function, waits=waits)
        if waits and (functions := self.aio._functions) is not None:
            args = tuple(map(functions.kept_argument, args))
            kwargs = {key: functions.kept_argument(value) for key, value in kwargs.items()}
        name = function if isinstance(function, str) else name_of(function)
        future = CallFuture()
        future._generators = self._generators
        try:
            if not self.aio._share_values and (kwargs or type(given) is not FunctionType or not are_plain(args)):
                self._generators.note((given, *args, *kwargs.values()), forgets_equal=True)
                check_lookups(given, [(*args, *kwargs.values())])
            future.on_end(partial(self._call_ended, future))
            self.calls.add(future)
            if isinstance(function, str):
                step = Step(name, function, args, kwargs, cache=self.caches)
            else:
                step = Step(name, SENT_FUNCTION, (function, *args), kwargs, cache=self.caches)
            if options:
                step = Step(name, step.function, step.args, kwargs, **self.with_cache(options))
            if callees:
                step = self.placements.for_callees(step, callees)
            if after:
                step = replace(step, after=tuple([ref for ref in map(_reference, after) if type(ref) is Ref]))
            self._add_call(future, with_futures_as_references(step) if needs else step, context, waits=waits)
        except KeyboardInterrupt:
            future.cancel()
            raise
        except CancelledError:
            future.cancel()
        except Exception as error:  # noqa: BLE001  # the future raises it
            self._fail(future, name, error)
        return future

    def check_sets(self, function: str | Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
        """Warn if a call uses the order of a set of which it has a copy."""
        if isinstance(function, str):
            function = RunOwner(self.aio).function(FunctionName(function))  # type: ignore[assignment]  # Or None.
        is_copied = not self.aio._share_values and (kwargs or not are_plain(args))
        arguments = {slot: (value,) for slot, value in (*enumerate(args), *kwargs.items())} if is_copied else {}
        self._sets.check(function, arguments, self.pickles_arguments)

    def with_cache(self, options: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the options of a call, with `cache` if the cluster caches all steps."""
        return {"cache": True, **options} if self.caches and not options.get("always_run") else options

    def _add_call(self, future: CallFuture, step: Step, context: CallerContext | None, *, waits: bool) -> None:
        self.loop.check_not_here("submit()")
        aio, context = self.aio, context or CallerContext()
        is_plain = not step.kwargs and are_plain(step.args) and Ref not in map(type, step.args)
        refs = () if is_plain and not step.after else references(step)
        if not is_plain:
            check_arguments((_without_runs(step) if refs else step,))
        if refs and any(ref.run is None for ref in refs):
            validate(Workflow((step,)))  # It names the reference.
        step, kept = self._by_name(step) if waits else (step, None)
        if objects := self._prepare((step,), uses_earlier=bool(refs), doing="submit()", context=context):
            step, kept, is_plain = with_sent_functions(_unchecked_plan(step), objects).workflow.steps[0], None, False
        if context.depends_on_libraries:
            aio.check_assigned(context, (step,))
        has_own_locks = not is_plain and self._claim_locks(*step.args, *step.kwargs.values())
        while True:
            run = self._run_for_calls()
            own = step
            needed: tuple[SubmittedStep, ...] = ()
            if refs:
                inputs = {(ref.run, ref.step): run.input_for(self.row_of(ref)) for ref in refs}
                if None in inputs.values():
                    continue  # The run has just ended.
                own = with_plain_waits(with_references(step, partial(_local, inputs)), {})
                needed = tuple(dict.fromkeys(filter(None, inputs.values())))
            row = SubmittedStep(run, run.name_of_call(step.name), own, needed)
            arguments = own.args, own.kwargs
            if not is_plain and not aio._share_values and (waits or not aio._session.sends_bytes):
                arguments = copied_arguments(own.args, own.kwargs, SubmittedMemo())
            row.arguments, row.context = Payload(arguments), context
            row.has_own_locks = has_own_locks
            if not is_plain:
                self._capture((own,), (row.arguments,))
                if aio._session.sends_bytes and not waits:
                    row.arguments = row.arguments.snapshot()
            if kept is not None:
                row.late = partial(self._as_submitted, kept, arguments)
            future.follow(row)
            if run.add_row(row):
                return

    def _claim_locks(self, *arguments: Any) -> bool:
        """Note the locks inside the arguments of a call, and return `Call.has_own_locks`."""
        return self.pickles_arguments() and have_locks(arguments) and self._lock_owners.claim(arguments, object())

    def _call_ended(self, future: CallFuture) -> None:
        self.note_outcome(future)
        if not future.after_callbacks(partial(self.calls.discard, future)):
            self.calls.discard(future)

    def note_outcome(self, future: CallFuture) -> None:
        """Remember what `shutdown` must print and fetch. May be called repeatedly."""
        if future.output:
            self.outputs.append(future.output)
        if future.is_unfetched:
            future.cluster = self.cluster()
            self.unfetched.add(future)

    def _fail(self, future: CallFuture, name: str, error: Exception) -> None:
        """End a call that could not be submitted. An open run shows it as a failed step."""
        future.row = None
        if (run := self.open_run()) is not None:
            with suppress(MpregError):
                future.row = run.add_failed(Step(name or "call", name or "call"), error)
        future.end(error)

    def offered(self, function: str | Callable[..., Any], *, waits: bool = False) -> str | Callable[..., Any]:
        """Return the name of a function if the nodes have it. See LocalFunctions."""
        functions = self.aio._functions
        return function if functions is None or isinstance(function, str) else functions.offered(function, waits=waits)

    def _by_name(self, step: Step) -> tuple[Step, Callable[..., Any] | None]:
        """Return a step without the function that it sends, and that function, if the nodes have the same one.

        Its variables may be large. It is only sent if the nodes receive another version until the call starts.
        """
        functions = self.aio._functions
        if step.function != SENT_FUNCTION or functions is None or self.aio._session.sends_bytes:
            return step, None
        name = functions.name_of_kept(step.args[0])
        return (step, None) if name is None else (replace(step, function=name, args=step.args[1:]), step.args[0])

    def _as_submitted(
        self, kept: Callable[..., Any], arguments: tuple[tuple[Any, ...], dict[str, Any]]
    ) -> tuple[FunctionName, Payload] | None:
        """See `NewSteps.late`."""
        assert self.aio._functions is not None
        if self.aio._functions.name_of_kept(kept) is not None:
            return None
        return SENT_FUNCTION, Payload(((kept, *arguments[0]), arguments[1]))

    def row_of(self, ref: Ref) -> SubmittedStep:
        """Return the row that a reference to a future or to a step of an earlier run refers to."""
        if isinstance(ref.run, SubmittedStep):
            return ref.run
        run, name, key = place_on_nodes(ref.run, ref.step)
        if not self.aio.has_run(run):
            raise WorkflowError(OTHER_CLUSTER)
        # It refers to `ref.run`, which keeps the result of a single call.
        row = SubmittedStep(run, name, Step(ref.step, EARLIER_RESULT, (ref.run,)))
        row.key, row.ended = key, True
        return row

    # --- workflows ---

    def add_plan(
        self,
        run: RowRun,
        plan: Plan,
        context: CallerContext,
        doing: str,
        *,
        needed: Collection[int] = (),
        listen: Callable[[Placed], Callable[[int], object]] | None = None,
        waits: bool = False,
        keeps_names: bool = False,
        batch_size: int = 0,
        n_jobs: int = 0,
        loop: OfLoop | None = None,
    ) -> Placed | None:
        """Add the steps of a workflow to a run. Return None if it accepts no more. A `flush` must follow.

        Args:
            plan: Its steps can refer to rows that the run has, as to steps of earlier runs.
            needed: See NewSteps, but positions.
            listen: Returns the function that is called with the key of each step when it has ended.
            waits: Whether the caller does not modify the arguments until the steps have ended.
            keeps_names: Whether steps that represent results of other runs are added under their own names.
            batch_size, n_jobs, loop: See NewSteps.
        """
        self.loop.check_not_here(doing, waits=waits)
        check_arguments(plan.workflow.steps)
        objects = self._prepare(plan.workflow.steps, uses_earlier=bool(plan.earlier), doing=doing, context=context)
        if context.depends_on_libraries:
            self.aio.check_assigned(context, with_sent_functions(plan, objects).workflow.steps)
        note_functions(run, plan.workflow.steps)
        inputs = {
            name: self.row_of(Ref(there, run=source))
            for name, (source, there) in plan.earlier.items()
            if plan.workflow.steps[plan.keys[name]].function == EARLIER_RESULT and (source is run or not keeps_names)
        }
        groups = named_groups(plan.workflow, run.owner.function)
        names = run.queue.reserve(
            [*(name for name in plan.keys if name not in inputs), *(each.name for each in groups)]
        )
        rows: dict[StepName, SubmittedStep] = {}
        for name, source in inputs.items():
            if (row := run.input_for(source)) is None:
                return None
            rows[name], names[name] = row, row.name
        earlier = {name: source for name, source in plan.earlier.items() if name not in rows}
        plan, results = with_saved_results(replace(plan, earlier=earlier))
        reused, sources = self.aio.earlier_steps(plan)
        workflow = _renamed(replace(plan.workflow, groups=groups), names)
        positions = [position for position, name in enumerate(plan.keys) if name not in rows]
        steps = [workflow.steps[position] for position in positions] if rows else workflow.steps
        sent = (
            with_sent_functions(replace(plan, workflow=Workflow(steps)), objects).workflow.steps if objects else steps
        )
        if self._passes_originals(loop):
            arguments, shared = _with_originals(sent, run.queue.unique)
        else:
            memo = None if waits or self.aio._share_values else SubmittedMemo()
            arguments, shared = shared_arguments(sent, memo, run.queue.unique, self.aio._may_share)
        if loop is not None and sent[-1].function == SENT_FUNCTION and type(function := arguments[-1][0][0]) is Ref:
            loop = replace(loop, function=function.step)
        payloads = tuple(map(Payload, arguments))
        self._capture(sent, (*payloads, *[each.value for each in shared]))

        def new_steps(keys: Sequence[int], first: int) -> NewSteps:
            return NewSteps(
                tuple([replace(step, args=(), kwargs={}) for step in sent]),
                tuple([tuple({keys[need]: None for need in plan.needs[position]}) for position in positions]),
                payloads,
                tuple(map(shape_of, sent)),
                tuple([replace(each, steps=tuple([first + step for step in each.steps])) for each in shared]),
                tuple([keys[at] for at in plan.wanted if keys[at] >= first]),
                tuple([keys[position] for position in needed]),
                earlier={source: {names[here]: there for here, there in of.items()} for source, of in reused.items()},
                results={names[here]: result for here, result in results.items()},
                fresh=tuple([names[name] for name in plan.fresh if name in names]),
                together=True,
                batch_size=batch_size,
                n_jobs=n_jobs,
                loop=loop,
                cache_keys={names[name]: key for name, key in plan.cache_keys.items()},
            )

        @uninterrupted
        def add() -> Placed | None:
            with run.queue.lock:
                run.queue.number()
                first = len(run.table)
                own = range(first, first + len(steps))
                keys: Sequence[int] = own
                if rows:
                    new_keys = iter(own)
                    keys = [rows[name].key if name in rows else next(new_keys) for name in plan.keys]
                placed = Placed(keys, own)
                held = (*sources, *rows.values())
                if not run.queue.add_steps(steps, new_steps(keys, first), workflow.groups, context, held):
                    return None
                if plan.workflow.keep == "returned":
                    run.queue.keep_no_results(sorted({*own} - {keys[position] for position in plan.wanted}))
                if listen is not None:
                    run.queue.listen_to_new(own, listen(placed))
                return placed

        return add()

    # --- loops ---

    def pickles_arguments(self) -> bool:
        """Whether the nodes are in other processes."""
        functions = self.aio._functions
        session = self.aio._session
        if functions is None:
            return session.sends_bytes
        return functions.by_code or (session.is_connected and session.sends_bytes)

    def _passes_originals(self, loop: OfLoop | None) -> bool:
        """Whether the calls of a loop receive the objects of the caller themselves."""
        return loop is not None and loop.shares_values and not self.pickles_arguments()

    def pack_items(
        self, step: Step, calls: FlatArguments | TableBlocks, loop: OfLoop | None = None
    ) -> PackedItems | None:
        """Pack the arguments of the calls of a loop as they are now. None: each call needs a row of its own.

        Args:
            step: What the calls have in common. Its only own argument is a function that is sent.
        """
        self.loop.check_not_here("map()")
        self._prepare((step,), uses_earlier=False, doing="map()")
        peer = self.aio._session.peer
        if self.aio._share_values or (peer is not None and peer.text):
            return None
        is_pickled = self.pickles_arguments()

        @cache
        def send_classes() -> tuple[Any, ...]:
            found = only_references(calls.source if isinstance(calls, TableBlocks) else calls.values)
            # Their code stands in for the items, which `_prepare` would search up to four times.
            code = (*found.references, *map(sys.modules.get, found.libraries))
            self._prepare((replace(step, args=(*step.args, code)),), uses_earlier=False, doing="map()")
            return found.references

        def prepare(items: list[tuple[Any, ...]]) -> tuple[Any, ...] | None:
            if self.needs_rows is not None and self.needs_rows({type(value) for item in items for value in item}):
                return None
            return send_classes()

        packer = ItemPacker(prepare, is_pickled=is_pickled, is_cached=bool(step.cache))
        if isinstance(calls, TableBlocks):
            send_classes()
            blocks = blocks_of_parts(calls, is_pickled=is_pickled)
        elif self._passes_originals(loop) and not are_constants(calls.values):
            send_classes()
            blocks = blocks_of_originals(calls)
        else:
            blocks = blocks_of(calls, packer)
        if blocks is None:
            return None
        try:
            return PackedItems(blocks, packer.repeated(may_share=not self.aio._session.sends_bytes))
        except CannotTravelError:  # Adding a row names the argument.
            return None

    def add_items(
        self,
        run: RowRun,
        items: Items,
        context: CallerContext,
        batch_size: int,
        n_jobs: int = 0,
        loop: OfLoop | None = None,
    ) -> range | None:
        """Add a step for each item. See `StepQueue.add_items`."""
        step = items.step
        objects = self._prepare((step,), uses_earlier=False, doing="map()")
        sent = with_sent_functions(_unchecked_plan(step), objects).workflow.steps[0] if objects else step
        if context.depends_on_libraries:
            self.aio.check_assigned(context, chain([sent], map(items.step_at, [0])))
        # As the argument of two steps, the function is sent only once.
        if self._passes_originals(loop):
            shared = _with_originals((sent, sent), run.queue.unique)[1]
        else:
            shared = shared_arguments((sent, sent), SubmittedMemo(), run.queue.unique, self._may_share_function)[1]
        if len(shared) != len(sent.args):
            return None
        self._capture((sent,), [argument.value for argument in shared])
        if loop is not None:
            loop = replace(
                loop, function=shared[0].name if shared else None, are_items=True, has_retries=step.retries > 0
            )
            if items.repeated is not None:
                name = run.queue.unique("*repeated")
                shared += (SharedArgument(name, items.repeated, ()),)
                loop = replace(loop, repeated=name)
        new = NewSteps(
            steps=(replace(sent, args=()),),
            needs=((),),
            arguments=(NO_ARGUMENTS,),
            shapes=((len(sent.args) + items.width, ()),),
            shared=shared,
            together=True,
            each=Each(items.names.line, items.names.positions.start, tuple(items.blocks.blocks), items.stays_whole),
            batch_size=batch_size,
            n_jobs=n_jobs,
            loop=loop,
        )
        return uninterrupted(run.queue.add_items)(items, new, context)

    def _may_share_function(self, function: Payload) -> bool:
        """Whether a large function of items should move to shared memory. Those of joblib only refer to arrays."""
        refers = any(is_handle_class(type(value)) for value in contents_of(function.value()))
        return not refers and self.aio._may_share(function)

    # --- for both ---

    def _prepare(
        self, steps: Sequence[Step], *, uses_earlier: bool, doing: str, context: CallerContext | None = None
    ) -> Mapping[FunctionName, Callable[..., Any]]:
        """Connect, and send the functions of the steps if necessary. Return those that must be sent with the steps."""
        aio = self.aio
        if self.loop.alive and aio._session.is_connected:
            aio.check_room()
            if (objects := aio._objects_now(steps, context, uses_earlier=uses_earlier)) is not None:
                return objects
        return self.call(aio.connect_for(Workflow(steps), None, uses_earlier=uses_earlier, context=context), doing)

    def _capture(self, steps: Sequence[Step], payloads: Sequence[Payload]) -> None:
        """Pickle arguments now if they will be pickled at all. The caller can then modify them."""
        aio = self.aio
        if aio._session.sends_bytes:
            try:
                for payload in payloads:
                    payload.pack()
            except CannotTravelError as error:
                check_arguments(steps, check_wholly)  # Otherwise, the cause is in a function that is sent.
                text = str(error).replace("value[0][0]", "the function", 1)
                raise UnserialisableArgumentError(f"{text}. Create such objects inside the function") from None
        elif aio._functions is not None and not have_plain_arguments(steps):
            aio._functions.capture(payloads)

    def members(self) -> tuple[Member, ...]:
        """Return the nodes of the cluster."""
        return self.call(self.aio.members(), "members()")

    def check_open(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        """Close a coroutine and raise ConnectionLostError if the client was closed."""
        if self.owns_loop and not self.loop.alive:
            coroutine.close()
            raise ConnectionLostError("the client was closed. Create another one: Client(url, token=...)")

    def call(self, coroutine: Coroutine[Any, Any, T], doing: str) -> T:
        """Run a coroutine on the loop of the client, and return its result."""
        self.check_open(coroutine)
        return self.loop.call(coroutine, doing=doing)


def with_futures_as_references(step: Step) -> Step:
    """Replace the futures in the arguments of a step by references whose run is the row of the future.

    Raises:
        Exception: The exception of a call that could not be submitted.
    """
    return with_references(step, _reference, CallFuture)


def _reference(future: CallFuture) -> Any:
    row = future.row
    return future.result() if row is None else Ref(row.step.name, run=row)


def with_keys(options: Mapping[str, Any], function: str | Callable[..., Any]) -> dict[str, Any]:
    """Return options whose limit and rate have keys. A function can be sent, or be on the nodes under another name."""
    name = function if isinstance(function, str) else name_of(function)
    keys = {f"{main}_key": options.get(f"{main}_key") or name for main in ("limit", "rate") if options.get(main)}
    return {**options, **keys}


def _with_originals(
    steps: Sequence[Step], unique: Callable[[str], StepName]
) -> tuple[list[tuple[Any, Any]], tuple[SharedArgument, ...]]:
    """Same as `shared_arguments`, without copies and without shared memory."""
    arguments, shared = shared_arguments(steps, None, unique, lambda _: False)
    return arguments, tuple([replace(argument, value=Original(argument.value.value())) for argument in shared])


def _unchecked_plan(step: Step) -> Plan:
    """Return the plan of one step, without a look at its references."""
    return Plan(Workflow((step,)), {step.name: 0}, ((),), ((),), (0,), (step.name,))


def _without_runs(step: Step) -> Step:
    return with_references(step, lambda ref: Ref(ref.step))


def _local(inputs: Mapping[tuple[Any, StepName], Any], ref: Ref) -> Ref:
    return Ref(inputs[ref.run, ref.step].name, ref.path, ref.otherwise)


def _renamed(workflow: Workflow, names: Mapping[StepName, StepName]) -> Workflow:
    if list(names) == list(names.values()):
        return workflow
    rename = partial(with_references, resolve=lambda ref: replace(ref, step=names[ref.step]), plain={})
    steps = [rename(replace(step, name=names[step.name])) for step in workflow.steps]
    groups = [Group(names[g.name], [names[step] for step in g.steps], g.parameters) for g in workflow.groups]
    return Workflow(steps, None, groups)
