"""What the keeper of a node's results and the watch of a step tell each other: see `node/execution/results.py`."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(slots=True)
class Ownership:
    """The facts about one call of a cell.

    Attributes:
        owned: The addresses of the arguments that no other variable can reach, each with the user's code in it.
            None: that code must be searched for.
        is_linked: Whether the result may share objects with an argument or a variable. The watch finds that out.
        has_variables: Whether the result is a dict with the variables of a statement.
        is_by_value: Whether the pickle of an input includes code, as that of the result then probably must.
    """

    owned: dict[int, tuple[Any, ...] | None] = field(default_factory=dict)
    is_linked: bool = True
    has_variables: bool = False
    is_by_value: bool = False
