"""Finds the databases, services and programs that a call into a library uses.

A call is known by its package, by the connection or client that it belongs to, or else by its name and its text.
In doubt, it may write, and its address is unknown. That only orders lines which could have run in parallel.
"""

from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Collection, Iterable, Iterator
from types import CodeType
from typing import NamedTuple

from mpreg_lab.libraries import catalog, conventions

from .commands import program_of
from .library_calls import FILE_ACTS, Act, LibraryCall
from .objects import NOTHING, Handle, Object, Place, Trait, Value, handle_of, has, items, place_of, reach, union
from .texts import GAP, beginning_of, files_in, formatted, outlined, text_of, words_in

_IN_MEMORY, _OF_PROCESS = ":memory:", ":shared memory:"
_SHARED_MEMORY = re.compile(r".+:memory:|:memory:.|.*mode=memory")
_HOST = re.compile(r"(?:https?|wss?|s?ftp|s3|gs)://(?:[^/@]*@)?([^/?#]*)", re.I)
_LOOPBACK = re.compile(r"^(127\.0\.0\.1|\[::1\])")
NOT_CODE = re.compile(r"'[^']*'|--[^\n]*|/\*.*?\*/", re.S)
_QUOTED = re.compile(r"""'[^']*'|"[^"]*\"""")
_SCANS = re.compile(r"""\b(from|join)\s+'|\b(read_\w+|\w+_scan)\s*\(""", re.I)
_NAMES_SOURCE = re.compile(rf"""\b(from|join)\s+"?[^\s",()]*{GAP}""", re.I)
_DATA_FILE = re.compile(r"""[^\s"',()]*\.(?:[ct]sv|parquet|(?:nd)?jsonl?|xlsx)(?:\.gz|\.zst)?\b""", re.I)
_PRAGMA = re.compile(r"\s*pragma\s+(?:\w+\.)?(\w+)\s*=")
_CALLS_FUNCTION = re.compile(r"(?!.*\bfrom\b)\s*select\s+[\w.]+\(", re.I | re.S)
_DATABASE_URL = re.compile(r"[\w+]+://")
_CHANGES_ROWS = re.compile(r"\b(insert|update|delete|merge|into|nextval|setval)\b")
_OPEN_ENDED = re.compile(rf"[{GAP}*$]|^\./|\s-m\s")
"""Parts of a command that can stand for any file."""
_FIXED_PATTERN = re.compile(r"(^|\s)[\w./-]*(\*\.\w|/\*)")
_ONE_FILE = re.compile(rf"""['"][^'"*?]*{GAP}[^'"*?/]*['"]""")
_SCRIPT = re.compile(r"python[\d.]* (?:-[A-Zu]+ )*([\w./\\:-]+\.py) [^;&|<>]*")
_MODE = re.compile(r"[rwax]([bt+]*|[:|](gz|bz2|xz|zst|\*)?)")
_SUFFIX = re.compile(r"[\w-]*\.[A-Za-z]\w*")
_SAFE_METHODS = ("get", "head", "options")
_STATEMENTS = ("select", "insert", "update", "delete")
_ANY_CODE = "<code>"
LOCKS, COMMITS = "connect", "commit"
"""The verbs of accesses that count as writes, but change nothing by themselves."""
WITHOUT_ROWS = frozenset((LOCKS, COMMITS, "begin", "pragma", "set"))


class Access(NamedTuple):
    """A use of something outside of Python.

    Attributes:
        writes: Whether it may change the place.
        address: The name of the file or the host. Empty: unknown.
        verb: What it does, such as "insert", "post" or the name of a program. Empty: unknown.
        system: See `catalog.system_of`.
        is_fixed: Whether the verb is known, and no argument of the statement has chosen it.
        is_optional: Whether it depends on a condition.
        only_reports: Whether it is a program that is known to change nothing, such as `gcc --version`.
        script: The path of the Python script that is all that it runs. Empty: there is none.
        is_in_memory: Whether it uses a database without a file, which the threads of a process share.
        is_wide: Whether it is a query or a program that may read the files of all items of a loop.
        appends: Whether it only adds to the end of a file.
        if_missing: Whether it only happens if its file does not exist.
    """

    place: Place
    writes: bool
    address: str = ""
    verb: str = ""
    system: str = ""
    is_fixed: bool = False
    is_optional: bool = False
    only_reports: bool = False
    script: str = ""
    is_in_memory: bool = False
    is_wide: bool = False
    appends: bool = False
    if_missing: bool = False


def chosen_by(node: ast.Call, given: Value) -> frozenset[str]:
    """Return the texts in the arguments of a call. A `GAP` stands for an item or attribute, which can be any text."""
    objects = reach(given)
    texts = {each.text or each.outline for each in objects} - {"", GAP}
    arguments = [part for each in (*node.args, *node.keywords) for part in ast.walk(each)]
    if any(isinstance(each, ast.Subscript | ast.Attribute | ast.Starred) for each in arguments):
        texts.add(GAP)
    if any(each.code is not None or place_of(each.origin) for each in given):
        texts.add(_ANY_CODE)
    return frozenset(texts)


def accesses_of(call: LibraryCall) -> Iterator[Access]:
    """Yield what a call uses. Of files, only those in queries are among it: `LibraryCall.acts` has the others."""
    if catalog.runs_program(call.origin):
        yield from _of_program(call)
    elif not catalog.of_cheap(call.origin):
        yield from _of_database(call)
        yield from _of_service(call)
        yield from _of_unknown_callee(call)


def accesses_of_item(owner: Value, method: str) -> Iterator[Access]:
    """Yield what a method such as `__setitem__` uses, if its object is a client that works like a dict."""
    for handle in handles_of(owner):
        if catalog.has_keys(handle.system):
            yield Access(handle.place, method == "__setitem__", handle.address, method, handle.system)


def accesses_of_function(origin: str) -> Iterator[Access]:
    """Yield what a function of a library may use with unknown arguments, as in `partial(requests.post, url)`."""
    name = origin.rpartition(".")[2]
    if catalog.runs_program(origin):
        yield Access(Place.PROGRAMS, writes=True)
    elif conventions.reads_sql(name):
        yield Access(Place.DATABASE, writes=False)
    elif (place := place_of(origin)) and (conventions.requests(name) or conventions.runs_sql(name)):
        yield Access(place, name not in _SAFE_METHODS, "", name, catalog.system_of(origin), is_fixed=True)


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
    if call.name in ("append", "extend", "insert") and call.args:  # Of a command that is a list.
        for each in call.owner:
            if Trait.CONTAINER in each.traits and each.outline:
                each.outline += f" {text_of(call.args[-1])}"


def client_in(value: Value) -> Value:
    """Return an object that only stands for the connections and clients of a value. Empty: it has none."""
    handles = handles_of(value)
    return frozenset([Object(handles=handles)]) if handles else NOTHING


def _text_of_result(call: LibraryCall) -> str:
    name = call.name
    if place_of(call.origin) is Place.DATABASE and name in _STATEMENTS:
        return name
    if name == "select" and not call.args:  # Of a table of SQLAlchemy.
        return name
    if name in ("upper", "lower") and call.owner:
        return str(getattr(text_of(call.owner), name)())
    if call.origin == "shlex.split" or (name == "split" and not call.given):
        return text_of(call.owner or argument(call, 0))
    if text_of(call.owner) in _STATEMENTS:  # As `where` and `returning`.
        return text_of(call.owner)
    if call.origin.endswith("path.join"):
        return "/".join(map(text_of, call.args))
    if name == "Request":
        return f"{_method(call) or GAP} {_url(call)}"
    if name == "format":
        return formatted(text_of(call.owner))
    if name in ("with_suffix", "replace") and call.args and _SUFFIX.fullmatch(suffix := text_of(call.args[-1])):
        return GAP + suffix
    if conventions.keeps_text(name):
        return text_of(call.owner or call.given)
    return GAP


def _opened(call: LibraryCall) -> frozenset[Handle]:
    """Return the places to which the result of a call is connected."""
    if call.name in ("closing", "enter_context"):
        return handles_of(call.given)
    if place_of(call.origin):
        return _opened_by(call.origin, call)
    if call.owner:
        handles = handles_of(call.owner)
        is_derived = conventions.derives_handle(call.name)
        return frozenset(each for each in handles if is_derived or (each.is_record and _finds_rows(call.name)))
    # A wrapper such as `per_thread` or `contextmanager` returns what its function returns or yields.
    yielded = items(frozenset(each for each in call.returned if Trait.ITERATOR in each.traits))
    wrapped = [each.origin for each in items(call.callee) if place_of(each.origin)]
    return handles_of(call.callee | call.returned | yielded).union(*(_opened_by(origin, call) for origin in wrapped))


def _finds_rows(name: str) -> bool:
    return name.startswith(("select", "get", "first", "order_by", "limit", "all", "create"))


def _opened_by(origin: str, call: LibraryCall) -> frozenset[Handle]:
    """Return the places to which a function of a library for databases or services connects its result."""
    handle, name = handle_of(origin), origin.rpartition(".")[2]
    assert handle is not None
    if handle.place is Place.SERVICE:
        return frozenset() if conventions.requests(name) else frozenset([handle])
    if not conventions.opens_database(name):
        return frozenset()
    if given := handles_of(call.given):
        return frozenset(each._replace(is_session=each.is_session or handle.is_session) for each in given)
    system = handle.system or catalog.system_of(_database_text(call))
    return frozenset([handle._replace(address=_database_file(call), system=system)])


def handles_of(value: Iterable[Object]) -> frozenset[Handle]:
    """Return the places to which a value is connected. An instance has those of its class."""
    classes = [part for each in value if Trait.INSTANCE in each.traits for part in each.parts if part.code]
    return frozenset(handle for each in (*value, *classes) for handle in each.handles)


def _may_write(call: LibraryCall) -> bool:
    """Whether a method of a connection or a client may write. It may unless it is known to read."""
    name = call.name
    if call.is_unused or conventions.changes_place(name):
        return True
    if name == "aggregate":  # Of MongoDB.
        return any(each.text in ("$out", "$merge") for each in reach(call.given))
    # The object can also be a row, or an attribute beside the client.
    reads = conventions.reads_place(name) or conventions.asks(name) or conventions.only_reads(name)
    return not (reads or hasattr(str, name) or name[:1].isupper())


def _manages(call: LibraryCall) -> bool:
    """Whether a method of a connection or a client uses no data."""
    is_of_list = call.name == "append" and len(call.args) == 1
    return is_of_list or bool(conventions.manages_connection(call.name))


def _of_unknown_callee(call: LibraryCall) -> Iterator[Access]:
    """Yield what a call such as `getattr(session, verb)(url)` or `(get if x else post)(url)` may use."""
    origins = {each.origin for each in call.callee if place_of(each.origin)}
    if len(origins) > 1 or any("." not in origin for origin in origins):
        handles = set(filter(None, map(handle_of, origins)))
    else:
        handles = set() if call.owner or has(call.callee, Trait.CONSTANT) else set(handles_of(call.callee))
    for handle in handles:
        if not handle.is_session and not handle.is_record:  # These make sessions and rows.
            yield Access(handle.place, True, handle.address, system=handle.system)


def argument(call: LibraryCall, position: int, *keywords: str) -> Value:
    """Return an argument, given its position and its possible names."""
    return union([*call.args[position : position + 1], *(call.keywords.get(each, NOTHING) for each in keywords)])


# --- files ---


def paths_of(call: LibraryCall, acts: Collection[Act]) -> Iterator[Access]:
    """Yield the files, folders and patterns that a call is known to use. It may use others."""
    if FILE_ACTS.isdisjoint(acts) or Act.MAKES_FOLDER in acts or catalog.runs_program(call.origin):
        return
    first = argument(call, 0, "path", "src")
    if catalog.copies_files(call.origin):
        uses = [(text_of(first), False), (text_of(argument(call, 1, "dst", "extract_dir")), True)]
    elif call.name == "make_archive":
        uses = [(text_of(argument(call, 2, "root_dir")), False)]
    elif conventions.matches_files(call.name) and call.owner:
        uses = [(f"{text_of(call.owner)}/{text_of(first)}", False)]
    else:
        values = [call.owner] if conventions.uses_own_path(call.name) else [call.owner, first, argument(call, 1)]
        values += [value for keyword, value in call.keywords.items() if conventions.names_file(keyword)]
        values += call.args[2:3] if catalog.exports_file(call.name) else ()
        texts = [text for text in map(text_of, values) if text != GAP and not _MODE.fullmatch(text)]
        uses = [(next(iter(texts), GAP), Act.WRITES_FILE in acts)]
    if conventions.reads_file(call.name) and any(re.fullmatch(r"[ra]b?\+b?", each.text) for each in call.given):
        uses = [(uses[0][0], False), (uses[0][0], True)]
    appends = any(re.fullmatch("a[bt]?", each.text) for each in _mode_of(call))
    for text, writes in uses:
        if text.strip(f"{GAP}/"):
            yield Access(Place.FILES, writes, posixpath.normpath(text.replace("\\", "/")), call.name, appends=appends)


def may_append(call: LibraryCall) -> bool:
    """Whether a call that writes a file has a mode which is not known to replace the file."""
    modes = [each.text for each in _mode_of(call)]
    if any(re.fullmatch(r"[ax][bt+]*", each.text) for each in call.given):
        return True
    return bool(modes) and not any(re.fullmatch(r"w[bt+]*", mode) for mode in modes)


def _mode_of(call: LibraryCall) -> Value:
    return call.given if call.name == "open" else call.keywords.get("mode", NOTHING)


# --- programs ---


def _of_program(call: LibraryCall) -> Iterator[Access]:
    command = beginning_of(argument(call, 0, "args"))
    program = program_of(command)
    is_fixed = program.is_known and _ANY_CODE not in call.chosen and not program.depends_on(call.chosen)
    files = [file for file in files_in([command]) if not file.endswith(".log")]
    is_open_ended = bool(_OPEN_ENDED.search(command))
    only_reports = bool(conventions.only_reports(command.rpartition("/bin/")[2])) and not re.search("[>;&|]", command)
    only_reports &= "stdout" not in call.keywords or any(each.origin for each in call.keywords["stdout"])
    script = None if {"cwd", "stdin"} & call.keywords.keys() else _SCRIPT.fullmatch(command)
    if is_open_ended or any(map(conventions.is_script, files)) or any(map(conventions.names_other_files, files)):
        files = []
    verb = " ".join([*program.words, *re.findall(">>", command)])
    access = Access(Place.PROGRAMS, True, "", verb, is_fixed=is_fixed, only_reports=only_reports)
    access = access._replace(script=script[1] if script else "", is_wide=bool(_FIXED_PATTERN.search(command)))
    for file in files or [""]:
        yield access._replace(address=file)
    words = words_in([command])
    if _HOST.search(command) or not {"curl", "wget"}.isdisjoint(words):
        yield Access(Place.SERVICE, True, "", verb, is_fixed=is_fixed)
    if words and (system := catalog.system_of(words[0])) not in ("", "model", "mail"):  # As `psql`.
        yield Access(Place.DATABASE, True, "", verb, system)


# --- databases ---


def _database_text(call: LibraryCall) -> str:
    return text_of(argument(call, 0, "database", "url", "filename"))


def _database_file(call: LibraryCall) -> str:
    """Return the name of the file that a call opens as a database, without its folder. Empty: unknown, or none."""
    if catalog.opens_duckdb(call.origin) and not call.node.args and not call.node.keywords:
        return _IN_MEMORY
    text = _database_text(call)
    if text == _IN_MEMORY:
        return text
    if _SHARED_MEMORY.match(text):
        return _OF_PROCESS
    if not catalog.of_database_file(call.origin) and not catalog.is_scheme_of_file(text.partition(":")[0]):
        return ""
    return _file_name(text)


def opened_database(call: LibraryCall) -> tuple[str, str] | None:
    """Return the address and the path of the database that a call opens by its first argument. None: it opens none."""
    opens = conventions.opens_database(call.name) and place_of(call.origin) is Place.DATABASE
    return (_database_file(call), _database_text(call).rpartition(":///")[2]) if opens and call.args else None


def _file_name(text: str) -> str:
    name = re.split(r"[/\\:]", text.partition("?")[0])[-1]
    return "" if GAP in name else name.lower()


def _of_database(call: LibraryCall) -> Iterator[Access]:
    name, origin = call.name, call.origin
    is_of_package = place_of(origin) is Place.DATABASE
    if is_of_package and conventions.opens_database(name):
        yield from _of_opening(call)
        return
    own = {each for each in handles_of(call.owner) if each.place is Place.DATABASE}
    given = {each for each in handles_of(call.given) if each.place is Place.DATABASE} or _named_by_url(call)
    handles = own | given or {Handle(Place.DATABASE, system=catalog.system_of(call.origin))}
    queries = {text_of(frozenset([each])) for each in argument(call, 0, "sql", "query", "statement")}
    query = "\n;".join(sorted(queries)) or GAP
    verbs = _verbs(query) if conventions.runs_sql(name) or conventions.may_run_sql(name) else []
    is_sql = any(conventions.sql_reads(verb) or conventions.sql_writes(verb) for verb in verbs)
    verb = " ".join(verbs) or name
    if conventions.reads_sql(name):
        writes = any(map(conventions.sql_writes, _verbs(query)))
    elif conventions.runs_sql(name) or (is_sql and (own or is_of_package or "from" in query.lower())):
        writes = not all(map(conventions.sql_reads, verbs))
        verb = "" if _CALLS_FUNCTION.match(query) else verb
        yield from _files_of_query(query, verbs, handles)
    elif name.startswith(("begin", COMMITS)) and any(each.is_session for each in own):
        writes, verb = True, "flush"
    elif conventions.writes_sql(name) or any(map(conventions.sql_writes, verbs)) or catalog.appends_table(origin):
        writes = True
    elif own and not _manages(call):
        has_unknown_statement = bool(verbs and call.args) and name != "query"  # As `session.scalar(statement)`.
        writes = has_unknown_statement or _may_write(call)
    elif given and not call.owner and call.is_unused:  # As `execute_values(cursor, ...)`.
        writes = True
    elif (given and is_of_package) or (verbs and is_of_package):
        writes = False
    else:
        return
    is_default = not (own or given) and bool(catalog.queries_files(catalog.system_of(origin)))  # As `duckdb.sql`.
    for handle in {Handle(Place.DATABASE)} if "attach" in verbs else handles:
        if handle.address != _IN_MEMORY:
            is_in_memory = is_default or handle.address == _OF_PROCESS
            yield Access(Place.DATABASE, writes, handle.address, verb, handle.system, is_in_memory=is_in_memory)


def _named_by_url(call: LibraryCall) -> set[Handle]:
    """Return the database of a call such as `read_sql(query, "sqlite:///shop.db")`."""
    url = text_of(argument(call, 1, "con", "uri", "connection"))
    if not (conventions.reads_sql(call.name) or conventions.writes_sql(call.name)) or not _DATABASE_URL.match(url):
        return set()
    system = catalog.system_of(url)
    return {Handle(Place.DATABASE, _file_name(url) if catalog.is_scheme_of_file(system) else "", system)}


def _of_opening(call: LibraryCall) -> Iterator[Access]:
    """Yield the access of a call that locks its file."""
    address, system = _database_file(call), catalog.system_of(call.origin)
    if call.name == "open":
        flag = text_of(argument(call, 1, "flag"))
        yield Access(Place.DATABASE, flag != "r", address, "replace" if flag == "n" else LOCKS, system)
    elif catalog.opens_duckdb(call.origin) and address != _IN_MEMORY:
        yield Access(Place.DATABASE, not call.is_on("read_only"), address, LOCKS, system)


def _verbs(query: str) -> list[str]:
    """Return the word that says what each statement of a query does. It is empty if that is unknown."""
    verbs = []
    for statement in filter(str.strip, NOT_CODE.sub(" ", query).lower().split(";")):
        first = re.split(r"\W", statement.lstrip("( \t\r\n"), maxsplit=1)[0]
        change = _CHANGES_ROWS.search(statement) if conventions.sql_reads(first) else None
        if (pragma := _PRAGMA.match(statement)) and not conventions.sets_connection(pragma[1]):
            first = "alter"
        verbs.append(change[0] if change else first)
    return verbs


def _files_of_query(query: str, verbs: list[str], handles: Collection[Handle]) -> Iterator[Access]:
    """DuckDB reads and writes the files that a query names, with any quotes or none."""
    copies = "copy" in verbs or "export" in verbs
    files = files_in(_DATA_FILE.findall(NOT_CODE.sub(" ", query)))
    is_unknown = any(catalog.queries_files(each.system) for each in handles) and bool(_NAMES_SOURCE.search(query))
    if copies or files or is_unknown or _SCANS.search(query):
        files += files_in(_QUOTED.findall(query))
        # As in f"from 'parts/{shop}.csv'", each source may be the file of one item.
        sources = [query[found.end() - 1 :].lstrip("( ") for found in _SCANS.finditer(query)]
        is_wide = not sources or not all(map(_ONE_FILE.match, sources))
        for file in [""] if is_unknown or not files else files:
            yield Access(Place.FILES, copies, file, is_wide=is_wide)


# --- services ---


def _of_service(call: LibraryCall) -> Iterator[Access]:
    name = call.name
    if conventions.configures_client(call.accessor):
        return
    clients = [each for each in handles_of(call.owner) if each.place is Place.SERVICE]
    is_of_package = place_of(call.origin) is Place.SERVICE
    address, verb = "", name
    if conventions.requests(name):
        url = _url(call)
        has_options = not {"json", "params", "headers"}.isdisjoint(call.keywords)
        if not (clients or is_of_package or has_options or name == "post" or _HOST.match(url)):
            return
        address, verb = host_of(url), _method(call)
        writes = call.is_unused or verb not in _SAFE_METHODS
    elif (clients or is_of_package) and not _manages(call) and not name[:1].isupper():
        writes = _may_write(call) if clients else call.is_unused or bool(conventions.changes_place(name))
    elif (conventions.reads_file(name) or catalog.writes_file(name)) and _HOST.match(url := _url(call)):
        address, writes = host_of(url), not conventions.reads_file(name)
    else:
        return
    is_fixed = bool(verb) and {verb, verb.upper(), _ANY_CODE}.isdisjoint(call.chosen)
    for system in {each.system for each in clients} or {catalog.system_of(call.origin)}:
        yield Access(Place.SERVICE, writes, address, verb, system, is_fixed)


def _url(call: LibraryCall) -> str:
    return text_of(argument(call, int(call.name in ("request", "stream")), "url"))


def host_of(url: str) -> str:
    """Return the host of a URL with its port. Empty: unknown."""
    found = _HOST.search(url.partition(GAP)[0] + GAP * (GAP in url))
    return "" if found is None or GAP in found[1] else _LOOPBACK.sub("localhost", found[1].lower())


def _method(call: LibraryCall) -> str:
    """Return the HTTP method of a request in lower case. Empty: unknown."""
    if call.name in ("request", "stream"):
        return text_of(argument(call, 0, "method")).lower().strip(GAP)
    if call.name not in ("urlopen", "Request"):
        return "get" if call.name == "urlretrieve" else call.name
    if "method" in call.keywords:
        return text_of(call.keywords["method"]).lower().strip(GAP)
    has_body = any(ast.unparse(each) != "None" for each in call.node.args[1:2])
    if has_body or call.is_on("data") or any(each.arg is None for each in call.node.keywords):
        return "post"
    first = argument(call, 0, "url")
    requests = [each for each in first | items(first) if each.handles] if call.name == "urlopen" else []
    for request in requests:  # As after `request.method = "PUT"`.
        if "method" in request.held:
            return text_of(request.held["method"]).lower().strip(GAP)
        if not request.held.keys().isdisjoint(("data", "get_method")):
            return ""
    return text_of(frozenset(requests)).partition(" ")[0].strip(GAP) if requests else "get"
