"""Keeps the messages and the progress line of a cell visible, and out of the way of what the cell prints.

`clear_output` erases them, so they are shown again just before the next output. Any earlier output would carry out a
`clear_output(wait=True)`, and erase what the user wants to see last. An output cannot be inserted later, so a parallel
cell reserves two empty ones for its progress line before it first prints.

The kernel is only patched during a parallel cell, and from the first message of another cell to its end.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial, wraps
from typing import TYPE_CHECKING, Any

from IPython.display import display

from mpreg_lab.support.patches import Patch, Patches

if TYPE_CHECKING:
    from IPython.core.interactiveshell import ExecutionResult, InteractiveShell

_MOST_MESSAGES = 20


class KeptOutput:
    """What one execution of a cell keeps.

    Attributes:
        wants_places: Whether a progress line may follow its prints.
        show_line: Displays its progress line again. None: it has none.
    """

    def __init__(self) -> None:
        self.wants_places = False
        self.show_line: Callable[[], object] | None = None
        self._thread = threading.current_thread()
        self._streams = [stream for stream in (sys.stdout, sys.stderr) if hasattr(stream, "__dict__")]
        self._stream_patches: list[Patch] = []
        self._places: list[Any] = []
        self._messages: dict[str, Callable[[], object]] = {}
        self._in_widget: dict[str, Callable[[], object]] = {}
        self._is_cleared = False
        self._is_clear_waiting = False
        self._is_widget_cleared = False
        self._is_showing = False

    def watch(self) -> None:
        """Notice the outputs of the cell from now on."""
        _patches.hold(self)
        if not self._stream_patches:
            # IPython gives each stream a `write` of its own, which hides that of the class.
            self._stream_patches = [Patch(each, "write", partial(_announcing, is_print=True)) for each in self._streams]
            for patch in self._stream_patches:
                patch.apply()

    @property
    def is_clear_waiting(self) -> bool:
        """Whether a further output would erase what the cell shows."""
        return self._is_cleared and self._is_clear_waiting

    def take_places(self) -> list[Any]:
        """Return the handles of the two reserved outputs. Empty: there are none."""
        places, self._places = self._places, []
        self.wants_places = False
        return places

    def add_message(self, text: str, show: Callable[[], object]) -> None:
        """Keep a message that is about to be shown."""
        if self._is_showing:
            return
        self.watch()
        is_captured = _is_captured()
        if not is_captured:
            self._restore()
        messages = self._in_widget if is_captured else self._messages
        if len(messages) < _MOST_MESSAGES:
            messages[text] = show

    def before_output(self, *, is_print: bool) -> None:
        """Show what belongs above the output that follows."""
        needs_places = is_print and self.wants_places and (self._is_cleared or not self._places)
        if not (self._is_cleared or needs_places) or self._is_showing:
            return
        if threading.current_thread() is not self._thread or _is_captured():
            return
        self._restore()
        if needs_places:
            self._places = [display({}, raw=True, display_id=True) for _ in range(2)]  # type: ignore[no-untyped-call]

    def note_clear(self, *, waits: bool) -> None:
        """Note a call of `clear_output`."""
        if _is_captured():
            self._is_widget_cleared |= bool(self._in_widget)
            return
        self._is_cleared = True
        self._is_clear_waiting = waits
        if not waits:
            self._places = []

    def end(self, *, has_last_output: bool) -> None:
        """Show what is still missing. A traceback or a last value has carried out a clear that was waiting."""
        _patches.release(self)
        for patch in self._stream_patches:
            patch.undo()
        if has_last_output or not self.is_clear_waiting:
            self._restore()
        for show in self._in_widget.values() if self._is_widget_cleared else ():
            show()

    def _restore(self) -> None:
        if not self._is_cleared:
            return
        self._is_cleared = False
        self._places = []
        self._is_showing = True
        try:
            for show in list(self._messages.values()):
                show()
            sys.stderr.flush()  # A kernel sends its two streams separately.
            if self.show_line is not None:
                self.show_line()
        finally:
            self._is_showing = False


current: KeptOutput | None = None
"""That of the cell that a kernel is executing."""


def install(shell: InteractiveShell, undo: ExitStack) -> None:
    """Keep the output of each cell, if the shell is a kernel."""
    if getattr(shell, "kernel", None) is None:
        return
    from mpreg_lab import terminal

    for event, callback in (("pre_run_cell", _begin), ("post_run_cell", _end)):
        shell.events.register(event, callback)
        undo.callback(shell.events.unregister, event, callback)
    terminal.message_keepers.append(_keep)
    undo.callback(terminal.message_keepers.remove, _keep)
    undo.callback(_end, None)


def _begin(_info: object) -> None:
    global current  # A kernel runs one cell at a time.
    current = current or KeptOutput()  # A cell can run another one.


def _end(result: ExecutionResult | None) -> None:
    global current
    ended, current = current, None
    if ended is not None:
        ended.end(has_last_output=result is not None and (not result.success or result.result is not None))


def _keep(text: str, show: Callable[[], object]) -> None:
    if (kept := current) is not None:
        kept.add_message(text, show)


def _is_captured() -> bool:
    """Whether an `Output` of ipywidgets receives the outputs, and is what `clear_output` clears."""
    widgets = getattr(sys.modules.get("ipywidgets.widgets.widget"), "_instances", {})
    return any(getattr(widget, "msg_id", "") for widget in list(widgets.values()))


def _announcing(original: Callable[..., Any], *, is_print: bool = False) -> Callable[..., Any]:
    @wraps(original)
    def output(*args: Any, **options: Any) -> Any:
        if (kept := current) is not None and not options.get("update"):
            kept.before_output(is_print=is_print)
        return original(*args, **options)

    return output


def _noting(original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def clear_output(self: Any, wait: bool = False) -> None:
        original(self, wait)
        if (kept := current) is not None:
            kept.note_clear(waits=wait)

    return clear_output


def _of_publisher(module: Any) -> list[Patch]:
    kind = module.ZMQDisplayPublisher
    return [Patch(kind, "publish", _announcing), Patch(kind, "clear_output", _noting)]


_patches = Patches({"ipykernel.zmqshell": _of_publisher})
