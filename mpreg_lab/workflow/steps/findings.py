"""Findings: what a step of a cell has changed besides its result, and what that result shares with its arguments.

Like notices, they are in the output of the step, so the record, the store and the cache have them. They have no
sentence. Only the cell knows whether a change was expected, and whether another line would have seen it.
"""

from __future__ import annotations

from typing import Any, Literal

import msgspec
from msgspec.structs import replace

from mpreg_lab.effects import Effect

from .notices import Notice

PROCESS, ARGUMENTS = "process", "arguments"
EVERYTHING = PROCESS, ARGUMENTS
"""What a node can watch during a step. PROCESS includes the variables of its functions, and the global generators."""
FILES = "files"
"""Only watched if another line, or another item of a loop, may run at the same time. It needs no PROCESS."""
LOOKS = "looks"
"""With FILES: a test of a path counts as reading it, as does a pattern. An early item finds no file to open."""
PROGRAMS = "programs"
"""With FILES: the paths in its commands count. They count as changed even if another step has done that meanwhile."""
SHARED_MAPS = "shared maps"
"""With FILES: a writable memory map of an existing file counts as reading it. Independent calls fill its parts.
If the call has made the file itself, its findings also have `Effect.MADE` for it."""
STAMP = "stamp of "
"""With FILES, and followed by a path that the code gives to a library. Native code opens it without an audit event."""
OWN_LOCKS = "own locks"
"""No other step has a lock that is inside the arguments of this one, so that their copies need no warning."""
OWNS = "owns "
"""Followed by the name of a step whose result no other step uses, and that no variable keeps."""

Slot = int | str
"""The position or the keyword of an argument, or OWNER."""
OWNER = "<self>"
"""The object whose method a step calls."""
Path = tuple[tuple[Literal["item", "attribute", "cell"], int | str], ...]
"""The way from a value to one of its parts."""
SOMEWHERE: Path = (("cell", -1),)
"""The end of a path that stands for unknown places in a value."""
_Layout = tuple[tuple[int, ...], int, tuple[int, ...], bool, int | None]


class ChangedArgument(msgspec.Struct, frozen=True, array_like=True):
    """An argument that a step has changed.

    Attributes:
        is_inside: Whether it is a container or a table, and one of the objects that it had has changed.
        is_replaced: Whether the next call would overwrite the change, as with the fit of most models.
        is_generator: Whether it is a random generator.
        dropped: The keys under which a dict no longer has its earlier objects.
        may_be_inside: Whether it is another kind of value with parts, of which any can have changed.
    """

    slot: Slot
    is_inside: bool = False
    is_replaced: bool = False
    is_generator: bool = False
    dropped: tuple[int | str, ...] = ()
    may_be_inside: bool = False


class Link(msgspec.Struct, frozen=True, array_like=True):
    """An object that is both in the result of a step and in an argument. A path of None cannot be written down.

    Attributes:
        slot: That of the argument, or the name of a variable of the function: see `reached_variables`.
        is_view: Whether the result is another array that shares memory with the argument.
        layout: The `Layout` of that view. None: the notebook cannot make it.
        is_entangled: Whether the result is a part of the argument that shares objects with its other parts.
        more: The further objects that the same two containers share, each with its last key in both paths.
    """

    slot: Slot
    in_result: Path | None
    in_argument: Path | None
    is_view: bool = False
    is_entangled: bool = False
    layout: _Layout | None = None
    more: tuple[tuple[int | str, int | str], ...] = ()


class CommonMemory(msgspec.Struct, frozen=True, array_like=True):
    """Arrays within the result of a step that share their memory. Paths and layouts are as in `Link`.

    Attributes:
        views: The path and the layout of each view.
        whole: The path of the object of which they are views.
        size_bytes: The size of their memory, if the result has no such object. Otherwise, 0.
    """

    views: tuple[tuple[Path | None, _Layout | None], ...]
    whole: Path | None
    size_bytes: int = 0

    @property
    def paths(self) -> list[Path | None]:
        """Those of the views, and then that of the whole if there is one."""
        return [path for path, _ in self.views] + ([] if self.size_bytes else [self.whole])


class StampedFile(msgspec.Struct, frozen=True, array_like=True):
    """A file whose size and time were compared before and after a step: see STAMP.

    Attributes:
        text: The path as the code has it.
        path: The absolute path.
        has_changed: Whether this step, or another one at the same time, has changed the file.
    """

    text: str
    path: str
    has_changed: bool


class Findings(msgspec.Struct, frozen=True, omit_defaults=True):
    """What was found during a step.

    Attributes:
        others: The name and the kind of each other change: see `Change`.
        has_copies: Whether its functions had copies of the variables of the notebook.
        is_apart: Whether it ran in another process than the notebook.
        files: Its `Effects` on paths. A database counts as changed even if another step has done that meanwhile.
            A folder that it has listed ends with a separator.
        stamped: The further files that it may have used in native code.
        states: For each global generator that it has seeded on a node process, the state that it has left: see
            `left_states`. Empty: it has undone its seed.
        doubts: Its notices about results. Filters of warnings decide whether these are shown, but not what follows.
        drawn: The copies of random generators from which it has drawn: see `note_draw`.
    """

    arguments: tuple[ChangedArgument, ...] = ()
    links: tuple[Link, ...] = ()
    others: tuple[tuple[str, str], ...] = ()
    has_copies: bool = False
    is_apart: bool = False
    files: tuple[tuple[str, Effect], ...] = ()
    stamped: tuple[StampedFile, ...] = ()
    states: tuple[tuple[str, bytes], ...] = ()
    doubts: tuple[Notice, ...] = ()
    drawn: tuple[str, ...] = ()
    common: tuple[CommonMemory, ...] = ()

    def without_function(self) -> Findings:
        """Return them for a step whose function was sent as its first argument, with the positions of the cell."""

        def moved(parts: tuple[Any, ...]) -> tuple[Any, ...]:
            return tuple([replace(each, slot=each.slot - 1) if type(each.slot) is int else each for each in parts])

        return replace(self, arguments=moved(self.arguments), links=moved(self.links))
