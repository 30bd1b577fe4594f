"""The environment variables as bytes, which is fast, and the same form on all systems."""

from __future__ import annotations

import os
import sys
from typing import Any

DIRECTORY_SETTERS = tuple([name for name in ("chdir", "fchdir") if hasattr(os, name)])
"""The functions of `os` that change the working directory."""

overridden: dict[tuple[bytes, bytes], bytes | None] = {}
"""The names and values with which a node passes on the share of a step, each with the usual value. Cache keys and
checks for changes must not see them."""

_encoded: tuple[dict[str, str], dict[bytes, bytes]] = {}, {}
"""The variables of Windows when they were last read, and their bytes."""


def variables() -> dict[bytes, bytes]:
    """Return the variables. The caller must not modify the result, and must copy it to keep it."""
    global _encoded  # it mirrors state of the process
    # Reading `os.environ` takes 60 µs, which is too long for each call.
    data: dict[Any, Any] = os.environ._data  # type: ignore[attr-defined]  # typeshed does not have it
    if sys.platform == "win32":
        found = _encoded
        if data != found[0]:
            texts = dict(data)
            found = _encoded = texts, {os.fsencode(name): os.fsencode(value) for name, value in texts.items()}
        return found[1]
    return data


def usual_variables() -> dict[bytes, bytes]:
    """Return a copy of the variables, in which those of `overridden` have their usual values."""
    found = variables().copy()
    for (name, value), usual in overridden.copy().items():
        if found.get(name) != value:
            continue
        if usual is None:
            del found[name]
        else:
            found[name] = usual
    return found


def usual_value(name: str) -> str | None:
    """Return one of `usual_variables`."""
    value = usual_variables().get(key_of(name))
    return None if value is None else os.fsdecode(value)


def key_of(name: str | bytes) -> bytes:
    """Return the key of a name in `variables`. Windows ignores its case."""
    return os.fsencode(os.fsdecode(name).upper() if sys.platform == "win32" else name)


def set_variable(name: bytes, value: bytes | None) -> None:
    """Set a variable. None deletes it."""
    if value is None:
        os.environ.pop(os.fsdecode(name), None)
    else:
        os.environ[os.fsdecode(name)] = os.fsdecode(value)
