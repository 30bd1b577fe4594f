"""What a step has seen of the file system, as plain data. `engine/tracking` observes and compares it."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Literal

import msgspec
from msgspec.structs import replace

Stamp = tuple[int, int, int, int]
"""The size of a file, the times of its last modification and status change in nanoseconds, and its inode."""

Aspect = Literal[
    "content", "appended", "kind", "size", "time", "names", "matches", "all matches", "tree", "directory", "remote"
]
"""What matters about a path.

The content of a file; the range that a call has added to it; whether there is a file, a folder or a link; its size;
its size and time of modification; the names in a folder; the matches of a pattern, without or with hidden files; the
files below a folder; whether it is the working directory; and the files behind a URL.
"""


class FileState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One aspect of one path.

    Attributes:
        path: As the step gave it, but `escaped`. A relative path starts at the working directory.
        value: A digest or a word. Empty: there is nothing at the path.
        stamp: As long as the file has this stamp, it has this content. None: it must be read to find out.
        names: The paths that a folder or a pattern has.
        is_output: Whether the step has left the path in this state. Otherwise, it has found it so.
    """

    path: str
    aspect: Aspect
    value: str
    stamp: Stamp | None = None
    names: tuple[str, ...] = ()
    is_output: bool = False

    def converted(self, convert: Callable[[str], str]) -> FileState:
        """Return the state with its texts passed through `escaped` or `unescaped`."""
        if (text := "".join((self.path, self.value, *self.names))).isascii() and "\0" not in text:
            return self
        return replace(self, path=convert(self.path), value=convert(self.value), names=tuple(map(convert, self.names)))


class FileChange(msgspec.Struct, frozen=True, gc=False):
    """A difference between the files that a step has seen and the present ones."""

    path: str
    how: Literal["changed", "was added", "was deleted", "has lost what the step appended"]
    is_output: bool = False

    def __str__(self) -> str:
        return f"{'the output ' if self.is_output else ''}{self.path} {self.how}"


class Observed(msgspec.Struct, frozen=True, gc=False):
    """The inputs and outputs of one call, apart from its values.

    Attributes:
        untracked: Further sources that it has used, such as "the network".
        problem: Why its result must not be cached. None: it can be.
        disturbed: The inputs that have changed while it ran. A database shows its transactions only in this way.
    """

    files: tuple[FileState, ...] = ()
    untracked: tuple[str, ...] = ()
    problem: str | None = None
    disturbed: tuple[str, ...] = ()

    @property
    def read(self) -> tuple[str, ...]:
        """The files that are inputs, and the listed folders and patterns that are not empty."""
        inputs = [each for each in self.files if not each.is_output and each.aspect != "directory"]
        shown = [each for each in inputs if each.names or each.value not in ("", "pattern", "folder")]
        return tuple(dict.fromkeys(readable(each.path) for each in shown))

    @property
    def written(self) -> tuple[str, ...]:
        """The files that are outputs."""
        return tuple(readable(each.path) for each in self.files if each.is_output and each.value not in ("", "folder"))

    @property
    def appended(self) -> tuple[str, ...]:
        """The outputs to which the call has only added."""
        return tuple(readable(each.path) for each in self.files if each.aspect == "appended")

    @property
    def removed(self) -> tuple[str, ...]:
        """The paths at which the call has left nothing."""
        return tuple(readable(each.path) for each in self.files if each.is_output and not each.value)


def escaped(text: str) -> str:
    """Return a path that UTF-8 can encode. Each byte that is not valid in it becomes a null and two digits."""
    return re.sub("[\udc80-\udcff]", lambda found: f"\0{ord(found[0]) & 0xFF:02x}", text)


def unescaped(text: str) -> str:
    """Reverse `escaped`."""
    return re.sub("\0(..)", lambda found: chr(0xDC00 + int(found[1], 16)), text)


def readable(text: str) -> str:
    """Return a path, escaped or not, as messages show it."""
    return escaped(text).replace("\0", "\\x")
