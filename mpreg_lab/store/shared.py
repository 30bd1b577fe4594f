"""Large values are on the disk once. Each run and cached result has its own hard link to the file.

The file system counts the links, so no removal, race or kill can take a value from another owner. `by-digest/DIGEST` is
a further link, by which equal values find the file. Without it, or without hard links, the next owner writes a copy.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from mpreg_lab import runtime
from mpreg_lab.system import files
from mpreg_lab.system.permissions import make_folder
from mpreg_lab.values.comparing.hashing import digest_of, new_hash
from mpreg_lab.values.mappings import place_of
from mpreg_lab.values.payload import Packed

from .files import LARGE_BYTES, StoredFile, content_of, files_in, split, write

BLOCK_BYTES = 4096
"""The unit in which the common file systems give space to a file."""
_ALIGNMENT = 64
"""Each part begins at a multiple of this, so that arrays can be mapped."""
_SHORT_HEAD_BYTES = 16 << 10
_OURS = re.compile(r"[0-9a-f]{32}(\.[0-9a-f]{8})?|[0-9a-f]{12}\.removed")

Parts = Sequence[bytes | memoryview]


class LargeValue:
    """A value that is divided into the content of its file, and what its owner keeps.

    Args:
        head: The pickle, in any number of parts.

    Attributes:
        head: A short pickle is not in the file. Equal arrays then share it, whatever object contains them.
        lengths: The lengths of the pickle and of its buffers.
        size_bytes: The size of the parts in the file.
        source: The file from which the parts are mapped. None: they are in memory.
    """

    def __init__(self, head: Parts, buffers: Parts) -> None:
        self.lengths = [sum(map(len, head)), *map(len, buffers)]
        is_short = self.lengths[0] < _SHORT_HEAD_BYTES and sum(self.lengths[1:]) >= LARGE_BYTES
        self.head = b"".join(head) if is_short else None
        self.size_bytes = sum(self.lengths[is_short:])
        self.content = [] if is_short else [*head, bytes(-self.lengths[0] % _ALIGNMENT)]
        for buffer in buffers:
            self.content += (buffer, bytes(-len(buffer) % _ALIGNMENT))
        self.source = _source(buffers if is_short else [*head, *buffers])
        self.digest = _digest(self.content) if self.source is None else self.source.digest


class SharedFiles:
    """The files of the large values of a store. All programs and threads can use them at the same time."""

    def __init__(self, store: Path) -> None:
        self.folder = store / "by-digest"

    def save(self, value: LargeValue, path: Path) -> bool:
        """Give an owner the file of a value under this path. Return False if others cannot share it."""
        shared = self.folder / value.digest
        if self._has(value) and _link(shared, path):
            return True
        write(path, value.content)
        try:
            make_folder(self.folder)
            shared.hardlink_to(path)
        except FileExistsError:
            # Another owner was faster. Or that file is damaged, or has as many links as the file system allows.
            return (self._has(value) and _link(shared, path)) or _link(path, shared)
        except OSError:
            return False
        return True

    def read(self, path: Path, digest: str, head: bytes | memoryview | None, lengths: Sequence[int]) -> Packed | None:
        """Return the value of an owner. None if its file is missing or incomplete. See `LargeValue`."""
        packed = split(content_of(path, self.folder / digest), lengths[head is not None :], _ALIGNMENT)
        return packed if packed is None or head is None else (head, (packed[0], *packed[1]))

    def find(self, head: Parts, buffers: Parts) -> Packed | None:
        """Return an equal value that is mapped from its file. None if the store has none."""
        if sum(map(len, head)) + sum(map(len, buffers)) < LARGE_BYTES:
            return None
        value = LargeValue(head, buffers)
        with suppress(OSError):
            if self._has(value):
                return self.read(self.folder / value.digest, value.digest, value.head, value.lengths)
        return None

    def remove_unused(self, digests: Iterable[str] | None = None) -> None:
        """Remove the files that have no owner, among these or among all."""
        with suppress(OSError):
            for path in files_in(self.folder) if digests is None else [self.folder / each for each in digests]:
                with suppress(OSError):
                    if _OURS.fullmatch(path.name) and path.stat().st_nlink == 1:
                        files.remove(path)

    def _has(self, value: LargeValue) -> bool:
        """Whether the file of a value exists and is intact. A damaged one must not replace a good value."""
        shared = self.folder / value.digest
        try:
            if value.source is not None and os.path.samestat(value.source.status, shared.stat()):
                return True
            return digest_of(content_of(shared)).hex() == value.digest
        except OSError:
            return False


def length_of(status: os.stat_result) -> int:
    """Return the length of a file."""
    return status.st_size


def space_of(status: os.stat_result) -> int:
    """Return the space that a file takes: whole blocks, which is 16 times the length of a cached number."""
    # Not `st_blocks`: Windows lacks it, and some file systems update it only seconds after a write.
    return status.st_size + -status.st_size % BLOCK_BYTES


def size_once(statuses: Iterable[os.stat_result], size_of: Callable[[os.stat_result], int] = space_of) -> int:
    """Return the size of files, of which several may be links to the same one."""
    return sum({identity(status): size_of(status) for status in list(statuses)}.values())


def identity(status: os.stat_result) -> object:
    """Return what the links to one file have in common. File systems without links may give all files one number."""
    return status.st_ino if status.st_nlink > 1 else (id(status),)


def _digest(parts: Parts) -> str:
    hashed = new_hash()
    for part in parts:
        hashed.update(part)
    return str(hashed.digest().hex())


def _source(parts: Parts) -> StoredFile | None:
    """Return the file that consists of exactly these mapped parts, so that they need not be read for their digest."""
    file, at = None, 0
    for part in filter(len, parts):
        region, position = place_of(part) or (None, 0)
        if type(region) is not StoredFile or position != at or file not in (None, region):
            return None
        file, at = region, at + len(part) + -len(part) % _ALIGNMENT
    return file if file is not None and file.digest and file.size_bytes == at else None


def _link(source: Path, target: Path) -> bool:
    """Give a file a further name, which replaces another file. Return whether that was possible."""
    new = target.with_suffix(f".{runtime.token_hex(4)}")
    try:
        with suppress(FileExistsError):
            target.hardlink_to(source)
            return True
        if not target.samefile(source):
            new.hardlink_to(source)
            try:
                files.replace(new, target)
            finally:
                files.remove(new)
    except OSError:
        return False
    return True
