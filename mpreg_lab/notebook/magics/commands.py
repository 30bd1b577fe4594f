"""The commands of %mpreg. `%mpreg kill b` calls `cluster.kill("b")`.

A command without a method of its own is described here, the others by the docstrings of their methods.
"""

from __future__ import annotations

import argparse
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any

from mpreg_lab import examples
from mpreg_lab.client import exports
from mpreg_lab.client.frontend import frontend
from mpreg_lab.client.history import Runs, SavedRun
from mpreg_lab.client.runs import failed_items
from mpreg_lab.client.runs.run import Run, start_rerun
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.base_cluster import use_default_store
from mpreg_lab.cluster.connected import ConnectedCluster
from mpreg_lab.cluster.faults import Playing
from mpreg_lab.cluster.local import Launched, LocalCluster, running_clusters
from mpreg_lab.cluster.templates import template_libraries
from mpreg_lab.engine.program import program
from mpreg_lab.errors import MagicError, require
from mpreg_lab.notebook import connecting, settings
from mpreg_lab.notebook.clusters import Notebook, check_variable, keep, members, start, stop
from mpreg_lab.notebook.command_line import PARAMETERS, Command, Parameter, command_named, in_columns, names
from mpreg_lab.notebook.display.run_display import watch
from mpreg_lab.notebook.in_order.cell_run import CellRun, RerunRequest
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.notebook.parallel.magic import Transformers
from mpreg_lab.support import files
from mpreg_lab.system import children
from mpreg_lab.system.bare_children import without_debugger
from mpreg_lab.view.formats.style import counted
from mpreg_lab.view.reports.compare import Comparison
from mpreg_lab.view.reports.html import without_math
from mpreg_lab.workflow.plan import did_you_mean
from mpreg_lab.workflow.record import RunStatus
from mpreg_lab.workflow.steps.names import normal_name
from mpreg_lab.workflow.steps.text import plain

from . import recent_loads
from .fault_words import FAULTS, fault_script, written
from .job_commands import job_commands

if TYPE_CHECKING:
    import pandas as pd

    from mpreg_lab.load.result import LoadComparison, LoadResult

_EXIT_S = 5.0
_MOST_DIGITS = 9

COMMANDS: dict[str, Command] = {}
"""By name, in the order of the help."""


def _command(
    name: str, method: Callable[..., Any] | None = None, /, **how: Any
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Decorator: the function is the command `%mpreg NAME`; see Command."""

    def add(function: Callable[..., Any]) -> Callable[..., Any]:
        COMMANDS[name] = Command(f"%mpreg {name}", function, method, **how)
        return function

    return add


def _table(rows: Iterable[Sequence[object]], columns: list[str]) -> pd.DataFrame:
    """Return a DataFrame that a notebook shows in full. By default, pandas truncates strings after 50 characters.

    A terminal cannot wrap table cells, so strings are still truncated there.
    """
    require("notebook", "pandas", what="a table")
    import pandas as pd

    class Table(pd.DataFrame):
        @property
        def _constructor(self) -> type[Table]:
            return Table

        def _repr_html_(self) -> Any:
            with pd.option_context("display.max_colwidth", None):
                html = super()._repr_html_()  # type: ignore[misc]  # the stubs of pandas leave it out
            return html and without_math(html)

    return Table(([plain(cell) if isinstance(cell, str) else cell for cell in row] for row in rows), columns=columns)


# --- clusters -----------------------------------------------------------------------------------------------------


@_command(
    "start",
    LocalCluster,
    nodes=Parameter("NODE"),
    examples={
        "%mpreg start 3": "node-1, node-2 and node-3, in the variable `cluster`",
        "%mpreg start ingest=csv work=gpu,model": "two nodes with resources",
        "%mpreg start a=gpu:2 b=vram:16": "resources with amounts, which steps hold while they run",
    },
)
def _start(
    notebook: Notebook, *nodes: str, name: str = "notebook", as_: str = "cluster", **options: Any
) -> LocalCluster:
    """Start a cluster. It runs until %mpreg stop, or until another cluster of the same name is started.

    Args:
        nodes: A number of nodes, or NAME=RESOURCE,RESOURCE for each. Default: 3
        name: The name of the cluster
    """
    described = int(nodes[0]) if len(nodes) == 1 and nodes[0].isdecimal() else _described(nodes) if nodes else 3
    return start(notebook, "%mpreg start 3", as_, name, nodes=described, **options)


def _described(words: tuple[str, ...]) -> dict[str, list[str]]:
    nodes: dict[str, list[str]] = {}
    for word in words:
        name, _, resources = word.partition("=" if "=" in word else ":")
        if not name.lstrip("-") or name.lstrip("-").isdigit():
            raise MagicError(
                f"%mpreg start: {word!r} is not a node. Write a number, or name=resource,resource for each"
            )
        if name in nodes:
            raise MagicError(f"%mpreg start: two nodes are called {name!r}. Rename one of them")
        nodes[name] = names(resources)
    return nodes


@_command(
    "connect",
    url=Parameter("URL"),
    token_file=Parameter("FILE"),
    ca=Parameter("FILE"),
    cluster_id=Parameter("ID"),
    on_mistake=f"expected one address, and options. {connecting.NOT_IN_CELL}",
    examples={
        "%mpreg connect ws://127.0.0.1:9001": "your own cluster on this machine, or an MPREG server",
        "%mpreg connect wss://lab:9001 --ask-token": "a cluster on another machine",
        "%mpreg connect tcp://lab:8786": "the scheduler of a Dask cluster",
    },
)
def _connect(
    notebook: Notebook,
    url: str,
    *,
    name: str = "connected",
    as_: str = "cluster",
    ask_token: bool = False,
    token_file: str | None = None,
    ca: str | None = None,
    cluster_id: str | None = None,
) -> Launched:
    """Use a cluster that runs elsewhere. %mpreg stop only disconnects from it.

    Args:
        url: The address of any node, of an MPREG server, or of a Dask scheduler
        name: The name of the cluster in this notebook
        ask_token: Ask for the token in a field that is not saved
        token_file: A file with the token. Default: the token of your own cluster, or MPREG_TOKEN
        ca: The certificates of trusted authorities, for wss://
        cluster_id: For MPREG servers of 2025: the id of their cluster
    """
    check_variable(notebook, "%mpreg connect URL", as_)
    earlier = [each for each in running_clusters() if each.name == name]
    if not all(each._is_connection for each in earlier):
        raise MagicError(f"%mpreg connect: this notebook has started a cluster {name!r}. Choose another --name")
    cluster = connecting.connect(
        url, name=name, token_file=token_file, ask_token=ask_token, ca=ca, cluster_id=cluster_id
    )
    stop(earlier)
    keep(notebook, as_, cluster)
    if isinstance(cluster, ConnectedCluster) and not cluster.has_token:
        notebook.say("Without a token, cells can only call the functions of the cluster, with values that JSON has.")
    elif isinstance(cluster, ConnectedCluster) and (note := connecting.note_on_python(cluster)):
        notebook.say(note)
    if settings.current.cluster not in (None, name, as_):
        notebook.say(f"Cells still use {settings.current.cluster!r}. To change that: %mpreg config cluster {name}")
    return cluster


@_command("stop", all=Parameter(text="Stop all clusters of this notebook"))
def _stop(notebook: Notebook, cluster: str | None = None, *, all: bool = False) -> None:
    """Stop the cluster. One that runs elsewhere is only disconnected."""
    clusters = running_clusters() if all else (notebook.local_cluster(cluster),)
    stop(clusters)
    stopped = [each.name for each in clusters if not each._is_connection]
    lines = [f"stopped {', '.join(stopped)}"] if stopped else []
    lines += [
        f"disconnected from {each.name!r} without stopping its nodes" for each in clusters if each.name not in stopped
    ]
    notebook.say("\n".join(lines) or "no cluster is running")


@_command("status")
def _status(notebook: Notebook) -> None:
    """List the running clusters with their nodes, as text."""
    clusters = running_clusters()
    notebook.say("\n".join(map(repr, clusters)) if clusters else "no cluster is running. Start one: %mpreg start 3")
    if (libraries := template_libraries()) is not None:
        imports = f", with {', '.join(libraries)}" if libraries else ""
        notebook.say(f"a template process prepares the next nodes{imports}. To end it: %mpreg config prepare off")


@_command("nodes")
def _nodes(notebook: Notebook, cluster: str | None = None) -> pd.DataFrame:
    """Show a table of nodes with their resources and functions."""
    rows = [
        (m.name, ", ".join(m.resources), ", ".join(f.name for f in m.functions), m.slots)
        for m in members(notebook.cluster(cluster))
    ]
    return _table(rows, columns=["node", "resources", "functions", "slots"]).set_index("node")


@_command("functions")
def _functions(notebook: Notebook, cluster: str | None = None) -> pd.DataFrame:
    """Show a table of functions with their signatures, resources and nodes."""
    holders: dict[str, list[str]] = {}
    resources: dict[str, dict[str, None]] = {}
    infos = {}
    for member in members(notebook.cluster(cluster)):
        for info in member.functions:
            infos[info.name] = info
            holders.setdefault(info.name, []).append(member.name)
            resources.setdefault(info.name, {})[", ".join(info.resources)] = None
    rows = [
        (name, info.signature, " or ".join(resources[name]), ", ".join(holders[name]), info.doc.partition("\n")[0])
        for name, info in infos.items()
    ]
    return _table(rows, columns=["function", "signature", "resources", "nodes", "doc"]).set_index("function")


@_command("unregister", LocalCluster.unregister)
def _unregister(notebook: Notebook, *functions: str, cluster: str | None = None) -> None:
    target = notebook.cluster(cluster)
    if isinstance(target, Client):
        raise MagicError("%mpreg unregister: this cluster was started elsewhere; it is read-only here")
    known = {info.name for member in members(target) for info in member.functions}
    for name in functions:
        if normal_name(name) not in known:
            near = did_you_mean(name, sorted(known), "It has: ")
            raise MagicError(f"%mpreg unregister: the cluster has no function {name!r}. {near}")
    for name in functions:
        target.unregister(name)
    notebook.say(f"removed {', '.join(functions)} from all nodes")


@_command("view", LocalCluster.view)
def _view(notebook: Notebook, cluster: str | None = None) -> object:
    return notebook.cluster(cluster).view()


@_command("clear-cache", LocalCluster.clear_cache)
def _clear_cache(notebook: Notebook, cluster: str | None = None) -> None:
    _clear_memory(notebook, cluster)
    if (store := notebook.store(cluster)) is not None:  # The nodes may not have used it yet.
        store.cache.clear()
    notebook.say("cleared the stored results of all nodes")


@_command("store", clear=Parameter(text="Remove the cached results, and the runs that have ended"))
def _store(notebook: Notebook, cluster: str | None = None, *, clear: bool = False) -> None:
    """Show where the cache and the saved runs are, and their size."""
    if (store := notebook.store(cluster)) is None:
        notebook.say("this cluster has no store here. Its nodes keep the cache")
        return
    from mpreg_lab.store.default import describe  # It imports SQLite.

    if clear:
        _clear_memory(notebook, cluster)
        store.clear()
    notebook.say(describe(store))


def _clear_memory(notebook: Notebook, cluster: str | None) -> None:
    if not notebook.has_no_cluster(cluster):
        notebook.cluster(cluster).clear_cache()
    elif keeping := sys.modules.get("mpreg_lab.parallel_loops.runtime.keeping.results"):
        keeping.memory.results.clear()  # A cell keeps its own calls without a cluster.


# --- nodes --------------------------------------------------------------------------------------------------------


@_command(
    "add",
    LocalCluster.add,
    node=PARAMETERS["node"]._replace(text="The name of the node, or NAME=RESOURCE,RESOURCE", suggests=""),
)
def _add(
    notebook: Notebook,
    node: str,
    resources: list[str] | None = None,
    *,
    slots: int | None = None,
    cluster: str | None = None,
) -> None:
    name, _, also = node.partition("=")
    resources = [*names(also), *(resources or ())]
    notebook.local_cluster(cluster).add(name, resources, slots=slots)
    notebook.say(f"added {name}, which holds {', '.join(resources)}" if resources else f"added {name}")


@_command("scale", LocalCluster.scale, nodes=Parameter("N"), examples={"%mpreg scale 8": "eight nodes from now on"})
def _scale(notebook: Notebook, nodes: str, *, cluster: str | None = None) -> None:
    target = notebook.cluster(cluster)
    if isinstance(target, Client):
        raise MagicError("%mpreg scale: this cluster was started elsewhere; it is read-only here")
    if not nodes.isdecimal() or len(nodes) > _MOST_DIGITS:
        raise MagicError(f"%mpreg scale: {nodes!r:.40} is not a number of nodes. Write: %mpreg scale 4")
    target.scale(int(nodes))
    notebook.say(f"scaled to {counted(int(nodes), 'node')}")


def _for_nodes(method: Callable[[LocalCluster, str], None], done: str) -> Callable[..., None]:
    def act(notebook: Notebook, *nodes: str, cluster: str | None = None) -> None:
        target = notebook.local_cluster(cluster)
        for node in nodes:
            getattr(target, method.__name__)(node)
        notebook.say(f"{done} {', '.join(nodes)}")

    return act


for _method, _done in {
    LocalCluster.stop_node: "stopped",
    LocalCluster.kill: "killed",
    LocalCluster.restart: "restarted",
    LocalCluster.pause: "paused",
    LocalCluster.resume: "resumed",
}.items():
    _command(_method.__name__.replace("_", "-"), _method)(_for_nodes(_method, _done))


@_command("log", LocalCluster.log)
def _log(notebook: Notebook, node: str, *, cluster: str | None = None) -> None:
    text = notebook.local_cluster(cluster).log(node)
    notebook.say(text.rstrip("\n") or f"{node} has printed nothing outside of steps")


# --- faults -------------------------------------------------------------------------------------------------------


def _faults_help() -> str:
    lines = ["Put `at SECONDS` before a fault to delay it. See docs/reference/faults.md.", ""]
    for fault in FAULTS.values():
        options = (f"[{option.written}]" for option in fault.options[:-1])
        words = " ".join([fault.usage.removeprefix("%mpreg faults ").removesuffix(" [options]"), *options])
        lines += in_columns(words, fault.summary, 42)
    return "\n".join(lines)


@_command(
    "faults",
    more=_faults_help,
    commands=FAULTS,
    faults=Parameter("FAULT", "Methods of cluster.faults, separated by ;"),
    examples={
        "%mpreg faults cut a b; kill c": "now",
        "%mpreg faults slow a 0.2": "on all links of a node",
        "%mpreg faults at 0.5 kill b; at 2 restart b": "in seconds from now. The cell does not wait",
        "%mpreg faults heal": "end the faults on all links",
    },
)
def _faults(notebook: Notebook, *faults: str, cluster: str | None = None) -> pd.DataFrame | Playing | None:
    """Inject faults into a cluster. Without a fault, show a table of those that were injected."""
    target = notebook.local_cluster(cluster)
    script = fault_script(target.faults, faults)
    if not script:
        rows = [(round(done.at_s, 3), written(done.action), done.error) for done in target.faults.log]
        return _table(rows, columns=["at_s", "action", "error"])
    if any(at_s is not None for at_s, _ in script):
        return target.faults.play([(at_s or 0.0, action) for at_s, action in script])
    for _, action in script:
        target.faults.do(action)
    return None


# --- runs ---------------------------------------------------------------------------------------------------------


@_command("runs", all=Parameter(text="Also list the runs of other programs on this cluster"))
def _runs(notebook: Notebook, cluster: str | None = None, *, all: bool = False) -> Runs:
    """List the last runs of a cluster, the newest last."""
    runs = notebook.history(cluster)
    return runs + notebook.local_cluster(cluster).other_runs if all and not notebook.has_no_cluster(cluster) else runs


@_command(
    "run",
    only=Parameter("PART", choices=("graph", "timeline", "latency", "frame", "events", "faults")),
    examples={
        "%mpreg run": "the last run. %mpreg run -2 is the one before it",
        "%mpreg run first --only timeline": "the timeline of the run in the variable `first`",
    },
)
def _run(notebook: Notebook, run: str = "-1", *, only: str | None = None, cluster: str | None = None) -> Any:
    """Show a run again, or a part of it.

    Args:
        only: Show only this part
    """
    shown = notebook.run(run, cluster)
    part = getattr(shown, only) if only else shown
    return part() if only and callable(part) else part


def _cell_number(word: str) -> int:
    """Read `4`, or `[4]` as the graph lists it."""
    digits = word.strip("[]")
    if not digits.isdecimal():
        raise argparse.ArgumentTypeError(f"{word!r} is not the number of a cell, such as 4")
    return int(digits)


@_command(
    "graph",
    forget=Parameter("NUMBER", read=_cell_number, takes_several=True),
    examples={"%mpreg graph --forget 4 7": "after you have deleted the cells [4] and [7]"},
)
def _graph(notebook: Notebook, *, forget: Sequence[int] | None = None) -> None:
    """Draw the cells, and mark outdated ones. Arrows are the names that pass between them.

    Args:
        forget: The numbers of cells that you have deleted. VS Code does not report that to the kernel
    """
    from mpreg_lab.notebook.display.notebook_graph import show_notebook

    show_notebook(notebook, forget or ())


@_command(
    "compare",
    examples={
        "%mpreg compare": "the last run with the one before it",
        "%mpreg compare baseline": "the last run with the one in the variable `baseline`",
        "%mpreg compare 0 2": "the third run of %mpreg runs with the first",
    },
)
def _compare(
    notebook: Notebook, before: str | None = None, after: str | None = None, *, cluster: str | None = None
) -> Comparison | LoadComparison:
    """Compare two runs or load tests: what is slower or faster, was added or removed, or ended differently."""
    if (compared := recent_loads.compared(notebook, before, after, cluster)) is not None:
        return compared
    if before is None and len(notebook.runs(cluster)) < 2 and len(notebook.history(cluster)) < 2:
        raise MagicError("%mpreg compare: there are fewer than two runs. Run the workflow again: %mpreg rerun")
    first, second = notebook.run(before or "-2", cluster), notebook.run(after or "-1", cluster)
    if second.record is first.record:
        raise MagicError(
            f"%mpreg compare: {before} is the last run itself. Name an earlier run, too: %mpreg compare BEFORE {before}"
            if after is None
            else f"%mpreg compare: {before} and {after} are the same run. Name two runs"
        )
    return second.compare(first)


@_command(
    "rerun",
    Run.rerun,
    from_failed=Parameter(text="Run only the steps that did not succeed"),
    from_outdated=Parameter(
        text="Like --from-failed, but also run the steps whose function has changed, and all steps that depend on them"
    ),
    examples={
        "%mpreg rerun --from-failed": "after a function was corrected",
        "%mpreg rerun first --from train -o second": "`train`, and the steps that depend on it",
    },
)
def _rerun(
    notebook: Notebook,
    run: str = "-1",
    *,
    from_failed: bool = False,
    from_outdated: bool = False,
    from_: str | None = None,
    out: str | None = None,
    timeout: float | None = None,
    detach: bool = False,
    cluster: str | None = None,
) -> object:
    old = notebook.run(run, cluster)
    if not isinstance(old, Run | CellRun):
        raise MagicError(_ONLY_RECORD.format("rerun", "run again"))
    if from_failed and from_ is not None:
        raise MagicError("%mpreg rerun: --from-failed and --from STEP cannot be combined. Use one of them")
    if isinstance(old, CellRun):
        if detach:
            raise MagicError("%mpreg rerun: the notebook runs the lines of this cell itself. Remove --detach")
        request = RerunRequest(from_failed, from_, from_outdated, timeout)
        return old._ended.show_rerun(old, request, notebook, out or settings.current.variable)
    if old.record.loop is not None:
        notebook.say(
            "This repeats the iterations that ran on nodes, with their original functions, and assigns no variable. "
            "To use edited code, run the %%mpreg_parallel cell again."
        )
        if old.record.loop.status != "running":
            old.join(_EXIT_S)  # A cell does not wait for the nodes to confirm the end of its loop.
        if old.record.loop.status != "done":
            notebook.say(
                "The loop did not finish, so this rerun leaves out any iterations that were never sent to a node. "
                "To complete the loop, run the cell again. With --cache, finished iterations are reused."
            )
    if old.saved is not None and not notebook.has_no_cluster(cluster) and old._uses_cache:
        use_default_store(notebook.cluster(cluster).submitter)
    with program:
        again, reuse = start_rerun(old, from_failed, from_, from_outdated, timeout)
        cell_names(notebook.names).add_rerun(old, again)
        remedy = shlex.join(["%mpreg", "rerun", "--from-outdated", *(("-c", cluster) if cluster else ())])
        if text := reuse.message(remedy):
            notebook.say(text)
        return watch(notebook, again, out or settings.current.variable, detach=detach, cell=old.cell)


@_command(
    "debug",
    SavedRun.debug,
    from_start=Parameter(text="Stop at the first line of the function, even if the step failed"),
    examples={
        "%mpreg debug": "the first step that failed in the last run",
        "%mpreg debug train first": "the step `train` of the run in the variable `first`",
    },
)
def _debug(
    notebook: Notebook,
    step: str | None = None,
    run: str = "-1",
    *,
    from_start: bool = False,
    cluster: str | None = None,
) -> None:
    error = getattr(sys, "last_value", None)
    if error is not None and Transformers.has_failed_last and (step, run, cluster) == (None, "-1", None):
        _debug_parallel_cell(error, from_start=from_start)
    else:
        notebook.run(run, cluster).debug(step, from_start=from_start)


def _debug_parallel_cell(error: BaseException, *, from_start: bool) -> None:
    """Repeat an iteration that has failed on a node. The exception of a line in the notebook still has its frames."""
    from mpreg_lab.client.debug import post_mortem  # It imports pdb.

    if failed_items.note_of(error, failed_items.DebugNote) is None:
        post_mortem(frontend().debugger(), error)
    else:
        failed_items.debug(error, from_start=from_start)


@_command(
    "profile",
    SavedRun.profile,
    step=Parameter("STEP", "The name of a step or fan-out. Default: the slowest step", "steps"),
    examples={
        "%mpreg profile": "the slowest step of the last run",
        "%mpreg profile train first": "the step `train` of the run in the variable `first`",
    },
)
def _profile(notebook: Notebook, step: str | None = None, run: str = "-1", *, cluster: str | None = None) -> object:
    return notebook.run(run, cluster).profile(step)


_ONLY_RECORD = (
    "%mpreg {}: only the record of this run is left, which cannot {}. "
    "Keep the run in a variable: %%mpreg_workflow -o run"
)


@_command("wait")
def _wait(notebook: Notebook, run: str = "-1", *, cluster: str | None = None) -> SavedRun:
    """Wait for a detached run, and show it. The Stop button cancels the run."""
    awaited = notebook.run(run, cluster)
    if isinstance(awaited, Run):
        # The cell that started the run shows its progress.
        watch(notebook._replace(silent=True), awaited, None, cell=awaited.cell)
    return awaited


@_command(
    "cancel",
    examples={
        "%mpreg cancel": "all runs in progress",
        "%mpreg cancel training": "the run in the variable `training`. %mpreg cancel -1 is the last run",
    },
)
def _cancel(notebook: Notebook, run: str | None = None, *, cluster: str | None = None) -> None:
    """Cancel a run, such as a detached one.

    Args:
        run: A variable that holds a run, or its number in %mpreg runs. Default: all runs in progress
    """
    if run is None:
        runs = notebook.runs(cluster)
        numbers = [number for number, record in enumerate(runs.records) if record.status is RunStatus.RUNNING]
        running = [r for number in numbers if isinstance(r := runs[number], Run) and not r.done]
        for each in running:
            each.cancel()
        notebook.say(f"cancelled {counted(len(running), 'run')}" if running else "no run is in progress")
        return
    named = notebook.run(run, cluster)
    if named.status is not RunStatus.RUNNING:
        notebook.say(f"{run} is not in progress: it is {named.status}")
        return
    if not isinstance(named, Run):
        raise MagicError(f"%mpreg cancel: {run} does not run here: it was saved, or another program started it")
    named.cancel()
    notebook.say(f"cancelled {run}")


COMMANDS.update(job_commands(_table))


# --- files --------------------------------------------------------------------------------------------------------


_FORMATS = {
    "html": ((".html", ".htm"), "the run with its results, for any browser"),
    "svg": ((".svg",), "the graph, as a picture"),
    "mermaid": ((".mmd", ".mermaid"), "the graph, for Markdown pages"),
    "dot": ((".dot", ".gv"), "the graph, for Graphviz"),
    # Before json: its files have that suffix, too.
    "trace": ((".trace.json",), "the timeline, for https://ui.perfetto.dev"),
    "json": ((".json",), "the record of the run, for %mpreg open"),
    "python": ((".py",), "a script that runs the same workflow"),
}
"""The formats of files, which `run.to_NAME` writes: their suffixes, and what they contain."""


def _formats_help() -> str:
    lines = (in_columns(" ".join(endings), what) for endings, what in _FORMATS.values())
    return "\n".join(["Formats by the name of the file:", *chain.from_iterable(lines)])


@_command("export", more=_formats_help, format=Parameter("FORMAT", choices=tuple(_FORMATS)), file=Parameter("FILE"))
def _export(
    notebook: Notebook,
    file: str,
    run: str = "-1",
    *,
    format: str | None = None,
    force: bool = False,
    secrets: bool = False,
    cluster: str | None = None,
) -> None:
    """Write a run or a load test to a file. The name of the file determines the format: `%mpreg export run.svg`.

    Args:
        file: The file to write
        run: A variable, also with a comparison, or a number in %mpreg runs. Default: the last run or load test
        format: The format, whatever the name of the file
        force: Replace an existing file
        secrets: Keep secrets in a .json or .py file, which only you can read
    """
    path = files.user_path(file)
    name = format or _format_of(path)
    endings, what = _FORMATS[name]
    exported: object = notebook.names.get(run)
    is_comparison = isinstance(exported, Comparison) or recent_loads.is_comparison(exported)
    if not is_comparison:
        exported = recent_loads.named(notebook, None if run == "-1" else run, cluster) or notebook.run(run, cluster)
    write = getattr(exported, f"to_{name}", None)
    if isinstance(exported, Comparison):
        write = partial(exports.exported, exported._document())
    if is_comparison:
        what = "the comparison, for any browser"
        if name != "html":
            raise MagicError(f"%mpreg export: a comparison is written as .html, not as {name}")
    elif not isinstance(exported, SavedRun):
        what = "the load test, for " + ("any browser" if name == "html" else "%mpreg open")
        if write is None:
            raise MagicError(f"%mpreg export: a load test is written as .html or .json, not as {name}")
    if write is None:
        raise MagicError(_ONLY_RECORD.format("export", "be written as a script"))
    if secrets and not (isinstance(exported, SavedRun) and name in ("json", "python")):
        raise MagicError("%mpreg export: only the .json or .py file of a run can have secrets. Remove --secrets")
    if path.is_dir():
        raise MagicError(f"%mpreg export: {path} is a folder. Name a file in it: {path / 'run'}{endings[0]}")
    if path.exists() and not force:
        raise MagicError(f"%mpreg export: {path} exists. Replace it with --force")
    try:
        write(path, **({"secrets": True} if secrets else {}))
    except OSError as exc:
        raise MagicError(f"%mpreg export: {path} cannot be written: {exc.strerror}") from exc
    notebook.say(f"wrote {path}: {what}")


def _format_of(path: Path) -> str:
    for name, (endings, _) in _FORMATS.items():
        if path.name.lower().endswith(endings):
            return name
    known = " ".join(chain.from_iterable(endings for endings, _ in _FORMATS.values()))
    raise MagicError(
        f"%mpreg export: the name {path.name!r} does not determine the format. End it with one of {known}, "
        f"or add --format {'|'.join(_FORMATS)}"
    )


@_command(
    "open",
    file=Parameter("FILE", suggests="saved"),
    examples={
        "%mpreg open run.json -o saved": "keep the run in a variable, for %mpreg compare",
    },
)
def _open(notebook: Notebook, file: str, *, out: str | None = None) -> SavedRun | LoadResult:
    """Show a run or a load test that %mpreg export or to_json wrote as JSON. Nothing in the file is executed.

    Args:
        file: The file to read
    """
    from mpreg_lab.load.files import is_load_test
    from mpreg_lab.load.result import LoadResult

    path = files.user_path(file)
    try:
        data = files.read_bytes(path, signature='"mpreg_lab ')
    except OSError as exc:
        raise MagicError(f"%mpreg open: {path} cannot be read: {exc.strerror}") from exc
    run: SavedRun | LoadResult
    if is_load_test(data):
        run = LoadResult.from_json(data)
        recent_loads.note(notebook.names, run)
    else:
        run = SavedRun.from_json(data)
    if out:
        notebook.names[out] = run
    return run


# --- the rest -----------------------------------------------------------------------------------------------------


@_command(
    "demo",
    examples={
        "%mpreg demo data-pipeline": "on the cluster `demo`, which keeps running: try %mpreg view demo",
        "%mpreg demo order-processing": "prints what it does",
    },
)
def _demo(notebook: Notebook, example: str | None = None, *, as_: str = "demo", out: str | None = None) -> Run | None:
    """Run an example. Without a name, list the examples.

    Args:
        as_: The variable for the cluster, if the example is one workflow. Other examples print what they do
    """
    if example is None:
        known = examples.EXAMPLES.items()
        notebook.say("\n".join(text for word, each in known for text in in_columns(word, each.summary, 20)))
        return None
    if example not in examples.EXAMPLES:
        near = did_you_mean(example, examples.EXAMPLES, "Examples: ")
        raise MagicError(f"%mpreg demo: there is no example {example!r}. {near}")
    require("examples", *examples.EXAMPLES[example].needs, what=example)
    if examples.EXAMPLES[example].tells:
        _run_process(notebook, example)
        return None
    module = examples.load(example)
    cluster = start(
        notebook,
        f"%mpreg demo {example}",
        as_,
        "demo",
        nodes=module.nodes(),
        processes=examples.EXAMPLES[example].processes,
    )
    examples.offer(cluster, module.FUNCTIONS)
    notebook.say(f"The variable {as_} holds its cluster, which runs until %mpreg stop demo.")
    return watch(notebook, cluster.submit(module.workflow()), out or settings.current.variable)


def _run_process(notebook: Notebook, name: str) -> None:
    """Run an example in a process of its own, because the kernel has a running event loop, and show what it prints."""
    # The Stop button must not reach it, because `_interrupt` interrupts it and waits.
    with without_debugger():
        process = subprocess.Popen(
            [sys.executable, "-u", "-X", "utf8", "-m", "mpreg_lab", "demo", name],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
            **children.without_interrupts(),
        )
    with process, ExitStack() as cleanup:
        cleanup.callback(_interrupt, process)
        assert process.stdout is not None
        for line in process.stdout:
            notebook.say(line.rstrip("\n"))
        cleanup.pop_all()
    if process.returncode:
        raise MagicError(f"%mpreg demo: the example {name!r} has failed. Its output is above")


def _interrupt(process: subprocess.Popen[str]) -> None:
    children.interrupt(process)
    try:
        process.wait(_EXIT_S)
    except subprocess.TimeoutExpired:
        process.kill()


def _settings_help() -> str:
    return "\n".join(["Settings:", *(f"  {key:<10} {setting.text}" for key, setting in settings.SETTINGS.items())])


@_command(
    "config",
    more=_settings_help,
    examples={
        "%mpreg config retries 2": "for steps without retries(n)",
        "%mpreg config timeout none": "runs may take any time",
    },
)
def _config(
    notebook: Notebook, setting: str | None = None, value: str | None = None, *, reset: bool = False
) -> pd.DataFrame:
    """Change the defaults of magics until the kernel is restarted. Without a setting, show all of them.

    Args:
        reset: Reset the setting, or all settings
    """
    if setting is not None:
        settings.setting_of(setting)
    if reset:
        settings.reset(setting)
    elif setting is not None and value is not None:
        settings.change(setting, value)
    rows = [
        (key, settings.word(getattr(settings.current, key)), settings.word(known.default), known.text)
        for key, known in settings.SETTINGS.items()
        if setting in (None, key)
    ]
    return _table(rows, columns=["setting", "value", "default", "meaning"]).set_index("setting")


@_command("help", name=Parameter("COMMAND", "The name of a command", "commands"))
def _help(notebook: Notebook, name: str | None = None) -> None:
    """List all commands, or describe one."""
    notebook.say(command(name).help() if name else overview())


def command(name: str) -> Command:
    """The command of that name."""
    return command_named(name, COMMANDS, "%mpreg")


def overview() -> str:
    """All commands, one line each."""
    lines: list[str] = []
    for name, known in COMMANDS.items():
        words = " ".join([name, *(argument.written for argument in known.positionals)])
        lines += in_columns(words, known.summary.partition(". ")[0].rstrip("."))
    return "\n".join(
        [
            "%%mpreg_workflow   runs the workflow in its cell",
            "%%mpreg_parallel   runs the slow loops of its cell in parallel",
            "%%mpreg_functions  registers the functions in its cell",
            "%%mpreg_load       runs the workflow in its cell under load",
            "%mpreg COMMAND     runs one of these commands:",
            "",
            *lines,
            "",
            "Add --help to any of them to see its arguments.",
        ]
    )
