"""The results of a run that are in the process of its client."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from mpreg_lab.types import StepName
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.copies.copying import IMMUTABLE
from mpreg_lab.values.payload import Payload


class RunResults:
    """The results that have arrived, and the caller's copies of them. Can be used from any thread.

    Attributes:
        payloads: The results by the names of their steps.
        values: The objects that belong to the caller, including the lists of fan-outs.
        taken: See `Run.taken`.
    """

    def __init__(self) -> None:
        self.payloads: dict[StepName, Payload] = {}
        self.values: dict[StepName, Any] = {}
        self.taken: dict[str | tuple[Any, ...], bytes] = {}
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
            payload = self.payloads[step]
            self.values.setdefault(step, payload.copy() if copy else payload.value())  # Another thread may be faster.
            # Release the pickled form, which may be large.
            self.payloads[step] = Payload(self.values[step])
        return self.values[step]

    def hand_out(self, name: str | tuple[Any, ...], value: Any) -> Any:
        """Return a result for the caller, and note its digest, which tells later whether it was modified."""
        if type(value) not in IMMUTABLE and name not in self.taken:
            self.taken[name] = fingerprint(value).digest
        return value

    def discard(self, step: StepName) -> None:
        """Release a result, also if it has yet to arrive."""
        self._discarded.add(step)
        self.payloads.pop(step, None)
        self.values.pop(step, None)
