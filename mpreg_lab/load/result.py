"""LoadResult: what a load test has measured. It needs no cluster."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from mpreg_lab import terminal
from mpreg_lab.client.exports import exported
from mpreg_lab.client.frontend import frontend
from mpreg_lab.client.runs.saved_run import SavedRun
from mpreg_lab.errors import SavedRunError, require
from mpreg_lab.support.files import AnyPath, decode, read_bytes
from mpreg_lab.view.drawing.charts import INK
from mpreg_lab.workflow.record import FaultNote, RunStatus

from . import files, reports
from .charts import both_svg, comparison_svg
from .findings import finding
from .statistics import Measurement, Requests
from .verdict import Bottleneck, verdict_of

if TYPE_CHECKING:
    from matplotlib.figure import Figure
    from pandas import DataFrame

_PATH = re.compile(r'(?![\s\ufeff]*[\[{])[^\0\n"]{1,4096}')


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
    def bottleneck(self) -> Bottleneck | None:
        """What holds up the requests at the highest level, or just above the capacity. None: nothing was measured."""
        return verdict_of(self._measured)

    @property
    def capacity(self) -> float | None:
        """The highest rate of the test that was kept within the limits. None: there is none, or it had callers."""
        best = self._measured.best
        return None if best is None else best.level.rate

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
        columns are `generator_limited`, `complete`, `meets_limits`, and for a rate `keeps_up`.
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

    def compare(self, other: LoadResult, *more: LoadResult) -> LoadComparison:
        """Draw this result and later ones together, and say what has changed most.

        Raises:
            TypeError: If an argument is not the result of a load test.
        """
        for each in (other, *more):
            if not isinstance(each, LoadResult):
                raise TypeError(f"expected the result of a load test to compare with, not {type(each).__name__}")
        return LoadComparison(self, other, *more)

    def to_html(self, path: AnyPath | None = None) -> str:
        """Return the finding, the charts and the levels as one HTML document. With a path, also write it."""
        return exported(reports.document(self._measured), path)

    def to_json(self, path: AnyPath | None = None) -> str:
        """Return the result with all its requests as JSON, which `from_json` loads. With a path, also write it."""
        return exported(files.to_json(self._measured, self._requests), path)

    @classmethod
    def from_json(cls, text: str | bytes | AnyPath) -> LoadResult:
        """Load a result that `to_json` has saved, from its text or its path. Nothing in the text is executed.

        Raises:
            SavedRunError: If the text is not a saved load test.
            OSError: If the file cannot be read.
        """
        if not isinstance(text, str | bytes | bytearray) or (isinstance(text, str) and _PATH.fullmatch(text)):
            text = read_bytes(text, signature=files.FORMAT)
        try:
            return cls(*files.from_json(decode(text)))
        except ValueError as error:
            raise SavedRunError(str(error)) from error

    def __repr__(self) -> str:
        return terminal.readable(reports.text(self._measured))

    def _repr_html_(self) -> str:
        return reports.html(self._measured)

    def _ipython_display_(self) -> None:
        if not frontend().has_shown_load(self):
            raise NotImplementedError  # IPython then uses the other methods.


class LoadComparison:
    """Load tests in one chart. They are called by their names if these differ, else before and after, or by number."""

    def __init__(self, before: LoadResult, after: LoadResult, *more: LoadResult) -> None:
        tests = [each._measured for each in (before, after, *more)]
        names = [each.name for each in tests]
        if not all(names) or len(set(names)) < len(names):
            names = [f"test {number + 1}" for number in range(len(tests))] if more else ["before", "after"]
        self._tests = dict(zip(names, tests, strict=True))

    def frame(self) -> DataFrame:
        """Return the levels of all, with their test in the first column."""
        return reports.levels_frame(self._tests)

    def figure(self) -> Figure:
        """Return a matplotlib figure of latency against throughput."""
        return _figure(comparison_svg(self._tests), "Load tests compared")

    def to_html(self, path: AnyPath | None = None) -> str:
        """Return the changes, the chart and the levels as one HTML document. With a path, also write it."""
        return exported(reports.comparison_document(self._tests), path)

    def __repr__(self) -> str:
        return terminal.readable(reports.comparison_text(self._tests))

    def _repr_html_(self) -> str:
        return reports.comparison_html(self._tests)


def _figure(picture: str, title: str) -> Figure:
    require("notebook", "matplotlib", what="a figure")
    from mpreg_lab.view.reports.figures import RunFigure

    return RunFigure(title, picture.replace('"currentColor"', f'"{INK}"'), title)
