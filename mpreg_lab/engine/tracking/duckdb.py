"""Observes DuckDB, which opens files in native code and so raises no audit events.

Its functions are wrapped, and the paths are taken from their arguments and from the SQL.
"""

from __future__ import annotations

import functools
import glob
import os
import re
import sys
from collections.abc import Callable, Iterator
from typing import Any
from weakref import WeakKeyDictionary

from mpreg_lab.support.patches import Define, Patch
from mpreg_lab.system.paths import SEPARATORS, has_separator
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.libraries import imported, module_of
from mpreg_lab.values.inspection.texts import texts_in

from .hooks import Handler, Origin, path_of, report
from .ledger import Ledger
from .observer import Observer

_OF_DUCKDB = ("sql", "query", "execute", "from_query", "read_csv", "read_json", "read_parquet", "from_parquet")
_LITERAL = re.compile(
    r"""--[^\n]*|/\*[\s\S]*?\*/|'((?:[^']|'')*)'?|"([^"]*)"?|\b(?:from|join)\s+([\w./]+\.\w+)"""
    r"|\$((?:[a-z_]\w*)?)\$([\s\S]*?)\$\4\$",
    re.I,
)
_SOURCE = re.compile(r"(\b(from|join|database)|\b(read_\w+|\w+_scan|parquet_\w+|glob)\s*\([\s\[]*)\s*$", re.I)
_TARGET = re.compile(r"\b(copy\b.*\bto|export\s+database)\s*$", re.I | re.S)
_COMPUTED = re.compile(r"\b(read_\w+|\w+_scan)\s*\([\s\[]*(\w+\s*\(|('[^']*'|\?|\$\w+)\s*\|\|)", re.I)
_ATTACH = re.compile(r"\battach\b[\w\s]*$", re.I)
_ATTACHES = re.compile(r"(^|;)\s*attach\b", re.I | re.M)
_TAKE_SQL = (
    *("sql", "query", "from_query", "execute", "executemany", "query_df", "SQLExpression"),
    *("filter", "project", "select", "aggregate", "order", "join", "apply"),  # Expressions can have subqueries.
)
_CREATED = re.compile(r"""\bcreate\s+(?:or\s+replace\s+)?(?:table|view)\s+(?:\w+\.)*"?(?!if\b)(\w+)""", re.I)
_QUERIED = re.compile(r"""\b(?:from|join)\s+(?:\w+\.)*"?(\w+)\b(?![(.])""", re.I)
_IN_MEMORY = "select table_name from information_schema.tables where table_catalog = 'memory'"
_made = WeakKeyDictionary[Ledger, set[str]]()
"""The tables that each call has created in the default connection."""
_CALL = compile("__function__(*__args__, **__kwargs__)", "<duckdb>", "eval")


def literals_in(sql: str) -> Iterator[tuple[str, str]]:
    """Yield the quoted texts of a query, each with the text before it."""
    for found in _LITERAL.finditer(sql):
        if found.lastindex is not None:
            start = found.start(3) if found.lastindex == 3 else found.start()
            yield found[found.lastindex].replace("''", "'"), sql[max(0, start - 2000) : start]


def bypasses(parts: Parts) -> list[str]:
    """Return "DuckDB" if the call has one of its functions under a name of its own. That one is not patched."""
    if (duckdb := imported("duckdb")) is None or not any("duckdb" in name for name in parts.libraries):
        return []
    offered = [getattr(duckdb, name, duckdb.sql) for name in _OF_DUCKDB]
    addresses = {id(each) for function in offered for each in (function, getattr(function, "__wrapped__", function))}
    return ["DuckDB"] * any(id(part.value) in addresses for part in parts.found)


def may_be_bypassed(parts: Parts) -> bool:
    """Whether a call has a function that was imported from DuckDB by its name, and can be the original one."""
    return any(callable(part.value) and "duckdb" in module_of(part.value) for part in parts.found)


def _wrap_duckdb(duckdb: Any) -> Iterator[Patch]:
    queries = dict.fromkeys(_TAKE_SQL, on_query)
    readers = ("read_csv", "from_csv_auto", "read_json", "read_parquet", "from_parquet", "table_function", "table")
    writers = dict.fromkeys(("write_csv", "to_csv", "write_parquet", "to_parquet"), _on_target)
    handlers: dict[str, Handler] = {**queries, **dict.fromkeys(readers, _on_source), **writers, "connect": _on_connect}
    kinds = [getattr(duckdb, name) for name in ("DuckDBPyConnection", "DuckDBPyRelation") if hasattr(duckdb, name)]
    for owner in (duckdb, *kinds):
        for name, handler in handlers.items():
            if name in vars(owner):
                qualified = name if owner is duckdb else f"{owner.__name__}.{name}"
                yield Patch(owner, name, functools.partial(_wrapped, qualified, handler))


def _wrapped(name: str, handler: Handler, original: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(original, updated=())
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        caller = sys._getframe(1)
        report(handler, caller, (*args, *kwargs.values()))
        if name in _TAKE_SQL and "connection" not in kwargs:  # A function of the module, and no method.
            report(_on_default_connection, caller, args)
        # DuckDB looks for the tables of a query among the variables of the calling frame.
        variables = {**caller.f_locals, "__function__": original, "__args__": args, "__kwargs__": kwargs}
        result = eval(_CALL, caller.f_globals, variables)  # noqa: S307 - the code is a constant
        if handler is _on_connect:
            report(_on_views, caller, result)
        elif handler is on_query and any(type(each) is str and _ATTACHES.search(each) for each in args):
            report(_on_views, caller, args[0] if type(args[0]) is not str else kwargs.get("connection"))
        return result

    wrapper.__module__, wrapper.__qualname__ = "duckdb", name  # Pickle finds functions by their names.
    return wrapper


def _paths_in(values: Any) -> list[str]:
    lists = [value if type(value) in (list, tuple) else [value] for value in values]
    return [os.path.expanduser(path) for items in lists for path in map(path_of, items) if path]


def on_query(ledger: Observer, _: Origin, values: tuple[Any, ...]) -> None:
    """Note the files that the SQL and the parameters among some arguments name."""
    statements = [value.query for value in values if type(value).__name__ == "Statement"]
    queries = [value for value in (*values, *statements) if type(value) is str]
    if any(map(_COMPUTED.search, queries)):
        ledger.untracked["a path that its query computes"] = None
    for text, before in (found for query in queries for found in literals_in(query)):
        path = os.path.expanduser(text)
        if _TARGET.search(before.rpartition(";")[2]):
            ledger.write_all(path)
        elif _ATTACH.search(before[-40:]):
            _on_connect(ledger, _, (path,))
        elif _is_source(path, is_expected=_SOURCE.search(before[-60:]) is not None):
            ledger.read_all(path, own=True)
    parameters = [value for value in values if type(value) in (list, tuple, dict)]
    if any(re.search(r"\bcopy\b.*\bto\s*[?$(]", query, re.I | re.S) for query in queries):
        for text in texts_in(parameters):
            ledger.use(text)
    else:
        is_expected = any(re.search(r"\b(read_\w+|\w+_scan)\s*\([\s\[]*[?$]", query, re.I) for query in queries)
        for path in {*_paths_in(parameters), *texts_in(parameters)}:
            if _is_source(path, is_expected=is_expected and (has_separator(path) or "." in path)):
                ledger.read_all(path, own=True)


def _on_default_connection(ledger: Observer, _: Origin, values: tuple[Any, ...]) -> None:
    """Note the tables that a cached call has from other calls. Nothing tells from which files they were made."""
    if not isinstance(ledger, Ledger) or not values or type(query := values[0]) is not str:
        return
    made = _made.setdefault(ledger, set())
    made.update(map(str.lower, _CREATED.findall(query)))
    if named := set(map(str.lower, _QUERIED.findall(query))) - made:
        with sys.modules["duckdb"].cursor() as cursor:
            tables = cursor.execute(_IN_MEMORY).fetchall()
        for table in sorted(named.intersection(name.lower() for (name,) in tables)):
            ledger.untracked[f"the table {table} in the default connection of DuckDB"] = None


def _on_views(ledger: Observer, origin: Origin, connection: Any) -> None:
    """Take the stored views of the databases of a connection as queries. None: it is the default connection."""
    # A cursor of its own leaves the pending result and the transaction alone.
    with (connection or sys.modules["duckdb"]).cursor() as cursor:
        views = cursor.execute("select sql from duckdb_views() where not internal").fetchall()
    on_query(ledger, origin, tuple([sql for (sql,) in views]))


def _is_source(path: str, *, is_expected: bool) -> bool:
    """Whether a text of a query is a path. Other texts can equal the name of a folder, or contain a star."""
    if not path.strip(".*" + SEPARATORS):
        return False
    if is_expected and (has_separator(path) or "." in path):
        return True
    is_pattern = glob.has_magic(path) and re.search(r"[\w*]\.\w+$", path) is not None
    return is_pattern or os.path.isfile(path) or (path[-1] in SEPARATORS and os.path.isdir(path))


def _on_source(ledger: Observer, _: Origin, values: tuple[Any, ...]) -> None:
    for path in _paths_in(values):
        if _is_source(path, is_expected=True) or (os.path.isdir(path) and path.strip("." + SEPARATORS)):
            ledger.read_all(path, own=True)


def _on_target(ledger: Observer, _: Origin, values: tuple[Any, ...]) -> None:
    for path in _paths_in(values)[:1]:
        ledger.write_all(path)


def _on_connect(ledger: Observer, _: Origin, values: tuple[Any, ...]) -> None:
    for path in _paths_in(values)[:1]:
        if not path.startswith(":"):
            ledger.connect(path)


PATCHES: dict[str, Define] = {"duckdb": _wrap_duckdb}
"""What is replaced while a watched call is running."""
