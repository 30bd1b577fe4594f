"""Keeps an interrupt of the kernel from ending the processes that work for it.

Jupyter signals the kernel's process group, which they have left. VS Code signals each descendant, except on Windows.
So they have a handler that does nothing. With `SIG_IGN`, the programs that a step starts would ignore the signal too.
A process that runs steps also blocks the signal, because native libraries such as RDKit install their own handlers.

Each worker of joblib imports this module, so it must import little.
"""

from __future__ import annotations

import _thread
import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

if sys.platform == "win32":
    SURVIVE_START = SHIELD = "import signal"
else:
    SURVIVE_START = (
        "import signal; signal.signal(signal.SIGINT, lambda *_: None); signal.siginterrupt(signal.SIGINT, False); "
        "signal.signal(signal.SIGURG, signal.default_int_handler)"
    )
    """`survive` as source code. `children.interrupt_start` works until `end_start`, and ends no other process."""
    SHIELD = """
import functools, os, signal, subprocess

def with_signal(original):
    @functools.wraps(original)
    def start(*args, **options):
        if hasattr(signal, "sigtimedwait"):
            signal.sigtimedwait([signal.SIGINT], 0)
        before = signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
        try:
            return original(*args, **options)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
    return start

signal.signal(signal.SIGINT, lambda *_: None)
signal.siginterrupt(signal.SIGINT, False)
os.register_at_fork(after_in_child=lambda: signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT]))
subprocess.Popen.__init__ = with_signal(subprocess.Popen.__init__)
os.system = with_signal(os.system)
os.system.__module__ = "os"
"""
    """`shield_worker` as source code, for a worker of Dask, which does not import this package."""

RETURN_CODES = () if sys.platform == "win32" else (-signal.SIGINT, 128 + signal.SIGINT)
"""Those of a program that the signal has ended, and of a shell that reports it."""
_noted: list[bool] = []
"""Has an entry if the signal has come during `let_through`."""


def survive() -> None:
    """Let SIGINT have no effect on this process and its forks. Does nothing unless called on the main thread."""
    if sys.platform != "win32":
        with suppress(ValueError):
            signal.signal(signal.SIGINT, _do_nothing)
            signal.siginterrupt(signal.SIGINT, False)  # Native code may not expect that a system call fails.


def hold_back() -> None:
    """Let SIGINT reach no handler in this process, and wait for `has_arrived`. Call it before any thread starts."""
    if sys.platform != "win32":
        signal.signal(signal.SIGINT, _note)
        signal.siginterrupt(signal.SIGINT, False)
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        os.register_at_fork(after_in_child=survive_and_unblock)  # A fork can become another program.


def has_arrived() -> bool:
    """Whether SIGINT has come since the last call, in a process that holds it back. Not thread-safe."""
    if sys.platform != "win32" and signal.SIGINT in signal.sigpending():
        if hasattr(signal, "sigtimedwait"):  # A thread within `let_through` can take it first.
            signal.sigtimedwait([signal.SIGINT], 0)
        else:
            with let_through():
                pass
        _noted.clear()
        return True
    return bool(_noted) and _noted.pop()


def has_ended(child: int) -> bool:
    """Whether the signal can no longer reach a child process. Its return code stays for its owner."""
    if sys.platform == "win32":
        return True
    try:
        return os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None
    except ChildProcessError:
        return True


@contextmanager
def let_through() -> Iterator[None]:
    """Let the programs that this thread starts in this context receive SIGINT. They would inherit the block."""
    if sys.platform == "win32":
        yield
    else:
        before = signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
        try:
            yield
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)


def end_start() -> None:
    """End the effect of SIGURG in a process that has begun with SURVIVE_START."""
    if sys.platform != "win32":
        signal.signal(signal.SIGURG, signal.SIG_DFL)


@contextmanager
def blocked() -> Iterator[None]:
    """Let the processes that this thread starts in this context begin with SIGINT blocked, in all their threads."""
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
    """Like `survive`, in a process that has inherited the block. Its own programs would inherit it too."""
    if sys.platform != "win32":
        survive()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])


def interrupt_main_thread() -> None:
    """Do what the Stop button does, from another thread."""
    if sys.platform == "win32":
        _thread.interrupt_main()
    else:  # Unlike `interrupt_main`, this also ends a system call.
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)


def _note(*_: object) -> None:
    _noted[:] = [True]


def _do_nothing(*_: object) -> None:
    pass
