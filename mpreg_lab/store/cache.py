"""The cached results of a store.

A file has a line with its format and its Python, the number of parts of the value (4 bytes), their lengths (8 bytes
each), and the parts. Format 1 lacks the line. Files of newer formats count as missing.

If the line also has a digest, the value is in the shared file `KEY.DIGEST`. The parts are then its lengths, its pickle
or nothing (see `LargeValue`), and the notes about it.

Each result is written at once, also in a batch of calls, so that a crash loses none.
"""

from __future__ import annotations

import os
import re
import struct
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path

from mpreg_lab import runtime
from mpreg_lab.errors import MpregError, StoreError
from mpreg_lab.system.files import remove, remove_folder
from mpreg_lab.system.permissions import create_file, make_folder
from mpreg_lab.values.payload import Packed, Payload

from .files import LARGE_BYTES, check_private, content_of, make_private, split, write
from .foreign_code import PYTHON, without_foreign_code
from .shared import BLOCK_BYTES, LargeValue, SharedFiles, identity, length_of, size_once, space_of

_TITLE = f"mpreg_lab cache, format 4, Python {PYTHON}"
_KNOWN_TITLES = re.compile(
    rb"mpreg_lab cache, format [234], Python (?P<python>[\w. ]+)(, value (?P<digest>[0-9a-f]{32}))?\n|(?=\0)"
)


class CacheFolder:
    """The cached results of a store, under their keys. All nodes on this machine use it, from any thread.

    Without the necessary space or permissions, nothing is cached.

    Args:
        max_bytes: When the files exceed this size, the least recently used ones are removed.
    """

    def __init__(self, folder: Path, max_bytes: int) -> None:
        self.folder, self.max_bytes = folder, max_bytes
        self._store = folder.parent
        self._prefix = f"{folder}{os.sep}"  # Making a Path takes longer than the system call.
        self.shared = SharedFiles(self._store)
        self._counts_blocks = self._store / "cache-counts-blocks"
        """Releases up to 0.4.0 limited the lengths of the files. Their caches keep that limit, so they lose nothing."""
        self.problem = ""
        """Why the last result was not saved. Empty: it was."""
        self._may_be_new = True
        self._unchecked_bytes = max_bytes
        """How much was written since the size was last checked."""

    @property
    def size_bytes(self) -> int:
        return size_once(state for _, state in self.files())

    def has(self, key: str, ttl_s: float | None = None) -> bool:
        """Return whether a key has a file that is not older than `ttl_s`. The file may be damaged."""
        if ttl_s is None:
            return os.access(self._prefix + key, os.F_OK)
        try:
            return runtime.time() - (self.folder / key).stat().st_mtime <= ttl_s
        except OSError:
            return False

    def read(self, key: str, ttl_s: float | None) -> Packed | None:
        """Return a result without loading it. None if there is none, or it is older than `ttl_s`."""
        path = self._prefix + key
        try:
            state = os.stat(path)  # noqa: PTH116
            check_private(self._store)
            if ttl_s is not None and runtime.time() - state.st_mtime > ttl_s:
                return None
            os.utime(path, (runtime.time(), state.st_mtime))
            return self._unpacked(key, content_of(path))
        except OSError, StoreError:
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

    def put(self, key: str, packed: Packed, notes: int = 0) -> bool:
        """Save a result. Return whether that was possible.

        Args:
            notes: The number of buffers at the end that are about the value, and not a part of it.
        """
        try:
            if os.access(self._prefix, os.F_OK):
                check_private(self._store)
            else:
                make_private(self._store)
                make_folder(self.folder)
                self._may_be_new = True
            if self._may_be_new:
                self._mark_if_new()
            replaced = self._digest(key) if self.has(key) else None
            digest = None
            try:
                digest = self._write(key, packed, notes)
            except OSError:
                remove(self.folder / key)  # It has the result that this one replaces.
                raise
            finally:
                if replaced not in (None, digest):
                    remove(self.folder / f"{key}.{replaced}")
                    self.shared.remove_unused([str(replaced)])
            self._unchecked_bytes += len(packed[0]) + sum(map(len, packed[1])) + BLOCK_BYTES
            if self._unchecked_bytes > self.max_bytes // 20:
                self._remove_oldest()
        except StoreError as exc:
            self.problem = str(exc)
        except OSError as exc:
            self.problem = f"the store {str(self._store)!r} cannot be written: {exc.strerror or exc}"
        else:
            self.problem = ""
            return True
        return False

    def remove(self, key: str) -> None:
        """Remove a result, if that is possible."""
        if self.has(key):
            with suppress(OSError):
                digest = self._digest(key)
                remove(self.folder / key)
                if digest is not None:
                    remove(self.folder / f"{key}.{digest}")
                    self.shared.remove_unused([digest])

    def clear(self) -> None:
        remove_folder(self.folder)
        self.shared.remove_unused()

    def files(self) -> list[tuple[Path, os.stat_result]]:
        """Return all files in the folder."""
        found: list[tuple[Path, os.stat_result]] = []
        for path in self.folder.glob("*"):
            with suppress(OSError):  # Another node has removed it.
                found.append((path, path.stat()))
        return found

    def _mark_if_new(self) -> None:
        """Let the limit count blocks if there are no results. The log of file digests can precede the first one."""
        with os.scandir(self.folder) as entries:
            if all(entry.name.startswith("file_digests") for entry in entries):
                create_file(self._counts_blocks).close()
        self._may_be_new = False

    def _write(self, key: str, packed: Packed, notes: int) -> str | None:
        """Write a result. Return the digest of its value if that has its own file."""
        head, buffers = packed
        of_value = buffers[: len(buffers) - notes]
        title, parts, digest = _TITLE, (head, *buffers), None
        if len(head) + sum(map(len, of_value)) >= LARGE_BYTES:
            value = LargeValue([head], of_value)
            title, digest = f"{title}, value {value.digest}", value.digest
            self.shared.save(value, self.folder / f"{key}.{digest}")
            parts = struct.pack(f">{len(value.lengths)}Q", *value.lengths), value.head or b"", *buffers[len(of_value) :]
        lengths = struct.pack(f">I{len(parts)}Q", len(parts), *map(len, parts))
        write(self._prefix + key, (f"{title}\n".encode(), lengths, *parts))
        return digest

    def _digest(self, key: str) -> str | None:
        """Return the digest of the value that has its own file under this key."""
        title = _KNOWN_TITLES.match(content_of(self.folder / key))
        return None if title is None or title["digest"] is None else bytes(title["digest"]).decode()

    def _unpacked(self, key: str, content: memoryview) -> Packed | None:
        """Return the value of a file. None if it is damaged, has a newer format, or has code of another Python."""
        if (title := _KNOWN_TITLES.match(content)) is None:
            return None
        python = None if title["python"] is None else bytes(title["python"]).decode()
        content = content[title.end() :]
        count = min(int.from_bytes(content[:4]), len(content) // 8)
        packed = split(content[4 + 8 * count :], _lengths(content[4 : 4 + 8 * count]))
        if packed is not None and packed[1] and title["digest"] is not None:
            lengths, (head, *notes) = packed
            digest = bytes(title["digest"]).decode()
            value = self.shared.read(self.folder / f"{key}.{digest}", digest, head or None, _lengths(lengths))
            packed = None if value is None else (value[0], (*value[1], *notes))
        return packed if packed is not None and without_foreign_code(packed, python) is packed else None

    def _remove_oldest(self) -> None:
        self._unchecked_bytes = 0
        files = self.files()
        size_of = space_of if self._counts_blocks.exists() else length_of
        total_bytes = size_once((state for _, state in files), size_of)
        links = Counter(identity(state) for _, state in files)
        results: dict[str, list[tuple[Path, os.stat_result]]] = defaultdict(list)
        for path, state in sorted(files, key=lambda file: file[0].name):
            results[path.stem].append((path, state))
        for result in sorted(results.values(), key=lambda each: each[0][1].st_atime_ns):
            if total_bytes <= self.max_bytes:
                break
            for path, state in result:
                with suppress(PermissionError):  # Another program has it open.
                    remove(path)
                links[identity(state)] -= 1
                total_bytes -= 0 if links[identity(state)] else size_of(state)
        self.shared.remove_unused()


def _lengths(content: bytes | memoryview) -> list[int]:
    return [int.from_bytes(content[start : start + 8]) for start in range(0, len(content), 8)]
