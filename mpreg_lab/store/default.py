"""The default store, in which cells and jobs keep their cache if the user names no store.

Each working directory has one, in the cache folder of the user. So it is never committed, and no clone brings pickles.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from mpreg_lab.errors import StoreError
from mpreg_lab.values.comparing.hashing import digest_of
from mpreg_lab.view.formats.style import counted, size

from .runs import Store

DEFAULT_MAX_BYTES = 4 << 30
"""The size limit of its cached results, and that of its runs. Unlike a named store, users do not see it grow."""


def default_store() -> Store:
    """Return the default store of the working directory. Its folder is created when something is saved.

    Raises:
        StoreError: If the working directory was deleted, or the user has no home.
    """
    from platformdirs import user_cache_path  # Browser tabs lack it, and have no default store.

    try:
        directory = Path.cwd()
        home = Path(os.environ.get("MPREG_CACHE_HOME") or user_cache_path("mpreg_lab", appauthor=False))
        # The name helps people to find the stores of projects that they have deleted.
        name = re.sub(r"[^\w-]", "_", directory.name, flags=re.ASCII)[:24]
        digest = digest_of(os.fsencode(os.path.normcase(directory))).hex()[:16]
        return Store(home / "stores" / f"{name}-{digest}", max_bytes=DEFAULT_MAX_BYTES)
    except (OSError, RuntimeError) as exc:
        raise StoreError(
            f"there is no default store, because the working directory or the home folder is missing: {exc}. "
            "Name a folder in MPREG_STORE"
        ) from exc


def current_store(folder: str | None = None) -> Store:
    """Return the store of a new cluster: in this folder, in that of MPREG_STORE, or the default one."""
    folder = folder or os.environ.get("MPREG_STORE")
    return Store(folder) if folder else default_store()


def describe(store: Store) -> str:
    """Return two lines that say where a store is, and how large."""
    if not store.folder.exists():
        return f"{store.folder}\nnothing has been saved there"
    return (
        f"{store.folder}\n{size(store.size_bytes)} in total: {size(store.cache.size_bytes)} of cached results, and "
        f"{counted(len(store.runs), 'run')}. The limit for each of the two is {size(store.max_bytes)}"
    )
