"""Lends the items of a fan-out one copy of an input that takes long to copy, such as a model.

An item gets the copy of an earlier one only if that has ended, and has left it unchanged: see `engine/lent_values.py`.
"""

from __future__ import annotations

import os
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from mpreg_lab import runtime
from mpreg_lab.engine.lent_values import (
    Copy,
    can_keep_readings,
    expect,
    has_taken,
    keep_first,
    lend,
    loaded,
    readings_for,
    take_copy,
)
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.comparing.kept_readings import SLOW_S
from mpreg_lab.values.comparing.parts import State
from mpreg_lab.values.copies.copying import ORIGINALS, StepMemo, copied
from mpreg_lab.values.copies.reducers import restored_generators
from mpreg_lab.values.payload import Payload

_tokens: WeakKeyDictionary[Payload, bytes | None] = WeakKeyDictionary()
"""The inputs so far. Those that are lent have a token. None: one item has had it, and its copy was quick."""
_NOT_LENT = b""


class ItemInputs:
    """Makes the copies for one item. They are in use as long as this object exists.

    Args:
        are_compared: Whether the item's step is watched, and so reads them.
    """

    def __init__(self, *, are_compared: bool) -> None:
        self._are_compared = are_compared

    def copy(self, payload: Payload, memo: StepMemo) -> Any:
        """Return a copy of a whole input that no other call uses."""
        token = _tokens.get(payload)
        if token is None:
            return self._measured_copy(payload, memo)
        if token == _NOT_LENT:
            return copied(payload.value(), memo) if payload.is_loaded else payload.copy()
        expect(token, is_compared=self._are_compared)
        if not payload.is_loaded:
            return self._lent(take_copy(token, partial(_load, payload)))
        copy = take_copy(token, partial(_CopyOfObject, payload.value()))
        value = self._lent(copy)
        if type(copy) is not _CopyOfObject or not memo.keys().isdisjoint(copy.parts):
            return copied(payload.value(), memo)  # Another argument has one of its parts, which must stay one object.
        memo.update(copy.parts)
        return value

    def _lent(self, copy: Copy) -> Any:
        lend(copy, self)
        return copy.values[0]

    def _measured_copy(self, payload: Payload, memo: StepMemo) -> Any:
        """Make one of the first two copies of an input, and decide whether to lend it."""
        is_object = payload.is_loaded
        has_taken.set(False)
        copy, load_s = loaded(lambda: _InputCopy([copied(payload.value(), memo)], []) if is_object else _load(payload))
        if (restored := restored_generators.get()) is not None:
            restored += copy.generators
        value = copy.values[0]
        if has_taken.get() or memo.uncopied or not can_keep_readings(value):
            _tokens[payload] = _NOT_LENT
        elif load_s < SLOW_S and payload not in _tokens:
            _tokens[payload] = None  # Most inputs belong to one item.
        elif load_s < SLOW_S and not (self._are_compared and _is_slow_to_read(value)):
            _tokens[payload] = _NOT_LENT
        else:
            token = _tokens[payload] = _tokens.get(payload) or os.urandom(16)
            if not is_object:  # The copy of an object can have parts of other arguments.
                expect(token, is_compared=self._are_compared)
                keep_first(token, copy, load_s)
                lend(copy, self)
        return value


def _is_slow_to_read(value: Any) -> bool:
    began_s = runtime.thread_time()
    fingerprint(value, gives_up=True)
    return runtime.thread_time() - began_s >= SLOW_S


def _load(payload: Payload) -> Copy:
    return _InputCopy([payload.copy()], [])


class _InputCopy(Copy):
    """It is unchanged only if a snapshot says so. A call can also change what the pickle of an object leaves out."""

    def keep(self, *, is_slow: bool) -> None:
        super().keep(is_slow=True)

    def _read(self) -> State:
        return *super()._read(), self._readings[0].version


class _CopyOfObject(_InputCopy):
    """The copy of an object of this process, which other code can change meanwhile.

    Attributes:
        parts: The copies of its parts, by the addresses of their originals.
    """

    def __init__(self, original: Any) -> None:
        self._memo = StepMemo()  # It keeps the originals alive.
        super().__init__([copied(original, self._memo)], [])
        self.parts = {address: part for address, part in self._memo.items() if address != ORIGINALS}
        self._original = original
        self._of_original = readings_for([original])

    def _read(self) -> State:
        found = fingerprint(self._original)
        return found.digest, found.references, *super()._read()
