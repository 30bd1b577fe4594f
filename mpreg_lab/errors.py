"""All exceptions of mpreg_lab. `help(mpreg_lab.errors)` shows their hierarchy."""

from __future__ import annotations

import functools
import re
import traceback
from importlib.util import find_spec
from pathlib import Path
from pickle import PicklingError
from typing import Any

from mpreg_lab.support.public import MODULES
from mpreg_lab.system import IN_BROWSER

_NOT_THEIRS = (str(Path(__file__).parent), functools.cached_property.__get__.__code__.co_filename)
"""This package, and the frames that its cached properties add."""
_CELL = re.compile(r"[\\/]ipykernel_\d+[\\/]\d+\.py$|^<ipython-input-")


class MpregError(Exception):
    """Base class of all exceptions of this package.

    Attributes:
        step: The name of the step that the exception concerns, or None.
    """

    def __init__(self, message: str = "", *, step: str | None = None) -> None:
        super().__init__(message)
        self.step = step

    def __str__(self) -> str:
        return str(self.args[0]) if self.args else ""

    def _render_traceback_(self) -> list[str]:
        """Return what IPython displays: the message and the frames of the caller's code, without our own."""
        lines = [f"\x1b[31m{type(self).__name__}\x1b[0m: {self}", *getattr(self, "__notes__", ())]
        for frame in traceback.extract_tb(self.__traceback__):
            if not frame.filename.startswith(_NOT_THEIRS) and "IPython" not in Path(frame.filename).parts:
                place = "notebook cell" if _CELL.search(frame.filename) else frame.filename
                lines.append(f"  {place}, line {frame.lineno}: {frame.line}")
        return lines


class WorkflowError(MpregError, ValueError):
    """The workflow is invalid. Nothing was sent."""


class EmptyWorkflowError(WorkflowError):
    """The workflow has no steps."""


class InvalidStepError(WorkflowError):
    """A field of a step is invalid."""


class DuplicateStepError(WorkflowError):
    """Two steps have the same name."""


class UnknownStepError(WorkflowError):
    """A reference, or the return list, names an unknown step."""


class CycleError(WorkflowError):
    """Steps depend on each other.

    Attributes:
        steps: The names of the steps. Each depends on the next one, and the last one depends on the first.
    """

    def __init__(self, message: str = "", *, steps: tuple[str, ...] = ()) -> None:
        super().__init__(message, step=steps[0] if steps else None)
        self.steps = steps


class ArgumentsError(WorkflowError, TypeError):
    """The function cannot be called with the arguments of the step."""


class UnserialisableArgumentError(WorkflowError, TypeError, PicklingError):
    """An argument cannot be sent to a node."""


class NotationError(WorkflowError):
    """A line of a workflow cell is invalid.

    Attributes:
        line: The line number, from 1. column: The position in characters, from 0. end_column: None if unknown.
        text: The text of the line.
    """

    def __init__(
        self,
        message: str = "",
        *,
        line: int = 1,
        column: int = 0,
        end_column: int | None = None,
        text: str = "",
        step: str | None = None,
    ) -> None:
        super().__init__(message, step=step)
        self.line, self.column, self.end_column, self.text = line, column, end_column, text


class RoutingError(MpregError, LookupError):
    """No node can run a step. The message lists the nodes that have the function or the resources.

    Attributes:
        gone_nodes: The nodes that could run it, and are dead, stopped or cut off.
    """

    gone_nodes: tuple[str, ...] = ()
    _is_restarting = False
    """Whether one of these is being restarted."""


class UnknownFunctionError(RoutingError):
    """No node of the cluster has a function of that name.

    Attributes:
        gone_nodes: The nodes that had it, and are dead, stopped or cut off.
    """


class RunError(MpregError):
    """A run, or one of its steps, has failed.

    Attributes:
        run: The run, with all successful results. None if not available.
    """

    def __init__(self, message: str = "", *, step: str | None = None, run: Any = None) -> None:
        super().__init__(message, step=step)
        self.run = run

    def __reduce__(self) -> tuple[Any, ...]:
        # Do not pickle the run, because it holds a connection.
        return type(self), self.args, {k: v for k, v in self.__dict__.copy().items() if k != "run"} | {"run": None}


class RunFailedError(RunError, ExceptionGroup):
    """Several steps of a run failed. `exceptions` contains their exceptions, in the order of the steps.

    Attributes:
        run: The run, with all successful results.
    """

    def __new__(cls, message: str, exceptions: list[Exception], **_: Any) -> RunFailedError:
        return super().__new__(cls, message, exceptions)

    def __init__(self, message: str, exceptions: list[Exception], *, run: Any = None) -> None:
        self.step, self.run = None, run

    def __str__(self) -> str:
        return str(self.message)


class RunCancelledError(RunError):
    """The run was cancelled before it ended."""


class RunTimeoutError(RunError, TimeoutError):
    """The run exceeded its timeout."""


class StepTimeoutError(RunError, TimeoutError):
    """A step exceeded its timeout."""


class StepSkippedError(RunError):
    """The step was skipped, because a step that it depends on has failed or was cancelled."""


class StepNotFinishedError(RunError):
    """The step has not finished yet."""


class NotCachedError(RunError):
    """A step with `cache(cache_only=True)` has no current result in the cache."""


class RunNotFinishedError(RunError):
    """The operation requires a finished run, but the run is still in progress."""


class ReferenceValueError(RunError, LookupError):
    """The result that a reference points to has no such field or item."""


class UnserialisableResultError(RunError, TypeError, PicklingError):
    """A function returned a value that cannot be sent to another node or to the client."""


class NotEnoughMemoryError(UnserialisableResultError, MemoryError):
    """A node or the client has no memory for a value that it receives or loads."""


class SavedRunError(RunError, ValueError):
    """The text is not a saved run, or the saved run does not contain the requested data."""


class StoreError(MpregError):
    """A store cannot be used. Runs are not affected."""


class DebugError(RunError):
    """A step cannot be debugged here: its function or its arguments are not available."""


class UnserialisableRunError(RunError, TypeError):
    """A run cannot be pickled or copied, because it holds a connection. Use `run.to_json()` to save it."""


class NodeLostError(RunError):
    """A node was lost while it ran a step. The step may or may not have run."""


class RemoteError(RunError):
    """Replaces an exception whose class or value is not available here.

    Attributes:
        type_name: The name of the original class.
    """

    _exit: BaseException | None = None
    """The SystemExit that it replaces, with which a cell ends. None: it replaces another exception."""

    def __init__(self, message: str = "", *, step: str | None = None, type_name: str = "Exception") -> None:
        super().__init__(message, step=step)
        self.type_name = type_name


class ClusterError(MpregError):
    """A cluster operation has failed."""


class NoClusterError(ClusterError, LookupError):
    """There is no cluster of that name, or none at all."""


class ClusterStoppedError(ClusterError, RuntimeError):
    """The cluster was stopped or shut down."""


class ClusterSpecError(ClusterError, ValueError):
    """The specification of a cluster is invalid."""


class OverloadedError(ClusterError):
    """A queue is full, so the request was rejected. Try again later."""


class UnknownNodeError(ClusterError, LookupError):
    """The cluster has no node of that name."""


class FunctionError(ClusterError, ValueError):
    """A function cannot be registered."""


class ConnectError(MpregError, ConnectionError):
    """Nothing listens at the address, or the connection was refused."""


class ConnectionLostError(MpregError, ConnectionError):
    """The connection closed before the reply arrived."""


class ProtocolError(MpregError):
    """A frame is invalid."""


class ClockError(MpregError, RuntimeError):
    """Virtual time cannot advance: there are no more scheduled events, or the code uses real time."""


class WrongThreadError(MpregError, RuntimeError):
    """A blocking method was called on the event loop that it waits for."""


class NoStepError(MpregError, RuntimeError):
    """`current_step()` was called outside a step."""


class InvalidLoadError(MpregError, ValueError):
    """An option or the work of a load test is invalid. Nothing was sent."""


class LoadTestError(MpregError):
    """A load test has missed a limit, or could not go on.

    Attributes:
        load: The LoadResult with what it has measured.
    """

    load: Any = None


class MagicError(MpregError):
    """A %mpreg line, or one of its options, is invalid."""


class MissingLibraryError(MpregError, ImportError):
    """An optional library is not installed."""


def require(extra: str, *libraries: str, what: str = "this") -> None:
    """Check that libraries are installed, before they are imported.

    Args:
        extra: The extra of the package that installs them.
        what: What needs them.

    Raises:
        MissingLibraryError: If one of them is not installed.
    """
    for library in libraries:
        if find_spec(library) is None:
            reason = f"is not installed. Install it: pip install 'mpreg-lab[{extra}]'"
            if IN_BROWSER:
                reason = "this browser tab cannot load. Check the internet connection"
            raise MissingLibraryError(f"{what} needs {library}, which {reason}")


def __dir__() -> list[str]:
    return MODULES["errors"].split()
