"""Tells the observers of the current call what Python does with files, sockets, processes and threads.

Most of it arrives as audit events. The functions that raise none, such as `os.stat`, are replaced while a watched call
is running. An audit hook cannot be removed, so it is added only for the first such call.
"""

from __future__ import annotations

import functools
import glob
import os
import re
import sys
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from pathlib import PurePath
from types import CodeType, FrameType, FunctionType
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

from mpreg_lab import runtime
from mpreg_lab.effects import Effect
from mpreg_lab.libraries import catalog
from mpreg_lab.protocol.file_states import Aspect
from mpreg_lab.support.patches import Define, Patch
from mpreg_lab.support.replacements import Replacement
from mpreg_lab.support.tree_removal import tolerate_replacements
from mpreg_lab.system import after_fork, paths
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library

from .memory_maps import may_fill_own_part, opens_map
from .observer import Observer
from .states import working_directory

_current: ContextVar[Observer | None] = ContextVar("mpreg_ledger", default=None)

_also: ContextVar[Observer | None] = ContextVar("mpreg_second_ledger", default=None)

_is_reporting = ContextVar("mpreg_is_reporting", default=False)
_OF_THREAD = "_mpreg_ledger"
_HOUSEKEEPING = (
    *("importlib._bootstrap", "importlib.metadata", "zipimport", "linecache", "inspect", "platform", "sysconfig"),
    *("zoneinfo", "mimetypes", "gettext", "uuid", "ctypes.util", "threadpoolctl", "matplotlib.font_manager"),
    "joblib.externals.loky.backend.context",
    "logging.handlers",
)
"""Modules that read files or start programs to learn about the installation and the machine, or to keep a log."""
_BOOKKEEPING = tuple(
    f"{__package__}.{name}"
    for name in ("appends", "digests", "states", "ledger", "observer", "memoized", "watch", "step_files")
)
_CALLERS = (
    "mpreg_lab.engine.",
    "mpreg_lab.parallel_loops.worker.",
    "mpreg_lab.parallel_loops.runtime.running.head_start",
    "mpreg_lab.parallel_loops.runtime.loop",
    "mpreg_lab.parallel_loops.runtime.keeping.calls",
    "mpreg_lab.node.execution.caller",
    "mpreg_lab.node.execution.awaiting",
    "mpreg_lab.examples",
)
"""The modules of this package that call functions of the user. The files and sockets of the others do not count."""
_REPLACING = (
    __name__,
    "mpreg_lab.support.replacements",
    "mpreg_lab.support.tree_removal",
    f"{__package__}.network_errors",
    "mpreg_lab.parallel_loops.worker.removals",
    "mpreg_lab.parallel_loops.worker.native_calls",
)
"""The modules whose functions stand between a caller and what it calls."""
_CHANGES = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_EXCL
_TESTS = frozenset(("exists", "lexists", "isfile", "isdir", "islink", "is_file", "is_dir", "is_symlink", "realpath"))
_READS_STATUS = frozenset(
    ("pathlib", "pathlib._local", "pathlib._abc", "stat", "lstat", "genericpath", "getsize", "getmtime", "getctime")
)
_SET_OR_LETTER = re.compile(r"\[!?+\]?+[^]/]*\]|[^\W\d_]")
_TIMES = frozenset(("st_mtime", "st_mtime_ns", "st_ctime", "st_ctime_ns", "getmtime", "getctime"))


class Origin(NamedTuple):
    """Where an operation comes from.

    Attributes:
        through: The functions and modules of the standard library that it has passed.
        frame: The innermost frame outside of the standard library.
        own: Whether that frame runs code of the user.
        is_shared_cache: Whether it belongs to a cache on disk that is made for several processes.
    """

    through: frozenset[str]
    frame: FrameType | None
    own: bool
    is_shared_cache: bool = False

    @property
    def is_glob(self) -> bool:
        """Whether it is part of the expansion of a pattern, which is recorded as a whole."""
        return not self.through.isdisjoint(("glob", "rglob"))

    @property
    def is_data(self) -> bool:
        """Whether it comes from a function of a library that opens the files that its caller names."""
        return self.frame is not None and bool(catalog.opens_named_files(str(self.frame.f_globals.get("__name__"))))

    @property
    def code(self) -> CodeType | None:
        """The code of the user that has caused it."""
        return self.frame.f_code if self.own and self.frame is not None else None


_OF_NOTEBOOK = Origin(frozenset(), None, own=True)

Handler = Callable[..., object]
"""Receives a ledger, an origin and the arguments of an operation."""

_lock = runtime.Lock()
_open: list[Observer] = []

on_begin: list[Callable[[], None]] = []
"""Is called whenever an observer begins that needs all files."""


def _add(ledger: Observer) -> None:
    with _lock:
        _install()
        _open.append(ledger)
    for listener in on_begin if ledger.needs_all_files else ():
        listener()


def begin(ledger: Observer) -> None:
    """Let a ledger receive the operations of the current context, and of the threads that it starts."""
    _add(ledger)
    _current.set(ledger)


def end(ledger: Observer) -> None:
    """Stop reporting to a ledger."""
    with _lock:
        ledger.is_open = False
        if ledger in _open:
            _open.remove(ledger)


@contextmanager
def nested(start: Callable[[], None]) -> Iterator[None]:
    """Let a function `begin` a ledger inside a call. The ledger of that call still receives the operations."""
    enclosing = current_ledgers()
    token = _current.set(None)
    try:
        start()
        if (ledger := _current.get()) is not None:
            ledger.enclosing = enclosing
        yield
    finally:
        _current.reset(token)


@contextmanager
def also_reporting_to(ledger: Observer) -> Iterator[None]:
    """Let a ledger receive the operations of the current context, beside the ledger of the call if there is one."""
    _add(ledger)
    try:
        with reporting_once_watched(ledger):
            yield
    finally:
        end(ledger)


@contextmanager
def reporting_once_watched(ledger: Observer) -> Iterator[None]:
    """The same, but only from the moment at which any thread installs the hooks. Until then, it costs nothing."""
    token = _also.set(ledger)
    try:
        yield
    finally:
        _also.reset(token)


def report(handler: Handler, frame: FrameType | None, *args: Any) -> None:
    """Pass an operation to the ledger of the current call, if there is one."""
    if (ledgers := _receivers()) and (origin := _origin(frame)) is not None:
        _deliver(ledgers, handler, origin, *args)
        for ledger in ledgers if handler not in (_on_directory, _on_absolute) else ():
            ledger.forget_readings()


def _report_reading(handler: Handler, frame: FrameType | None, file: Any, *args: Any) -> None:
    """Like `report`, for an operation that only looks at one path. A loop can repeat that thousands of times."""
    # The opening of a descriptor was reported. As an unknown operation, it would let all paths count again.
    if type(file) is int or not (ledgers := _receivers()):
        return
    path = file if type(file) is str else str(file) if issubclass(type(file), PurePath) else ""
    if path in ledgers[0].readings and path in ledgers[-1].readings and len(ledgers) <= 2:
        return  # A shortcut for an absolute path, which takes half the time.
    if not path:
        report(handler, frame, *args)
        return
    place = path if os.path.isabs(path) else (_unreported_directory(), path)
    if ledgers == (_also.get(),) and _is_test_of_notebook(frame):
        # A shortcut, because each iteration notes its paths again. Finding the origin takes most of that time.
        if place not in ledgers[0].readings:
            _deliver(ledgers, _on_test_of_notebook, _OF_NOTEBOOK, path, place)
        return
    ledgers = tuple([ledger for ledger in ledgers if place not in ledger.readings])
    if not ledgers or (origin := _origin(frame)) is None:
        return
    reading = place, handler, origin.through, origin.code, origin.own, origin.is_data, origin.is_shared_cache

    def note(ledger: Observer, origin: Origin) -> None:
        readings = ledger.readings  # First, because another thread can write the file meanwhile.
        if reading not in readings:
            handler(ledger, origin, *args)
            if not ledger.counts_each_reading:
                readings.add(place if ledger.knows_all_about(path) else reading)

    _deliver(ledgers, note, origin)


def _is_test_of_notebook(frame: FrameType | None) -> bool:
    """Whether a frame is a test such as `os.path.exists`, which code of the notebook has called directly."""
    if frame is None or frame.f_globals.get("__name__") != "genericpath" or frame.f_code.co_name not in _TESTS:
        return False
    return frame.f_back is not None and frame.f_back.f_globals.get("__name__") == "__main__"


def _on_test_of_notebook(ledger: Observer, _: Origin, path: str, place: Hashable) -> None:
    readings = ledger.readings  # First, as in `_report_reading`.
    ledger.look(path, "kind", own=True)
    if not ledger.counts_each_reading and ledger.knows_all_about(path):
        readings.add(place)


def _unreported_directory() -> str:
    token = _is_reporting.set(True)
    try:
        return working_directory()
    finally:
        _is_reporting.reset(token)


def is_watched() -> bool:
    """Whether the cache or a parallel cell depends on the files that any running call uses."""
    return bool(_open) and bool(_needing_all_files())


def _needing_all_files() -> tuple[Observer, ...]:
    return tuple([ledger for ledger in _open.copy() if ledger.needs_all_files])


def second_observer() -> Observer | None:
    """Return the observer of the current context that is not that of the cache."""
    return _also.get()


def _receivers() -> tuple[Observer, ...]:
    if _is_reporting.get():
        return ()
    second = _also.get()
    if second is not None and _open == [second]:  # A shortcut for the iterations of a parallel cell.
        return (second,)
    ledgers = current_ledgers()
    return ledgers if second is None or second in ledgers else (*ledgers, second)


def _deliver(ledgers: tuple[Observer, ...], handler: Handler, origin: Origin, *args: Any) -> None:
    token = _is_reporting.set(True)
    try:
        for ledger in ledgers:
            if ledger.sees_shared_caches or not origin.is_shared_cache:
                handler(ledger, origin, *args)
    except Exception as error:  # noqa: BLE001 - the function of the user must not fail because it is observed
        for ledger in ledgers:
            ledger.problem = f"its files could not be observed: {error!r}"
    finally:
        _is_reporting.reset(token)


@contextmanager
def unreported(frame: FrameType | None) -> Iterator[Origin | None]:
    """Report no operations in this context. It gives the origin of a frame, or None if that does not count."""
    origin = None if _is_reporting.get() else _origin(frame)
    token = _is_reporting.set(True)
    try:
        yield origin
    finally:
        _is_reporting.reset(token)


def functions(**handlers: Handler) -> Define:
    """Report the calls of functions of a module, with their positional and keyword arguments."""
    return lambda module: [
        Patch(module, name, functools.partial(_Reporting, module, name, handler)) for name, handler in handlers.items()
    ]


def methods(kind: str, **handlers: Handler) -> Define:
    """Report the calls of methods of a class, with their object and their arguments."""

    def reporting(handler: Handler, original: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(original)
        def method(self: Any, /, *args: Any, **kwargs: Any) -> Any:
            report(handler, sys._getframe().f_back, self, *args, *kwargs.values())
            return original(self, *args, **kwargs)

        return method

    return lambda module: [
        Patch(getattr(module, kind), name, functools.partial(reporting, handler))
        for name, handler in handlers.items()
        if hasattr(module, kind)
    ]


def path_of(value: Any) -> str:
    """Return a path as a string. Empty for other values, such as file descriptors."""
    return os.fsdecode(value) if isinstance(value, (str, bytes, os.PathLike)) else ""


def current_ledgers() -> tuple[Observer, ...]:
    """Return the ledgers that receive the operations of this context."""
    if not _open:
        return ()
    ledger = _current.get() or getattr(runtime.current_thread(), _OF_THREAD, None)
    if ledger is None:
        return ()
    # A thread that has outlived its call can be working for any other.
    return (*ledger.enclosing, ledger) if ledger.is_open else () if _current.get() else _needing_all_files()


def _origin(frame: FrameType | None) -> Origin | None:
    """Return where an operation comes from. None if it belongs to an import, or to the work of this package."""
    through: set[str] = set()
    first, own = None, False
    is_shared_cache = False
    while frame is not None:
        module = frame.f_globals.get("__name__")
        module = module if type(module) is str else ""
        is_housekeeping, is_ours, is_standard = _roles_of(module)
        if is_housekeeping and is_library(module):
            return None
        is_shared_cache |= module == "joblib._store_backends"
        if module in _REPLACING:
            pass
        elif is_ours:
            if module.startswith(_BOOKKEEPING) or not (
                own or module.startswith(_CALLERS) or _has_user_code(first, frame)
            ):
                return None
            break
        elif first is None:
            if is_standard and is_library(module):
                through.update((module, frame.f_code.co_name))
            else:
                first, own = frame, not is_library(module)
        frame = frame.f_back
    return Origin(frozenset(through), first, own or first is None, is_shared_cache and not own)


def _has_user_code(inner: FrameType | None, outer: FrameType) -> bool:
    """Whether code of the user lies between two frames, as when the statements of a cell call a library."""
    while inner is not None and inner is not outer:
        if not is_library(str(inner.f_globals.get("__name__"))):
            return True
        inner = inner.f_back
    return False


@functools.lru_cache(1024)
def _roles_of(module: str) -> tuple[bool, bool, bool]:
    """Return whether a name is that of a module for housekeeping, of this package, or of Python."""
    is_standard = module.partition(".")[0] in sys.stdlib_module_names or module.startswith("IPython.core")
    return module.startswith(_HOUSEKEEPING), module.startswith("mpreg_lab."), is_standard


# --- audit events ---


def _on_event(event: str, args: tuple[Any, ...]) -> None:
    if not _open:
        return
    if event == "open" and len(args) == 3 and not args[2] & _CHANGES:
        _report_reading(_on_open, sys._getframe().f_back, args[0], *args)
    elif event in _EVENTS:
        report(_EVENTS[event], sys._getframe().f_back, *args)
    elif event == "exec" and (loader := _loader_behind(sys._getframe().f_back)) is not None:
        report(_on_module, loader.f_back, *args)  # For an import, that is a frame of importlib, which does not count.


def _loader_behind(frame: FrameType | None) -> FrameType | None:
    """Return the frame of `exec_module`, if it has caused an event."""
    outer = None if frame is None else frame.f_back
    is_loader = outer is not None and outer.f_globals.get("__name__") == "importlib._bootstrap_external"
    return outer if is_loader else None


def _on_module(ledger: Observer, origin: Origin, code: CodeType) -> None:
    ledger.read(code.co_filename, own=origin.own)


def _on_open(ledger: Observer, origin: Origin, file: Any, mode: object, flags: int) -> None:
    path, access = path_of(file), flags & (os.O_WRONLY | os.O_RDWR)
    if not origin.through.isdisjoint(("rmtree", "logging")) or os.path.isdir(path):
        return
    own = origin.own or origin.is_data
    is_append = flags & os.O_APPEND and not flags & os.O_TRUNC
    can_read = not flags & (os.O_TRUNC | os.O_EXCL) and access != os.O_WRONLY
    # The mode "a+" reads nothing before a `seek`. That guess may spare a warning, but no result depends on it.
    if can_read and (not is_append or ledger.needs_all_files or _may_seek(origin.frame)):
        ledger.read(path, own=own)
    if "touch" in origin.through:
        ledger.touch(path, own=own)
    elif access and is_append and mode is None:
        ledger.log(path, own=own)
    elif access and can_read and may_fill_own_part(origin.frame):
        ledger.map(path, own=own)
    elif access:
        ledger.change(path, Effect.APPENDED if is_append else Effect.REPLACED, own=own)
        if opens_map(origin.frame):
            ledger.map(path, own=own)


def _may_seek(frame: FrameType | None) -> bool:
    """Whether the code of a frame, or a function that it names, moves the position in a file."""
    if frame is None:
        return True
    named = map(frame.f_globals.get, mentions(frame.f_code).names)
    codes = [frame.f_code, *(each.__code__ for each in named if type(each) is FunctionType)]
    return any("seek" in mentions(code).names for code in codes)


def _on_list(ledger: Observer, origin: Origin, folder: Any) -> None:
    if origin.is_glob or "rmtree" in origin.through:
        return
    if isinstance(folder, int):
        ledger.untracked["a folder that it lists by its descriptor"] = None
        return
    path = "." if folder is None else path_of(folder)
    names = ledger.look(path, "names", own=origin.own)
    # The entries of `os.scandir` read their status in native code.
    if origin.code is not None and not origin.through and {"stat", "scandir"} <= mentions(origin.code).names:
        for name in names:
            ledger.look(os.path.join(path, name), _status_aspect(origin), own=True)


def _on_glob(ledger: Observer, origin: Origin, pattern: Any, recursive: bool, root: Any, _descriptor: object) -> None:
    text, frame = path_of(pattern), sys._getframe()
    while frame.f_back is not None and frame.f_globals.get("__name__") != "glob":
        frame = frame.f_back
    text = os.path.join(glob.escape(path_of(root)), text if recursive else text.replace("**", "*"))
    ledger.look(text, "all matches" if frame.f_locals.get("include_hidden") else "matches", own=origin.own)


def _on_path_glob(prefix: str, ledger: Observer, origin: Origin, folder: Any, pattern: Any) -> None:
    text, frame = path_of(pattern), sys._getframe()
    while frame.f_back is not None and frame.f_code.co_name not in ("glob", "rglob"):
        frame = frame.f_back
    case_sensitive = frame.f_locals.get("case_sensitive")  # The event does not have it.
    if case_sensitive is not None and not case_sensitive:
        text = _SET_OR_LETTER.sub(_in_any_case, text)
    ledger.look(os.path.join(glob.escape(path_of(folder)), prefix, text), "all matches", own=origin.own)


def _in_any_case(found: re.Match[str]) -> str:
    """Return a pattern that matches at least what a letter or a set such as `[a-f]` matches in either case."""
    text = found[0]
    if len(text) == 1 and text.isascii():
        return f"[{text.lower()}{text.upper()}]"
    return "?"


def _on_change(ledger: Observer, origin: Origin, path: Any, *_: object) -> None:
    ledger.change(path_of(path), Effect.MADE, own=origin.own)


def _on_remove(ledger: Observer, origin: Origin, path: Any, *_: object) -> None:
    if not any(name.startswith("_rmtree") for name in origin.through):  # Those paths are relative to a descriptor.
        ledger.remove(path_of(path), own=origin.own)


def _on_rename(ledger: Observer, origin: Origin, source: Any, target: Any, *_: object) -> None:
    ledger.move(path_of(source), path_of(target), own=origin.own)


def _on_link(ledger: Observer, origin: Origin, _source: object, target: Any, *_: object) -> None:
    ledger.change(path_of(target), Effect.MADE, own=origin.own)


def database_path(database: Any) -> str:
    """Return the file that `sqlite3.connect` opens. Empty: there is none."""
    path = path_of(database)
    path = paths.from_url(unquote(urlsplit(path).path)) if path.startswith("file:") else path
    return "" if path == ":memory:" else path


def _on_database(ledger: Observer, _: Origin, database: Any) -> None:
    if path := database_path(database):
        ledger.connect(path)


def _on_copy(ledger: Observer, origin: Origin, source: Any, target: Any, *_: object) -> None:
    ledger.read(path_of(source), own=origin.own)
    ledger.change(path_of(target), own=origin.own)


def _on_network(ledger: Observer, origin: Origin, *_: object) -> None:
    # Each event loop has a pair of sockets, which some systems make by connecting.
    if origin.through.isdisjoint(("socketpair", "_fallback_socketpair")):
        ledger.reach(Effect.SERVICE)


def _on_send(ledger: Observer, origin: Origin, connection: Any, *_: object) -> None:
    """Notice a request over a connection that is older than the call. Event loops wake themselves through sockets."""
    if origin.frame is not None and "_write_to_self" not in origin.through:
        with suppress(OSError):  # It is not connected, and the call gets that error.
            if connection.getpeername():  # A pair of sockets has no address.
                ledger.reach(Effect.SERVICE)


def runs_elsewhere(unseen: str) -> None:
    """Note that the current call, if it is watched, continues in another process. `unseen` names what is missed."""
    if (ledger := _current.get()) is not None:
        ledger.untracked[unseen] = None
        ledger.lose_sight()


def _on_process(ledger: Observer, _: Origin, *args: Any) -> None:
    words = []
    for command in args[:2]:
        for part in map(path_of, command if isinstance(command, (list, tuple)) else [command]):
            words.append(part)
            with suppress(ValueError):
                words += paths.split_command(part)
    ledger.run_program([*dict.fromkeys(word.rpartition("=")[2].lstrip("<>") for word in words)])


def _on_worker(ledger: Observer, origin: Origin, *_: object) -> None:
    _on_process(ledger, origin)


_EVENTS: dict[str, Handler] = {
    "open": _on_open,
    "glob.glob/2": _on_glob,
    "pathlib.Path.glob": functools.partial(_on_path_glob, ""),
    "pathlib.Path.rglob": functools.partial(_on_path_glob, "**"),
    "os.rename": _on_rename,
    "os.truncate": lambda ledger, origin, path, _: ledger.change(path_of(path), own=origin.own),
    "sqlite3.connect": _on_database,
    "_winapi.CopyFile2": _on_copy,  # `shutil.copy2`
    **dict.fromkeys(("os.listdir", "os.scandir"), _on_list),
    **dict.fromkeys(("os.mkdir", "os.utime"), _on_change),
    **dict.fromkeys(("os.remove", "os.rmdir", "shutil.rmtree"), _on_remove),
    **dict.fromkeys(("os.link", "os.symlink"), _on_link),
    **dict.fromkeys(("socket.connect", "socket.sendto", "socket.getaddrinfo", "http.client.send"), _on_network),
    **dict.fromkeys(("subprocess.Popen", "os.system", "os.posix_spawn", "os.fork", "os.forkpty"), _on_process),
    **dict.fromkeys(("os.spawn", "os.startfile"), _on_worker),
}


# --- functions without audit events ---


class _Reporting(Replacement):
    def __init__(self, owner: Any, name: str, handler: Handler, original: Callable[..., Any]) -> None:
        super().__init__(owner, name, original)
        self._handler = handler

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        is_look = bool(args) and self._handler in _LOOKING
        ledgers = _open[:2]  # A copy, because other threads change the list.
        if is_look and len(ledgers) == 1 and type(args[0]) is str and args[0] in ledgers[0].readings:
            pass  # A shortcut: the only ledger knows all about this path.
        elif ledgers and not _is_reporting.get():
            if is_look and "dir_fd" not in kwargs:
                _report_reading(self._handler, sys._getframe().f_back, args[0], args, kwargs)
            else:
                report(self._handler, sys._getframe().f_back, args, kwargs)
        return self._original(*args, **kwargs)


def _on_status(ledger: Observer, origin: Origin, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    if (
        kwargs.get("dir_fd") is None
        and not origin.is_glob
        and origin.through.isdisjoint(("makedirs", "mkdir", "rmtree"))
    ):
        is_test = not origin.own or not origin.through <= _READS_STATUS
        own = origin.own and (not is_test or (not origin.through.isdisjoint(_TESTS) and "shutil" not in origin.through))
        aspect = "kind" if is_test else _status_aspect(origin)
        ledger.look(path_of(args[0] if args else kwargs.get("path")), aspect, own=own)


def _on_test(ledger: Observer, origin: Origin, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    _on_status(ledger, origin._replace(through=origin.through | {"exists"}), (*args, *kwargs.values()), {})


def _status_aspect(origin: Origin) -> Aspect:
    names = origin.through | (mentions(origin.code).names if origin.code is not None else frozenset())
    only_size = "getsize" in origin.through or ("st_size" in names and names.isdisjoint(_TIMES))
    return "size" if only_size else "time"


def _on_access(ledger: Observer, origin: Origin, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    ledger.look(path_of(args[0] if args else kwargs.get("path")), "kind", own=origin.own)


_LOOKING = frozenset((_on_status, _on_test, _on_access))


def _on_directory(ledger: Observer, *_: object) -> None:
    ledger.asked_directory = True


def _on_absolute(ledger: Observer, _: Origin, args: tuple[Any, ...], __: object) -> None:
    if not os.path.isabs(path_of(args[0])):
        ledger.asked_directory = True


def _on_thread(ledger: Observer, origin: Origin, thread: object, *_: object) -> None:
    if origin.frame is not None and ledger.needs_all_files:  # Without a frame, it is a worker thread of the node.
        setattr(thread, _OF_THREAD, ledger)


def _in_thread_pool(original: Callable[..., Any]) -> Callable[..., Any]:
    """Let the tasks that a call gives to a pool report to its ledger. The threads can be older than the call."""

    def run(ledger: Observer, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        token = _current.set(ledger)
        try:
            return function(*args, **kwargs)
        finally:
            _current.reset(token)

    @functools.wraps(original)
    def submit(self: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        ledgers = current_ledgers()
        if ledgers and ledgers[-1].enclosing == ledgers[:-1]:
            return original(self, run, ledgers[-1], function, *args, **kwargs)
        return original(self, function, *args, **kwargs)

    return submit


def _of_os(module: Any) -> Iterable[Patch]:
    tolerate_replacements()
    define = functions(stat=_on_status, lstat=_on_status, access=_on_access, readlink=_on_access, getcwd=_on_directory)
    return define(module)


PATCHES: dict[str, Define] = {
    "os": _of_os,
    "os.path": functions(**dict.fromkeys(paths.NATIVE_TESTS, _on_test), **{paths.NATIVE_ABSPATH: _on_absolute}),
    "socket": methods("socket", send=_on_send, sendall=_on_send, sendmsg=_on_send),
    "ssl": methods("SSLSocket", send=_on_send, write=_on_send),
    "threading": methods("Thread", start=_on_thread),
    "concurrent.futures.thread": lambda module: [Patch(module.ThreadPoolExecutor, "submit", _in_thread_pool)],
    "multiprocessing.process": methods("BaseProcess", start=_on_worker),
    "concurrent.futures.process": methods("ProcessPoolExecutor", submit=_on_worker),
    "joblib.externals.loky.process_executor": methods("ProcessPoolExecutor", submit=_on_worker),
}
"""What is replaced while a watched call is running."""


@functools.cache
def _install() -> None:
    sys.addaudithook(_on_event)
    after_fork(_open.clear)
