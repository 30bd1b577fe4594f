"""Tells whether a statement may destroy data. It must then not start before the work above it has succeeded.

    os.remove("raw.csv")             destroys
    table.to_csv(f"out/{n}.csv")     destroys only if `out` has such a file already

The answer depends on the files that exist, so it may decide waits, but never the names or cache keys of steps.
"""

from __future__ import annotations

import ast
import glob
import os
import re
import string
from collections.abc import Collection, Iterator
from functools import cached_property
from itertools import islice
from pathlib import PurePath

from mpreg_lab.cells.reading.effects import Effects
from mpreg_lab.cells.reading.file_changes import FileChange
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import Place
from mpreg_lab.cells.reading.places import WITHOUT_ROWS, Access
from mpreg_lab.cells.reading.texts import GAP, may_be_equal
from mpreg_lab.effects import Effect
from mpreg_lab.libraries import conventions
from mpreg_lab.values.comparing.object_parts import parts_of

from .flow import Flow, Statement

_MOST_PATHS = 1000
"""How many parts of its variables are searched for the paths that a statement gets."""
_LONGEST_PATH = 500


class Destruction:
    """What a statement may destroy.

    Args:
        written: The paths that the statements above it write.
    """

    def __init__(self, statement: Statement, flow: Flow, written: Collection[str]) -> None:
        self._statement, self._effects = statement, statement.effects
        self._namespace, self._made_here, self._written = flow.namespace, flow.made_here, written

    def of_files(self) -> str:
        """Return what it may do to files that exist, such as "remove files". Empty: nothing."""
        made = set(self._effects.database_files) - {GAP} if self._effects.own_databases.get("") else set[str]()
        for change in self._effects.file_changes:
            if change.effect is Effect.REMOVED and change.address not in made:
                return "remove files"
            if change.effect is Effect.REPLACED and self._may_exist(change.address, is_own=change.is_own):
                return f"overwrite {change.address!r}" if change.is_fixed else "overwrite files"
            made |= {change.address} - {GAP}
        return ""

    def of_rows(self) -> str:
        """Return what it may do to the data of a database or a service. Empty: nothing."""
        effects = self._effects
        for access in effects.accesses:
            if access.place is Place.SERVICE and access.verb.startswith("delete"):
                return "delete from a service"
            if self._changes_rows(access):
                is_own = effects.own_databases.get(access.address, False)
                if not is_own or any(map(self._may_exist, effects.database_files)):
                    return "write to a database"
        return ""

    def _changes_rows(self, access: Access) -> bool:
        verb = access.verb
        if access.place is not Place.DATABASE or not access.writes or verb in WITHOUT_ROWS:
            return False
        if not all(
            conventions.runs_sql(w) or conventions.may_run_sql(w) or conventions.sql_reads(w) for w in verb.split()
        ):
            return True
        # Its statement is unknown, as for the items of a list of queries.
        verbs = {re.split(r"\W", text.lstrip().lower(), maxsplit=1)[0] for text in self._texts}
        return "select" not in verbs or any(map(conventions.sql_writes, verbs))

    def _may_exist(self, address: str, *, is_own: bool = False) -> bool:
        """Whether a path may name a file. If it is an item's own, it contains the text of that item."""
        if any(may_be_equal(address, path) for path in self._written if GAP not in (address, path)):
            return True
        if address == GAP:
            return self._has_unknown_paths() or any(map(_has_content, self._texts))
        pattern = "*".join(map(glob.escape, os.path.expanduser(address).split(GAP)))  # noqa: PTH111  # It is no path.
        # `np.save` and `savefig` add an extension.
        patterns = [pattern] if "." in pattern.rpartition("/")[2] else [pattern, f"{pattern}.*"]
        folders = self._folders() if address.startswith(GAP) else [""]
        found = (glob.iglob(os.path.join(glob.escape(each), name)) for each in folders for name in patterns)  # noqa: PTH118, PTH207
        words = self._item_words if is_own else [""]
        return any(any(word in path for word in words) and _has_content(path) for paths in found for path in paths)

    @cached_property
    def _item_words(self) -> list[str]:
        """What a path has of each item of the loop. An empty text stands for items that are not known."""
        items: object = None
        match getattr(getattr(self._statement.node, "value", None), "generators", None):
            case [ast.comprehension(ast.Name(), ast.Name(name))] if not self._statement.inputs.get(name):
                items = self._namespace.get(name) if name not in self._made_here else None
            case [ast.comprehension(ast.Name(), ast.Call(ast.Name("range")))]:
                return list(string.digits)
            case [ast.comprehension(ast.Name(), ast.List(written) | ast.Tuple(written))]:
                items = [getattr(each, "value", None) for each in written]
        if not isinstance(items, list | tuple | range) or len(items) > _MOST_PATHS:
            return [""]
        return [PurePath(str(each)).stem if isinstance(each, int | str | PurePath) else "" for each in items]

    def _has_unknown_paths(self) -> bool:
        """Whether its paths can come from a step or from a listing."""
        statement = self._statement
        parts: list[ast.AST] = getattr(getattr(statement.node, "value", None), "generators", [statement.node])
        return Act.LISTS_FILES in self._effects.acts or any(map(statement.uses_result, parts))

    def _folders(self) -> set[str]:
        """Return the folders that an unknown beginning of a path may stand for."""
        parents = {os.path.dirname(text) for text in self._texts}  # noqa: PTH120  # Any text may come here.
        return {"", *filter(os.path.isdir, parents | self._texts)}

    @cached_property
    def _texts(self) -> set[str]:
        """The strings and paths in its code and its variables."""
        names = (self._effects.reads.keys() | self._statement.late) & self._namespace.keys()
        texts = {*self._effects.texts, *_texts_in([self._namespace[name] for name in sorted(names)])}
        return {text[:_LONGEST_PATH] for text in texts if text.strip("./")}


def _texts_in(values: list[object]) -> Iterator[str]:
    for value in islice(values, _MOST_PATHS):
        kind = type(value)
        if kind is str or issubclass(kind, PurePath):
            yield str(value)
        elif kind is dict:
            values += [part for pair in islice(value.items(), _MOST_PATHS) for part in pair]  # type: ignore[attr-defined]  # It is a dict.
        elif not callable(value) and (kind.__module__ in ("builtins", "types", "__main__")) and kind is not type(os):
            values += [part for _, part in parts_of(value, most=_MOST_PATHS, skipped=frozenset([int, float]))]


def _has_content(path: str) -> bool:
    """Whether a path is a file, or a folder with something in it."""
    try:
        if not os.path.isdir(path):  # noqa: PTH112  # Any text may come here.
            return os.path.isfile(path)  # noqa: PTH113
        with os.scandir(path) as entries:
            return any(entries)
    except OSError:
        return False


def shared_change(effects: Effects) -> FileChange | None:
    """Return a change of a file that several items of a loop may make. None: each has its own file."""
    for change in effects.file_changes:
        if change.is_fixed or (change.effect is Effect.APPENDED and not change.is_own):
            return change
    return None
