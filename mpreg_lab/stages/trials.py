"""Tries the rest of a slow loop on its first item, so that a mistake in it does not wait for all stages.

The real rest repeats that item, so a trial must leave nothing behind. The arguments of a step need not be copies: a
memory map names its file, and a node may share values. So a trial makes its own copies, and only of plain data. With
any other variable it does not take place, and a mistake shows later.
"""

from __future__ import annotations

import io
import pickle
from collections.abc import Collection
from functools import partial
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

from msgspec.structs import replace

from mpreg_lab.system.machine import usable_processors
from mpreg_lab.values.comparing.fingerprint import CONSTANTS
from mpreg_lab.values.comparing.sharing import attached_to
from mpreg_lab.values.copies.handles import is_mapped
from mpreg_lab.values.copies.reducers import CarefulPickler
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.values.unpickling import load_with
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.steps.blocks import GENERATORS, UNLESS_SEEDED, WHOLE, Missing, runs_block

from .excerpts import FIELDS
from .running import MOST_WAITING_BYTES, run_rest

_OF_DATA = frozenset(
    (
        *("builtins", "collections", "datetime", "decimal", "fractions", "itertools", "json", "math", "pathlib", "re"),
        *("statistics", "types", "numpy", "pandas", "polars", "pyarrow", "scipy", "sklearn", "statsmodels"),
    )
)
"""The packages whose objects keep their state in themselves."""
_CODE = (FunctionType, BuiltinFunctionType, type)


def on_trial(rest: Step, unused: Collection[str]) -> Step:
    """Return the step that tries a rest.

    Args:
        unused: The variables that only its stages read.
    """
    function = rest.args[0]
    body, outputs = function.args
    definitions = {name: value for name, value in body.__globals__.copy().items() if name not in unused}
    trial = partial(try_rest, FunctionType(body.__code__, definitions), outputs)
    vars(trial).update(vars(function))
    inputs = {name: value for name, value in rest.kwargs.items() if name not in unused and name != WHOLE}
    return replace(rest, args=(trial,), kwargs=inputs)


def sets_generators(rest: Step) -> bool:
    """Whether a rest draws from seeded global generators, of which a trial has no copies."""
    return GENERATORS in rest.args[0].args[1] or not rest.kwargs.keys().isdisjoint((GENERATORS, UNLESS_SEEDED))


@runs_block
def try_rest(body: FunctionType, outputs: str | tuple[str, ...], /, **inputs: Any) -> None:
    """Run a rest with copies of its variables. Do nothing if one of them may lead to something that is no copy."""
    definitions = {name: value for name, value in body.__globals__.copy().items() if not name.startswith("__")}
    try:
        copies = _copied(definitions | inputs)
    except Exception:  # noqa: BLE001  # It runs code of the values' classes.
        return
    run_rest(body, outputs, **copies)


def _copied(variables: dict[str, Any]) -> dict[str, Any]:
    for name, value in variables.items():
        if isinstance(value, _CODE) and not _is_of_data(module_of(value)):  # As in `Stats.total += score`.
            raise pickle.PicklingError(name)
    file = _LimitedFile()
    pickler = _DataPickler(file)
    pickler.dump(variables)
    copies: dict[str, Any] = load_with(file.getvalue(), pickler.code)
    return copies


class _LimitedFile(io.BytesIO):
    def write(self, chunk: Any) -> int:
        view = pickle.PickleBuffer(chunk).raw()
        if self.tell() + len(view) > MOST_WAITING_BYTES // usable_processors():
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
    """Whether an object, apart from its parts, leads to nothing that outlasts a trial."""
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
