"""Run workflows of remote functions on a cluster of MPREG nodes, from a notebook or a program.

Each public name is imported on first use, so importing the package takes only a few milliseconds.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from mpreg_lab.system import IN_BROWSER as _IN_BROWSER

if _IN_BROWSER:
    from mpreg_lab import browser

    browser.install()  # before other modules import threads

from mpreg_lab.client.frontend import Frontend, install_frontend
from mpreg_lab.support.patches import after_import

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

    from mpreg_lab.client.aio import AsyncClient
    from mpreg_lab.client.cache.cache_check import CacheCheck
    from mpreg_lab.client.cache.prediction import Prediction
    from mpreg_lab.client.calls.futures import CallFuture
    from mpreg_lab.client.calls.open_run import OpenRun
    from mpreg_lab.client.loop.mapping import MapResults
    from mpreg_lab.client.options import CallOptions
    from mpreg_lab.client.runs.failed_items import debug, results_so_far
    from mpreg_lab.client.runs.run import Run
    from mpreg_lab.client.sync import Client
    from mpreg_lab.cluster.dask import DaskCluster
    from mpreg_lab.cluster.local import LocalCluster, find_cluster, running_clusters
    from mpreg_lab.cluster.parallel_map import apply, options, parallel_map
    from mpreg_lab.engine.inline import InlineEngine
    from mpreg_lab.engine.per_node import per_node, per_thread
    from mpreg_lab.errors import (
        MpregError,
        NoStepError,
        NotationError,
        RoutingError,
        RunCancelledError,
        RunFailedError,
        WorkflowError,
    )
    from mpreg_lab.load.result import LoadResult
    from mpreg_lab.load.running import load_test, load_test_async
    from mpreg_lab.protocol.mpreg import RPCCommand
    from mpreg_lab.stages.parsing import parse_workflow
    from mpreg_lab.step_context import CurrentStep, current_step
    from mpreg_lab.store import Store
    from mpreg_lab.transport.tls import Tls
    from mpreg_lab.values.copies.class_rules import register_class
    from mpreg_lab.workflow.model import Group, Ref, Step, Workflow
    from mpreg_lab.workflow.plan import levels, validate
    from mpreg_lab.workflow.record import RunRecord, RunStatus, StepStatus

__all__ = [
    "AsyncClient",
    "CacheCheck",
    "CallFuture",
    "CallOptions",
    "Client",
    "CurrentStep",
    "DaskCluster",
    "Group",
    "InlineEngine",
    "LoadResult",
    "LocalCluster",
    "MapResults",
    "MpregError",
    "NoStepError",
    "NotationError",
    "OpenRun",
    "Prediction",
    "RPCCommand",
    "Ref",
    "RoutingError",
    "Run",
    "RunCancelledError",
    "RunFailedError",
    "RunRecord",
    "RunStatus",
    "Step",
    "StepStatus",
    "Store",
    "Tls",
    "Workflow",
    "WorkflowError",
    "apply",
    "current_step",
    "debug",
    "find_cluster",
    "levels",
    "load_ipython_extension",
    "load_test",
    "load_test_async",
    "options",
    "parallel_map",
    "parse_workflow",
    "per_node",
    "per_thread",
    "register_class",
    "results_so_far",
    "running_clusters",
    "unload_ipython_extension",
    "validate",
]

__version__ = "2.0.0"

_MODULES = {
    "client.aio": ("AsyncClient",),
    "client.runs.failed_items": ("debug", "results_so_far"),
    "client.calls.futures": ("CallFuture",),
    "client.loop.mapping": ("MapResults",),
    "client.calls.open_run": ("OpenRun",),
    "client.options": ("CallOptions",),
    "client.cache.cache_check": ("CacheCheck",),
    "client.cache.prediction": ("Prediction",),
    "client.runs.run": ("Run",),
    "client.sync": ("Client",),
    "cluster.parallel_map": ("apply", "options", "parallel_map"),
    "cluster.dask": ("DaskCluster",),
    "cluster.local": ("LocalCluster", "find_cluster", "running_clusters"),
    "engine.inline": ("InlineEngine",),
    "engine.per_node": ("per_node", "per_thread"),
    "load.result": ("LoadResult",),
    "load.running": ("load_test", "load_test_async"),
    "protocol.mpreg": ("RPCCommand",),
    "step_context": ("CurrentStep", "current_step"),
    "store": ("Store",),
    "transport.tls": ("Tls",),
    "values.copies.class_rules": ("register_class",),
    "workflow.model": ("Group", "Ref", "Step", "Workflow"),
    "stages.parsing": ("parse_workflow",),
    "workflow.plan": ("levels", "validate"),
    "workflow.record": ("RunRecord", "RunStatus", "StepStatus"),
}
"""The modules that define the public names. The others are exceptions."""


def load_ipython_extension(shell: InteractiveShell) -> None:
    """Add the magics `%%mpreg_parallel`, `%%mpreg_workflow`, `%%mpreg_functions`, `%%mpreg_load` and `%mpreg`."""
    from mpreg_lab.errors import require

    libraries = ("anywidget", "ipykernel", "ipywidgets", "nest_asyncio2")
    require("notebook", *libraries, what="%load_ext mpreg_lab")
    from mpreg_lab.notebook.extension import load

    load(shell)


def unload_ipython_extension(shell: InteractiveShell) -> None:
    """Remove the magic commands, for `%unload_ext mpreg_lab`. Clusters keep running."""
    from mpreg_lab.notebook.extension import unload

    unload(shell)


def __getattr__(name: str) -> Any:
    if name not in __all__ and not _is_error(name):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    home = next((module for module, names in _MODULES.items() if name in names), "errors")
    value = globals()[name] = getattr(import_module(f"{__name__}.{home}"), name)
    return value


def _is_error(name: str) -> bool:
    """Whether it names an exception in `errors`. All can be imported from here; `__all__` has the common ones."""
    found = getattr(import_module(f"{__name__}.errors"), name, None) if name.endswith("Error") else None
    return isinstance(found, type) and issubclass(found, Exception)


def __dir__() -> list[str]:
    return [*__all__, "__version__"]


def _load_frontend() -> Frontend:
    from mpreg_lab.notebook import NotebookFrontend

    return NotebookFrontend()


install_frontend(_load_frontend)


def _register_backend(joblib: Any) -> None:
    def backend(**options: Any) -> Any:
        from mpreg_lab.cluster.joblib_backend import MpregBackend

        return MpregBackend(**options)

    joblib.register_parallel_backend("mpreg", backend)


# joblib only uses backends that have been registered, and cannot find those of other packages. This package
# does not import joblib for that, because most users do not need it.
after_import("joblib.parallel", _register_backend)
