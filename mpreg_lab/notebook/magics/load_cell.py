"""`%%mpreg_load`: builds its cell as `%%mpreg_workflow` does, and gives the workflow to a load test."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from mpreg_lab.errors import MagicError
from mpreg_lab.notebook.clusters import Notebook
from mpreg_lab.notebook.command_line import Command, Parameter, delay, number_above_zero, seconds, typed_line, whole
from mpreg_lab.notebook.lineage.cell_log import log_of
from mpreg_lab.notebook.workflow.options import WorkflowOptions
from mpreg_lab.support.frames import importing_much
from mpreg_lab.workflow.steps.masking import Mask
from mpreg_lab.workflow.steps.text import plain as plain_text

from . import recent_loads
from .load_data import MAGIC, Each, check_quotes, read_each, value_of

if TYPE_CHECKING:
    from mpreg_lab.load.generator import LoadTest
    from mpreg_lab.load.result import LoadResult

_WARM_UP_S = float("0.5")
"""An object of its own, so that `--warm-up 0.5` can be told from no option. See `load.plan.WARM_UP_S`."""
_LEVELS = re.compile(r"(?<!\S)(--callers|--rate)[=\s]\s*([\d.]+(?:\s*,\s*[\d.]+|\s+[\d.]+(?![^\s,]))+)(?!\S)")
_OF_OTHER_TOOLS = {
    **dict.fromkeys(("--users", "-u", "--vus", "--concurrency", "--connections", "--clients"), "--callers"),
    **dict.fromkeys(("--duration", "-d", "--run-time", "--time", "-t"), "--seconds"),
    **dict.fromkeys(("--iterations", "-n", "--count"), "--requests"),
    **dict.fromkeys(("--rps", "--qps"), "--rate"),
    **dict.fromkeys(("--threshold", "--thresholds"), "--expect"),
}


class LoadCell(NamedTuple):
    """A cell with the workflow of a request, without its first line."""

    notebook: Notebook
    text: str

    def run(
        self,
        name: str = "",
        *,
        callers: Sequence[int] | None = None,
        rate: Sequence[float | str] | None = None,
        seconds: float | None = None,
        requests: int | None = None,
        each: Sequence[Each] | None = None,
        expect: Sequence[str] | None = None,
        baseline: str | None = None,
        faults: Sequence[str] | None = None,
        warm_up: float = _WARM_UP_S,
        timeout: float = 30,
        cluster: str | None = None,
        out: str | None = None,
        plain: bool = False,
    ) -> None:
        """Run the workflow in the cell again and again, and show throughput and latency.

        Args:
            name: The name of the test in views
            callers: For each level, so many callers wait for an answer and send the next request. Default: 1, 2, 4 and
                so on
            rate: For each level, so many requests are due each second. `auto` searches for the highest rate that is
                kept within the limits
            seconds: The duration of each level. Default: about 10 for all
            requests: End each level after so many requests
            each: Give the variable the next of the values, or the next row of a table, in each request. Can be repeated
            expect: Raise an error if a level misses one of these limits
            baseline: The JSON file or the variable of an earlier test, for limits such as p95<baseline+20%
            faults: Inject these faults, as %mpreg faults does. Their seconds count from the first level. Can be
                repeated
            warm_up: The seconds of load before the first level, which are not counted. Default: 0.5, or none with
                --requests
            timeout: A request fails if it takes longer
            out: Keep the result in this variable, even if the test fails
            plain: Show the result as text
        """
        with importing_much():  # Other magics do not need them.
            from mpreg_lab.load.each import Turns
            from mpreg_lab.load.plan import AUTO, WARM_UP_S, limits_in, load_plan
            from mpreg_lab.load.running import prepare, relative_to, run_test
            from mpreg_lab.notebook.display.load_display import LoadDisplay, show_text

            from .load_work import Executions

        if rate is not None and AUTO in rate and len(rate) > 1:
            raise MagicError(f"{MAGIC}: --rate auto chooses its rates. Give either auto or numbers")
        rates: Any = AUTO if rate is not None and AUTO in rate else rate
        warm_up = WARM_UP_S if warm_up is _WARM_UP_S else warm_up
        plan = load_plan(callers, rates, seconds, warm_up, timeout, limits_in(expect or ()), requests)
        notebook = self.notebook
        if (logged := log_of(notebook.names).current) is not None:
            # All values are listed before the first variable is assigned.
            used = [f"({option.code})" for option in each or ()]
            used += [baseline] if baseline and baseline != out and baseline in notebook.names else []
            varied = [f"{option.variable} = None" for option in each or ()]
            logged.request_code = "\n".join([*used, *varied, textwrap.dedent(self.text)])
        plan = relative_to(notebook.names.get(baseline, baseline) if baseline else None, plan)
        options = WorkflowOptions(notebook, name, cluster=cluster, no_assign=True, keep="returned")
        turns = Turns({option.variable: value_of(option, notebook.names) for option in each or ()}, notebook.say)

        def show(test: LoadTest) -> Callable[[LoadResult], object]:
            display = None if notebook.silent or notebook.plain or plain else LoadDisplay(test)

            def keep(result: LoadResult) -> None:
                if not test.is_refused:
                    recent_loads.note(notebook.names, result)
                    if out:
                        notebook.names[out] = result
                if display is not None:
                    display.finish(result)
                elif not (notebook.silent or test.is_refused):
                    show_text(result)

            return keep

        with Executions(options, self.text, notebook.names, turns) as executions:
            target, work = executions.work(plan)
            source = Mask()(plain_text(self.text if logged is None else logged.text).strip("\n"))
            test = prepare(target, work, (), None, plan, faults or (), name)
            test.source = source
            run_test(test, show)


def _rate(text: str) -> float | str:
    return "auto" if text.lower() == "auto" else number_above_zero(text)


class _LoadCommand(Command):
    def words(self, line: str) -> list[str]:
        """Also accept levels with commas."""
        line = _LEVELS.sub(lambda found: f"{found[1]} {found[2].replace(',', ' ')}", typed_line(self.magic, line))
        check_quotes(line)
        return super().words(line)


LOAD = _LoadCommand(
    MAGIC,
    LoadCell.run,
    callers=Parameter("N", read=whole, takes_several=True),
    rate=Parameter("N", read=_rate, takes_several=True),
    seconds=Parameter("SECONDS", read=seconds),
    each=Parameter("VARIABLE=VALUES", read=read_each, repeats=True),
    expect=Parameter("LIMIT", takes_several=True),
    baseline=Parameter("FILE", suggests="saved"),
    faults=Parameter("FAULTS", repeats=True),
    requests=Parameter("N", read=whole),
    warm_up=Parameter("SECONDS", read=delay),
    instead=_OF_OTHER_TOOLS,
    examples={
        "%%mpreg_load --callers 1 2 4 8 -o load": "four levels",
        "%%mpreg_load --rate 50 --each row=rows": "another row in each request",
        '%%mpreg_load --expect "p95<200ms" "errors<1%"': "fail if a level misses these",
        '%%mpreg_load --rate auto --expect "p95<300ms"': "find the capacity",
        "%%mpreg_load --rate 5 50 5": "a spike",
        '%%mpreg_load --rate 50 --faults "at 4 kill b"': "lose a node under load",
    },
)
