"""The log of a job: in its record, and on standard output."""

from __future__ import annotations

import os
import re
import shutil
import sys
import time
from contextlib import suppress

from mpreg_lab import terminal
from mpreg_lab.system import console, permissions
from mpreg_lab.view.formats.style import line
from mpreg_lab.workflow.steps.text import plain

from .records import OwnRecord

PROGRESS_EVERY_S = 10.0
"""How often a log gets a line with the progress, if that has changed."""
_CONTROL_CODE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


def without_colours(text: str) -> str:
    """Return a text without the control codes for a terminal, which IPython's tracebacks have."""
    return _CONTROL_CODE.sub("", text)


class JobLog:
    """Writes lines with their time. A terminal also has the progress, in a last line that is redrawn.

    If a file cannot be written, the job goes on without it.
    """

    def __init__(self, record: OwnRecord) -> None:
        self._path = record.folder / "log.txt"
        self._problems: set[str] = set()
        self._progress = self._logged = self._drawn = ""
        self._logged_s = time.monotonic()
        self._unfinished: dict[str, str] = {}
        self._has_terminal = sys.stdout is not None and sys.stdout.isatty() and console.enable_control_codes()
        self._has_output = True
        with suppress(OSError):  # `write` says so.
            permissions.create_file(self._path).close()

    def write(self, text: str) -> None:
        """Add the lines of a text."""
        now = time.strftime("%Y-%m-%d %H:%M:%S")
        lines = "".join(f"{now} {each}\n" for each in plain(without_colours(text)).split("\n"))
        self._show(lines)
        try:
            with self._path.open("a", encoding="utf-8", errors="backslashreplace") as file:
                file.write(lines)
        except OSError as error:
            self.problem(f"cannot write {self._path}: {error.strerror}. The job goes on without it")

    def printed(self, stream: str, text: str) -> None:
        """Add what a cell has printed. Of a line that is redrawn, as by tqdm, only the last state counts."""
        *lines, rest = (self._unfinished.pop(stream, "") + text).split("\n")
        if rest:
            self._unfinished[stream] = rest[rest.rfind("\r", 0, -1) + 1 :]
        if lines:
            self.write("\n".join("   | " + each.rstrip("\r").rpartition("\r")[2] for each in lines))

    def end_lines(self) -> None:
        """Add what a cell has printed without a line feed."""
        for stream in tuple(self._unfinished):
            self.printed(stream, "\n")

    def progress(self, text: str) -> None:
        """Show how far the job is. Empty: it has ended."""
        self._progress = text
        if text and text != self._logged and time.monotonic() - self._logged_s >= PROGRESS_EVERY_S:
            self._logged, self._logged_s = text, time.monotonic()
            self.write(text)
        elif self._has_terminal and text != self._drawn:
            self._show("")

    def problem(self, text: str) -> None:
        """Say once on standard error that something has gone wrong."""
        if text not in self._problems:
            self._problems.add(text)
            with suppress(OSError):  # It can be a file on the same disk.
                terminal.say(f"mpreg-lab: {text}", sys.stderr)

    def _show(self, lines: str) -> None:
        if self._has_terminal:
            lines = f"\r\x1b[K{lines}{line(self._progress, shutil.get_terminal_size().columns - 1)}"
            self._drawn = self._progress
        try:
            if self._has_output:
                print(terminal.readable(lines), end="", flush=True)  # noqa: T201
        except OSError as error:
            self._has_output = False
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # Python flushes it again at its end.
            if not console.is_broken_pipe(error):
                self.problem(f"cannot write the log: {error.strerror}. The job goes on without it")
