"""Gives a running cluster the default store, when a cell or a job first uses the cache.

The cluster may have started long before, so its nodes cannot get the folder at their launch. The nodes of this process
get it here, and the entry node passes it on with each cached call. Only runs that use the cache are saved.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from mpreg_lab import runtime

if TYPE_CHECKING:
    from mpreg_lab.client.calls.starter import Starter
    from mpreg_lab.client.stored_runs.saving import StoredRuns
    from mpreg_lab.store import Store


class DefaultStores:
    """The runs of a cluster in default stores. There are several if the working directory has changed.

    Attributes:
        are_allowed: False if the cluster has a store, was told to have none, or runs elsewhere.
    """

    def __init__(self) -> None:
        self.are_allowed = False
        self._runs: dict[Path, StoredRuns] = {}
        self._lock = runtime.Lock()

    def runs_in(self, store: Store, submitter: Starter) -> StoredRuns:
        """Return what saves and loads the runs of the cluster in a store."""
        # They import SQLite, which clusters without the cache do not need.
        from mpreg_lab.client.calls.loading import restore_for
        from mpreg_lab.client.stored_runs.saving import StoredRuns

        with self._lock:
            if store.folder not in self._runs:
                runs = self._runs[store.folder] = StoredRuns(store, is_default=True)
                runs.attach(restore_for(submitter, store))
            return self._runs[store.folder]

    @property
    def runs(self) -> list[StoredRuns]:
        """The saved runs of all stores that the cluster has used."""
        return list(self._runs.values())
