"""The steps in the view of a cluster, with their runs and owners.

Nodes only know the id of a run. Whoever has an id can attach to the run, and notebooks are saved with the state of
their widgets, so the page gets a digest.
"""

from __future__ import annotations

import hashlib
import time
import weakref
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from mpreg_lab.client.frontend import Watchable
from mpreg_lab.client.history import Entry, Runs
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.runs.saved_run import OtherRun
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.base_cluster import BaseCluster
from mpreg_lab.errors import MpregError
from mpreg_lab.protocol.messages import MOST_NAMED_STEPS
from mpreg_lab.types import NodeName, RunId
from mpreg_lab.view.cluster import StepRow
from mpreg_lab.view.cluster_status import ClusterStatus
from mpreg_lab.view.formats.style import line
from mpreg_lab.view.reports.html import run_name
from mpreg_lab.view.summaries.failures import title_of
from mpreg_lab.workflow.columns import keys_where
from mpreg_lab.workflow.model import SENT_FUNCTION
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepOnNode, StepStatus

if TYPE_CHECKING:
    from mpreg_lab.notebook.widgets.run_view import RunView


class ClusterSteps:
    """Describes the running steps for one view. It does not keep the cluster alive."""

    def __init__(self, cluster: Watchable) -> None:
        self._cluster = weakref.ref(cluster)
        self._seen_s: dict[tuple[NodeName, StepOnNode], float] = {}
        """When each report was first seen. A step that holds the GIL gets older without further reports."""
        self._names: dict[RunId, str] = {}
        """The names of the runs. Finding one visits all its steps."""

    def rows(self, status: ClusterStatus) -> dict[NodeName, list[StepRow]]:
        """Return the steps of each node that has any, the oldest first."""
        busy = [node for node in status.nodes if node.heard and node.running]
        own, others = self._runs() if busy else ({}, {})
        runs = others | own
        # Workers of Dask and blocked nodes name no steps.
        recorded = _recorded_steps(runs) if not all(node.steps for node in busy) else {}
        now_s = time.monotonic()
        reports = [(node.name, step) for node in busy for step in node.steps or recorded.get(node.name, ())]
        self._seen_s = {report: self._seen_s.get(report, now_s) for report in reports}
        known = runs.keys() & {step.run for _, step in reports}
        self._names = {run: self._names.get(run) or run_name(runs[run].record) for run in known}
        rows: dict[NodeName, list[StepRow]] = {}
        for (node, step), seen_s in self._seen_s.items():
            entry = runs.get(step.run)
            record = None if entry is None else entry.record
            row = StepRow(
                name=line(step.name if record is None else title_of(record, step.name), 200),
                function="" if step.function == SENT_FUNCTION else line(step.function, 200),
                run=self._names.get(step.run, ""),
                key="" if record is None else _digest(step.run),
                owner="this notebook" if step.run in own or self._is_own(step.run) else "another program",
                ran_s=step.ran_s + int(now_s - seen_s),
            )
            rows.setdefault(node, []).append(row)
        return rows

    def open(self, key: str) -> tuple[RunView, Callable[[], object]]:
        """Return a live view of the run of a row, and a function that closes it.

        Raises:
            MpregError: If the run has left the history.
        """
        from mpreg_lab.notebook.widgets.run_view import RunView

        from .run_display import RunDisplay, RunFeed

        own, others = self._runs()
        run = next((entry.run() for run_id, entry in (others | own).items() if _digest(run_id) == key), None)
        if run is None:
            raise MpregError("this run is no longer in the history of the cluster")
        if isinstance(run, Run):
            display = RunDisplay(run)
            return display.view, display.release
        view = RunView(run.record.copy())
        if isinstance(run, OtherRun):
            RunFeed(run, view.update)
        return view, view.close

    def _runs(self) -> tuple[dict[RunId, Entry], dict[RunId, Entry]]:
        """Return the runs of this program, and those of others that it knows."""
        cluster = self._cluster()
        own = _by_id(cluster.runs) if isinstance(cluster, BaseCluster | Client) else {}
        return own, _by_id(cluster._other_runs) if isinstance(cluster, BaseCluster) else {}

    def _is_own(self, run: RunId) -> bool:
        cluster = self._cluster()
        client = cluster._client if isinstance(cluster, BaseCluster) else cluster
        return isinstance(client, Client) and client._aio.has_id(run)


def _by_id(runs: Runs) -> dict[RunId, Entry]:
    return {run_id: entry for entry in tuple(runs._kept) if (run_id := getattr(entry, "_id", None))}


def _digest(run: RunId) -> str:
    return hashlib.sha256(run.encode(errors="replace")).hexdigest()[:16]


def _recorded_steps(runs: dict[RunId, Entry]) -> dict[NodeName, list[StepOnNode]]:
    """Return the running steps by node, as far as the records of the runs know them."""
    found: dict[NodeName, list[StepOnNode]] = {}
    for run_id, entry in runs.items():
        for node, step in _running_in(run_id, entry.record):
            found.setdefault(node, []).append(step)
    return {node: sorted(steps, key=lambda step: -step.ran_s)[:MOST_NAMED_STEPS] for node, steps in found.items()}


def _running_in(run_id: RunId, record: RunRecord) -> Iterator[tuple[NodeName, StepOnNode]]:
    if record.status is not RunStatus.RUNNING:
        return
    table = record.table
    now_s = record.now_s if record.began_at is None else time.time() - record.began_at
    for row in keys_where(table.status, StepStatus.RUNNING.__eq__):
        if (node := table.node[row]) is not None:
            ran_s = max(0, int(now_s - (table.started_s[row] or 0.0)))
            yield node, StepOnNode(run_id, table.names[row], table.functions[row], ran_s)
