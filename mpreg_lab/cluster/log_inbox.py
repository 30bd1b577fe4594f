"""Receives the log records that a node process posts, and passes them to the filters and handlers of the program."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator
from functools import partial
from typing import Any

from mpreg_lab.engine.settings.log_settings import name_of_filter
from mpreg_lab.engine.step_log import Posted
from mpreg_lab.log_records import HeldRecords, deliver, held_for
from mpreg_lab.values.packing.record_pickling import load_record
from mpreg_lab.workflow.steps.output_codec import data_of_log_line


class LogInbox:
    """The program's end of the `outlet` of one node process. Must be used on the loop of its cluster."""

    def __init__(self) -> None:
        self._held = HeldRecords()
        self._replayed: set[int] = set()
        self._has_crashed = False

    def take(self, line: str) -> None:
        """Handle a posted line."""
        try:
            kind, sender, log, number, content = json.loads(data_of_log_line(line))
        except ValueError:  # A timeout has interrupted the step while it wrote a long line.
            return
        held = self._held = held_for(sender)
        if kind == Posted.MARKS:
            deliver(content, waits=False)
        elif kind == Posted.TO_REPLAY:
            self._replayed = {log, *self._replayed.intersection(held.logs())}
        else:
            record = _Arrived(*content)
            record.handle(promptly=True)
            is_due = kind == Posted.DUE or self._has_crashed
            held.add(log, number, partial(record.handle, promptly=False), is_due=is_due)

    def crashed(self) -> None:
        """Handle the records without waiting for their output, which may never arrive."""
        self._has_crashed = True
        for log in self._held.logs():
            if log not in self._replayed:
                self._held.release(log)


class _Arrived:
    """A record from a node.

    Args:
        handlers: The logger and the address of each handler that it is for, and whether that gets it on arrival.
        passed: The names of the filters of its logger that have run on the node.
        traceback: Its exception as Python formats it. The copy of the exception lacks the columns of its lines.
    """

    def __init__(self, handlers: list[tuple[str, int, bool]], passed: list[str], traceback: str, packed: Any) -> None:
        self._addresses = handlers
        self._passed = passed
        self._traceback = traceback
        self._packed = packed
        self._record: logging.LogRecord | None = None

    def handle(self, *, promptly: bool) -> None:
        """Pass it either to the handlers that get it on arrival, or to all others."""
        for handler in self._handlers(promptly=promptly):
            try:
                self._pass_to(handler)
            except Exception:  # noqa: BLE001  # It is code of the user, and the call that has logged is over.
                handler.handleError(self._record or logging.LogRecord("", 0, "", 0, "", (), None))

    def _handlers(self, *, promptly: bool) -> Iterator[logging.Handler]:
        for name, address, is_prompt in self._addresses:
            if is_prompt == promptly:
                yield from [each for each in logging.getLogger(name).handlers if id(each) == address]

    def _pass_to(self, handler: logging.Handler) -> None:
        if (packed := self._packed) is not None:
            self._packed = None
            self._record = self._filtered(load_record(packed))
        record = self._record
        if record is None or record.levelno < handler.level:
            return
        has_plain_format = handler.formatter is None or type(handler.formatter) is logging.Formatter
        if record.exc_info and has_plain_format and not handler.filters:
            record.exc_text = record.exc_text or self._traceback
        handler.handle(record)

    def _filtered(self, record: logging.LogRecord) -> logging.LogRecord | None:
        """Run those filters of its logger that the node lacks. None: one has removed the record."""
        origin = logging.root if record.name == "root" else logging.root.manager.loggerDict.get(record.name)
        if not isinstance(origin, logging.Logger):
            return record
        remaining = logging.Filterer()
        for each in origin.filters:
            if (name := name_of_filter(each)) in self._passed:
                self._passed.remove(name)
            else:
                remaining.addFilter(each)
                self._traceback = ""  # The filter may change the exception.
        verdict: object = not origin.disabled and remaining.filter(record)
        if isinstance(verdict, logging.LogRecord):  # From Python 3.12 on, a filter can return another record.
            return verdict
        return record if verdict else None
