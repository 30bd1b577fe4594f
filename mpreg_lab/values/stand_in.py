"""Objects that take the place of a value until it is pickled."""

from __future__ import annotations

from typing import Any


class StandIn:
    """Unpickling it gives the value. It cannot be modified.

    Attributes:
        code: The functions, classes and modules that the value refers to. Its fingerprint consists of these.
    """

    code: tuple[Any, ...]

    def load(self) -> Any:
        """Return a copy of the value."""
        raise NotImplementedError
