"""Chooses the path of a workflow cell: the notebook runs it in order, or all its lines are steps.

the cell                                                              its path
has --detach, --dry-run or --check                                    steps
needs what only steps have, such as an option, the cache or a store   steps, or in order with stretches of steps
runs on the user's own cluster of processes, or has --always          steps, or in order with nodes that work ahead
any other                                                             in order

A cell leaves the path of steps if a line needs the notebook or was doubted, or if a slow loop would be one step.
With the cache, it also does if one step would make several slow calls.
"""

from __future__ import annotations

import ast
import builtins
import os
from inspect import iscoroutinefunction

from mpreg_lab import terminal
from mpreg_lab.cells.reading.scopes import assigned_names, root_of
from mpreg_lab.cells.workflows.notation import BUILT_INTO_NODES
from mpreg_lab.cells.workflows.rewriting import Written, call_place, statements_of
from mpreg_lab.cells.workflows.syntax import Source
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.local import AUTOMATIC, LocalCluster
from mpreg_lab.errors import NotationError
from mpreg_lab.notebook import settings
from mpreg_lab.notebook.clusters import AnyCluster, client_of, has_only_threads, members, running_cluster
from mpreg_lab.notebook.in_order.cell_text import CellText, read_text
from mpreg_lab.parallel_loops.analysis.accesses import AccessReader, Cost
from mpreg_lab.system import IN_BROWSER
from mpreg_lab.workflow.steps.attributes import look_up

from .division import CellDivision, divide, read_or_divide
from .doubted_lines import doubted_lines
from .hidden_calls import lines_with_hidden_calls
from .reading import ReadCell, WorkflowCell, read_quietly


def choose_path(cell: WorkflowCell) -> ReadCell | CellText | CellDivision | None:
    """Return the translation of a cell whose lines are steps, or else how it runs in order. None: it is empty."""
    options = cell.options
    if options.is_dry or options.detach or "get_ipython" not in cell.variables:
        return read_quietly(cell)
    if (doubted := doubted_lines(cell)) is not None and (divided := divide(cell, staying=doubted.lines)) is not None:
        _say_why(cell, doubted.reason)
        return divided
    cluster = None if _has_flag_for_steps(cell) else options.running_cluster()
    if _has_flag_for_steps(cell) or _keeps_steps(cluster):
        return _with_stretches(cell, divides_loops=False)
    is_chosen = bool(options.cluster or settings.current.cluster)
    is_automatic = not is_chosen and (
        cluster is None or (isinstance(cluster, LocalCluster) and cluster.name == AUTOMATIC)
    )
    has_processes = is_automatic or (isinstance(cluster, LocalCluster) and not has_only_threads(cluster))
    if not has_processes or _has_line_for_steps(cell, cluster):
        return _with_stretches(cell, divides_loops=cluster is None or _takes_loops(cluster))
    try:
        if is_automatic and not options.always:
            text = read_text(cell.shell, cell.text)
            return text if text.nodes else None
        read = read_quietly(cell)
        if read is None or not (why := read.flow.rules.reason if read.flow.rules.here else _serial_loop(read)[1]):
            return read
        _say_why(cell, why)
        return read_text(cell.shell, cell.text)
    except SyntaxError:  # The translation names the line, and knows the mistakes that one makes with options.
        return read_quietly(cell)


def _takes_loops(cluster: AnyCluster) -> bool:
    """Whether a doubtful loop may be tried on a cluster. On threads, also those of Dask, its changes are not undone."""
    if isinstance(cluster, Client) or has_only_threads(cluster):
        return False
    return cluster.submitter.pickles_arguments()


def _with_stretches(cell: WorkflowCell, *, divides_loops: bool) -> ReadCell | CellDivision | None:
    path = read_or_divide(cell)
    if isinstance(path, CellDivision):
        _say_why(cell, path.reason)
    elif path is not None and (keeping := _keeping_calls(path)) is not None:
        return keeping
    elif path is not None and divides_loops and not (path.flow.rules.may_be_cached or path.flow.rules.stated):
        line, why = _serial_loop(path)
        if why and (divided := divide(cell, staying=[line])) is not None:
            _say_why(cell, why)
            return divided
    return path


def _keeping_calls(read: ReadCell) -> CellDivision | None:
    """Divide a cached cell if one of its steps would lose finished calls. Other machines keep their steps."""
    cell, options = read.cell, read.cell.options
    if not read.flow.rules.may_be_cached or read.flow.rules.stated or options.always or settings.current.retries:
        return None
    cluster = running_cluster(options.notebook, options.cluster)
    is_cached = options.cache or (cluster is not None and client_of(cluster).caches)
    if not is_cached or not isinstance(cluster, LocalCluster | None):
        return None
    lines = lines_with_hidden_calls(read)
    divided = divide(cell, staying=lines) if lines else None
    if divided is not None:
        _say_why(cell, f"line {lines[0]} would be cached only as a whole")
    return divided


def _say_why(cell: WorkflowCell, why: str) -> None:
    if not cell.options.notebook.silent:
        terminal.say(f"{why}, so the notebook runs the cell in order, and nodes work ahead")


def _has_flag_for_steps(cell: WorkflowCell) -> bool:
    options = cell.options
    has_flag = options.threads or options.cache or not options.assign
    needs_timer = IN_BROWSER and options.timeout is not None  # A tab has no thread that could stop a line.
    return has_flag or needs_timer or settings.current.retries > 0


def _keeps_steps(cluster: AnyCluster | None) -> bool:
    """Whether the cluster caches or saves its steps, or ties functions to its nodes."""
    if cluster is None:
        return bool(os.environ.get("MPREG_STORE"))
    return client_of(cluster).caches or cluster.runs.stored is not None or bool(cluster.submitter.placements.places)


def _has_line_for_steps(cell: WorkflowCell, cluster: AnyCluster | None) -> bool:
    """Whether a line has options, or makes a call that only a step can make."""
    try:
        written = statements_of(Source(cell.text, cell.variables), cell.variables)
    except SyntaxError:  # IPython accepts more, such as `len?`.
        return False
    except NotationError, RecursionError, MemoryError:
        return True
    if any(each.options or each.inner_options or each.after for each in written):
        return True
    coroutines = {each.node.name for each in written if isinstance(each.node, ast.AsyncFunctionDef)}
    called = [ast.unparse(call.func) for each in written if isinstance(call := _call_of(each), ast.Call)]
    if any(name in coroutines or iscoroutinefunction(look_up(name, cell.variables)) for name in called):
        return True
    assigned = {name for each in written for name in assigned_names(each.node) if not isinstance(each.node, ast.Assign)}
    missing = {name for name in _called_names(written) if not _is_defined(name.partition(".")[0], cell, assigned)}
    return bool(missing) and not missing.isdisjoint(_functions_of(cluster))


def _call_of(written: Written) -> ast.expr | None:
    return getattr(*call_place(written.node)) if isinstance(written.node, ast.Assign | ast.Expr) else None


def _called_names(written: list[Written]) -> set[str]:
    calls = [node for each in written for node in ast.walk(each.node) if isinstance(node, ast.Call)]
    return {ast.unparse(call.func) for call in calls if isinstance(root_of(call.func), ast.Name)}


def _is_defined(name: str, cell: WorkflowCell, assigned: set[str]) -> bool:
    return name in cell.variables or name in assigned or hasattr(builtins, name)


def _functions_of(cluster: AnyCluster | None) -> set[str]:
    offered = () if cluster is None else (info.name for member in members(cluster) for info in member.functions)
    return {*BUILT_INTO_NODES, *offered}


def _serial_loop(read: ReadCell) -> tuple[int, str]:
    """Return the line of a slow loop that would be one step although it can be parallel, and a text that says so."""
    translated = read.draft.translation()[1]
    fan_outs = {line.group for line in translated.lines.values() if line.is_group or line.items is not None}
    serial = [use for use in translated.outcome.uses.statements if use.is_serial and use.group not in fan_outs]
    lines = {use.line for use in serial if not (use.is_brief or use.needs_step)}
    # The engine for cells in order lets such items overlap, because it postpones or undoes what they destroy.
    lines |= {each.node.lineno for each in read.flow.steps if each.only_waits_to_destroy}
    if not (lines := lines - {*read.splitter.lines_with_stages}):
        return 0, ""
    from mpreg_lab.notebook.parallel.dry_run import loops_in, would_be_parallel  # Most cells have no such loop.

    variables = read.cell.variables
    text = read_text(read.cell.shell, read.cell.text)
    for position, node in enumerate(text.nodes):
        if node.lineno in lines and AccessReader(variables, variables, [node]).cost_of(node) is Cost.HEAVY:
            loops = loops_in([node])
            if any(would_be_parallel(text.nodes[:position], loop, text.file, variables) for loop in loops):
                return node.lineno, f"the loop in line {node.lineno} would be one step"
    return 0, ""
