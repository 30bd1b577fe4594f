"""`%%mpreg_load`: builds its cell as `%%mpreg_workflow` does, and gives the workflow to a load test."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, redirect_stdout
from io import StringIO
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

from mpreg_lab.cluster.local import Launched
from mpreg_lab.errors import MagicError
from mpreg_lab.notebook.clusters import AnyCluster, Notebook
from mpreg_lab.notebook.command_line import Command, Parameter, delay, identifier, number_above_zero, seconds, whole
from mpreg_lab.notebook.workflow.building import BuiltWorkflow, build
from mpreg_lab.notebook.workflow.options import WorkflowOptions
from mpreg_lab.notebook.workflow.reading import WorkflowCell, read_cell
from mpreg_lab.support.frames import importing_much
from mpreg_lab.view.formats.style import line, listed
from mpreg_lab.workflow.model import Workflow

if TYPE_CHECKING:
    from mpreg_lab.cluster.faults import Action
    from mpreg_lab.load.generator import LoadTest
    from mpreg_lab.load.result import LoadResult

_MAGIC = "%%mpreg_load"
MOST_ITEMS = 200
"""The cell is built for each item of `--each`, which takes some milliseconds."""


class Each(NamedTuple):
    """The option `--each row=rows`."""

    variable: str
    code: str


def _each(text: str) -> Each:
    variable, _, code = text.partition("=")
    if not code.strip():
        raise argparse.ArgumentTypeError(f"{text!r} is not a name and its values, such as row=rows")
    return Each(identifier(variable.strip()), code.strip())


class LoadCell(NamedTuple):
    """A cell with the workflow of a request, without its first line."""

    notebook: Notebook
    text: str

    def run(
        self,
        name: str = "",
        *,
        callers: Sequence[int] | None = None,
        rate: Sequence[float] | None = None,
        seconds: float | None = None,
        each: Each | None = None,
        expect: Sequence[str] | None = None,
        faults: str | None = None,
        warm_up: float = 0.5,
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
            rate: For each level, so many requests are due each second
            seconds: The duration of each level. Default: about 10 for all
            each: Give the variable the next of the values in each request
            expect: Raise an error if a level misses one of these limits
            faults: Inject these faults, as %mpreg faults does. Their seconds count from the first level
            warm_up: The seconds of load before the first level, which are not counted
            timeout: A request fails if it takes longer
            out: Keep the result in this variable, even if the test fails
            plain: Show the result as text
        """
        with importing_much():  # Other magics do not need them.
            from mpreg_lab.load.plan import load_plan
            from mpreg_lab.load.running import prepare, run_test
            from mpreg_lab.notebook.display.load_display import LoadDisplay, show_text

        plan = load_plan(callers, rate, seconds, warm_up, timeout, expect or ())
        notebook = self.notebook
        options = WorkflowOptions(notebook, name, cluster=cluster, no_assign=True, keep="returned")
        target, workflows = self._workflows(options, each)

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

        run_test(prepare(target, workflows, (), None, plan, _script(target, faults), name), show)

    def _workflows(self, options: WorkflowOptions, each: Each | None) -> tuple[AnyCluster, list[Workflow]]:
        """Return the cluster, and the workflows that the requests take in turn."""
        names = self.notebook.names
        if each is None:
            cluster, built, messages = self._build(options)
            workflows = [built.workflow]
        else:
            first, *others = self._items(each)
            with _restoring(names, each.variable):
                names[each.variable] = first
                cluster, built, messages = self._build(options)
                if each.variable not in built.read.mentioned.read:
                    raise MagicError(f"{_MAGIC}: --each varies {each.variable!r}, but the cell does not use that name")
                workflows = [built.workflow]
                for item in others:
                    names[each.variable] = item
                    workflows.append(self._build(options)[1].workflow)
        if calls := [line(call.text, 40) for call in built.read.draft.nested()]:
            remedy = "To include such a call in each request, give it a line of its own"
            messages += f"{listed(calls, 3)} ran in the notebook, before the load. {remedy}"
        if messages:
            self.notebook.say(messages.rstrip("\n"))
        return cluster, workflows

    def _items(self, each: Each) -> list[object]:
        try:
            # This evaluates the user's own expression in their own notebook.
            items = list(islice(eval(each.code, self.notebook.names), MOST_ITEMS + 1))  # noqa: S307
        except Exception as error:  # noqa: BLE001  # The user's expression may raise anything.
            raise MagicError(f"{_MAGIC}: --each cannot list {each.code}: {type(error).__name__}: {error}") from None
        if not items:
            raise MagicError(f"{_MAGIC}: --each needs at least one value, but {each.code} has none")
        if len(items) > MOST_ITEMS:
            self.notebook.say(f"The requests take the first {MOST_ITEMS} values of {each.code} in turn.")
        return items[:MOST_ITEMS]

    def _build(self, options: WorkflowOptions) -> tuple[AnyCluster, BuiltWorkflow, str]:
        """Return the cluster, the workflow, and the messages about the text, which are the same for each item."""
        cell = WorkflowCell(options, self.text)
        with cell.without_traceback():
            with redirect_stdout(StringIO()) as messages:
                read = read_cell(cell)
            flow = None if read is None else read.draft.translation()[1].flow
            if flow is not None and flow.rules.here:
                raise MagicError(
                    f"{_MAGIC}: the cell cannot be repeated on the cluster, because {flow.rules.reason}. Create such a "
                    "value inside a function, or move the line to an earlier cell"
                )
            built = None if read is None else build(read)
        if built is None or built.cluster is None or not built.workflow.steps:
            raise MagicError(f"{_MAGIC}: the cell has no steps to repeat. Write at least one, such as: echo('hi')")
        return built.cluster, built, messages.getvalue()


@contextmanager
def _restoring(names: dict[str, Any], variable: str) -> Iterator[None]:
    before = {variable: names[variable]} if variable in names else {}
    try:
        yield
    finally:
        names.pop(variable, None)
        names.update(before)


def _script(cluster: AnyCluster, faults: str | None) -> list[tuple[float, Action]]:
    if not faults:
        return []
    from .commands import command, fault_script

    if not isinstance(cluster, Launched):
        raise MagicError(f"{_MAGIC}: --faults needs a cluster that this notebook has started")
    return [(at_s or 0.0, action) for at_s, action in fault_script(cluster, command("faults").words(faults))]


LOAD = Command(
    _MAGIC,
    LoadCell.run,
    callers=Parameter("N", read=whole, takes_several=True),
    rate=Parameter("N", read=number_above_zero, takes_several=True),
    seconds=Parameter("SECONDS", read=seconds),
    each=Parameter("VARIABLE=VALUES", read=_each),
    expect=Parameter("LIMIT", takes_several=True),
    faults=Parameter("FAULTS"),
    warm_up=Parameter("SECONDS", read=delay),
    examples={
        "%%mpreg_load --callers 1 2 4 8 -o load": "four levels",
        "%%mpreg_load --rate 50 --each row=rows": "another row in each request",
        '%%mpreg_load --expect "p95<200ms" "errors<1%"': "fail if a level misses these",
        '%%mpreg_load --rate 50 --faults "at 4 kill b"': "lose a node under load",
    },
)
