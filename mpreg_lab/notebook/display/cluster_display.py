"""Show the live view of a cluster in a notebook."""

from __future__ import annotations

import contextvars
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING

from msgspec.structs import replace

from mpreg_lab.client.frontend import Watchable
from mpreg_lab.cluster.local import Launched, LocalCluster
from mpreg_lab.errors import ClusterStoppedError, MpregError
from mpreg_lab.notebook.kernel.current_cell import release_with_cell
from mpreg_lab.notebook.kernel.shell import notebook_shell
from mpreg_lab.system.machine import usable_memory_bytes
from mpreg_lab.view.cluster import ActionProgress, ActionRequest, cluster_html, cluster_text
from mpreg_lab.view.cluster_status import ClusterStatus, Life, NodeState
from mpreg_lab.view.formats.style import line

from .cluster_steps import ClusterSteps

if TYPE_CHECKING:
    from mpreg_lab.notebook.widgets.cluster_view import ClusterView

_PATIENCE = 4
"""The number of attempts to get a status. Each waits up to a second, which can be too short on a busy machine."""
_AGAIN_S = 1.0
"""How often a status with running steps is shown again, because they get older."""


class ClusterDisplay:
    """The result of `cluster.view()`, which displays the cluster as the last expression of a cell.

    Attributes:
        cluster: The cluster.
    """

    def __init__(self, cluster: Watchable) -> None:
        self.cluster = cluster

    def _ipython_display_(self) -> None:
        from IPython.display import display

        if notebook_shell() is None:
            display({"text/plain": str(self.cluster)}, raw=True)  # type: ignore[no-untyped-call]
            return
        status = _heard(self.cluster)
        if not status.running:
            ClusterOutput(status)
            return
        view = self._view(status)
        # Omit the text, because the static output below already contains it.
        bundle, metadata = view._repr_mimebundle_()  # type: ignore[misc]  # anywidget has no hints here
        display(bundle | {"text/plain": ""}, metadata=metadata, raw=True)  # type: ignore[no-untyped-call]
        self._feed(view, ClusterOutput(status, view).update)
        release_with_cell(view.release)

    def _display_(self) -> ClusterView:
        """Return what marimo shows."""
        status = _heard(self.cluster)
        view = self._view(status)
        if status.running:
            self._feed(view, lambda status: None)
        return view

    def _view(self, status: ClusterStatus) -> ClusterView:
        from mpreg_lab.notebook.widgets.cluster_view import ClusterView

        view = ClusterView()
        view.update(_with_own_facts(self.cluster, status), ClusterSteps(self.cluster).rows(status))
        return view

    def _feed(self, view: ClusterView, save: Callable[[ClusterStatus], object]) -> None:
        cluster, steps = weakref.ref(self.cluster), ClusterSteps(self.cluster)

        def show(status: ClusterStatus) -> None:
            view.update(_with_own_facts(cluster(), status), steps.rows(status))
            save(status)

        def take(order: ActionRequest) -> None:
            if order.verb == "close_run":
                view.show_run()
            elif order.verb == "open_run":
                feed.attempt(lambda: view.show_run(*steps.open(order.node)))
            else:
                feed.order(order)

        feed = ClusterFeed(self.cluster, show, view.tell)
        view.on_order(take)
        view.on_close(feed.close)

    def __repr__(self) -> str:
        return cluster_text(self.cluster.status())

    def _repr_html_(self) -> str:
        return cluster_html(self.cluster.status())


class ClusterOutput:
    """The static output below the live view. It is updated when the cluster changes, but not when its load changes."""

    def __init__(self, status: ClusterStatus, view: ClusterView | None = None) -> None:
        from .run_display import CellOutput

        self._status: ClusterStatus | None = None
        self._output = CellOutput(view)
        self.update(status)

    def update(self, status: ClusterStatus) -> None:
        at_rest = status.at_rest()
        if at_rest != self._status and not (self._status and _is_forgetful(status, self._status)):
            self._status = at_rest
            self._output.show({"text/html": _with_time(cluster_html(status)), "text/plain": cluster_text(status)})


def _with_time(html: str) -> str:
    """Add the time to a static view, in a section that nbval does not compare."""
    note = f"Saved view, as of {time.strftime('%Y-%m-%d %H:%M')}. Run the cell again for the current state."
    return f'{html.removesuffix("</div>")}<section class="mpreg-added"><small>{note}</small></section></div>'


def _with_own_facts(cluster: Watchable | None, status: ClusterStatus) -> ClusterStatus:
    """Add what only the program that has started a cluster knows."""
    if not isinstance(cluster, LocalCluster):
        return status
    handle = cluster._entry.handle
    is_on_this_machine = all(node.life not in (Life.ELSEWHERE, Life.MPREG) for node in status.nodes)
    machine_bytes = (usable_memory_bytes() or 0) if is_on_this_machine else 0
    return replace(status, entry=None if handle is None else handle.spec.name, machine_bytes=machine_bytes)


def _heard(cluster: Watchable) -> ClusterStatus:
    """Return the status after new nodes have had time to report their state, because it is saved in the notebook."""
    for _ in range(_PATIENCE):
        status = cluster.status()
        if NodeState.SILENT not in status.states.values():
            break
    return status


def _is_forgetful(status: ClusterStatus, before: ClusterStatus) -> bool:
    """Return whether the status lacks information that was known before, because nodes are slow to answer.

    An update would follow soon, but may be too late if the notebook is executed automatically.
    """
    known = before.states
    return any(state is NodeState.SILENT and known.get(name) is NodeState.UP for name, state in status.states.items())


class ClusterFeed:
    """Updates a view until the cluster stops or the view is closed, and executes the actions that it requests.

    It does not keep the cluster alive.

    Args:
        show: Called with each status. If it is slow, some are skipped.
        tell: Called with the progress of the actions, on another thread.
    """

    def __init__(
        self,
        cluster: Watchable,
        show: Callable[[ClusterStatus], object],
        tell: Callable[[ActionProgress], object],
    ) -> None:
        self._cluster = weakref.ref(cluster)
        self._show, self._tell = show, tell
        self._statuses: SimpleQueue[ClusterStatus | None] = SimpleQueue()  # None: the view was closed.
        self._orders: SimpleQueue[ActionRequest | None] = SimpleQueue()  # None: the feed has ended.
        self._numbers = count(1)
        self._unwatch = cluster.watch(self._statuses.put)
        for work, name in ((self._show_all, "mpreg-cluster-feed"), (self._do_all, "mpreg-cluster-orders")):
            # The context identifies the cell for the kernel. ipykernel 7.0 rejects updates without it.
            here = contextvars.copy_context().run
            threading.Thread(target=here, args=(work,), name=name, daemon=True).start()

    def order(self, order: ActionRequest) -> None:
        """Execute an action after all earlier ones, and report its progress to the view."""
        self._orders.put(order)

    def attempt(self, action: Callable[[], object]) -> None:
        """Call a function on this thread, and report its error to the view."""
        try:
            action()
        except MpregError as error:
            self._tell(ActionProgress(next(self._numbers), line(str(error), 600), failed=True))

    def close(self) -> None:
        self._unwatch()
        self._statuses.put(None)

    def _show_all(self) -> None:
        status = self._statuses.get()
        while status is not None:
            if self._statuses.empty():
                self._show(status)
            if not status.running:
                break
            is_busy = any(node.heard and node.running for node in status.nodes)
            with suppress(Empty):
                status = self._statuses.get(timeout=_AGAIN_S if is_busy else None)
        self._orders.put(None)

    def _do_all(self) -> None:
        while (order := self._orders.get()) is not None:
            number = next(self._numbers)
            words = [order.verb.replace("_", " "), " to ".join(line(end) for end in (order.node, order.other) if end)]
            self._tell(ActionProgress(number, f"{' '.join(filter(None, words))}…", busy=True))
            try:
                self._do(order)
            except MpregError as error:
                self._tell(ActionProgress(number, line(str(error), 600), failed=True))
            else:
                self._tell(ActionProgress(number, ""))

    def _do(self, order: ActionRequest) -> None:
        cluster = self._cluster()
        if not isinstance(cluster, Launched):
            raise ClusterStoppedError("this cluster has stopped or was started elsewhere, so it is read-only here")
        act = _ACTIONS.get(order.verb)
        if act is None:
            raise MpregError(f"unknown action {order.verb!r}. Actions: {', '.join(sorted(_ACTIONS))}")
        act(cluster, order)


_SLOW_S = 0.2
_DROPPED = 0.1

_ACTIONS: dict[str, Callable[[Launched, ActionRequest], None]] = {
    "add": lambda cluster, order: cluster.add(order.node, order.resources),
    "kill": lambda cluster, order: cluster.faults.kill(order.node),
    "stop": lambda cluster, order: cluster.stop_node(order.node),
    "restart": lambda cluster, order: cluster.faults.restart(order.node),
    "pause": lambda cluster, order: cluster.faults.pause(order.node),
    "resume": lambda cluster, order: cluster.faults.resume(order.node),
    "slow": lambda cluster, order: cluster.faults.slow(order.node, _SLOW_S),
    "quick": lambda cluster, order: cluster.faults.slow(order.node, 0.0),
    "cut": lambda cluster, order: cluster.faults.cut(order.node, order.other),
    "cut_silently": lambda cluster, order: cluster.faults.cut(order.node, order.other, silent=True),
    "delay": lambda cluster, order: cluster.faults.delay(order.node, order.other, _SLOW_S),
    "drop": lambda cluster, order: cluster.faults.drop(order.node, order.other, _DROPPED),
    "heal": lambda cluster, order: cluster.faults.heal(order.node, order.other),
    "heal_all": lambda cluster, order: cluster.faults.heal(),
}
"""The actions of the view. Each of them calls a public method."""
