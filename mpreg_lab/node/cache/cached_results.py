"""The form in which results are cached. They refer to the classes and functions of their call by number.

An equal call has equal classes at the same numbers, but not the same objects if a cell has defined them again or the
program was restarted. A cached instance must be one of the class that the program has now.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from mpreg_lab.protocol.cache_entries import NUMBERED
from mpreg_lab.values.comparing.fingerprint import LARGE, from_trailer, trailer_of
from mpreg_lab.values.copies.handles import packing_for
from mpreg_lab.values.deferred import Deferred
from mpreg_lab.values.packing.code_pickling import code_pickler
from mpreg_lab.values.packing.pickling import pack_by_value
from mpreg_lab.values.payload import Packed, Payload

_references: ContextVar[Sequence[Any]] = ContextVar("mpreg_references")


@packing_for("cache")
def pack_result(result: Payload, references: Sequence[Any]) -> Packed:
    """Pickle a result with its fingerprint. Raises CannotTravelError if a part of it cannot be pickled.

    Args:
        references: See `Parts.references`.
    """
    found = result.fingerprint()
    numbers = {id(reference): number for number, reference in enumerate(references)}
    if not found.references:
        # A new payload, because the original would keep the bytes in memory until its run is forgotten.
        head, buffers = Payload(result.value()).with_fingerprint(found).pack()
        if len(head) > LARGE and from_trailer(head) is None:  # A long string. It has this form when it is spilled.
            head = b"".join((head, trailer_of(found)))
        return head, buffers

    class NumberingPickler(code_pickler()):  # type: ignore[misc]
        def reducer_override(self, obj: Any) -> Any:
            number = numbers.get(id(obj))
            return super().reducer_override(obj) if number is None else (_reference, (number,))

    head, buffers = pack_by_value((result.value(), found), NumberingPickler)
    return b"".join((head, NUMBERED)), buffers


@contextmanager
def loading_for(references: Sequence[Any]) -> Iterator[None]:
    """Let cached results be loaded for a call with these references."""
    token = _references.set(references)
    try:
        yield
    finally:
        _references.reset(token)


def unpack_result(cached: Payload) -> Payload:
    """Return a cached result, within `loading_for`. Raises UnserialisableResultError if it cannot be loaded here."""
    if type(cached) is Deferred or cached.pack()[0][-len(NUMBERED) :] != NUMBERED:
        return cached
    value, found = cached.value()
    return Payload(value).with_fingerprint(found)


def _reference(number: int) -> Any:
    return _references.get()[number]
