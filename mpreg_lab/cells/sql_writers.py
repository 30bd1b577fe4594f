"""Tells quickly whether a function may write to a database. Only then is its source code read for tables."""

from __future__ import annotations

import re
from collections.abc import Iterable
from types import FunctionType

from mpreg_lab.libraries import conventions
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.workflow.steps.wrappers import layers_of, owner_of

_WRITING_SQL = re.compile(r"\s*(insert|update|delete|merge)\s", re.I)


def may_write_tables(*values: object, names: Iterable[str] = ()) -> bool:
    """Whether the code behind some values names a method such as `execute` or `to_sql`, or has SQL that writes.

    Args:
        names: The names that further code mentions.
    """
    parts = Parts(only_code)
    for position, each in enumerate(inner for value in values for inner in (*layers_of(value), owner_of(value))):
        try:
            parts.add(str(position), each)
        except Exception:  # noqa: BLE001  # It runs code of the user's classes. Unread code may write.
            return True
    codes = [mentions(each.__code__) for each in parts.references if type(each) is FunctionType]
    if any(map(_runs_sql, {*names}.union(*(code.names for code in codes)))):
        return True
    texts = [part.value for part in parts.found if type(part.value) is str]
    return any(map(_WRITING_SQL.match, (*texts, *(text for code in codes for text in code.texts))))


def _runs_sql(name: str) -> bool:
    return bool(conventions.runs_sql(name) or conventions.writes_sql(name))
