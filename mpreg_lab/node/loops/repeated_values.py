"""The large values that the items of a loop repeat. A node loads them once, and each call gets its own copies."""

from __future__ import annotations

import sys
import weakref
from collections.abc import Mapping, Sequence
from itertools import combinations
from typing import Any

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.protocol.messages import Call
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.copies.copying import StepMemo
from mpreg_lab.values.copies.differences import received
from mpreg_lab.values.copies.originals import Originals, needs_no_copy
from mpreg_lab.values.copies.repeats import addresses_in
from mpreg_lab.values.payload import Payload
from mpreg_lab.values.shared_memory import SHARED_BYTES

from .loaded_blocks import LoadedBlocks

_MANY_OBJECTS = 100
"""Unpickling so many objects is faster than copying them, even if their classes come with them."""


class RepeatedValues:
    """Loads the shared argument `OfLoop.repeated`. Raises UnserialisableResultError if that is not possible.

    Attributes:
        blocks: Those of the loop. They contain these values, and so are released with them.
        need_copies: False if the items repeat only code, which belongs to the node.
    """

    def __init__(self, payload: Payload) -> None:
        self._payload = weakref.ref(payload)
        self._is_packed = not payload.is_loaded
        if self._is_packed and payload.size_bytes >= SHARED_BYTES:
            payload.share()
        self._is_mapped = self._is_packed and payload.is_mapped
        loaded = payload.copy() if self._is_packed else payload.value()
        self._numbered, self.values, self._have_states, of_node = loaded
        self._of_node = {id(function): function for function in of_node}
        """Functions in global variables. A copy would not be found in a dict that has them as its keys."""
        self.need_copies = bool(self.values or self._have_states)
        self.blocks = LoadedBlocks(self._numbered, have_states=self._have_states)
        self._addresses = frozenset(map(id, self.values))
        self._constants = {id(value): value for value in self.values if needs_no_copy(value)}
        """Otherwise, each call would read a large tuple or frozenset to find that out."""
        self._originals: dict[frozenset[int], list[Originals] | None] = {}

    def begin_copy(self, memo: StepMemo, arguments: Sequence[Any]) -> None:
        """Put copies into a memo for the arguments of a call, as far as that is faster or more exact than `copied`."""
        if self._have_states:
            memo.is_constant = self._is_constant
        if not self.values:
            return
        memo.update(self._constants)
        used = addresses_in(arguments, self._addresses)
        if (found := self._originals_of(used)) is not None:
            for originals in found:
                originals.begin_copy(memo)
        elif (payload := self._payload()) is not None:
            memo.update(zip(map(id, self._numbered), payload.copy()[0], strict=True))
            memo.update(self._of_node)

    def _is_constant(self, value: Any) -> bool:
        return id(value) in self._of_node or needs_no_copy(value)

    def _originals_of(self, used: frozenset[int]) -> list[Originals] | None:
        """Return what copies some of the values. None: each call loads all of them again."""
        if used not in self._originals:
            self._originals[used] = None if self._is_mapped else self._examined(used)
        return self._originals[used]

    def _examined(self, used: frozenset[int]) -> list[Originals] | None:
        are_all = used == self._addresses
        if len(used) > 1 and not are_all:
            # In a product of two lists, each item has another pair. Examining it takes longer than copying it.
            singles = [each for address in used for each in self._originals_of(frozenset((address,))) or ()]
            if len(singles) < len(used):
                return None
            if all(one.addresses.isdisjoint(other.addresses) for one, other in combinations(singles, 2)):
                return singles
        values = [value for value in self.values if id(value) in used]
        most_objects = _MANY_OBJECTS if are_all and self._is_packed else sys.maxsize
        of_node = self._of_node
        originals = Originals(
            values, were_packed=self._is_packed, is_shared=lambda part: id(part) in of_node, most_objects=most_objects
        )
        originals.try_copy()
        return None if self._is_packed and not originals.are_prepared else [originals]

    def with_item(self, run: RunId, call: Call) -> Call:
        """Return a call with its item in `arguments`, which copies it with `begin_copy`."""
        if call.item is not None:
            call = self.blocks.with_item(run, call)[0]
        assert call.loop is not None
        arguments = WithRepeats(call.arguments.value(), self, refers=call.loop.function is not None)
        return replace(call, arguments=arguments)


class RepeatedOnNode:
    """The repeated values of the loops on a node. They stay loaded as long as their payload exists. Thread-safe."""

    def __init__(self) -> None:
        self._loaded = weakref.WeakKeyDictionary[Payload, RepeatedValues]()
        self._locks: weakref.WeakKeyDictionary[Payload, runtime.Lock] = weakref.WeakKeyDictionary()

    def get(self, payload: Payload) -> RepeatedValues:
        """Return the values in a payload. Other threads wait while one loads them."""
        if payload not in self._loaded:
            with self._locks.setdefault(payload, runtime.Lock()):
                if payload not in self._loaded:
                    self._loaded[payload] = RepeatedValues(payload)
        return self._loaded[payload]


class WithRepeats(Payload):
    """The arguments of one call. Without a sent function, they have no reference, and are not searched for one."""

    __slots__ = ("_refers", "repeated")

    def __init__(self, arguments: Any, repeated: RepeatedValues, *, refers: bool) -> None:
        super().__init__(arguments)
        self.repeated = repeated
        self._refers = refers

    def arguments(self, results: Mapping[StepName, Payload] | None, share: bool) -> tuple[Any, dict[str, Any]]:
        """Without the shortcut for immutable values, because a repeated function needs a copy."""
        return received(self._arguments, None, results, share)

    def _arguments(
        self, memo: StepMemo, loaded: Any, results: Mapping[StepName, Payload] | None, share: bool
    ) -> tuple[Any, dict[str, Any]]:
        if not share:
            self.repeated.begin_copy(memo, self.value()[0])
        return super()._arguments(memo, loaded, results if self._refers else None, share)
