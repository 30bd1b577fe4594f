"""Keeps the steps of a cell that only take a look at a large value on the node that has it.

    table = load()
    table.head()           # runs first, on the same node
    model = fit(table)     # waits there, although another node is idle

Which steps these are is a guess by their code. If one takes long after all, its node hands back those behind it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from mpreg_lab.types import NodeName, StepName
from mpreg_lab.workflow.cell_lines import CellLines

from .attempts import Attempts
from .placer import Holder
from .ready import LARGE_BYTES
from .results import RemoteResult, Results
from .rows import Rows


class InstantSteps:
    """The steps of a run with `CellLine.is_instant`."""

    def __init__(self, cell: CellLines, holder: Holder, rows: Rows, results: Results, attempts: Attempts) -> None:
        self._names = {StepName(name) for name, line in cell.lines.items() if line.is_instant}
        self._holder = holder
        self._rows = rows
        self._results = results
        self._attempts = attempts
        self._sent: set[int] = set()
        """Those that may occupy a slot, and that no other step follows in a chain."""

    def goes_first(self, key: int) -> bool:
        """Whether a step is instant, and other steps need its large input too. It must not begin a chain then."""
        if self._rows.steps[key].name not in self._names:
            return False
        for need in self._rows.inputs(key):
            value = self._results.values.get(need)
            is_large = type(value) is RemoteResult and value.packed_bytes >= LARGE_BYTES
            if is_large and len(self._rows.dependents[need]) > 1:
                return True
        return False

    def sent(self, key: int) -> None:
        """Note that a step which goes first is sent to a node."""
        self._sent.add(key)

    def node_for(self, key: int, near: Mapping[NodeName, int]) -> NodeName | None:
        """Return the node with the large inputs of any step, if only instant steps are in its way. None: as usual."""
        if not self._sent:
            return None
        self._sent = {other for other in self._sent if self._attempts.is_sent[other]}
        counts = Counter(filter(None, map(self._attempts.node.__getitem__, self._sent)))
        return self._holder(self._rows.steps[key], near, counts) if counts else None
