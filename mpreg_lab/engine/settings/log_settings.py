"""How a node process follows the logging of its program.

A node gets the levels, and posts each record that a handler of the program accepts. Plain handlers are copied instead:
the lines of one for a standard stream are part of `StepRecord.printed`, and a node can append to a file itself.
A module that a node imports adds its handlers and filters there too. These are the *twins* of those in the program.
A record reaches either a handler, or its copy or twin. It passes either a filter or its twin.
"""

from __future__ import annotations

import codecs
import io
import json
import locale
import logging
import sys
import warnings
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from operator import attrgetter
from typing import Any, TypedDict
from weakref import WeakSet

from mpreg_lab.engine.output import current_output
from mpreg_lab.engine.step_log import outlet
from mpreg_lab.engine.tracking.hooks import unreported
from mpreg_lab.log_records import KEY, relays
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.system.regional import CONVERTERS, zone_offsets
from mpreg_lab.values.copies.step_warnings import issued
from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.values.packing.record_pickling import pack_record

from . import logger_classes
from .unfinished_imports import is_importing

_UNUSED_LEVEL = -7
_STYLES = {logging.StrFormatStyle: "{", logging.StringTemplateStyle: "$"}
_OF_LOGGER = attrgetter("handlers", "filters", "propagate", "disabled")
_OF_HANDLER = attrgetter("level", "filters", "formatter")
_OF_TIMES = attrgetter("converter", "default_time_format", "default_msec_format")
_FORMAT_METHODS = ("format", "formatTime", "formatMessage", "formatException", "formatStack")
_OF_NODES = ("mpreg_lab", "websockets", "asyncio")
"""The loggers of a node itself."""


class _Copy(TypedDict):
    """Where a plain handler writes, and its format.

    Attributes:
        zone: The time zone of its lines. A node in another zone has no copy. None: any zone will do.
    """

    target: str
    text: str | None
    dates: str | None
    style: Any
    converter: str
    time_format: str
    msec_format: str | None
    zone: list[object] | None
    terminator: str
    errors: str | None


class _HandlerSettings(TypedDict):
    """A handler of the program. See `_identity_of` and `_read_copy`.

    Attributes:
        is_prompt: Whether its records do not wait for their turn, because users follow its file during long steps.
    """

    address: int
    level: int
    identity: str
    copy: _Copy | None
    is_prompt: bool


class _LoggerSettings(TypedDict):
    """A logger of the program.

    Attributes:
        is_own: False for that of a module, whose handlers can have twins.
        kind: See `logger_classes.pickled`. None: it is a plain logger.
        is_filtered: Whether it has handlers that get the records of a logger with filters.
    """

    level: int
    propagates: bool
    is_disabled: bool
    is_own: bool
    kind: str | None
    is_filtered: bool
    handlers: list[_HandlerSettings]


_UNSET = _LoggerSettings(
    level=logging.NOTSET, propagates=True, is_disabled=False, is_own=False, kind=None, is_filtered=False, handlers=[]
)


class _Changes:
    """Notices changes of the settings. Walking all loggers would take too long for each call."""

    def __init__(self) -> None:
        self._count = 0
        self._existing: object = None
        self._empty: list[list[Any]] = []
        """The very lists that have the handlers and the filters of loggers, if they were empty."""
        self._loggers: list[logging.Logger] = []
        self._handlers: list[logging.Handler] = []
        self._copies: list[tuple[Any, ...]] = []

    def sources(self) -> object:
        """Return a cheap value that differs after a change of the settings."""
        root = logging.root
        existing = len(root.manager.loggerDict), list(vars(logging).get("_handlerList", ()))
        # Setting any level clears the cache of each logger.
        has_new_level = _UNUSED_LEVEL not in vars(root).get("_cache", ())
        if has_new_level or existing != self._existing or any(self._empty) or self._watched() != self._copies:
            root.isEnabledFor(_UNUSED_LEVEL)
            self._count += 1
            self._existing = existing
            self._watch_anew()
        return self._count, warnings.showwarning, logging.getLogRecordFactory(), logging.getLevelNamesMapping()

    def _watched(self) -> list[tuple[Any, ...]]:
        return [*map(_OF_LOGGER, self._loggers), *map(_OF_HANDLER, self._handlers), *map(_style_of, self._handlers)]

    def _watch_anew(self) -> None:
        loggers = _all_loggers().values()
        self._empty = [each for logger in loggers for each in (logger.handlers, logger.filters) if not each]
        self._loggers = [
            each for each in loggers if each is logging.root or each.handlers or each.filters or _is_muted(each)
        ]
        self._handlers = [each for logger in self._loggers for each in _handlers_of(logger)]
        self._copies = [tuple(part[:] if type(part) is list else part for part in row) for row in self._watched()]


sources = _Changes().sources


def _style_of(handler: logging.Handler) -> tuple[Any, ...]:
    """Return the attributes that programs assign to a handler, to its formatter, or to their classes."""
    formatter = handler.formatter if type(handler.formatter) is logging.Formatter else logging.Formatter
    return getattr(handler, "terminator", ""), formatter.formatTime, *_OF_TIMES(formatter)


def read() -> dict[str, Any]:
    """Return the settings of this process, for JSON."""
    all_loggers = _all_loggers()
    with_filters = [logger for logger in all_loggers.values() if logger.filters]
    filtered = {each for logger in with_filters for each in _chain_of(logger)}
    loggers = {}
    for name, logger in all_loggers.items():
        is_own = name == "__main__" or name.partition(".")[0] not in sys.modules
        # structlog gives its class, which adds no method, to all later loggers of the program.
        home = type(logger).__module__
        is_plain = home == "logging" or (is_own and home == "structlog.stdlib")
        # Another class, or the module that sets it, can add handlers on the node too.
        handlers = [_read_handler(each, is_own=is_own and is_plain) for each in _handlers_of(logger)]
        if logger.level or handlers or _is_muted(logger) or (is_own and home == "__main__"):
            loggers[name] = _LoggerSettings(
                level=logger.level,
                propagates=logger.propagate,
                is_disabled=logger.disabled,
                is_own=is_own and is_plain,
                kind=None if is_plain else logger_classes.pickled(type(logger)),
                is_filtered=bool(handlers) and logger in filtered,
                handlers=handlers,
            )
    return {
        "loggers": loggers,
        "filters": {logger.name: list(map(name_of_filter, logger.filters)) for logger in with_filters},
        "levels": [(level, logging.getLevelName(level)) for level in logging.getLevelNamesMapping().values()],
        "disabled": logging.root.manager.disable,
        "warnings": getattr(warnings.showwarning, "__module__", "") == "logging",
        "key": KEY,
    }


def name_of_filter(log_filter: object) -> str:
    """Return a text that is equal for a filter and its twin."""
    named: Any = log_filter if hasattr(log_filter, "__qualname__") else type(log_filter)
    return f"{getattr(named, '__module__', '')}.{named.__qualname__}"


def _all_loggers() -> dict[str, logging.Logger]:
    found = {"": logging.root, **logging.root.manager.loggerDict}
    return {name: each for name, each in found.items() if isinstance(each, logging.Logger)}


def _is_muted(logger: logging.Logger) -> bool:
    return logger.disabled or not logger.propagate


def _handlers_of(logger: logging.Logger) -> list[logging.Handler]:
    return [each for each in logger.handlers if not isinstance(each, logging.NullHandler)]


def _chain_of(logger: logging.Logger | None) -> Iterator[logging.Logger]:
    """Yield the loggers whose handlers get the records of a logger."""
    while logger is not None:
        yield logger
        logger = logger.parent if logger.propagate else None


def _read_handler(handler: logging.Handler, *, is_own: bool) -> _HandlerSettings:
    return _HandlerSettings(
        address=id(handler),
        level=handler.level,
        identity=_identity_of(handler),
        copy=_read_copy(handler) if is_own else None,
        is_prompt=is_own and type(handler) is logging.FileHandler,
    )


def _identity_of(handler: logging.Handler) -> str:
    """Return a text that is equal for a handler and its twin. Empty: it writes to memory, so a twin is of no use."""
    if isinstance(getattr(handler, "stream", None), io.StringIO):
        return ""
    return f"{type(handler).__qualname__} {getattr(handler, 'baseFilename', '')}"


def _read_copy(handler: Any) -> _Copy | None:
    """Return where a handler writes, and its format. None: a copy would not write the same."""
    target = None
    if type(handler) is logging.FileHandler and _can_share_file(handler):
        target = handler.baseFilename
    elif type(handler) is logging.StreamHandler:
        target = _standard_name(handler.stream)
    formatter = handler.formatter or logging.Formatter()
    if target is None or handler.filters or type(formatter) is not logging.Formatter:
        return None
    has_own_fields = logging.getLogRecordFactory() is not logging.LogRecord or vars(formatter._style).get("_defaults")
    converter = next((name for name, each in CONVERTERS.items() if formatter.converter is each), None)
    methods = [*(getattr(formatter, name) for name in _FORMAT_METHODS), handler.format, handler.emit]
    if has_own_fields or converter is None or any(module_of(method) != "logging" for method in methods):
        return None
    return _Copy(
        target=target,
        text=formatter._fmt,
        dates=formatter.datefmt,
        style=_STYLES.get(type(formatter._style), "%"),
        converter=converter,
        time_format=formatter.default_time_format,
        msec_format=formatter.default_msec_format,
        zone=zone_offsets() if converter == "localtime" and formatter.usesTime() else None,
        terminator=handler.terminator,
        errors=getattr(handler, "errors", None),
    )


def _can_share_file(handler: logging.FileHandler) -> bool:
    """Whether a handler appends UTF-8, as its copies do. In another mode, it would overwrite their lines."""
    encoding = handler.encoding or "locale"
    try:
        codec = codecs.lookup(locale.getencoding() if encoding == "locale" else encoding)
    except LookupError:  # With `delay`, the handler itself reports that.
        return False
    return "a" in handler.mode and codec.name == "utf-8"


def _standard_name(stream: object) -> str | None:
    for name in ("stderr", "stdout"):
        if stream is getattr(sys, name) or getattr(stream, "name", "") in (name, f"<{name}>"):
            return name
    return None


# --- on a node ---

_filters_of_program: dict[str, list[str]] = {}
_forwarded = WeakSet[logging.LogRecord]()


def apply(before: dict[str, Any] | None, now: dict[str, Any]) -> None:
    """Apply the parts of a result of `read` that have changed. Others stay as steps have left them."""
    global _filters_of_program  # it mirrors state of the process
    _filters_of_program = now["filters"]
    outlet.key = now["key"]
    relays[outlet.key] = _relay
    logging.disable(now["disabled"])
    if before is None or before["levels"] != now["levels"]:
        for level, name in now["levels"]:
            logging.addLevelName(level, name)
    old = {} if before is None else before["loggers"]
    for name in sorted(old.keys() | now["loggers"].keys()):  # Parents come first.
        wanted = now["loggers"].get(name, _UNSET)
        earlier = old.get(name, _UNSET)
        if wanted == earlier:
            continue
        is_waiting = logger_classes.is_waiting(name)
        set_up = partial(_set_logger, earlier=_UNSET if is_waiting else earlier, wanted=wanted)
        if is_waiting or wanted["kind"] is not None:
            logger_classes.when_created(name, wanted["kind"] or "", set_up)
        else:
            set_up(logging.getLogger(name))
    if now["warnings"]:
        _logged_warnings.hold(_logged_warnings)
    else:
        _logged_warnings.release(_logged_warnings)


def _set_logger(logger: logging.Logger, earlier: _LoggerSettings, wanted: _LoggerSettings) -> None:
    logger.setLevel(wanted["level"])
    logger.disabled = wanted["is_disabled"]
    if wanted["propagates"] != earlier["propagates"]:
        logger.propagate = wanted["propagates"]
    handlers = wanted["handlers"]
    if not handlers and not earlier["handlers"]:
        return
    replaces_all = any(each["is_own"] and each["handlers"] for each in (earlier, wanted))
    kept = []
    for handler in logger.handlers:
        if replaces_all or type(handler) is _Forwarder:
            handler.close()
        else:
            kept.append(handler)
    copies = {
        each["address"]: _copy(each["level"], copy)
        for each in handlers
        if (copy := each["copy"]) and copy["zone"] in (None, zone_offsets())
    }
    needs_program = wanted["is_filtered"] or len(copies) < len(handlers)
    forwarders = [_Forwarder(logger, handlers, copies)] if needs_program else []
    logger.handlers = [*forwarders, *kept, *copies.values()]
    logger.propagate = wanted["propagates"]


class _Forwarder(logging.Handler):
    """Stands for the handlers of one logger of the program. The first that gets a record posts it for all of them."""

    def __init__(
        self, logger: logging.Logger, handlers: list[_HandlerSettings], copies: dict[int, logging.Handler]
    ) -> None:
        super().__init__(min(each["level"] for each in handlers))
        self._logger = logger
        self._handlers = handlers
        self._copies = copies
        outlet.open_to_forks()

    def emit(self, record: logging.LogRecord) -> None:
        if record in _forwarded:
            return
        _forwarded.add(record)
        try:
            send = _way_of(record)
            if send is not None:
                self._forward(record, send)
            elif self._logger.handlers == [self]:  # It belongs in the log of the node.
                sys.stderr.write(f"{self.format(record)}\n")
        except Exception:  # noqa: BLE001  # Formatting runs code of the user, and logging must not raise.
            self.handleError(record)

    def _forward(self, record: logging.LogRecord, send: Callable[[str], object]) -> None:
        handlers = [each for logger in _chain_of(self._logger) for each in logger.handlers]
        recipients = [found for each in handlers if type(each) is _Forwarder for found in each._recipients(record)]
        if recipients:
            traceback = logging.Formatter().formatException(record.exc_info) if record.exc_info else ""
            send(json.dumps([recipients, _passed_filters(record), traceback, pack_record(record)]))

    def _recipients(self, record: logging.LogRecord) -> Iterator[tuple[str, int, bool]]:
        """Yield the handlers of the program that accept a record, unless their copy or twin handles it."""
        others = [each for each in self._logger.handlers if each is not self and each not in self._copies.values()]
        for handler in self._handlers:
            here = self._copies.get(handler["address"]) or _take_twin(handler["identity"], others)
            if here is not None and _has_passed_all_filters(record):
                continue
            if here is not None and _has_passed_all_filters not in here.filters:
                here.filters.insert(0, _has_passed_all_filters)
            if record.levelno >= handler["level"]:
                yield self._logger.name, handler["address"], handler["is_prompt"]


def _take_twin(identity: str, handlers: list[logging.Handler]) -> logging.Handler | None:
    """Remove a twin from a list, because a second handler of its kind is one that the program has added."""
    for handler in handlers if identity else ():
        if _identity_of(handler) == identity:
            handlers.remove(handler)
            return handler
    return None


def _passed_filters(record: logging.LogRecord) -> list[str]:
    if record.name not in _filters_of_program:
        return []
    return list(map(name_of_filter, logging.getLogger(record.name).filters))


def _has_passed_all_filters(record: logging.LogRecord) -> bool:
    """Whether this node may write a record. Otherwise, a filter of the program may still change or remove it."""
    wanted = _filters_of_program.get(record.name)
    return wanted is None or Counter(wanted) <= Counter(_passed_filters(record))


def _way_of(record: logging.LogRecord) -> Callable[[str], object] | None:
    """Return what posts a record. None: it stays on the node."""
    if not outlet.is_open:
        return None if outlet.forks is None else outlet.forks.send
    if (printed := current_output()) is not None:
        return printed.log
    return None if _is_about_node(record) else outlet.send  # A thread that a step has started has no output.


def _is_about_node(record: logging.LogRecord) -> bool:
    """Whether a record outside of steps comes from the node itself, or from an import that the program has made too."""
    return record.name.partition(".")[0] in _OF_NODES or is_importing()


def _relay(mark: str) -> None:
    if (printed := current_output()) is not None:
        printed.adopt_records(mark)
    elif outlet.is_open:
        outlet.release(mark)


class _Stream:
    """Writes to what is standard output or standard error at that moment, which captures the output of steps."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, name: str) -> Any:
        return getattr(getattr(sys, self._name), name)


class _FileCopy(logging.FileHandler):
    """Its file is no output of the step that happens to log first, and no conflict between iterations."""

    def _open(self) -> Any:
        with unreported(None):
            return super()._open()


def _copy(level: int, copy: _Copy) -> logging.Handler:
    handler: logging.StreamHandler[Any]
    if copy["target"] in ("stdout", "stderr"):
        handler = logging.StreamHandler(_Stream(copy["target"]))
    else:
        handler = _FileCopy(copy["target"], encoding="utf-8", delay=True, errors=copy["errors"])
    formatter = logging.Formatter(copy["text"], copy["dates"], copy["style"], validate=False)
    formatter.converter = CONVERTERS[copy["converter"]]
    formatter.default_time_format = copy["time_format"]
    formatter.default_msec_format = copy["msec_format"]
    handler.terminator = copy["terminator"]
    handler.setLevel(level)
    handler.setFormatter(formatter)
    return handler


def _log_warnings(show: Callable[..., None]) -> Callable[..., None]:
    """Do what `logging.captureWarnings` does, except for our notices: the program issues these again."""

    def showwarning(
        message: Any, category: Any, filename: str, lineno: int, file: Any = None, line: Any = None
    ) -> None:
        if file is not None or issued.get() is not None or current_output() is None:
            show(message, category, filename, lineno, file, line)
            return
        logger = logging.getLogger("py.warnings")
        if logger.hasHandlers():
            logger.warning("%s", warnings.formatwarning(message, category, filename, lineno, line))

    return showwarning


_logged_warnings = Patches({"warnings": lambda module: [Patch(module, "showwarning", _log_warnings)]})
