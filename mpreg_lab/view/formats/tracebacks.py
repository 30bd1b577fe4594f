"""Divide a traceback into the frames of the user and those of libraries."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from itertools import groupby

import msgspec

from mpreg_lab.workflow.steps.masking import Mask

from .style import counted, line

_FRAME = re.compile(r'^  File "([^"\n]*)", line (\d+)(.*)\n?((?:    .*\n?)*)', re.MULTILINE)
_LIBRARY = re.compile(
    r"[\\/](?:site|dist)-packages[\\/](\w+)"
    r"|[\\/]lib(?:64)?[\\/]python3[.\d]*[\\/](?!(?:site|dist)-packages)(\w+)"
    r"|^<frozen ([\w.]+)"
)
_OF_USERS = re.compile(r"[\\/]mpreg_lab[\\/]examples[\\/]")


class TracePart(msgspec.Struct, frozen=True):
    """Some lines of a traceback.

    Attributes:
        library: A summary that replaces library frames, such as `3 frames in pandas`. None if the lines are shown.
    """

    text: str
    library: str | None = None


def trace_parts(traceback: str) -> tuple[TracePart, ...]:
    """Split a traceback into parts, which together contain the whole text.

    Frames are not collapsed in exception groups, where tracebacks are nested, or if all frames belong to libraries.
    """
    if "\n  | " in traceback or all(library_of(frame[1]) for frame in _FRAME.finditer(traceback)):
        return (TracePart(traceback),)
    parts = []
    for is_library, run in groupby(_blocks(traceback), key=lambda block: block[1] is not None):
        texts, libraries = zip(*run, strict=True)
        summary = f"{counted(len(texts), 'frame')} in {', '.join(dict.fromkeys(libraries))}" if is_library else None
        parts.append(TracePart("".join(texts), summary))
    return tuple(parts)


def folded_trace(parts: Iterable[TracePart]) -> str:
    """Return a traceback as text, with one line in place of the frames of libraries."""
    return "".join(part.text if part.library is None else f"  [{part.library}]\n" for part in parts)


class Frame(msgspec.Struct, frozen=True):
    """A place in a traceback. `function` is text such as `, in clean`, and may be empty, like `code`."""

    file: str
    number: int
    function: str
    code: str

    def __str__(self) -> str:
        return line(f"{self.file}, line {self.number}{self.function}{': ' * bool(self.code)}{self.code}", 300)


def own_frame(traceback: str) -> Frame | None:
    """Return the last line of the user's own code that ran. None if there is none, or in an exception group."""
    frames = [frame for frame in _FRAME.finditer(traceback) if library_of(frame[1]) is None]
    if not frames or "\n  | " in traceback:
        return None
    return _frame(frames[-1])


def cell_number(frame: Frame) -> int | None:
    """Return the number of the latest cell that has the line of a frame. Nodes do not know these numbers."""
    ipython = sys.modules.get("IPython")
    history = getattr(ipython and ipython.get_ipython(), "history_manager", None)
    if history is None or frame.file != "notebook cell" or not frame.code:
        return None
    for number, text in reversed([*enumerate(history.input_hist_raw)]):
        if frame.code not in text:
            continue
        # IPython removes empty lines at the beginning of a cell.
        if [line.strip() for line in text.lstrip("\n").split("\n")[frame.number - 1 : frame.number]] == [frame.code]:
            return int(number)
    return None


def in_its_cell(frame: Frame) -> Frame:
    """Return a frame whose file is the name of its cell, such as `Cell In[3]`, if it has one."""
    number = cell_number(frame)
    return msgspec.structs.replace(frame, file=f"Cell In[{number}]") if number else frame


def parts_with_cells(traceback: str) -> tuple[TracePart, ...]:
    """Like `trace_parts`, with the names of cells."""

    def named(found: re.Match[str]) -> str:
        frame = _frame(found)
        file = in_its_cell(frame).file
        return found[0] if file == frame.file else found[0].replace(f'File "{frame.file}"', file, 1)

    return tuple(TracePart(_FRAME.sub(named, part.text), part.library) for part in trace_parts(traceback))


def masked_parts(traceback: str) -> tuple[TracePart, ...]:
    """Like `parts_with_cells`, for a text that may still have secrets."""
    return parts_with_cells(Mask().message(traceback))


def _frame(found: re.Match[str]) -> Frame:
    file, number, function, code = found.groups()
    return Frame(file, int(number), function, code.partition("\n")[0].strip())


def _blocks(traceback: str) -> Iterator[tuple[str, str | None]]:
    """Yield each frame with the library it belongs to, and the text between the frames."""
    end = 0
    for frame in _FRAME.finditer(traceback):
        if between := traceback[end : frame.start()]:
            yield between, None
        yield frame[0], library_of(frame[1])
        end = frame.end()
    if rest := traceback[end:]:
        yield rest, None


def library_of(path: str) -> str | None:
    """Return the name of the library that a source file belongs to. None if the file belongs to the user."""
    found = None if _OF_USERS.search(path) else _LIBRARY.search(path)
    return next((name for name in found.groups() if name), None) if found else None
