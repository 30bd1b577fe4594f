"""VirtualClock: run workflows in virtual time."""

from __future__ import annotations

import asyncio
import contextvars
import selectors
import sysconfig
import threading
from collections.abc import Callable, Coroutine, Mapping
from pathlib import Path
from typing import Any, NamedTuple, NoReturn, TypeVar

from mpreg_lab.client.blocking import hide_internal_frames
from mpreg_lab.engine.inline import InlineEngine, check_function
from mpreg_lab.errors import ClockError
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.record import RunRecord

T = TypeVar("T")


class Ran(NamedTuple):
    """The outcome of a run.

    Attributes:
        results: The results of all successful steps.
        errors: The exceptions of all failed steps.
    """

    record: RunRecord
    results: dict[str, Any]
    errors: dict[str, Exception]


class VirtualClock:
    """A clock that jumps to the next scheduled event whenever all tasks are waiting.

    ```python
    clock = VirtualClock()
    ran = clock.run(workflow, {"fetch": fetch})
    assert clock.now_s == 3.0
    ```

    `await asyncio.sleep(3600)` takes no time. Sync functions call `clock.advance(2.5)` to simulate their run time.
    """

    def __init__(self) -> None:
        self._now_s = 0.0

    @property
    def now_s(self) -> float:
        """Seconds since the clock was created."""
        return self._now_s

    def advance(self, by_s: float) -> None:
        """Advance the time, to simulate the run time of a function.

        Raises:
            ClockError: If the argument is negative.
        """
        if not by_s >= 0:
            raise ClockError(f"advance() requires a non-negative number of seconds, not {by_s!r}")
        self._now_s += by_s

    @hide_internal_frames
    def run(self, workflow: Workflow, functions: Mapping[str, Callable[..., Any]]) -> Ran:
        """Run a workflow to its end. The exceptions of steps are in `errors`. Can also be called in async tests.

        Args:
            functions: The functions by name. Resources and nodes are ignored.

        Raises:
            WorkflowError: If the workflow is invalid.
            UnknownFunctionError: If a step uses an unknown function. No step was started.
            ClockError: If the workflow waits for an event that never happens. The message contains the location.
        """
        for step in workflow.steps:
            check_function(step, functions)

        async def run() -> Ran:
            engine_run = InlineEngine(functions).run(workflow)
            async for _ in engine_run:
                pass
            results = {str(step): value for step, value in engine_run.results.items()}
            return Ran(engine_run.record, results, {str(step): error for step, error in engine_run.errors.items()})

        return self.run_coroutine(run())

    @hide_internal_frames
    def run_coroutine(self, work: Coroutine[Any, Any, T]) -> T:
        """Run your own coroutine on the virtual clock, which all asyncio timers use.

        Raises:
            ClockError: If it waits for an event that never happens, or uses threads. The message contains the location.
        """
        # Use a separate thread, because the test may run on a loop, and a thread can only run one loop.
        outcome: asyncio.Future[T] | None = None

        async def settle() -> None:
            nonlocal outcome
            outcome = asyncio.ensure_future(work)
            await asyncio.wait((outcome,))

        problem: list[ClockError] = []

        def run() -> None:
            loop = _VirtualLoop(self)
            try:
                loop.run_until_complete(settle())
            except ClockError as error:
                for place in sorted({awaited_at(task) for task in asyncio.all_tasks(loop)} - {""}):
                    error.add_note(f"awaited at {place}")
                problem.append(error)
            finally:
                _finish(loop)

        thread = threading.Thread(target=contextvars.copy_context().run, args=(run,), name="mpreg-clock", daemon=True)
        thread.start()
        thread.join()
        if problem:
            raise problem[0]
        assert outcome is not None
        return outcome.result()


class _VirtualLoop(asyncio.SelectorEventLoop):
    has_virtual_time = True

    def __init__(self, clock: VirtualClock) -> None:
        self._virtual = clock
        super().__init__(_JumpingSelector(clock))
        self._clock_resolution = 1e-9  # On Windows, timers would be called up to 15.6 ms too early.

    def time(self) -> float:
        return self._virtual.now_s

    def run_in_executor(self, *_: object) -> NoReturn:
        raise ClockError("virtual time does not support threads. Call the function directly")


class _JumpingSelector(selectors.DefaultSelector):
    """Advances the clock to the next timer instead of sleeping."""

    def __init__(self, clock: VirtualClock) -> None:
        super().__init__()
        self._clock = clock

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready: list[tuple[selectors.SelectorKey, int]] = super().select(0)
        if not ready and timeout is None:
            raise ClockError(
                "a task is waiting, but no more events are scheduled. Virtual time does not wait for other threads"
            )
        if not ready and timeout is not None and timeout > 0:
            self._clock.advance(timeout)
        return ready


def _finish(loop: asyncio.AbstractEventLoop) -> None:
    """Cancel the remaining tasks and close the loop."""
    left = asyncio.all_tasks(loop)
    for task in left:
        task.cancel()
    if left:
        loop.run_until_complete(asyncio.gather(*left, return_exceptions=True))
    loop.run_until_complete(loop.shutdown_asyncgens())
    loop.close()


_NOT_THEIRS = (sysconfig.get_path("stdlib"), str(Path(__file__).parents[1]))


def awaited_at(task: asyncio.Task[Any]) -> str:
    """Return the file, line and function where a task waits. Empty if it has ended, or no frame is user code."""
    awaited: Any = task.get_coro()
    place = ""
    # Follow the chain of awaited coroutines to the innermost one, which awaits a future.
    while (frame := getattr(awaited, "cr_frame", None)) is not None:
        if not frame.f_code.co_filename.startswith(_NOT_THEIRS):
            place = f"{frame.f_code.co_filename}:{frame.f_lineno}, in {frame.f_code.co_name}"
        awaited = awaited.cr_await
    return place
