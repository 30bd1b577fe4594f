"""SciPy. A sparse matrix sorts its entries, and adds those at the same place, when an operation needs that."""

from __future__ import annotations

import copy
from typing import Any

from mpreg_lab.values.copies.class_rules import Rules

_OF_FORMATS = frozenset(("data", "indices", "indptr", "coords", "row", "col", "maxprint", "has_canonical_format"))
"""The public attributes that SciPy itself sets."""


def rules_for(kind: type) -> Rules | None:
    """Return the rules for the sparse formats that have no fixed order."""
    is_sparse = kind.__module__.startswith("scipy.sparse.") and hasattr(kind, "sum_duplicates")
    return Rules(lasting=_lasting) if is_sparse else None


def _lasting(matrix: Any) -> tuple[Any, ...]:
    """Return the entries, and what a program has attached, as in `matrix.labels = names`."""
    entries = _sorted_entries(matrix)
    attached = {
        name: value for name, value in vars(matrix).copy().items() if name[0] != "_" and name not in _OF_FORMATS
    }
    return (*entries, attached) if attached else entries


def _sorted_entries(matrix: Any) -> tuple[Any, ...]:
    # A matrix keeps the answer, which would change its cache key, and be wrong after a change of its indices.
    if not copy.copy(matrix).has_canonical_format:
        matrix = matrix.copy()
        matrix.sum_duplicates()
    if matrix.format != "coo":
        return matrix.shape, matrix.data, matrix.indptr, matrix.indices
    places = matrix.coords if hasattr(matrix, "coords") else (matrix.row, matrix.col)
    return matrix.shape, matrix.data, *places
