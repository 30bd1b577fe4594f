"""Lets a cell use the names of earlier cells without fetching their results from the workers of Dask.

How a cell is read depends on the types of its variables. So it is read with an empty value of the same type. If it only
passes the variable to steps, these get a reference. Otherwise, the result is fetched, and the cell is read again.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from mpreg_lab.cells.workflows.notation import Draft
from mpreg_lab.client.runs.run import Run
from mpreg_lab.errors import MpregError
from mpreg_lab.stages.splitter import Splitter


class RemoteNames:
    """The names of one cell whose results have not been fetched.

    Args:
        cluster: Returns the cluster of the cell. None: all results are needed in the notebook.
    """

    def __init__(self, cluster: Callable[[], object]) -> None:
        self._cluster = cluster
        self._results: dict[str, tuple[Run, str]] = {}

    def stand_in(self, name: str, run: Run, step: str) -> Any:
        """Return what stands for a step or fan-out while the cell is read. None: its result must be fetched."""
        empty_copies = None
        with suppress(MpregError):  # The magic reports an unknown cluster, if it needs one.
            empty_copies = getattr(self._cluster(), "_empty_copies", None)
        if empty_copies is None or not run.done or step in run.constants:
            return None
        members = run.record.members(run.record.known(step))
        if any(each in run.taken for each in (step, *members)):  # The notebook may have changed its copy.
            return None
        if (copies := empty_copies(run, members)) is None:
            return None
        self._results[name] = run, step
        return copies[0] if run.record.group(step) is None else copies

    def parse(self, parse: Callable[[], tuple[Draft, Splitter]], values: dict[str, Any]) -> tuple[Draft, Splitter]:
        """Return what `parse` makes of a cell, and replace the stand-ins among the values with which it is read."""
        while True:
            draft, splitter = parse()
            needed = [
                name
                for name, (run, step) in self._results.items()
                if splitter.reads(name) or not draft.only_passes(name, is_list=run.record.group(step) is not None)
            ]
            if not needed:
                values.update({name: run.ref(step) for name, (run, step) in self._results.items()})
                return draft, splitter
            for name in needed:
                run, step = self._results.pop(name)
                values[name] = run[step]
