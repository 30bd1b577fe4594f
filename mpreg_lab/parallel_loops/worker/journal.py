"""The files that iterations change ahead of their turn, with their old contents. The notebook can then undo that.

A journal is a temporary folder that the notebook and the nodes of its machine share during one parallel run. An
iteration *claims* a path before it changes the file:

    claims/<digest of the path>         the first claim, which is created atomically
    claims/<digest>.old                 the old content, until the iteration has had its turn
    claims/<digest>.others              the further claims, one on each line
    running/<number of an iteration>    its batch has claims, and has not ended

So two iterations that want one file find out before the second one writes. A claim is complete before the journal is
asked whether it is still open, and the notebook closes it before it reads the claims. No write escapes both.
"""

# Paths are texts, as in `engine/tracking`.
# ruff: noqa: PTH102, PTH105, PTH107, PTH110, PTH112, PTH118, PTH123, PTH202, PTH208

from __future__ import annotations

import hashlib
import json
import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from enum import StrEnum
from typing import NamedTuple

from mpreg_lab.effects import Version
from mpreg_lab.engine.tracking.observer import version_of

_SHARE_OF_DISK = 0.25
"""A copy may take this share of the free space."""


class Use(StrEnum):
    """What an iteration is about to do with a path."""

    WRITES = "writes"
    APPENDS = "appends"
    NAMES = "names"
    """It passes the path to a program or to native code, which may only read it."""
    IN_TURN = "in turn"
    """The notebook uses it, so there is nothing to undo."""


class Place(NamedTuple):
    """A moment in the order of plain Python.

    Attributes:
        position: The length of the iteration's trace.
    """

    iteration: int
    position: int = 0


class Claim(NamedTuple):
    """A use of a real path, and the version of its file before that."""

    path: str
    use: Use
    place: Place
    version: Version


class Journal:
    """One process's access to a journal. Its methods raise OSError if the folder is full or gone."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self._claims = os.path.join(folder, "claims")
        self._running = os.path.join(folder, "running")
        self._open = os.path.join(folder, "open")

    def open(self) -> None:
        """Let iterations change files."""
        os.mkdir(self._open)

    def close(self) -> None:
        """End each iteration at its next change of a file."""
        with suppress(FileNotFoundError):
            os.rmdir(self._open)  # noqa: PTH106

    @property
    def is_open(self) -> bool:
        """Whether iterations may change files."""
        return os.path.exists(self._open)

    @property
    def is_used(self) -> bool:
        """Whether a node has made a claim."""
        return os.path.exists(self._running)

    # --- batches ---

    def begin_batch(self, first: int) -> None:
        """Note that a batch is about to make its first claim."""
        for folder in (self._running, os.path.join(self._running, str(first))):
            with suppress(FileExistsError):
                os.mkdir(folder)

    def end_batch(self, first: int) -> None:
        """Note that it changes no further file."""
        with suppress(OSError):
            os.rmdir(os.path.join(self._running, str(first)))  # noqa: PTH106

    @property
    def has_running_batch(self) -> bool:
        """Whether a batch with claims has not ended."""
        return self.is_used and bool(os.listdir(self._running))

    # --- claims ---

    def claim(self, claim: Claim) -> bool:
        """Make the first claim to a path. Return False if there is one already."""
        with suppress(FileExistsError):
            os.mkdir(self._claims)
        try:
            with open(self._file(claim.path), "x", encoding="ascii") as file:
                file.write(f"{json.dumps(claim)}\n")
        except FileExistsError:
            return False
        return True

    def join(self, claim: Claim) -> None:
        """Make a further claim."""
        with open(f"{self._file(claim.path)}.others", "a", encoding="ascii") as file:
            file.write(f"{json.dumps(claim)}\n")

    def claims_to(self, path: str) -> list[Claim]:
        """Return the claims to a real path, beginning with the first one."""
        return _claims_in(self._file(path))

    def all_claims(self) -> Iterator[list[Claim]]:
        """Yield the claims to each path."""
        for name in os.listdir(self._claims) if self.is_used and os.path.isdir(self._claims) else ():
            if "." not in name and (claims := _claims_in(os.path.join(self._claims, name))):
                yield claims

    def forget(self, path: str) -> None:
        """Remove the claims to a path."""
        self.drop_copy(path)
        for suffix in (".others", ""):
            with suppress(FileNotFoundError):
                os.remove(self._file(path) + suffix)

    # --- old contents ---

    def copy_of(self, path: str) -> str:
        """Return where the old content of a file is, if it has been kept."""
        return f"{self._file(path)}.old"

    def keep_copy(self, path: str, size_bytes: int) -> None:
        """Keep the first bytes of a file, unless that has been done."""
        copy = self.copy_of(path)
        if os.path.exists(copy):
            return
        if size_bytes > _SHARE_OF_DISK * shutil.disk_usage(self.folder).free:
            raise OSError(f"{self.folder} has no room for a copy")
        partial = f"{copy}.partial"
        shutil.copy2(path, partial)
        if os.path.getsize(partial) > size_bytes:
            os.truncate(partial, size_bytes)
        os.replace(partial, copy)

    def drop_copy(self, path: str) -> None:
        """Free the space of an old content."""
        with suppress(OSError):
            os.remove(self.copy_of(path))

    def _file(self, path: str) -> str:
        return os.path.join(self._claims, hashlib.sha256(os.fsencode(path)).hexdigest())


def claim_for(path: str, use: Use, place: Place) -> Claim:
    """Return the claim to a path as it is now."""
    real = real_path(path)
    return Claim(real, use, place, version_of(real))


def real_path(path: str) -> str:
    """Return the form in which a journal has a path. A write through a link changes the file behind it."""
    return os.path.normcase(os.path.realpath(path))


def _claims_in(file: str) -> list[Claim]:
    claims = []
    for name in (file, f"{file}.others"):
        try:
            with open(name, encoding="ascii") as opened:
                lines = [line for line in opened if line.endswith("\n")]  # Another line is being written.
        except FileNotFoundError:
            break
        for path, use, place, version in map(json.loads, lines):
            claims.append(Claim(path, Use(use), Place(*place), version and tuple(version)))
    return claims
