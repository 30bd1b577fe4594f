"""Keeps an interrupt of the kernel from ending the processes that work for it.

Jupyter signals the kernel's process group, which they have left. VS Code signals each descendant, except on Windows.
So they have a handler that does nothing. With `SIG_IGN`, the programs that a step starts would ignore the signal too.

Each worker of joblib imports this module, so it must import little.
"""

from __future__ import annotations

import _thread
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

if sys.platform == "win32":
    SURVIVE = SURVIVE_START = "import signal"
else:
    SURVIVE = "import signal; signal.signal(signal.SIGINT, lambda *_: None); signal.siginterrupt(signal.SIGINT, False)"
    """`survive` as source code, for a Python that has not imported this package."""
    SURVIVE_START = f"{SURVIVE}; signal.signal(signal.SIGURG, signal.default_int_handler)"
    """The same, and `children.interrupt_start` works until `end_start`. That signal ends no other process."""


def survive() -> None:
    """Let SIGINT have no effect on this process and its forks. Does nothing unless called on the main thread."""
    if sys.platform != "win32":
        with suppress(ValueError):
            signal.signal(signal.SIGINT, _do_nothing)
            signal.siginterrupt(signal.SIGINT, False)  # Native code may not expect that a system call fails.


def end_start() -> None:
    """Keep only the effect of `survive` in a process that has begun with SURVIVE_START."""
    if sys.platform != "win32":
        signal.signal(signal.SIGURG, signal.SIG_DFL)
        survive()  # A library that it has imported may have replaced the handler.


@contextmanager
def blocked() -> Iterator[None]:
    """Let the processes that this thread starts in this context defer SIGINT until they call `survive_and_unblock`."""
    if sys.platform == "win32":
        yield
    else:
        before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        try:
            yield
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)


def start_resource_tracker() -> None:
    """Start that of `multiprocessing` before `blocked`. The first worker would start it, which ends the block."""
    if sys.platform != "win32":
        from multiprocessing import resource_tracker

        resource_tracker.ensure_running()


def survive_and_unblock() -> None:
    """Like `survive`, in a process that was started within `blocked`. Its own programs would inherit the block."""
    if sys.platform != "win32":
        survive()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])


def interrupt_main_thread() -> None:
    """Do what the Stop button does, from another thread."""
    if sys.platform == "win32":
        _thread.interrupt_main()
    else:  # Unlike `interrupt_main`, this also ends a system call.
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)


def _do_nothing(*_: object) -> None:
    pass
