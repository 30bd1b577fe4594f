"""What has gone wrong in a run although its steps may all be done: lost nodes and retries."""

from __future__ import annotations

from mpreg_lab.view.formats.style import counted, line, listed
from mpreg_lab.workflow.record import FaultKind, RunRecord


def incidents(record: RunRecord) -> str:
    """Return a text for the first line of a view, such as `node c lost, 2 steps retried`. Empty if there are none."""
    earlier = record.table.earlier.copy()
    losses = (fault for fault in record.faults if fault.kind in (FaultKind.KILL, FaultKind.LOST) and fault.now_s >= 0)
    nodes = dict.fromkeys(line(node, 30) for fault in losses for node in fault.nodes)
    texts = [f"{'node' if len(nodes) == 1 else 'nodes'} {listed(nodes, 3)} lost"] if nodes else []
    if earlier:
        texts.append(f"{counted(len(earlier), record.noun)} retried")
    return ", ".join(texts)
