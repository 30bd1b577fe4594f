"""Captures the output and the exceptions of steps as text."""

from __future__ import annotations

import io
import linecache
import logging
import re
import sys
import traceback
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache, partial, wraps
from itertools import groupby
from types import MappingProxyType, TracebackType
from typing import Any, TextIO

from mpreg_lab import runtime
from mpreg_lab.engine.interrupted_programs import programs
from mpreg_lab.engine.joblib_pools import separate_pools
from mpreg_lab.support.patches import Patch, Patches, private_patch
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.system import after_fork
from mpreg_lab.values.copies import step_warnings
from mpreg_lab.values.copies.step_warnings import issued, lines_of_warning
from mpreg_lab.workflow.record import Failure, Progress
from mpreg_lab.workflow.steps.findings import Findings
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind
from mpreg_lab.workflow.steps.output_codec import (
    Figure,
    LogRecords,
    Part,
    as_error,
    encode,
    find,
    substitute,
    supersedes,
    without_data,
)
from mpreg_lab.workflow.steps.text import whole

from .figures import StepFigures
from .step_log import StepLog, outlet
from .stopwatch import Stopwatch

LIMIT = 64 * 1024
"""The maximum number of characters that are kept of the output of a step. The rest is cut off."""
_CELL = re.compile(r"(\b[A-Za-z]:)?([\\/][\w.~+-]+)*[\\/]ipykernel_\d+[\\/]\d+\.py")


class Printed:
    """The output of a step to stdout and stderr, as a terminal shows it. Steps of one chain use it in turn.

    Of a progress bar that overwrites its line, only the last state is kept.

    Attributes:
        step: A new object for each step that prints.
        place: See `Reports`.
        redirected: Where the step has redirected stdout and stderr, for the threads that it has started.
    """

    __slots__ = (
        "_errors",
        "_figures",
        "_length",
        "_log",
        "_notices",
        "_parts",
        "_progress",
        "_records",
        "_screen",
        "_seen",
        "_writes",
        "is_logged",
        "place",
        "recorder",
        "redirected",
        "reporter",
        "step",
        "stopwatch",
    )

    def __init__(self) -> None:
        self.step = object()
        self.place: Any = None
        self.redirected: Mapping[str, Any] = {}
        self.stopwatch = Stopwatch()
        self.recorder: Any = None
        """While the step runs iterations of a cell: what takes their figures and displayed values instead."""
        self.reporter: Any = None
        """During the same time: what adds their prints to `news`."""
        self.is_logged = False
        """Whether a subprocess has printed, whose output is also in the log of the node."""
        self._parts: list[str] = []
        self._errors: set[int] = set()
        """The positions of the parts that were written to standard error."""
        self._length = 0
        self._log: StepLog | None = None
        self._records: list[str] = []
        """The marks of log records that follow the text, because a screen has no place for them."""
        self._screen: _Screen | None = None
        """Created when the output first moves the cursor, which is rare."""
        self._progress: Progress | None = None
        self._figures: StepFigures | None = None
        self._notices: tuple[Notice | Findings, ...] = ()
        self._writes = 0
        self._seen = 0  # the number of writes at the last call of `news`

    def report(self, share: float | None, text: str, *, is_set_up: bool = False) -> None:
        self._progress = Progress(share, whole(text), is_set_up) if text or share is not None else None
        self._writes += 1

    @property
    def figures(self) -> StepFigures:
        """The figures of the step. A step that asks for them is not empty."""
        if self._figures is None:
            self._figures = StepFigures()
            self._writes += 1
        return self._figures

    @property
    def has_figures(self) -> bool:
        """Whether the step may have drawn or displayed something."""
        return self._figures is not None and self._figures.are_used

    def show_figures(self) -> None:
        """Close the open figures, and give them their place in the output. Their images do not count for the limit."""
        if self.recorder is not None:
            self.recorder.show_figures()
            return
        for part in self.figures.close():
            self.show(part)

    def show(self, part: Part) -> None:
        """Give a figure or a displayed value its place in the output."""
        self.figures.shown.append(part)
        self.write(encode(Figure()))

    def add_notice(self, notice: Notice | Findings) -> None:
        """Add a notice or findings, once. Ours follow the output, and do not count for the limit."""
        if isinstance(notice, Notice) and notice.kind == NoticeKind.WARNING:
            line = encode(notice)
            # The data must be neither cut off nor overwritten.
            is_safe = self._screen is None and self._length + len(line) <= LIMIT and _MOVE.search(line) is None
            self.write(line if is_safe else f"{notice.text}\n", is_error=True)
        elif notice not in self._notices:
            self._notices += (notice,)
            self._writes += 1

    @property
    def findings(self) -> list[Findings]:
        """The findings of the step so far."""
        return [each for each in self._notices if isinstance(each, Findings)]

    @property
    def step_log(self) -> StepLog:
        """The log records of the step."""
        log = self._log
        if log is None:
            log = self._log = StepLog()
            self._writes += 1
        return log

    def log(self, record: str) -> None:
        """Post a log record, and add its mark."""
        self._add_mark(self.step_log.add(record, is_replayed=self.recorder is not None))

    def adopt_records(self, mark: str) -> None:
        """Add the mark of log records of an inner step."""
        self.step_log.adopt(mark)
        self._add_mark(mark)

    def _add_mark(self, mark: str) -> None:
        """Add the mark of log records. It is neither overwritten nor cut off with the text."""
        if self.recorder is not None:
            self.recorder.log(mark)
            return
        self._writes += 1
        parts = self._parts if self._screen is None else self._records
        last = len(parts) - 1
        if last >= 0 and supersedes(mark, parts[last]):
            parts[last] = mark
        else:
            parts.append(mark)

    def mark(self, mark: str, *, previous: str) -> None:
        """Add a mark that is not cut off with the text. It takes the place of another one, if no text follows that."""
        self._writes += 1
        parts = self._parts if self._screen is None else self._records
        if previous and parts[-1:] == [previous]:
            parts.pop()
        parts.append(mark)

    def cancel(self) -> None:
        """Send the log records of a cancelled step without its output. Can be called on any thread."""
        if outlet.is_open:
            self.step_log.cancel()

    def news(self) -> tuple[str, Progress | None] | None:
        """Return the output so far and the progress, or None if both are unchanged. Can be called on any thread."""
        reporter = self.reporter
        has_prints = reporter is not None and reporter.update()
        if self._writes == self._seen and not has_prints:
            return None
        self._seen = self._writes
        shown = self._text if self._log is None else substitute(self._text, LogRecords)
        # The same form as at the end, so that a caller can show its lines early.
        text = _without_cell_files(self._marked_text()) + "".join(self._records)
        if reporter is not None:
            text += reporter.mark
        return text, self._progress or _progress_of_bar(shown)

    @property
    def _text(self) -> str:
        return whole("".join(self._parts) if self._screen is None else self._screen.text)

    def write(self, text: str, *, is_error: bool = False) -> None:
        """Add text, up to the limit."""
        self._writes += 1
        screen = self._screen  # A subprocess can still print while another thread takes the output.
        if screen is None and self._length < LIMIT and _MOVE.search(text) is not None:
            screen = self._screen = _Screen()
            self._records += map(encode, find("".join(self._parts), LogRecords))
            for position, part in enumerate(self._parts):
                screen.write(without_data(part), is_error=position in self._errors)
        if screen is not None:
            screen.write(text, is_error=is_error)
            return
        if self._length < LIMIT:
            if is_error:
                self._errors.add(len(self._parts))
            self._parts.append(text[: LIMIT - self._length])
        self._length += len(text)

    def _marked_text(self) -> str:
        screen = self._screen  # `news` reads it while the step may end on another thread.
        if screen is not None:
            *lines, last = screen.with_returns.split("\n")
            parts, errors = [*(f"{line}\n" for line in lines), last], screen.error_rows
        else:
            parts, errors = self._parts, self._errors
        if not errors:
            return whole("".join(parts))
        runs = groupby(enumerate(parts), lambda numbered: numbered[0] in errors)
        texts = ((is_error, "".join(part for _, part in run)) for is_error, run in runs)
        return whole("".join(as_error(text) if is_error else text for is_error, text in texts))

    def take(self) -> str:
        """Return the output and reset it for the next step. If it was cut, a last line states how much.

        See `output_codec.py` for its parts.
        """
        if not self._writes:
            return ""
        self._writes, self._seen, self._progress, self.step = 0, 0, None, object()
        figures = self._figures
        self._figures = None
        text = self._take_text()
        if self._notices:
            text += self._take_notices()
        return text if figures is None else figures.added_to(text)

    def _take_notices(self) -> str:
        notices = self._notices
        self._notices = ()
        warnings = [each for each in notices if isinstance(each, Notice) and each.category]
        lines = [as_error(encode(each)) if each in warnings else encode(each) for each in notices]
        return _CELL.sub("notebook cell", "".join(lines))

    def _take_text(self) -> str:
        if not self._parts and self._log is None and self._screen is None:
            return ""
        text, cut = self._marked_text(), self._length - LIMIT if self._screen is None else self._screen.cut
        rest = ". Those of subprocesses are in cluster.log(node)" if self.is_logged else ""
        self.is_logged = False
        text += f"\n[... {cut:,} more characters were printed{rest}]\n" if cut > 0 else ""
        if self._log is not None:
            self._log.end()
        text += "".join(self._records)
        self._records, self._log = [], None
        self._parts, self._errors, self._length, self._screen = [], set(), 0, None
        return _without_cell_files(text)


def _without_cell_files(text: str) -> str:
    """Replace the file names of cells, as in warnings. The kernel generates them, and they change each time."""
    return _CELL.sub("notebook cell", text) if "ipykernel_" in text else text


_BAR = re.compile(r"(\d{1,3})%\|[^|\n]*\|\s*([^\s\[]*)[^\n]*\n?$")
"""Matches a progress bar of tqdm on the last line, such as ` 40%|####      | 2/5 [00:01<00:02]`."""


def _progress_of_bar(text: str) -> Progress | None:
    found = _BAR.search(text[-400:])
    return None if found is None else Progress(min(1.0, int(found[1]) / 100), found[2])


_MOVE = re.compile(r"(\r|\x08|\x1b\[[0-9]*[ABK])")
"""Matches codes that move the cursor or erase a line: carriage return, backspace, up, down, erase."""


class _Screen:
    """A minimal terminal, in which text overwrites earlier text at the cursor.

    Attributes:
        cut: The number of characters that were cut off.
        error_rows: The lines that were last written by standard error.
    """

    def __init__(self) -> None:
        self.cut = self._row = self._column = 0
        self.error_rows: set[int] = set()
        self._lines = [""]
        self._room = LIMIT
        self._begins_with_return = False

    def write(self, text: str, *, is_error: bool) -> None:
        for part in _MOVE.split(text):
            if _MOVE.fullmatch(part) is None:
                first, *others = part.split("\n")
                self._put(first, is_error)
                for line in others:
                    self._next_line()
                    self._put(line, is_error)
            elif part == "\r":
                self._begins_with_return |= self._lines == [""]
                self._column = 0
            elif part == "\x08":
                self._column = max(0, self._column - 1)
            elif part[-1] == "K":
                self._erase(part[2:-1] or "0")
            else:
                count = int(part[2:-1] or 1)
                row = self._row - count if part[-1] == "A" else self._row + count
                self._row = min(max(0, row), len(self._lines) - 1)

    @property
    def text(self) -> str:
        lines = [line.rstrip(" ") for line in self._lines]
        return "\n".join(lines)

    @property
    def with_returns(self) -> str:
        """The text with the carriage returns around an unfinished line, by which steps overwrite each other's."""
        ended, newline, last = self.text.rpartition("\n")
        before = "\r" if self._begins_with_return and not newline else ""
        after = "\r" if (self._row, self._column) == (len(self._lines) - 1, 0) else ""
        if last and (before or after):
            last = before + self._lines[-1] + after  # Its spaces erase the rest of a longer line.
        return ended + newline + last

    def _next_line(self) -> None:
        self._row += 1
        self._column = 0
        if self._row == len(self._lines) and self._room > 0:
            self._lines.append("")
            self._room -= 1

    def _put(self, text: str, is_error: bool) -> None:
        if text:
            (self.error_rows.add if is_error else self.error_rows.discard)(self._row)
        if self._row >= len(self._lines):
            self.cut += len(text)
            return
        line, column = self._lines[self._row], self._column
        self._column += len(text)
        if (missing := self._column - len(line) - self._room) > 0:
            self.cut += min(missing, len(text))
            text = text[: max(0, len(text) - missing)]
        if text:
            self._lines[self._row] = line[:column].ljust(column) + text + line[column + len(text) :]
            self._room -= len(self._lines[self._row]) - len(line)

    def _erase(self, what: str) -> None:
        """Erase the line after the cursor ("0"), before it ("1") or completely ("2")."""
        if self._row < len(self._lines):
            line = self._lines[self._row]
            kept = {"0": line[: self._column], "1": " " * self._column + line[self._column :]}.get(what, "")
            self._lines[self._row] = kept
            self._room += len(line) - len(kept)


_PRINTED: ContextVar[Printed | None] = ContextVar("mpreg_printed", default=None)


_REDIRECTED: ContextVar[Mapping[str, Any]] = ContextVar("mpreg_redirected", default=MappingProxyType({}))
"""Where the current step has redirected stdout and stderr."""


_OWN_THREADS = ("mpreg", "MainThread")
_is_forwarding: ContextVar[bool] = ContextVar("mpreg_forwarding", default=False)


class _ThreadPrints:
    """Gives a step what its threads print in a node process, whose streams lead only to the log.

    Python does not say who has started a thread. So the text goes to the only running step, or else each gets a notice.

    Attributes:
        running: Returns the outputs of the running steps. None: other threads print to the streams of the program.
    """

    def __init__(self) -> None:
        self.running: Callable[[], list[Printed]] | None = None
        self.node = ""

    def write(self, name: str, text: str) -> None:
        """Take a text that the current thread writes to the stream with this name, outside of a step."""
        if self.running is None or not isinstance(text, str) or runtime.current_thread().name.startswith(_OWN_THREADS):
            return
        outputs = self.running()
        if len(outputs) == 1:
            self._write_to(outputs[0], name, text)
            return
        said = f"a thread has printed while its node ran several steps. The text is in cluster.log({self.node!r})"
        for printed in outputs:
            printed.add_notice(Notice(NoticeKind.THREAD_OUTPUT, (self.node,), said))

    def _write_to(self, printed: Printed, name: str, text: str) -> None:
        recorder = printed.recorder
        if name in printed.redirected and not _is_forwarding.get():
            token = _is_forwarding.set(True)  # The target may write to the stream again.
            try:
                if (target := printed.redirected.get(name)) is not None:
                    target.write(text)
            finally:
                _is_forwarding.reset(token)
        elif recorder is not None:
            getattr(recorder, name).write(text)
        else:
            printed.write(text, is_error=name == "stderr")


thread_prints = _ThreadPrints()


def _keep_doubt(notice: Notice) -> None:
    if (printed := _PRINTED.get()) is not None:
        printed.add_notice(Findings(doubts=(notice,)))


step_warnings.keep_doubt = _keep_doubt


class _StepStream(io.TextIOBase):
    """Replaces stdout or stderr. Output of steps is captured, and all other output is passed to the stream."""

    def __init__(self, stream: TextIO, name: str) -> None:
        self.stream = stream
        self._name = name

    def write(self, text: str) -> int:
        printed = _PRINTED.get()
        if printed is None:
            if thread_prints.running is not None:
                thread_prints.write(self._name, text)
            return self.stream.write(text)
        target = _REDIRECTED.get().get(self._name, printed)
        if target is printed and (notice := issued.get()) is not None:
            printed.add_notice(notice)
        elif target is printed and self._name == "stderr" and (lines := lines_of_warning(text, sys._getframe(1))):
            for line in lines:
                printed.add_notice(line)
        elif target is printed:
            printed.write(text, is_error=self._name == "stderr")
        elif target is not None:
            target.write(text)
        return len(text)

    def flush(self) -> None:
        # At exit, the stream may already be closed.
        if not getattr(self.stream, "closed", False):  # JupyterLite's streams lack `closed` and `fileno`.
            self.stream.flush()

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return self.stream.isatty()

    def fileno(self) -> int:
        fileno: Callable[[], int] = getattr(self.stream, "fileno", super().fileno)
        return fileno()

    @property
    def encoding(self) -> str:  # type: ignore[override]  # typeshed has a plain attribute here
        return self.stream.encoding

    # The streams of a Jupyter kernel have further attributes, such as parent headers.
    def __getattr__(self, name: str) -> Any:
        return getattr(self.stream, name)


def _redirect_for_steps(contextlib: Any) -> Iterator[Patch]:
    """Change `redirect_stdout` and `redirect_stderr`, which replace a stream for all threads. Steps need their own."""

    def begin(enter: Callable[..., Any]) -> Callable[..., Any]:
        def method(self: Any) -> Any:
            if (printed := _PRINTED.get()) is None:
                target = enter(self)
                reclaim_streams()
                return target
            before = _REDIRECTED.get()
            self._old_targets.append(before)
            printed.redirected = {**before, self._stream: self._new_target}
            _REDIRECTED.set(printed.redirected)
            return self._new_target

        return method

    def end(leave: Callable[..., Any]) -> Callable[..., Any]:
        def method(self: Any, *error: Any) -> None:
            if (printed := _PRINTED.get()) is None:
                leave(self, *error)
            else:
                printed.redirected = self._old_targets.pop()
                _REDIRECTED.set(printed.redirected)

        return method

    for kind in (contextlib.redirect_stdout, contextlib.redirect_stderr):
        yield Patch(kind, "__enter__", begin)
        yield Patch(kind, "__exit__", end)


class _Figures:
    """Replaces the open figures of pyplot, which has one list for all threads. Each step has its own."""

    def __init__(self, others: OrderedDict[Any, Any]) -> None:
        self._others = others

    @property
    def _here(self) -> OrderedDict[Any, Any]:
        printed = _PRINTED.get()
        return self._others if printed is None else printed.figures.open

    def __getattr__(self, name: str) -> Any:
        return getattr(self._here, name)

    def __len__(self) -> int:
        return len(self._here)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._here)

    def __contains__(self, number: object) -> bool:
        return number in self._here

    def __setitem__(self, number: Any, manager: Any) -> None:
        self._here[number] = manager


def show_figures() -> bool:
    """Add the open figures of the current step to its output, and close them. Return False outside of steps."""
    printed = _PRINTED.get()
    if printed is not None:
        printed.show_figures()
    return printed is not None


def _show_in_steps(original: Callable[..., Any]) -> Callable[..., Any]:
    """Change `plt.show`, whose backend would display the figures of steps in the order in which they end."""

    @wraps(original)
    def show(*args: Any, **options: Any) -> Any:
        return None if show_figures() else original(*args, **options)

    return show


class _Bars:
    """Replaces the open progress bars of tqdm, which has one set for all threads. Each step sees only its own.

    Otherwise, tqdm would place the bars of parallel steps below each other, as if they were on one screen.
    """

    def __init__(self, bars: WeakSet[Any]) -> None:
        self._bars = bars

    def add(self, bar: Any) -> None:
        bar.mpreg_step = _step()
        self._bars.add(bar)

    def __iter__(self) -> Iterator[Any]:
        here = _step()
        return (bar for bar in self._bars if getattr(bar, "mpreg_step", None) is here)

    def __len__(self) -> int:
        return len(self._bars)

    def __getattr__(self, name: str) -> Any:  # The thread of tqdm that updates slow bars gets all with `copy`.
        return getattr(self._bars, name)


def _step() -> object:
    printed = _PRINTED.get()
    return None if printed is None else printed.step


def _print_bars_of_steps(notebook: Any) -> Iterator[Patch]:
    """Change the notebook widget of tqdm, which `tqdm.auto` uses in a kernel, so that it is a text bar in steps.

    The class of the bar stays the same, because subclasses can have further methods and keyword arguments.
    """
    kind = notebook.tqdm_notebook
    text_bars = WeakSet[Any]()

    def text_in_steps(name: str, of_widget: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(of_widget)
        def method(self: Any, *args: Any, **options: Any) -> Any:
            if getattr(self, "mpreg_step", None) is None:
                return of_widget(self, *args, **options)
            if name == "__init__":
                text_bars.add(self)
                self.status_printer = notebook.std_tqdm.status_printer
                options.pop("display", None)
                options["disable"] = bool(options.get("disable"))  # As the widget does. None would hide the bar.
            return getattr(super(kind, self), name)(*args, **options)

        return method

    def disable_open_bars(*_: object) -> None:
        for bar in text_bars:
            bar.disable = True  # It has no widget that the original methods could close.

    for name in ("__init__", "__iter__", "update", "display", "clear", "reset"):
        yield Patch(kind, name, partial(text_in_steps, name))
    yield Patch(kind, "close", partial(text_in_steps, "close"), disable_open_bars)


def _stream_for_steps(name: str, stream: Any) -> _StepStream:
    return stream if isinstance(stream, _StepStream) else _StepStream(stream, name)


def _capture_streams(module: Any) -> list[Patch]:
    return [Patch(module, name, partial(_stream_for_steps, name), _redirect) for name in ("stdout", "stderr")]


_patches = Patches(
    {
        "sys": _capture_streams,
        "contextlib": _redirect_for_steps,
        "matplotlib._pylab_helpers": lambda module: private_patch(
            module, "Gcf.figs", _Figures, "the figures of steps can mix"
        ),
        "matplotlib.pyplot": lambda module: [Patch(module, "show", _show_in_steps)],
        "tqdm.std": lambda module: private_patch(module, "tqdm._instances", _Bars, "the bars of steps can mix"),
        "tqdm.notebook": _print_bars_of_steps,
        "joblib._parallel_backends": separate_pools,
        "subprocess": programs.patches_of_subprocess,
    }
)


def install(user: object) -> None:
    """Give each step its own output, figures, progress bars and joblib pool, until all users call `uninstall`."""
    if not (_patches.is_held_by(user) and type(sys.stdout) is type(sys.stderr) is _StepStream):
        _prepare_forks()
        _patches.hold(user)


def uninstall(user: object) -> None:
    """Remove a user. After the last one, restore everything that other code has not replaced again."""
    _patches.release(user)


background_runs: set[object] = set()
"""A mark for each run whose output belongs to a cell that has ended."""


def reclaim_streams() -> None:
    """Keep the output of such runs on threads out of a stream to which the program has just redirected its own."""
    if background_runs and not type(sys.stdout) is type(sys.stderr) is _StepStream:
        _patches.renew("sys")


@cache
def _prepare_forks() -> None:
    # A child process cannot report the output of its step, so it prints to the streams of the process.
    after_fork(partial(_PRINTED.set, None))


def _redirect(before: TextIO | _StepStream, now: TextIO | _StepStream) -> None:
    """Change the stream of all logging handlers that write to `before`."""
    for logger in (logging.getLogger(), *logging.root.manager.loggerDict.copy().values()):
        for handler in getattr(logger, "handlers", ()):
            if isinstance(handler, logging.StreamHandler) and handler.stream is before:
                handler.setStream(now)


def current_output() -> Printed | None:
    """Return what captures the output of the current context. None outside of steps."""
    return _PRINTED.get()


def current_stopwatch() -> Stopwatch:
    """Return the stopwatch of the current step. Outside of steps, return one that is never read."""
    printed = _PRINTED.get()
    return Stopwatch() if printed is None else printed.stopwatch


def are_standard(streams: tuple[Any, Any]) -> bool:
    """Whether two streams are standard output and standard error, with or without the capture for steps."""
    both = [each.stream if type(each) is _StepStream else each for each in (*streams, sys.stdout, sys.stderr)]
    return both[0] is both[2] and both[1] is both[3]


def file_behind(stream: Any) -> Any:
    """Return the file to which the current step writes through a stream. None: it is captured, or kept in memory."""
    if not isinstance(stream, _StepStream):
        return stream
    target: Any = _REDIRECTED.get().get(stream._name)
    try:
        return None if isinstance(target, _StepStream) else target.fileno()
    except AttributeError, OSError:
        return None


def capture_with(printed: Printed | None) -> None:
    """Capture the output of the current context from now on. None: no longer."""
    _PRINTED.set(printed)


@contextmanager
def capture() -> Iterator[Printed]:
    """Capture the output of the current context: that of this thread or task, and of coroutines that it awaits."""
    printed = Printed()
    token = _PRINTED.set(printed)
    try:
        yield printed
    finally:
        # A coroutine that ignored its cancellation is closed by the garbage collector, in another context.
        with suppress(ValueError):
            _PRINTED.reset(token)


_OURS = re.compile(r"mpreg_lab[\\/](node|engine|protocol|stages|values|workflow|notebook[\\/]in_order)([\\/]\w+)+\.py$")
# The kernel generates a file name for each cell, which is meaningless to users.
_CELL_FILE = re.compile(r'File "[^"\n]*[\\/]ipykernel_\d+[\\/]\d+\.py"|File "<ipython-input-[^"\n]*>"')
_LINE_FILE = re.compile(r'File "<workflow \w+>"')
TRACEBACK_LIMIT = 32 * 1024
MESSAGE_LIMIT = 4 * 1024
KNOWN_FAILURE = "_mpreg_failure"
"""The attribute in which an exception has the `Failure` of the earlier one that it stands for."""


def failure(error: BaseException) -> Failure:
    """Convert an exception to text. The traceback includes causes and groups. Long texts are shortened."""
    if isinstance(known := vars(error).get(KNOWN_FAILURE), Failure):
        return known
    return Failure(type(error).__name__, _cut(_message(error), MESSAGE_LIMIT), _cut(_traceback(error), TRACEBACK_LIMIT))


def _message(error: BaseException) -> str:
    try:
        return str(error)
    except Exception as exc:  # noqa: BLE001  # a user's __str__
        return f"<its __str__ raised {type(exc).__name__}>"


_MOST_FRAMES = 40
_MOST_PLACES = 32
_frames_at: dict[tuple[object, ...], str] = {}


def _traceback(error: BaseException) -> str:
    try:
        if error.__cause__ is not None or error.__context__ is not None or isinstance(error, BaseExceptionGroup):
            return _formatted(error, -_MOST_FRAMES)
        # The items of a loop mostly fail at the same place, and Python parses the source of each frame that it formats.
        place = tuple(_places(error.__traceback__))
        ending = _formatted(error, 0)
        frames = _frames_at.get(place)
        if frames is None:
            if len(_frames_at) >= _MOST_PLACES:
                _frames_at.clear()
            stand_in = Exception().with_traceback(error.__traceback__)
            frames = _frames_at[place] = _formatted(stand_in, -_MOST_FRAMES).removesuffix("Exception\n")
        return frames + ending
    except Exception as exc:  # noqa: BLE001  # a user's __str__, __repr__ or source lines
        return f"{type(error).__name__} (its traceback cannot be shown: {type(exc).__name__})\n"


def _places(frames: TracebackType | None) -> Iterator[tuple[object, ...]]:
    """Yield what decides the text of each frame. Code of different files can be equal, and a source can arrive late."""
    while frames is not None:
        code = frames.tb_frame.f_code
        yield code, code.co_filename, frames.tb_lasti, linecache.getline(code.co_filename, frames.tb_lineno or 0)
        frames = frames.tb_next


def _formatted(error: BaseException, limit: int) -> str:
    told = traceback.TracebackException.from_exception(error, limit=limit)
    _drop_our_frames(told, set())
    return with_cell_names("".join(told.format()))


def with_cell_names(frames: str) -> str:
    """Replace the generated file names of cells in the text of a traceback."""
    return _LINE_FILE.sub('File "<workflow>"', _CELL_FILE.sub('File "notebook cell"', frames))


def _drop_our_frames(told: traceback.TracebackException, seen: set[int]) -> None:
    if id(told) in seen:
        return
    seen.add(id(told))
    frames = [frame for frame in told.stack if not _OURS.search(frame.filename)]
    told.stack = traceback.StackSummary.from_list(frames)
    for other in (told.__cause__, told.__context__, *(told.exceptions or ())):
        if other is not None:
            _drop_our_frames(other, seen)
    if not frames and told.__cause__ is not None and not told.__cause__.stack:
        # Both exceptions are from this package, and the message contains all information.
        told.__cause__, told.__suppress_context__ = None, True


def _cut(text: str, limit: int) -> str:
    if len(text) <= limit:
        return text
    half = limit // 2
    return f"{text[:half]}\n[... {len(text) - limit:,} characters cut ...]\n{text[-half:]}"
