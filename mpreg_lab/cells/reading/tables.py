"""Finds a table that the items of a loop visibly read and write. In parallel, one can act on what another is changing.

    left = sql("select n from stock")
    sql(f"update stock set n = {left - 1}")

A single `update stock set n = n - 1` only writes, because the database makes it atomic. So does an `insert`.
"""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.workflow.steps.attributes import attribute_of
from mpreg_lab.workflow.steps.wrappers import layers_of, owner_of

from .effects import Reader
from .library_calls import Act, LibraryCall
from .objects import Existing, Handle, Object, Place, Value, constant, place_of, reach
from .places import NOT_CODE, argument, handles_of, host_of
from .texts import GAP, text_of

_NAME = rf"""((?:[\w{GAP}]+\.|["`\[][^"`\]]+["`\]]\.)*(?:[\w{GAP}]+|["`\[][^"`\]]+["`\]]))"""
_WRITES = re.compile(
    rf"""(?:\b(?:insert|merge|replace)\s+(?:or\s+\w+\s+|ignore\s+)?into|\bdelete\s+from|\btruncate(?:\s+table)?
    |\b(?:create|drop)\s+(?:or\s+replace\s+)?table(?:\s+if\s+(?:not\s+)?exists)?)\s+(?:only\s+)?{_NAME}
    |\bupdate\s+(?:only\s+|or\s+\w+\s+)?{_NAME}(?=\s+(?:as\s+)?(?:\w+\s+)?set\b)""",
    re.X,
)
_READS = re.compile(rf"\b(?:from|join)\s+(?:only\s+)?{_NAME}")
_FURTHER = re.compile(rf"(?:\s+(?:as\s+)?\w+)?\s*,\s*{_NAME}")
"""The next table in `from orders o, stock s`."""
_TEMPORARY = re.compile(rf"\bcreate\s+temp(?:orary)?\s+table(?:\s+if\s+not\s+exists)?\s+{_NAME}")
_URL = re.compile(r"[\w+]+://(?:[^/]*@)?(?P<host>[^/?]*)/?(?P<name>[^?]*)")
_SETTING = re.compile(r"\b(host|port|dbname|database)=([^\s;]+)", re.I)
_NAMING = ("database", "dbname", "db", "url", "dsn", "conninfo")
"""The keywords that say which database is opened."""
_EXPRESSIONS = ("select", "insert", "update", "delete")
_OWN = "<own>"
"""The address of a database that no other item uses, or of a file that cannot be told from such a one."""


class _Use(NamedTuple):
    """A table that a statement reads or writes.

    Attributes:
        database: Its host and its name, or the name of its file. Empty parts are unknown.
        call: The call in the loop itself that has led to it.
    """

    table: str
    writes: bool
    database: str
    call: ast.Call | None


class TableReader(Reader):
    """Reads the statements of a cell in order, and tells which of their loops share a table."""

    def __init__(self, namespace: Mapping[str, object]) -> None:
        self._notebook = _Notebook(namespace, loads_members=False)
        super().__init__(self._notebook, mentioned=())
        self._tables: list[_Use] = []
        self._temporary: set[str] = set()

    def shared_table(self, statement: ast.stmt, is_parallel: Callable[[ast.Call], bool] = bool) -> str:
        """Return a table that the items of the next statement read and write. Empty: none is known.

        Args:
            is_parallel: Tells whether a call in the statement can overlap with other items.
        """
        self._tables = []
        with suppress(RecursionError):  # The statement is nested too deeply, and runs without a warning.
            self.read(statement, is_shown=False)
        loop = next((each for each in ast.walk(statement) if isinstance(each, ast.For | ast.comprehension)), None)
        before = set(ast.walk(loop.iter)) if loop else set()
        uses = [each for each in self._tables if each.call not in before and each.table not in self._temporary]
        uses = list(dict.fromkeys(uses))
        for read in (each for each in uses if not each.writes):
            for write in (each for each in uses if each.writes):
                overlaps = any(each.call is None or is_parallel(each.call) for each in (read, write))
                if overlaps and _is_same_table(read, write):
                    return read.table
        return ""

    def on_library_call(self, call: LibraryCall, result: Value, *, is_in_function: bool) -> Iterable[Act]:
        handles = _databases(call.owner) | _databases(call.given)
        if place_of(call.origin) is Place.DATABASE and conventions.opens_database(call.name) and not handles:
            for each in result - reach(call.owner | call.given):
                each.handles = frozenset(self._located(handle, call) for handle in each.handles)
        elif conventions.reads_sql(call.name) or conventions.writes_sql(call.name):
            url = text_of(argument(call, 1, "con", "uri", "connection"))
            addresses = {each.address for each in handles} or {self._address(call, url, call.node.args[1:2])}
            self._note(_of_table_call(call), addresses)
        elif call.name in _EXPRESSIONS and catalog.builds_sql(call.origin):
            self._note(_of_expression(call), {""})
        elif handles or conventions.runs_sql(call.name) or conventions.may_run_sql(call.name):
            is_default = catalog.queries_files(catalog.system_of(call.origin))  # `duckdb.sql` stays in its process.
            addresses = {each.address for each in handles} or {_OWN if is_default else ""}
            for query in _texts(call.given):
                self._temporary.update(map(_plain, _TEMPORARY.findall(query.lower())))
                self._note(_of_query(query), addresses)
        return ()

    def _note(self, tables: Iterable[tuple[str, bool]], addresses: set[str]) -> None:
        for table, writes in tables:
            if GAP not in table:  # Each item may have its own.
                self._tables += [_Use(table, writes, each, self._own_call) for each in sorted(addresses - {_OWN})]

    def _located(self, handle: Handle, call: LibraryCall) -> Handle:
        """Return a new connection with an address that also tells the databases of servers apart."""
        text = text_of(argument(call, 0, "database", "url", "dsn", "conninfo"))
        nodes = [*call.node.args[:1], *(each.value for each in call.node.keywords if each.arg in _NAMING)]
        if catalog.is_compared(handle.system):
            is_shared = handle.address and not handle.address.startswith(":") and not self._is_own(nodes)
            return handle._replace(address=f"file/{handle.address}" if is_shared else _OWN)
        settings = [f"{name}={text_of(value)}" for name, value in call.keywords.items()]
        return handle._replace(address=self._address(call, " ".join([text, *settings]), nodes))

    def _address(self, call: LibraryCall, text: str, nodes: list[ast.expr]) -> str:
        nodes = nodes + [each.value for each in call.node.keywords if each.arg in ("con", "uri", "connection")]
        return _OWN if self._is_own(nodes) else _address_in(text)

    def _is_own(self, nodes: list[ast.expr]) -> bool:
        return any(map(self.is_of_one_item, nodes))

    def _value(self, node: ast.expr | None) -> Value:
        """Also know the text of `QUERIES["stock"]`, `self.QUERY` and `config.URL`."""
        value = super()._value(node)
        is_part = isinstance(node, ast.Attribute | ast.Subscript)
        text = self._existing_value(node) if is_part and text_of(value) == GAP else None
        return constant(text) if type(text) is str and text else value

    def _existing_value(self, node: ast.expr | None) -> Any:
        match node:
            case ast.Name():
                return self._notebook.real(super()._value(node))
            case ast.Attribute(owner, name) if (real := self._existing_value(owner)) is not None:
                return inspect.getattr_static(real, name, None)
            case ast.Subscript(owner, ast.Constant(key)) if type(real := self._existing_value(owner)) is dict:
                return real.get(key)
        return None


class _Notebook(Existing):
    """Also knows the value behind a description, and where an engine of SQLAlchemy leads."""

    def real(self, value: Value) -> Any:
        """Return the value that was described. None: it does not exist yet, or is one of several."""
        return next((real for real, each in self._known.values() if {each} == value), None)

    def _describe(self, real: Any, made: Object) -> None:
        super()._describe(real, made)
        if not made.handles or issubclass(type(real), type | ModuleType):
            return
        url = attribute_of(real, "url") if type(real).__module__.startswith("sqlalchemy.") else None
        address = "" if url is None else _address_in(str(url))
        made.handles = frozenset(
            each._replace(address=_OWN if catalog.is_compared(each.system) else address) for each in made.handles
        )


def table_of_calls(function: Callable[..., Any]) -> str:
    """Return a table that the calls of a function read and write, as in `map`. Empty: none is known."""
    *wrappers, inner = layers_of(function)
    owner = owner_of(function)
    if type(inner) is not FunctionType:
        owner, inner = inner, inspect.getattr_static(type(inner), "__call__", None)
    if type(inner) is not FunctionType:
        return ""
    code = inner.__code__
    parameters = code.co_varnames[: code.co_argcount]
    first = [] if owner is None else [owner]
    given: dict[str, Any] = {}
    for each in wrappers:
        if type(each) is partial and not any(map(callable, each.args[:1])):
            first += each.args
            given |= each.keywords
    given |= dict(zip(parameters, first, strict=False))
    required = parameters[: len(parameters) - len(inner.__defaults__ or ())]
    # The parameters are named, so that a path in the function can be traced back to the item.
    keywords = [ast.keyword(name, ast.Name(f"<{name}>", ast.Load())) for name in given]
    keywords += [ast.keyword(name, ast.Name("<item>", ast.Load())) for name in required if name not in given]
    call = ast.Call(ast.Name(code.co_name, ast.Load()), [], keywords)
    loop = ast.For(ast.Name("<item>", ast.Store()), ast.Name("<items>", ast.Load()), [ast.Expr(call)], [], lineno=1)
    namespace = {f"<{name}>": value for name, value in given.items()} | {code.co_name: inner, "<items>": range(2)}
    return TableReader(namespace).shared_table(ast.fix_missing_locations(loop))


def _databases(value: Value) -> set[Handle]:
    return {each for each in handles_of(value) if each.place is Place.DATABASE}


def _texts(value: Value) -> list[str]:
    return sorted({text_of(frozenset([each])) for each in value})


def _address_in(text: str) -> str:
    """Return the host and the name of a database, given its URL or settings such as `host=db dbname=shop`."""
    if url := _URL.match(text):
        host, name = url["host"], url["name"].partition(" ")[0]
        if catalog.is_scheme_of_file(text):
            file = re.split(r"[/\\]", name)[-1].lower()
            return f"file/{file}" if file and GAP not in file and ":" not in file else _OWN
    else:
        settings = {key.lower(): value for key, value in _SETTING.findall(text)}
        host = f"{settings.get('host', GAP)}:{settings.get('port', '')}".rstrip(":")
        name = settings.get("dbname") or settings.get("database", "")
    host = "" if GAP in host or "/" in host else host_of(f"http://{host}")
    return f"{host}/{'' if GAP in name else name}"


def _is_same_table(first: _Use, second: _Use) -> bool:
    def may_be_equal(one: Iterable[str], other: Iterable[str]) -> bool:
        return all(a == b or not a or not b for a, b in zip(one, other, strict=False))

    # A name without a schema can mean any, and so can a host without a port.
    hosts, names = zip(*(each.database.partition("/")[::2] for each in (first, second)), strict=True)
    return (
        may_be_equal(*(reversed(each.table.split(".")) for each in (first, second)))
        and may_be_equal(*(host.split(":") for host in hosts))
        and may_be_equal(names[:1], names[1:])
    )


def _of_table_call(call: LibraryCall) -> Iterator[tuple[str, bool]]:
    """Yield the tables of a call such as `read_sql`, which takes a query or a name, or `to_sql`."""
    schema = f"{text_of(call.keywords['schema'])}." if "schema" in call.keywords else ""
    for text in _texts(argument(call, 0, "sql", "query", "name", "table_name")):
        if not re.fullmatch(_NAME, text):
            yield from _of_query(text)
        elif text not in _EXPRESSIONS:  # That is all that is known of the text of an expression.
            yield _plain(schema + text), bool(conventions.writes_sql(call.name))


def _of_expression(call: LibraryCall) -> Iterator[tuple[str, bool]]:
    """Yield the names that stand for tables in `select(stock.c.n)`, `select(Stock.n)` or `update(models.Stock)`."""
    for node in call.node.args:
        if isinstance(node, ast.Name | ast.Attribute):
            names = ast.unparse(node).partition(".c.")[0].split(".")
            name = next((each for each in names if each[:1].isupper()), names[-1])
            yield name.lower(), call.name != "select"


def _of_query(query: str) -> Iterator[tuple[str, bool]]:
    """Yield the tables in SQL, each with whether it is written."""
    for statement in NOT_CODE.sub("''", query).lower().split(";"):
        verb = re.split(r"\W", statement.lstrip("'( \t\r\n"), maxsplit=1)[0]
        if not (conventions.sql_reads(verb) or conventions.sql_writes(verb)):
            continue
        for names in _WRITES.findall(statement):
            yield _plain("".join(names)), True
        rest = _WRITES.sub(" ", statement)
        for first in _READS.finditer(rest):
            found: re.Match[str] | None = first
            while found:
                yield _plain(found[1]), False
                found = _FURTHER.match(rest, found.end())


def _plain(name: str) -> str:
    return re.sub(r'["`\[\]]', "", name).lower()
