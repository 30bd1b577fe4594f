"""The last load tests of a notebook, for commands that name no variable."""

from __future__ import annotations

import sys
from collections import deque
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.errors import MagicError

if TYPE_CHECKING:
    from mpreg_lab.load.result import LoadComparison, LoadResult
    from mpreg_lab.notebook.clusters import Notebook

_VARIABLE = "_mpreg_load_tests"
"""They are among the variables, so `%reset` removes them."""


def note(names: dict[str, Any], result: LoadResult) -> None:
    """Remember a test that has just ended, or was opened."""
    names.setdefault(_VARIABLE, deque(maxlen=2)).append((runtime.time(), result))


def named(notebook: Notebook, word: str | None, cluster: str | None) -> LoadResult | None:
    """Return the test in a variable. Without a word, return the last one, unless a run has begun since."""
    if word is not None:
        module = sys.modules.get("mpreg_lab.load.result")  # Without a test, it has not been imported.
        held = notebook.names.get(word)
        return held if module is not None and isinstance(held, module.LoadResult) else None
    if not (recent := notebook.names.get(_VARIABLE)):
        return None
    noted_at, result = recent[-1]
    has_later_run = any((record.began_at or 0.0) > noted_at for record in notebook.runs(cluster).records[-1:])
    return None if has_later_run else result


def is_comparison(value: object) -> bool:
    """Whether a value is a comparison of load tests."""
    module = sys.modules.get("mpreg_lab.load.result")
    return module is not None and isinstance(value, module.LoadComparison)


def compared(notebook: Notebook, before: str | None, after: str | None, cluster: str | None) -> LoadComparison | None:
    """Return the comparison that `%mpreg compare` asks for. None: it is about runs."""
    first, second = named(notebook, before, cluster), named(notebook, after, cluster)
    if first is None and (second is None or after is None):
        return None
    recent = [result for _, result in notebook.names.get(_VARIABLE, ())]
    if after is None:
        second = recent[-1] if recent else first
    if before is None:
        first = recent[0]
    if first is None or second is None:
        raise MagicError("%mpreg compare: a load test can only be compared with another load test")
    if first is second:
        raise MagicError("%mpreg compare: that is only one load test. Run another, or open a saved one: %mpreg open")
    return first.compare(second)
