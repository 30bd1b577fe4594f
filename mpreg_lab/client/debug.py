"""Debug the function of a step with the arguments that it had, in this program or in another one."""

from __future__ import annotations

import asyncio
import inspect
import linecache
import platform
import reprlib
import signal
import sys
from bdb import BdbQuit
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from contextvars import Context
from dataclasses import dataclass, field, replace
from functools import partial
from importlib import metadata
from os import PathLike
from pdb import Pdb
from types import CodeType, FrameType, TracebackType
from typing import Any

import msgspec

from mpreg_lab import terminal
from mpreg_lab.engine.settings.seeds import Seed, seed_of, seeded
from mpreg_lab.errors import (
    DebugError,
    NodeLostError,
    StepTimeoutError,
    UnserialisableResultError,
)
from mpreg_lab.step_context import CurrentStep, enter_step, leave_step
from mpreg_lab.support import files
from mpreg_lab.system.whole_files import write_whole
from mpreg_lab.types import StepName
from mpreg_lab.values.comparing.parts import variables_of
from mpreg_lab.values.copies.copying import copied_arguments
from mpreg_lab.values.copies.handles import packing_for
from mpreg_lab.values.packing.cell_texts import without_assigned_texts
from mpreg_lab.values.payload import CannotTravelError, Payload, message_of
from mpreg_lab.values.stand_in import StandIn
from mpreg_lab.view.formats.tracebacks import library_of
from mpreg_lab.view.formats.values import encodable
from mpreg_lab.workflow import chunks
from mpreg_lab.workflow.model import Ref, Step, follow, substitute
from mpreg_lab.workflow.plan import SENT_FUNCTION
from mpreg_lab.workflow.steps.attributes import signature_of
from mpreg_lab.workflow.steps.blocks import without_waits
from mpreg_lab.workflow.steps.keywords import written_kwargs
from mpreg_lab.workflow.steps.text import whole

from .blocking import user_frames
from .frontend import frontend

_MOST_FUNCTIONS = 100
"""The maximum number of functions to search for source code. If there are more, some tracebacks lack source lines."""


@dataclass(frozen=True, repr=False)
class StepCall:
    """The call of a function by a step.

    Attributes:
        step: The step, as `current_step()` returned it in the function.
        function: The function.
        args: The positional arguments.
        kwargs: The keyword arguments.
        exception: The exception of the step. None: the step did not fail.
        versions: The versions of Python and the imported packages, if the call was loaded from a file.
    """

    step: CurrentStep
    function: Callable[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    exception: Exception | None = None
    versions: dict[str, str] = field(default_factory=dict)
    _sources: dict[str, str] = field(default_factory=dict)
    _seed: Seed | None = None

    def __repr__(self) -> str:
        arguments = ", ".join(f"{name}={reprlib.repr(value)}" for name, value in self._shown_arguments())
        called = f"{self.step.step}: {getattr(self.function, '__name__', self.function)}({arguments})"
        error = "" if self.exception is None else f" raised {type(self.exception).__name__}"
        return f"StepCall({called}{error})"

    def _shown_arguments(self) -> Iterator[tuple[str, Any]]:
        for name, value in self.arguments.items():
            is_keywords = type(value) is dict and value.keys() == self.kwargs.keys()
            yield name, dict(written_kwargs(value)) if is_keywords else value

    @property
    def arguments(self) -> dict[str, Any]:
        """All arguments by the names of the parameters."""
        try:
            return signature_of(self.function).bind(*self.args, **self.kwargs).arguments
        except TypeError, ValueError:  # The function does not accept them, or has no signature.
            return {f"argument {i}": value for i, value in enumerate(self.args, 1)} | self.kwargs

    def debug(self, *, from_start: bool = False) -> None:
        """Call the function with copies of the arguments, and start the debugger.

        Args:
            from_start: Whether to stop at the first line of the function, as for steps whose function has not raised an
                exception. Otherwise, the debugger starts where the function raises it.
        """
        debugger = frontend().debugger()
        steps_through = from_start or self.exception is None
        if isinstance(self.exception, NodeLostError | StepTimeoutError):
            # Without a stop, the function could end this process too, or never return.
            steps_through = True
            terminal.write(f"{_text(self.exception)}\nThe function may do the same here. It stops at its first line\n")
        with self._prepared() as make_call:
            try:
                value = make_call(debugger if steps_through else None)
            except BdbQuit:
                return
            except (Exception, SystemExit) as error:  # noqa: BLE001  # a user's function
                post_mortem(debugger, error)
            else:
                if not steps_through:
                    self._report_success(value)

    @contextmanager
    def _prepared(self) -> Iterator[Callable[..., Any]]:
        """Enter the step, and yield a function that makes the call with copies. It accepts a debugger."""
        args, kwargs = copied_arguments(self.args, self.kwargs)
        enter_step(self.step.run, self.step.step, self.step.attempt, self.step.node)
        try:
            with _shown(self._sources), nullcontext() if self._seed is None else seeded(self._seed):
                yield partial(_call, self.function, args, kwargs)
        finally:
            leave_step()

    def save(self, path: str | PathLike[str]) -> None:
        """Write the call to a file for `Run.load_failure`.

        Raises:
            DebugError: If the function or an argument cannot be pickled.
        """
        module = inspect.getmodule(self.function)
        file_name = getattr(module, "__file__", None)
        is_library = file_name is None or library_of(file_name) is not None
        try:
            with packing_for("file"):
                call = Payload.as_code(
                    (self.function, self.args, self.kwargs), None if is_library else self.function.__module__
                )
        except CannotTravelError as exc:
            raise DebugError(
                f"step {self.step.step!r} cannot be saved: its function or an argument uses {exc.culprit}, which "
                "cannot be written to a file",
                step=self.step.step,
            ) from None
        file = _File(
            replace(self.step, step=StepName(whole(self.step.step))),
            _versions(),
            encodable(_sources_of(self.function)),
            _buffers(call),
            None if self.exception is None else _buffers(Payload(self.exception)),
            seed=self._seed,
        )
        write_whole(files.user_path(path), msgspec.msgpack.encode(file), private=True)  # Arguments can be secrets.

    def _report_success(self, value: object) -> None:
        terminal.write(
            f"Step {self.step.step!r} failed with {_text(self.exception)}\n"
            f"Here, the function did not fail, but returned {value!r:.200}\n"
            "If you have corrected it, run the workflow again from this step. To go through it line by line, use "
            "from_start=True, or --from-start with %mpreg debug\n"
        )


_Buffers = tuple[memoryview, tuple[memoryview, ...]]


_FORMAT = 3


class _Title(msgspec.Struct, frozen=True, tag="mpreg_lab failure"):
    """What files of all formats have in common. The first files of format 1 do not name it."""

    format: int = 1


class _File(msgspec.Struct, frozen=True, tag="mpreg_lab failure"):
    """The content of a file. Only `call` and `exception` contain pickled data."""

    step: CurrentStep
    versions: dict[str, str]
    sources: dict[str, str]
    call: _Buffers
    exception: _Buffers | None
    format: int = _FORMAT
    seed: Seed | None = None


def load_failure(path: str | PathLike[str]) -> StepCall:
    """See Run.load_failure."""
    try:
        content = files.read_bytes(path, signature="mpreg_lab failure")
        if (number := msgspec.msgpack.decode(content, type=_Title).format) > _FORMAT:
            raise DebugError(
                f"{path} has format {number}, and this version of mpreg_lab knows formats up to {_FORMAT}. Upgrade "
                "mpreg_lab"
            )
        file = msgspec.msgpack.decode(content, type=_File)
    except msgspec.MsgspecError as exc:
        raise DebugError(f"{path} was not written by run.save_failure: {exc}") from None
    python = file.versions.get("python", "?")
    if python.split(".")[:2] != platform.python_version().split(".")[:2]:
        raise DebugError(
            f"{path} contains a function of Python {python}, which Python {platform.python_version()} cannot load. "
            "Load it with the same version"
        )
    try:
        function, args, kwargs = Payload.packed(*file.call).value()
    except UnserialisableResultError as exc:
        raise DebugError(
            f"{path}: {exc}. Install what is missing. It was saved with {_differences(file.versions):.500}"
        ) from exc
    exception = None if file.exception is None else Payload.packed(*file.exception).value()
    return StepCall(file.step, function, args, kwargs, exception, file.versions, file.sources, file.seed)


# --- the calls of a run -------------------------------------------------------------------------------------------


def call_of(
    context: CurrentStep,
    step: Step,
    function: Callable[..., Any],
    result_of: Callable[[StepName], Any],
    exception: Exception | None,
) -> StepCall:
    """Return the call of a step, with results in place of its references."""
    values: dict[Ref, Any] = {}

    def resolve(ref: Ref) -> Any:
        if ref not in values:
            values[ref] = follow(result_of(ref.step), ref)
        return values[ref]

    function = function.load() if isinstance(function, StandIn) else function
    args = tuple([substitute(value, resolve) for value in step.args[step.function == SENT_FUNCTION :]])
    kwargs = {keyword: substitute(value, resolve) for keyword, value in without_waits(step.kwargs).items()}
    function = chunks.adapted(function, kwargs)
    seed = None if step.seed is None else seed_of(step.seed, step.seed_position, context.step)
    return StepCall(context, function, args, kwargs, exception, _seed=seed)


# --- calls --------------------------------------------------------------------------------------------------------


def _call(function: Callable[..., Any], args: Any, kwargs: Any, debugger: Pdb | None = None) -> Any:
    """Call a function, and run its coroutine if it is async. With a debugger, stop at its first line."""
    if debugger is None:
        value = function(*args, **kwargs)
    else:
        with _leaving_no_hooks(debugger):
            value = debugger.runcall(function, *args, **kwargs)
    if not inspect.iscoroutine(value):
        return value
    with _no_running_loop():
        loop = asyncio.new_event_loop()
        try:
            task = loop.create_task(value if debugger is None else _traced(value, debugger))
            # Without asyncio.run, whose signal handler would ignore an interrupt at the prompt of the debugger.
            # In another context than the task, so that a profiler gives the time of a wait to its `await`.
            return Context().run(loop.run_until_complete, task)
        finally:
            loop.close()


async def _traced(coroutine: Coroutine[Any, Any, Any], debugger: Pdb) -> Any:
    """Like `runcall`, for a coroutine."""
    debugger.reset()
    with _leaving_no_hooks(debugger):
        sys.settrace(debugger.trace_dispatch)
        return await coroutine


@contextmanager
def _leaving_no_hooks(debugger: Pdb) -> Iterator[None]:
    """Restore what pdb changes: it removes the trace function of coverage, and `continue` takes over Ctrl-C."""
    previous = sys.gettrace()
    on_interrupt = signal.getsignal(signal.SIGINT)
    try:
        yield
    finally:
        sys.settrace(previous)
        if getattr(signal.getsignal(signal.SIGINT), "__self__", None) is debugger:
            signal.signal(signal.SIGINT, signal.SIG_DFL if on_interrupt is None else on_interrupt)


@contextmanager
def _no_running_loop() -> Iterator[None]:
    """Allow another event loop on this thread. A notebook runs each cell on the event loop of the kernel."""
    loop = asyncio._get_running_loop()
    if loop is None:
        yield
        return
    task = asyncio.current_task(loop)
    if task is not None:
        asyncio._leave_task(loop, task)
    asyncio._set_running_loop(None)
    try:
        yield
    finally:
        asyncio._set_running_loop(loop)
        if task is not None:
            asyncio._enter_task(loop, task)


def post_mortem(debugger: Pdb, error: BaseException) -> None:
    """Start the debugger at the frame of the user's code that raised the exception, or called the library that did."""
    terminal.write(f"{_text(error)}\n")
    traceback = user_frames(error.__traceback__)
    if traceback is None:
        terminal.write("There are no lines to debug: the function was not entered, or is not written in Python\n")
        return
    frames = list(_frames(traceback))
    theirs = [frame for frame in frames if library_of(frame.f_code.co_filename) is None]
    start = (theirs or frames)[-1]
    get_stack = debugger.get_stack

    def stack_at_start(f: FrameType | None, t: TracebackType | None) -> tuple[list[tuple[FrameType, int]], int]:
        stack, last = get_stack(f, t)
        return stack, next((i for i, (frame, _) in enumerate(stack) if frame is start), last)

    debugger.get_stack = stack_at_start  # type: ignore[method-assign]
    debugger.reset()
    with _leaving_no_hooks(debugger):
        debugger.interaction(None, traceback)


def _text(error: BaseException | None) -> str:
    return "" if error is None else f"{type(error).__name__}: {message_of(error)}"


def _frames(traceback: TracebackType | None) -> Iterator[FrameType]:
    while traceback is not None:
        yield traceback.tb_frame
        traceback = traceback.tb_next


# --- files --------------------------------------------------------------------------------------------------------


@contextmanager
def _shown(sources: Mapping[str, str]) -> Iterator[None]:
    """Let the debugger show these source files, which may be missing or different on this machine."""
    before = {name: linecache.cache.get(name) for name in sources}
    for name, text in sources.items():
        # Without a modification time, linecache does not check the file.
        linecache.cache[name] = (len(text), None, text.splitlines(keepends=True), name)
    try:
        yield
    finally:
        for name, entry in before.items():
            if entry is None:
                linecache.cache.pop(name, None)
            else:
                linecache.cache[name] = entry


def _sources_of(function: Any) -> dict[str, str]:
    """Return the source code of a function and of those that it uses, by file name, except libraries."""
    names = dict.fromkeys(code.co_filename for code in _codes(function))
    files = {name: tuple(linecache.getlines(name)) for name in names if library_of(name) is None}
    return {name: "".join(without_assigned_texts(lines)) for name, lines in files.items() if lines}


def _codes(function: Any) -> Iterator[CodeType]:
    todo, seen = [function], set[int]()
    while todo and len(seen) < _MOST_FUNCTIONS:
        found = inspect.unwrap(todo.pop(), stop=lambda f: id(f) in seen)
        found = getattr(found, "__func__", found)
        code = getattr(found, "__code__", None)
        if id(found) in seen or not isinstance(code, CodeType):
            continue
        seen.add(id(found))
        yield code
        todo += [value for _, value in variables_of(found) if callable(value)]


def _buffers(payload: Payload) -> _Buffers:
    head, buffers = payload.pack()
    return memoryview(head), tuple(map(memoryview, buffers))


def _versions() -> dict[str, str]:
    """Return the versions of Python and of all imported packages."""
    imported = {name.partition(".")[0] for name in sys.modules.copy()}
    found = {
        name for package, names in metadata.packages_distributions().items() if package in imported for name in names
    }
    return {"python": platform.python_version(), **{name: metadata.version(name) for name in sorted(found)}}


def _differences(versions: Mapping[str, str]) -> str:
    """Return the packages that are missing here or have another version."""
    here = {each.name: each.version for each in metadata.distributions()} | {"python": platform.python_version()}
    return ", ".join(f"{name} {version}" for name, version in versions.items() if here.get(name) != version)
