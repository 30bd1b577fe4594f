"""The paths that a call names. Native code raises no audit events, so the worker looks there for its files."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from itertools import islice
from pathlib import PurePath
from types import FunctionType
from typing import Any

from mpreg_lab.values.comparing.parts import variables_of
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_of_library
from mpreg_lab.workflow.steps.wrappers import contents_of

_MOST_VALUES = 200
_MOST_PATHS = 16
_LIKE_PATH = re.compile(r"[~/\\][^\0\n]{1,250}|[\w.-]{1,100}[./\\][^\0\s]{0,150}")


def named_paths(values: Iterable[Any]) -> tuple[bytes, ...]:
    """Return the first paths among some functions and arguments, and in the code and variables of these functions."""
    found: dict[str, None] = {}
    seen: set[int] = set()
    todo = [*values]
    for value in islice(todo, _MOST_VALUES):
        kind = type(value)
        if id(value) in seen:
            continue
        seen.add(id(value))
        if issubclass(kind, PurePath) or (kind is str and _LIKE_PATH.fullmatch(value)):
            found[os.fspath(value)] = None
        elif kind is FunctionType and not is_of_library(value):
            todo += [*[variable for _, variable in variables_of(value)], *mentions(value.__code__).texts]
        elif kind in (tuple, list, dict) and len(value) <= _MOST_PATHS:
            todo += value.copy().values() if kind is dict else value
        else:
            todo += contents_of(value)
    return tuple([os.fsencode(path) for path in islice(found, _MOST_PATHS) if path.isprintable()])
