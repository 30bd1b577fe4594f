"""Warns before a cached loop begins if cookies of a server are part of its keys. They can make it pay for all again."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from weakref import finalize

from mpreg_lab.values.comparing.cookies import jars_in_keys
from mpreg_lab.values.comparing.http_clients import cookies_in, is_of_server

_left: dict[int, set[tuple[str, str]]] = {}
"""The cookies of servers with which the latest cached loop has left each jar, by its address. Jars cannot be hashed."""


class CookieWatch:
    """The cookies that count for one loop.

    Args:
        values: Its function and what else its calls use, by their names in the warning.
        waits: Whether the program waits for the loop. Only then do keys leave out what calls have done to a variable.

    Attributes:
        warnings: What the caller must say before the first call.
    """

    def __init__(self, values: Mapping[str, Any], *, waits: bool) -> None:
        found = jars_in_keys(values)
        self._jars = [jar for part, jar in found if waits and part.is_variable]
        self.warnings: list[str] = []
        for part, jar in found:
            cookies = _of_servers(jar)
            # Those that a loop has received itself are no change for the next one.
            if cookies and cookies != _left.get(id(jar)):
                self.warnings.append(_warning(part.name, sorted({name for name, _ in cookies})))

    def end(self) -> None:
        """Note the cookies that the loop has left."""
        for jar in self._jars:
            if id(jar) not in _left:
                finalize(jar, _left.pop, id(jar), None)
            _left[id(jar)] = _of_servers(jar)
        self._jars = []


def _of_servers(jar: Any) -> set[tuple[str, str]]:
    return {(cookie.name, cookie.value) for cookie in cookies_in(jar) if is_of_server(cookie)}


def _warning(variable: str, names: list[str]) -> str:
    owner = variable if " " in variable else repr(variable)
    return (
        f"{owner} has cookies that a server has set: {', '.join(map(repr, names))}. They may be a login, so answers "
        "that were cached with other cookies are requested again. If they are none, call cookies.clear() of the client "
        "before the loop, or give it its key as a header, such as Authorization"
    )
