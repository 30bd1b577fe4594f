"""Lets a cell get outputs after its end, while another cell captures or redirects its own.

`%%capture` and `redirect_stdout` replace the streams and the publisher of the whole process. Those of the kernel
remain, and find the cell by the context of the caller.
"""

from __future__ import annotations

__lazy_modules__ = [
    "IPython.core.displaypub",
    "IPython.core.getipython",
    "IPython.display",
]  # A job runs cells without IPython.

import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any, TextIO

from IPython.core.displaypub import CapturingDisplayPublisher
from IPython.core.getipython import get_ipython
from IPython.display import clear_output, display

from mpreg_lab import terminal
from mpreg_lab.client.runs.saved_run import DRAWING

_EVERY_S = 0.1
_entered: ContextVar[KernelOutlet | None] = ContextVar("entered_outlet", default=None)


class KernelOutlet:
    """The streams and the publisher of the kernel, as a cell had them."""

    def __init__(self, shell: Any) -> None:
        self._streams = _of_kernel(sys.stdout), _of_kernel(sys.stderr)
        self._shell = shell
        self.publisher = shell.display_pub

    def enter(self) -> None:
        """Send the outputs of this package here, in the current context."""
        _entered.set(self)
        terminal.outlet.set(terminal.Outlet(*self._streams, self.display))

    def display(self, value: Any, *, raw: bool = False, metadata: Any = None, display_id: bool = False) -> Any:
        """Like `display` of IPython."""
        data, metadata = (value, metadata) if raw else self._shell.display_formatter.format(value)
        name = secrets.token_hex(16) if display_id else None
        if data:  # Otherwise, the value has displayed itself.
            self.flush()
            self.publisher.publish(data, metadata, **({"transient": {"display_id": name}} if name else {}))
        return _Handle(self.publisher, name) if name else None

    def flush(self) -> None:
        """Send the prints so far, which belong above the next display."""
        for stream in filter(None, self._streams):
            stream.flush()

    def wait_for(self, value: object) -> None:
        """Wait for the end of a capture if a value calls `display` itself, as a figure of plotly does."""
        while hasattr(type(value), "_ipython_display_") and self._shell.display_pub is not self.publisher:
            time.sleep(_EVERY_S)


class _Handle:
    """Like `DisplayHandle` of IPython, for raw data."""

    def __init__(self, publisher: Any, name: str) -> None:
        self._publisher = publisher
        self._name = name

    def update(self, data: dict[str, str], *, raw: bool) -> None:
        assert raw
        self._publisher.publish(data, transient={"display_id": self._name}, update=True)


def outlet_here() -> KernelOutlet | None:
    """Return the outlet of the current cell. None without a kernel, or if the cell captures its own displays."""
    if (outlet := _entered.get()) is not None:
        return outlet
    shell = get_ipython()
    return KernelOutlet(shell) if hasattr(getattr(shell, "display_pub", None), "parent_header") else None


@contextmanager
def apart_from_captures() -> Iterator[None]:
    """Let steps on threads keep their prints and displays in this context, although later cells capture theirs."""
    from mpreg_lab.engine.displays import ExceptSteps, displays_in_output
    from mpreg_lab.engine.output import background_runs, reclaim_streams

    shell: Any = get_ipython()

    def reclaim(_: object) -> None:
        reclaim_streams()
        if type(shell.display_pub) is CapturingDisplayPublisher:
            shell.display_pub = ExceptSteps(shell.display_pub)

    background_runs.add(reclaim)
    shell.events.register("pre_run_cell", reclaim)  # `%%capture` runs its body as a cell.
    try:
        with displays_in_output():
            yield
    finally:
        shell.events.unregister("pre_run_cell", reclaim)
        background_runs.discard(reclaim)


def show(value: object, **options: Any) -> None:
    """Display a value in the cell whose outlet was entered, or else in the running one."""
    outlet = _entered.get()
    if outlet is not None:
        outlet.wait_for(value)  # Not with the lock, which the other cell may need.
    with nullcontext() if options.get("raw") else DRAWING:
        (display if outlet is None else outlet.display)(value, **options)


def clear() -> None:
    """Clear that cell when its next output arrives."""
    outlet = _entered.get()
    (clear_output if outlet is None else outlet.publisher.clear_output)(wait=True)


def _of_kernel(stream: TextIO) -> TextIO | None:
    """Return None for a file to which the cell has redirected a stream. It may be closed later."""
    return stream if hasattr(stream, "set_parent") else None
