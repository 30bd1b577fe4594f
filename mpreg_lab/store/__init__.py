"""Store: a folder that keeps runs after the program has ended. Several programs can use it at the same time.

- `runs.sqlite3` contains the records and small values. Its `user_version` is the format of the store.
- `values/RUN/KEY` is a larger value.
- `cache/KEY` is a cached result, and `cache/KEY.DIGEST` its value if that is large.
- `by-digest/DIGEST` is the file that equal large values share: see `shared.py`.
- `cache-counts-blocks` is empty. With it, the limit of the cache applies to the space that its files take.
- `lock` and `WRITER.lock` are empty files for locks.
"""

from .cache import CacheFolder
from .database import BrokenStoreError, BusyStoreError, transaction
from .files import make_private
from .known_steps import KnownSteps
from .runs import (
    ADDED,
    ARGUMENTS,
    CAUSE,
    MAX_BYTES,
    VERSIONS,
    WORKFLOW,
    HasId,
    LoadedRun,
    Store,
    StoreEntry,
)
from .writer import SavedChanges, StoreWriter

__all__ = [
    "ADDED",
    "ARGUMENTS",
    "CAUSE",
    "MAX_BYTES",
    "VERSIONS",
    "WORKFLOW",
    "BrokenStoreError",
    "BusyStoreError",
    "CacheFolder",
    "HasId",
    "KnownSteps",
    "LoadedRun",
    "SavedChanges",
    "Store",
    "StoreEntry",
    "StoreWriter",
    "make_private",
    "transaction",
]
