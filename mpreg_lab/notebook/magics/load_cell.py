"""`%%mpreg_load`: builds its cell as `%%mpreg_workflow` does, and gives the workflow to a load test."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stdout
from io import StringIO
from itertools import chain
from typing import TYPE_CHECKING, Any, NamedTuple

from mpreg_lab.cluster.local import Launched
from mpreg_lab.errors import MagicError, NotationError
from mpreg_lab.notebook.clusters import AnyCluster, Notebook
from mpreg_lab.notebook.command_line import Command, Parameter, delay, number_above_zero, seconds, typed_line, whole
from mpreg_lab.notebook.workflow.building import BuiltWorkflow, build
from mpreg_lab.notebook.workflow.options import WorkflowOptions
from mpreg_lab.notebook.workflow.reading import WorkflowCell, read_cell
from mpreg_lab.support.frames import importing_much
from mpreg_lab.workflow.model import Workflow

from . import load_data
from .load_data import (
    MAGIC,
    Each,
    Values,
    arguments_with,
    check_quotes,
    in_time,
    read_each,
    rows_of,
    side_by_side,
    values_of,
)
from .load_messages import about_values, without_assign

if TYPE_CHECKING:
    from mpreg_lab.cluster.faults import Action
    from mpreg_lab.load.generator import LoadTest
    from mpreg_lab.load.plan import LoadPlan
    from mpreg_lab.load.requests import Varied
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
            faults: Inject these faults, as %mpreg faults does. Their seconds count from the first level. Can be
                repeated
            warm_up: The seconds of load before the first level, which are not counted. Default: 0.5, or none with
                --requests
            timeout: A request fails if it takes longer
            out: Keep the result in this variable, even if the test fails
            plain: Show the result as text
        """
        with importing_much():  # Other magics do not need them.
            from mpreg_lab.load.plan import AUTO, WARM_UP_S, limits_in, load_plan
            from mpreg_lab.load.running import prepare, run_test
            from mpreg_lab.notebook.display.load_display import LoadDisplay, show_text

        if rate is not None and AUTO in rate and len(rate) > 1:
            raise MagicError(f"{MAGIC}: --rate auto chooses its rates. Give either auto or numbers")
        rates: Any = AUTO if rate is not None and AUTO in rate else rate
        warm_up = WARM_UP_S if warm_up is _WARM_UP_S else warm_up
        plan = load_plan(callers, rates, seconds, warm_up, timeout, limits_in(expect or ()), requests)
        notebook = self.notebook
        options = WorkflowOptions(notebook, name, cluster=cluster, no_assign=True, keep="returned")
        given = {option.variable: values_of(option, notebook.names) for option in each or ()}
        target, work = self._work(options, given, plan)

        def show(test: LoadTest) -> Callable[[LoadResult], object]:
            display = None if notebook.silent or notebook.plain or plain else LoadDisplay(test)

            def keep(result: LoadResult) -> None:
                if out and not test.is_refused:
                    notebook.names[out] = result
                if display is not None:
                    display.finish(result)
                elif not (notebook.silent or test.is_refused):
                    show_text(result)

            return keep

        test = prepare(target, work, (), None, plan, _script(target, faults or ()), name)
        run_test(test, show)

    def _work(
        self, options: WorkflowOptions, given: Mapping[str, Values], plan: LoadPlan
    ) -> tuple[AnyCluster, list[Workflow] | Varied]:
        """Return the cluster, and the workflows that the requests take in turn."""
        from mpreg_lab.load.requests import Place, Varied

        names, values = self.notebook.names, {variable: each.items for variable, each in given.items()}
        for each in given.values():
            self._say(each.left_out)
        variables = side_by_side(values) if values else iter([{}])
        with _restoring(names, values):
            names.update(next(variables))
            cluster, built, messages = self._build(options)
            if unused := sorted(values.keys() - built.read.mentioned.read):
                raise MagicError(f"{MAGIC}: --each varies {unused[0]!r}, but the cell does not use that name")
            self._say("\n".join([*without_assign(messages).splitlines(), *about_values(built, values)]))
            count = int(min(max(map(len, values.values()), default=1), plan.most_requests))
            if values and (arguments := arguments_with(values, built)) is not None:
                limit_s = math.inf if plan.requests else load_data.ARGUMENTS_S
                later = in_time(variables, count, limit_s, self._say, "the arguments are computed for each")
                places = [Place(argument.step, argument.slot) for argument in arguments]
                return cluster, Varied(built.workflow, places, rows_of(arguments, later, names))
            workflows, limit_s = [built.workflow], math.inf if plan.requests else load_data.BUILDS_S
            why = "the cell is built for each, as it does not only use them in the arguments of calls"
            for each_set in in_time(variables, count, limit_s, self._say, why):
                names.update(each_set)
                workflows.append(self._build(options)[1].workflow)
            return cluster, workflows

    def _say(self, text: str) -> None:
        if text:
            self.notebook.say(text)

    def _build(self, options: WorkflowOptions) -> tuple[AnyCluster, BuiltWorkflow, str]:
        """Return the cluster, the workflow, and the messages about the text, which are the same for each item."""
        cell = WorkflowCell(options, self.text)
        cell.follows_seeds = False  # Each request would draw the same numbers.
        cell.are_independent = True  # Its requests overlap anyway.
        with cell.without_traceback():
            try:
                with redirect_stdout(StringIO()) as messages:
                    read = read_cell(cell)
            except NotationError as error:
                error.args = tuple([without_assign(each) if isinstance(each, str) else each for each in error.args])
                raise
            if read is not None and (flow := read.flow).rules.here:
                raise MagicError(
                    f"{MAGIC}: the cell cannot be repeated on the cluster, because {flow.rules.reason}. Create such a "
                    "value inside a function, or move the line to an earlier cell"
                )
            built = None if read is None else build(read)
        if built is None or built.cluster is None or not built.workflow.steps:
            raise MagicError(f"{MAGIC}: the cell has no steps to repeat. Write at least one, such as: echo('hi')")
        return built.cluster, built, messages.getvalue()


@contextmanager
def _restoring(names: dict[str, Any], variables: Collection[str]) -> Iterator[None]:
    before = {variable: names[variable] for variable in variables if variable in names}
    try:
        yield
    finally:
        for variable in variables:
            names.pop(variable, None)
        names.update(before)


def _script(cluster: AnyCluster, faults: Sequence[str]) -> list[tuple[float, Action]]:
    if not any(faults):
        return []
    from .commands import command, fault_script

    if not isinstance(cluster, Launched):
        raise MagicError(f"{MAGIC}: --faults needs a cluster that this notebook has started")
    scripts = (fault_script(cluster, command("faults").words(text)) for text in faults)
    return [(at_s or 0.0, action) for at_s, action in chain.from_iterable(scripts)]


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
