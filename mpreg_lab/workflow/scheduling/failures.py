"""What a run remembers about failed attempts and crashes, and the errors of steps whose nodes were lost."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

from mpreg_lab.errors import NodeLostError
from mpreg_lab.types import NodeName, StepName
from mpreg_lab.workflow.record import Failure, Fallback, StepTable

from .events import Raised
from .fallbacks import FailureCounts
from .retries import delay_s
from .rows import Rows

_MOST_IDLE_CRASHES = 3
"""If nodes crash more often without starting a step of a run, the steps that they receive may be the cause."""


class FailureHistory:
    """The earlier failures of a run, which decide where, when and whether its steps run.

    Args:
        random: Returns a random number from 0 to 1, for jitter.

    Attributes:
        nodes: The nodes on which a step has failed, by its key.
        suspects: The steps that were running together when their node crashed.
    """

    def __init__(self, rows: Rows, table: StepTable, random: Callable[[], float]) -> None:
        self.nodes: dict[int, set[NodeName]] = {}
        self.suspects: set[int] = set()
        self._rows = rows
        self._table = table
        self._random = random
        self._last: dict[int, tuple[object, Failure]] = {}  # the last failure of a step that is sent again
        self._idle_crashes = 0
        self._counts: FailureCounts | None = None  # Most runs never need it.

    # --- steps that are sent again ---

    def avoid(self, key: int, node: NodeName) -> bool:
        """Note that a step has failed on a node. Return whether it is the first time there."""
        nodes = self.nodes.setdefault(key, set())
        is_new = node not in nodes
        nodes.add(node)
        return is_new

    def retried(self, event: Raised) -> float:
        """Note the failure of a step that is retried. Return the pause before that, in seconds."""
        self._last[event.key] = event.error, event.failure
        step = self._rows.steps[event.key]
        return delay_s(step, event.attempt, event.retry_after_s, self._random() if step.jitter else 0.0)

    def unreached(self, key: int, node: NodeName) -> tuple[object, Failure]:
        """Note that a step has not started on a lost node. Return why it fails if no other node can run it."""
        self._last[key] = self.cause(key, never_reached(node, self._rows.steps[key].name))
        return self._last[key]

    def cause(self, key: int, error: Exception) -> tuple[object, Failure]:
        """Return why a step without a node fails. An earlier exception is more useful than the lack of a node."""
        return self._last.get(key) or (error, failure_of(error))

    def release_errors(self) -> None:
        """Release the exceptions at the end of the run, because their frames can hold large values."""
        self._last.clear()

    # --- crashes ---

    def crashed(self, running: Collection[int]) -> str:
        """Note that a node has crashed while these steps ran. Return what their errors must add to the reason."""
        if running:
            self._idle_crashes = 0
        else:
            self._idle_crashes += 1
        if len(running) < 2:
            return ""
        self.suspects.update(running)
        return f" while {len(running)} steps ran there or had results to send, any of which may be the cause"

    def expect_restart(self) -> None:
        """Note that a node may be restarted after a timeout, which looks like a crash without a running step."""
        self._idle_crashes = 0

    @property
    def blames_unstarted(self) -> bool:
        """Whether a crash costs the steps that had not started an attempt. Otherwise, it could repeat forever."""
        return self._idle_crashes > _MOST_IDLE_CRASHES

    # --- max_failures ---

    def count(self, key: int, *, is_open: bool) -> tuple[Fallback | None, Iterable[int]]:
        """Count a final failure. Return its fallback if it is tolerated, and the steps that must not start."""
        self._counts = self._counts or FailureCounts(self._rows, self._table)
        return self._counts.failed(key, is_open=is_open)

    def stopped_by(self, key: int) -> int | None:
        """Return the failed step because of which this one must not start. None: it may."""
        return None if self._counts is None else self._counts.stopped_by(key)


def retry_advice(step: str = "it") -> str:
    """Return what to do if an outcome or a result was lost. Single calls and joblib cannot allow retries."""
    return (
        f"If it is safe to run {step} again, do so, or allow retries: retries(n) in a workflow, "
        "Step(..., retries=n), parallel_map(..., retries=n), or cluster.options(retries=n) for submit, map and apply"
    )


def lost_in_progress(node: NodeName, step: StepName, attempt: int, reason: str) -> NodeLostError:
    """Return the error of a step whose node was lost before it reported the outcome."""
    return NodeLostError(
        f"node {node!r} was lost with step {step!r} in progress (attempt {attempt}): {reason and reason + '; '}the "
        f"step may or may not have run. {retry_advice()}",
        step=step,
    )


def never_reached(node: NodeName, step: StepName) -> NodeLostError:
    """Return the error of a step that could not be sent to its node, if there is no other one."""
    return NodeLostError(
        f"node {node!r} was lost before step {step!r} reached it, and no other node could run the step. If the node "
        f"has ended, restart it where the cluster was started: cluster.restart({node!r}). Otherwise, run the step "
        "again when the node can be reached",
        step=step,
    )


def failure_of(error: BaseException, traceback: str = "") -> Failure:
    """Convert an exception to text."""
    return Failure(type(error).__name__, str(error), traceback)
