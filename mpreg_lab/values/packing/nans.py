"""Pickles in which `np.nan` and `math.nan` stay these objects.

NaN differs from itself, so `x in [np.nan]` and `{np.nan: 0}[x]` work only by identity, and pickle makes a new float for
each. Its only hook for floats is `persistent_id`, which is slow. So a value is pickled with it only if its ordinary
pickle has a NaN. The persistent ids are then replaced by the names of the objects, which `pickle.loads` can load.
"""

from __future__ import annotations

import io
import math
import os
import pickle
import re
import struct
import sys
from typing import Any

NAN = pickle.BINFLOAT + struct.pack(">d", math.nan)
"""Pickles without these bytes need no correction."""


class _Constant:
    """The NaN of a module.

    Attributes:
        number: Its persistent id. The pickle of it is as long as the name, because frames state their lengths.
    """

    def __init__(self, module: str) -> None:
        self._name = pickle.GLOBAL + f"{module}\nnan\n".encode() + pickle.NONE
        digits = os.urandom(len(self._name) - 3) + b"\x01"
        self.number = int.from_bytes(digits, "little")
        pickled = pickle.LONG1 + bytes([len(digits)]) + digits
        # A frame can begin between the number and the opcode that takes it. POP takes the None instead.
        self._id = re.compile(b"%b(%b.{8})?%b" % (re.escape(pickled), pickle.FRAME, pickle.BINPERSID), re.DOTALL)

    def named_in(self, head: bytes) -> bytes:
        return self._id.sub(self._replacement, head)

    def _replacement(self, found: re.Match[bytes]) -> bytes:
        return self._name + (found[1] or b"") + pickle.POP


_OF_MATH = _Constant("math")
_OF_NUMPY = _Constant("numpy")


class KeepsNans:
    """Lets a pickler write persistent ids for the constants. Pass its output to `with_names`."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self.find_constants()
        super().__init__(*args, **kwargs)

    def find_constants(self) -> None:
        """Look for NumPy, which has a NaN of its own."""
        self._numpy_nan = getattr(sys.modules.get("numpy"), "nan", math.nan)

    def persistent_id(self, obj: Any) -> int | None:
        if obj is math.nan:
            return _OF_MATH.number
        if obj is self._numpy_nan:
            return _OF_NUMPY.number
        return None


class _PlainPickler(KeepsNans, pickle.Pickler):
    pass


def has_nan(head: bytes) -> bool:
    """Whether a pickle may contain a NaN."""
    # One byte is found much faster than several, and no text has this one.
    return NAN[2] in head and head.find(NAN) >= 0


def with_names(head: bytes) -> bytes:
    """Return the output of `KeepsNans` as an ordinary pickle."""
    return _OF_MATH.named_in(_OF_NUMPY.named_in(head))


def dump_plain(value: Any) -> bytes:
    """Pickle numbers, texts and containers of these."""
    head = pickle.dumps(value, 5)
    if not has_nan(head):
        return head
    file = io.BytesIO()
    _PlainPickler(file, 5).dump(value)
    return with_names(file.getvalue())
