"""Log records in the output of a step, on their way from a node process to the handlers of the program.

A record is a mark without visible text, so it has its place among the prints. Each reaches its handlers at most once:
output that is shown again, or that comes from the cache or from a saved run, logs nothing. Neither does output whose
records the node has also sent directly: see `engine/step_log.py`.
"""

from __future__ import annotations

import io
import itertools
import json
import logging
import os
from base64 import b64decode, b64encode
from collections.abc import Callable, Sequence
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.workflow.steps.notices import LOG_MARK, LOGGED


class _Recipient:
    """The program whose handlers receive the records.

    Attributes:
        key: Only its nodes know it, so records of other programs and text that a step prints are ignored.
        handled: The numbers of the records that it has received, by their senders.
        relay: On a node, it receives the marks of inner loops, which belong to the outer step.
    """

    def __init__(self) -> None:
        self.key = os.urandom(8).hex()
        self.handled: dict[str, set[int]] = {}
        self.relay: Callable[[str], object] | None = None
        self.lock = runtime.RLock()


recipient = _Recipient()


class Sender:
    """Turns records into marks for the handlers of one logger of the program.

    Args:
        only: The address of the one handler that receives them. Empty: all that are not served on the node.
    """

    def __init__(self, logger: str, only: str) -> None:
        self._logger = logger
        self._only = only
        self._name = os.urandom(8).hex()
        self._numbers = itertools.count()

    def mark(self, record: logging.LogRecord, served: Sequence[str]) -> str:
        """Return the mark of a record. Its message and its traceback become text.

        Args:
            served: The handlers that have their counterparts on this node: see `identity_of`.
        """
        fields = {**vars(record), "msg": record.getMessage(), "args": None, "exc_info": None}
        if record.exc_info and not record.exc_text:
            fields["exc_text"] = logging.Formatter().formatException(record.exc_info)
        name = f"{self._name} {os.getpid()}"  # Forks count on from the same number.
        header = [recipient.key, name, next(self._numbers), self._logger, self._only, served]
        try:
            text = json.dumps([*header, fields], default=str)
        except (TypeError, ValueError):  # A value of `extra` has keys that JSON lacks, or contains itself.
            text = json.dumps([*header, {name: _flat(value) for name, value in fields.items()}])
        return f"{LOG_MARK}{b64encode(text.encode()).decode()}\x1b\\"


def _flat(value: object) -> object:
    return value if value is None or isinstance(value, str | int | float) else str(value)


def identity_of(handler: logging.Handler) -> str:
    """Return a text that is equal for the handlers that one module creates in the program and on a node.

    It is empty for a handler that writes to memory, whose twin on a node is of no use to the program.
    """
    if isinstance(getattr(handler, "stream", None), io.StringIO):
        return ""
    return f"{type(handler).__qualname__} {getattr(handler, 'baseFilename', '')}"


def address_of(handler: logging.Handler) -> str:
    """Return the text that stands for one handler of the program, also if given its copy on a node."""
    return str(getattr(handler, "mpreg_original", id(handler)))


def deliver(printed: str) -> None:
    """Pass the records in an output to their handlers, unless that has happened. Thread-safe."""
    for mark in LOGGED.findall(printed) if LOG_MARK in printed else ():
        try:
            key, sender, number, logger, only, served, fields = json.loads(b64decode(mark[len(LOG_MARK) : -2]))
        except (ValueError, TypeError):  # A function can print anything.
            continue
        if key != recipient.key:
            continue
        with recipient.lock:  # The records of a step stay in order, also if two threads have them.
            handled = recipient.handled.setdefault(sender, set())
            if number in handled:
                continue
            handled.add(number)
            if recipient.relay is None:
                _handle(logging.getLogger(logger), only, served, fields)
            else:
                recipient.relay(mark)


def _handle(logger: logging.Logger, only: str, served: list[str], fields: dict[str, Any]) -> None:
    record = logging.makeLogRecord(fields)
    origin = logging.root if record.name == "root" else logging.root.manager.loggerDict.get(record.name)
    if isinstance(origin, logging.Logger) and (origin.disabled or not origin.filter(record)):
        return
    for handler in tuple(logger.handlers):
        if address_of(handler) in served or only not in ("", address_of(handler)):
            continue
        if (identity := identity_of(handler)) and identity in served:
            served.remove(identity)  # A second handler of this kind is one that the program has added.
        elif record.levelno >= handler.level:
            try:
                handler.handle(record)
            except Exception:  # noqa: BLE001  # It is code of the user, and the call that has logged is over.
                handler.handleError(record)
