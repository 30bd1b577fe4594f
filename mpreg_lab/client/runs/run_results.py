"""The results of a run that are in the process of its client."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.errors import MpregError
from mpreg_lab.types import StepName
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.copies.copying import IMMUTABLE
from mpreg_lab.values.payload import Payload


class _Originals(NamedTuple):
    """A result as it has arrived, or the results in a list. They cost little memory: see `Payload.original`."""

    payloads: list[Payload]
    is_list: bool


Taken = bytes | _Originals
"""What a result was when the caller received it. Few are ever compared, and a digest would read all of each."""


def is_modified(value: Any, taken: Taken) -> bool:
    """Return whether a result may differ from what the caller has received."""
    if isinstance(taken, _Originals):
        taken = _digest_of(taken)
    now = fingerprint(value)
    return bool(now.unknown) or now.digest != taken


def _digest_of(taken: _Originals) -> bytes:
    try:
        originals = [payload.copy() for payload in taken.payloads]
    except MpregError:  # Its class may be gone.
        return b""  # No digest equals this one.
    return fingerprint(originals if taken.is_list else originals[0]).digest


class RunResults:
    """The results that have arrived, and the caller's copies of them. Can be used from any thread.

    Attributes:
        payloads: The results by the names of their steps.
        values: The objects that belong to the caller, including the lists of fan-outs.
        taken: See `Run.taken`.
        with_own_functions: Puts the caller's functions in the place of their copies in a result.
    """

    def __init__(self) -> None:
        self.payloads: dict[StepName, Payload] = {}
        self.values: dict[StepName, Any] = {}
        self.taken: dict[str | tuple[Any, ...], Taken] = {}
        self.with_own_functions: Callable[[Any], Any] | None = None
        self._originals: dict[int, Payload] = {}
        """The results as they have arrived, by the id of the caller's object."""
        self._loading: dict[StepName, AbstractContextManager[Any]] = {}
        self._discarded: set[StepName] = set()

    def add(self, results: Mapping[StepName, Payload]) -> None:
        """Keep results, except discarded ones. The node may have sent these before it knew."""
        self.payloads.update(results)
        for step in tuple(self._discarded):
            self.payloads.pop(step, None)

    def own(self, step: StepName, *, copy: bool) -> Any:
        """Return a result that the caller may modify. It is the same object on each call.

        Args:
            copy: Whether steps may use the object that has arrived.
        """
        if step not in self.values:
            # The view asks at the same time as the cell. Each result has a lock, so none waits for another one.
            with self._loading.setdefault(step, runtime.RLock()):
                if step not in self.values:
                    self._load(step, copy=copy)
            self._loading.pop(step, None)
        return self.values[step]

    def _load(self, step: StepName, *, copy: bool) -> None:
        payload = self.payloads[step]
        original = payload.original()
        value = payload.copy() if copy else payload.value()
        if self.with_own_functions is not None and payload.has_function_code:
            value = self.with_own_functions(value)
        value = self.values.setdefault(step, value)
        if original is not None:
            self._originals[id(value)] = original
        self.payloads[step] = Payload(value)  # Release the pickled form, which may be large.

    def hand_out(self, name: str | tuple[Any, ...], value: Any) -> Any:
        """Return a result for the caller, and note what tells later whether it was modified."""
        if type(value) not in IMMUTABLE and name not in self.taken:
            self.taken[name] = self._originals_of(value) or fingerprint(value).digest
        return value

    def _originals_of(self, value: Any) -> _Originals | None:
        originals = self._originals
        if id(value) in originals:
            return _Originals([originals[id(value)]], is_list=False)
        if type(value) is list and value and all(id(item) in originals for item in value):
            return _Originals([originals[id(item)] for item in value], is_list=True)
        return None

    def replace(self, step: StepName, payload: Payload) -> None:
        """Let go of the caller's object for a result. A payload with an equal value takes its place."""
        self.payloads[step] = payload
        original = self._originals.pop(id(self.values.pop(step, None)), None)
        for name, taken in self.taken.copy().items() if original is not None else ():
            if isinstance(taken, _Originals) and original in taken.payloads:  # It would keep the memory.
                self.taken[name] = _digest_of(taken)

    def replace_list(self, group: StepName, payloads: Mapping[StepName, Payload]) -> None:
        """Do the same for the list of a fan-out, which is made again from the results of its steps."""
        self.values.pop(group, None)
        if isinstance(taken := self.taken.get(group), _Originals):
            self.taken[group] = _digest_of(taken)
        for step, payload in payloads.items():
            self.replace(step, payload)

    def discard(self, step: StepName) -> None:
        """Release a result, also if it has yet to arrive."""
        self._discarded.add(step)
        self.payloads.pop(step, None)
        if self._originals.pop(id(self.values.pop(step, None)), None) is not None and step in self.taken:
            self.taken[step] = b""  # The original would keep the memory. No digest equals this one.
