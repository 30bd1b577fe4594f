"""The Jupyter integration. `import mpreg_lab` installs NotebookFrontend, which loads the rest on first use."""

from __future__ import annotations

import sys
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from mpreg_lab.errors import require
from mpreg_lab.support.frames import importing_much

from .kernel.shell import notebook_shell

if TYPE_CHECKING:
    import threading
    from collections.abc import Callable, Mapping
    from pdb import Pdb

    from mpreg_lab.client.calls.open_run import OpenRun
    from mpreg_lab.client.calls.progress import Progress
    from mpreg_lab.client.frontend import Waitable, Watchable
    from mpreg_lab.client.history import OtherRun
    from mpreg_lab.client.runs.run import Run
    from mpreg_lab.client.sync import Client
    from mpreg_lab.cluster.faults import Action, Faults
    from mpreg_lab.load.each import Turns
    from mpreg_lab.load.generator import LoadTest
    from mpreg_lab.load.plan import LoadPlan
    from mpreg_lab.load.result import LoadResult

    from .clusters import AnyCluster
    from .display.cluster_display import ClusterDisplay
    from .magics.load_work import CellWork


class NotebookFrontend:
    """Implements `client.frontend.Frontend`, which describes the methods. Each part is loaded when it is first used."""

    def wait(self, run: Waitable, ended: threading.Event, timeout_s: float | None) -> bool:
        from .kernel.waiting import wait

        return wait(run, ended, timeout_s)

    def has_widgets(self) -> bool:
        if notebook_shell() is None or find_spec("anywidget") is None:
            return False
        from . import settings

        return bool(settings.current.view == "live")

    def show_progress(self, progress: Progress, *, is_shared: bool = True) -> None:
        with importing_much():
            from .display.progress_display import show_own_line, show_progress

        if not is_shared:
            show_own_line(progress)
        elif (shell := notebook_shell()) is not None:
            show_progress(progress, shell)

    def show_live(self, run: Run) -> Callable[[], object]:
        if notebook_shell() is None:
            return lambda: None
        from .display.run_display import show_live

        return show_live(run)

    def run_of_cell(self, client: Client, name: str) -> OpenRun | None:
        shell = notebook_shell()
        if shell is None:
            return None
        from .display.run_display import run_of_cell

        return run_of_cell(client, name, shell)

    def follow(self, run: OtherRun) -> bool:
        if notebook_shell() is None:
            return False
        from .display.run_display import follow

        return follow(run)

    def show_run(self, run: Run) -> bool:
        if notebook_shell() is None:
            return False
        from .display.run_display import show_in_place_of_note, show_running

        if run.done:
            return show_in_place_of_note(run)
        show_running(run)
        return True

    def output_of_run(self, run: Run, bundle: dict[str, str]) -> dict[str, str]:
        if f"{__name__}.display.run_display" not in sys.modules:  # There are no live views, and perhaps no IPython.
            return bundle
        from .display.run_display import copy_for_view

        return copy_for_view(run, bundle)

    def show_load(self, test: LoadTest) -> Callable[[LoadResult], object]:
        with importing_much():
            from .display.load_display import LoadDisplay

        return LoadDisplay(test).finish

    def has_shown_load(self, result: LoadResult) -> bool:
        if not self.has_widgets():
            return False
        from .display.load_display import is_in_cell

        return is_in_cell(result)

    def load_work(
        self, cluster: AnyCluster, text: str, names: Mapping[str, object], turns: Turns, plan: LoadPlan
    ) -> CellWork:
        require("notebook", "IPython", what="the text of a cell")
        with importing_much():
            from .magics.load_work import work_of_text

        return work_of_text(cluster, text, names, turns, plan)

    def read_faults(self, faults: Faults, text: str) -> list[tuple[float, Action]]:
        from .magics.fault_words import timed_faults

        return timed_faults(faults, text)

    def run_view(self, run: Run) -> object:
        from .display.run_display import RunDisplay

        live = RunDisplay(run)
        return run._bundle()["text/plain"] if live.guard.has_failed else live.view

    def cluster_view(self, cluster: Watchable) -> ClusterDisplay:
        from .display.cluster_display import ClusterDisplay

        return ClusterDisplay(cluster)

    def cluster_named(self, name: str, variables: dict[str, Any]) -> Any:
        from .clusters import Notebook

        return Notebook(variables).cluster(name)

    def debugger(self) -> Pdb:
        import pdb

        from IPython.core.getipython import get_ipython

        shell = get_ipython()
        return pdb.Pdb() if shell is None else shell.debugger_cls()
