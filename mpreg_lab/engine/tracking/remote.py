"""The state of files behind a URL, such as `s3://bucket/sales/*.csv`, which fsspec provides."""

from __future__ import annotations

import importlib.util
import re
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote, unquote, urlsplit

from mpreg_lab import runtime
from mpreg_lab.values.comparing.hashing import digest_of, new_hash

FAILED = "failed "
"""The start of a state that could not be read. It equals no other state."""
_VERSIONS = ("etag", "content-md5", "md5", "md5hash", "digest", "crc32c", "sha", "blob_id", "generation", "versionid")
_TIMES = ("mtime", "lastmodified", "last-modified", "last_modified", "modified", "modify", "updated")
_MOST_BYTES = 16 << 20
"""A file without a version is read up to this size, because most servers round times to seconds."""
_DEEPEST = 20
"""The pages of a server can lead to further ones without end."""

Infos = dict[str, dict[str, Any]]
"""What fsspec knows about files, by their paths."""


def can_check_urls() -> bool:
    """Return whether fsspec is installed."""
    return importlib.util.find_spec("fsspec") is not None


def remote_state(url: str) -> str:
    """Return a digest of a file, of the files below a folder, or of the matches of a pattern. Empty: there are none."""
    try:
        from fsspec.core import url_to_fs  # The import takes 50 ms.

        if "::" in url:
            raise ValueError("a chain of file systems can show an earlier copy. Name the last URL of the chain")
        system, path = url_to_fs(url)
        system.invalidate_cache()
        is_http = url.lower().startswith(("http:", "https:"))
        found = _over_http(system, path) if is_http else _files(system, path)
        states = [(name, _version(system, name, info)) for name, info in found.items()]
    except Exception as error:  # noqa: BLE001 - each file system has its own errors
        return f"{FAILED}{runtime.token_hex(8)} {type(error).__name__}: {error}"
    return digest_of(ascii(sorted(states)).encode()).hex() if states else ""


def _readings(pattern: str) -> set[str]:
    """Return a pattern, and the same one with its brackets as text. A name such as `sales [2024]` can have them."""
    return {pattern, pattern.replace("[", "[[]")}


def _files(system: Any, path: str) -> Infos:
    found: Infos = {}
    if "*" in path or (("?" in path or "[" in path) and not system.exists(path)):
        for pattern in _readings(path):
            found |= system.glob(pattern, detail=True)
    else:
        found[path] = system.info(path)
    for folder in [name for name, info in found.items() if info.get("type") == "directory"]:
        found |= system.find(folder, detail=True)
    return {name: info for name, info in found.items() if info.get("type") != "directory"}


def _over_http(system: Any, url: str) -> Infos:
    """Like `_files`. For fsspec, each address is a file, and the entries of a listing have no versions."""
    if "*" in url.partition("?")[0]:
        root = url[: url.rindex("/", 0, url.index("*")) + 1]
        return {name: system.info(name) for name in _matches(system, root, url.removeprefix(root))}
    info = system.info(url)
    reached = urlsplit(info.get("url", url))
    is_page = info.get("mimetype", "text/html") == "text/html" and not reached.query
    if not is_page or "." in reached.path.rpartition("/")[2]:
        return {url: info}
    names = [*_below(system, url, _DEEPEST)]
    if not names and reached.path.endswith("/"):
        raise ValueError("the server lists no files in this folder. Name the files")
    return {url: info} | {name: system.info(name) for name in names}


def _matches(system: Any, folder: str, pattern: str) -> Iterator[str]:
    """Yield the files that match a pattern relative to a folder, and those below the folders that match."""
    from fsspec.utils import glob_translate

    first, _, rest = pattern.partition("/")
    is_deep = "**" in first
    matchers = [re.compile(glob_translate(each)) for each in _readings(unquote(pattern if is_deep else first))]
    for link in _below(system, folder, _DEEPEST) if is_deep else _links(system, folder):
        name = unquote(link.removeprefix(folder)).rstrip("/")
        if not any(matcher.match(name) for matcher in matchers):
            continue
        if link.endswith("/"):
            yield from _matches(system, link, rest or "**")
        elif is_deep or not rest:
            yield link


def _below(system: Any, folder: str, depth: int) -> Iterator[str]:
    if not depth:
        raise ValueError(f"it has more than {_DEEPEST} levels of folders")
    for link in _links(system, folder):
        if link.endswith("/"):
            yield from _below(system, link, depth - 1)
        else:
            yield link


def _links(system: Any, folder: str) -> list[str]:
    """Return the entries of a listing, without the links that sort it or lead out of it."""
    start = folder.rstrip("/") + "/"
    # fsspec has the links with full paths as the server encodes them.
    names = [unquote(link).removeprefix(unquote(start)) for link in system.ls(folder, detail=False)]
    names = [name.removeprefix("./") for name in names if ".." not in name.split("/")]
    return [start + quote(name) for name in names if name not in ("", ".") and not re.match(r"[?#]|\w+:", name)]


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
