"""The part of the Dask engine that runs on the workers and calls the functions of a chain of steps.

Each chain is one Dask task.
"""

from __future__ import annotations

import asyncio
import inspect
import reprlib
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import lru_cache
from typing import Any

import msgspec

from mpreg_lab import runtime
from mpreg_lab.errors import RemoteError, UnserialisableResultError
from mpreg_lab.protocol.copying import Memo, copied, copied_arguments, copied_result
from mpreg_lab.protocol.differences import check_arguments, received
from mpreg_lab.protocol.payload import CannotTravelError, Payload, check_serialisable
from mpreg_lab.step_context import enter_step, leave_step
from mpreg_lab.types import NodeName, RunId, StepName
from mpreg_lab.workflow.model import follow, substitute
from mpreg_lab.workflow.record import Failure, Usage

from .output import Printed, capture, failure, install, uninstall
from .usage import Meter

Pickled = tuple[bytes, tuple[bytes, ...]]
"""The head and the buffers of a packed value."""


def pickled(payload: Payload) -> Pickled:
    """Return a value in a form that Dask can send."""
    head, buffers = payload.pack()
    return bytes(head), tuple(map(bytes, buffers))


class Code(msgspec.Struct, frozen=True):
    """A function for workers. Workers in this process find it in `local_functions`, for others it is pickled."""

    number: int
    head: bytes = b""
    buffers: tuple[bytes, ...] = ()


local_functions: dict[int, Callable[..., Any]] = {}
"""The functions for workers in this process, by number."""


class ChainCall(msgspec.Struct, frozen=True):
    """One step of a chain."""

    key: int
    attempt: int
    step: StepName
    code: Code
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    refers: bool
    """Whether the arguments contain references."""


class Chain(msgspec.Struct, frozen=True):
    """A chain of steps for one worker. It is a struct, because Dask would search tuples and dicts for futures."""

    name: str
    """A unique name."""
    run: RunId
    node: NodeName
    """The name of the worker."""
    calls: tuple[ChainCall, ...]
    travels: bool
    """Whether results may be sent to other processes. They must then be serialisable."""


class Ending(msgspec.Struct, frozen=True):
    """The outcome of a call. Times are seconds since the chain began."""

    key: int
    attempt: int
    started_s: float
    ended_s: float
    printed: str
    failure: Failure | None = None
    error: Pickled | None = None
    """The exception. None if the function returned."""
    usage: Usage | None = None


class Reported(msgspec.Struct, frozen=True):
    """A report of a chain: the calls that have ended, and the current one. Times are seconds since the chain began."""

    run: RunId
    sent_s: float
    """Seconds since 1970."""
    elapsed_s: float
    endings: tuple[Ending, ...] = ()
    running: tuple[int, int, float] | None = None
    """The key, the attempt and the start time."""


_REPORT_S = 0.02
_chains: dict[str, _RunningChain] = {}
_early: deque[tuple[str, frozenset[int]]] = deque(maxlen=1000)
"""Calls to drop in chains that have not begun yet."""
_reporter: runtime.Thread | None = None
"""Sends the reports of all chains. It ends when there are none."""
_lock = runtime.Lock()  # protects the three variables above


def drop(chain: str, keys: frozenset[int]) -> None:
    """Skip these calls, and cancel the current one if it is async. Can be called from any thread of the worker."""
    with _lock:
        found = _chains.get(chain)
        if found is None:
            # The chain has not begun. If it never does, later entries displace this one.
            _early.append((chain, keys))
            return
    found.drop(keys)


def run_chain(
    chain: Chain, given: Iterable[Mapping[StepName, Any]], report: Callable[[Reported], None]
) -> dict[StepName, Any]:
    """Make the calls until one fails or is dropped.

    Args:
        given: Results that the calls refer to.
        report: Receives reports. It is called from any thread.

    Returns:
        The results of the steps that succeeded.
    """
    work = _RunningChain(chain, {step: value for some in given for step, value in some.items()}, report)
    with _lock:
        _chains[chain.name] = work
        early = [keys for name, keys in _early if name == chain.name]
        _start_reporter()
    for keys in early:
        work.drop(keys)
    try:
        with capture() as printed:
            return work.run(printed)
    finally:
        leave_step()
        del _chains[chain.name]


class _RunningChain:
    def __init__(self, chain: Chain, values: dict[StepName, Any], report: Callable[[Reported], None]) -> None:
        self._chain = chain
        self._values = values
        self._report = report
        self._began_s = runtime.monotonic()
        self._lock = runtime.Lock()  # protects all following attributes
        self._endings: list[Ending] = []
        self._present: tuple[int, int, float] | None = None
        self._told: tuple[int, int, float] | None = None
        self._dropped: set[int] = set()
        self._awaited: tuple[int, asyncio.AbstractEventLoop, asyncio.Task[Any]] | None = None

    def drop(self, keys: frozenset[int]) -> None:
        with self._lock:
            self._dropped |= keys
            if self._awaited is not None and self._awaited[0] in keys:
                _, loop, task = self._awaited
                loop.call_soon_threadsafe(task.cancel)

    def run(self, printed: Printed) -> dict[StepName, Any]:
        results: dict[StepName, Any] = {}
        meter = Meter()
        for call in self._chain.calls:
            if call.key in self._dropped:
                break
            with self._lock:
                self._present = call.key, call.attempt, self._elapsed_s
            enter_step(self._chain.run, call.step, call.attempt, self._chain.node)
            meter.read(runtime.monotonic(), alone=True)
            value, error = self._made(call)
            with self._lock:
                started_s, self._present = self._present[2], None
                ended_s = self._elapsed_s
                usage = meter.usage(ended_s - started_s, alone=True)
                if call.key in self._dropped:
                    break
                self._endings.append(_ending(call, started_s, ended_s, printed.take(), error, usage))
            if error is not None:
                # The exception refers to this frame, and would keep itself and all arguments alive.
                error = None
                break
            results[call.step] = self._values[call.step] = value
        self.send_report()
        return results

    def send_report(self) -> None:
        """Send a report if anything has changed."""
        with self._lock:
            endings, self._endings = tuple(self._endings), []
            running = self._present if self._present != self._told else None
            self._told = self._present
            elapsed_s = self._elapsed_s
        if endings or running is not None:
            self._report(Reported(self._chain.run, runtime.time(), elapsed_s, endings, running))

    @property
    def _elapsed_s(self) -> float:
        return runtime.monotonic() - self._began_s

    def _made(self, call: ChainCall) -> tuple[Any, BaseException | None]:
        """Make a call, and return its result or its exception."""
        try:
            function = _loaded(call.code) if call.code.head else local_functions[call.code.number]
            args, kwargs = received(self._arguments, call)
            try:
                value = function(*args, **kwargs)
                if inspect.isawaitable(value):
                    value = asyncio.run(self._awaited_for(call.key, value))
            finally:
                check_arguments(function, self._chain.run, call.step)
            del args, kwargs  # Otherwise, `copied_result` would see further references to the result and copy it.
            value = copied_result(value)
            if self._chain.travels:
                check_serialisable(value, "its result")
        except CannotTravelError as exc:
            return None, UnserialisableResultError(
                f"step {call.step!r} returned a value that cannot be sent to another worker: {exc.path} is "
                f"{exc.culprit}. Return plain data",
                step=call.step,
            )
        except BaseException as error:  # noqa: BLE001  # a user's function: not even SystemExit may end the worker
            return None, error
        return value, None

    async def _awaited_for(self, key: int, value: Awaitable[Any]) -> Any:
        task = asyncio.ensure_future(value)
        with self._lock:
            self._awaited = key, asyncio.get_running_loop(), task
            if key in self._dropped:
                task.cancel()
        try:
            return await task
        finally:
            with self._lock:
                self._awaited = None

    def _arguments(self, memo: Memo, call: ChainCall) -> Any:
        arguments = copied_arguments(call.args, call.kwargs, memo)
        if not call.refers:
            return arguments
        return substitute(arguments, lambda ref: copied(follow(self._values[ref.step], ref), memo))


def _ending(
    call: ChainCall, started_s: float, ended_s: float, printed: str, error: BaseException | None, usage: Usage | None
) -> Ending:
    if error is None:
        return Ending(call.key, call.attempt, started_s, ended_s, printed, usage=usage)
    _without_our_frames(error)
    told = failure(error)
    if not isinstance(error, Exception):
        name = type(error).__name__
        error = RemoteError(f"the function raised {name}{reprlib.repr(error.args)}", type_name=name).with_traceback(
            error.__traceback__
        )
    return Ending(call.key, call.attempt, started_s, ended_s, printed, told, pickled(Payload(error)), usage)


def _without_our_frames(error: BaseException) -> None:
    frames = error.__traceback__
    while frames is not None and frames.tb_frame.f_code.co_filename == __file__:
        frames = frames.tb_next
    # Bypass __setattr__ of the exception, which raises an error for frozen dataclasses.
    BaseException.__setattr__(error, "__traceback__", frames)


@lru_cache(maxsize=1000)
def _loaded(code: Code) -> Callable[..., Any]:
    """Unpickle a function only once, so that it keeps its state between calls."""
    function: Callable[..., Any] = Payload.packed(code.head, code.buffers).value()
    return function


def _start_reporter() -> None:
    global _reporter
    if _reporter is None:
        _reporter = runtime.Thread(target=_report_all, name="mpreg-chains", daemon=True)
        install(_chains)
        _reporter.start()


def _report_all() -> None:
    global _reporter
    while True:
        runtime.sleep(_REPORT_S)
        for chain in tuple(_chains.values()):
            chain.send_report()
        with _lock:
            if not _chains:
                _reporter = None
                uninstall(_chains)
                return
