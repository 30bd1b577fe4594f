"""Tells a cell which values of the notebook cannot be sent, and which of its loops are slow."""

from __future__ import annotations

import contextvars
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from mpreg_lab import runtime, terminal
from mpreg_lab.cells.loop_reasons import Cause
from mpreg_lab.cells.workflows.uses import Use, Uses
from mpreg_lab.client.runs.run import Run
from mpreg_lab.libraries import catalog
from mpreg_lab.support.remarks import WORTH_ADVICE_S, may_advise
from mpreg_lab.types import StepName
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.values.packing.blame import is_plain, is_serialisable
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.record import StepStatus
from mpreg_lab.workflow.steps.blocks import is_open_file

SLOW_LOOP_S = WORTH_ADVICE_S
"""A loop that is one step says so after this time."""
_EVERY_S = 0.25


def cannot_be_sent(value: object) -> bool:
    """Whether pickle refuses a variable of the notebook. Functions and the objects of this package have other ways."""
    if is_open_file(value):  # Its copy would not move the original on.
        return True
    module = module_of(type(value))
    if module.startswith("mpreg_lab.") or is_plain(value):
        return False
    # A fingerprint passes over locks and caches, and an engine that has not connected yet has nothing else.
    is_suspect = catalog.of_database(f"{module}.{type(value).__name__}") or only_references(value).unknown
    return bool(is_suspect) and not is_serialisable(value)


def _slow_loop(line: int, caption: CellLine | None) -> str:
    if caption is not None and caption.stages:
        return f"line {line} has slow calls that are no stages, so these run one after another"
    reason = f": {caption.why_whole}" if caption is not None and caption.why_whole else ""
    if reason.endswith(Cause.NO_KNOWN_WORK.value):  # By now, one is known to be slow.
        reason = ""
    return f"line {line} is one step, so its items run one after another{reason}"


def _loops_with_the_work(uses: Uses) -> dict[int, int]:
    """Return the line of the loop in each group, if no other line can be the slow one. Only whole steps are timed."""
    groups: dict[int, list[Use]] = {}
    for use in uses.statements:
        groups.setdefault(use.group, []).append(use)
    lines = {}
    for group, members in groups.items():
        suspects = [use for use in members if not use.is_brief] or [use for use in members if use.is_serial]
        if len(suspects) == 1 and suspects[0].is_serial:
            lines[group] = suspects[0].line
    return lines


@contextmanager
def naming_slow_loops(run: Run, uses: Uses) -> Iterator[None]:
    """While the cell waits in this context, name a slow line whose loop or `apply` is a single step."""
    lines = _loops_with_the_work(uses)
    templates = [fan_out.step.name for fan_out in run.template.fan_outs] if run.template else []
    captions = run.record.cell.lines if run.record.cell is not None else {}
    of_slow_rests = {
        name for each in captions.values() if each.has_serial_work for loop in each.stages for name in loop
    }
    for name in (*templates, *(group.name for group in run.record.groups)):
        if name not in of_slow_rests:
            lines.pop(uses.groups.get(name, -1), None)
    if not lines:
        yield
        return
    over = threading.Event()

    def follow() -> None:
        since_s: dict[str, float] = {}
        while lines and not over.wait(_EVERY_S):
            steps = run.record.steps
            for name, group in uses.groups.items():
                if group in lines and name in steps and steps[StepName(name)].status is StepStatus.RUNNING:
                    now_s = runtime.monotonic()
                    if now_s - since_s.setdefault(name, now_s - _EVERY_S) >= SLOW_LOOP_S:
                        text = _slow_loop(lines.pop(group), captions.get(name))
                        if may_advise():
                            terminal.say(text)

    # The context identifies the cell for the kernel.
    thread = threading.Thread(target=contextvars.copy_context().run, args=(follow,), name="mpreg-loops", daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
