"""LoadResult: what a load test has measured. It needs no cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING

from mpreg_lab import terminal
from mpreg_lab.client.frontend import frontend
from mpreg_lab.client.runs.saved_run import SavedRun
from mpreg_lab.errors import require
from mpreg_lab.workflow.record import FaultNote, RunStatus

from . import reports
from .charts import both_svg, curve_svg
from .findings import finding
from .statistics import Measurement, Requests

if TYPE_CHECKING:
    from matplotlib.figure import Figure
    from pandas import DataFrame


class LoadResult:
    """The result of a load test. A notebook shows it with its charts, and a terminal as text.

    See docs/reference/load-rules.md for the meaning of its figures.
    """

    def __init__(self, measured: Measurement, requests: Requests) -> None:
        self._measured = measured
        self._requests = requests

    @property
    def finding(self) -> str:
        """The result in a few sentences."""
        return finding(self._measured)

    @property
    def status(self) -> RunStatus:
        """Done if it came to its end, cancelled if it was stopped, and failed if an error has ended it."""
        return self._measured.status

    @property
    def errors(self) -> dict[str, int]:
        """The number of failed requests by kind: the name of an exception, "timeout" or "not sent"."""
        return dict(self._measured.failed.most_common())

    @property
    def faults(self) -> tuple[FaultNote, ...]:
        """The faults and the changes of nodes, with their seconds since the first level began."""
        return self._measured.faults

    @property
    def slowest(self) -> SavedRun | None:
        """The run of the slowest successful request, without results. None if there was none."""
        slowest = self._measured.slowest
        return None if slowest is None else SavedRun(slowest.record)

    @property
    def first_errors(self) -> dict[str, SavedRun]:
        """The run of the first request with each kind of error."""
        return {example.outcome: SavedRun(example.record) for example in self._measured.failures}

    def frame(self) -> DataFrame:
        """Return a row for each level: callers, rate, calls, errors, calls_per_s, p50_s, p95_s, p99_s and max_s.

        `timeouts` and `not_sent` are parts of `errors`. `too_few` names the percentiles that lack requests. The last
        columns are `generator_limited`, `complete` and `meets_limits`.
        """
        return reports.levels_frame({"": self._measured}).drop(columns="test")

    def requests(self) -> DataFrame:
        """Return a row for each request: number, callers, rate, began_s, latency_s, late_s and outcome.

        `late_s` is how long it waited for the load generator. The outcome is "ok", or a key of `errors`.
        """
        return reports.requests_frame(self._measured, self._requests)

    def figure(self) -> Figure:
        """Return a matplotlib figure with the requests over time, and latency against throughput."""
        return _figure(both_svg(self._measured), reports.headline(self._measured))

    def compare(self, other: LoadResult) -> LoadComparison:
        """Draw this result and a later one together.

        Raises:
            TypeError: If `other` is not the result of a load test.
        """
        if not isinstance(other, LoadResult):
            raise TypeError(f"expected the result of a load test to compare with, not {type(other).__name__}")
        return LoadComparison(self, other)

    def __repr__(self) -> str:
        return terminal.readable(reports.text(self._measured))

    def _repr_html_(self) -> str:
        return reports.html(self._measured)

    def _ipython_display_(self) -> None:
        if not frontend().has_shown_load(self):
            raise NotImplementedError  # IPython then uses the other methods.


class LoadComparison:
    """Two load tests in one chart. They are called by their names if these differ, and else before and after."""

    def __init__(self, before: LoadResult, after: LoadResult) -> None:
        first, second = before._measured, after._measured
        has_names = first.name and second.name and first.name != second.name
        self._tests = {first.name: first, second.name: second} if has_names else {"before": first, "after": second}

    def frame(self) -> DataFrame:
        """Return the levels of both, with their test in the first column."""
        return reports.levels_frame(self._tests)

    def figure(self) -> Figure:
        """Return a matplotlib figure of latency against throughput."""
        return _figure(curve_svg(self._tests), "Load tests compared")

    def __repr__(self) -> str:
        return terminal.readable(reports.comparison_text(self._tests))

    def _repr_html_(self) -> str:
        return reports.comparison_html(self._tests)


def _figure(picture: str, title: str) -> Figure:
    require("notebook", "matplotlib", what="a figure")
    from mpreg_lab.view.reports.figures import RunFigure

    return RunFigure(title, picture, title)
