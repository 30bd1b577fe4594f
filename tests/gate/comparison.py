"""Decides whether a program does worse than plain Python, the last release, or itself without splitting."""

from __future__ import annotations

import re
from dataclasses import dataclass
from types import SimpleNamespace

import msgspec
import nbformat
from nbval.plugin import IPyNbCell, coalesce_streams, get_sanitize_patterns

from tests.gate.kernels import Output
from tests.gate.programs import Cell, Program
from tests.gate.trials import FAILED_VIEW, Seen, words_of
from tests.support.environments import ROOT

ASPECTS = ("result", "parallel", "cache", "nbval", "messages")
PYTHON = "plain Python"
WHOLE = "whole"
"""The baseline that is the same package without splitting."""
_ITEM = re.compile(r"(?P<line>.*?)(?: \(\d+\))?\[\d+\]")


class Facts(msgspec.Struct, omit_defaults=True):
    """What users can rely on in one cell. A record has these for each cell of each program.

    Attributes:
        error: The type of its exception.
        differs: The parts of its result that are not those of plain Python, such as `variable total`.
        printed: Its output, if plain Python does not run the cell and it is no workflow.
        width: How many steps can run at once.
        hits: The steps whose results come from the cache.
        messages: The kinds of its messages that plain Python does not give. `note` is a line of standard output.
        outputs: What a notebook saves.
    """

    error: str = ""
    differs: list[str] = []
    printed: list[str] = []
    width: int = 0
    hits: list[str] = []
    messages: list[str] = []
    outputs: list[Output] = []


@dataclass
class Outcome:
    """The facts of a cell, with the details that explain a finding.

    Attributes:
        differences: For each entry of `Facts.differs`, the two values.
    """

    facts: Facts
    seen: Seen
    differences: dict[str, str]


@dataclass(frozen=True)
class Finding:
    """A change for the worse.

    Attributes:
        baseline: The version of the release, `PYTHON` or `WHOLE`.
        cell: Its number, from 1.
        aspect: One of `ASPECTS`. Others cannot have a reason.
        is_in_order: Whether the notebook has run the cell in order.
        printed: What the cell has printed.
    """

    program: str
    baseline: str
    cell: int
    aspect: str
    text: str
    is_in_order: bool = False
    printed: str = ""

    def __str__(self) -> str:
        return f"{self.program}, cell {self.cell}, {self.aspect} against {self.baseline}: {self.text}"


def outcomes_of(program: Program, seen: list[Seen | None], *plain_runs: list[Seen | None]) -> list[Outcome]:
    """Compare the cells that mpreg_lab has run with plain Python. What differs between plain runs does not count."""
    outcomes = []
    before = Seen()
    for position, (cell, found) in enumerate(zip(program.cells, seen, strict=True)):
        plain, *others = [run[position] for run in plain_runs]
        if found is not None:
            differences = _differences(cell, found, plain, before) if plain else {}
            for other in others if plain else ():
                for unsteady in _differences(cell, other, plain, before):
                    differences.pop(unsteady, None)
            outcomes.append(Outcome(_facts(cell, found, plain, differences), found, differences))
        before = plain or before
    return outcomes


def findings_in(program: Program, now: list[Outcome], baseline: str, then: list[Facts]) -> list[Finding]:
    """Return in which ways a program does worse than it did."""
    cells = [cell for cell in program.cells if cell.code is not None]
    findings = []
    for number, (cell, outcome, facts) in enumerate(zip(cells, now, then, strict=True), 1):
        changes = _changes(cell, outcome, facts)
        is_in_order = outcome.seen.is_in_order
        findings += [
            Finding(program.name, baseline, number, *change, is_in_order, outcome.seen.printed) for change in changes
        ]
    return findings


def lost_overlaps(program: Program, eager: list[Outcome], baseline: str, then: list[Facts]) -> list[Finding]:
    """Return the cells whose steps could run at once, and that give nodes nothing although they give all they can."""
    return [
        Finding(program.name, baseline, number, "parallel", f"no node works. {outcome.seen.messages[:300]!r}", True)
        for number, (outcome, facts) in enumerate(zip(eager, then, strict=True), 1)
        if facts.width > 1 and outcome.seen.is_in_order and not (outcome.seen.error or outcome.seen.has_used_nodes)
    ]


def differences_in(program: Program, now: list[Outcome]) -> list[Finding]:
    """Return all differences from plain Python, and the errors of the cells that it does not run."""
    cells = [cell for cell in program.cells if cell.code is not None]
    findings = []
    for number, (cell, outcome) in enumerate(zip(cells, now, strict=True), 1):
        texts = [f"{part}: {difference}" for part, difference in outcome.differences.items()]
        if cell.plain is None and outcome.seen.error:
            texts.append(f"it raises {outcome.seen.error}: {outcome.seen.error_text[:300]}")
        findings += [Finding(program.name, PYTHON, number, "result", text) for text in texts]
    return findings


def faults_in(program: Program, now: list[Outcome]) -> list[Finding]:
    """Return what is wrong whatever the release did."""
    findings = []
    for number, outcome in enumerate(now, 1):
        seen = outcome.seen
        if FAILED_VIEW in seen.messages:
            findings.append(Finding(program.name, "any", number, "view", seen.messages.strip()))
        # The first cell only prepares the others.
        if seen.error == "KernelError" or (seen.error and number == 1):
            return [*findings, Finding(program.name, "any", number, "run", f"{seen.error}: {seen.error_text}")]
    return findings


def _differences(cell: Cell, found: Seen, plain: Seen, before: Seen) -> dict[str, str]:
    pairs = {"error": (found.error or "no error", plain.error or "no error")}
    # Other lines are messages. They must not hide a lost line, or another order.
    pairs["printed"] = ([line for line in found.lines if line in plain.lines], plain.lines)
    words = words_of(cell.plain or "")
    for name, value in plain.variables.items():
        if name in words or before.variables.get(name) != value:
            pairs[f"variable {name}"] = (found.variables.get(name), value)
    for name, content in plain.files.items():
        pairs[f"file {name}"] = (found.files.get(name), content)
    return {part: f"{ours!r} instead of {theirs!r}" for part, (ours, theirs) in pairs.items() if ours != theirs}


def _facts(cell: Cell, found: Seen, plain: Seen | None, differences: dict[str, str]) -> Facts:
    messages = found.message_kinds - (plain.message_kinds if plain else set())
    if plain and not cell.prints_times and not set(found.lines) <= set(plain.lines):
        messages.add("note")
    return Facts(
        error=found.error,
        differs=sorted(differences),
        printed=found.lines if plain is None and cell.flags is None else [],
        width=found.width,
        hits=sorted(name for name, is_hit in found.hits.items() if is_hit),
        messages=sorted(messages),
        outputs=found.outputs,
    )


def _changes(cell: Cell, outcome: Outcome, then: Facts) -> list[tuple[str, str]]:
    now, seen = outcome.facts, outcome.seen
    is_error_of_python = cell.plain is not None and "error" not in now.differs
    if now.error not in ("", then.error) and not is_error_of_python:
        return [("result", f"it raises {now.error}: {seen.error_text[:300]}")]
    if then.error and (cell.plain is None or "error" in then.differs):
        return []  # Nobody can rely on a cell that has failed.
    changes = [("result", f"{part}: {outcome.differences[part]}") for part in now.differs if part not in then.differs]
    if now.printed != then.printed:
        changes.append(("result", f"printed: {now.printed!r} instead of {then.printed!r}"))
    if 0 < now.width < then.width:
        changes.append(("parallel", f"{now.width} steps can run at once instead of {then.width}"))
    if lost := _lost_hits(outcome, then):
        changes.append(("cache", f"these steps are computed again: {', '.join(lost)}"))
    # Which steps of a failed run have ended depends on timing.
    if not now.error and (vanished := _vanished_hits(outcome, then)):
        changes.append(("cache", f"these cached steps have vanished: {', '.join(vanished)}"))
    if new := set(now.messages) - set(then.messages):
        text = seen.printed[-300:] if new == {"note"} else seen.messages[:300]
        changes.append(("messages", f"new {', '.join(sorted(new))}: {text!r}"))
    if then.messages and not now.messages and now.differs:
        changes.append(("messages", f"no message says that {', '.join(now.differs)} differs from plain Python"))
    # A saved notebook with a wrong result must fail when that is corrected.
    is_corrected = not set(then.differs) <= set(now.differs)
    if (
        now.outputs
        and then.outputs
        and not is_corrected
        and (difference := nbval_difference(cell.code, seen, then.outputs))
    ):
        changes.append(("nbval", difference))
    return changes


def _lost_hits(outcome: Outcome, then: Facts) -> list[str]:
    """Return the cached steps that are computed now. Of equal steps in one run, chance decides which one computes."""
    seen = outcome.seen
    keys = {step["name"]: step.get("key") for step in seen.steps}
    gained = [keys[name] for name in outcome.facts.hits if name not in then.hits and keys[name]]
    lost = []
    for name in [name for name in then.hits if seen.hits.get(name) is False]:
        if keys[name] in gained:
            gained.remove(keys[name])
        else:
            lost.append(name)
    return lost


def _vanished_hits(outcome: Outcome, then: Facts) -> list[str]:
    """Return the cached steps that a run lacks. A step has not vanished if cached items have replaced it."""
    missing = [name for name in then.hits if name not in outcome.seen.hits]
    new_items = [name for name in outcome.facts.hits if _ITEM.fullmatch(name) and name not in then.hits]
    # `sizes[0]` replaces `sizes`, and `f(k)[0]` replaces `(f(k) for k in ks)`.
    lines = {_ITEM.fullmatch(name)["line"] for name in new_items}
    starts = tuple(f"{line} for " for line in lines)
    if new_items and all(outcome.seen.hits.values()):  # The items of a loop that appends have the name of its list.
        starts += ("for ",)
    return [name for name in missing if name not in lines and not name.lstrip("([{").startswith(starts)]


class _SavedCell(IPyNbCell):
    """nbval's test of a cell, without the kernel that it would start."""

    def __init__(self, code: str) -> None:
        self.cell = nbformat.v4.new_code_cell(code)
        patterns = get_sanitize_patterns((ROOT / "notebooks" / "nbval_sanitize.cfg").read_text("utf-8"))
        self.parent = SimpleNamespace(
            sanitize_patterns={}, setup=None, skip_compare=("output_type", "name", "metadata")
        )
        self.colors = SimpleNamespace(FAIL="", OKBLUE="", ENDC="")
        self.difference = ""
        # Imported late, because the command line chooses the package.
        from mpreg_lab.testing import plugin

        plugin.pytest_collectstart(self.parent)
        self.parent.sanitize_patterns.update(patterns)
        plugin.pytest_itemcollected(self)

    def format_output_compare(self, key: str, saved: str, new: str) -> None:
        length = min(len(saved), len(new))
        first_difference = next((at for at in range(length) if saved[at] != new[at]), length)
        start = max(first_difference - 40, 0)
        self.difference = f"{key}: {new[start : start + 160]!r} instead of {saved[start : start + 160]!r}"


def nbval_difference(code: str, seen: Seen, saved: list[Output]) -> str:
    """Return why nbval, with the plugin of the package, fails a cell. Empty: it passes."""
    cell = type.__call__(_SavedCell, code)  # pytest reserves the ordinary call for its collectors.
    if cell.compare_outputs(*(coalesce_streams(_as_printed(each)) for each in (seen.outputs, saved))):
        return ""
    return cell.difference or cell.comparison_traceback[0]


def _as_printed(outputs: list[Output]) -> list[nbformat.NotebookNode]:
    """Give warnings the file of a cell again, for which records have a placeholder. The plugin knows that file."""
    nodes: list[nbformat.NotebookNode] = nbformat.from_dict(outputs)
    for node in nodes:
        if "text" in node:
            node.text = node.text.replace("<cell>:", "/tmp/ipykernel_1/1.py:")
    return nodes
