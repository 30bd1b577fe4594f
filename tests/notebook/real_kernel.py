"""A real Jupyter kernel in a separate process."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from jupyter_client.blocking.client import BlockingKernelClient
from jupyter_client.manager import start_new_kernel

__all__ = ["WAIT_S", "real_kernel", "run_cell"]

WAIT_S = 30


@contextmanager
def real_kernel(setup: str) -> Iterator[BlockingKernelClient]:
    """Start a kernel and run this cell in it. The kernel is shut down at the end of the `with` block."""
    manager, client = start_new_kernel(kernel_name="python3")
    # A kernel begins to drop queued cells after its reply to a failed one, so it could drop the next cell of a test.
    client.execute = partial(client.execute, stop_on_error=False)
    client.execute_interactive = partial(client.execute_interactive, stop_on_error=False)
    try:
        run_cell(client, setup)
        yield client
    finally:
        client.stop_channels()
        manager.shutdown_kernel(now=True)
        manager.cleanup_resources()
        client.context.destroy()


def run_cell(kernel: BlockingKernelClient, code: str) -> None:
    """Run a cell that must not fail. Its output can be read from the kernel afterwards."""
    reply = kernel.execute(textwrap.dedent(code), reply=True, timeout=WAIT_S)
    assert reply["content"]["status"] == "ok", reply["content"]
