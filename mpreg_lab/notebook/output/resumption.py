"""Decides whether a cell goes on after a run that lacks values or has wrong ones, and keeps its output in order."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout, suppress
from typing import Any, TextIO, cast

from mpreg_lab import runtime
from mpreg_lab.cells.workflows.damage import Damage, Doubt
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.cells.workflows.resuming import OF_ITEMS, Progress, Rest, can_leave_to_notebook, rest_of
from mpreg_lab.cells.workflows.uses import Uses
from mpreg_lab.client.arguments import check_arguments
from mpreg_lab.client.runs.run import Run
from mpreg_lab.errors import RunError, UnserialisableArgumentError, UnserialisableResultError
from mpreg_lab.stages.review import find_damage, findings_of_step, groups_from, may_be_doubted, refuse, withdraw
from mpreg_lab.types import StepName
from mpreg_lab.values.packing.code_pickling import SAME_PYTHON
from mpreg_lab.workflow.cache_options import every_step
from mpreg_lab.workflow.model import SENT_FUNCTION, Ref, Step, Workflow, follow
from mpreg_lab.workflow.plan import function_name, map_steps
from mpreg_lab.workflow.record import RunStatus, StepRecord
from mpreg_lab.workflow.steps.blocks import REFUSAL, stayed_in
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.output_codec import Text, decode, unmarked
from mpreg_lab.workflow.steps.stand_ins import TooManyStepsError, failing_with

_TOO_LONG = TooManyStepsError.__name__
_NOT_STARTED = (UnserialisableArgumentError.__name__, _TOO_LONG)
_UNSENT = (UnserialisableArgumentError.__name__, UnserialisableResultError.__name__)
_PLACEHOLDER_BYTES = 500
"""The pickle of a placeholder is smaller."""
_REST = 50
"""A search for lost changes reads all steps so far. The next one waits for this multiple of its time."""


class HeldOutput:
    """The output of the steps below a line that runs again. It appears when the lines above it have run."""

    def __init__(self) -> None:
        self._writers: list[tuple[int, Callable[[], object]]] = []

    def add(self, line: int, write: Callable[[], object]) -> None:
        """Keep the output of a line."""
        self._writers.append((line, write))
        self._writers.sort(key=lambda each: each[0])

    def write_above(self, line: float = math.inf) -> None:
        """Write the output of the lines above one."""
        while self._writers and self._writers[0][0] < line:
            self._writers.pop(0)[1]()


class _Skipping:
    """A stream that leaves out some lines, in their order. Others pass, such as those with the time of a run."""

    def __init__(self, stream: TextIO, skipped: str) -> None:
        self._stream = stream
        self._skipped = skipped.splitlines(keepends=True)
        self._begun = ""

    def write(self, text: str) -> int:
        lines, self._begun = (self._begun + text).splitlines(keepends=True), ""
        for line in lines:
            if line in self._skipped:
                del self._skipped[: self._skipped.index(line) + 1]
            elif any(each.startswith(line) for each in self._skipped):
                self._begun = line
            else:
                self._stream.write(line)
        return len(text)

    def end(self) -> None:
        self._stream.write(self._begun)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


@contextmanager
def without_repeating(printed: str) -> Iterator[None]:
    """Drop the prints in this context that the cell has shown as the output of steps, before it knew of a problem."""
    texts = [part for part in decode(printed) if isinstance(part, Text) and part.notice is None]
    with ExitStack() as stack:
        for stream, redirect, is_error in (sys.stdout, redirect_stdout, False), (sys.stderr, redirect_stderr, True):
            if shown := "".join(unmarked(each.stored) for each in texts if each.is_error is is_error):
                skipping = _Skipping(stream, shown)
                stack.callback(skipping.end)
                stack.enter_context(redirect(cast("TextIO", skipping)))
        yield


class Resumption:
    """What the run of a cell that waits leaves to that cell.

    Args:
        variables: Those that the cell reads.
        needed: If the notebook runs lines below the steps, the variables that must come back from the nodes.
        held: Is the same for all parts of the cell.

    Attributes:
        rest: What remains to do, after `decide`. None: nothing, or the cell fails.
        damage: What doubts have made invalid, as far as they are known.
        error: What the cell raises, because it cannot make up for these. None: it need not.
        doubts_of_values: Returns the doubts that only appear when the notebook prepares its variables.
        large_remote: Returns those of some steps whose results are large, and on another machine.
        shown: The output that the cell has shown of the lines that run again.
    """

    def __init__(
        self, outcome: Outcome, variables: Mapping[str, object], needed: Collection[str], held: HeldOutput
    ) -> None:
        self._outcome = outcome
        self._uses = outcome.uses
        self._variables = variables
        self._examined: set[int] = set()
        self._next_look_s = 0.0
        self._needed = needed
        self._is_decided = False
        self.held = held
        self.rest: Rest | None = None
        self.damage: Damage | None = None
        self.error: RunError | None = None
        self.doubts_of_values: Callable[[Run, Rest | None], Sequence[Doubt]] = lambda _run, _rest: ()
        self.large_remote: Callable[[Run, Collection[StepName]], Collection[StepName]] = lambda _run, _steps: ()
        self.shown = ""

    def doubted_lines(self) -> set[int]:
        """Return the lines that should have run in the notebook, as far as they can."""
        if self.damage is None:
            return set()
        # What the repeated lines load, the notebook then has, and sends to the steps of the next execution.
        lost = self.damage.lost if self.rest is None else self.damage.lost - self.damage.loading
        groups = [group for group in lost if can_leave_to_notebook(self._uses, [group])]
        return {use.line for use in self._uses.statements if use.group in groups}

    def must_hold(self, run: Run, key: int, line: int, printed: str) -> bool:
        """Whether the output of a step that has ended must wait, because a doubt may let its line run again."""
        findings = () if key in self._examined else findings_of_step(printed)
        if any(may_be_doubted(each, self._uses) for each in findings):
            if runtime.monotonic() < self._next_look_s:
                return True
            began_s = runtime.thread_time()
            self._examined.update(row for row, status in enumerate(list(run.record.table.status)) if status.ended)
            try:
                self.damage = find_damage(self._outcome, self._variables, run, with_notebook=True)
            except Exception:  # noqa: BLE001  # Other threads are changing the run, and perhaps the user's values.
                self._examined.clear()
                return True
            self._next_look_s = runtime.monotonic() + _REST * (runtime.thread_time() - began_s)
        return self.damage is not None and line >= self.damage.line

    def decide(self, run: Run) -> Rest | None:
        """Return what remains after a run that has ended. Only the first call examines the run."""
        if not self._is_decided and run.done:
            self._is_decided = True
            if run._review is not None:
                run._review.leave_to_cell()
            known: list[Doubt] = []
            self._judge(run, known)
            # The lines that run again need the originals in all values that are kept.
            while found := [each for each in self._doubts_of_kept_values(run) if each not in known]:
                known += found
                self._judge(run, known)
            self._apply(run)
        return self.rest

    def _judge(self, run: Run, known: Sequence[Doubt]) -> None:
        self.damage = find_damage(self._outcome, self._variables, run, known=known, with_notebook=True)
        progress = self._progress_of(run)
        self.rest = None if progress is None else rest_of(self._uses, progress)

    def _doubts_of_kept_values(self, run: Run) -> Sequence[Doubt]:
        return () if self.damage is not None and self.rest is None else self.doubts_of_values(run, self.rest)

    def _apply(self, run: Run) -> None:
        uses, damage = self._uses, self.damage
        if damage is not None and self.rest is None:
            self.error = refuse(run, uses, damage, "The notebook cannot repeat the lines")
        elif damage is not None and self.rest is not None:
            text = f"the notebook has computed it again, because {damage.doubt.reason}. Use its variable"
            withdraw(run, uses, self.rest.groups, text)
            if damage.rewinds:
                uses.drawn_here.rewind(damage.line)

    def _progress_of(self, run: Run) -> Progress | None:
        """Return how far a run has come. None: it is complete, or has failed for another reason too."""
        uses = self._uses
        failures = [step for step in run.record.failed if step.fallback is None]
        if run.status is not (RunStatus.FAILED if failures else RunStatus.DONE):
            return None
        # A step may only have failed because it lacked a change. Otherwise, its line fails again, in its turn.
        below = set() if self.damage is None else groups_from(self.damage.line, uses)
        failures = [step for step in failures if may_resume(step) or uses.group_of(step.name) not in below]
        if not all(map(may_resume, failures)):
            return None
        wanted = {*self._needed, *_left_for_later_cells(run, self._outcome, self.large_remote)}
        if not (failures or wanted or below):
            return None
        too_long = _groups_of([step for step in failures if _kind_of(step) == _TOO_LONG], uses)
        done, unsent = _done_groups(run, uses), _groups_of(failures, uses) - too_long
        for use in reversed(uses.statements):
            if use.group in done and any(_has_stayed(run, use.outputs[name]) for name in wanted & use.outputs.keys()):
                unsent.add(use.group)
            wanted -= use.outputs.keys()
            if use.group in unsent or use.group not in done:
                wanted |= use.mentions
        started = [step for step in run.record.steps.values() if step.attempts and _kind_of(step) not in _NOT_STARTED]
        causes = {uses.group_of(step.name): step.failure.message for step in failures if step.failure is not None}
        left_loops = {group: text for group, text in causes.items() if text.startswith(OF_ITEMS)}
        return Progress(done, done | _groups_of(started, uses), unsent, too_long, self.damage, left_loops)


def may_resume(step: StepRecord) -> bool:
    """Whether a step has only failed because it is a step, so that its line may work in another way."""
    # With another Python, no line would work. Running them all in the notebook would hide that.
    if step.failure is None or SAME_PYTHON in step.failure.message:
        return False
    return step.failure.type_name in (*_UNSENT, _TOO_LONG) or step.failure.message.endswith(REFUSAL)


def with_stand_ins(workflow: Workflow, uses: Uses) -> Workflow | None:
    """Return a workflow whose lines fail at once if their arguments cannot be sent. None: the notebook cannot help."""
    members: dict[int | None, list[Step]] = {}
    for step in every_step(workflow):
        members.setdefault(uses.group_of(step.name), []).append(step)
    errors: dict[int | None, UnserialisableArgumentError] = {}
    for group, steps in members.items():
        try:
            check_arguments(steps)
        except UnserialisableArgumentError as error:
            errors[group] = error
    groups = {group for group in errors if group is not None}
    if not errors or None in errors or not can_leave_to_notebook(uses, groups):
        return None

    def changed(step: Step) -> Step:
        group = uses.group_of(step.name)
        if group not in errors:
            return step
        # One failure is enough. The other steps of the line need its result, and are skipped.
        first = members[group][0].name
        needs = () if step.name == first else (Ref(first),)
        function = failing_with(errors[group], function_name(step))
        return Step(step.name, SENT_FUNCTION, (function, *needs), cache=False, always_run=True)

    return map_steps(workflow, changed)


def _left_for_later_cells(
    run: Run, outcome: Outcome, large_remote: Callable[[Run, Collection[StepName]], Collection[StepName]]
) -> list[str]:
    """Return the variables that have stayed on their nodes. Unless the cell assigns, no line has used them."""
    uses = outcome.uses
    found = []
    lasting = {name for use in uses.statements for name in use.lasting} if uses.assigns else set()
    of_blocks = {name: places for name, places in outcome.results.items() if name in lasting and places}
    of_blocks = {name: places for name, places in of_blocks.items() if _is_block(run, places[0].step)}
    # A placeholder is small. Other results are fetched for the variables anyway.
    large = large_remote(run, [places[-1].step for places in of_blocks.values()])
    for name, places in of_blocks.items():
        with suppress(Exception):  # Its line has no result.
            if places[-1].step not in large and stayed_in(follow(run._stored(places[0].step), places[0])) is not None:
                found.append(name)
    for use in uses.unread_assignments():
        for name, step in use.outputs.items():
            # Fetching each result would slow down all cells.
            is_suspect = use.has_local_items or (_is_block(run, step) and _has_arrived_small(run, step))
            if is_suspect and _has_stayed(run, step):
                found.append(name)
    return found


def _has_arrived_small(run: Run, step: str) -> bool:
    payload = run._arrived.payloads.get(StepName(step))
    return payload is not None and (payload.is_loaded or payload.size_bytes < _PLACEHOLDER_BYTES)


def _is_block(run: Run, step: str) -> bool:
    """Whether a step runs statements. Any other one fails if its result cannot be sent."""
    line = None if run.record.cell is None else run.record.cell.of(step)
    return line is not None and (line.is_code or line.is_part)


def _has_stayed(run: Run, step: str) -> bool:
    try:
        return stayed_in(run._stored(step)) is not None
    except Exception:  # noqa: BLE001  # Loading a result runs code of its classes. The notebook makes it instead.
        return True


def _kind_of(step: StepRecord) -> str:
    return "" if step.failure is None else step.failure.type_name


def _groups_of(steps: Iterable[StepRecord], uses: Uses) -> set[int]:
    return {group for step in steps if (group := uses.group_of(step.name)) is not None}


def _done_groups(run: Run, uses: Uses) -> set[int]:
    record = run.record
    known = {*map(line_of, record.table.names), *record.table.names, *(group.name for group in record.groups)}
    unfinished = {group for name, group in uses.groups.items() if name not in known}
    unfinished |= _groups_of(filter(_is_unfinished, record.steps.values()), uses)
    return set(uses.groups.values()) - unfinished


def _is_unfinished(step: StepRecord) -> bool:
    return not step.status.succeeded and step.fallback is None
