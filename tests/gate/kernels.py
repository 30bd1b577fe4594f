"""The kernels in which the gate runs programs."""

from __future__ import annotations

import json
import os
import queue
import shutil
import sys
import tempfile
from enum import Enum
from pathlib import Path
from typing import Any

from jupyter_client import KernelManager
from jupyter_client.kernelspec import KernelSpec

import tests.support.kernel_ports  # noqa: F401  # sets the ports of kernels
from tests.support.environments import ROOT

Output = dict[str, Any]

LIMIT_S = 120
"""Ends a cell that hangs, and none that is slow because the machine is busy."""
_PROBE = "__import__('importlib').import_module('tests.gate.probe')"
_FIRST_RUN = "%%mpreg_workflow --no-assign\n_first = abs(1)"


class Way(Enum):
    """How a kernel runs the cells of programs."""

    PLAIN = "plain"
    PRODUCT = "product"
    WHOLE = "whole"
    """With mpreg_lab, which splits no statement."""
    EAGER = "eager"
    """With mpreg_lab, whose cells in order give nodes all calls and loops that can leave, however brief they are."""


class KernelError(Exception):
    """The kernel has died or hangs."""


class _Manager(KernelManager):
    @property
    def kernel_spec(self) -> KernelSpec:
        # Not an installed kernel, which may belong to another Python.
        arguments = ["-m", "ipykernel_launcher", "-f", "{connection_file}", "--HistoryManager.enabled=False"]
        return KernelSpec(argv=[sys.executable, *arguments], language="python")


class Kernel:
    """A kernel that runs one program after the other, each in an empty folder. It starts when it is needed."""

    def __init__(self, way: Way, package: Path) -> None:
        self.way = way
        self.folder = Path()
        self._package = package
        self._home = Path(tempfile.mkdtemp(prefix="gate-")).resolve()
        self._manager: KernelManager | None = None

    def begin(self) -> None:
        """Prepare for a program."""
        if self._manager is not None and not self.ask("has_first_clusters"):
            self.stop()
        if self._manager is None:
            self.folder = self._home / "start"
            self.folder.mkdir(exist_ok=True)
            self._start()
            if self.way is not Way.PLAIN:
                # Otherwise, the first program of each kernel would show the start of the automatic cluster.
                self._must_run(_FIRST_RUN, silent=False)
            self.ask("remember_start")
        self.folder = Path(tempfile.mkdtemp(prefix="program-", dir=self._home))
        self.ask("begin", str(self.folder))

    def restart(self) -> None:
        """Go on in a new kernel, in the same folder. Call `stop` after that program."""
        if self.way is Way.PLAIN:
            self.ask("begin", str(self.folder))
            return
        self.stop()
        self._start()
        self.ask("remember_start")

    def stop(self) -> None:
        """End the kernel with its nodes. The next program gets a new one."""
        if self._manager is not None:
            self._client.stop_channels()
            self._manager.shutdown_kernel(now=True)
            self._manager = None

    def close(self) -> None:
        self.stop()
        shutil.rmtree(self._home, ignore_errors=True)

    def ask(self, function: str, *args: object) -> Any:
        """Call a function of `probe` in the kernel, and return its answer."""
        outputs = self._must_run(f"{_PROBE}.{function}(*{args!r})", silent=True)
        return json.loads("".join(output["text"] for output in outputs if output.get("name") == "stdout") or "null")

    def execute(self, code: str, *, silent: bool = False) -> list[Output]:
        """Run a cell, and return the outputs that a notebook would save."""
        request = self._client.execute(code, silent=silent, allow_stdin=False, stop_on_error=False)
        outputs: list[Output] = []
        while True:
            message = self._next_message()
            kind, content = message["msg_type"], message["content"]
            if message["parent_header"].get("msg_id") != request:
                continue
            if kind == "status" and content["execution_state"] == "idle":
                self._client.get_shell_msg(timeout=LIMIT_S)
                return outputs
            _apply(kind, content, outputs)

    def _next_message(self) -> dict[str, Any]:
        for _ in range(LIMIT_S):
            try:
                return self._client.get_iopub_msg(timeout=1)
            except queue.Empty:
                if not self._manager.is_alive():
                    raise KernelError("the kernel has died") from None
        raise KernelError(f"the cell has not ended in {LIMIT_S} s")

    def _must_run(self, code: str, *, silent: bool) -> list[Output]:
        outputs = self.execute(code, silent=silent)
        for output in outputs:
            if output["output_type"] == "error":
                raise KernelError(f"{code!r} has raised {output['ename']}: {output['evalue']}")
        return outputs

    def _start(self) -> None:
        self._manager = _Manager(connection_file=str(self._home / "connection.json"))
        with (self._home / "kernel.log").open("ab") as log:
            self._manager.start_kernel(cwd=str(self.folder), env=self._environment(), stdout=log, stderr=log)
        self._client = self._manager.client()
        self._client.start_channels()
        self._client.wait_for_ready(LIMIT_S)
        # Users do not set it, so nodes get a seed of their own.
        self._must_run("del __import__('os').environ['PYTHONHASHSEED']", silent=True)
        if self.way is Way.PLAIN:
            return
        self._must_run("%load_ext mpreg_lab", silent=False)
        location = str(self._package / "mpreg_lab" / "__init__.py")
        self._must_run(f"assert __import__('mpreg_lab').__file__ == {location!r}", silent=True)
        if self.way is Way.WHOLE:
            splitter = "__import__('importlib').import_module('mpreg_lab.stages.splitter')"
            self._must_run(f"{splitter}.IS_ENABLED = False", silent=True)
        if self.way is Way.EAGER:
            nodes = "__import__('importlib').import_module('tests.support.fast_nodes')"
            self._must_run(f"{nodes}.send_all_calls(); {nodes}.send_all_loops()", silent=True)

    def _environment(self) -> dict[str, str]:
        """That of a user, without the settings of other tests."""
        kept = {
            name: value for name, value in os.environ.items() if not name.startswith(("MPREG_", "DASK_", "PYTEST_"))
        }
        path = [str(self._package), str(ROOT), *filter(None, [kept.get("PYTHONPATH")])]
        return kept | {
            "PYTHONPATH": os.pathsep.join(path),
            "IPYTHONDIR": str(self._home / "ipython"),
            "MPREG_CACHE_HOME": str(self._home / "caches"),  # The folder of each program has its own store in it.
            "MPREG_LAB_STRICT_VIEWS": "1",
            # Sets of strings then have the same order in all kernels, and in the records. `_start` removes it.
            "PYTHONHASHSEED": "0",
        }


def _apply(kind: str, content: dict[str, Any], outputs: list[Output]) -> None:
    """Change the outputs of a cell as a front end does for a message."""
    display = content.get("transient", {}).get("display_id")
    if kind == "clear_output":
        outputs.clear()
    elif kind == "update_display_data":
        for output in outputs:
            if output.get("display_id") == display:
                output["data"] = content["data"]
    elif kind in ("display_data", "execute_result"):
        outputs.append(
            {"output_type": kind, "data": content["data"], "metadata": content["metadata"], "display_id": display}
        )
    elif kind in ("stream", "error"):
        outputs.append({"output_type": kind, **content})
