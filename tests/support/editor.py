"""A front end that treats a real kernel as VS Code does.

Cells have ids, deletions are not reported, and an interrupt reaches every descendant.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import psutil
from jupyter_client.manager import start_new_kernel

__all__ = ["Editor", "editor_with_kernel"]

Message = dict[str, Any]
WAIT_S = 90


class Editor:
    """Runs cells.

    Attributes:
        messages: All that the kernel has published and this has read.
    """

    def __init__(self, manager: Any, client: Any) -> None:
        self._client = client
        self._kernel = psutil.Process(manager.provisioner.pid)
        self.messages: list[Message] = []

    def start(self, code: str, **metadata: object) -> str:
        """Send a new cell, and return the id of the request."""
        content = {"code": code.strip(), "silent": False, "store_history": True, "allow_stdin": True}
        return self.send("execute_request", content, {"cellId": f"editor-cell:{len(self.messages)}"} | metadata)

    def send(self, kind: str, content: dict[str, Any], metadata: dict[str, Any] | None = None) -> str:
        """Send any request, and return its id."""
        request = self._client.session.msg(kind, content, metadata=metadata)
        self._client.shell_channel.send(request)
        return request["header"]["msg_id"]

    def finish(self, request: str) -> list[Message]:
        """Wait for the end of a request, and return its messages."""
        own: list[Message] = []
        while not own or own[-1]["content"].get("execution_state") != "idle":
            self.messages.append(self._client.iopub_channel.get_msg(timeout=WAIT_S))
            if self.messages[-1]["parent_header"].get("msg_id") == request:
                own.append(self.messages[-1])
        return own

    def run(self, code: str, **metadata: object) -> str:
        """Run a cell that must not fail, and return what it prints."""
        contents = [message["content"] for message in self.finish(self.start(code, **metadata))]
        errors = [f"{each['ename']}: {each['evalue']}" for each in contents if "ename" in each]
        assert not errors, errors
        return "".join(each.get("text", "") for each in contents)

    def read(self) -> None:
        """Take the messages that have arrived."""
        while self._client.iopub_channel.msg_ready():
            self.messages.append(self._client.iopub_channel.get_msg())

    def descendants(self) -> list[psutil.Process]:
        """Return the processes below the kernel that have not ended."""
        found = []
        for process in self._kernel.children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                found += [process] if process.status() != psutil.STATUS_ZOMBIE else []
        return found

    def interrupt(self) -> None:
        """Signal the descendants of the kernel, and then the kernel."""
        for process in (*self.descendants(), self._kernel):
            with suppress(psutil.NoSuchProcess):
                process.send_signal(signal.SIGINT)


@contextmanager
def editor_with_kernel() -> Iterator[Editor]:
    """Start a kernel with progress lines and a template, as users have it. It ends with the `with` block."""
    variables = {name: value for name, value in os.environ.items() if name not in ("MPREG_PROGRESS", "MPREG_PREPARE")}
    manager, client = start_new_kernel(kernel_name="python3", env=variables)
    try:
        yield Editor(manager, client)
    finally:
        client.stop_channels()
        manager.shutdown_kernel(now=True)
        client.context.destroy()
