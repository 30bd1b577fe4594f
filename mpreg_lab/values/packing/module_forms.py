"""Describes the places of the user's modules for a comparison with a process that must not be changed.

A place has several forms. Two processes agree on it if they have one form in common.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable
from pathlib import Path, PurePath
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.values.comparing.fingerprint import Fingerprint, fingerprint

from .module_state import Place, content_at

EMPTY = "empty"
"""The form of None and of an empty container. Only nodes name it, because the notebook may have filled its variable."""
_DEVICE = re.compile(r"(cpu|cuda|mps|xpu)(:\d+)?")
_PROGRAM = runtime.token_hex(8)


def forms_at(place: Place, read: Callable[[Any], Fingerprint] = fingerprint) -> list[str]:
    """Return the forms of the value at a place. Raises the exceptions of `Place.value`."""
    # Within one process, steps may change the value between the two readings.
    forms = [content_at(place, read).digest, f"process {_PROGRAM} {os.getpid()}"]
    value = place.value()
    is_device = (type(value).__module__, type(value).__name__) == ("torch", "device")
    if not (is_device or type(value) is str or isinstance(value, PurePath)):
        return forms
    # Each machine has its own folders and processors, and a module often finds them when it is imported.
    if _DEVICE.fullmatch(text := str(value)):
        forms.append("device")
    elif (path := PurePath(text)).is_absolute():
        file = Path(sys.modules[place.module].__file__ or "")
        roots = {"module": file.parent, "real module": file.resolve().parent, "home": Path.home(), "here": Path.cwd()}
        for name, root in roots.items():
            if path.anchor == root.anchor:
                forms.append(f"{name} {PurePath(os.path.relpath(path, root)).as_posix()}")
    return forms


def is_empty(value: object) -> bool:
    """Return whether a value can be the initial one of a variable that its module fills on first use."""
    return value is None or (isinstance(value, dict | list | set) and not value)
