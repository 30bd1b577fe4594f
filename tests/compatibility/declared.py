"""Reads the incompatible changes that breaks.toml declares."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

import msgspec

from tests.support.releases import require_upgrade_step

BREAKS = Path(__file__).with_name("breaks.toml")
Part = Literal["api", "messages"]


class _Break(msgspec.Struct, forbid_unknown_fields=True):
    upgrade: str
    changes: list[str]

    def __post_init__(self) -> None:
        require_upgrade_step(self.upgrade)


def assert_declared(part: Part, found: list[str]) -> None:
    """Fail unless breaks.toml declares exactly these changes, each with its upgrade step."""
    entries = msgspec.toml.decode(BREAKS.read_bytes(), type=dict[Part, list[_Break]]).get(part, [])
    declared = [change for entry in entries for change in entry.changes]
    if new := [change for change in found if change not in declared]:
        advice = f"Undo these changes. If users gain by them, declare them under [[{part}]] in {BREAKS.name}:"
        raise AssertionError("\n".join([advice, *(f"{msgspec.json.encode(change).decode()}," for change in new)]))
    if undone := [change for change in declared if change not in found]:
        raise AssertionError("\n".join([f"The code lacks these changes. Remove them from {BREAKS.name}:", *undone]))
