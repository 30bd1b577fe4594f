"""Lets the copies of a function with `functools.cache` that a process receives use one cache.

A lambda or a partial function arrives again with each call, and with it a new copy of each function that it uses.
"""

from __future__ import annotations

import os
import sys
from types import FunctionType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from mpreg_lab.values.comparing.fingerprint import combined
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.copies.originals import needs_no_copy

_MOST_FUNCTIONS = 64
_MOST_COPIES = 32


class Version(NamedTuple):
    """A function with `functools.cache`, as it was when it was sent.

    Attributes:
        name: Its module and name. A version replaces the earlier ones of this name.
        state: Differs after the function, or anything that it uses, was changed or defined again.
        digest: The digest of the parts that are sent with it.
    """

    name: str
    state: bytes
    digest: bytes


_tokens: WeakKeyDictionary[Any, bytes] = WeakKeyDictionary()
_copies: dict[str, tuple[bytes, list[Any]]] = {}
"""The received copies of the latest version of each function."""


def version_to_send(cached: Any) -> tuple[str, bytes, bytes] | None:
    """Return the fields of the Version of a function. None: it cannot be compared, or may belong to a value."""
    inner = cached.__wrapped__
    # With `self.get = lru_cache(self.find)`, an earlier copy would call the method of an earlier object.
    may_have_owner = type(inner) is not FunctionType or "<locals>" in inner.__qualname__
    if may_have_owner and not needs_no_copy(inner) and not _is_global(cached):
        return None
    parts = Parts().add("the function", cached)
    if any(part.fingerprint.unknown or part.fingerprint.has_files for part in parts.found):
        return None
    # A new definition has an empty cache, and values in a cache are not instances of a class that was defined again.
    defined = [cached, *[each for each in parts.references if isinstance(each, type)]]
    tokens = [_tokens.get(each) or _tokens.setdefault(each, os.urandom(8)) for each in defined]
    state = combined(*tokens, *map(parts.digest, parts.found))
    name = f"{cached.__module__}:{getattr(cached, '__qualname__', '')}"
    return name, state, _digest_of_sent(cached)


def _is_global(cached: Any) -> bool:
    """Whether a function is a variable of the program, as after `stem = lru_cache(stemmer.stem)`."""
    variables = getattr(sys.modules.get("__main__"), "__dict__", {}).copy()
    return id(cached) in map(id, variables.values())


def earlier_copy(version: Version, new: Any) -> Any:
    """Return a copy of this version that has values in its cache. If there is none, remember and return the new one."""
    # Several threads can do this at once. At worst, the function is then called once more.
    state, copies = _copies.get(version.name, (b"", []))
    if state != version.state:
        _copies[version.name] = version.state, (copies := [])
        for name in [*_copies][:-_MOST_FUNCTIONS]:
            _copies.pop(name, None)
    filled = next((copy for copy in tuple(copies) if copy.cache_info().currsize), None)
    # A function that has set its variables must do so again, as the new callers have other copies of them.
    # The sender's digest differs from any here if a part, such as IPython's `open`, is of a library that only it has
    # imported. That of the new copy differs if the function is recursive, and has not arrived completely.
    digest = None if filled is None else _digest_of_sent(filled)
    if digest is not None and (digest == version.digest or digest == _digest_of_sent(new)):
        copies[:] = [filled]
        return filled
    copies[:] = [*[copy for copy in tuple(copies) if copy is not filled][-_MOST_COPIES:], new]
    return new


def _digest_of_sent(cached: Any) -> bytes:
    parts = Parts(in_modules=False).add("the function", cached)
    return combined(*map(parts.digest, parts.found))
