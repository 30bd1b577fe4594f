"""The clock, threads, randomness and connections of this process. Other modules get them only from here.

Use each name as an attribute: `runtime.monotonic()`. `use()` can then replace it, for example to run a whole cluster in
virtual time and in a single thread.

Objects that are created when a module is imported belong to the default runtime. This is correct for locks that are
never held during a wait, but not for thread-local data, events and queues.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from queue import Empty, SimpleQueue
from random import Random, SystemRandom
from secrets import token_hex, token_urlsafe
from threading import Event, Lock, RLock, Thread, current_thread, local, main_thread
from time import monotonic, process_time, sleep, thread_time, time, time_ns
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import asyncio

__all__ = [
    "Empty",
    "Event",
    "Lock",
    "RLock",
    "Random",
    "SimpleQueue",
    "Thread",
    "current_thread",
    "local",
    "loop",
    "main_thread",
    "monotonic",
    "network",
    "process_time",
    "random",
    "sleep",
    "thread_time",
    "time",
    "time_ns",
    "token_hex",
    "token_urlsafe",
    "uniform",
    "use",
]

# Not the global generator, from which an item with a seed may be drawing on another thread.
random = SystemRandom().random
uniform = SystemRandom().uniform

loop: asyncio.AbstractEventLoop | None = None
"""The event loop of all clusters and clients. None: each of them has its own loop in a separate thread."""

network: Any = None
"""Makes all connections, with the functions `connect`, `listen` and `pair` of `transport`. None: sockets and memory."""

_FIXED = {"Empty", "use"}


@contextmanager
def use(other: object) -> Iterator[None]:
    """Use another runtime for the duration of the context. Only one can be in use at a time.

    Args:
        other: An object with all attributes of this module, except `Empty` and `use`.
    """
    names = globals()
    replacements = {name: getattr(other, name) for name in __all__ if name not in _FIXED}
    before = {name: names[name] for name in replacements}
    names.update(replacements)
    try:
        yield
    finally:
        names.update(before)


def before_exit(function: Callable[[], object]) -> None:
    """Call a function when the program ends, as `concurrent.futures` does: before the handlers of `atexit`."""
    with suppress(RuntimeError):  # The program is ending.
        threading._register_atexit(function)  # type: ignore[attr-defined]


def is_exiting() -> bool:
    """Whether the caller is a handler of `atexit`, or runs as late. A handler that it registers is not called."""
    return vars(threading)["_SHUTTING_DOWN"] and threading.current_thread() is threading.main_thread()
