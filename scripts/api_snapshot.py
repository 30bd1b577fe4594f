"""Write a snapshot of the public interface: `python scripts/api_snapshot.py tests/compatibility/api/VERSION.json`.

The public interface is what `__all__` and support/public.py list, the fixtures of the pytest plugin, the magics, the
options of steps and the command line. Each release replaces the snapshot, and tests/compatibility/test_api.py compares
the code with it.
"""

from __future__ import annotations

import argparse
import dis
import enum
import inspect
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

from mpreg_lab.support.public import MEMBERS, MODULES, public_members

Entry = dict[str, Any]
"""What programs can rely on for one name: its "kind", and details such as "parameters"."""
Snapshot = dict[str, Entry]

_RETURNED = (
    *("mpreg_lab.client.history.Runs", "mpreg_lab.protocol.messages.Member", "mpreg_lab.workflow.plan.Plan"),
    *("mpreg_lab.view.cluster_status.ClusterStatus", "mpreg_lab.view.cluster_status.NodeStatus"),
    *(f"mpreg_lab.workflow.record.{name}" for name in ("Attempt", "Failure", "FaultNote", "StepRecord", "Usage")),
)
"""Classes whose instances programs receive, but do not create."""
_NOT_CREATED = tuple(f"mpreg_lab.{name}" for name in ("CallFuture", "CallOptions", "MapResults", "OpenRun", "Run"))
"""The same, for classes that `mpreg_lab` exports."""
_COMPUTED = "..."
"""Stands for a default that is not a constant."""
_SPECIAL_METHODS = frozenset(
    f"__{name}__"
    for name in ("aenter", "aexit", "aiter", "await", "call", "contains", "enter", "exit", "getitem", "iter", "len")
)


def main() -> None:
    """Write the snapshot of the code that Python imports."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path)
    file = parser.parse_args().file
    write(listed_api() | commands(), file)


def write(snapshot: Snapshot, file: Path) -> None:
    """Write JSON with one line for each name."""
    lines = (f"{json.dumps(name)}: {json.dumps(entry)}" for name, entry in sorted(snapshot.items()))
    file.write_text("{\n" + ",\n".join(lines) + "\n}\n", encoding="utf-8")


# --- Python -------------------------------------------------------------------------------------------------------


def listed_names() -> set[str]:
    """Return the full names of the public modules, classes, functions, constants and fixtures."""
    names = {
        f"{module}.{name}" for module in ("mpreg_lab", "mpreg_lab.testing") for name in resolve_name(module).__all__
    }
    names |= {f"mpreg_lab.{module}.{name}" for module, listed in MODULES.items() for name in listed.split()}
    plugin = Path(inspect.getfile(resolve_name("mpreg_lab.testing.plugin"))).read_text(encoding="utf-8")
    return names | {f"mpreg_lab.testing.plugin.{name}" for name in re.findall(r"@pytest.fixture.*\ndef (\w+)", plugin)}


def listed_api() -> Snapshot:
    """Describe the public names, and the members of those that are classes."""
    snapshot: Snapshot = {}
    unlisted = _unlisted_classes()
    for name in listed_names() | unlisted:
        value = resolve_name(name)
        members = public_members(value) | _SPECIAL_METHODS if inspect.isclass(value) else set()
        kept = {name, *(f"{name}.{member}" for member in members)}
        snapshot |= {key: entry for key, entry in describe(name, value).items() if key in kept}
        if name in _NOT_CREATED or name in unlisted:
            snapshot[name].pop("parameters", None)
    return snapshot


def _unlisted_classes() -> set[str]:
    """Return the classes with public members that programs reach only through other objects."""
    listed = {base for value in map(resolve_name, listed_names()) if inspect.isclass(value) for base in value.__mro__}
    return {f"mpreg_lab.{path}" for path in MEMBERS if resolve_name(f"mpreg_lab.{path}") not in listed}


def python_api(names: Iterable[str]) -> Snapshot:
    """Describe the names that exist, and all members of those that are classes."""
    snapshot: Snapshot = {}
    for name in names:
        try:
            value = resolve_name(name)
        except ImportError, AttributeError:
            continue
        snapshot |= describe(name, value)
    return snapshot


def describe(name: str, value: Any) -> Snapshot:
    """Describe a module, class, function or constant."""
    if name.startswith("mpreg_lab.testing.plugin.") or not callable(value):
        return {name: {"kind": "value"}}  # Only pytest calls fixtures.
    if not inspect.isclass(value):
        return {name: _function(value, "function")}
    entry: Entry = {"kind": "class"}
    if issubclass(value, BaseException):
        entry["bases"] = sorted(base.__name__ for base in value.__mro__[1:-1])
    is_created = name not in _RETURNED and not issubclass(value, enum.Enum)
    if is_created and (parameters := _parameters(value)) is not None:
        entry["parameters"] = parameters
    return {name: entry} | {f"{name}.{member}": described for member, described in _members(value)}


def _members(cls: type) -> Iterator[tuple[str, Entry]]:
    own = [base for base in cls.__mro__ if base.__module__.partition(".")[0] == cls.__module__.partition(".")[0]]
    for base in own:
        documented = re.search(r"^Attributes:\n((?: .*\n?|\n)+)", inspect.cleandoc(base.__doc__ or ""), re.MULTILINE)
        listed = re.findall(r"^    (\w+):", documented[1], re.MULTILINE) if documented else []
        initializer = vars(base).get("__init__")
        assigned = _assigned(initializer) if inspect.isfunction(initializer) else []
        for name in (*listed, *assigned, *inspect.get_annotations(base)):
            if not name.startswith("_"):
                yield name, {"kind": "attribute"}
    for name in {name for base in cls.__mro__ if base.__module__ != "builtins" for name in vars(base)}:
        if name.startswith("_") and name not in _SPECIAL_METHODS:
            continue
        member = inspect.getattr_static(cls, name)
        if isinstance(member, enum.Enum):
            yield name, {"kind": "attribute", "value": member.value}
        elif name in _SPECIAL_METHODS:
            yield name, {"kind": "method"}
        elif isinstance(member, classmethod | staticmethod):
            yield name, _function(getattr(cls, name), "class method")
        elif inspect.isfunction(member):
            yield name, _function(member.__get__(cls), "method")
        elif any(name in vars(base) for base in own):
            yield name, {"kind": "attribute"}


def _assigned(initializer: Callable[..., Any]) -> list[str]:
    """Return the attributes that `__init__` assigns."""
    return [each.argval for each in dis.get_instructions(initializer) if each.opname == "STORE_ATTR"]


def _function(function: Callable[..., Any], kind: str) -> Entry:
    awaited = inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(inspect.unwrap(function))
    return {"kind": f"async {kind}" if awaited else kind, "parameters": _parameters(function) or []}


def _parameters(function: Callable[..., Any]) -> list[str] | None:
    """Return the parameters as Python writes them, without annotations: `["a", "/", "b=1", "*", "c"]`."""
    try:
        parameters = inspect.signature(function).parameters.values()
    except ValueError:  # Exceptions without `__init__` have no signature.
        return None
    words: list[str] = []
    for parameter in parameters:
        if parameter.kind is parameter.KEYWORD_ONLY and not any(word.startswith("*") for word in words):
            words.append("*")
        stars = {"VAR_POSITIONAL": "*", "VAR_KEYWORD": "**"}.get(parameter.kind.name, "")
        default = "" if parameter.default is parameter.empty else f"={_constant(parameter.default)}"
        words.append(stars + parameter.name + default)
    if positional_only := sum(parameter.kind is parameter.POSITIONAL_ONLY for parameter in parameters):
        words.insert(positional_only, "/")
    return words


def _constant(value: object) -> str:
    if isinstance(value, enum.Enum):
        return repr(value.value)
    if isinstance(value, tuple) and _COMPUTED not in map(_constant, value):
        return repr(value)
    return repr(value) if isinstance(value, str | bytes | int | float | None) else _COMPUTED


# --- magics and the command line ----------------------------------------------------------------------------------


def commands() -> Snapshot:
    """Describe the magics, their settings, the options of steps and the command line."""
    from mpreg_lab.notebook.extension import MpregMagics
    from mpreg_lab.notebook.magics.commands import COMMANDS
    from mpreg_lab.notebook.magics.dispatch import CELL_MAGICS
    from mpreg_lab.notebook.magics.fault_words import FAULTS
    from mpreg_lab.notebook.settings import SETTINGS
    from mpreg_lab.workflow.steps.step_options import (
        EXPORTED_WORDS,
        LOOP_OPTIONS,
        STEP_OPTIONS,
        VALUES,
    )

    snapshot: Snapshot = {}
    for kind, prefix in (("line", "%"), ("cell", "%%")):
        snapshot |= {prefix + name: {"kind": "command"} for name in MpregMagics.magics[kind]}
    for command in (*CELL_MAGICS.values(), *COMMANDS.values(), *FAULTS.values()):
        arguments = [
            (
                each.flags,
                "+" if each.takes_several else each.nargs if each.placeholder else "0",
                each.default,
                each.choices,
            )
            for each in command.arguments
        ]
        if command.magic.split()[0] in snapshot:
            snapshot |= describe_command(command.magic, arguments)
    for name, setting in SETTINGS.items():
        snapshot[f"%mpreg config {name}"] = _argument("setting", setting.default, setting.choices)
    for name, option in STEP_OPTIONS.items():
        keywords = {*option.keywords, *(EXPORTED_WORDS.get(each, each) for each in option.keywords)}
        for word in (name, EXPORTED_WORDS.get(name, name)):
            snapshot[f"| {word}"] = {"kind": "switch" if option.is_switch else "option"}
            snapshot |= {f"| {word}({keyword}=)": {"kind": "option"} for keyword in keywords}
    snapshot |= {f"options({name}=)": {"kind": "option"} for name in (*VALUES, *LOOP_OPTIONS)}
    return snapshot | command_line()


def command_line() -> Snapshot:
    """Describe the commands of `mpreg-lab`."""
    from mpreg_lab.cli.commands import _parser

    return dict(_described_parser(_parser()))


def _described_parser(parser: argparse.ArgumentParser) -> Iterator[tuple[str, Entry]]:
    arguments = []
    for action in parser._actions:  # argparse has no public way to list arguments.
        if isinstance(action.choices, Mapping):
            for command in action.choices.values():
                yield from _described_parser(command)
        else:
            count = "" if action.nargs is None else str(action.nargs)
            default = ... if action.dest == "slots" else action.default  # It depends on the machine.
            arguments.append((action.option_strings, count, default, action.choices or ()))
    yield from describe_command(parser.prog, arguments).items()


def describe_command(name: str, arguments: Iterable[tuple[Iterable[str], str, object, Iterable[str]]]) -> Snapshot:
    """Describe a command. Each of its arguments is given as flags, argparse's `nargs`, default and choices."""
    snapshot: Snapshot = {name: {"kind": "command"}}
    position = 0
    for flags, count, default, choices in arguments:
        for flag in flags:
            snapshot[f"{name} {flag}"] = {"kind": "switch"} if count == "0" else _argument("option", default, choices)
        if not flags:
            position += 1
            snapshot[f"{name} argument {position}"] = _argument("argument", default, choices) | {"count": count or "1"}
    return snapshot


def _argument(kind: str, default: object, choices: Iterable[str]) -> Entry:
    entry: Entry = {"kind": kind, "default": _constant(default)}
    return entry | {"choices": sorted(choices)} if choices else entry


# --- comparison ---------------------------------------------------------------------------------------------------


def current(released: Snapshot) -> Snapshot:
    """Describe what the code has under the names of a release."""
    members = {name for name in released if released.get(name.rpartition(".")[0], {}).get("kind") == "class"}
    return python_api(name for name in released.keys() - members if name.startswith("mpreg_lab.")) | commands()


def breaks(released: Snapshot, now: Snapshot) -> list[str]:
    """Return the changes that break a program written for the release, each as "name: what has changed"."""
    found = []
    for name, old in released.items():
        if name in now:
            found += [f"{name}: {change}" for change in _changes(old, now[name])]
        else:
            found.append(f"{name}: is gone")
    for name, new in now.items():
        command = name.partition(" argument ")[0]
        if name not in released and command in released and new.get("count") in ("1", "+"):
            found.append(f"{name}: is new and required")
    return found


_WIDER_COUNTS = {"1": "1?+*", "?": "?*", "+": "+*", "*": "*"}


def _changes(old: Entry, new: Entry) -> Iterator[str]:
    if old["kind"] != new["kind"]:
        yield f"was {old['kind']}, is {new['kind']}"
        return
    for key in ("value",) if old.get("count") == "1" else ("value", "default"):  # A required word has no default.
        if old.get(key, _COMPUTED) not in (_COMPUTED, new.get(key)):
            yield f"the {key} was {old[key]}, is {new.get(key)}"
    if "count" in old and new["count"] not in _WIDER_COUNTS[old["count"]]:
        yield f"the number of words was {old['count']}, is {new['count']}"
    if "choices" in new and not set(old.get("choices", ["any"])) <= set(new["choices"]):
        yield f"accepts only {', '.join(new['choices'])}"
    yield from (f"is no longer a {base}" for base in old.get("bases", ()) if base not in new.get("bases", ()))
    if "parameters" in old and "parameters" in new:
        yield from _changed_parameters(_Signature(old["parameters"]), _Signature(new["parameters"]))


class _Signature:
    def __init__(self, words: list[str]) -> None:
        names = [word.partition("=")[0] for word in words]
        star = next((index for index, name in enumerate(names) if name.startswith("*")), len(names))
        slash = names.index("/") if "/" in names else 0
        self.defaults = {name: word.partition("=")[2] for name, word in zip(names, words, strict=True)}
        self.positional = [name for name in names[:star] if name.isidentifier()]
        self.keywords = [name for name in names[slash:] if name.isidentifier()]
        self.any_positional = any(re.fullmatch(r"\*\w+", name) for name in names)
        self.any_keyword = any(name.startswith("**") for name in names)


def _changed_parameters(old: _Signature, new: _Signature) -> Iterator[str]:
    successors = {name: name for name in old.keywords if name in new.keywords}
    for index, name in enumerate(old.positional):
        if index >= len(new.positional):
            if not new.any_positional:
                yield f"{name} cannot be passed by position"
        elif new.positional[index] != name and name in new.positional:
            yield f"{name} has moved from position {index + 1}"
        else:
            successors[name] = new.positional[index]
    yield from (f"{name} cannot be passed by name" for name in old.keywords if name not in new.keywords)
    for name, successor in successors.items():
        before, after = old.defaults[name], new.defaults[successor]
        if before and before != after and (before != _COMPUTED or not after):
            yield f"the default of {name} was {before}, is {after or 'gone'}"
    for name in dict.fromkeys([*new.positional, *new.keywords]):
        if not new.defaults[name] and name not in successors.values():
            yield f"{name} is new and required"
    if old.any_positional and not new.any_positional:
        yield "*args is gone"
    if old.any_keyword and not new.any_keyword:
        yield "**kwargs is gone"


if __name__ == "__main__":
    main()
