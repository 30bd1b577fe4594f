"""Tells whether a call may have reached a database or another service in native code, which raises no audit event.

Code that uses SQLAlchemy or pandas does not name its driver. So the code only shows whether a call is harmless, and for
any other call the process is asked: has it loaded a driver, or does native code have a connection open? The sockets of
Python need none of this, because `hooks.py` sees their requests.
"""

from __future__ import annotations

import enum
import functools
import gc
import socket
import sys
from collections.abc import Iterable, Iterator
from importlib.machinery import EXTENSION_SUFFIXES
from types import FunctionType, ModuleType

from mpreg_lab import runtime
from mpreg_lab.effects import Effect
from mpreg_lab.libraries import catalog
from mpreg_lab.system import connections
from mpreg_lab.values.comparing.library_names import Use, library_names
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library, state_of_imports

from . import hooks
from .observer import Observer

_CALLS_ANYTHING = frozenset(("ctypes", "_ctypes", "importlib", "runpy"))
_REST_S = 0.005
"""Asking the system takes about 0.1 ms, so brief iterations do it only this often."""


class Reach(enum.IntEnum):
    """What some code says about requests in native code."""

    NONE = enum.auto()
    """All that it uses is known to make none."""
    UNKNOWN = enum.auto()
    """It uses a library that may pass a request to a driver."""
    CLIENT = enum.auto()
    """It names a native client."""


class ServiceWatch:
    """Marks the calls of some code as users of the network, unless they are known to have reached no service."""

    def __init__(self, reach: Reach) -> None:
        self._reach = reach
        self._next_look_s = 0.0

    def note(self, observer: Observer, *, is_last: bool = True) -> None:
        """Tell the observer of a call if it may have reached a service. Once one call may have, all later ones may."""
        if self._reach is Reach.UNKNOWN and not observer.has_reached(Effect.SERVICE):
            is_due = is_last or runtime.monotonic() >= self._next_look_s
            if is_due or _has_driver_module(*state_of_imports()):
                self.look()
        if self._reach is Reach.CLIENT:
            observer.reach(Effect.SERVICE)

    def look(self) -> None:
        """Ask the process. Before a call, this finds a connection that the call will close."""
        if self._reach is Reach.UNKNOWN:
            with hooks.unreported(None):
                if _has_driver() or _has_native_connection():
                    self._reach = Reach.CLIENT
            self._next_look_s = runtime.monotonic() + _REST_S

    def may_have_used_driver(self) -> bool:
        """Whether the call that is running may have made a request in native code so far."""
        self.look()
        return self._reach is Reach.CLIENT


# --- the code ---


def reach_of(parts: Parts, uses: Iterable[Use] | None = None) -> Reach:
    """Return what the code and the values of a call say about its requests.

    Args:
        uses: The result of `library_names`, if it is known.
    """
    functions = [each for each in parts.references if type(each) is FunctionType]
    own = [mentions(each.__code__) for each in functions if not is_library(each.__globals__.get("__name__"))]
    # The user's modules that were not imported yet have no parts, and so count as unknown libraries.
    followed = {str(part.owner.get("__name__")).partition(".")[0] for part in parts.found if type(part.owner) is dict}
    imports = [each for code in own for each in code.imports]
    packages = parts.libraries | ({name.partition(".")[0] for level, name, _ in imports if not level} - followed)
    if any(map(catalog.is_native_client, packages)):
        return Reach.CLIENT
    if not all(map(_is_harmless, packages)) or any(code.computes_names for code in own):
        return Reach.UNKNOWN
    names = {name for code in own for name in code.names}
    # The code has another name after `from pandas import read_sql as query`.
    names.update(use.name.rpartition(".")[2] for use in (library_names(parts) if uses is None else uses))
    return Reach.UNKNOWN if any(map(catalog.takes_connection, names)) else Reach.NONE


@functools.lru_cache(1024)
def _is_harmless(package: str) -> bool:
    if package in sys.stdlib_module_names:
        return package not in _CALLS_ANYTHING
    if catalog.is_observed(package):
        return True
    uses_databases = catalog.of_database(package) or catalog.loads_drivers(package)
    return bool(catalog.has_entry(package)) and not uses_databases


# --- the process ---


def _has_driver() -> bool:
    return _has_driver_module(*state_of_imports()) or any(
        map(catalog.is_client_library, connections.shared_libraries())
    )


@functools.lru_cache(1)
def _has_driver_module(*_state: object) -> bool:
    """Search all modules. That takes a millisecond, so it is repeated only after an import."""
    return any(_is_driver(name, module) for name, module in sys.modules.copy().items())


def _is_driver(name: str, module: object) -> bool:
    if not issubclass(type(module), ModuleType):
        return False
    if "." not in name and catalog.is_native_client(name):
        return not catalog.is_loaded_by_others(name)
    variables = object.__getattribute__(module, "__dict__")  # `vars` would load a lazy module.
    # PEP 249 requires `apilevel` of each driver.
    connects = "apilevel" in variables or (
        "connect" in variables and str(variables.get("__file__")).endswith(tuple(EXTENSION_SUFFIXES))
    )
    return connects and not catalog.is_compared(catalog.system_of(name))


_are_native: dict[int, bool] = {}
"""By its inode, whether an open connection belongs to native code."""


def _has_native_connection() -> bool:
    global _are_native
    known = _are_native
    found = {}
    of_python = None
    for inode, descriptor in connections.open_sockets().items():
        if inode in known:
            found[inode] = known[inode]
        elif (leads_to_server := connections.leads_to_server(descriptor)) is None:
            continue
        elif not leads_to_server:
            found[inode] = False
        else:
            if of_python is None:
                of_python = {*_descriptors_of_python()}
            # The ZeroMQ of a kernel is connected to itself. A server of Python can be a tunnel to a database.
            server = connections.own_server(descriptor)
            is_native = descriptor not in of_python and (server is None or server in of_python)
            # Another thread may have closed its socket meanwhile.
            found[inode] = is_native and connections.socket_inode(descriptor) == inode
    _are_native = found
    return any(found.values())


def _descriptors_of_python() -> Iterator[int]:
    kinds: list[type] = [socket.socket]
    for kind in kinds:
        kinds += type.__subclasses__(kind)
    return (each.fileno() for each in gc.get_referrers(*kinds) if type(each) in kinds)
