"""Copies plain data so that no change of a copy can reach an original, a file or a class. It refuses all else."""

from __future__ import annotations

import io
import pickle
from collections import namedtuple
from types import BuiltinFunctionType, FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import Any

from mpreg_lab.values.copies.handles import is_mapped
from mpreg_lab.values.copies.reducers import CarefulPickler
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.values.unpickling import load_with
from mpreg_lab.workflow.steps.blocks import Missing

from .fingerprint import CONSTANTS
from .sharing import attached_to

_OF_DATA = frozenset(
    (
        *("builtins", "collections", "datetime", "decimal", "fractions", "itertools", "json", "math", "pathlib", "re"),
        *("statistics", "types", "numpy", "pandas", "polars", "pyarrow", "scipy", "sklearn", "statsmodels"),
    )
)
"""The packages whose objects keep their state in themselves."""
FIELDS = (MemberDescriptorType, type(vars(namedtuple("Pair", "first"))["first"]))  # For its type.
"""The descriptors of slots and of named tuples, which run no code."""
_CODE = (FunctionType, BuiltinFunctionType, type)


def copies_of_data(variables: dict[str, Any], most_bytes: int) -> dict[str, Any]:
    """Return copies of variables.

    Raises:
        pickle.PicklingError: If they are too large, or one may lead to something that is no copy.
    """
    for name, value in variables.items():
        if isinstance(value, _CODE) and not _is_of_data(module_of(value)):  # As in `Stats.total += score`.
            raise pickle.PicklingError(name)
    file = _LimitedFile(most_bytes)
    pickler = _DataPickler(file)
    pickler.dump(variables)
    copies: dict[str, Any] = load_with(file.getvalue(), pickler.code)
    return copies


class _LimitedFile(io.BytesIO):
    def __init__(self, most_bytes: int) -> None:
        super().__init__()
        self._most_bytes = most_bytes

    def write(self, chunk: Any) -> int:
        view = pickle.PickleBuffer(chunk).raw()
        if self.tell() + len(view) > self._most_bytes:
            raise pickle.PicklingError("the copies would take too much memory")
        return super().write(view)


class _DataPickler(CarefulPickler):
    """Pickles only data. The modules, classes and functions in it are left in `code`."""

    def __init__(self, file: _LimitedFile) -> None:
        super().__init__(file, 5)
        self.code: list[Any] = []

    def persistent_id(self, obj: Any) -> int | None:
        if type(obj) in CONSTANTS:
            return None
        if not _is_harmless(obj):
            raise pickle.PicklingError(type(obj).__name__)
        if not isinstance(obj, (*_CODE, ModuleType)):
            return None
        self.code.append(obj)
        return len(self.code) - 1


def _is_harmless(value: Any) -> bool:
    """Whether an object, apart from its parts, leads to nothing that its copy would share with it."""
    if isinstance(value, ModuleType):
        return _is_of_data(value.__name__)
    if isinstance(value, type):
        return all(map(_has_only_data, value.__mro__))
    if isinstance(value, BuiltinFunctionType | MethodType):  # `add = rows.append` has the original list.
        owner = value.__self__
        return isinstance(owner, ModuleType | type | None) and _is_harmless(owner)
    if isinstance(value, FunctionType) or module_of(type(value)).startswith("_cython"):
        # Reducers name the functions that restore their objects.
        return _is_of_data(module_of(value)) or module_of(value) == "copyreg"
    if hasattr(type(value), "__array_interface__") and is_mapped(value):
        return False
    return type(value) in (Missing, pickle.PickleBuffer) or (_is_harmless(type(value)) and not attached_to(value))


def _has_only_data(kind: type) -> bool:
    """Whether a class is one of a package of data, or only declares fields, as most dataclasses do."""
    if is_library(module_of(kind)):
        return kind is Missing or module_of(kind) in ("abc", "functools", "typing") or _is_of_data(module_of(kind))
    for name, member in vars(kind).copy().items():
        if name == "__annotate_func__":  # From Python 3.14 on, the compiler makes it for the annotations.
            continue
        if isinstance(member, FunctionType):
            if not _is_generated(member):
                return False
        elif not (name.startswith("__") or type(member) in (*CONSTANTS, *FIELDS)):
            return False
    return True


def _is_generated(method: FunctionType) -> bool:
    code = getattr(method, "__wrapped__", method).__code__
    return "__create_fn__" in code.co_qualname or module_of(method) == "dataclasses"


def _is_of_data(module: str) -> bool:
    return module.partition(".")[0] in _OF_DATA or module.startswith("mpreg_lab.values.")
