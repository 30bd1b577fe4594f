"""Modules only import modules of lower levels. The levels are described in docs/internals/architecture.md."""

from pathlib import Path

import pytest

from tests.architecture.imports import (
    CORE,
    CORE_EXCEPTIONS,
    NO_SINGLE_SAFEGUARDS,
    SAFEGUARDS,
    cycles,
    imports,
    is_safeguard_in_core,
    read_tree,
    tree_of,
    violations,
)

ROOT = Path(__file__).parents[2] / "mpreg_lab"


def test_every_import_of_the_package_keeps_the_rules():
    assert violations(read_tree(ROOT)) == []


def test_no_modules_import_each_other():
    assert cycles(read_tree(ROOT)) == []


@pytest.mark.parametrize(
    "back", ["from .a import x", "def f():\n    from .a import x", "if TYPE_CHECKING:\n    from .a import X"]
)
def test_a_cycle_is_found_wherever_the_import_stands(back: str):
    tree = tree_of({"a.py": "from . import b", "b.py": back, "c.py": "import mpreg_lab.a"})

    assert cycles(tree) == [("a", "b")]


def test_the_core_imports_a_single_safeguard_only_where_an_exception_says_why():
    tree = read_tree(ROOT)
    pairs = {(module.name, each.target) for module in tree.values() for each in imports(module, tree) if each.ours}

    assert {pair for pair in pairs if is_safeguard_in_core(*pair)} == CORE_EXCEPTIONS.keys()
    assert {*CORE, *SAFEGUARDS, *NO_SINGLE_SAFEGUARDS} <= tree.keys()


def test_the_package_is_found_at_all():
    assert {"errors", "workflow", "workflow.model", "view"} <= read_tree(ROOT).keys()


@pytest.mark.parametrize(
    ("path", "line", "problem"),
    [
        (
            "workflow/plan.py",
            "import mpreg_lab.protocol.codec",
            "workflow (level 1) must not import protocol (level 3)",
        ),
        (
            "node/entry/entry_run.py",
            "from mpreg_lab.client import aio",
            "node (level 5) must not import client (level 5)",
        ),
        (
            "node/entry/entry_run.py",
            "from mpreg_lab.client.aio import X",
            "node (level 5) must not import client (level 5)",
        ),
        ("node/router.py", "from ..client.aio import X", "node (level 5) must not import client (level 5)"),
        ("node/__init__.py", "from ..client.aio import X", "node (level 5) must not import client (level 5)"),
        (
            "engine/driver.py",
            "from mpreg_lab.transport import base",
            "engine (level 4) must not import transport (level 4)",
        ),
        ("client/sync.py", "from mpreg_lab import Client", "client (level 5) must not import __init__ (level 9)"),
        ("client/sync.py", "from mpreg_lab import cluster", "client (level 5) must not import cluster (level 6)"),
        (
            "client/sync.py",
            "def f():\n    import mpreg_lab.cluster",
            "client (level 5) must not import cluster (level 6)",
        ),
        (
            "client/sync.py",
            "import importlib\nimportlib.import_module('mpreg_lab.cluster.local')",
            "client (level 5) must not import cluster (level 6)",
        ),
        ("values/payload.py", "import mpreg_lab.protocol", "values (level 2) must not import protocol (level 3)"),
        ("node/cache/cache.py", "import mpreg_lab.node.execution.jobs", "node.cache must not import node.execution"),
        ("node/mpreg/peers.py", "import mpreg_lab.node.entry.sender", "node.mpreg must not import node.entry"),
        ("node/router.py", "import mpreg_lab.node.peers.roster", "node must not import node.peers"),
        ("node/entry/sender.py", "import mpreg_lab.node.node", "node.entry must not import node.node"),
        (
            "cluster/sending/update.py",
            "import mpreg_lab.cluster.local",
            "cluster.sending must not import cluster.local",
        ),
        (
            "workflow/scheduling/ready.py",
            "from mpreg_lab.workflow.steps.findings import Findings",
            "workflow.scheduling.ready must import no single safeguard, such as workflow.steps.findings",
        ),
        (
            "node/execution/batches.py",
            "from mpreg_lab.engine.calling.step_watch import StepWatch",
            "node.execution.batches must import no single safeguard, such as engine.calling.step_watch",
        ),
        (
            "client/session.py",
            "def f():\n    import mpreg_lab.engine.tracking.hooks",
            "client.session must import no single safeguard, such as engine.tracking.hooks",
        ),
        ("enhanced.py", "import mpreg_lab.errors", "enhanced has no level: say in LEVELS where it belongs"),
        (
            "examples/new.py",
            "from mpreg_lab.workflow.model import Step",
            "examples knows only __init__, examples; not workflow.model",
        ),
        (
            "notebook/widgets/run_view.py",
            "from mpreg_lab.client.sync import Client",
            "notebook.widgets knows only notebook.widgets, errors, browser, system, view, "
            "workflow.record, workflow.steps.text, "
            "workflow.model, types; not client.sync",
        ),
        ("client/aio.py", "import websockets", "websockets may be imported by transport.websocket; not by client.aio"),
        ("engine/driver.py", "import dask.array", "dask may be imported by cluster.dask_pool; not by engine.driver"),
        (
            "client/aio.py",
            "import tblib",
            "tblib may be imported by cluster.dask_pool.agent.host; not by client.aio",
        ),
        (
            "node/entry/entry_run.py",
            "from pickle import loads",
            "pickle may be imported by errors, protocol, values; not by node.entry.entry_run",
        ),
        ("node/entry/entry_run.py", "import shelve", "shelve may be imported by nobody; not by node.entry.entry_run"),
        (
            "client/sync.py",
            "import pandas as pd",
            "pandas may be imported by client.loop.apply, client.loop.table_parts, client.loop.table_results, "
            "cluster.pandas_apply, notebook, "
            "view; not by client.sync",
        ),
        ("cli.py", "from IPython import start_ipython", "IPython may be imported by notebook; not by cli"),
        ("cluster/local.py", "import pytest", "pytest may be imported by testing; not by cluster.local"),
        (
            "notebook/display/run_display.py",
            "import nest_asyncio2",
            "nest_asyncio2 may be imported by notebook.kernel.waiting; not by notebook.display.run_display",
        ),
        (
            "client/sync.py",
            "if TYPE_CHECKING:\n    from mpreg_lab.cluster.local import LocalCluster",
            "client (level 5) must not import cluster (level 6)",
        ),
        ("client/runs/run.py", "import mpreg_lab.client.session", "client.runs must not import client.session"),
        (
            "workflow/model.py",
            "import mpreg_lab.cells.workflows.syntax",
            "workflow (level 1) must not import cells (level 3)",
        ),
        ("workflow/steps/text.py", "import mpreg_lab.workflow.model", "workflow.steps must not import workflow.model"),
        ("errors.py", "import msgspec", "msgspec may be imported from level 1 up; not by errors"),
        ("client/aio.py", "import pydantic", "pydantic is no library of ours: say in LIBRARIES who may import it"),
        ("workflow/scheduler.py", "import asyncio", "workflow.scheduler is pure and must not import asyncio"),
        ("workflow/scheduler.py", "from time import monotonic", "workflow.scheduler is pure and must not import time"),
        ("protocol/codec.py", "import concurrent.futures", "protocol.codec is pure and must not import concurrent"),
        ("node/router.py", "import threading", "node.router is pure and must not import threading"),
        ("view/charts.py", "import socket", "view.charts is pure and must not import socket"),
        ("cluster/local.py", "from websockets import _x", "websockets._x is private to its package"),
        (
            "node/execution/executor.py",
            "import threading",
            "node.execution.executor must use mpreg_lab.runtime instead of threading",
        ),
        ("client/run.py", "from time import sleep", "client.run must use mpreg_lab.runtime instead of time"),
        (
            "node/peers/roster.py",
            "from mpreg_lab import runtime",
            "node.peers.roster is pure, but imports runtime -> threading",
        ),
    ],
)
def test_a_wrong_import_is_found_with_file_and_line(path: str, line: str, problem: str):
    number = 3 + line.count("\n")

    found = violations(tree_of({"runtime.py": "import threading", path: f'"""A module."""\n\n{line}\n'}))

    assert f"mpreg_lab/{path}:{number}: {problem}" in found


@pytest.mark.parametrize(
    ("path", "line"),
    [
        ("support/loop_thread.py", "from mpreg_lab.errors import WrongThreadError"),
        ("client/sync.py", "from mpreg_lab import errors, types"),
        ("client/sync.py", "from mpreg_lab.workflow.model import Ref\nfrom .aio import AsyncClient"),
        ("transport/websocket.py", "import websockets.asyncio.client\nfrom mpreg_lab import runtime"),
        ("values/packing/code_pickling.py", "import pickle\nimport cloudpickle"),
        ("cluster/dask_pool/pool.py", "from distributed import Client"),
        (
            "notebook/magics/dispatch.py",
            "from IPython.core.magic import Magics\nfrom mpreg_lab.cluster.local import LocalCluster",
        ),
        ("view/tables.py", "import pandas\nfrom mpreg_lab.workflow.record import RunRecord"),
        ("testing/plugin.py", "import pytest"),
        ("node/execution/batches.py", "from mpreg_lab.engine.calling.watches import Watches"),
        ("client/loop/mapping.py", "from .shared_files import SharedFiles"),
        ("examples/other.py", "from mpreg_lab import Ref, Step"),
        ("cli.py", "from mpreg_lab.examples import data_pipeline\nfrom mpreg_lab import Client\nimport time"),
        ("__main__.py", "from mpreg_lab.cli import main"),
        (
            "view/layout.py",
            "from ._layering import layered\nfrom mpreg_lab.view._order import x",
        ),
        ("workflow/plan.py", "from .model import _resources"),
        ("node/peers/roster.py", "import random"),
        ("notebook/kernel/waiting.py", "import threading"),
        ("client/run.py", "if TYPE_CHECKING:\n    from pandas import DataFrame"),
        ("workflow/plan.py", "from __future__ import annotations"),
    ],
)
def test_a_right_import_is_left_alone(path: str, line: str):
    tree = tree_of({"workflow/__init__.py": "", "workflow/model.py": "", "view/__init__.py": "", path: line})

    assert violations(tree) == []


def test_a_private_name_stays_in_its_package():
    tree = tree_of(
        {
            "workflow/__init__.py": "",
            "workflow/model.py": "",
            "client/aio.py": "from mpreg_lab.workflow.model import Ref, _resources",
            "client/sync.py": "from mpreg_lab.workflow import _order",
        }
    )

    assert violations(tree) == [
        "mpreg_lab/client/aio.py:1: workflow.model._resources is private to its package",
        "mpreg_lab/client/sync.py:1: workflow._order is private to its package",
    ]


def test_a_pure_module_must_not_import_a_clock_indirectly():
    tree = tree_of(
        {
            "support/loop_thread.py": "import asyncio",
            "types.py": "import mpreg_lab.support.loop_thread",
            "workflow/scheduler.py": "\nfrom mpreg_lab.types import StepName",
        }
    )

    assert (
        "mpreg_lab/workflow/scheduler.py:2: workflow.scheduler is pure, but imports "
        "types -> support.loop_thread -> asyncio" in violations(tree)
    )
