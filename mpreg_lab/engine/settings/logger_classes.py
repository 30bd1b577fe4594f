"""Lets a node create a logger with the class that it has in the program, as after `logging.setLoggerClass`.

A module can set that class when it is imported, so the node must not create such a logger ahead of the module. It waits
until the logger is asked for, through the documented setting `Manager.setLoggerClass`.
"""

from __future__ import annotations

import io
import logging
import warnings
from base64 import b64decode, b64encode
from collections.abc import Callable
from typing import Any

from mpreg_lab.values.packing.code_pickling import code_pickler
from mpreg_lab.values.unpickling import load_with

_waiting: dict[str, tuple[str, Callable[[logging.Logger], None]]] = {}
"""The loggers that do not exist here yet, each with its pickled class and what sets it up."""


def pickled(kind: type) -> str:
    """Return a class of the notebook for JSON. Empty: it cannot be pickled, or its module sets it on the node."""
    if kind.__module__ != "__main__":
        return ""
    file = io.BytesIO()
    try:
        code_pickler()(file).dump(kind)
    except Exception as error:  # noqa: BLE001  # It can refer to any object.
        _warn_of_plain_logger(f"the class {kind.__name__}", error)
        return ""
    return b64encode(file.getvalue()).decode()


def _warn_of_plain_logger(subject: str, error: Exception) -> None:
    text = f"{subject} cannot be sent to the nodes, which log without its methods: {error}"
    warnings.warn(f"{text}. Define it in a module", RuntimeWarning, stacklevel=1)


def when_created(name: str, kind: str, set_up: Callable[[logging.Logger], None]) -> None:
    """Set up a logger now if it exists, or else when it is created. `kind` is a result of `pickled`."""
    manager = logging.root.manager
    logger = manager.loggerDict.get(name)
    if isinstance(logger, logging.Logger):
        set_up(logger)
        return
    _waiting[name] = kind, set_up
    if manager.loggerClass is None:
        manager.setLoggerClass(_Factory)
    if logger is not None:  # It is a placeholder, so loggers below it exist, and need its handlers.
        logging.getLogger(name)


def is_waiting(name: str) -> bool:
    """Whether `when_created` has a logger that has not been created."""
    return name in _waiting


class _Factory(logging.Logger):
    """Has no objects: it makes those of the class that logging would use, or that the program has used."""

    def __new__(cls, name: str) -> Any:
        sent, set_up = _waiting.pop(name, ("", None))
        for parent in [each for each in _waiting if name.startswith(f"{each}.")]:
            logging.getLogger(parent)
        kind = logging.getLoggerClass()
        if sent:
            try:
                kind = load_with(b64decode(sent), ())
            except Exception as error:  # noqa: BLE001  # Unpickling can raise anything.
                _warn_of_plain_logger(f"the class of the logger {name!r}", error)
        logger = kind(name)
        if set_up is not None:
            set_up(logger)
        return logger
