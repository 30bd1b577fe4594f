"""The kernel of a job. nbclient executes the cells, and this module passes on what the kernel says meanwhile."""

from __future__ import annotations

import logging
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import msgspec
from jupyter_client.kernelspec import KernelSpecManager, NoSuchKernel
from jupyter_client.manager import AsyncKernelManager
from nbclient import NotebookClient
from nbformat import NotebookNode

from mpreg_lab import terminal
from mpreg_lab.system import permissions
from mpreg_lab.system.process_groups import TiedGroup, has_socket_files

from .errors import InvalidJobError
from .graphs import MESSAGE_TYPE, News
from .log import JobLog

_START_S = 300
"""A kernel can take minutes to start from a network drive."""
_OUTPUT_S = 300
"""How long the outputs of a cell may lag behind its end. nbclient would drop them after four seconds."""
_LAST_LINES = 20
_REPORTER = "__import__('importlib').import_module('mpreg_lab.notebook.job_reporter')"


def kernel_name(notebook: NotebookNode, name: str, wanted: str | None) -> str:
    """Return the kernel for a notebook.

    Args:
        name: What the user has called the notebook.
        wanted: The kernel that the user has asked for. None: that of the notebook.

    Raises:
        InvalidJobError: If it is not installed, or the notebook is not written in Python.
    """
    own = notebook.metadata.get("kernelspec", {})
    language = str(own.get("language") or notebook.metadata.get("language_info", {}).get("name") or "python")
    chosen = wanted or str(own.get("name") or "python3")
    kernels = KernelSpecManager(log=logging.getLogger(__name__))
    try:
        if wanted or _is_python(language):
            language = kernels.get_kernel_spec(chosen).language or "python"
    except NoSuchKernel:
        installed = ", ".join(sorted(kernels.find_kernel_specs())) or "none"
        raise InvalidJobError(
            f"cannot run {name}: the kernel {chosen!r} is not installed. Choose one with --kernel. "
            f"Installed: {installed}"
        ) from None
    except Exception as error:  # Its file can have anything.
        raise InvalidJobError(f"cannot run {name}: the file kernel.json of {chosen!r} is damaged: {error}") from error
    if not _is_python(language):
        raise InvalidJobError(f"cannot run {name}: its language is {language}, and jobs are Python notebooks")
    return chosen


def _is_python(language: str) -> bool:
    return "python" in language.lower()


class Kernel(NotebookClient):
    """Executes the cells of a notebook.

    `async_execute` is not used, because it shuts the kernel down at a signal, before the cell can cancel its run.

    Attributes:
        last_reply: The content of the kernel's reply to the last cell.
    """

    def __init__(self, notebook: NotebookNode, name: str, log: JobLog, take_news: Callable[[News], None]) -> None:
        silent = logging.getLogger(__name__)
        silent.disabled = True  # The log of the job has each error in its own words.
        self.manager = AsyncKernelManager(kernel_name=name, log=silent)
        super().__init__(notebook, self.manager, startup_timeout=_START_S, iopub_timeout=_OUTPUT_S, log=silent)
        self.on_cell_executed = self._note_reply
        self.last_reply: dict[str, Any] = {}
        self.has_new_output = False
        self._job_log = log
        self._take_news = take_news
        self._cleanup = ExitStack()
        self._process: subprocess.Popen[bytes] | None = None
        self._own_output: Path | None = None

    async def start(self, notebook: Path, variables: Mapping[str, str], own_output: Path) -> None:
        """Start it in the folder of the notebook, as JupyterLab does. `stop` must follow in any case.

        Args:
            variables: Further environment variables for it.
            own_output: The file for what the process writes outside of cells.
        """
        folder = Path(tempfile.mkdtemp(prefix="mpreg-job-"))
        self._cleanup.callback(shutil.rmtree, folder, ignore_errors=True)
        group = self._cleanup.enter_context(closing(TiedGroup(folder)))
        self.manager.connection_file = str(folder / "kernel.json")
        if has_socket_files(folder):
            # Other users could read the outputs from a port, and other programs can take a port before the kernel does.
            self.manager.transport, self.manager.ip = "ipc", str(folder / "s")
        environment = {**os.environ, "JPY_SESSION_NAME": str(notebook), **variables}
        self._own_output = own_output
        with permissions.create_file(own_output) as output:
            await self.async_start_new_kernel(
                cwd=str(notebook.parent), env=environment, stdout=output, stderr=output, **group.options
            )
        self._process = getattr(self.manager.provisioner, "process", None)
        if self._process is not None:
            group.adopt(self._process.pid)
        await self.async_start_new_kernel_client()

    @property
    def exit_code(self) -> int | None:
        """The exit code of its process. None: it has not ended."""
        return None if self._process is None else self._process.poll()

    def last_words(self) -> str:
        """Return the end of what the process has written outside of cells."""
        with suppress(OSError):
            if self._own_output is not None:
                return "\n".join(self._own_output.read_text("utf-8", "replace").splitlines()[-_LAST_LINES:])
        return ""

    async def ask_reporter(self, call: str) -> dict[str, Any]:
        """Call a function of `notebook.job_reporter` outside of any cell. Return the content of the reply."""
        assert self.kc is not None
        while True:
            reply = await self.kc.execute_interactive(  # type: ignore[attr-defined]
                f"{_REPORTER}.{call}", silent=True, allow_stdin=False, stop_on_error=False, output_hook=self._take_aside
            )
            content: dict[str, Any] = reply["content"]
            if content["status"] != "aborted":  # After an error, the kernel refuses requests for a moment.
                return content

    def _take_aside(self, message: dict[str, Any]) -> None:
        if message["msg_type"] in (MESSAGE_TYPE, "update_display_data", "comm_msg"):
            self.process_message(message, NotebookNode(outputs=[]), -1)

    def process_message(self, msg: dict[str, Any], cell: NotebookNode, cell_index: int) -> NotebookNode | None:
        content = msg["content"]
        if msg["msg_type"] == MESSAGE_TYPE:
            with suppress(msgspec.ValidationError):  # The kernel can have another version of this package.
                self._take_news(msgspec.convert(content, News))
            return None
        if msg["msg_type"] == "stream":
            self._job_log.printed(content["name"], content["text"])
        elif msg["msg_type"] == "display_data" and terminal.is_warning(content["data"]):
            self._job_log.printed("warnings", f"{content['data'].get('text/plain', '')}\n")
        self.has_new_output |= not msg["msg_type"].startswith("comm")
        output = super().process_message(msg, cell, cell_index)
        match cell.outputs[-2:]:
            case [{"name": earlier}, {"name": later}] if output is cell.outputs[-1] and earlier == later:
                cell.outputs[-2].text += cell.outputs.pop().text  # As JupyterLab saves prints.
        return output

    def _note_reply(self, execute_reply: dict[str, Any], **_: object) -> None:
        self.last_reply = execute_reply["content"]

    async def stop(self, *, at_once: bool) -> None:
        """End the kernel, and all processes that it has started."""
        with self._cleanup:
            if self.km is not None and self.manager.has_kernel:  # nbclient has cleaned up after a failed start.
                await self.manager.shutdown_kernel(now=at_once)
            if self.kc is not None:
                self.kc.stop_channels()
