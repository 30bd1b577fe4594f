"""Decide which hosts are reached without the proxy of the environment, and explain the errors of a proxy.

An address of a proxy can contain a password, so messages only name its variable.
"""

from __future__ import annotations

import contextlib
import ipaddress
import os
import socket

from .auth import LOOPBACK

_VARIABLES = ("wss_proxy", "ws_proxy", "socks_proxy", "https_proxy", "http_proxy")
"""In the order in which websockets reads them."""


def is_this_machine(host: str) -> bool:
    """Return whether a host in lower case means this machine. To a proxy, most of these mean its own."""
    with contextlib.suppress(ValueError):
        address = ipaddress.ip_address(host)
        return address.is_loopback or address.is_unspecified
    return host in LOOPBACK or host.endswith(".localhost") or host == socket.gethostname().lower()


def origin_of(proxy: str) -> str:
    """Return the variable that has the address of a proxy. Windows and macOS also have settings for it."""
    names = (name for variable in _VARIABLES for name in (variable.upper(), variable))
    return next((name for name in names if os.environ.get(name) == proxy), "the system")


def explain_proxy_error(error: Exception, host: str) -> str:
    """Explain why a proxy has not made a connection to a host, and how to do without it."""
    if isinstance(error, TimeoutError):
        reason = "it has not connected in time"
    elif isinstance(error, ConnectionRefusedError):
        reason = "nothing listens at the address of the proxy"
    else:
        reason = str(error) or "the connection was closed"
    return f"{reason}. To connect directly, add {host} to NO_PROXY"
