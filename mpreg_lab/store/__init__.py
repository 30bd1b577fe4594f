"""Store: a folder that keeps runs after the program has ended."""

from .runs import (
    ADDED,
    ARGUMENTS,
    CAUSE,
    MAX_BYTES,
    WORKFLOW,
    BrokenStoreError,
    CacheFolder,
    HasId,
    KnownSteps,
    LoadedRun,
    SavedChanges,
    Store,
    StoreEntry,
    StoreWriter,
    make_private,
    transaction,
)

__all__ = [
    "ADDED",
    "ARGUMENTS",
    "CAUSE",
    "MAX_BYTES",
    "WORKFLOW",
    "BrokenStoreError",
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
