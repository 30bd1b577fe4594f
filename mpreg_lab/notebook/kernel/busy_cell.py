"""Lets a view receive its clicks while a line of the cell keeps the kernel's main thread busy.

By default, JupyterLab sends the messages of widgets to the main shell, which reads none until the line ends or waits
for a run (see `waiting`). Since version 7, ipykernel has a thread that distributes the messages of the shell channel.
The view gets its own messages there. The kernel still delivers them later, because the page expects its reply.

This requires private parts of ipykernel and pyzmq. Without them, clicks wait. Tested with ipykernel 7.4.
"""

from __future__ import annotations

import contextvars
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from mpreg_lab.values.inspection.libraries import imported

from .controls import peek


@contextmanager
def early_messages(comm_id: str, receive: Callable[[Any], object]) -> Iterator[None]:
    """Pass the content of each custom message for a widget to `receive`, on another thread and before the kernel."""
    base = imported("ipykernel.kernelbase")
    kernel: Any = base.Kernel.instance() if base is not None and base.Kernel.initialized() else None
    stream: Any = getattr(kernel, "shell_stream", None)
    usual = getattr(stream, "_recv_callback", None)
    if usual is None or getattr(kernel, "shell_channel_thread", None) is None:
        yield
        return
    context = contextvars.copy_context()  # It identifies the cell for the kernel.

    def look(frames: Any) -> Any:
        _, message = peek(kernel.session, frames)
        match message:
            case {"comm_id": found, "data": {"method": "custom", "content": content}} if found == comm_id:
                with suppress(Exception):  # The kernel must get the message in any case.
                    context.copy().run(receive, content)
        return usual(frames)

    stream._recv_callback = look  # Only the thread of the stream may call `on_recv`.
    try:
        yield
    finally:
        stream._recv_callback = usual
