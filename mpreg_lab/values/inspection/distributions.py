"""The installed versions of libraries, and of the libraries that these use.

A package need not have the name of its distribution: `bs4` comes from `beautifulsoup4`, although an empty distribution
`bs4` exists too, and several distributions share the namespace `google`. So the lists of their files decide.
"""

from __future__ import annotations

import functools
import importlib.util
import re
import sys
from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import Any

from .libraries import imported_version, state_of_imports

_PACKAGE = __name__.partition(".")[0]
_FOR_DEVELOPERS = re.compile(
    r"""extra *== *["']([\w-]*[-_])?(test|dev(?!ice)|doc(?!x|ker|uments?\b)|lint|bench|example|build|typ)"""
)
_INSTALLED, _IMPORTED, _COPIED = "==", " is ", " has "


@functools.cache
def version_of(package: str) -> str:
    """Return the version of a library without importing it. That of Python for its own modules, empty if unknown."""
    if package in sys.stdlib_module_names:
        return sys.version
    if package == _PACKAGE:
        return "0.1.0"  # An upgrade keeps cached results. Keys have a format number for changes that affect them.
    return " ".join(sorted({*_versions_by_distribution(package).values()}))


@functools.cache
def requirements_for(package: str) -> str:
    """Return the distributions of a library as in `protobuf==6.1 google-auth==2.0`, for `differing_distribution`."""
    return " ".join([f"{name}{_INSTALLED}{version}" for name, version in _versions_by_distribution(package).items()])


def differing_distribution(package: str, theirs: str, ours: str) -> tuple[str, str, str] | None:
    """Compare two results of `requirements_for`. Return a name with their version and ours. None: none differs.

    Of a package with several distributions, only those count that both sides have. A single one can have two names, as
    `opencv-python` and `opencv-python-headless`.
    """
    there, here = (dict(re.findall(rf"(\S+){_INSTALLED}(\S+)", each)) for each in (theirs, ours))
    if len(there) == len(here) == 1:
        there, here = ({package: each.popitem()[1]} for each in (there, here))
    differing = [name for name in sorted(there.keys() & here.keys()) if there[name] != here[name]]
    return (differing[0], there[differing[0]], here[differing[0]]) if differing else None


def _versions_by_distribution(package: str) -> dict[str, str]:
    from importlib import metadata  # The import takes 20 ms, and only the cache needs it.

    versions = {}
    for name in distributions_of(package):
        with suppress(metadata.PackageNotFoundError):  # Its folder has another name, or it was just removed.
            versions[name] = metadata.version(name)
    return versions


def installation_of(packages: Collection[str]) -> str:
    """Return a text with all that is installed for some packages, for `changed_library`.

    A key has only the versions of the packages themselves, so that installing a further library outdates nothing.
    """
    return _installation_of(frozenset(packages), state_of_imports())


def changed_library(installation: str) -> str:
    """Return a library that is not as `installation_of` has found it. Empty: there is none."""
    return _changed_library(installation, state_of_imports())


def distributions_of(package: str) -> dict[str, Any]:
    """Return the distributions that have files of a package, by their names."""
    if package in sys.stdlib_module_names:
        return {}
    namesake = _distribution(package)
    files = "" if namesake is None else namesake.read_text("RECORD") or ""
    if re.search(rf"(?m)^{re.escape(package)}(/__init__)?\.[\w.-]+,", files):  # This saves reading all others.
        return {_normalized(package): namesake}
    return all_distributions().get(package) or ({} if namesake is None else {_normalized(package): namesake})


def requirements_of(distribution: Any, *, optional: bool) -> set[str]:
    """Return the names of the distributions that one needs, or of those that it can use."""
    return {
        _normalized(requirement)
        for requirement in distribution.requires or ()
        if ("extra" in requirement.partition(";")[2]) == optional and not _FOR_DEVELOPERS.search(requirement)
    }


def all_distributions() -> dict[str, dict[str, Any]]:
    """Return the distributions of each package by their names. `packages_distributions` would take a second."""
    folders = [folder for folder in map(Path, sys.path) if folder.name.endswith("-packages") and folder.is_dir()]
    return _distributions_in((*sys.path, *[folder.stat().st_mtime_ns for folder in folders]))


@functools.lru_cache(1)
def _distributions_in(_folders: object) -> dict[str, dict[str, Any]]:
    """Read them again if the folders have changed, as after `%pip install`."""
    from importlib import metadata  # The import takes 20 ms.

    found: dict[str, dict[str, Any]] = defaultdict(dict)
    for distribution in metadata.distributions():
        about = distribution.read_text("METADATA") or distribution.read_text("PKG-INFO") or ""
        if name := re.search(r"(?m)^Name: *(.+)", about):
            for package in _packages_of(distribution):
                found[package].setdefault(_normalized(name[1]), distribution)
    return found


@functools.lru_cache(256)
def _installation_of(packages: frozenset[str], _imports: object) -> str:
    lines, names = [], set[str]()
    for package in sorted(packages - sys.stdlib_module_names - {_PACKAGE}):
        needed, optional = _used_by(package)
        names |= needed | {name for name, modules in optional.items() if not modules.isdisjoint(sys.modules)}
        if not needed:
            lines.append(f"{package}{_COPIED}{_digest_of_copy(package)}")
    # A process keeps the library that it has imported, also after an upgrade.
    for package in sorted({*packages, *(name.replace("-", "_") for name in names)} - {_PACKAGE}):
        if (version := imported_version(package)) and package not in sys.stdlib_module_names:
            lines += [f"{package}{_IMPORTED}{version}"] * (version != version_of(package))
    return "\n".join([*lines, *(f"{name}{_INSTALLED}{build}" for name in sorted(names) if (build := _build_of(name)))])


@functools.lru_cache(256)
def _changed_library(installation: str, _imports: object) -> str:
    for name, relation, then in re.findall(rf"(?m)^(\S+?)({_INSTALLED}|{_IMPORTED}|{_COPIED})(.*)", installation):
        if relation == _IMPORTED:
            now = imported_version(name) or then
        else:
            now = _build_of(name) if relation == _INSTALLED else _digest_of_copy(name)
        if now not in (then, ""):  # Another machine may lack an optional library.
            return str(name)
    return ""


@functools.cache
def _used_by(package: str) -> tuple[set[str], dict[str, set[str]]]:
    """Return the distributions of a package with all that they need, and the optional ones with their packages."""
    own = distributions_of(package)
    needed = list(own)
    for name in needed:
        if (distribution := _distribution(name)) is not None:
            needed += requirements_of(distribution, optional=False).difference(needed)
    optional = {name for each in own.values() for name in requirements_of(each, optional=True)}
    return set(needed), {name: _packages_of(found) for name in optional if (found := _distribution(name)) is not None}


@functools.cache
def _build_of(name: str) -> str:
    """Return the version of a distribution. One from a repository or a folder often keeps it, so its files count."""
    if (distribution := _distribution(name)) is None:
        return ""
    origin = distribution.read_text("direct_url.json") or ""
    if "vcs_info" not in origin and "dir_info" not in origin:
        return str(distribution.version)
    files = re.findall(r"(?m)^(?!\.\.|[^/]*\.dist-info/).*,sha.*", distribution.read_text("RECORD") or "")
    return f"{distribution.version} {blake2b(''.join(sorted(files)).encode(), digest_size=8).hexdigest()}"


@functools.cache
def _digest_of_copy(package: str) -> str:
    """Return a digest of the code of a package that no installer has recorded. Empty: it is not found."""
    digest = blake2b(digest_size=8)
    with suppress(ImportError, ValueError, OSError):
        if (spec := importlib.util.find_spec(package)) is not None:
            inner = [file for folder in spec.submodule_search_locations or () for file in Path(folder).rglob("*.py")]
            for file in sorted(inner) or [Path(spec.origin or "")]:
                digest.update(file.read_bytes())
            return digest.hexdigest()
    return ""


def _distribution(name: str) -> Any:
    from importlib import metadata  # The import takes 20 ms, and only the cache needs it.

    try:
        return metadata.distribution(name)
    except metadata.PackageNotFoundError, ValueError:
        return None


def _packages_of(distribution: Any) -> set[str]:
    listed = re.findall(r"(?m)^(\w+)(?:/|\.(?:py|[\w.-]*so|[\w.-]*pyd),)", distribution.read_text("RECORD") or "")
    return {*listed, *(distribution.read_text("top_level.txt") or "").split()} - {"__pycache__", "tests"}


def _normalized(requirement: str) -> str:
    name = re.split(r"[^\w.-]", requirement)[0]
    return re.sub(r"[-_.]+", "-", name).lower()
