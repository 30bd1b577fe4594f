"""The cached results of a store.

A file has a line with its format and its Python, the number of parts of the value (4 bytes), their lengths (8 bytes
each), and the parts. Format 1 lacks the line. Files of newer formats count as missing.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path

from mpreg_lab import runtime
from mpreg_lab.errors import MpregError, StoreError
from mpreg_lab.system.files import remove, remove_folder
from mpreg_lab.system.permissions import make_folder
from mpreg_lab.values.payload import Packed, Payload

from .files import check_private, content_of, make_private, split, write
from .foreign_code import PYTHON, without_foreign_code

_TITLE = f"mpreg_lab cache, format 3, Python {PYTHON}\n".encode()
_KNOWN_TITLES = re.compile(rb"mpreg_lab cache, format [23], Python (?P<python>[\w. ]+)\n|(?=\0)")


class CacheFolder:
    """The cached results of a store, in one file each. All nodes on this machine use it, from any thread.

    Without the necessary space or permissions, nothing is cached.

    Args:
        max_bytes: When the files exceed this size, the least recently used ones are removed.
    """

    def __init__(self, folder: Path, max_bytes: int) -> None:
        self.folder, self.max_bytes = folder, max_bytes
        self._store = folder.parent
        self._unchecked_bytes = max_bytes
        """How much was written since the size was last checked."""

    @property
    def size_bytes(self) -> int:
        return sum(state.st_size for _, state in self._files())

    def read(self, key: str, ttl_s: float | None) -> Packed | None:
        """Return a result without loading it. None if there is none, or it is older than `ttl_s`."""
        path = self.folder / key
        try:
            state = path.stat()
            check_private(self._store)
            if ttl_s is not None and runtime.time() - state.st_mtime > ttl_s:
                return None
            os.utime(path, (runtime.time(), state.st_mtime))
            return _unpacked(content_of(path))
        except (OSError, StoreError):
            return None

    def get(self, key: str, ttl_s: float | None) -> Payload | None:
        """Return a result, or None if there is none, it is older than `ttl_s`, or it cannot be loaded here."""
        if (packed := self.read(key, ttl_s)) is None:
            return None
        found = Payload.packed(*packed)
        try:
            found.value()
        except MpregError:  # The class of the result has been changed or removed.
            return None
        return found

    def put(self, key: str, packed: Packed) -> bool:
        """Save a result. Return whether that was possible."""
        head, buffers = packed
        parts = (head, *buffers)
        lengths = [len(parts).to_bytes(4), *(len(part).to_bytes(8) for part in parts)]
        with suppress(OSError, StoreError):
            make_private(self.folder.parent)
            make_folder(self.folder)
            try:
                write(self.folder / key, (_TITLE, b"".join(lengths), *parts))
            except OSError:
                remove(self.folder / key)  # It has the result that this one replaces.
                raise
            self._unchecked_bytes += sum(map(len, parts))
            if self._unchecked_bytes > self.max_bytes // 20:
                self._remove_oldest()
            return True
        return False

    def clear(self) -> None:
        remove_folder(self.folder)

    def _remove_oldest(self) -> None:
        self._unchecked_bytes = 0
        files = sorted(self._files(), key=lambda file: file[1].st_atime_ns)
        total_bytes = sum(state.st_size for _, state in files)
        for path, state in files:
            if total_bytes <= self.max_bytes:
                break
            with suppress(PermissionError):  # Another program has it open.
                remove(path)
            total_bytes -= state.st_size

    def _files(self) -> list[tuple[Path, os.stat_result]]:
        found: list[tuple[Path, os.stat_result]] = []
        for path in self.folder.glob("*"):
            with suppress(OSError):  # Another node has removed it.
                found.append((path, path.stat()))
        return found


def _unpacked(content: memoryview) -> Packed | None:
    """Return the value in a file. None if it is damaged, has a newer format, or contains code of another Python."""
    if (title := _KNOWN_TITLES.match(content)) is None:
        return None
    python = None if title["python"] is None else bytes(title["python"]).decode()
    content = content[title.end() :]
    count = min(int.from_bytes(content[:4]), len(content) // 8)
    lengths = [int.from_bytes(content[start : start + 8]) for start in range(4, 4 + 8 * count, 8)]
    packed = split(content[4 + 8 * count :], lengths)
    return packed if packed is not None and without_foreign_code(packed, python) is packed else None
