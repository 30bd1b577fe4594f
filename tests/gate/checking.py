"""Checks or records programs, with one kernel of each kind for all of them."""

from __future__ import annotations

import math
import re
from collections.abc import Container
from dataclasses import dataclass, field, replace
from pathlib import Path

from tests.gate.comparison import (
    PYTHON,
    WHOLE,
    Finding,
    Outcome,
    differences_in,
    faults_in,
    findings_in,
    lost_overlaps,
    outcomes_of,
)
from tests.gate.crossings import crossings
from tests.gate.kernels import Kernel, Way
from tests.gate.loop_crossings import loop_crossings
from tests.gate.programs import Program, read_programs
from tests.gate.records import Reason, Record
from tests.gate.trials import Seen, run_program

DRAWN = ("first/", "graph/")
"""The programs whose parallel cells also run with `--graph` in the check of each commit."""
_PARALLEL = re.compile(r"^%%mpreg_parallel\b", re.MULTILINE)
_RACE = "which another iteration uses too"


@dataclass
class Verdict:
    """The result of checking a program.

    Attributes:
        findings: Those without a reason.
        reasons: Those that it has needed.
    """

    findings: list[Finding] = field(default_factory=list)
    reasons: set[Reason] = field(default_factory=set)

    @property
    def has_wrong_result(self) -> bool:
        """Whether a cell has a worse result. Cells do not count once a kernel has failed, as on a busy machine."""
        end = min((finding.cell for finding in self.findings if finding.aspect == "run"), default=math.inf)
        return any(finding.aspect == "result" and finding.cell < end for finding in self.findings)


def _verdict_on(findings: list[Finding], reasons: list[Reason]) -> Verdict:
    verdict = Verdict()
    for finding in findings:
        excuses = [reason for reason in reasons if reason.excuses(finding)]
        verdict.reasons.update(excuses)
        if not excuses:
            verdict.findings.append(finding)
    return verdict


def all_programs() -> list[Program]:
    return [*read_programs(), *crossings(), *loop_crossings()]


class Checker:
    """Runs programs with the `mpreg_lab` in a folder. One thread uses it at a time."""

    def __init__(self, package: Path) -> None:
        self._kernels = {way: Kernel(way, package) for way in Way}

    def check(
        self,
        program: Program,
        record: Record,
        reasons: list[Reason],
        *,
        failing: Container[str] = (),
        draws_all: bool = False,
    ) -> Verdict:
        """Compare a program with plain Python, the release, and itself without splitting and with `--graph`.

        Args:
            failing: The names of the programs that are known to differ from plain Python.
        """
        plain_runs: list[list[Seen | None]] = []
        now = self._outcomes(program, Way.PRODUCT, plain_runs)
        findings = faults_in(program, now)
        released = record.facts_of(program)
        if released is None:
            text = "it is new or was edited. Run: python -m tests.gate record"
            findings.append(Finding(program.name, record.release, 1, "record", text))
        else:
            findings += findings_in(program, now, record.release, released)
        if any(outcome.seen.is_split for outcome in now):
            whole = self._outcomes(program, Way.WHOLE, plain_runs)
            findings += faults_in(program, whole)
            findings += findings_in(program, now, WHOLE, [outcome.facts for outcome in whole])
        differences = differences_in(program, now) if program.is_exact else []
        if program.name not in failing:
            findings += differences
        elif differences:
            # Splitting may be the known defect. The record of the release still keeps it from getting worse.
            findings = [each for each in findings if (each.baseline, each.aspect) != (WHOLE, "result")]
        else:
            findings.append(Finding(program.name, PYTHON, 1, "failing", "it passes. Remove it from failing.toml"))
        verdict = _verdict_on(findings, reasons)
        if _PARALLEL.search(program.text) and (draws_all or program.name.startswith(DRAWN)):
            verdict.findings += self._changes_by_graph(program, now, plain_runs)  # No reason excuses these.
        return verdict

    def check_eagerly(
        self, program: Program, record: Record, reasons: list[Reason], failing: Container[str]
    ) -> Verdict:
        """Compare the results of a program's cells in order when they use nodes. They are too brief for that."""
        released = record.facts_of(program) or []
        once = replace(program, cells=tuple(cell for cell in program.cells if not cell.is_repeat))
        eager = self._outcomes(once, Way.EAGER, [])
        released = released[: len(eager)]
        worse = [each for each in findings_in(once, eager, record.release, released) if each.aspect == "result"]
        if f"{program.name} --eager" in failing:
            text = "it passes. Remove it from failing.toml"
            worse = [] if worse else [Finding(program.name, PYTHON, 1, "failing", text)]
        lost = lost_overlaps(once, eager, record.release, released)
        return _verdict_on([*faults_in(once, eager), *worse, *lost], reasons)

    def _changes_by_graph(
        self, program: Program, now: list[Outcome], plain_runs: list[list[Seen | None]]
    ) -> list[Finding]:
        """Return the differences in both directions, because the flag only observes."""
        cells = [replace(cell, code=cell.code and _PARALLEL.sub(r"\g<0> --graph", cell.code)) for cell in program.cells]
        drawn = self._outcomes(replace(program, cells=tuple(cells)), Way.PRODUCT, plain_runs)
        findings = [
            *faults_in(program, drawn),
            *findings_in(program, drawn, "itself without --graph", [outcome.facts for outcome in now]),
            *findings_in(program, now, "itself with --graph", [outcome.facts for outcome in drawn]),
        ]
        # Iterations that race for a file give other values each time. Both runs must have warned of that.
        pairs = enumerate(zip(now, drawn, strict=False), 1)
        racing = {cell for cell, both in pairs if all(_RACE in each.seen.messages for each in both)}
        return [each for each in findings if each.aspect != "result" or each.cell not in racing]

    def observe(self, program: Program) -> list[Outcome]:
        """Return what each cell of a program does."""
        return self._outcomes(program, Way.PRODUCT, [])

    def close(self) -> None:
        for kernel in self._kernels.values():
            kernel.close()

    def _outcomes(self, program: Program, way: Way, plain_runs: list[list[Seen | None]]) -> list[Outcome]:
        if not plain_runs:
            plain_runs.append(run_program(program, self._kernels[Way.PLAIN]))
        seen = run_program(program, self._kernels[way])
        outcomes = outcomes_of(program, seen, *plain_runs)
        if any(outcome.differences for outcome in outcomes):
            # A time that is equal before and after was also equal in between.
            plain_runs.append(run_program(program, self._kernels[Way.PLAIN]))
            outcomes = outcomes_of(program, seen, *plain_runs)
        return outcomes
