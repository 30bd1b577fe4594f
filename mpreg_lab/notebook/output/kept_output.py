"""Keeps the messages and the progress line of a cell visible, and out of the way of what the cell prints.

`clear_output` erases them, so they are shown again just before the next output. Any earlier output would carry out a
`clear_output(wait=True)`, and erase what the user wants to see last. An output cannot be inserted or removed later. So
the first outputs of a cell are recorded: it is cleared and written again, below a progress line or without a traceback.

The kernel is only patched during a cell with a magic, and from the first message of another cell to its end.
"""

from __future__ import annotations

__lazy_modules__ = ["IPython.display"]  # A job runs cells without IPython.

import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial, wraps
from typing import TYPE_CHECKING, Any

from IPython.display import clear_output

from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.support.patches import Patch, Patches

if TYPE_CHECKING:
    from IPython.core.interactiveshell import ExecutionInfo, ExecutionResult, InteractiveShell

_MOST_MESSAGES = 20
_MOST_RECORDED = 2000


class KeptOutput:
    """What one execution of a cell keeps.

    Args:
        can_repeat: Whether all its outputs pass through the kernel after `record`.

    Attributes:
        has_printed: Whether it has printed since `watch`.
        is_inside_line: Whether its last print has no line end, so that an output would split that line.
        show_line: Displays its progress line again. None: it has none.
    """

    def __init__(self, *, can_repeat: bool = False) -> None:
        self.has_printed = self.is_inside_line = False
        self._can_repeat = can_repeat
        self.show_line: Callable[[], object] | None = None
        self._show_top: Callable[[], object] = lambda: None
        self._thread = threading.current_thread()
        self._streams = [stream for stream in (sys.stdout, sys.stderr) if hasattr(stream, "__dict__")]
        self._stream_patches: list[Patch] = []
        self._recorded: list[Callable[[], object]] | None = None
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

    def record(self) -> None:
        """Keep the outputs from now on, for `take_outputs`. The cell must have none yet."""
        if self._can_repeat:
            self._recorded = []
        self._can_repeat = False
        self.watch()

    def take_outputs(self) -> list[Callable[[], object]] | None:
        """Stop recording, and return functions that repeat the outputs of the cell. None: they are not all known."""
        recorded, self._recorded = self._recorded, None
        return recorded

    def keep_at_top(self, show: Callable[[], object]) -> None:
        """Show the first output of the cell now, and again whenever the cell has been cleared."""
        recorded = self.take_outputs()
        show()
        self._recorded = recorded
        self._show_top = show
        self.watch()

    def show_first(self, show: Callable[[], object]) -> None:
        """Show something above the prints of the cell if they can be repeated, or else below them."""
        outputs = self.take_outputs()
        # Another thread would race with the prints of the cell.
        can_move = threading.current_thread() is self._thread and not self._is_cleared and not _is_captured()
        # Front ends give their cells ids. Other clients, such as nbval, may ignore the clear and keep both copies.
        can_move &= current_cell.cell_id is not None or (self.is_inside_line and not current_cell.is_run_by_program())
        if not (outputs and self.has_printed and can_move):
            show()
            return
        clear_output(wait=True)  # type: ignore[no-untyped-call]  # IPython has no hints here
        self._is_cleared = False
        self._show_top()
        show()
        for repeat in outputs:
            repeat()

    def note_output(self, repeat: Callable[[], object], *, is_print: bool) -> None:
        """Note an output of the cell."""
        self.has_printed |= is_print
        if (recorded := self._recorded) is not None:
            recorded.append(repeat)
            if len(recorded) > _MOST_RECORDED or _is_captured():
                self._recorded = None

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

    def before_output(self) -> None:
        """Show what belongs above the output that follows."""
        if not self._is_cleared or self._is_showing:
            return
        if threading.current_thread() is not self._thread or _is_captured():
            return
        self._restore()

    def note_clear(self, *, waits: bool) -> None:
        """Note a call of `clear_output`."""
        if _is_captured():
            self._is_widget_cleared |= bool(self._in_widget)
            return
        self._is_cleared = True
        self._is_clear_waiting = waits
        self._recorded = None
        self.has_printed = False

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
        self._is_showing = True
        try:
            self._show_top()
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


def _begin(info: ExecutionInfo) -> None:
    global current  # A kernel runs one cell at a time.
    text = (info.raw_cell or "").lstrip()
    can_repeat = text.startswith("%%mpreg") and "input(" not in text  # The page itself shows what the user types.
    current = current or KeptOutput(can_repeat=can_repeat)  # A cell can run another one.


def _end(result: ExecutionResult | None) -> None:
    global current
    ended, current = current, None
    if ended is not None:
        ended.end(has_last_output=result is not None and (not result.success or result.result is not None))


def _of_writer() -> KeptOutput | None:
    """Return `current`, unless the caller writes to a cell that has ended."""
    from mpreg_lab import terminal  # `%load_ext` does without it.

    return current if terminal.outlet.get() is None else None


def _keep(text: str, show: Callable[[], object]) -> None:
    if (kept := _of_writer()) is not None:
        kept.add_message(text, show)


def _is_captured() -> bool:
    """Whether an `Output` of ipywidgets receives the outputs, and is what `clear_output` clears."""
    widgets = getattr(sys.modules.get("ipywidgets.widgets.widget"), "_instances", {})
    return any(getattr(widget, "msg_id", "") for widget in list(widgets.values()))


def _announcing(original: Callable[..., Any], *, is_print: bool = False) -> Callable[..., Any]:
    @wraps(original)
    def output(*args: Any, **options: Any) -> Any:
        if (kept := _of_writer()) is not None:
            if not options.get("update"):
                kept.before_output()
            kept.note_output(partial(original, *args, **options), is_print=is_print)
            if is_print and args and isinstance(args[0], str) and args[0]:
                kept.is_inside_line = not args[0].endswith("\n")
        return original(*args, **options)

    return output


def _noting(original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def clear_output(self: Any, wait: bool = False) -> None:
        original(self, wait)
        if (kept := _of_writer()) is not None:
            kept.note_clear(waits=wait)

    return clear_output


def _of_publisher(module: Any) -> list[Patch]:
    kind = module.ZMQDisplayPublisher
    return [Patch(kind, "publish", _announcing), Patch(kind, "clear_output", _noting)]


_patches = Patches({"ipykernel.zmqshell": _of_publisher})
