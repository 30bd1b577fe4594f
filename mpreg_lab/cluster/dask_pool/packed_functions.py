"""Packs functions so that their large variables are the same bytes in each function, and after each edit.

Arrays are buffers of their own anyway. Lists, dicts and texts are part of the pickle, where their bytes depend on all
that precedes them. So they come first, and the pickle is cut after each. It is still one pickle, which keeps the
objects that variables share.
"""

from __future__ import annotations

import operator
from collections.abc import Iterator
from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary

from mpreg_lab.cluster.sending.sent_functions import SentFunctions
from mpreg_lab.node.execution.caller import INLINE_BYTES
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.payload import CannotTravelError, Payload

from .agent.pipe import Stored
from .wire import stored

_CUT = b"mpreg_lab: the end of a variable".ljust(1 << 16)
"""Pickle ends its frame before so many bytes. Otherwise, the length of that frame would depend on what follows."""

Pieces = list[Stored]
"""The first pieces of a head, each as a value of its own, and then the rest of the head with the buffers."""

_packed = WeakKeyDictionary[SentFunctions, Pieces]()


class _After:
    """Is unpickled as the last of some values."""

    def __init__(self, *values: Any) -> None:
        self._values = values

    def __reduce__(self) -> tuple[Any, ...]:
        return operator.getitem, (self._values, -1)


def forms_of(sent: SentFunctions) -> Iterator[Pieces]:
    """Like `SentFunctions.payloads`."""
    if sent not in _packed:
        _packed[sent] = []
        with suppress(CannotTravelError):  # The next form names the function.
            _packed[sent] = _with_variables_first(sent)
    if _packed[sent]:
        yield _packed[sent]
    for payload in sent.payloads():
        yield [stored(payload)]


def _with_variables_first(sent: SentFunctions) -> Pieces:
    """Return nothing if the functions have no such variables."""
    parts = Parts(only_references, in_modules=False).add("", sent.functions)
    variables = {id(part.value): part.value for part in parts.found if part.is_variable}
    large = [value for value in variables.values() if estimated_bytes(value) > INLINE_BYTES]
    sizes = {id(value): len(Payload(value).pack()[0]) for value in large}
    large = [value for value in large if sizes[id(value)] > INLINE_BYTES]
    if not large:
        return []
    whole: Any = sent.to_pickle
    for value in sorted(large, key=lambda value: sizes[id(value)]):
        # The largest one comes first. Each cut is a new object, because pickle would refer to an earlier one.
        whole = _After(value, bytes(bytearray(_CUT)), whole)
    head, *buffers = stored(Payload(whole))
    *first, rest = bytes(head).split(_CUT)
    pieces: Pieces = [[piece] for piece in first]
    return [*pieces, [rest, *buffers]]


def joined(pieces: Pieces) -> Stored:
    """Return the parts of the value that was cut."""
    if len(pieces) == 1:
        return pieces[0]
    return [_CUT.join([piece[0] for piece in pieces]), *pieces[-1][1:]]
