"""How a node process follows the logging of its program.

A node gets the levels, and sends records to the program's handlers with the output of their step. Two kinds of
handler do not wait for that. A plain one for a standard stream is copied, because its lines are part of
`StepRecord.printed`. A `FileHandler` gets each record at once, because users follow its file during long steps: a plain
one is copied, and the records for any other are posted. A record reaches either a handler or its copy, never both.
"""

from __future__ import annotations

import codecs
import locale
import logging
import sys
import warnings
from collections.abc import Callable
from typing import Any

from mpreg_lab.engine.output import current_output
from mpreg_lab.engine.step_log import outlet
from mpreg_lab.engine.tracking.hooks import unreported
from mpreg_lab.log_records import Sender, address_of, identity_of, recipient
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.values.copies.step_warnings import issued

from .unfinished_imports import is_importing

_UNUSED_LEVEL = -7
_STYLES = {logging.StrFormatStyle: "{", logging.StringTemplateStyle: "$"}
_OF_NODES = ("mpreg_lab", "websockets", "asyncio")
"""The loggers of a node itself."""
_UNSET: list[Any] = [logging.NOTSET, True, None, None]

_level_changes = 0


def sources() -> object:
    """Return a cheap value that differs after a change of the settings."""
    global _level_changes  # it mirrors state of the process
    root = logging.root
    # Walking all loggers would take too long for each call. Setting any level clears the cache of each.
    if _UNUSED_LEVEL not in vars(root).get("_cache", ()):
        root.isEnabledFor(_UNUSED_LEVEL)
        _level_changes += 1
    of_root = [(each, each.level, each.formatter, len(each.filters)) for each in root.handlers]
    return _level_changes, of_root, list(vars(logging).get("_handlerList", ())), warnings.showwarning


def read() -> dict[str, Any]:
    """Return the settings of this process, for JSON.

    Each logger has its level, whether it propagates, the handlers to copy, and the number of all its handlers.
    """
    loggers = {}
    for name, logger in {"": logging.root, **logging.root.manager.loggerDict}.items():
        # A library with its own class of loggers must be the one that creates them.
        if logger is logging.root or type(logger) is logging.Logger:
            handlers = [each for each in logger.handlers if not isinstance(each, logging.NullHandler)]
            # A module adds its handlers when it is imported, on a node too.
            is_own = name == "__main__" or name.partition(".")[0] not in sys.modules
            copies = list(map(_read_copy, handlers)) if is_own else None
            if logger.level or handlers:
                loggers[name] = logger.level, logger.propagate, copies, len(handlers)
    return {
        "loggers": loggers,
        "disabled": logging.root.manager.disable,
        "warnings": getattr(warnings.showwarning, "__module__", "") == "logging",
        "key": recipient.key,
    }


def _read_copy(handler: logging.Handler) -> tuple[Any, ...] | None:
    """Return where a handler writes, its address, its level and its format.

    The place is empty for a file that only the handler itself can write. None: its records wait for the output.
    """
    target = None
    if type(handler) is logging.FileHandler and _can_share_file(handler):
        target = handler.baseFilename
    elif type(handler) is logging.StreamHandler:
        target = _standard_name(handler.stream)
    formatter = handler.formatter or logging.Formatter()
    if target is None or handler.filters or type(formatter) is not logging.Formatter:
        return ("", address_of(handler), handler.level) if type(handler) is logging.FileHandler else None
    style = _STYLES.get(type(formatter._style), "%")
    return target, address_of(handler), handler.level, formatter._fmt, formatter.datefmt, style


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


def apply(before: dict[str, Any] | None, now: dict[str, Any]) -> None:
    """Apply the parts of a result of `read` that have changed. Others stay as steps have left them."""
    recipient.key = now["key"]
    recipient.relay = _send
    logging.disable(now["disabled"])
    old = {} if before is None else before["loggers"]
    for name in old.keys() | now["loggers"].keys():
        if (wanted := now["loggers"].get(name, _UNSET)) != (earlier := old.get(name, _UNSET)):
            _set_logger(name, *wanted, had_handlers=bool(earlier[3]), had_copies=bool(earlier[2]))
    if now["warnings"]:
        _logged_warnings.hold(_logged_warnings)
    else:
        _logged_warnings.release(_logged_warnings)


def _set_logger(
    name: str, level: int, propagates: bool, copies: Any, count: int | None, *, had_handlers: bool, had_copies: bool
) -> None:
    logger = logging.getLogger(name)
    logger.setLevel(level)
    if not count and not had_handlers:
        return
    kept = []
    for handler in logger.handlers:
        if copies or had_copies or type(handler) is _Forwarder:
            handler.close()
        else:
            kept.append(handler)
    made = [_copy(name, *each) for each in copies or () if each is not None]
    if len(made) < (count or 0):
        made.append(_Forwarder(name))
    logger.handlers = [*kept, *made]
    logger.propagate = propagates


class _Forwarder(logging.Handler):
    """Stands for the handlers of one logger of the program.

    Args:
        only: The address of one handler, which gets the records at once. Empty: all that have no counterpart here.
    """

    def __init__(self, name: str, only: str = "") -> None:
        super().__init__()
        self._logger = logging.getLogger(name)
        self._only = only
        self._sender = Sender(name, only)
        outlet.open_to_forks()

    def emit(self, record: logging.LogRecord) -> None:
        others = [each for each in self._logger.handlers if each is not self]
        try:
            if self._only and outlet.is_open:
                mark = self._sender.mark(record, ())
                outlet.post(mark)
                if (printed := current_output()) is not None:
                    printed.log(mark)  # The result can overtake what was posted. The program handles it only once.
            elif outlet.is_open and (current_output() is not None or not _is_about_node(record)):
                _send(self._sender.mark(record, _served(others)))
            elif not outlet.is_open and outlet.forks is not None:
                outlet.forks.send(self._sender.mark(record, () if self._only else _served(others)))
            elif not others or self._only:  # It belongs in the log of the node.
                sys.stderr.write(f"{self.format(record)}\n")
        except Exception:  # noqa: BLE001  # Formatting runs code of the user, and logging must not raise.
            self.handleError(record)


def _served(handlers: list[logging.Handler]) -> list[str]:
    """Return which handlers of the program these stand for."""
    return [address_of(each) if hasattr(each, "mpreg_original") else identity_of(each) for each in handlers]


def _is_about_node(record: logging.LogRecord) -> bool:
    """Whether a record outside of steps comes from the node itself, or from an import that the program has made too."""
    return record.name.partition(".")[0] in _OF_NODES or is_importing()


def _send(mark: str) -> None:
    """Add a record to the output of its step. A thread that a step has started has no output."""
    printed = current_output()
    if printed is None:
        outlet.post(mark)
    else:
        printed.log(mark)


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


def _copy(logger: str, target: str, address: str, level: int, *layout: Any) -> logging.Handler:
    handler: logging.Handler
    if not target:
        handler = _Forwarder(logger, address)
    elif target in ("stdout", "stderr"):
        handler = logging.StreamHandler(_Stream(target))
    else:
        handler = _FileCopy(target, encoding="utf-8", delay=True)
    handler.setLevel(level)
    if layout:
        text, dates, style = layout
        handler.setFormatter(logging.Formatter(text, dates, style, validate=False))
    vars(handler)["mpreg_original"] = address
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
