"""MpregCalls: executes steps on one MPREG node, of either protocol."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from typing import Any

from mpreg_lab.engine.calling.workers import WorkerThreads
from mpreg_lab.errors import (
    ConnectionLostError,
    NodeLostError,
    UnserialisableArgumentError,
    UnserialisableResultError,
    WorkflowError,
)
from mpreg_lab.node.execution.calls import Report
from mpreg_lab.node.execution.dispatcher import Dispatcher
from mpreg_lab.node.execution.executor import Executor
from mpreg_lab.node.functions import Function
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.protocol.messages import (
    Call,
    Member,
    Outcome,
)
from mpreg_lab.step_context import current_step
from mpreg_lab.types import FunctionName, RunId
from mpreg_lab.workflow.scheduling.failures import retry_advice
from mpreg_lab.workflow.steps.names import known_name

from .mpreg_servers import OnSent

CallNode = Callable[[FunctionName, tuple[Any, ...], dict[str, Any], OnSent], Awaitable[Any]]
"""Calls a function of an MPREG node with positional and keyword arguments, as soon as the node has a free slot."""


_calling: ContextVar[MpregCalls] = ContextVar("mpreg_calling")


async def _call_server(function: FunctionName, /, *args: Any, **kwargs: Any) -> Any:
    """Not a method, because the checks of a step read all that its function refers to: here, the whole node."""
    return await _calling.get().call_for(current_step().step, function, args, kwargs)


class MpregCalls:
    """Calls functions of an MPREG node like async functions of this one.

    Attributes:
        member: The member that represents the node.
    """

    def __init__(self, member: Member, call: CallNode) -> None:
        self.member = member
        self._call_node = call
        self._lock = StateLock()
        self.reports: dict[RunId, Report] = {}
        """Receives the outcomes of the calls of each run."""
        dispatcher = Dispatcher(WorkerThreads(), self._lock)
        self.executor = Executor(
            self._find, 0, self._report, node=member.name, share_values=True, dispatcher=dispatcher
        )
        self.executor.caller.seed_error = self._seed_error
        self.executor.caller.variables = ((_calling, self),)

    def _seed_error(self, call: Call) -> WorkflowError:
        return WorkflowError(
            f"step {call.step!r} has a seed, but {call.function!r} runs on the MPREG server {self.member.name}, which "
            "cannot be seeded. Remove seed=, and pass a seed to the function as an argument",
            step=call.step,
        )

    def _find(self, name: str) -> tuple[Function, bool]:
        """Return a coroutine function that calls the function of this name."""
        offered = known_name(name, [info.name for info in self.member.functions]) if not name.isascii() else name
        return partial(_call_server, FunctionName(offered)), True

    def _report(self, run: RunId, outcomes: list[Outcome]) -> None:
        self._lock.send(partial(self.reports[run], outcomes))
        if not self.executor.unfinished:
            self.reports.clear()

    async def call_for(
        self, step: str, function: FunctionName, args: tuple[Any, ...], kwargs: dict[str, Any], on_sent: OnSent = None
    ) -> Any:
        """Call a function of the node for a step."""
        try:
            return await self._call_node(function, args, kwargs, on_sent)
        except UnserialisableResultError as exc:
            why = f"step {step!r}: an argument cannot be sent to {self.member.name}: {exc}"
            raise UnserialisableArgumentError(why, step=step) from None
        except ConnectionLostError as exc:
            raise NodeLostError(
                f"step {step!r} may or may not have run: {exc}. {retry_advice()}",
                step=step,
            ) from None
