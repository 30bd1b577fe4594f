"""The end of an executor, as `concurrent.futures` documents it: at `shutdown`, and when the program exits."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from contextlib import suppress

from mpreg_lab import runtime
from mpreg_lab.client.blocking import plain_wait, wait
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.values.inspection.libraries import imported

from .futures import CALLBACK_THREAD, CallFuture, print_output
from .submitter import Submitter

_clients = WeakSet[Submitter]()


def shut_down(client: Submitter, close: Callable[[], object], *, blocks: bool, cancel_waiting: bool) -> None:
    """Accept no more calls. Close a client or cluster when its calls and their callbacks have ended.

    Args:
        blocks: Whether to block until it is closed.
        cancel_waiting: Whether to cancel the calls that have not started.
    """
    client.is_shut_down = True
    if cancel_waiting:
        for call in tuple(client.calls):
            if isinstance(call, CallFuture):
                call.withdraw()
            elif isinstance(call, RowRun):
                call.queue.withdraw()

    def end() -> None:
        try:
            _wait_for_calls(client)
            for future in tuple(client.unfetched):
                future._fetch()
        finally:
            close()

    if blocks or not has_work(client):
        end()
    else:
        runtime.Thread(target=end, name="mpreg-shutdown", daemon=True).start()


def cancel_calls(client: Submitter) -> None:
    """Cancel all calls, also those that are running."""
    for call in tuple(client.calls):
        call.cancel()


def has_work(client: Submitter) -> bool:
    """Whether calls have not ended, or futures have results that are only on nodes."""
    return bool(client.calls or client.unfetched)


def wait_at_exit(client: Submitter) -> None:
    """Let the program wait for the calls of a client before it exits."""
    _register()
    _clients.add(client)


def _wait_for_calls(client: Submitter) -> None:
    while calls := tuple(client.calls):  # Steps can submit further calls.
        for call in calls:
            if isinstance(call, RowRun):
                call.close()  # A `map` with a buffer reads no more items.
            if isinstance(call, CallFuture):
                _wait_for_future(client, call)
            else:
                wait(call, call._completion.done, None)
            client.calls.discard(call)
    for output in tuple(client.outputs):
        print_output(output)


def _wait_for_future(client: Submitter, future: CallFuture) -> None:
    wait(future, future._ended(), None)
    client.note_outcome(future)  # The thread that has ended it may not have got that far.
    # A callback that shuts the cluster down would wait for itself.
    if (called_back := future._called_back()) is not None and runtime.current_thread().name != CALLBACK_THREAD:
        plain_wait(called_back, None)


def _before_exit() -> None:
    kernel = imported("ipykernel.kernelapp")
    if kernel is not None and kernel.IPKernelApp.initialized():
        return  # Whoever restarts a kernel wants its work to end.
    if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
        return
    with suppress(KeyboardInterrupt):
        for client in tuple(_clients):
            if client.loop.alive:
                _wait_for_calls(client)


@functools.cache
def _register() -> None:
    runtime.before_exit(_before_exit)
