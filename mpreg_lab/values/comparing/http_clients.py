"""Clients of HTTP count in cache keys by their settings, and not by the connections that they have opened so far."""

from __future__ import annotations

from typing import Any

from mpreg_lab.values.inspection.libraries import module_of

WITH_CERTIFICATES = frozenset(("httpcore", "httpcore2"))
"""The libraries whose pools have TLS contexts. Python cannot read the certificates of these."""
_CLIENTS = ("httpx", "httpx2")
_OF_USE = ("_connections", "_requests", "_optional_thread_lock", "_pool_lock")
_CONTEXTS = ("_ssl_context", "_proxy_ssl_context")


def without_traffic(kind: type, state: dict[str, Any]) -> dict[str, Any]:
    """Return the attributes of an object, except those that a request changes without an effect on later answers."""
    if "_now" in state and _inherits(kind, "http.cookiejar"):
        return _without(state, "_now")
    if "_transport" in state and "_headers" in state and _inherits(kind, *_CLIENTS):
        return _without(state, "_state") | {"_headers": state["_headers"].raw}
    if "_ssl_context" in state and "_connections" in state and _inherits(kind, *WITH_CERTIFICATES):
        return _of_pool(state)
    return state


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
