"""What the record of a run says about a step that uses the cache: why it ran, or where its result comes from."""

from __future__ import annotations

from enum import StrEnum

import msgspec


class ReasonKind(StrEnum):
    """Why a step has no current result."""

    NEW = "new"
    CODE = "code"
    """A function or a class has changed."""
    VARIABLE = "variable"
    ARGUMENT = "argument"
    INPUT = "input"
    """The result of another step has changed."""
    FILE = "file"
    ENVIRONMENT = "environment"
    """A library, its settings, or the resources of the step have changed."""
    INCOMPARABLE = "incomparable"
    """A part of the step cannot be compared, so it runs each time."""
    MISSING = "missing"
    """Nothing has changed, but the cache does not have the result, or it has expired."""
    REQUESTED = "requested"
    """The step does not use the cache, or a rerun starts from it."""


class Reason(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """One reason for which a step runs."""

    kind: ReasonKind
    text: str
    """Such as "`clean` changed"."""
    lines: str = ""
    """The changed lines. They start with "- " or "+ ", and those around them with two spaces."""


class CacheNote(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The use of the cache by one step."""

    reasons: tuple[Reason, ...] = ()
    """Why the step ran. For a result of an earlier run: why it is outdated. Empty: its result was current."""
    key: str = ""
    """The same for equal steps. Empty: the step has none."""
    result: str = ""
    """The digest of the result. Empty: unknown."""
    computed_at: float | None = None
    """When the result was computed, in seconds since 1970."""
    ran_s: float | None = None
    """How long that took. A cached step has saved this time."""
    read: tuple[str, ...] = ()
    """The files and folders that the step has read. Of very many, only the first."""
    written: tuple[str, ...] = ()
    more_files: int = 0
    """How many files are missing in `read` and `written`."""
    untracked: tuple[str, ...] = ()
    """The inputs whose changes are not noticed, such as "the network"."""
    problem: str = ""
    """Why the result was not cached. Empty: it was."""
    removed: tuple[str, ...] = ()
    """The paths that the step has removed, or would have removed."""
    appended: tuple[str, ...] = ()
    """The files in `written` to which it has only added."""

    @property
    def is_outdated(self) -> bool:
        """Whether there is a reason to run the step."""
        return bool(self.reasons)

    @property
    def why(self) -> str:
        """The first reasons in one line. Empty if there are none."""
        more = f" and {len(self.reasons) - 3:,} more" if len(self.reasons) > 3 else ""
        return "; ".join(reason.text for reason in self.reasons[:3]) + more


ALWAYS_RUNS = CacheNote(reasons=(Reason(ReasonKind.REQUESTED, "it always runs"),))
