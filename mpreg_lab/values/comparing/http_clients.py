"""Clients of HTTP count in cache keys by their settings, and not by the connections that they have opened so far.

Many services give each visitor a cookie. If a client has credentials of its own, these say who asks, and the cookies
that a server has set do not count. Otherwise, they may be a login.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.workflow.steps.attributes import attribute_of

WITH_CERTIFICATES = frozenset(("httpcore", "httpcore2"))
"""The libraries whose pools have TLS contexts. Python cannot read the certificates of these."""
_CLIENTS = ("httpx", "httpx2")
_OF_USE = ("_connections", "_requests", "_optional_thread_lock", "_pool_lock")
_CONTEXTS = ("_ssl_context", "_proxy_ssl_context")
_AS_SET = {"HttpOnly": None}
_CREDENTIAL = re.compile(
    r"authorization|(.*[-_])?(api[-_]?(key|token)|(auth|access|private)[-_]token|subscription-key)"
)
"""The names of headers, parameters and attributes. A token against forged requests belongs to a login by cookie."""

_counts_all = ContextVar("mpreg_counts_all_cookies", default=False)
_left_out: set[type] = set()


def were_cookies_left_out() -> bool:
    """Whether any fingerprint of this process has left out a cookie."""
    return bool(_left_out)


@contextmanager
def counting_all_cookies() -> Iterator[None]:
    """Let fingerprints include all cookies, as those of 0.5.0 do."""
    token = _counts_all.set(True)
    try:
        yield
    finally:
        _counts_all.reset(token)


def may_have_traffic(names: set[Any]) -> bool:
    """Whether `without_traffic` can leave out anything of objects that have only these attributes."""
    return not names.isdisjoint(("_now", "_transport", "cookies", "_client", "_ssl_context"))


def without_traffic(kind: type, state: dict[str, Any]) -> dict[str, Any]:
    """Return the attributes of an object, except those that a request changes without an effect on later answers."""
    if "_now" in state and _inherits(kind, "http.cookiejar"):
        return _without(state, "_now")
    if "_transport" in state and "_headers" in state and _inherits(kind, *_CLIENTS):
        return _without(_without_cookies(kind, state), "_state") | {"_headers": state["_headers"].raw}
    if "cookies" in state or "_client" in state:
        return _without_cookies(kind, state)
    if "_ssl_context" in state and "_connections" in state and _inherits(kind, *WITH_CERTIFICATES):
        return _of_pool(state)
    return state


def has_credentials(value: Any) -> bool:
    """Whether an object is a client that says who asks without cookies."""
    kind: Any = type(value)
    if kind.__reduce__ is not object.__reduce__:
        return False  # Asking a partial function for its dict would give it one, which changes its cache key.
    state = attribute_of(value, "__dict__")
    return type(state) is dict and _has_credentials(kind, state)


def is_jar(kind: type) -> bool:
    """Whether the objects of a class hold cookies."""
    return any(base.__name__ == "CookieJar" and module_of(base) == "http.cookiejar" for base in kind.__mro__)


def cookies_in(jar: Any) -> list[Any]:
    """Return the cookies in a jar, to which other threads may be adding."""
    if not hasattr(jar, "_cookies"):
        return list(jar)
    by_name = [names for paths in list(jar._cookies.values()) for names in list(paths.values())]
    return [cookie for names in by_name for cookie in list(names.values())]


def is_of_server(cookie: Any) -> bool:
    """Whether a cookie has come with an answer. In doubt, it is one that `cookies.set` of a client has made."""
    if not cookie.domain:
        return False
    has_domain_as_given = cookie.domain_specified and cookie.domain_initial_dot == cookie.domain.startswith(".")
    return not (has_domain_as_given and getattr(cookie, "_rest", _AS_SET) == _AS_SET)


def _has_credentials(kind: type, state: dict[str, Any]) -> bool:
    if "_transport" in state and "_headers" in state and _inherits(kind, *_CLIENTS):
        return state.get("_auth") is not None or _name_credentials(state["_headers"], state.get("_params"))
    if "cookies" in state and "adapters" in state and _inherits(kind, "requests.sessions"):
        return bool(state["auth"] or state["cert"]) or _name_credentials(state["headers"], state["params"])
    # The client of a service, such as that of OpenAI, adds its key to each request of an inner client.
    inner = type(state.get("_client"))
    return "_client" in state and hasattr(inner, "cookies") and _inherits(inner, *_CLIENTS) and _name_credentials(state)


def _name_credentials(*mappings: Any) -> bool:
    pairs = [pair for mapping in mappings if hasattr(mapping, "items") for pair in list(mapping.items())]
    return any(
        _CREDENTIAL.fullmatch(str(name).lower()) and type(value) in (str, bytes) and value for name, value in pairs
    )


def _without_cookies(kind: type, state: dict[str, Any]) -> dict[str, Any]:
    """Return the attributes of a client with credentials as they were before a server has set cookies."""
    if _counts_all.get() or not _has_credentials(kind, state):
        return state
    if "adapters" in state and "cookies" in state:
        return state | {"cookies": _own_cookies(state["cookies"])}
    if "_transport" in state:
        return state | {"_cookies": _with_own_jar(state["_cookies"])}
    inner = state["_client"]
    # The copy counts as closed, or its `__del__` would close the connections of the original.
    copy = _copy_with(inner, _cookies=_with_own_jar(inner._cookies), _state=type(inner._state).CLOSED)
    return state | {"_client": copy}


def _with_own_jar(cookies: Any) -> Any:
    return _copy_with(cookies, jar=_own_cookies(cookies.jar))


def _own_cookies(jar: Any) -> Any:
    """Return a jar without the cookies of servers. One that is loaded from a file is the user's choice, and stays."""
    if not is_jar(type(jar)) or hasattr(jar, "filename"):
        return jar
    own = [cookie for cookie in cookies_in(jar) if not is_of_server(cookie)]
    by_domain: dict[str, dict[str, dict[str, Any]]] = {}
    for cookie in own:
        by_domain.setdefault(cookie.domain, {}).setdefault(cookie.path, {})[cookie.name] = cookie
    if by_domain != jar._cookies:
        _left_out.add(type(jar))
    return _copy_with(jar, _cookies=by_domain)


def _copy_with(value: Any, **attributes: Any) -> Any:
    copy = object.__new__(type(value))
    vars(copy).update(vars(value), **attributes)
    return copy


def _of_pool(state: dict[str, Any]) -> dict[str, Any]:
    settings = _without(state, *_OF_USE)
    for name in _CONTEXTS:
        if (context := settings.get(name)) is not None:
            settings[name] = int(context.verify_mode), context.check_hostname
    if type(settings.get("_network_backend")).__name__ == "AutoBackend":  # It notes the event loop of its first use.
        del settings["_network_backend"]
    return settings


def _without(state: dict[str, Any], *names: str) -> dict[str, Any]:
    return {name: value for name, value in state.copy().items() if name not in names}


def _inherits(kind: type, *modules: str) -> bool:
    return any(module_of(base).partition("._")[0] in modules for base in kind.__mro__)
