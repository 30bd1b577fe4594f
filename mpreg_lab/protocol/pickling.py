"""Pack a value as a head (pickle protocol 5) and raw buffers, so that arrays and DataFrames are not copied."""

from __future__ import annotations

import copyreg
import importlib
import io
import pickle
import sys
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from types import FunctionType, ModuleType
from typing import Any

from .blame import LEAVES, blame, why_not
from .code_pickling import code_pickler
from .copying import figure_state, library_generators, restore_figure
from .unpickling import Packed


def pack_value(value: Any) -> Packed:
    """Pickle a value. Raises CannotTravelError if a part of it cannot be pickled."""
    if type(value) in LEAVES:
        return pickle.dumps(value, 5), ()
    buffers: list[pickle.PickleBuffer] = []
    try:
        head = pickle.dumps(value, 5, buffer_callback=buffers.append)
        if head.find(b"__main__") >= 0:
            raise pickle.PicklingError("refers to a module that other processes do not have")
        if _needs_care(head, buffers):
            return _pack_with_care(value, pickle.Pickler)
    except Exception:  # noqa: BLE001 - pickling runs code of the value's class; it may be possible to send it as code
        return pack_by_value(value, code_pickler())
    return head, tuple([buffer.raw() for buffer in buffers]) if buffers else ()


def pack_by_value(value: Any, pickler: Any) -> Packed:
    """Pickle functions and classes that other processes cannot import as code. This is slower."""
    try:
        return _pack_with_care(value, pickler)
    except Exception as exc:
        raise blame(value, "value") from exc


def pickler_with_imports(modules: Iterable[str | None]) -> Any:
    """Return a pickler that refers to classes of these modules by name, and to variables that cannot be pickled.

    Objects of these classes are sent in other messages too, and `isinstance` must recognize them.
    """
    places = {
        id(value): (module, name)
        for module in modules
        if module in sys.modules and module != "__main__"
        for name, value in vars(sys.modules[module]).items()
        if (
            value.__module__ == module if isinstance(value, type) else not isinstance(value, (FunctionType, ModuleType))
        )
    }

    class ImportingPickler(code_pickler()):  # type: ignore[misc]
        def reducer_override(self, obj: Any) -> Any:
            place = places.get(id(obj))
            if place is not None and (isinstance(obj, type) or why_not(obj) is not None):
                return _variable, place
            return super().reducer_override(obj)

    return ImportingPickler


def _variable(module: str, name: str) -> Any:
    return getattr(importlib.import_module(module), name)


def _needs_care(head: bytes, buffers: list[pickle.PickleBuffer]) -> bool:
    """Return whether the value would behave differently after unpickling."""
    if buffers and any(buffer.raw().readonly for buffer in buffers):
        return True
    return max(map(head.find, (b"matplotlib.figure", b"\x8c\x06Random", b"__randomstate_ctor"))) >= 0


def _pack_with_care(value: Any, pickler: Any) -> Packed:
    """Pickle read-only arrays, such as `Series.to_numpy()`, as writable, and figures as notebooks need them."""
    reducers: dict[type, Callable[[Any], Any]] = {}
    if (numpy := sys.modules.get("numpy")) is not None:
        reducers[numpy.ndarray] = _reduce_array
    if (figures := sys.modules.get("matplotlib.figure")) is not None:
        reducers[figures.Figure] = _reduce_figure
    for place, generator in library_generators().items():
        reducers[type(generator)] = partial(_reduce_generator, place)
    known = getattr(pickler, "dispatch_table", None)
    # A plain dict, because a ChainMap takes longer than the rest of the work for each object.
    table = {**(known if isinstance(known, Mapping) else copyreg.dispatch_table), **reducers}
    file, buffers = io.BytesIO(), list[pickle.PickleBuffer]()
    type("Pickler", (pickler,), {"dispatch_table": table})(file, 5, buffer_callback=buffers.append).dump(value)
    return (file.getvalue(), tuple([buffer.raw() for buffer in buffers]))


def _reduce_generator(place: tuple[str, str], generator: Any) -> Any:
    return (_variable, place) if generator is library_generators()[place] else generator.__reduce__()


def _reduce_array(array: Any) -> Any:
    return (array if array.flags.writeable else array.copy(order="K")).__reduce_ex__(5)


def _reduce_figure(figure: Any) -> Any:
    new = copyreg.__newobj__  # type: ignore[attr-defined]  # typeshed does not have it
    return new, (type(figure),), figure_state(figure), None, None, restore_figure
