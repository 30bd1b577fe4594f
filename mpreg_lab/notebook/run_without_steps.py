"""What `-o` keeps of a workflow cell whose lines have all run in the notebook, or whose fan-outs have no items."""

from __future__ import annotations

from typing import Any, NoReturn, Self

from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.client.runs.saved_run import SavedRun
from mpreg_lab.errors import WorkflowError
from mpreg_lab.workflow.record import RunRecord


class RunWithoutSteps(SavedRun):
    """A run that has succeeded without a cluster. Its results are the variables of its cell, except imports."""

    done = True
    exception = None

    def __init__(self, record: RunRecord, outcome: Outcome, source: str) -> None:
        names = [name for name in outcome.values if name.isidentifier() and name not in outcome.imported]
        super().__init__(record, {name: outcome.values[name] for name in names})
        self.errors: dict[str, Exception] = {}
        self._source = source
        self._imported = {name: outcome.values[name] for name in outcome.imported}

    def __getitem__(self, name: str | tuple[Any, ...]) -> Any:
        """Return a variable of the cell. As with steps, that can be an import."""
        return self._imported[name] if name in self._imported else super().__getitem__(name)

    @property
    def _source_text(self) -> str:
        return self._source

    def wait(self, timeout: float | None = None) -> Self:
        """Return the run, which has ended."""
        return self

    def rerun(self, **options: object) -> NoReturn:
        """Raise a WorkflowError, because only the notebook can run these lines."""
        raise WorkflowError("this cell has run in the notebook, so it has no steps to re-run. Run the cell again")

    def shown_results(self) -> dict[str, Any]:
        """Return no results: views leave out what a cell only assigns, because it can be a secret."""
        return {}
