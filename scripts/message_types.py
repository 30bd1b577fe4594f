"""Generate TypeScript declarations of the messages from Python to the widgets, for `make javascript`."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import msgspec
from msgspec import inspect

from mpreg_lab.notebook import widgets
from mpreg_lab.view import cluster
from mpreg_lab.view.drawing import graph
from mpreg_lab.view.formats import values
from mpreg_lab.view.reports import results_tab, state
from mpreg_lab.view.summaries import alerts, load, progress

__all__ = ["declarations", "main"]

FOLDER = Path(widgets.__file__).parent
MESSAGES: dict[str, tuple[type[msgspec.Struct], ...]] = {
    "run_messages.d.ts": (
        alerts.Alert,
        graph.Picture,
        state.RunState,
        state.RunDetail,
        values.Rendered,
        load.LoadState,
        progress.ProgressLine,
        results_tab.ResultsPage,
    ),
    "cluster_messages.d.ts": (
        cluster.ClusterScene,
        cluster.ClusterLoad,
        cluster.ActionProgress,
        cluster.ActionRequest,
    ),
}
"""The structs of each file. Structs in their fields are added automatically."""


def declarations(structs: Iterable[type[msgspec.Struct]]) -> str:
    """Return TypeScript declarations of the structs and of all types in their fields."""
    declared: dict[str, str] = {}
    for struct in structs:
        _typescript(inspect.type_info(struct), declared)
    parts = (f"export {declared[name]}\n" for name in sorted(declared))
    return "\n".join(["// Written by scripts/message_types.py.\n", *parts])


def _typescript(kind: inspect.Type, declared: dict[str, str]) -> str:
    """Return the TypeScript type. Structs and enums are added to `declared` by name."""
    match kind:
        case inspect.StructType(cls=cls, fields=fields):
            if cls.__name__ not in declared:
                declared[cls.__name__] = ""  # Add it first, because it may contain itself.
                omits = cls.__struct_config__.omit_defaults
                lines = [_field(field, declared, optional=omits and not field.required) for field in fields]
                declared[cls.__name__] = "\n".join([f"interface {cls.__name__} {{", *lines, "}"])
            return cls.__name__
        case inspect.EnumType(cls=cls):
            declared[cls.__name__] = f"type {cls.__name__} = {_literals([member.value for member in cls])};"
            return cls.__name__
        case inspect.LiteralType(values=options):
            return _literals(options)
        case inspect.UnionType(types=types):
            return " | ".join(_typescript(option, declared) for option in types)
        case inspect.TupleType(item_types=types):
            return f"[{', '.join(_typescript(item, declared) for item in types)}]"
        case inspect.ListType(item_type=item) | inspect.VarTupleType(item_type=item):
            return f"Array<{_typescript(item, declared)}>"
        case inspect.DictType(key_type=key, value_type=value):
            return f"Record<{_typescript(key, declared)}, {_typescript(value, declared)}>"
        case inspect.StrType():
            return "string"
        case inspect.IntType() | inspect.FloatType():
            return "number"
        case inspect.BoolType():
            return "boolean"
        case inspect.NoneType():
            return "null"
    raise TypeError(f"no TypeScript for {kind}: add it here")


def _field(field: inspect.Field, declared: dict[str, str], *, optional: bool) -> str:
    return f"  {field.encode_name}{'?' if optional else ''}: {_typescript(field.type, declared)};"


def _literals(options: Sequence[Any]) -> str:
    return " | ".join(json.dumps(option) for option in options)


def main() -> None:
    """Write the files."""
    for name, structs in MESSAGES.items():
        (FOLDER / name).write_text(declarations(structs), "utf-8")


if __name__ == "__main__":
    main()
