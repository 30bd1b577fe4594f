"""The widget that shows the live view of a cluster and forwards requested actions."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any

import msgspec
import traitlets

from mpreg_lab.types import NodeName
from mpreg_lab.view.cluster import NODE_PALETTE, ActionProgress, ActionRequest, StepRow, cluster_load, cluster_scene
from mpreg_lab.view.cluster_status import ClusterStatus
from mpreg_lab.view.formats.style import view_css

from . import View, script, source


class ClusterView(View):
    """Shows the nodes and links of a cluster, with their available actions.

    Python sets the traits and JavaScript draws them. JavaScript only uses custom messages to communicate with Python. A
    trait is only sent if it has changed, so starting a step does not send all functions again.
    """

    _esm = script("cluster_view.js")
    # The style sheet of the run view, followed by the additions for the cluster view.
    _css = (
        re.sub(r"\.mpreg-run(?![\w-])", ".mpreg-cluster", source("run_view.css"))
        + source("cluster_view.css")
        + view_css(".mpreg-cluster", NODE_PALETTE)
    )

    scene = traitlets.Dict().tag(sync=True)
    """A ClusterScene."""
    load = traitlets.Dict().tag(sync=True)
    """A ClusterLoad."""
    notice = traitlets.Dict().tag(sync=True)
    """An ActionProgress: the progress of the last requested action."""
    opened_run = traitlets.Unicode().tag(sync=True)
    """The id of the widget of the run that is shown below the nodes. Empty: there is none."""

    def __init__(self) -> None:
        self._on_order: Callable[[ActionRequest], object] = lambda order: None
        self._at_rest: ClusterStatus | None = None
        self._close_run: Callable[[], object] | None = None
        super().__init__()

    def update(self, status: ClusterStatus, rows: Mapping[NodeName, list[StepRow]] = MappingProxyType({})) -> None:
        """Show the current status and steps. Can be called from any thread, but not concurrently."""
        at_rest = status.at_rest()
        with self.hold_sync():
            if at_rest != self._at_rest:
                self._at_rest = at_rest
                self.scene = msgspec.to_builtins(cluster_scene(status))
            self.load = msgspec.to_builtins(cluster_load(status, rows))

    def show_run(self, view: View | None = None, close: Callable[[], object] | None = None) -> None:
        """Show the view of a run, or none, and close the previous one."""
        close_previous, self._close_run = self._close_run, close
        self.opened_run = "" if view is None else view.model_id
        if close_previous is not None:
            close_previous()

    def tell(self, notice: ActionProgress) -> None:
        """Show the progress of an action. Can be called from any thread, but not concurrently."""
        self.notice = msgspec.to_builtins(notice)

    def on_order(self, callback: Callable[[ActionRequest], object]) -> None:
        """Set the function that is called with requested actions, on the thread that handles widget messages."""
        self._on_order = callback

    def on_close(self, callback: Callable[[], object]) -> None:
        """Set the function that is called when the view is closed."""
        self.observe(lambda change: callback() if change["new"] is None else None, "comm")

    def release(self) -> object:
        self.show_run()
        self.close()
        return self

    def _handle(self, _widget: object, content: Any, _buffers: object) -> None:
        try:
            order = msgspec.convert(content, ActionRequest)
        except msgspec.ValidationError:
            return  # Our pages never send such a message, and no reply is expected.
        self._on_order(order)

    def __repr__(self) -> str:
        return f"ClusterView({self.scene.get('headline', 'no status yet')})"
