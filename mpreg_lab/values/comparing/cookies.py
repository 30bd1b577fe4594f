"""Finds the cookies of servers that count in the cache keys of a function. `http_clients.py` says which these are."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from .fingerprint import CONSTANTS, Fingerprint, _Reader
from .http_clients import has_credentials, is_jar
from .parts import Part, Parts


def jars_in_keys(values: Mapping[str, Any]) -> list[tuple[Part, Any]]:
    """Return the cookie jars of clients without credentials that some named values reach, after their parts."""
    if "http.cookiejar" not in sys.modules:
        return []
    jars: dict[int, list[Any]] = {}

    def read(value: Any) -> Fingerprint:
        if type(value) in CONSTANTS:
            return Fingerprint(b"")
        finder = _JarFinder()
        jars[id(value)] = finder.jars
        return finder.read(value)

    parts = Parts(read)
    for name, value in values.items():
        parts.add(name, value)
    # If a jar has several parts, a variable is preferred.
    in_order = sorted(parts.found, key=lambda part: part.is_variable)
    return list({id(jar): (part, jar) for part in in_order for jar in jars.get(id(part.value), ())}.values())


class _JarFinder(_Reader):
    """Collects cookie jars, and reads no data."""

    def __init__(self) -> None:
        super().__init__(reads_data=False)
        self.jars: list[Any] = []

    def _of_object(self, value: Any, kind: type) -> bytes:
        if is_jar(kind):
            self.jars.append(value)
            return b""
        return b"" if has_credentials(value) else super()._of_object(value, kind)
