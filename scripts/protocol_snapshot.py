"""Write a snapshot of the messages: `python scripts/protocol_snapshot.py tests/compatibility/protocol/NUMBER.json`.

tests/compatibility/test_messages.py compares the code with the snapshots.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
from msgspec import inspect

from mpreg_lab.protocol.messages import Message

Snapshot = dict[str, str]
"""The type of each part of each message, by its path. A field that may be omitted has its default after ` = `."""


def main() -> None:
    """Write the snapshot of the code that Python imports."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path)
    parser.parse_args().file.write_text(json.dumps(describe(Message), indent=0) + "\n", encoding="utf-8")


def describe(messages: Any) -> Snapshot:
    """Describe a union of structs by what is sent. The names of classes do not matter."""
    return dict(sorted(_parts("", inspect.type_info(messages))))


def _parts(path: str, info: inspect.Type, default: str = "") -> Iterator[tuple[str, str]]:
    match info:
        case inspect.Metadata():
            yield from _parts(path, info.type, default)
            return
        case inspect.UnionType():
            for each in info.types:
                yield from _parts(f"{path}<{getattr(each, 'tag', None) or _name(each)}>", each)
        case inspect.EnumType():
            yield from ((f"{path}<{member.value}>", "value") for member in info.cls)
        case inspect.StructType() | inspect.NamedTupleType():
            by_position = not isinstance(info, inspect.StructType) or info.array_like
            for position, field in enumerate(info.fields):
                name = f"{position}:{field.encode_name}" if by_position else field.encode_name
                yield from _parts(f"{path}.{name}", field.type, _default(field))
        case inspect.TupleType():
            for position, item in enumerate(info.item_types):
                yield from _parts(f"{path}[{position}]", item)
        case inspect.CollectionType():
            yield from _parts(f"{path}[]", info.item_type)
        case inspect.DictType():
            yield from _parts(f"{path}[key]", info.key_type)
            yield from _parts(f"{path}[]", info.value_type)
    yield path, _name(info) + default


def _name(info: inspect.Type) -> str:
    if isinstance(info, inspect.CollectionType):
        return "array"
    return type(info).__name__.removesuffix("Type").lower()


def _default(field: inspect.Field) -> str:
    if field.required:
        return ""
    default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
    if default is msgspec.NODEFAULT:
        return " = unset"
    # The fields of a struct have their own entries.
    return " = {}" if isinstance(default, msgspec.Struct) else f" = {msgspec.json.encode(default).decode()}"


def breaks(earlier: Snapshot, now: Snapshot, *, allows_new_cases: bool = False) -> list[str]:
    """Return the changes that one of two programs with these messages cannot handle. New optional fields pass.

    Args:
        allows_new_cases: Whether new kinds of messages, members of unions and values of enums pass.
    """
    changes = {path: f"was {old}, is {now.get(path, 'gone')}" for path, old in earlier.items() if now.get(path) != old}
    for path in now.keys() - earlier.keys():
        is_optional = " = " in now[path] or (allows_new_cases and path.endswith(">"))
        changes[path] = "" if is_optional else "is new"
    found: list[str] = []
    outer = None
    for path in sorted(changes, key=_steps):
        if outer is None or _steps(path)[: len(outer)] != outer:  # Otherwise, it is a part of the last change.
            outer = _steps(path) if path not in now or path not in earlier else None
            found += [f"{path}: {changes[path]}"] if changes[path] else []
    return found


def _steps(path: str) -> list[str]:
    return path.replace("<", ".<").replace("[", ".[").split(".")


if __name__ == "__main__":
    main()
