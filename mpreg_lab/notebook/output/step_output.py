"""Shows under a cell what it would show without the magic: prints, warnings, figures, and the last value."""

from __future__ import annotations

import contextvars
import shlex
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from itertools import groupby

from mpreg_lab import terminal
from mpreg_lab.cells.workflows.exits import Exit, first_exit, has_exited
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.client.runs.run import Run
from mpreg_lab.log_records import deliver
from mpreg_lab.notebook.earlier_runs import line_for, words_for
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import listed
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.record import RunStatus, StepStatus
from mpreg_lab.workflow.stage_output import keys_with_output, output_of
from mpreg_lab.workflow.steps import names
from mpreg_lab.workflow.steps.blocks import Missing
from mpreg_lab.workflow.steps.containers import find
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind
from mpreg_lab.workflow.steps.output_codec import (
    Figure,
    Part,
    Text,
    decode,
    encode,
    is_plain,
    unmarked,
    without_notices,
)

from . import outlets
from .cell_stages import LoopFailures
from .resumption import Resumption, may_resume

MOST_CHARACTERS = 100_000
"""How much text a cell shows. The notebook is saved with it."""
_EVERY_S = 0.25
_NOT_RUN = (StepStatus.SKIPPED, StepStatus.CANCELLED)


def line_of(step: str, lines: Mapping[StepName, int]) -> int:
    """Return the line of the cell that defines a step, from 1. Return 0 if there is none."""
    if step in lines:
        return lines[StepName(step)]
    # The steps of a fan-out over a result were unknown when the cell was parsed.
    return lines.get(StepName(step.rpartition("[")[0]), 0)


def exit_of(run: Run) -> Exit | None:
    """Return where `sys.exit` ends the cell of a run. None: it does not."""
    if not run.done or run.status is not RunStatus.FAILED:
        return None
    return first_exit(run.record, run._untolerated(), lambda step: line_of(step, run.cell[1]))


class StepOutput:
    """Writes the output of each step once, when it has ended and those of all earlier lines have.

    Args:
        outcome: Where the value of the last line is. None: the run is not that of a cell.
        variables: Those of the notebook, by which advice names the run.
        loops: Receives the errors of loops that have not run. None: nothing raises these.
        resumption: Tells which lines run again after the run. None: none do.
    """

    def __init__(
        self,
        run: Run,
        outcome: Outcome | None,
        variables: Mapping[str, object],
        loops: LoopFailures | None = None,
        resumption: Resumption | None = None,
    ) -> None:
        self._resumption = resumption
        self._loops = loops or LoopFailures()
        self._run = run
        self._outcome = outcome
        self._variables = variables
        self._without_output: dict[StepName, None] = {}
        """The steps and fan-outs whose results were cached without their output."""
        self._written: set[int] = set()
        self._notes: set[str] = set()
        self._room = MOST_CHARACTERS
        self._places: list[tuple[int, int]] = []
        """The line and the key of the steps whose turn has not come, last first."""
        self._count = 0
        self._is_rerun = False
        self._shown_before: set[StepName] = set()
        self._writing = threading.Lock()
        self._open: list[Part] = []
        """The figures that steps have left open. As in Python, they wait for `plt.show()` or the end of the cell."""

    @contextmanager
    def following(self, assign: Callable[[], object]) -> Iterator[None]:
        """Write the output while the cell waits in this context, and the rest at its end.

        Args:
            assign: Assigns the variables of the cell. Displaying the last value runs code that may read them.
        """
        over = threading.Event()

        def follow() -> None:
            while not over.wait(_EVERY_S):
                with self._writing:
                    self._write_ended()

        # The context identifies the cell for the kernel.
        here = contextvars.copy_context().run
        thread = threading.Thread(target=here, args=(follow,), name="mpreg-output", daemon=True)
        try:
            thread.start()
            yield
        finally:
            over.set()
            if thread.is_alive():
                thread.join()
            self.write_rest(self._printed().copy(), assign)

    def switch_to(self, rerun: Run) -> None:
        """Go on with a run that reuses the results of this one."""
        with self._writing:
            names = self._run.record.table.names
            self._shown_before = {names[key] for key in self._written}
            self._run, self._is_rerun = rerun, True
            self._written, self._places, self._count = set(), [], 0

    def _printed(self) -> dict[int, str]:
        return self._run._whole_output() if self._is_rerun else self._run.record.table.printed

    def write_rest(self, output: Mapping[int, str], assign: Callable[[], object] = lambda: None) -> None:
        """Write what has not been written of this output of the steps, and the last value."""
        end = None if self._outcome is None else exit_of(self._run)
        resumption = self._resumption
        rest = None if resumption is None else resumption.decide(self._run)
        refused = None if resumption is None or resumption.error is None else resumption.damage
        for key in sorted(keys_with_output(self._run.record, output), key=self._place):
            line = self._place(key)[0]
            if resumption is not None and rest is not None and line >= min(rest.lines):
                if line not in rest.lines:  # The others print again.
                    resumption.held.add(line, partial(self._write_held, key, output))
                elif key in self._written:
                    resumption.shown += self._output_of(key, output)
            elif (end is None or line <= end.line) and (refused is None or line <= refused.line):
                self._write_in_turn(key, output)
        self._say_what_is_missing()
        if rest is None:
            if resumption is not None:
                resumption.held.write_above()
            if refused is None:
                self._show_last_value(assign)
        self._show(encode(*self._open))

    def _write_in_turn(self, key: int, output: Mapping[int, str]) -> None:
        if self._resumption is not None:
            self._resumption.held.write_above(self._place(key)[0])
        self._write(key, output)

    def _write_held(self, key: int, output: Mapping[int, str]) -> None:
        self._write(key, output)
        figures, self._open = self._open, []
        self._show(encode(*figures))

    def _show_last_value(self, assign: Callable[[], object]) -> None:
        outcome = self._outcome
        if outcome is None or not outcome.has_value or self._run.status is not RunStatus.DONE:
            return
        assign()
        value = outcome.value(self._run._shown) if find(((outcome.last,),), Ref) else outcome.last
        if type(value) is Missing:
            terminal.say(f"<a {value.kind}, which cannot be sent from its node>")
        elif value is not None:
            outlets.show(value)

    def _say_what_is_missing(self) -> None:
        if not self._without_output:
            return
        numbers = sorted({line_of(name, self._run.cell[1]) or self._first_line(name) for name in self._without_output})
        lines = f"line{'s' * (len(numbers) > 1)} {listed(map(str, numbers), 8)}"
        first = next(iter(self._without_output))
        rerun = shlex.join(["%mpreg", "rerun", *words_for(self._run, self._variables), "--from", first])
        terminal.say(
            f"{lines}: cached with no output, so any prints and figures are missing here. "
            f"To compute {first!r} again: {rerun}"
        )

    def _first_line(self, fan_out: StepName) -> int:
        return line_of(self._run.record.members(fan_out)[0], self._run.cell[1])

    def _place(self, key: int) -> tuple[int, int]:
        return line_of(self._run.record.table.names[key], self._run.cell[1]), key

    def _write_ended(self) -> None:
        run = self._run
        table = run.record.table
        if not (printed := self._printed()):
            return
        count = min(len(table.names), len(table.status))  # Another thread may be adding rows.
        if count > self._count:
            self._places += map(self._place, range(self._count, count))
            self._places.sort(reverse=True)
            self._count = count
        # These lines can still get steps, so the lines below them wait for the end of the run.
        growing = [line_of(each.step.name, run.cell[1]) for each in run.template.fan_outs] if run.template else []
        while self._places:
            line, key = self._places[-1]
            if not table.status[key].ended or line > min(growing, default=line):
                return
            if self._is_unfinished_loop(key):  # The items before the failed one may still run.
                return
            if table.status[key] is StepStatus.FAILED and self._loops.may_repeat(table.names[key]):
                return
            if table.status[key] is StepStatus.FAILED and self._may_resume(table.names[key]):
                return
            if self._resumption is not None and self._resumption.must_hold(run, key, line, printed.get(key, "")):
                return
            self._write_in_turn(key, printed)
            if table.status[key] is StepStatus.FAILED and has_exited(run.record.steps[table.names[key]]):
                return  # Plain Python prints nothing below an exit.
            self._places.pop()

    def _may_resume(self, name: StepName) -> bool:
        return self._resumption is not None and may_resume(self._run.record.steps[name])

    def _write(self, key: int, output: Mapping[int, str]) -> None:
        if self._run.record.table.names[key] in self._shown_before:
            return
        if key in self._written or not (printed := self._output_of(key, output)):
            return
        self._written.add(key)

        def is_about_output(notice: Notice) -> bool:
            if notice.kind == NoticeKind.NO_OUTPUT:
                self._without_output[names.line_of(self._run.record.table.names[key])] = None
            return notice.kind == NoticeKind.NO_OUTPUT

        if not is_plain(printed):
            printed = self._with_open_figures(without_notices(printed, is_about_output))
        self._show(printed)
        deliver(printed)  # The records in text for which the cell has no room.

    def _with_open_figures(self, printed: str) -> str:
        """Return an output with the figures that were open before its first one. Keep those that it leaves open."""
        shown: list[Part] = []
        parts = decode(printed)
        for part in parts:
            if isinstance(part, Figure) and part.is_open:
                self._open += [part, *parts]
            elif isinstance(part, Figure):
                shown += [*self._open, part]
                self._open = []
            else:
                shown.append(part)
        return encode(*shown)

    def _is_unfinished_loop(self, key: int) -> bool:
        """Whether a step is the rest of a loop that has ended without running, because a stage has failed."""
        record = self._run.record
        line = None if record.cell is None else record.cell.lines.get(record.table.names[key])
        return line is not None and bool(line.stages) and record.table.status[key] in _NOT_RUN

    def _output_of(self, key: int, output: Mapping[int, str]) -> str:
        if self._is_unfinished_loop(key) and self._outcome is not None:
            output = {**output, key: self._loops.output_until_failure(self._run, self._run.record.table.names[key])}
        return output_of(self._run.record, key, output)

    def _show(self, printed: str) -> None:
        if is_plain(printed) and len(printed) <= self._room:
            terminal.write(printed)
            self._room -= len(printed)
            return
        printed = terminal.without_repeats(printed, self._notes)
        for are_figures, parts in groupby(decode(printed), lambda part: isinstance(part, Figure)):
            if are_figures:
                terminal.write(encode(*parts))
            elif self._room >= 0:
                self._write_text(list(parts))

    def _write_text(self, parts: list[Part]) -> None:
        text = unmarked(encode(*parts))
        if len(text) <= self._room:
            _write_streams(parts)
        else:
            terminal.write(text[: self._room])
            run = line_for(self._run, self._variables)
            terminal.say(
                f"\n[... A cell shows {MOST_CHARACTERS:,} characters. To see all output: {run}.print_output()]"
            )
        self._room -= len(text)


def _write_streams(parts: list[Part]) -> None:
    """Write each part to its stream. A kernel sends the streams separately, so only a flush keeps their order."""
    previous = terminal.stdout()
    for part in parts:
        stream = terminal.stderr() if isinstance(part, Text) and part.is_error else terminal.stdout()
        if stream is not previous:
            previous.flush()
            previous = stream
        if stream is terminal.stdout():
            terminal.replay(part)
        else:
            terminal.write(unmarked(encode(part)), stream)
    if previous is not terminal.stdout():
        previous.flush()
