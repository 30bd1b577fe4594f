"""The lines of a cell in order that are steps, because they have options, or because the cell asks for the cache.

`OrderedCell` hands such lines over as it hands over a loop, and goes on below them. `notebook/workflow/step_lines.py`
chooses and runs them. This module has what the two share.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from mpreg_lab.client.runs.run import Run


@dataclass(eq=False)
class Stretch:
    """Consecutive statements that are the steps of one run.

    Attributes:
        positions: The positions of its statements. Any that the steps leave to the notebook are removed at the end.
        run: Returns its run. None: that has not begun, or it has no steps.
        lines: The first lines of the statements of each step and fan-out.
        failed_line: The line that has failed, if the record of the run does not show it.
        inputs: After a failure, the digest of the data that its statements read. None: it is not known.
        value: The value of the cell's last line, if that line is in the stretch and has not been shown.
    """

    positions: list[int]
    run: Callable[[], Run | None] = lambda: None
    lines: Mapping[str, Sequence[int]] = field(default_factory=dict)
    failed_line: int | None = None
    inputs: bytes | None = None
    value: Any = None


class StepLines(Protocol):
    """Chooses and runs the stretches of one execution of a cell.

    Attributes:
        variables: The namespace in which the cell assigns. With `--no-assign`, it is a copy of the notebook's.
        began_at: When the cell began, in seconds since 1970.
    """

    variables: dict[str, Any]
    began_at: float

    def running(self) -> AbstractContextManager[None]:
        """Return the context in which the statements run."""

    def stretch_at(self, positions: Sequence[int]) -> Stretch | None:
        """Return the stretch that begins with the first of the statements that are left. None: that is no step."""

    def run(self, stretch: Stretch) -> None:
        """Run the steps of a stretch, and assign their variables. Raise the exception of a step that fails."""

    def run_again(self, stretch: Stretch, failed: Stretch, *, from_outdated: bool) -> None:
        """Run a stretch, and reuse the steps that have succeeded in `failed`, which has the same statements."""

    def repetition(self, position: int) -> ast.stmt | None:
        """Return the code for a statement whose steps have not done. None: it has had no steps."""
