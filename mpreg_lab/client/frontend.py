"""The interface to the Jupyter integration: live views, and a kernel that stays responsive while a cell waits.

This package cannot import `notebook`, which is on a higher level. `mpreg_lab/__init__.py` therefore installs a function
here that loads it on first use.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from pdb import Pdb

    from mpreg_lab import runtime
    from mpreg_lab.view.cluster_status import ClusterStatus


class Watchable(Protocol):
    """A cluster whose status can be shown: a LocalCluster, or a Client."""

    def status(self) -> ClusterStatus:
        """The status now."""

    def watch(self, listener: Callable[[ClusterStatus], object]) -> Callable[[], None]:
        """Call a function whenever the status changes. Returns a function that removes the listener."""


class Waitable(Protocol):
    """A run or a call that a cell can wait for."""

    def on_end(self, callback: Callable[[], object]) -> None:
        """Call a function when it has ended, immediately if this is already the case. The function must not block."""

    def cancel(self) -> object:
        """Cancel it."""


class Frontend(Protocol):
    """The package `notebook`, as runs and clusters use it. Their types are not named, as they depend on this module."""

    def wait(self, run: Waitable, ended: runtime.Event, timeout_s: float | None) -> bool:
        """Wait for a run or call while the kernel handles widgets and other tasks. Returns whether it has ended."""

    def has_widgets(self) -> bool:
        """Return whether this program is the kernel of a notebook that shows live views."""

    def show_progress(self, progress: Any, *, is_shared: bool = True) -> None:
        """Show the progress of a wait in the current cell, until its calls have ended. Waits share one line."""

    def show_live(self, run: Any) -> Callable[[], object]:
        """Display the live view of a run in the current cell. Return a function that displays its final state.

        Outside of a notebook, both do nothing.
        """

    def run_of_cell(self, client: Any, name: str) -> Any:
        """Return the run that collects calls of the current cell, and is shown if they take longer than a moment.

        Outside of a notebook, return None.
        """

    def follow(self, run: Any) -> bool:
        """Show a run of another program until it ends. Returns False outside of a notebook."""

    def show_run(self, run: Any) -> bool:
        """Show a run and update that output when it ends. Returns False if it needs an ordinary output."""

    def output_of_run(self, run: Any, bundle: dict[str, str]) -> dict[str, str]:
        """Return the data of that ordinary output, which a live view of the run in the same cell hides."""

    def show_load(self, test: Any) -> Callable[[Any], object]:
        """Display the live view of a load test. Return a function that displays its result. Needs `has_widgets`."""

    def has_shown_load(self, result: Any) -> bool:
        """Return whether the current cell has the view of this result of a load test."""

    def load_work(self, cluster: Any, text: str, names: Mapping[str, object], turns: Any, plan: Any) -> Any:
        """Return the work of a load test for the text of a cell."""

    def read_faults(self, faults: Any, text: str) -> list[Any]:
        """Return the faults in a text such as "at 1 kill b", each with its seconds."""

    def run_view(self, run: Any) -> object:
        """The widget of the live view of a run."""

    def cluster_view(self, cluster: Watchable) -> Any:
        """An object that a cell displays as the live view of the cluster, and a terminal as text."""

    def cluster_named(self, name: str, variables: dict[str, Any]) -> Any:
        """Return the cluster that a variable of the notebook holds, or the one with this name."""

    def debugger(self) -> Pdb:
        """A new debugger: that of IPython in a notebook, otherwise pdb."""


_load: Callable[[], Frontend]


def install_frontend(load: Callable[[], Frontend]) -> None:
    """Set the function that loads the frontend; it is called on first use."""
    global _load
    _load = load


def frontend() -> Frontend:
    """Return the installed frontend."""
    return _load()
