"""Records what a call prints and displays in the notebook, so that a hit shows it again. It also appears at once."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from functools import partial
from types import FrameType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.output import LIMIT
from mpreg_lab.support.patches import Patch

Event = tuple[str, tuple[Any, ...], dict[str, Any]]
"""A stream or a method of IPython's publisher, with the arguments."""
_STREAMS = ("stdout", "stderr")
_OF_PUBLISHER = ("publish", "clear_output")
_WIDGET = "application/vnd.jupyter.widget-view+json"
_SPEAKERS = ("mpreg_lab.terminal", "mpreg_lab.notebook.display.", "mpreg_lab.client.calls.progress")


class OutputWatch:
    """Records from now until `stop`. The streams stay the same objects, because handlers and progress bars hold them.

    Args:
        publisher: IPython's display publisher. None: there is none.
    """

    def __init__(self, publisher: Any) -> None:
        self._events: list[Event] = []
        self._length = 0
        self._is_inside = False
        """The publisher of a terminal prints, and a stream can write to the other one."""
        self._thread: object = runtime.current_thread()
        places = [(getattr(sys, name), "write", name) for name in _STREAMS]
        places += [(publisher, name, name) for name in _OF_PUBLISHER]
        self._patches = [
            Patch(owner, method, partial(partial, self._record, name))
            for owner, method, name in places
            if hasattr(owner, "__dict__")
        ]
        for patch in self._patches:
            patch.apply()

    def _record(self, name: str, original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        if self._is_inside or runtime.current_thread() is not self._thread or _is_our_message(sys._getframe(1)):
            return original(*args, **kwargs)
        self._is_inside = True
        try:
            returned = original(*args, **kwargs)
        finally:
            self._is_inside = False
        if name in _STREAMS:
            self._add_text(name, args[0] if args else "")
        elif name != "publish" or _WIDGET not in (args[0] if args else kwargs.get("data", ())):
            self._events.append((name, args, kwargs))
        return returned

    def _add_text(self, name: str, text: str) -> None:
        if self._length < LIMIT:
            self._events.append((name, (text[: LIMIT - self._length],), {}))
        self._length += len(text)

    def stop(self) -> list[Event]:
        """Return what was recorded."""
        self._thread = None
        for patch in reversed(self._patches):
            patch.undo()
        self._patches.clear()  # They refer to this object.
        if self._length > LIMIT:
            self._events.append(("stdout", (f"\n[... {self._length - LIMIT:,} more characters were printed]\n",), {}))
        return self._events


def show_again(events: Sequence[Event], publisher: Any) -> None:
    """Repeat what was recorded."""
    for name, args, kwargs in events:
        owner, method = (getattr(sys, name), "write") if name in _STREAMS else (publisher, name)
        if owner is not None:
            getattr(owner, method)(*args, **kwargs)


def _is_our_message(frame: FrameType | None) -> bool:
    """Whether this package speaks about the present execution, as it does about a loop in the function."""
    while frame is not None and (module := str(frame.f_globals.get("__name__"))) != f"{__package__}.calls":
        if module.startswith(_SPEAKERS):
            return True
        frame = frame.f_back
    return False
