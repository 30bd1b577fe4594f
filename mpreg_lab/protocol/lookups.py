"""What a node reports about a call that uses the cache. The entry node compares it with the last run of the step."""

from __future__ import annotations

import msgspec

from mpreg_lab.types import StepName
from mpreg_lab.workflow.cache_notes import CacheNote, ReasonKind

from .file_states import Observed


class KeyPart(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One of the things that the key of a call consists of, apart from its arguments."""

    kind: ReasonKind
    name: str
    """How a reason names it: "`clean`", "the version of pandas"."""
    digest: str
    text: str = ""
    """Its source code, or its value if that is a number. Other values are not shown, because they can be secrets."""


class KeyArgument(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An argument of a call."""

    name: str
    digest: str
    text: str = ""
    """See KeyPart."""
    is_label: bool = False
    """Whether it is a name, a number or a path. In a fan-out, another such value makes a new step."""
    reference: str = ""
    """The result or the part of a result that the argument is, such as `rows['total']`. Empty: it is none."""
    inputs: tuple[tuple[StepName, str], ...] = ()
    """The whole results that it contains, with their digests."""

    @property
    def is_pending(self) -> bool:
        """Whether it stands for a result that is not known yet, in a dry run."""
        return not self.digest


class Lookup(msgspec.Struct, frozen=True, omit_defaults=True):
    """The use of the cache by one call."""

    note: CacheNote
    """It has only those reasons that the node knows itself, such as changed files."""
    arguments: tuple[KeyArgument, ...] = ()
    parts: tuple[KeyPart, ...] = ()
    """A cached call omits them if the node has reported the same for this line of the workflow and this run."""
    observed: Observed | None = None
    """What a stage has used. None: it is no stage, or its result may depend on more than its key and these."""
    disturbed: tuple[str, ...] = ()
    """See `Observed.disturbed`."""


class StagesSeen(msgspec.Struct, frozen=True, omit_defaults=True):
    """What the stages of a statement have done. Its rest adds that to the result of the whole statement."""

    observed: Observed
    outputs: list[list[str]]
    """For each loop, the output of its steps in the order of their turns."""
    ran_s: float = 0.0


class EarlierWrite(msgspec.Struct, frozen=True, order=True, gc=False):
    """A step of a cell that may have written files before a call."""

    at: float
    """When it has run, in seconds since 1970."""
    step: str
    files: tuple[str, ...] = ()
    """The files that count for a call which runs a program. Empty text: any file. `*`: too many to list."""
    databases: tuple[str, ...] = ()
    """The files that can be databases, and the other outputs of their writer. Empty: it may have written more."""
