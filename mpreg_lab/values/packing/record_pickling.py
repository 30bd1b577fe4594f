"""Packs a log record for the handlers of another process. A value that cannot be sent arrives as its text."""

from __future__ import annotations

import logging
import sys
from base64 import b64decode, b64encode
from typing import Any

from mpreg_lab.values.unpickling import loads

from .error_pickling import pack_error
from .pickling import pack_value

_OF_JSON = frozenset((type(None), bool, int, float, str))
_CONTAINERS: dict[str, Any] = {"dict": dict, "list": list, "tuple": tuple}
_FOR_FACTORY = ("name", "levelno", "pathname", "lineno", "msg", "args", "exc_info", "funcName", "stack_info")
_TIMES = ("created", "msecs", "relativeCreated")
_FACTORY = "the factory"
"""An entry beside the fields: the name of what has created the record."""
_DEEPEST = 4
"""Up to this depth, each item of a container is packed on its own, so that it cannot turn the others into text."""
_LARGEST_BYTES = 64 << 10
"""A table or a model in `extra` would be sent with each record, and handlers only write its text."""


def pack_record(record: logging.LogRecord) -> dict[str, Any]:
    """Return the fields of a record for JSON. Raises any exception if its message cannot be formatted."""
    fields = dict(vars(record))
    fields["exc_info"] = record.exc_info[1] if record.exc_info else None
    fields[_FACTORY] = _name_of_factory()
    if isinstance(record.msg, dict) and not record.args:
        if wanted := record.msg.get("exc_info"):
            fields["msg"] = {**record.msg, "exc_info": _exception_for(wanted)}
    elif type(record.msg) is not str or not _is_data(record.args):
        # The copy of an object can have another text.
        fields["msg"] = record.getMessage()
        fields["args"] = ()
    return {name: value if type(value) in _OF_JSON else _pack(value) for name, value in fields.items()}


def load_record(packed: dict[str, Any]) -> logging.LogRecord:
    """Return the record for a result of `pack_record`."""
    fields = {name: _load(value) for name, value in packed.items()}
    error = fields["exc_info"]
    fields["exc_info"] = (type(error), error, error.__traceback__) if isinstance(error, BaseException) else None
    has_passed_factory = fields.pop(_FACTORY) == _name_of_factory()
    # Not `makeLogRecord`, which calls the factory without a name and a message.
    arguments: list[Any] = [fields.get(name) for name in _FOR_FACTORY]
    if isinstance(fields["args"], dict):
        arguments[_FOR_FACTORY.index("args")] = (fields["args"],)
    record = logging.getLogRecordFactory()(*arguments)
    if not has_passed_factory:  # What the factory of the program changes must stay, such as a masked password.
        for name, plain in vars(logging.LogRecord(*arguments)).copy().items():
            if name not in _TIMES and getattr(record, name, plain) != plain:
                fields.pop(name, None)
    vars(record).update(fields)
    return record


def _name_of_factory() -> str:
    factory = logging.getLogRecordFactory()
    return f"{factory.__module__}.{getattr(factory, '__qualname__', '')}"


def _exception_for(exc_info: object) -> object:
    """Resolve the `exc_info` in an event of structlog. Its formatter would do so after the `except` block has ended."""
    match exc_info:
        case True:
            return sys.exception()
        case (_, BaseException() as error, _):
            return error
    return exc_info


def _is_data(value: Any, depth: int = 0) -> bool:
    if type(value) in _CONTAINERS.values() and depth < _DEEPEST:
        parts = (*value, *value.values()) if type(value) is dict else value
        return all(_is_data(part, depth + 1) for part in parts)
    return type(value) in _OF_JSON


def _pack(value: Any, depth: int = 0) -> Any:
    kind = type(value)
    if kind in _OF_JSON:
        return value
    if kind is dict and depth < _DEEPEST:
        return ["dict", [_pack(pair, depth) for pair in value.items()]]
    if kind in (list, tuple) and depth < _DEEPEST:
        return [kind.__name__, [_pack(part, depth + 1) for part in value]]
    return ["pickle", [_pickled(value), _text_of(value)]]


def _pickled(value: Any) -> str:
    """Return an empty text if the value must stay here."""
    if isinstance(value, BaseException):
        return b64encode(pack_error(value)[0]).decode()
    try:
        head, buffers = pack_value(value, _LARGEST_BYTES, _refuse_resource)
    except Exception:  # noqa: BLE001 - runs code of the value's class
        return ""
    return "" if buffers or len(head) > _LARGEST_BYTES else b64encode(head).decode()


def _refuse_resource(part: object) -> None:
    if hasattr(type(part), "__del__"):
        raise TypeError("the end of its copy could release something that the step still uses")


def _text_of(value: object) -> str:
    try:
        return str(value)
    except Exception:  # noqa: BLE001 - in plain Python, a field that no format uses does no harm
        return object.__repr__(value)


def _load(packed: Any) -> Any:
    if type(packed) is not list:
        return packed
    kind, parts = packed
    if kind in _CONTAINERS:
        return _CONTAINERS[kind](map(_load, parts))
    pickled, text = parts
    try:
        return loads((b64decode(pickled), ())) if pickled else text
    except Exception:  # noqa: BLE001 - its class cannot be imported here, or its code fails
        return text
