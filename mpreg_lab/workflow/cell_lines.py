"""How the steps of a workflow belong to the lines of a notebook cell, in whose words views and the cache speak."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Annotated

import msgspec

from .steps.names import line_of

KEPT_BYTES = 32_000_000
"""How much the temporary results of a run may take that stay readable. More would push other results to disk."""
LEAST_ROOM_BYTES = 16 * 1024
"""A result of this size needs no weighing by the entry node, so it can return together with others."""
EXCERPT = "excerpt of "
"""Begins the names of the stages that only reduce a result, which users do not see."""
LEFT_OUT = "<left out>"
"""The fallback of a stage with `on_error("skip")`. A gap in the list of results would move the later ones."""
FOR_FILE = "may write a file"
"""Ends the reason of a wait for the writer of a file."""
FOR_INNER_CALL = "it may write, and a call above it may fail"
"""The reason of a wait for a call inside an argument."""
PROBABLY_BRIEF = "none of its calls is known to be slow"
"""A reason for a whole loop that its box leaves out. If the loop proves slow, the cell says so."""
_STAGE_IN_MESSAGE = re.compile(r"(?<=step )'(each [^']+)'")
_LONGEST_CODE = 80


class CellLine(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a step or a fan-out is in its cell.

    Attributes:
        place: Such as `line 3`, or `lines 3, 5` for a step of several.
        label: What the line assigns, or else its code.
        below: The code of the assigned value, or the lines that a step of several has. May be empty. For a stage, the
            code that it runs for each item.
        title: The code as one text. Empty: the name of the step is that of the user.
        is_helper: Whether only the translation needs it, so that views leave it out.
        is_part: Whether it is a helper that only takes a variable out of the result of several statements.
        items: The parameters of its items, if it is a list comprehension that is one step. They may be unknown.
        watched: What its node compares before and after it: see `findings.EVERYTHING`.
        owner: For a helper that computes an argument, the step or fan-out that receives it. For a stage that is a
            brief expression, such as `scores.std()`, the stage whose result it reads.
        is_code: Whether its function is the code of the line, so that the parameters are variables of the cell.
        arguments: Otherwise, the code of the arguments that use variables, by their positions from 0 or their keywords.
        waits: Why it waits for lines whose results it does not use, such as `line 3 may write a database`.
        stages: If it is the rest of loops, the fan-outs of each of them. See `mpreg_lab.stages`.
        is_stage: Whether it is such a fan-out, or a call inside an argument, which has nothing `below`.
        is_temporary: Whether only stages read its results. Large ones are released when these have ended.
        is_reduced: Whether the rest only receives its last result, and excerpts from the next stage.
        has_serial_work: Whether it is a rest that makes calls which may be slow.
        why_whole: Why its loop has no stages. Empty: it has no loop with work.
        lists_for: For a helper that lists the items of stages, their rest.
        is_brief: Whether its code usually takes so little time that the steps beside it keep their processors.
        is_instant: Whether it only takes a look at its inputs, or a variable out of them. It runs where they are.
    """

    place: str
    label: str
    below: str = ""
    title: str = ""
    is_helper: bool = False
    is_part: bool = False
    owner: str = ""
    items: dict[str, tuple[str | int | float | bool | None, ...]] | None = None
    watched: tuple[str, ...] = ()
    is_code: bool = False
    arguments: dict[str, str] = {}
    waits: tuple[str, ...] = ()
    stages: tuple[tuple[str, ...], ...] = ()
    is_stage: bool = False
    is_temporary: bool = False
    is_reduced: bool = False
    has_serial_work: bool = False
    why_whole: str = ""
    lists_for: str = ""
    is_brief: bool = False
    is_instant: bool = False


class CellLines(msgspec.Struct, frozen=True, omit_defaults=True):
    """The cell of a workflow.

    Attributes:
        lines: By the names of the steps and fan-outs.
        identities: Texts by which the cache finds the earlier runs of this cell, the most reliable one first.
        last: The steps and fan-outs whose results are in the value of its last line.
        collected: The steps with the variables in which its loops collect results.
        shows_results: Whether its view also shows results that it only assigns. They can be secrets.
        jobs: How many of its steps run at once at most. 0: as many as the nodes have slots.
    """

    lines: dict[str, CellLine]
    identities: Annotated[tuple[str, ...], msgspec.Meta(max_length=2)] = ()
    last: tuple[str, ...] = ()
    shows_results: bool = False
    jobs: Annotated[int, msgspec.Meta(ge=0)] = 0
    collected: tuple[str, ...] = ()

    def of(self, step: str) -> CellLine | None:
        """Return the line of a step. None for a result of an earlier run."""
        return self.lines.get(step) or self.lines.get(line_of(step))

    def is_helper(self, step: str) -> bool:
        """See `CellLine.is_helper`."""
        found = self.of(step)
        return found is not None and found.is_helper

    def temporary(self, steps: Iterable[str]) -> list[int]:
        """Return the positions of the steps whose results are released. That of the last item is in a variable."""
        names = {name for name, line in self.lines.items() if line.is_temporary}
        positions: dict[str, list[int]] = {name: [] for name in names}
        for position, step in enumerate(steps) if names else ():
            positions.get(line_of(step), []).append(position)
        return sorted(position for of_line in positions.values() for position in of_line[:-1])

    def rooms(self, steps: Iterable[str]) -> dict[str, int]:
        """Return up to how many bytes the result of each temporary step stays readable, given whole fan-outs.

        The stages, and their items, get equal shares. So it does not matter which of them end first.
        """
        members: dict[str, list[str]] = {name: [] for name, line in self.lines.items() if line.is_temporary}
        for step in steps if members else ():
            members.get(line_of(step), []).append(step)
        found: dict[str, int] = {}
        for of_line in members.values():
            share_bytes = KEPT_BYTES // len(members)
            first = of_line[: share_bytes // LEAST_ROOM_BYTES]
            found |= dict.fromkeys(first, share_bytes // max(1, len(first)))
        return found

    def is_temporary(self, step: str) -> bool:
        """See `CellLine.is_temporary`."""
        found = self.of(step)
        return found is not None and found.is_temporary

    def is_inner_call(self, step: str) -> bool:
        """Whether a step is a call inside an argument of its line."""
        found = self.of(step)
        return found is not None and found.is_stage and not found.below

    def code_of(self, step: str) -> str:
        """Return the code of the stage of a step, or of a stage itself. Empty for other steps."""
        found = self.of(step)
        if found is None or not (found.is_stage or found.is_temporary):
            return ""
        return found.below if len(found.below) <= _LONGEST_CODE else found.below[: _LONGEST_CODE - 1] + "…"

    def worded(self, message: str) -> str:
        """Return a message with the code of stages in place of their names. Nodes know only the names."""
        message = message.replace(" (sent function) on node ", " on node ")
        return _STAGE_IN_MESSAGE.sub(lambda found: repr(self.code_of(found[1]) or found[1]), message)

    def stage_of(self, variable: str) -> str | None:
        """Return the last stage that assigns a variable, or has it as its code."""
        stages = [
            name
            for name, line in self.lines.items()
            if line.is_stage and variable in (line.label, line.below) and not name.startswith(EXCERPT)
        ]
        return stages[-1] if stages else None

    def name_for_users(self, name: str) -> str:
        """Return the words of the cell by which `run.frame` finds a fan-out, or else its name."""
        line = self.lines.get(name)
        words = (line.label, line.below) if line is not None and line.is_stage else ()
        return next((word for word in words if self.stage_of(word) == name and not self._is_other(word, name)), name)

    def _is_other(self, word: str, name: str) -> bool:
        """Whether a word names another line that may be a fan-out."""
        return word != name and word in self.lines and not self.lines[word].is_helper

    def is_part(self, step: str) -> bool:
        """See `CellLine.is_part`."""
        found = self.lines.get(step)
        return found is not None and found.is_part

    def is_instant(self, step: str) -> bool:
        """See `CellLine.is_instant`."""
        found = self.lines.get(step)
        return found is not None and found.is_instant
