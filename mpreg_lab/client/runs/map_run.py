"""The run of a `map`. It keeps its rows and its small results as ranges."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from mpreg_lab.client.runs.rows import RowOwner, RowRun
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.types import StepName
from mpreg_lab.values.items import Brief, payload_of
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.ranges import RangeValues


class MapRun(RowRun):
    """The calls of one `map`, or a part of an endless one.

    Args:
        context: The settings of all calls.

    Attributes:
        briefs: The results that have arrived as ranges, by their keys.
        packed_bytes: The size of its items.
    """

    _has_ranges = True

    def __init__(self, owner: RowOwner, name: str, context: CallerContext) -> None:
        super().__init__(owner, name)
        self._context = context
        self.briefs = RangeValues(payload_of)
        self.packed_bytes = 0
        self._payloads = _ResultsByName(self.briefs, self.queue.keys, self.table.names)

    def __repr__(self) -> str:
        return self._text("Run")

    def cancel(self) -> None:
        """Cancel the calls that have not ended, and make no others."""
        with self.queue.lock:
            self.queue.cancelled = self.queue.cancelled or not self.done
            self.close()
        super().cancel()

    @property
    def _contexts(self) -> CallerContext:
        return self._context

    def _take_range(self, first: int, briefs: list[Brief]) -> None:
        if self.briefs.range_at(first) is None:  # Otherwise, it is repeated after a reconnection.
            self.briefs.add_range(first, briefs)
            self.queue.end_range(range(first, first + len(briefs)))

    def _names_here(self) -> Iterable[str]:
        return [group.name for group in self.record.groups if self._are_here(group.name)]


class _ResultsByName(dict[StepName, Payload]):
    """Results by the names of their steps. Those in ranges are looked up."""

    def __init__(self, briefs: RangeValues, keys: Mapping[StepName, int], names: Sequence[StepName]) -> None:
        self._briefs = briefs
        self._keys = keys
        self._names = names

    def __missing__(self, name: StepName) -> Payload:
        payload: Payload = self._briefs[self._keys[name]]
        return payload

    def __contains__(self, name: Any) -> bool:
        return dict.__contains__(self, name) or self._keys.get(name, -1) in self._briefs

    def __iter__(self) -> Iterator[StepName]:
        names = dict.fromkeys(self.keys())
        for first, briefs in self._briefs.ranges:
            names.update({self._names[key]: None for key, brief in enumerate(briefs, first) if brief is not ...})
        return iter(names)

    def get(self, name: StepName, default: Any = None, /) -> Any:
        return self[name] if name in self else default  # noqa: SIM401  # this is `get`

    def pop(self, name: StepName, default: Any = None, /) -> Any:
        return dict.pop(self, name, self._briefs.pop(self._keys.get(name, -1), default))
