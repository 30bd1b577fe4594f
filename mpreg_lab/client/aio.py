"""AsyncClient: the asyncio client of a cluster."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from types import MappingProxyType
from typing import Any, Protocol, Self
from weakref import WeakSet

import msgspec

from mpreg_lab import runtime
from mpreg_lab.engine.calling.workers import WorkerThreads
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.caller_context import CallerContext, contexts
from mpreg_lab.errors import (
    ConnectError,
    ConnectionLostError,
    MpregError,
    OverloadedError,
    ProtocolError,
    RunCancelledError,
    RunTimeoutError,
    WorkflowError,
)
from mpreg_lab.protocol.messages import (
    ClearCache,
    Describe,
    Described,
    Fetch,
    Fetched,
    ListVersions,
    LocalRun,
    Meet,
    Member,
    RemoteResult,
    Submit,
    VersionsListed,
)
from mpreg_lab.protocol.mpreg import RPCCommand, workflow_of
from mpreg_lab.support.loop_thread import spawn_on
from mpreg_lab.support.public import public_dir
from mpreg_lab.support.remarks import doubts_of_submission
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.single_call import SingleCall
from mpreg_lab.transport.tls import TlsLike
from mpreg_lab.types import FunctionName, NodeName, RunId, Secret, StepName
from mpreg_lab.values.copies.copying import SubmittedMemo, copied_arguments
from mpreg_lab.values.items import payload_of
from mpreg_lab.values.packing.module_state import Place
from mpreg_lab.values.payload import CannotTravelError, Payload
from mpreg_lab.workflow.model import Keep, Step, Workflow, references
from mpreg_lab.workflow.plan import Plan, shape_of, validate, with_sent_functions
from mpreg_lab.workflow.ranges import RangeValues
from mpreg_lab.workflow.scheduling.rows import NO_STEPS
from mpreg_lab.workflow.steps.notices import NoticeKind, as_notices
from mpreg_lab.workflow.steps.step_options import VALUES

from .addresses import Addresses
from .arguments import argument_payloads, check_arguments, check_wholly, have_plain_arguments, keeping
from .blocking import wait_async
from .captured import note_sent, sent_before, thread_limits
from .history import Runs
from .library_check import LibraryCheck
from .module_check import ModuleCheck
from .placement import Placements
from .reconnection import FIRST_PAUSE_S, Dialer, pauses
from .runs.rows import RowRun
from .runs.run import Run, in_coroutine, note_functions
from .sent_call import SentCall
from .session import OVERDUE_S, Session, call_soon
from .shares import Processors

MAX_RUNS = 50_000
"""Runs of a client that may be in progress at once. Each needs some kilobytes in the client and on its entry node."""
MAX_UNSENT_BYTES = 2 << 30
"""New runs are refused when this much data waits to be sent. It is twice the largest frame, and half of the amount at
which the connection is closed."""

OTHER_CLUSTER = "the workflow refers to a result of a run on another cluster. Pass its value: run['step']"

Results = Mapping[StepName, Payload | None]

_ACCEPTED_S = 5.0
"""How long a rerun waits for the entry node to accept it. Afterwards, it counts as accepted."""


class AsyncClient:
    """A connection to one node of a cluster, through which workflows run on all nodes.

    Use it on a single event loop: `async with AsyncClient(url, token=...) as client:`.

    Args:
        url: The address of the node: `ws://host:port`, or `wss://host:port` for an encrypted connection.
        token: The token of the cluster. None: for a cluster of the same user on this machine, the client finds the
            token by the address. Other clusters accept clients without a token only if they allow guests.
        tls: The trusted certificate authorities: `Tls(ca="ca.pem")` or an ssl.SSLContext. None: those of the system.
    """

    __dir__ = public_dir

    def __init__(self, url: str, *, token: str | None = None, tls: TlsLike | None = None) -> None:
        self.url = url
        self.runs = Runs()
        """The last runs of this client, newest last. Single calls are not included."""
        self._address = Addresses(url, None if token is None else Secret(token), tls)
        self._session = Session(self._address, on_addresses=self._address.note)
        self._share_values = False
        self._functions: LocalFunctions | None = None
        self._processors: Processors | None = None
        """None: the nodes are no processes that this program has started."""
        self._sent_libraries: set[str] = set()
        self._libraries = LibraryCheck(partial(getattr, self._address, "nodes"))
        self._modules = ModuleCheck(self._libraries.nodes)
        self._placements = Placements()
        self._bare_context: CallerContext | None = None
        self._call_directly: Callable[[Step, bool], SingleCall | None] | None = None
        """Makes a call of an MPREG server, given whether its caller waits. It returns None for any other call."""

    @classmethod
    def over(
        cls,
        connection: Connection,
        dialer: Dialer | None = None,
        *,
        share_values: bool = False,
        workers: WorkerThreads | None = None,
        functions: LocalFunctions | None = None,
    ) -> AsyncClient:
        """Return a client that uses an open connection. Must be called on the event loop of the connection.

        Args:
            dialer: Opens further connections after this one has ended. None: the client does not reconnect.
            share_values: Whether arguments and results are passed as they are, instead of copied.
            workers: The threads of the node, if it is in this process.
            functions: The functions of the cluster, which are refreshed before each submission, including reruns.
        """
        client = cls("")
        client._share_values = share_values
        client._functions = functions
        if functions is not None:
            functions.clients.add(client)
            if functions.by_code and not functions.is_remote:
                client._processors = Processors()
        client._session = Session(dialer or client._address, workers)
        client._session.take(connection)
        return client

    async def connect(self) -> Self:
        """Connect, unless the client is connected. Optional, as all other methods connect when necessary.

        Raises:
            ConnectError: If the node does not answer, or the token is wrong.
        """
        await self._session.connect()
        return self

    async def run(
        self, workflow: Workflow, *, timeout: float | None = None, check: bool = True, keep: Keep | None = None
    ) -> Run:
        """Run a workflow and wait until it has ended.

        Args:
            timeout: Seconds after which the run is cancelled. None: no limit.
            check: Whether to raise an exception if the run fails. If not, see `run.exception`.
            keep: Replaces `Workflow.keep`. "returned" discards intermediate results.

        Raises:
            WorkflowError: If the workflow is invalid. Nothing was sent.
            RoutingError: If no node can run one of the steps. No step was started.
            Exception: With `check`, the exception of the step that failed, or a RunFailedError if several failed.
        """
        with program:
            run = await self.submit(workflow, timeout=timeout, keep=keep)
            return await (run if check else run.ended())

    async def submit(self, workflow: Workflow, *, timeout: float | None = None, keep: Keep | None = None) -> Run:
        """Start a workflow and return its run without waiting for it.

        Raises:
            WorkflowError: If the workflow is invalid.
            OverloadedError: If 50,000 runs of this client are in progress, or more than 2 GiB wait to be sent.
        """
        return await self.begin(keeping(workflow, keep), timeout, [])

    async def begin(
        self,
        workflow: Workflow,
        timeout: float | None,
        started: list[Run],
        context: CallerContext | None = None,
        *,
        waits: bool = False,
        listed: bool = True,
        lazy: bool = False,
    ) -> Run:
        """Same as `submit`, with options for blocking callers and single calls.

        Args:
            started: Receives the run before it is sent.
            context: The settings for the steps. None: those of the current task.
            waits: Whether the caller blocks until the run ends. The arguments are not copied then, as the caller cannot
                modify them in the meantime.
            listed: Whether to add the run to `runs`.
            lazy: Whether large results stay on their nodes until they are requested.
        """
        context = context or CallerContext()
        plan = validate(workflow)
        check_arguments(plan.workflow.steps)
        check_timeout(timeout)
        objects = await self.connect_for(workflow, timeout, uses_earlier=bool(plan.earlier), context=context)
        return self.start(
            plan, started, context, timeout=timeout, waits=waits, listed=listed, lazy=lazy, objects=objects
        )

    def begin_now(
        self,
        workflow: Workflow,
        timeout: float | None,
        started: list[Run],
        context: CallerContext | None = None,
        *,
        waits: bool = False,
        listed: bool = True,
        lazy: bool = False,
    ) -> bool:
        """Same as `begin`, on any thread. Return False if that is not possible, and `begin` must be used.

        This is possible if `Session.accepts_runs`, if the nodes have the current functions, and without a timeout.
        """
        if timeout is not None or not self._session.accepts_runs:
            return False
        plan = validate(workflow)
        check_arguments(plan.workflow.steps)
        objects = self._objects_now(plan.workflow.steps, context, waits=waits or workflow.cell is not None)
        if objects is None:
            return False
        earlier = len(started)
        try:
            self.start(plan, started, context, soon=True, waits=waits, listed=listed, lazy=lazy, objects=objects)
        except ConnectionLostError, CannotTravelError:
            # `begin` handles both: it connects to another node, or names the argument that cannot be pickled.
            del started[earlier:]
            return False
        return True

    def _objects_now(
        self, steps: Sequence[Step], context: CallerContext | None, *, uses_earlier: bool = False, waits: bool = True
    ) -> Mapping[FunctionName, Callable[..., Any]] | None:
        """Return what `connect_for` would, if the client is connected. None: that must be called. For any thread.

        Args:
            waits: Whether the caller can wait for the versions of libraries. If not, it may modify the arguments as
                soon as it yields, so they are compared beside the steps.
        """
        if (objects := sent_before(context, steps)) is not None:
            return objects
        if self._functions is not None and not self._functions.is_current(steps, uses_earlier=uses_earlier):
            return None
        if not self._modules.is_current(steps):
            return None
        if not self._libraries.is_current(steps):
            if waits:
                return None
            call_soon(self._session.loop, self._libraries.start, self._versions_on, user_line())
        note_sent(context, steps, {})
        return {}

    def call_now(
        self, step: Step, *, waits: bool, started: list[SingleCall] | None = None, context: CallerContext | None = None
    ) -> SingleCall | None:
        """Call a function without a run, on any thread. Return None if that is not possible: see `begin_now`.

        Args:
            waits, context: See `begin`.
            started: Receives the call before it starts, so that an interrupt of this method can cancel it.
        """
        started = [] if started is None else started
        peer = self._session.peer
        is_over_socket = self._session.accepts_runs and self._session.sends_bytes
        if peer is None or not (is_over_socket or self._session.is_direct) or references(step):
            return None
        check_arguments((step,))
        objects = self._objects_now((step,), context, waits=waits)
        if objects is None or objects:
            return None
        self.check_room()
        if self._call_directly is not None and (direct := self._call_directly(step, waits)) is not None:
            started.append(direct)
            return direct
        context = context or CallerContext()
        if is_over_socket:
            return self._send_call(step, started, context, waits=waits, is_trusted=peer.connection.trusted)
        if not (waits or self._share_values):
            args, kwargs = copied_arguments(step.args, step.kwargs)
            step = Step(step.name, step.function, args, kwargs)
        call = SingleCall(self._session.next_id(), step, partial(call_soon, self._session.loop, self._session.cancel))
        call.on_end(partial(contexts.pop, call.id, None))
        contexts[call.id] = context
        if context.depends_on_libraries:
            self.check_assigned(context, (step,))
        started.append(call)
        self._session.start_call(call)
        return call

    def _send_call(
        self, step: Step, started: list[SingleCall], context: CallerContext, *, waits: bool, is_trusted: bool
    ) -> SentCall | None:
        memo = None if waits else SubmittedMemo()  # A pickle only refers to the memory of an array.
        (arguments,), shared = argument_payloads((step,), memo, StepName, self._may_share, are_pickled=True)
        if shared:
            return None
        try:
            arguments.pack()
        except CannotTravelError:
            return None  # A run names the argument.
        if context.depends_on_libraries:
            self.check_assigned(context, (step,))
        elif context.is_bare:  # With thousands of calls in progress, the garbage collector visits each context.
            context = self._bare_context = self._bare_context or context
        call = SentCall(step, arguments, context.to_send if is_trusted else "", self._new_run, self._cancel)
        contexts[call.id] = context
        started.append(call)
        self._session.send_call(call)
        return call

    def _new_run(self, run_id: RunId, plan: Plan, timeout: float | None = None) -> Run:
        run = Run(run_id, plan, RunOwner(self), timeout=timeout)
        run.copies_results = not self._share_values
        run.can_define = self._functions is not None
        return run

    def _cancel(self, run_id: RunId) -> None:
        call_soon(self._session.loop, self._session.cancel, run_id)

    def check_assigned(self, context: CallerContext, steps: Iterable[Step]) -> None:
        """Send other machines only the attributes of libraries that work has used there. Warn of missing ones."""
        functions = self._functions
        is_remote = self._session.sends_bytes if functions is None else functions.is_remote
        is_copied = is_remote or (functions is not None and functions.by_code)
        sent = self._sent_libraries if is_remote else None
        context.fit_to(steps, lambda name: functions and functions.latest(name), sent, is_copied=is_copied)

    def _may_share(self, argument: Payload) -> bool:
        """Whether a large argument should move to shared memory. Within a process, tables need no copy anyway."""
        stays = self._functions is not None and not self._functions.by_code
        return not (self._share_values or self._session.sends_bytes or (stays and argument.copies_lazily))

    def has_run(self, run: Run) -> bool:
        """Whether this client has started the run."""
        return self._session.releases.has_run(run._on_nodes)

    def uses(self, function: FunctionName) -> bool:
        """Whether an active run or call of this client uses a function. Can be called on any thread."""
        return self._session.uses(function)

    def has_id(self, run_id: RunId) -> bool:
        """Whether this client has started a run with this id."""
        return self._session.has_id(run_id)

    async def call(self, function: str, /, *args: Any, **kwargs: Any) -> Any:
        """Call a function on any node that has it, and return its result. Its output is printed here.

        All keyword arguments go to the function. For resources or a timeout, write `options(...).call(...)`.

        Raises:
            RoutingError: If no node has the function.
            Exception: The exception that the function raised.
        """
        return await self._call(Step(StepName(function), FunctionName(function), args, kwargs))

    async def _call(self, step: Step, *, needs_run: bool = False) -> Any:
        if self._session.sends_bytes and not needs_run and (call := self.call_now(step, waits=True)) is not None:
            await wait_async(call, call.on_end)
            if call.answer is not None:
                return result_in_coroutine(call)
        run = await self.begin(Workflow((step,)), None, [], waits=True, listed=False)
        return await result_of_call(run)

    def options(self, **options: Any) -> AsyncCallOptions:
        """Return a caller whose calls have options: `await client.options(resources="gpu", timeout=5).call("f", 1)`.

        It takes the options of a step. See docs/reference/options.md.

        Raises:
            TypeError: If a step has no such option.
            InvalidStepError: If a value is invalid.
        """
        for name in options:
            if name not in VALUES:
                hint = "Write resources= instead" if name == "locs" else f"Its options: {', '.join(VALUES)}"
                raise TypeError(f"a call of an AsyncClient has no option {name!r}. {hint}")
        Step("options()", "function", **options)  # It checks the values.
        return AsyncCallOptions(self, options)

    async def request(self, commands: Iterable[RPCCommand], timeout: float | None = None) -> dict[str, Any]:
        """Run commands in the format of MPREG, and return the results of the last ones by name.

        Args:
            commands: An argument that is the name of another command is replaced by the result of that command.
            timeout: Seconds after which the run is cancelled. None: no limit.

        Raises:
            WorkflowError: If the commands are invalid. Nothing was sent.
            RoutingError: If no node can run one of the commands. No function was called.
            RunTimeoutError: If the commands exceed the timeout.
            Exception: The exception of the command that failed, or a RunFailedError if several failed.
        """
        return (await self.run(workflow_of(commands), timeout=timeout)).results

    async def members(self) -> tuple[Member, ...]:
        """Return the nodes of the cluster, with their resources and functions. Waits for a link that is down."""
        return (await self._described(waits=True)).members

    async def describe(self) -> Described:
        """Return the cluster as known to the connected node."""
        return await self._described(waits=False)

    async def _described(self, *, waits: bool) -> Described:
        reply = await self._session.request(Describe, waits=waits)
        if not isinstance(reply, Described):
            raise ProtocolError(f"expected a description of the cluster, not {type(reply).__name__}")
        return reply

    async def look(self, member: Member) -> Connection:
        """Open a separate connection to a node of the cluster, to watch its status.

        Raises:
            ConnectError: If the node does not answer or has no address.
        """
        if not member.url:
            raise ConnectError(f"node {member.name!r} has no address")
        return await self._address.connect(member)

    async def meet(self, url: str) -> None:
        """Connect the cluster with the MPREG server at this address.

        Raises:
            ConnectError: If the server does not answer.
            ClusterError: If the server belongs to another cluster.
        """
        peer = await self._session.connect()
        await peer.request(Meet(peer.next_u(), url))

    async def clear_cache(self) -> None:
        """Delete the results that nodes store for steps with `cache`."""
        await self._session.wait_for_link()
        peer = await self._session.connect()
        await peer.request(ClearCache(peer.next_u()))

    async def close(self) -> None:
        """Close the connection. The node cancels runs that are in progress. May be called repeatedly."""
        await self._session.close()

    async def leave(self) -> None:
        """Give up the connected node, which has ended. Its runs are lost; the next method call uses another node."""
        await self._session.close("the node that coordinated the run has ended")

    async def __aenter__(self) -> Self:
        return await self.connect()

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    # --- for the blocking client and the notebook ---

    async def rerun(
        self,
        plan: Plan,
        timeout: float | None,
        results: Results = MappingProxyType({}),
        context: CallerContext | None = None,
        *,
        listed: bool = True,
        lazy: bool = False,
    ) -> Run:
        """Run a workflow again, with the results in `plan.earlier`. Must be called on the loop of the client.

        Args:
            results: Further steps that do not run, and their results. None: the result is not available.
            context, listed, lazy: See `begin`.

        Raises:
            RoutingError: If no node can run one of the steps. The run is not added to `runs`.
        """
        check_timeout(timeout)
        objects = await self.connect_for(plan.workflow, timeout, uses_earlier=bool(plan.earlier))
        run = self.start(plan, [], context, timeout=timeout, results=results, listed=False, lazy=lazy, objects=objects)
        await self.check_accepted(run)
        if listed:
            self.runs.add(run)
        return run

    async def check_accepted(self, run: Run) -> None:
        """Raise the exception of a run that has just been submitted, if the entry node has refused it."""
        try:
            while self._session.is_unsent(run.id):  # noqa: ASYNC110  # a worker thread is about to send it
                await asyncio.sleep(0.001)
            self._session.send_changes(run.id)
            # The node replies in order, so a refusal arrives before this reply.
            with contextlib.suppress(MpregError, TimeoutError):
                await asyncio.wait_for(self.describe(), _ACCEPTED_S)
        except asyncio.CancelledError:
            run.cancel()
            raise
        refused = run._refused
        if refused and not run.record.failed and not isinstance(refused, RunCancelledError | RunTimeoutError):
            raise refused

    def start(
        self,
        plan: Plan,
        started: list[Run] | None = None,
        context: CallerContext | None = None,
        *,
        soon: bool = False,
        timeout: float | None = None,
        waits: bool = False,
        listed: bool = True,
        lazy: bool = False,
        results: Results = MappingProxyType({}),
        objects: Mapping[FunctionName, Callable[..., Any]] = MappingProxyType({}),
    ) -> Run:
        """Submit a validated workflow over the open connection. Must be called on the client's loop, unless `soon`.

        Args:
            soon: Whether to submit it by `Session.submit_soon`.
            started, context, waits, listed, lazy: See `begin`. Without `started`, the run is not added to `runs`.
            results: See `rerun`.
            objects: Functions that are sent with the steps that call them.
        """
        if started is None:
            started, listed = [], False
        peer = self._session.peer
        if peer is None:  # Another thread has closed the connection.
            raise ConnectionLostError("the connection to the cluster has ended")
        self.check_room()
        run_id = RunId(runtime.token_hex(16))
        earlier, sources = self.earlier_steps(plan)
        if sources:
            plan = msgspec.structs.replace(plan, earlier={})  # Otherwise, each run would keep all runs before it.
        run = self._new_run(run_id, plan, timeout)
        run.inputs = {here: (source, there) for source, steps in earlier.items() for here, there in steps.items()}
        run.lazy = lazy
        run.sent_functions = frozenset(objects or ())
        values: dict[int, Payload | RemoteResult] = {}
        plan = with_sent_functions(plan, objects) if objects else plan
        context = context or CallerContext()
        if context.depends_on_libraries:
            self.check_assigned(context, plan.workflow.steps)
        if plan.workflow.watch is not None:  # A brief run can be in the store before its submission has returned.
            with doubts_of_submission() as doubts:
                run.record.add_notices(as_notices(NoticeKind.CODE, doubts))
        contexts[run_id] = context
        run.at_end(partial(contexts.pop, run_id, None))
        functions = self._functions
        try:
            # While the caller waits, it does not modify the arguments, so they are not copied.
            arguments, shared = argument_payloads(
                plan.workflow.steps if functions is None else functions.with_packed_models(plan.workflow),
                None if waits or self._share_values else SubmittedMemo(),
                partial(_unused_name, plan),
                self._may_share,
                are_pickled=functions is not None and functions.by_code and not functions.is_remote,
            )
            workflow, steps = plan.workflow, plan.workflow.steps
            is_call = not listed and len(steps) == 1 and workflow.cell is None  # Any number of them may follow.
            shares = (
                {} if self._processors is None or is_call else self._processors.for_plan(plan, thread_limits(context))
            )
            local = LocalRun(plan, run.record, values, shares) if peer.connection.carries_objects else None
            if local is None:
                stripped = tuple(msgspec.structs.replace(step, args=(), kwargs={}) for step in steps)
                workflow = msgspec.structs.replace(workflow, steps=stripped)
            submit = Submit(
                run_id,
                workflow,
                plan.needs,
                arguments,
                tuple(map(shape_of, steps)),
                shared,
                timeout,
                lazy=lazy,
                keep=True,
                earlier=earlier,
                results=dict(results),
                fresh=plan.fresh,
                cache_keys=plan.cache_keys,
                local=local,
                settings=context.to_send if local is None and peer.connection.trusted else "",
            )
            if not waits and self._functions is not None and not have_plain_arguments(steps):
                self._functions.capture((*submit.arguments, *[each.value for each in shared]))
            if listed:  # Before a step can modify a variable.
                note_functions(run, run.workflow.steps)
            started.append(run)
            send = self._session.submit_soon if soon else self._session.submit
            send(run, submit, sources)
        except Exception as error:
            contexts.pop(run_id, None)
            if isinstance(error, MpregError):
                check_arguments(plan.workflow.steps, check_wholly)
            raise
        if (listed or self.runs.stored is not None) and self.runs._store_for(run) is not None:
            run.produced = values
        if listed:
            self.runs.add(run)
        return run

    def earlier_steps(self, plan: Plan) -> tuple[dict[RunId, dict[StepName, StepName]], tuple[Run, ...]]:
        """Return `Submit.earlier` for a plan, and the runs that must exist until the entry node has received it.

        Raises:
            WorkflowError: If one of the runs is on another cluster.
        """
        earlier: dict[RunId, dict[StepName, StepName]] = {}
        for here, (source, there) in plan.earlier.items():
            earlier.setdefault(source.id, {})[here] = source._name_on_nodes(there)
        sources = tuple({source: None for source, _ in plan.earlier.values()})
        if not all(map(self.has_run, sources)):
            raise WorkflowError(OTHER_CLUSTER)
        return earlier, sources

    def _open(self, run: RowRun) -> bool:
        """Start a run without steps, from any thread. Return whether the entry node is in another process."""
        peer = self._session.peer
        if peer is None:
            raise ConnectionLostError("the connection to the cluster has ended")
        is_loop = run.table.has_ranges and not peer.text  # JSON has no ranges.
        values: dict[int, Payload | RemoteResult] = RangeValues(payload_of) if is_loop else {}
        local = LocalRun(NO_STEPS, run.record, values, run._shares) if peer.connection.carries_objects else None
        run.copies_results, run.lazy, run.can_define = not self._share_values, True, self._functions is not None
        if run.is_listed and self.runs._store_for(run) is not None:
            run.produced = values
        contexts[run.id] = run._contexts
        run.at_end(partial(contexts.pop, run.id, None))
        workflow = Workflow((), name=run.record.name, cell=run.record.cell, watch=run._watch)
        submit = Submit(
            run.id, workflow, (), (), timeout_s=run.timeout, keep=True, local=local, open=True, continues=run.continues
        )
        submit = msgspec.structs.replace(submit, is_loop=is_loop)
        self._session.submit_soon(run, submit, ())
        return local is None

    def check_room(self) -> None:
        """Raise OverloadedError if the client has too many runs, or too much data that waits to be sent."""
        peer = self._session.peer
        if len(self._session) >= MAX_RUNS:
            raise OverloadedError(
                f"this client has {len(self._session)} runs in progress, the maximum is {MAX_RUNS}. "
                "Wait until some have ended"
            )
        if peer is not None and peer.pending_bytes > MAX_UNSENT_BYTES:
            raise OverloadedError(
                f"{peer.pending_bytes} bytes wait to be sent by this client, the maximum is {MAX_UNSENT_BYTES}. "
                "Wait until some runs have ended"
            )

    async def connect_for(
        self, workflow: Workflow, timeout_s: float | None, *, uses_earlier: bool, context: CallerContext | None = None
    ) -> Mapping[FunctionName, Callable[..., Any]]:
        """Refresh the functions and connect. The step with the fewest retries limits the connection attempts.

        Returns:
            See `LocalFunctions.refresh`.
        """
        await _within(timeout_s, self._session.wait_for_link())
        objects = sent_before(context, workflow.steps)
        is_new = objects is None
        if objects is None:
            functions = self._functions
            objects = {} if functions is None else await functions.refresh(workflow, self, uses_earlier=uses_earlier)
        await _within(timeout_s, self._connect_patiently(workflow))
        if is_new:
            await _within(timeout_s, self._modules.compare(workflow.steps, objects, self._modules_on))
            note_sent(context, workflow.steps, objects)
        if not self._libraries.is_current(workflow.steps, objects.get):
            await self._libraries.compare(self._versions_on)
        return objects

    async def _versions_on(
        self, libraries: tuple[str, ...], nodes: tuple[NodeName, ...]
    ) -> Mapping[NodeName, Mapping[str, str]]:
        peer = self._session.peer
        if peer is None or not peer.connection.trusted:  # Without the token, no object of a library is sent.
            return {}
        reply = await peer.request(ListVersions(peer.next_u(), libraries, nodes))
        return reply.versions if isinstance(reply, VersionsListed) else {}

    async def _modules_on(
        self, nodes: tuple[NodeName, ...], modules: tuple[str, ...], places: tuple[Place, ...]
    ) -> VersionsListed:
        peer = self._session.peer
        if peer is None:
            raise ConnectionLostError("the connection to the cluster has ended")
        if not peer.connection.trusted:  # Without the token, no function is sent.
            return VersionsListed("")
        reply: VersionsListed = await peer.request(ListVersions(peer.next_u(), (), nodes, modules, places))
        return reply

    async def _connect_patiently(self, workflow: Workflow) -> None:
        tries = min(step.retries for step in workflow.steps)
        first_s = max(step.backoff_s for step in workflow.steps)
        for _, pause_s in zip(range(tries), pauses(max(first_s, FIRST_PAUSE_S)), strict=False):
            try:
                await self.connect()
                return
            except ConnectError:
                await asyncio.sleep(pause_s)
        await self.connect()


class LocalFunctions(Protocol):
    """The functions of this process, for a cluster that it has launched or is connected to."""

    clients: WeakSet[AsyncClient]
    """The clients whose steps use them."""
    by_code: bool
    """Whether the nodes run in other processes."""

    @property
    def is_remote(self) -> bool:
        """Whether a node can be on another machine."""

    def offered(self, function: Callable[..., Any], *, waits: bool) -> FunctionName | Callable[..., Any]:
        """Return the name of a function if the nodes have it now. Its code is then sent to each node only once.

        Otherwise, return the function to send with the call. This is the case for lambdas, methods, functions of
        modules and earlier versions of a function. Can be called on any thread.

        Args:
            waits: Whether the call waits for the results of others. It uses the function as it is now, even if the
                program changes it until then.
        """

    def capture(self, arguments: Iterable[Payload]) -> None:
        """Pickle arguments now if they are sent later, and can hold functions or classes that may change until then."""

    def kept_argument(self, value: Any) -> Any:
        """Return an argument for a call that waits for others. A function keeps the variables that it has now."""

    def with_packed_models(self, workflow: Workflow) -> Sequence[Step]:
        """Return the steps to send. A model among the arguments of a cell is packed once for all its executions."""

    def name_of_kept(self, function: Callable[..., Any]) -> FunctionName | None:
        """Return the name of a function that `offered` has returned for a waiting call, if the nodes still have it.

        Can be called on any thread.
        """

    def is_current(self, steps: Sequence[Step], *, uses_earlier: bool = False) -> bool:
        """Return whether the nodes have the latest version of all that these steps use. Can be called on any thread."""

    async def refresh(
        self, workflow: Workflow, client: AsyncClient, *, uses_earlier: bool
    ) -> Mapping[FunctionName, Callable[..., Any]]:
        """Send the functions of a workflow to the nodes if necessary. Return those to send with the steps instead.

        Args:
            uses_earlier: Whether the workflow uses results of earlier runs.
        """

    def latest(self, name: FunctionName) -> Callable[..., Any] | None:
        """Return the latest version of a function. None if there is no such function. Can be called on any thread."""


class RunOwner:
    """The methods of the client that a run calls, from any thread. Implements Owner."""

    def __init__(self, client: AsyncClient) -> None:
        self._client, self._session, self._loop = client, client._session, client._session.loop

    def cancel(self, run: RunId) -> None:
        call_soon(self._loop, self._session.cancel, run)

    def call_soon(self, function: Callable[[], object]) -> None:
        call_soon(self._loop, function)

    def has_run(self, run: Run) -> bool:
        return self._client.has_run(run)

    @property
    def has_lasting_cache(self) -> bool:
        """Whether cached results remain when this process ends: in a store, or on nodes that it has not started."""
        return self._client.runs.stored is not None or self._client._functions is None or bool(self._client.url)

    @property
    def has_default_store(self) -> bool:
        """Whether they remain in the default store, unless they are replies from the network."""
        return self._client.runs._default is not None

    def open(self, run: RowRun) -> bool:
        return self._client._open(run)

    def send_changes(self, run: RowRun, delay_s: float = 0.0) -> None:
        self._session.send_changes_soon(run.id, delay_s)

    def fetch(self, run: RunId, step: StepName, rows: tuple[int, int, str] | None = None) -> Future[Payload]:
        if self._loop.is_closed():
            raise ConnectionLostError(f"the result of {step!r} was not fetched before the cluster was stopped")
        return asyncio.run_coroutine_threadsafe(_fetch(self._session, run, step, rows), self._loop)

    def fetch_small(self, run: RunId, steps: Sequence[StepName]) -> dict[StepName, Payload]:
        if self._loop.is_closed():
            return {}
        first, also = steps[0], tuple(steps[1:])
        request = _request_result(self._session, Fetch("", run, first, also=also))
        reply = asyncio.run_coroutine_threadsafe(request, self._loop).result()
        return {first: reply.value, **reply.also}

    def function(self, name: FunctionName) -> Callable[..., Any] | None:
        functions = self._client._functions
        return None if functions is None else functions.latest(name)

    def rerun(self, plan: Plan, timeout: float | None) -> Future[Run]:
        return self._start(plan, timeout, listed=True)

    def look_up(self, plan: Plan, timeout: float | None) -> Future[Run]:
        return self._start(plan, timeout, listed=False)

    def _start(self, plan: Plan, timeout: float | None, *, listed: bool) -> Future[Run]:
        plan, results = with_saved_results(plan)
        if self._loop.is_closed():
            raise ConnectionLostError("the cluster was stopped. Run the workflow on another one: run(run.workflow)")
        starting = self._client.rerun(plan, timeout, results, CallerContext(), listed=listed)
        return spawn_on(self._loop, starting, undo=Run.cancel)

    @property
    def here(self) -> bool:
        with contextlib.suppress(RuntimeError):
            return asyncio.get_running_loop() is self._loop
        return False


async def _within(timeout_s: float | None, connecting: Awaitable[None]) -> None:
    """Wait for a connection, but not much longer than the timeout of the run that needs it."""
    if timeout_s is None:
        await connecting
        return
    try:
        async with asyncio.timeout(timeout_s + OVERDUE_S):
            await connecting
    except TimeoutError as exc:
        raise RunTimeoutError(
            f"the run did not begin within its timeout of {timeout_s:g} s, because the cluster does not answer"
        ) from exc


def _unused_name(plan: Plan, name: str) -> StepName:
    while name in plan.keys:
        name = f"*{name}"
    return StepName(name)


def _reused_cache_keys(plan: Plan) -> dict[StepName, str]:
    found = {}
    for here, (run, there) in plan.earlier.items():
        if plan.workflow.steps[plan.keys[here]].cache:
            step = run.record.steps.get(there)
            if step is not None and step.cache is not None and step.cache.key:
                found[here] = step.cache.key
    return found


def with_saved_results(plan: Plan) -> tuple[Plan, Results]:
    """Split the earlier results: return a plan with those that are on nodes, and the others separately."""
    found: dict[StepName, Payload | None] = {}
    for source in {run: None for run, _ in plan.earlier.values()}:
        if source.saved is not None:
            names = {here: there for here, (run, there) in plan.earlier.items() if run is source}
            saved = source.saved(names.values())
            found |= {here: saved.get(there) for here, there in names.items()}
    left = {here: there for here, there in plan.earlier.items() if here not in found}
    return msgspec.structs.replace(plan, earlier=left, cache_keys=_reused_cache_keys(plan)), found


async def _fetch(session: Session, run: RunId, step: StepName, rows: tuple[int, int, str] | None) -> Payload:
    return (await _request_result(session, Fetch.of("", run, step, (), rows))).value


async def _request_result(session: Session, request: Fetch) -> Fetched:
    """Send a request, which gets its `u` here."""
    if session.peer is None:
        raise ConnectError("the connection to the cluster is closed, so results can no longer be fetched")
    reply = await session.request(lambda u: msgspec.structs.replace(request, u=u), waits=True)
    if not isinstance(reply, Fetched):
        raise ProtocolError(f"expected the result of {request.step!r}, not {type(reply).__name__}")
    return reply


class AsyncCallOptions:
    """Calls with options, such as resources or a timeout. `AsyncClient.options` returns it."""

    def __init__(self, client: AsyncClient, options: Mapping[str, Any]) -> None:
        self._client = client
        self._options = options

    async def call(self, function: str, /, *args: Any, **kwargs: Any) -> Any:
        """Call a function and return its result. All keyword arguments go to the function.

        Raises:
            RoutingError: If no node has the function and the resources.
            StepTimeoutError: If the last attempt has exceeded the timeout.
            Exception: The exception that the function raised.
        """
        step = Step(function, function, args, kwargs, **self._options)
        return await self._client._call(step, needs_run=not self._options.keys() <= {"resources", "node"})


def result_in_coroutine(call: SingleCall) -> Any:
    """Same as `call.result()`, for a coroutine, which cannot raise StopIteration."""
    try:
        return call.result()
    except StopIteration as stop:
        raise in_coroutine(stop) from stop


async def result_of_call(run: Run) -> Any:
    """Wait for a run of one step, print its output, and return its result."""
    try:
        return (await run).single_result()
    finally:
        # Print in the context of the caller: a notebook needs it to assign the output to the cell.
        run.print_output()


def check_timeout(timeout: object) -> None:
    """Raise WorkflowError unless the value is None or a positive number."""
    if timeout is None or (isinstance(timeout, (int, float)) and not isinstance(timeout, bool) and timeout > 0):
        return
    raise WorkflowError(f"timeout must be a number of seconds greater than 0, not {timeout!r:.60}")
