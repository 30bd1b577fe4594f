"""Compares small tables and models of well-known libraries by their pickles, in a fifth of the time of a fingerprint.

Within one process, equal pickles prove that nothing has changed. Different ones prove nothing, because reading an
object can fill its caches or rearrange it.
"""

from __future__ import annotations

import pickle
from types import MethodType
from typing import Any

from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.values.unpickling import loads

from .lasting import LastingFingerprints
from .sharing import attached_to

_MOST_BYTES = 1_000_000
"""A larger value gains nothing, because its fingerprint reads arrays without copying them."""
_WITH_SLOW_FINGERPRINTS = frozenset(("pandas", "pyarrow", "scipy", "sklearn"))
_PICKLED_WHOLE = _WITH_SLOW_FINGERPRINTS | {"builtins", "copyreg", "numpy"}
"""The libraries whose pickles have all that a fingerprint has."""


class _UnsuitableError(Exception):
    """Ends a pickle that cannot take the place of a fingerprint."""


class _File:
    def __init__(self) -> None:
        self.data = bytearray()

    def write(self, chunk: Any) -> None:
        view = pickle.PickleBuffer(chunk).raw()
        if len(self.data) + len(view) > _MOST_BYTES:
            raise _UnsuitableError
        self.data += view


class _Pickler(pickle.Pickler):
    def reducer_override(self, obj: Any) -> Any:
        kind = type(obj)
        module = module_of(obj if callable(obj) else kind)
        # A method is pickled by its name. A generator can be the global one, whose draws change no value.
        if module.partition(".")[0] not in _PICKLED_WHOLE or kind is MethodType or module.startswith("numpy.random"):
            raise _UnsuitableError
        if attached_to(obj):
            raise _UnsuitableError
        return NotImplemented


def is_worth_pickling(value: Any) -> bool:
    """Return whether a value may have a pickle, and takes long to read otherwise."""
    return module_of(type(value)).partition(".")[0] in _WITH_SLOW_FINGERPRINTS


def pickle_of(value: Any) -> bytes:
    """Return a pickle that has the whole state of a value. Empty: it would be large, or may lack a part."""
    file = _File()
    try:
        _Pickler(file, 5).dump(value)
    except Exception:  # noqa: BLE001  # It runs code of the value's classes.
        return b""
    return bytes(file.data)


def have_equal_values(before: bytes, after: bytes) -> bool:
    """Return whether two pickles of one object differ by no more than the traces of reading it."""
    if before == after or not after:
        return before == after
    read = LastingFingerprints(is_strict=True)
    first = read(loads((before, ())))
    second = LastingFingerprints(is_strict=True, private=read.private_names())(loads((after, ())))
    return first.digest == second.digest and not first.unknown  # The difference may be in an unknown part.
