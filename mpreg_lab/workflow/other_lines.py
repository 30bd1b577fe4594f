"""The lines of a cell that are no steps of its run: the notebook has run them first."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple


class Part(NamedTuple):
    """Some statements of a cell. Each is known by the number of its first line.

    Attributes:
        record: The `RunRecord` of their steps. None: it is that of the run itself.
        lines: The statements of each step and fan-out.
    """

    record: Any
    lines: Mapping[str, Sequence[int]]


class OtherLines(NamedTuple):
    """What views need to show a run together with the rest of its cell.

    Attributes:
        own: The part of the run itself.
        needs: For each statement, those whose variables it uses.
    """

    own: Part
    above: Part
    needs: Mapping[int, Sequence[int]]
