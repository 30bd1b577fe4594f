"""Messages change compatibly, or the protocol gets a new number. scripts/protocol_snapshot.py makes the snapshots."""

import json
from enum import Enum
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mpreg_lab.protocol.messages import Message
from mpreg_lab.protocol.version import PROTOCOL
from scripts.protocol_snapshot import Snapshot, breaks, describe
from tests.compatibility.declared import assert_declared

FOLDER = Path(__file__).parent / "protocol"
RELEASED = min(int(file.stem) for file in FOLDER.glob("[0-9]*.json"))
"""The protocol of the last release. A release deletes the snapshots of earlier protocols."""
OF_CLIENTS = (
    *("<submit>", "<update>", "<done>", "<attach>", "<attached>", "<cancel>", "<fetch>", "<fetched>", "<forget>"),
    *("<describe>", "<described>", "<watch>", "<watched>", "<meet>", "<clear-cache>", "<ok>", "<refused>"),
)


def snapshot(protocol: int) -> Snapshot:
    found: Snapshot = json.loads((FOLDER / f"{protocol}.json").read_text(encoding="utf-8"))
    return found


def test_the_messages_are_compatible_with_the_snapshot_of_their_protocol():
    found = breaks(snapshot(PROTOCOL), describe(Message))

    assert not found, (
        f"If protocol {PROTOCOL} has been released, increment PROTOCOL. Then run `python scripts/protocol_snapshot.py "
        "tests/compatibility/protocol/NUMBER.json`.\n" + "\n".join(found)
    )


def test_json_clients_of_the_last_release_find_their_fields():
    found = breaks(snapshot(RELEASED), describe(Message), allows_new_cases=True)

    assert_declared("messages", [change for change in found if change.startswith(OF_CLIENTS)])


def messages(*fields: Any, array_like: bool = False, more: Any = None) -> Snapshot:
    first: Any = msgspec.defstruct("First", fields, tag="m", array_like=array_like)
    return describe(first | msgspec.defstruct("Second", [], tag="n", array_like=array_like) | (more or first))


INNER = msgspec.defstruct("Inner", [("x", int)])


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ([("a", int)], [("a", int), ("b", INNER | None, None)], []),
        ([("a", tuple[int, ...])], [("a", list[int])], []),
        ([("a", INNER)], [], ["<m>.a: was struct, is gone"]),
        ([("a", int)], [("a", int), ("b", INNER)], ["<m>.b: is new"]),
        ([("a", list[int])], [("a", list[str])], ["<m>.a[]: was int, is str"]),
        ([("a", int, 0)], [("a", int, 1)], ["<m>.a: was int = 0, is int = 1"]),
        ([("a", int | str)], [("a", int | str | None)], ["<m>.a<none>: is new"]),
        ([("a", Enum("E", ["x"]))], [("a", Enum("E", ["x", "y"]))], ["<m>.a<2>: is new"]),
    ],
)
def test_only_incompatible_changes_of_fields_are_reported(old: list, new: list, expected: list[str]):
    assert breaks(messages(*old), messages(*new)) == expected


def test_fields_of_arrays_cannot_change_places():
    a, b = ("a", int), ("b", int)

    assert "<m>.0:a: was int, is gone" in breaks(messages(a, b, array_like=True), messages(b, a, array_like=True))


def test_a_new_kind_of_message_needs_a_new_number_but_does_not_affect_json_clients():
    more = messages(more=msgspec.defstruct("Third", [("a", int)], tag="o"))

    assert breaks(messages(), more) == ["<o>: is new"]
    assert breaks(messages(), more, allows_new_cases=True) == []
