"""Clean up between cells: stop clusters that no variable holds, and release repeated views and deleted values."""

from __future__ import annotations

import asyncio
import gc
import sys
import weakref
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.client.calls.futures import CallFuture
from mpreg_lab.client.runs.run import Run
from mpreg_lab.cluster.local import Launched, running_clusters
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.workflow.record import StepStatus

from .deletions import OUTPUT_NAME, Deletions
from .kernel import current_cell
from .kernel.current_cell import Released, release_with_cell

if TYPE_CHECKING:
    from IPython.core.interactiveshell import ExecutionResult, InteractiveShell

    from .lineage.cell_names import CellNames

_IDLE_S = 0.2
"""The views learn of plain cells when the kernel has been idle for this time, so that no cell waits for them."""
_SMALL_RUN_BYTES = 1_000_000
"""A run with less data stays in `Out`, unless its cell has certainly run again."""
_KEPT_RUNS = 3
"""So many larger runs of repeated cells stay too, which is as far as `___` reaches."""


def _may_be_large(shown: object) -> bool:
    """Whether an object is a run whose release may free much memory. Nodes on threads do not report sizes."""
    if not isinstance(shown, Run):
        return False
    usages = shown.record.table.usage.copy().values()
    if not shown.done or (shown.record.count(StepStatus.DONE) and all(each.out_bytes is None for each in usages)):
        return True
    return sum((each.in_bytes or 0) + (each.out_bytes or 0) for each in usages) >= _SMALL_RUN_BYTES


def _active_calls() -> list[CallFuture]:
    """Return the futures of all calls in progress that were submitted to clusters of this process."""
    calls = [call for cluster in running_clusters() for call in tuple(cluster._client.calls)]
    return [call for call in calls if isinstance(call, CallFuture)]


def _clear_our_frames(error: BaseException) -> None:
    """Clear the local variables of this package's frames in a traceback. IPython keeps the last exception."""
    chained: BaseException | None = error
    while chained is not None:
        place = chained.__traceback__
        while place is not None:
            if str(place.tb_frame.f_globals.get("__name__")).startswith("mpreg_lab."):
                with suppress(RuntimeError):  # The frame is still running, for example in a callback.
                    place.tb_frame.clear()
            place = place.tb_next
        chained = chained.__cause__ or chained.__context__


class Rebinding:
    """Stops clusters whose variable is assigned again, and releases the views of a cell that runs again.

    If a cell is interrupted, its calls are cancelled.
    """

    def __init__(self, shell: InteractiveShell) -> None:
        self._shell = shell
        self._named: list[weakref.ref[Launched]] = []
        self._running: frozenset[int] = frozenset()
        self._calls = weakref.WeakSet[CallFuture]()
        self._made: dict[str, list[weakref.ref[Launched]]] = {}  # By cell.
        self._deletions = Deletions(shell.user_ns)
        self._idle: asyncio.TimerHandle | None = None
        self._repeated: list[int] = []  # The numbers of the large runs in `Out` whose text has run again.
        self._dropped: list[int] = []  # The numbers that have left `Out` although no id has proved a repeat.

    def before_cell(self, released: Iterable[Released], text: str) -> None:
        """Note the state before a cell, and forget what the views of its last execution have shown."""
        if self._idle is not None:
            self._idle.cancel()
        self._deletions.before_cell()
        names = self._names()
        has_pending = names is not None and names.may_have_pending
        self._update_names()
        if names is not None and has_pending:
            from .awaiting import await_names

            await_names(self._shell, names, text)
            self._deletions.before_cell()
        outputs = self._shell.user_ns.get("_oh", {})
        for shown, is_certain in released:
            # An equal text can be a further cell with other settings, whose user compares `Out[3]` with `Out[5]`.
            if is_certain:
                self._forget_output(shown)
            elif _may_be_large(shown):
                numbers = [number for number, value in outputs.items() if value is shown]
                if not numbers:
                    self._forget_output(shown)
                elif numbers[0] not in self._repeated:
                    self._repeated.append(numbers[0])
        while len(self._repeated) > _KEPT_RUNS:
            if (oldest := outputs.get(self._repeated.pop(0))) is not None:
                self._dropped += [number for number, value in outputs.items() if value is oldest]
                self._forget_output(oldest)
        self._named = [weakref.ref(cluster) for cluster in self._in_variables()]
        self._running = frozenset(id(cluster) for cluster in running_clusters())
        self._calls = weakref.WeakSet(_active_calls())

    def after_cell(self, result: ExecutionResult | None) -> None:
        """Clean up what the cell has left behind."""
        if result is not None and result.error_in_exec is not None:
            if isinstance(result.error_in_exec, KeyboardInterrupt):
                for call in _active_calls():
                    if call not in self._calls and call.thread == runtime.current_thread().ident:
                        call.cancel()
            _clear_our_frames(result.error_in_exec)
            self._explain_dropped(result.error_in_exec, getattr(result.info, "raw_cell", None) or "")
        self._update_names(None if result is None else result.error_in_exec)
        if imported("mpreg_lab.notebook.lineage.cell_names") and not current_cell.request.is_of_program:
            with suppress(RuntimeError):  # A terminal has no event loop, and no live views.
                self._idle = asyncio.get_running_loop().call_later(_IDLE_S, self._follow_plain_cells)
        self._deletions.after_cell()
        if dask_clients := imported("mpreg_lab.notebook.dask_clients"):
            dask_clients.disconnect_closed()
        if result is not None and isinstance(result.result, Run):
            release_with_cell(weakref.ref(result.result))
        cell = getattr(getattr(result, "info", None), "cell_id", None)
        made = [cluster for cluster in running_clusters() if id(cluster) not in self._running]
        before = self._made.get(cell, []) if cell and made else []
        for held in (*self._named, *before):
            self._let_go(held, {id(cluster) for cluster in (*self._in_variables(), *made)})
        if cell and made:
            self._made[cell] = [weakref.ref(cluster) for cluster in made]

    def _explain_dropped(self, error: BaseException, cell: str) -> None:
        """Name the cause if a cell has failed because it reads a run that has left the output history."""
        for number in self._dropped:
            is_key = type(error) is KeyError and "Out[" in cell and str(error) == str(number)
            if is_key or (isinstance(error, NameError) and error.name == f"_{number}"):
                sys.stderr.write(
                    f"The run in Out[{number}] was released, because its cell was repeated or deleted. "
                    "To keep a run, give it a variable of its own with -o.\n"
                )

    def _follow_plain_cells(self) -> None:
        from .display.run_display import show_alerts
        from .lineage.cell_names import cell_names

        cell_names(self._shell.user_ns).lineage.read_log()
        show_alerts()

    def _names(self) -> CellNames | None:
        """Return the names of the workflow cells. A notebook without such cells imports nothing, and has None."""
        module = imported("mpreg_lab.notebook.lineage.cell_names")
        return None if module is None else module.cell_names(self._shell.user_ns)

    def _update_names(self, error: BaseException | None = None) -> None:
        """Take the names of the workflow cells that have ended."""
        if (names := self._names()) is not None:
            names.explain(error)
            names.update()
        if module := imported("mpreg_lab.notebook.display.run_display"):
            module.show_alerts()

    def _let_go(self, held: weakref.ref[Launched], wanted: set[int]) -> None:
        cluster = held()
        if cluster is None or not cluster.running or id(cluster) in wanted:
            return
        name = cluster.name
        self._forget_output(cluster)
        del cluster
        if held() is not None:
            # Exceptions and widgets create reference cycles.
            gc.collect()
        if held() is None:
            sys.stdout.write(f"The cluster {name!r} was stopped: no variable holds it any more.\n")

    def _in_variables(self) -> Iterable[Launched]:
        # Each cell pays for this. A notebook has many variables, and addresses are the quickest to compare.
        running = set(map(id, running_clusters()))
        names = self._shell.user_ns.copy()
        return [value for name, value in names.items() if id(value) in running and not name.startswith("_")]

    def _forget_output(self, shown: object) -> None:
        """Remove an object from the output history, and the result of `cluster.view()` if it is a cluster."""
        from .display.cluster_display import ClusterDisplay

        def is_it(value: object) -> bool:
            return value is shown or (isinstance(value, ClusterDisplay) and value.cluster is shown)

        names, hidden = self._shell.user_ns, self._shell.user_ns_hidden
        outputs: dict[int, Any] = names.get("_oh", {})
        for number in [number for number, value in outputs.items() if is_it(value)]:
            del outputs[number]
        for known in (names, hidden):
            for name in [name for name, value in known.copy().items() if is_it(value) and OUTPUT_NAME.fullmatch(name)]:
                del known[name]
                if name in ("_", "__", "___"):
                    # The names must exist and equal the values of the hook. Otherwise they are variables of the user.
                    names[name] = ""
                    setattr(self._shell.displayhook, name, "")
