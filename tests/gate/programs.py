"""Reads the programs of the gate from their text files. tests/README.md describes the format."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from pathlib import Path

FOLDER = Path(__file__).parent / "programs"
WORKFLOW = "%%mpreg_workflow -o run"
RESTART = "%restart"
"""The code of a cell that stands for a restart of the kernel."""


@dataclass(frozen=True)
class Cell:
    """One cell of a program.

    Attributes:
        code: What runs with mpreg_lab. None: nothing.
        plain: What plain Python runs in its place. None: nothing, so the cell is only compared with the release.
        is_repeat: Whether the gate has added it to see the hits of the cache.
    """

    code: str | None
    plain: str | None
    is_repeat: bool = False

    @property
    def flags(self) -> list[str] | None:
        """The words after `%%mpreg_workflow`. None for other cells."""
        magic, *words = (self.code or "#").partition("\n")[0].split() or ["#"]
        return words if magic in ("%%mpreg_workflow", "%%mpreg") else None

    @property
    def prints_times(self) -> bool:
        """Whether its text has times that nothing marks."""
        return not {"--plain", "--check"}.isdisjoint(self.flags or ())


@dataclass(frozen=True)
class Program:
    """The cells of a notebook.

    Attributes:
        name: Such as `loops/nested_grid`, where `loops` is its file.
        is_alone: Whether it needs kernels of its own, because it changes something that stays.
        is_weekly: Whether the check of each commit leaves it out.
        is_exact: Whether it must equal plain Python even where the release does not.
    """

    name: str
    cells: tuple[Cell, ...]
    is_alone: bool = False
    is_weekly: bool = False
    is_exact: bool = False

    @property
    def text(self) -> str:
        """The cells as a notebook has them."""
        return "\n---\n".join(cell.code.strip() for cell in self.cells if cell.code is not None)


def read_programs() -> list[Program]:
    """Return the programs of all files."""
    return [program for path in sorted(FOLDER.glob("*.txt")) for program in parse(path.stem, path.read_text("utf-8"))]


def parse(group: str, text: str) -> list[Program]:
    """Return the programs in the text of a file."""
    preamble, *sections = re.split(r"^#### ", text, flags=re.MULTILINE)
    programs = []
    for section in sections:
        heading, _, body = section.partition("\n")
        name, *marks = heading.split()
        if unknown := set(marks) - {"alone", "weekly", "exact"}:
            raise ValueError(f"{group}/{name}: a program can be 'alone', 'weekly' or 'exact', not {unknown.pop()!r}")
        first, *others = re.split(r"^---(?: (.*))?$\n?", body, flags=re.MULTILINE)
        cells = [plain_cell(preamble + first)]
        for kind, code in zip(others[::2], others[1::2], strict=True):
            cells.append(_cell(kind, code.rstrip() + "\n", f"{group}/{name}"))
        programs.append(
            Program(f"{group}/{name}", with_repeats(cells), "alone" in marks, "weekly" in marks, "exact" in marks)
        )
    return programs


def plain_cell(code: str) -> Cell:
    return Cell(code, code)


def workflow_cell(code: str, flags: str) -> Cell:
    return Cell(f"{WORKFLOW} {flags}\n{code}", code)


def with_repeats(cells: list[Cell]) -> tuple[Cell, ...]:
    """Run the last workflow cell again until it has run twice with the cache."""
    workflows = [cell for cell in cells if cell.flags is not None]
    if not workflows or {"--dry-run", "--detach", "--check"} & set(workflows[-1].flags):
        return tuple(cells)
    last = workflows[-1]
    cached = last if "--cache" in last.flags else replace(last, code=last.code.replace("\n", " --cache\n", 1))
    missing = 2 - workflows.count(cached)
    return (*cells, *[replace(cached, is_repeat=True)] * missing)


def _cell(kind: str | None, code: str, program: str) -> Cell:
    if kind is None:
        return workflow_cell(code, "--assign")
    if kind == "bare":
        return workflow_cell(code, "")
    if kind.startswith("--"):
        return workflow_cell(code, kind)
    if kind.startswith("%%"):
        return Cell(f"{kind}\n{code}", code)
    others = {
        "py": plain_cell(code),
        "api": Cell(code, None),
        "reference": Cell(None, code),
        "restart": Cell(RESTART, RESTART),
    }
    if kind not in others:
        raise ValueError(f"{program}: after '---' come flags, a cell magic, 'bare' or one of {list(others)}: {kind!r}")
    return others[kind]
