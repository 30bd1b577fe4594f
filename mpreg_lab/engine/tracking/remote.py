"""The state of files behind a URL, such as `s3://bucket/sales/*.csv`, which fsspec provides."""

from __future__ import annotations

import importlib.util
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.values.hashing import digest_of, new_hash

FAILED = "failed "
"""The start of a state that could not be read. It equals no other state."""
_VERSIONS = ("etag", "content-md5", "md5", "md5hash", "digest", "crc32c", "sha", "blob_id", "generation", "versionid")
_TIMES = ("mtime", "lastmodified", "last-modified", "last_modified", "modified", "modify", "updated")
_MOST_BYTES = 16 << 20
"""A file without a version is read up to this size, because most servers round times to seconds."""


def can_check_urls() -> bool:
    """Return whether fsspec is installed."""
    return importlib.util.find_spec("fsspec") is not None


def remote_state(url: str) -> str:
    """Return a digest of a file, of the files below a folder, or of the matches of a pattern. Empty: there are none."""
    try:
        from fsspec.core import url_to_fs  # The import takes 50 ms.

        system, path = url_to_fs(url)
        system.invalidate_cache()
        is_pattern = "*" in path or (
            not url.startswith("http") and ("?" in path or "[" in path) and not system.exists(path)
        )
        found = system.glob(path, detail=True) if is_pattern else {path: system.info(path)}
        for folder in [name for name, info in found.items() if info.get("type") == "directory"]:
            found |= system.find(folder, detail=True)
        states = [
            (name, _version(system, name, info)) for name, info in found.items() if info.get("type") != "directory"
        ]
    except Exception as error:  # noqa: BLE001 - each file system has its own errors
        return f"{FAILED}{runtime.token_hex(8)} {type(error).__name__}: {error}"
    return digest_of(ascii(sorted(states)).encode()).hex() if states else ""


def _version(system: Any, path: str, info: dict[str, Any]) -> str:
    known = {str(key).lower(): value for key, value in info.items() if value}
    version = [known[key] for key in _VERSIONS if key in known]
    if not version and known.get("size", 0) > _MOST_BYTES:
        version = [known[key] for key in _TIMES if key in known]
    if version:
        return str((known.get("size"), *version))
    content = new_hash()
    with system.open(path, "rb", block_size=0) as file:
        while chunk := file.read(1 << 20):
            content.update(chunk)
    return str(content.hexdigest())
