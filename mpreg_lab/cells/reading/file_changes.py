"""Finds the files that a call replaces, extends or removes, also through a program.

`places.paths_of` leaves out a path of which nothing is known. Here, it is a `GAP`, because its change still counts.
"""

from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Collection, Iterator
from typing import NamedTuple

from mpreg_lab.effects import Effect
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.system.paths import is_never_data

from .library_calls import Act, LibraryCall
from .objects import Trait, Value, has
from .places import argument, host_of, may_append
from .texts import GAP, beginning_of, files_in, text_of

_MODE = re.compile(r"[rwax]([bt+]*|[:|]\w*)")
_CHANGING_MODE = re.compile(r"([wa]|r[bt]?\+)([bt+]*|[:|]\w*)")
_NO_CONTENT = re.compile(r"touch|symlink|which|disk_usage|get_\w+|ignore_patterns|copy(mode|stat|fileobj)")
_ALSO_REMOVE = ("os.truncate", "posix.truncate", ".send2trash")
_PATH_IN_COMMAND = r"""\s*['"]?([^\s'";&|<>]+)"""
_APPENDS = re.compile(rf"(?:>>|\btee\s+-a\s){_PATH_IN_COMMAND}")
_REPLACES = re.compile(rf"(?:(?<![>=-])>(?![>=])|\s(?:-o\s|--out(?:put|file)?[\s=])|\btee\s(?!\s*-)){_PATH_IN_COMMAND}")
_BEGINS = r"(?:^|[;&|\n]|\s-c\s|\bxargs\s)\s*(?:\S*/)?"
_REMOVES = re.compile(rf"{_BEGINS}(?:rm|rmdir|mv|del|move|unlink|shred|truncate|g(?:un)?zip|sed\s+-i\S*)\s|\s-delete\b")
_COPIES = re.compile(rf"{_BEGINS}(?:cp|copy|rsync)\s[^;&|\n]*\s([^\s;&|]+)")


class FileChange(NamedTuple):
    """A change of a file or folder.

    Attributes:
        address: Its path, with a `GAP` for each unknown part.
        is_own: Whether each item of the statement's loops has another path.
    """

    effect: Effect
    address: str
    is_own: bool = False

    @property
    def is_fixed(self) -> bool:
        """Whether its whole path is known."""
        return GAP not in self.address


class _Path(NamedTuple):
    value: Value
    node: ast.expr | None


def changes_of(call: LibraryCall, acts: Collection[Act]) -> Iterator[tuple[FileChange, ast.expr | None]]:
    """Yield the changes of a call in order, each with the expression for its path if there is one."""
    if catalog.runs_program(call.origin):
        yield from ((change, None) for change in changes_of_command(beginning_of(argument(call, 0, "args"))))
        return
    if Act.MAKES_FOLDER in acts or conventions.writes_sql(call.name) or _NO_CONTENT.fullmatch(call.name):
        return
    opens = conventions.opens_file(call.name) and any(_CHANGING_MODE.fullmatch(each.text) for each in call.given)
    # Of a text or a table, `replace` takes more arguments, and its result is used.
    moves = call.name == "replace" and call.is_unused and len(call.args) == 1 and not call.keywords
    removes = moves or Act.REMOVES_FILE in acts or call.origin.endswith(_ALSO_REMOVE)
    if not (opens or removes or Act.WRITES_FILE in acts or call.exports_file()):
        return
    paths = _paths_of(call)
    if removes:
        targets = list(zip((Effect.REMOVED, Effect.REPLACED), paths, strict=False))
    elif catalog.copies_files(call.origin):
        targets = [(Effect.REPLACED, path) for path in paths[1:2]]
    else:
        appends = may_append(call) and not any(each.text.startswith(("x", "r+")) for each in call.given)
        targets = [(Effect.APPENDED if appends else Effect.REPLACED, path) for path in _written(call, paths)]
    for effect, path in targets:
        yield FileChange(effect, _address(text_of(path.value))), path.node


def changes_of_command(command: str) -> Iterator[FileChange]:
    """Yield the changes that a command or a shell script shows."""
    for effect, pattern in (Effect.APPENDED, _APPENDS), (Effect.REPLACED, _REPLACES), (Effect.REPLACED, _COPIES):
        for path in pattern.findall(command):
            is_file = GAP in path or "/" in path or files_in([path])
            if is_file and not is_never_data(path):
                address = _address(re.sub(r"\$\{?\w+\}?", GAP, path))
                yield FileChange(effect, address)
    if _REMOVES.search(command):
        yield FileChange(Effect.REMOVED, GAP)


def _paths_of(call: LibraryCall) -> list[_Path]:
    """Return the values that can be the paths of a call, in the order of its parameters."""
    node = call.node
    is_of_path = call.name in ("open", "rename", "replace", "unlink", "rmdir") or conventions.uses_own_path(call.name)
    paths = [_Path(call.owner, getattr(node.func, "value", None))] if is_of_path and not call.origin else []
    if paths and call.name not in ("rename", "replace"):
        return paths
    paths += [_Path(value, each) for value, each in zip(call.args[:2], node.args, strict=False)]
    for each in node.keywords:
        if each.arg and (conventions.names_file(each.arg) or each.arg in ("src", "dst", "extract_dir")):
            paths.append(_Path(call.keywords[each.arg], each.value))
    return paths


def _written(call: LibraryCall, paths: list[_Path]) -> list[_Path]:
    """Return the path that a writer takes. Empty: it writes to a file that is open already, or returns a text."""
    if any(has(path.value, Trait.LOCAL) for path in paths[-2:] if _address(text_of(path.value)) == GAP):
        return []
    if call.name == "extractall":
        return paths[:1] or [_Path(frozenset(), None)]
    if has(call.owner, Trait.LOCAL) and call.name != "open" and not conventions.uses_own_path(call.name):
        return []
    if conventions.uses_open_file(call.name) and not call.origin:  # Such as `tree.write("a.xml")`.
        return [path for path in paths[:1] if files_in([text := text_of(path.value)]) and text.split() == [text]]
    known = [path for path in paths if _is_path(text_of(path.value))]
    takes_data_first = call.name in ("dump", "urlretrieve")
    return known[:1] or (paths[-1:] if takes_data_first else paths[:1])


def _is_path(text: str) -> bool:
    return any(map(str.isalpha, text)) and not _MODE.fullmatch(text) and not host_of(text)


def _address(text: str) -> str:
    return posixpath.normpath(text.replace("\\", "/")) if text.strip(f"{GAP}/ ") else GAP
