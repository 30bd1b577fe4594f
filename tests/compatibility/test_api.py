"""The code offers what the last release offered. scripts/api_snapshot.py makes the snapshot."""

import json
from pathlib import Path

import pytest

from scripts.api_snapshot import breaks, current, describe, describe_command
from tests.compatibility.declared import assert_declared
from tests.support.releases import last_release


def test_the_code_offers_what_the_last_release_offered():
    file = Path(__file__).parent / "api" / f"{last_release().version}.json"
    released = json.loads(file.read_text(encoding="utf-8"))

    assert_declared("api", breaks(released, current(released)))


def test_a_name_that_is_gone_is_reported():
    gone = ["mpreg_lab.Gone", "mpreg_lab.gone.Name", "mpreg_lab.Run.gone", "%mpreg start --gone", "mpreg-lab gone"]
    released = {name: {"kind": "class"} for name in ["mpreg_lab.Run", *gone]}

    assert breaks(released, current(released)) == [f"{name}: is gone" for name in gone]


def changes(old: str, new: str) -> list[str]:
    snapshots = []
    for source in (old, new):
        namespace: dict = {"__name__": "example"}
        exec(source, namespace)
        snapshots.append(describe("x", namespace["x"]))
    return breaks(*snapshots)


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("a", "a, b=1, *, c=2", []),
        ("a, /", "b", []),
        ("*, a", "a=1", []),
        ("a", "b=None, /, *args, a=None", []),
        ("a", "b", ["a cannot be passed by name"]),
        ("a", "a, /, **kwargs", ["a cannot be passed by name"]),
        ("a", "*, a", ["a cannot be passed by position"]),
        ("a=1", "b=1, a=1", ["a has moved from position 1"]),
        ("a", "a, *, b", ["b is new and required"]),
        ("a=1", "a=2", ["the default of a was 1, is 2"]),
        ("a=[]", "a", ["the default of a was ..., is gone"]),
        ("*args, **kwargs", "", ["*args is gone", "**kwargs is gone"]),
    ],
)
def test_only_incompatible_changes_of_parameters_are_reported(old: str, new: str, expected: list[str]):
    assert changes(f"def x({old}): ...", f"def x({new}): ...") == [f"x: {change}" for change in expected]


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("class x: a: int", "class x:\n a = property(id)\n def b(self): ...", []),
        ("class x: a: int", "class x: ...", ["x.a: is gone"]),
        ("class x:\n def __len__(self): ...", "class x: ...", ["x.__len__: is gone"]),
        ("class x: a = property(id)", "class x:\n def a(self): ...", ["x.a: was attribute, is method"]),
        ("def x(): ...", "async def x(): ...", ["x: was function, is async function"]),
        ("class x(KeyError): ...", "class x(LookupError): ...", ["x: is no longer a KeyError"]),
    ],
)
def test_only_incompatible_changes_of_members_are_reported(old: str, new: str, expected: list[str]):
    assert changes(old, new) == expected


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ([((), "", None, ())], [((), "+", None, ()), (("-a",), "", None, ())], []),
        ([(("-a", "--all"), "0", None, ())], [(("--all",), "0", None, ())], ["go -a: is gone"]),
        ([(("-a",), "0", None, ())], [(("-a",), "", None, ())], ["go -a: was switch, is option"]),
        ([(("-a",), "", 1, ())], [(("-a",), "", 2, ())], ["go -a: the default was 1, is 2"]),
        ([(("-a",), "", None, ("x", "y"))], [(("-a",), "", None, ("x",))], ["go -a: accepts only x"]),
        ([((), "?", None, ())], [((), "", None, ())], ["go argument 1: the number of words was ?, is 1"]),
        ([], [((), "", None, ())], ["go argument 1: is new and required"]),
    ],
)
def test_only_incompatible_changes_of_commands_are_reported(old: list, new: list, expected: list[str]):
    assert breaks(describe_command("go", old), describe_command("go", new)) == expected
