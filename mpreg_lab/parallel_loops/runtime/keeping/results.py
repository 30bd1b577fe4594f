"""Where the notebook keeps the results of its own calls: in the store of the cell's cache, or else in its memory."""

from __future__ import annotations

import functools
import os
import weakref
from pathlib import Path
from typing import Any

from mpreg_lab import runtime, terminal
from mpreg_lab.engine.tracking import keep_digests_in
from mpreg_lab.errors import StoreError
from mpreg_lab.node.cache.cache import CACHE_BYTES, LARGEST_PART, KeptResults
from mpreg_lab.node.cache.untracked import may_outlive_kernel
from mpreg_lab.store import CacheFolder, Store
from mpreg_lab.store.default import current_store
from mpreg_lab.system import IN_BROWSER
from mpreg_lab.values.payload import Packed

_NOTES = 2
"""The buffers at the end of a result that are no part of its value."""


class _Memory:
    """Results that no store has. Like those on nodes, they last until the cluster stops or its cache is cleared."""

    def __init__(self) -> None:
        self.results = KeptResults()
        self._client: weakref.ref[Any] | None = None
        self._clearings = 0

    def follow(self, cluster: Any) -> None:
        client = None if cluster is None else cluster.submitter
        clearings = 0 if client is None else client.cache_clearings
        is_other = self._client is not None and (client is None or self._client() is not client)
        if is_other or clearings != self._clearings:
            self.results.clear()
        self._client = None if client is None else weakref.ref(client)
        self._clearings = clearings


memory = _Memory()


class Results:
    """The results for one cell.

    Args:
        cluster: That of the cell. None: none is running.

    Attributes:
        warning: What the user should know about the last result that was kept. May be empty.
    """

    def __init__(self, cluster: Any) -> None:
        memory.follow(cluster)
        store, self._is_default = _store_of(cluster)
        self._folder = None if store is None else _folder_at(store.cache.folder, store.max_bytes)
        if self._folder is not None:
            keep_digests_in(self._folder.folder)
        self.warning = ""

    def read(self, key: str) -> Packed | None:
        """Return a result without loading it. None: there is none."""
        found = None if self._folder is None else self._folder.read(key, None)
        return found or memory.results.get(key, runtime.monotonic(), None)

    def put(self, key: str, packed: Packed) -> str:
        """Keep a result. Return why that is not possible, or an empty text."""
        head, buffers = packed
        size_bytes = len(head) + sum(map(len, buffers))
        folder = self._folder
        self.warning = ""
        if folder is None:
            pass
        elif size_bytes > folder.max_bytes or (self._is_default and not may_outlive_kernel(packed, expires=False)):
            folder.remove(key)  # An earlier result would hide the one in memory.
        elif folder.put(key, packed, _NOTES):
            return ""
        else:
            self.warning = f"Finished calls are kept only until the kernel ends, because {folder.problem}"
        if size_bytes > CACHE_BYTES // LARGEST_PART:
            why = folder.problem if folder is not None and self.warning else "no store takes it"
            return f"its result has {size_bytes >> 20:,} MiB, which is too much for the memory, and {why}"
        # Copy the buffers: they can belong to arrays that are modified later.
        memory.results.put(key, (bytes(head), tuple(map(bytes, buffers))), runtime.monotonic())
        return ""


@functools.lru_cache(8)
def _folder_at(path: Path, max_bytes: int) -> CacheFolder:
    """A new object would list all files of the folder before its first write, in each cell."""
    return CacheFolder(path, max_bytes)


def _store_of(cluster: Any) -> tuple[Store | None, bool]:
    """Return the store of a cell, and whether it is the default one. A cluster that runs elsewhere has none here."""
    try:
        if cluster is None:
            is_default = not os.environ.get("MPREG_STORE")
            return None if is_default and IN_BROWSER else current_store(), is_default
        if not hasattr(cluster, "_default_runs"):
            return None, False
        runs = cluster._default_runs()
    except StoreError as error:
        terminal.warn(f"{error}. Until then, the cache ends with the kernel")
        return None, False
    return (cluster.store, False) if runs is None else (runs.store, True)
