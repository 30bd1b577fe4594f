"""Tells a cell what its run has observed: values that could not be sent, and slow loops."""

from __future__ import annotations

import contextvars
import threading
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager

from mpreg_lab import runtime, terminal
from mpreg_lab.cells.loop_reasons import Cause
from mpreg_lab.cells.workflows.resuming import Rest, needed_rest, rest_of
from mpreg_lab.cells.workflows.uses import Use, Uses
from mpreg_lab.client.runs.run import Run
from mpreg_lab.errors import UnserialisableResultError
from mpreg_lab.libraries import catalog
from mpreg_lab.support.remarks import WORTH_ADVICE_S, may_advise
from mpreg_lab.types import StepName
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.values.packing.blame import is_plain, is_serialisable
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.record import RunStatus, StepRecord, StepStatus
from mpreg_lab.workflow.steps.blocks import REFUSAL, Missing
from mpreg_lab.workflow.steps.names import line_of

SLOW_LOOP_S = WORTH_ADVICE_S
"""A loop that is one step says so after this time."""
_EVERY_S = 0.25
_UNSENDABLE = UnserialisableResultError.__name__


def cannot_be_sent(value: object) -> bool:
    """Whether pickle refuses a variable of the notebook. Functions and the objects of this package have other ways."""
    module = module_of(type(value))
    if module.startswith("mpreg_lab.") or is_plain(value):
        return False
    # A fingerprint passes over locks and caches, and an engine that has not connected yet has nothing else.
    is_suspect = catalog.of_database(f"{module}.{type(value).__name__}") or only_references(value).unknown
    return bool(is_suspect) and not is_serialisable(value)


def rest_after(run: Run, uses: Uses) -> Rest | None:
    """Return what remains of a cell if its only failures are results that cannot be sent. Otherwise, None."""
    failures = [step for step in run.record.failed if step.fallback is None]
    if not failures or {step.failure and step.failure.type_name for step in failures} != {_UNSENDABLE}:
        return None
    return rest_of(run.cell[0], uses, _done_groups(run, uses), _groups_of(failures, uses))


def needed_rest_after(run: Run, uses: Uses, needed: Collection[str]) -> Rest | None:
    """Like `rest_after`, for steps above a line in the notebook. Also a value that has stayed on its node counts.

    Args:
        needed: The variables that must come back.
    """
    failures = [step for step in run.record.failed if step.fallback is None]
    refused = [step for step in failures if step.failure and step.failure.message.endswith(REFUSAL)]
    unsendable = [step for step in failures if step.failure and step.failure.type_name == _UNSENDABLE]
    if len(refused) + len(unsendable) < len(failures) or (not failures and run.status is not RunStatus.DONE):
        return None
    done, failed = _done_groups(run, uses), _groups_of(failures, uses)
    wanted = set(needed)
    for use in reversed(uses.statements):
        if use.group in done and any(_has_stayed(run, use.outputs[name]) for name in wanted & use.outputs.keys()):
            failed.add(use.group)
        wanted -= use.outputs.keys()
        if use.group in failed or use.group not in done:
            wanted |= use.mentions
    return needed_rest(run.cell[0], uses, done, failed) if failed else None


def _has_stayed(run: Run, step: str) -> bool:
    try:
        value = run[step]
    except Exception:  # noqa: BLE001  # Loading a result runs code of its classes. The notebook makes it instead.
        return True
    return type(value) is Missing and bool(value.kind) and value.opened is None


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
