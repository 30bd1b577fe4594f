"""Dask's tables, arrays, bags and delayed values. Those that are persisted on a cluster also need `distributed.py`.

Functions such as `read_csv` and `arange` are sent as code, because their names lead to other functions. They refer to
a table of backends, which cannot be unpickled: its `__getattr__` needs its attributes. Each process has its own.
"""

from __future__ import annotations

import sys
from pkgutil import resolve_name
from typing import Any

from mpreg_lab.values.copies.class_rules import Rules


def rules_for(kind: type) -> Rules | None:
    """Return the rules for the tables of backends, and for the expressions of tables."""
    names = {base.__name__ for base in kind.__mro__}
    if "CreationDispatch" in names:
        return Rules(reduce=_reduce_backends)
    if "Expr" in names:  # It never changes, but `compute` fills caches that are part of its pickle.
        return Rules(lasting=lambda expression: (expression.__dask_tokenize__(),), is_constant=True)
    return None


def _reduce_backends(table: Any) -> Any:
    for name in sorted(name for name in sys.modules.copy() if name.startswith("dask.") and name.endswith("backends")):
        for variable, value in vars(sys.modules[name]).copy().items():
            if value is table:
                return resolve_name, (f"{name}:{variable}",)
    return NotImplemented
