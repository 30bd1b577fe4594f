"""Claims the files that the iterations of a batch are about to change, so that the notebook can undo that."""

# Paths are texts, as in `engine/tracking`.
# ruff: noqa: PTH109, PTH110, PTH113, PTH122

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import NamedTuple

from mpreg_lab.engine.tracking.observer import version_of

from .journal import Claim, Journal, Place, Use, claim_for

_LARGE_INPUT_BYTES = 64 << 20
"""A larger file is taken for an input if its command also names a file that does not exist yet."""


class Refusal(NamedTuple):
    """Why an iteration must not change a file.

    Attributes:
        kind: "shared" if another iteration uses the file too, and otherwise "refused".
    """

    text: str
    kind: str = "refused"


class Claims:
    """The claims of one batch.

    Args:
        folder: That of the journal. On another machine, it does not exist.
        first: The number of the batch's first iteration.
        shared: The uses in which iterations may share a file, because the user has declared them independent.
    """

    def __init__(self, folder: str, first: int, shared: Sequence[Use]) -> None:
        self._journal = Journal(folder)
        self._is_reachable = os.path.exists(folder)
        self._first = self._iteration = first
        self._shared = shared
        self._has_begun = False
        self._granted: set[tuple[str, Use]] = set()

    def next_iteration(self) -> None:
        """Note that an iteration has ended."""
        self._iteration += 1
        self._granted.clear()

    def close(self) -> None:
        """Note that the batch has ended."""
        if self._has_begun:
            self._journal.end_batch(self._first)

    def ask(self, path: str, use: Use, position: int, *, is_input: bool = False) -> Refusal | None:
        """Prepare for a change of a file, at a position in the trace. None: the iteration may make it."""
        if not self._is_reachable:
            destroys = use is Use.WRITES and os.path.isfile(path)
            return Refusal(f"overwrites {short(path)}, which the notebook could not undo") if destroys else None
        if (path, use) not in self._granted:
            if os.path.exists(path) and not os.path.isfile(path):
                return None
            try:
                refusal = self._claim(claim_for(path, use, Place(self._iteration, position)), is_input=is_input)
            except OSError as error:
                refusal = Refusal(f"changes {short(path)}, which the notebook could not undo ({error})")
            if refusal is not None and self._journal.is_open:
                return refusal
            self._granted.add((path, use))
        return None if self._journal.is_open else Refusal(shares(path), "shared")

    def _claim(self, claim: Claim, *, is_input: bool) -> Refusal | None:
        journal = self._journal
        if not self._has_begun:
            self._has_begun = True
            journal.begin_batch(self._first)
        if not journal.claim(claim):
            claims = journal.claims_to(claim.path)
            others = [each for each in claims if each.place.iteration != claim.place.iteration]
            if others or not claims:
                if not self._can_share(claim, others):
                    return Refusal(shares(claim.path), "shared")
                journal.join(claim)
                return None
            first = claims[0]
        else:
            first = claim
        if first.version is not None and claim.version is not None and claim.use is not Use.APPENDS and not is_input:
            journal.keep_copy(claim.path, first.version[1])
        return None

    def _can_share(self, claim: Claim, others: list[Claim]) -> bool:
        if Use.WRITES in self._shared:
            return True
        uses = {claim.use, *(each.use for each in others)} - {Use.IN_TURN}
        if uses == {Use.NAMES}:  # Programs may share an input, which is still as the first one has found it.
            return all(each.version == claim.version for each in others)
        return uses.issubset(self._shared)


def has_new_file(words: Sequence[str]) -> bool:
    """Whether a command names a file that does not exist yet, which is probably its output."""
    return any(is_file_name(word) and not os.path.exists(word) for word in words)


def is_input(path: str, *, has_output: bool) -> bool:
    """Whether a file that a command names needs no copy."""
    version = version_of(path)
    return version is not None and (not os.access(path, os.W_OK) or (has_output and version[1] > _LARGE_INPUT_BYTES))


def is_file_name(text: str) -> bool:
    """Whether a text ends with an extension such as ".mp4"."""
    extension = os.path.splitext(text)[1][1:]
    return extension.isalnum() and extension[0].isalpha() and "://" not in text


def short(path: str) -> str:
    """Return a path for a message."""
    return repr(path.removeprefix(os.getcwd() + os.sep))


def shares(path: str) -> str:
    """Return why a loop that writes a shared file runs in order."""
    return f"writes to {short(path)}, which another iteration uses too"
