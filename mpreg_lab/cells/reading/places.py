"""Finds the databases, services and programs that a call into a library uses.

A call is known by its package, by the connection or client that it belongs to, or else by its name and its text.
In doubt, it may write, and its address is unknown. That only orders lines which could have run in parallel.
"""

from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Collection, Iterator
from types import CodeType
from typing import NamedTuple

from . import conventions
from .library_calls import FILE_ACTS, Act, LibraryCall
from .objects import NOTHING, Handle, Place, Value, items, place_of, reach, union
from .texts import GAP, files_in, formatted, outlined, text_of, words_in

_IN_MEMORY = ":memory:"
_HOST = re.compile(r"(?:https?|wss?|s?ftp|s3|gs)://(?:[^/@]*@)?([^/?#]*)", re.I)
_LOOPBACK = re.compile(r"^(127\.0\.0\.1|\[::1\])")
_NOT_CODE = re.compile(r"'[^']*'|--[^\n]*|/\*.*?\*/", re.S)
_QUOTED = re.compile(r"""'[^']*'|"[^"]*\"""")
_SCANS = re.compile(r"""\b(from|join)\s+'|\b(read_\w+|\w+_scan)\s*\(""", re.I)
_CHANGES_ROWS = re.compile(r"\b(insert|update|delete|merge|into|nextval|setval)\b")
_OPEN_ENDED = re.compile(rf"[{GAP}*$]|^\./|\s-m\s")
"""Parts of a command that can stand for any file."""
_SAFE_METHODS = ("get", "head", "options")


class Access(NamedTuple):
    """A use of something outside of Python.

    Attributes:
        writes: Whether it may change the place.
        address: The name of the file or the host. Empty: unknown.
        verb: What it does, such as "insert", "post" or the name of a program. Empty: unknown.
    """

    place: Place
    writes: bool
    address: str = ""
    verb: str = ""


def accesses_of(call: LibraryCall) -> Iterator[Access]:
    """Yield what a call uses. Of files, only those in queries are among it: `LibraryCall.acts` has the others."""
    if conventions.runs_program(call.origin):
        yield from _of_program(call)
    elif not conventions.of_cheap(call.origin):
        yield from _of_database(call)
        yield from _of_service(call)


def accesses_of_function(origin: str) -> Iterator[Access]:
    """Yield what a function of a library may use with unknown arguments, as in `partial(requests.post, url)`."""
    name = origin.rpartition(".")[2]
    if conventions.runs_program(origin):
        yield Access(Place.PROGRAMS, writes=True)
    elif conventions.reads_sql(name):
        yield Access(Place.DATABASE, writes=False)
    elif (place := place_of(origin)) and (conventions.requests(name) or conventions.runs_sql(name)):
        yield Access(place, writes=name not in _SAFE_METHODS)


def accesses_of_code(code: CodeType) -> Iterator[Access]:
    """Yield what a function without source code may use, judged by the names in it."""
    for name in code.co_names:
        if name in ("subprocess", "system", "popen"):
            yield Access(Place.PROGRAMS, writes=True)
        elif conventions.runs_sql(name) or conventions.writes_sql(name) or conventions.reads_sql(name):
            yield Access(Place.DATABASE, writes=not conventions.reads_sql(name))
        elif place := Place.SERVICE if name == "urlopen" else place_of(name):
            yield Access(place, writes=True)


def describe_result(call: LibraryCall, result: Value) -> None:
    """Note whether the result of a call is a connection, a client, a request or a query."""
    handles = _opened(call)
    text = _text_of_result(call)
    if handles or text != GAP:
        for each in outlined(result - reach(call.owner | call.given), text):
            each.handles |= handles


def _text_of_result(call: LibraryCall) -> str:
    name = call.name
    if place_of(call.origin) is Place.DATABASE and name in ("select", "insert", "update", "delete"):
        return name
    if name == "select" and not call.args:  # Of a table of SQLAlchemy.
        return name
    if name == "join" and text_of(call.owner) == "select":
        return "select"
    if call.origin.endswith("path.join"):
        return "/".join(map(text_of, call.args))
    if name == "Request":
        return f"{_method(call) or GAP} {_url(call)}"
    if name == "format":
        return formatted(text_of(call.owner))
    if conventions.keeps_text(name):
        return text_of(call.owner or call.given)
    return GAP


def _opened(call: LibraryCall) -> frozenset[Handle]:
    """Return the places to which the result of a call is connected."""
    place = place_of(call.origin)
    if call.name in ("closing", "enter_context"):
        return _handles(call.given)
    if place is None:
        is_derived = conventions.derives_handle(call.name) or not call.owner
        return _handles(call.owner | call.callee) if is_derived else frozenset()
    if place is Place.SERVICE:
        is_response = conventions.requests(call.name)
        return frozenset() if is_response else frozenset([Handle(place)])
    if not conventions.opens_database(call.name):
        return frozenset()
    return _handles(call.given) or frozenset([Handle(place, _database_file(call))])


def _handles(value: Value) -> frozenset[Handle]:
    return frozenset(handle for each in value for handle in each.handles)


def _argument(call: LibraryCall, position: int, *keywords: str) -> Value:
    return union([*call.args[position : position + 1], *(call.keywords.get(each, NOTHING) for each in keywords)])


# --- files ---


def paths_of(call: LibraryCall, acts: Collection[Act]) -> Iterator[Access]:
    """Yield the files, folders and patterns that a call is known to use. It may use others."""
    if FILE_ACTS.isdisjoint(acts) or Act.MAKES_FOLDER in acts or conventions.runs_program(call.origin):
        return
    first = _argument(call, 0, "path", "src")
    if conventions.copies_files(call.origin):
        uses = [(text_of(first), False), (text_of(_argument(call, 1, "dst", "extract_dir")), True)]
    elif call.name == "make_archive":
        uses = [(text_of(_argument(call, 2, "root_dir")), False)]
    elif conventions.matches_files(call.name) and call.owner:
        uses = [(f"{text_of(call.owner)}/{text_of(first)}", False)]
    else:
        texts = map(text_of, (call.owner, first, _argument(call, 1)))
        uses = [(next((text for text in texts if text != GAP), GAP), Act.WRITES_FILE in acts)]
    for text, writes in uses:
        if text.strip(f"{GAP}/"):
            yield Access(Place.FILES, writes, posixpath.normpath(text.replace("\\", "/")), call.name)


# --- programs ---


def _of_program(call: LibraryCall) -> Iterator[Access]:
    command = text_of(_argument(call, 0, "args"))
    # Numbers and files are what differs between like calls.
    words = [word for word in words_in([command]) if word.isalpha() or conventions.is_script(word)]
    count = 2 if words and conventions.has_subcommands(words[0]) else 1
    verb = " ".join([*words[:count], *filter(conventions.is_script, words[count:]), *re.findall(">>", command)])
    files = [file for file in files_in([command]) if not file.endswith(".log")]
    if (
        _OPEN_ENDED.search(command)
        or any(map(conventions.is_script, files))
        or any(map(conventions.names_other_files, files))
    ):
        files = []
    for file in files or [""]:
        yield Access(Place.PROGRAMS, True, file, verb)
    if _HOST.search(command) or not {"curl", "wget"}.isdisjoint(words):
        yield Access(Place.SERVICE, writes=True)


# --- databases ---


def _database_file(call: LibraryCall) -> str:
    """Return the name of the file that a call opens as a database, without its folder. Empty: unknown, or none."""
    if conventions.opens_duckdb(call.origin) and not call.node.args and not call.node.keywords:
        return _IN_MEMORY
    text = text_of(_argument(call, 0, "database", "url", "filename"))
    if text == _IN_MEMORY:
        return text
    if not conventions.of_database_file(call.origin) and not conventions.is_scheme_of_file(text.partition(":")[0]):
        return ""
    name = re.split(r"[/\\:]", text.partition("?")[0])[-1]
    return "" if GAP in name else name.lower()


def _of_database(call: LibraryCall) -> Iterator[Access]:
    name = call.name
    is_of_package = place_of(call.origin) is Place.DATABASE
    if is_of_package and conventions.opens_database(name):
        yield from _of_opening(call)
        return
    own = {each.address for each in _handles(call.owner) if each.place is Place.DATABASE}
    given = {each.address for each in _handles(call.given) if each.place is Place.DATABASE}
    queries = {text_of(frozenset([each])) for each in _argument(call, 0, "sql", "query", "statement")}
    query = "\n;".join(sorted(queries)) or GAP
    verbs = _verbs(query) if conventions.runs_sql(name) or conventions.may_run_sql(name) else []
    is_sql = any(conventions.sql_reads(verb) or conventions.sql_writes(verb) for verb in verbs)
    if conventions.reads_sql(name):
        writes = any(map(conventions.sql_writes, _verbs(query)))
    elif conventions.runs_sql(name) or (is_sql and (own or is_of_package or "from" in query.lower())):
        writes = not all(map(conventions.sql_reads, verbs))
        yield from _files_of_query(query, verbs)
    elif conventions.writes_sql(name) or any(map(conventions.sql_writes, verbs)):
        writes = True
    elif own and not conventions.manages_connection(name):
        writes = call.is_unused or bool(conventions.changes_place(name))
    elif given and not call.owner and call.is_unused:  # As `execute_values(cursor, ...)`.
        writes = True
    elif (given and is_of_package) or (verbs and is_of_package):
        writes = False
    else:
        return
    addresses = {""} if "attach" in verbs else (own | given or {""})
    for address in addresses - {_IN_MEMORY}:
        yield Access(Place.DATABASE, writes, address, " ".join(verbs) or name)


def _of_opening(call: LibraryCall) -> Iterator[Access]:
    """Yield the access of a call that locks its file, or whose result is used without further calls."""
    address = _database_file(call)
    if call.name == "open":
        yield Access(Place.DATABASE, text_of(_argument(call, 1, "flag")) != "r", address)
    elif conventions.opens_duckdb(call.origin) and address != _IN_MEMORY:
        yield Access(Place.DATABASE, not call.is_on("read_only"), address)


def _verbs(query: str) -> list[str]:
    """Return the word that says what each statement of a query does. It is empty if that is unknown."""
    verbs = []
    for statement in filter(str.strip, _NOT_CODE.sub(" ", query).lower().split(";")):
        first = re.split(r"\W", statement.lstrip("( \t\r\n"), maxsplit=1)[0]
        change = _CHANGES_ROWS.search(statement) if conventions.sql_reads(first) else None
        verbs.append(change[0] if change else first)
    return verbs


def _files_of_query(query: str, verbs: list[str]) -> Iterator[Access]:
    """DuckDB reads and writes the files that a query names."""
    copies = "copy" in verbs or "export" in verbs
    if copies or _SCANS.search(query):
        for file in files_in(_QUOTED.findall(query)) or [""]:
            yield Access(Place.FILES, copies, file)


# --- services ---


def _of_service(call: LibraryCall) -> Iterator[Access]:
    name = call.name
    if conventions.configures_client(call.accessor):
        return
    has_client = any(each.place is Place.SERVICE for each in _handles(call.owner))
    is_of_package = place_of(call.origin) is Place.SERVICE
    if conventions.requests(name):
        url = _url(call)
        has_options = not {"json", "params", "headers"}.isdisjoint(call.keywords)
        if has_client or is_of_package or has_options or name == "post" or _HOST.match(url):
            method = _method(call)
            yield Access(Place.SERVICE, call.is_unused or method not in _SAFE_METHODS, _host(url), method)
    elif (has_client or is_of_package) and not conventions.manages_connection(name) and not name[:1].isupper():
        yield Access(Place.SERVICE, call.is_unused or bool(conventions.changes_place(name)), verb=name)
    elif (conventions.reads_file(name) or conventions.writes_file(name)) and _HOST.match(url := _url(call)):
        yield Access(Place.SERVICE, not conventions.reads_file(name), _host(url), name)


def _url(call: LibraryCall) -> str:
    return text_of(_argument(call, int(call.name in ("request", "stream")), "url"))


def _host(url: str) -> str:
    found = _HOST.search(url.partition(GAP)[0] + GAP * (GAP in url))
    return "" if found is None or GAP in found[1] else _LOOPBACK.sub("localhost", found[1].lower())


def _method(call: LibraryCall) -> str:
    """Return the HTTP method of a request in lower case. Empty: unknown."""
    if call.name in ("request", "stream"):
        return text_of(_argument(call, 0, "method")).lower().strip(GAP)
    if call.name not in ("urlopen", "Request"):
        return "get" if call.name == "urlretrieve" else call.name
    if "method" in call.keywords:
        return text_of(call.keywords["method"]).lower().strip(GAP)
    has_body = any(ast.unparse(each) != "None" for each in call.node.args[1:2])
    if has_body or call.is_on("data") or any(each.arg is None for each in call.node.keywords):
        return "post"
    first = _argument(call, 0, "url")
    requests = [each for each in first | items(first) if each.handles] if call.name == "urlopen" else []
    return text_of(frozenset(requests)).partition(" ")[0].strip(GAP) if requests else "get"
