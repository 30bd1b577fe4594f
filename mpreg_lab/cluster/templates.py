"""Starts the template of the nodes before a cluster needs it, and keeps it equal to a process that starts now.

There is at most one such early template, and one cluster uses it up. It is only a head start: whenever it is missing,
outdated or killed, nodes start without it. `preloading` is its main program. All functions are thread-safe.

This module must import little, so that the template imports while this process imports the rest of the package.
"""

from __future__ import annotations

import functools
import json
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from types import CodeType, FunctionType, ModuleType
from typing import NamedTuple

from mpreg_lab import runtime
from mpreg_lab.system import after_fork
from mpreg_lab.system.forks import CAN_FORK, Template, inherited_limits
from mpreg_lab.system.machine import free_memory_bytes, usable_processors

from .node_start import BOOT_TEMPLATE, PROCESSOR_LIMITS, THREAD_LIMITS, environment, import_path, working_directory
from .preloading import SAFE_TO_FORK, Order, safe_to_fork

_UNUSED_S = 60.0
"""How long a template waits for the next loop, if its own has ended before it was ready."""
_STANDING_S = 600.0
"""How long the template of a notebook waits for the next cell."""
_LEAST_FREE_BYTES = 1 << 30
"""A template with all its libraries takes about 200 MB, which a notebook with less than this may need itself."""
_ACTIVE_S = 5.0
"""For so long after a cell or an import, further imports are likely."""
_ACTIVE_LOOK_S = 0.05
_LOOK_S = 0.5


class _Start(NamedTuple):
    """What a process inherits."""

    environment: dict[str, str]
    directory: str
    import_path: tuple[str, ...]
    limits: tuple[object, ...]

    @classmethod
    def here(cls, variables: dict[str, str] | None = None) -> _Start:
        """Return that of a node with these variables. None: those of the automatic cluster."""
        directory = working_directory()
        variables = variables or environment(1, 1, choose_hash_seed())
        return cls(variables, directory, import_path(directory), inherited_limits())

    def template(self) -> Template:
        path_line = json.dumps(self.import_path).encode() + b"\n"
        return Template(("-c", BOOT_TEMPLATE, "mpreg node"), self.environment, path_line)


class _Early:
    """A template that no cluster has taken yet. Must be used under `_lock`.

    Attributes:
        own_modules: The modules of this package that it imports beyond those of every node.
        follows: Whether it imports the libraries that this process imports.
        only: The libraries that the coming cluster needs. None: they are not known.
        is_urgent: Whether a cluster is about to start.
        until_s: When it is ended.
        active_s: When this process has last run a cell or imported a module.
        may_replace: Whether it is replaced if it ends before the next cell does.
    """

    def __init__(self) -> None:
        self.own_modules: list[str] = []
        self.follows = False
        self.only: set[str] | None = None
        self.is_urgent = False
        self.active_s = runtime.monotonic()
        self.until_s = self.active_s + _UNUSED_S
        self.may_replace = False
        self.gone = runtime.Event()
        self.process: Template | None = None
        self.start: _Start | None = None
        self.chosen_seed = ""
        self.asked: set[str] = set()
        self._first_asked: set[str] = set()

    def update(self, start: _Start) -> Template:
        """Return a template that fits, as far as this process can tell. It checks the rest itself."""
        added = self._added_variables(start)
        if self.process is None or added is None or self.process.has_ended():
            self.close()
            self.process, self.start, added = start.template(), start, {}
            self.chosen_seed = "" if _given_seed() else start.environment["PYTHONHASHSEED"]
            self.asked, self._first_asked = set(), set(self._wanted())
        # The imports that have set variables here must also do so there.
        wanted = self._wanted(everything=bool(added))
        limits = {name: start.environment[name] for name in PROCESSOR_LIMITS}
        self._send(wanted, sorted(self.asked.difference(wanted)), added, limits)
        return self.process

    def follow(self) -> None:
        """Pass on the latest imports of this process."""
        wanted = self._wanted()
        if not self.asked.issuperset(wanted):
            self._send(wanted, [], None, {})

    def close(self) -> None:
        if self.process is not None:
            self.process.close()

    def _send(
        self, wanted: list[str], skipped: list[str], added: dict[str, str] | None, limits: dict[str, str]
    ) -> None:
        assert self.process is not None
        modules = [name for name in wanted if name not in self.asked]
        self.asked = self.asked.union(modules).difference(skipped)
        self.process.send(json.dumps(Order(modules, skipped, self.is_urgent, added, limits)))

    def _wanted(self, *, everything: bool = False) -> list[str]:
        assert self.start is not None
        # With a higher limit, the libraries start threads when they are imported.
        if any(self.start.environment[name] != "1" for name in THREAD_LIMITS):
            return self.own_modules
        libraries = set(self.only or ())
        if self.follows and (everything or self.only is None):
            libraries.update(SAFE_TO_FORK)
        modules = safe_to_fork(name for name in list(sys.modules) if name.partition(".")[0] in libraries)
        return self.own_modules + modules

    def _added_variables(self, start: _Start) -> dict[str, str] | None:
        """Return the new variables, which imports may have set. None: there are other differences."""
        if self.start is None or self.start[1:] != start[1:]:
            return None
        before, now = self.start.environment, start.environment
        if any(now.get(name) != value for name, value in before.items() if name not in PROCESSOR_LIMITS):
            return None
        added = {name: value for name, value in now.items() if name not in before}
        return None if added and self._first_asked.issuperset(self._wanted(everything=True)) else added


_early: _Early | None = None
_lock = runtime.RLock()


def follow_imports(own_modules: Sequence[str], hash_seed: str = "") -> None:
    """Keep a template that imports the libraries of this process, if the machine has room. Call between cells.

    Args:
        hash_seed: That of the cluster to which its forks may be added. Empty: they are for a new cluster.
    """
    with _lock:
        if not CAN_FORK or usable_processors() == 1:
            return
        if _early is None and not _has_free_memory():
            return
        early = _early or _begin()
        early.own_modules = list(dict.fromkeys([*early.own_modules, *own_modules]))
        early.chosen_seed = hash_seed or early.chosen_seed
        early.follows = early.may_replace = True
        early.only, early.is_urgent = None, False
        early.active_s = runtime.monotonic()
        early.until_s = early.active_s + _STANDING_S
        early.update(_Start.here())


def _has_free_memory() -> bool:
    free_bytes = free_memory_bytes()
    return free_bytes is None or free_bytes >= _LEAST_FREE_BYTES


@contextmanager
def early_template() -> Iterator[None]:
    """Have a template for the automatic cluster, which is launched in this context."""
    is_new = _early is None
    if is_new:
        start_template(())
    try:
        yield
    finally:
        if is_new:
            discard_template()


def start_template(modules: Sequence[str], hash_seed: str = "") -> None:
    """The same for a cluster that may be launched soon. The template also imports these modules, if that is safe."""
    with _lock:
        if not CAN_FORK or usable_processors() == 1:
            return
        early = _early or _begin()
        early.chosen_seed = hash_seed or early.chosen_seed
        own_modules = [name for name in modules if name.startswith("mpreg_lab.")]
        early.own_modules = list(dict.fromkeys([*early.own_modules, *own_modules]))
        _hurry(early, {name.partition(".")[0] for name in modules})


def hurry_template(values: Iterable[object]) -> None:
    """Tell an early template that a cluster is about to start, whose steps use these values.

    If it is still importing, it skips the libraries that they do not seem to need. Nodes import what is missing.
    """
    with _lock:
        if _early is not None:
            _hurry(_early, _libraries_of(values))


def _hurry(early: _Early, libraries: set[str]) -> None:
    early.only = libraries.union(early.only or ())
    early.is_urgent = True
    early.until_s = max(early.until_s, runtime.monotonic() + _UNUSED_S)
    early.update(_Start.here())


def _libraries_of(values: Iterable[object]) -> set[str]:
    """Guess the packages that values need, from their types and from the global variables of the user's functions."""
    found: set[str] = set()
    waiting = list(values)
    seen: set[int] = set()
    while waiting:
        value = waiting.pop()
        if id(value) in seen:
            continue
        seen.add(id(value))
        kind = type(value)
        module: object
        if kind is FunctionType and isinstance(value, FunctionType):
            module = value.__module__
            if module == "__main__":
                waiting += map(value.__globals__.get, _names_in(value.__code__))
        elif issubclass(kind, ModuleType):
            module = object.__getattribute__(value, "__dict__").get("__name__")
        else:
            module = getattr(value if issubclass(kind, type) else kind, "__module__", None)
        found.add(str(module).partition(".")[0])
    return found


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_in(constant)


def _begin() -> _Early:
    global _early  # there is one for the process
    _early = early = _Early()
    _discard_at_exit()
    runtime.Thread(target=_keep, args=(early,), name="mpreg-template", daemon=True).start()
    return early


@functools.cache
def _discard_at_exit() -> None:
    """Not on import, which must change nothing in the process."""
    runtime.before_exit(discard_template)


def _keep(early: _Early) -> None:
    """Pass on imports while a cell runs, replace a template that has ended, and end one that is not used."""
    modules = 0
    while not early.gone.wait(_ACTIVE_LOOK_S if runtime.monotonic() < early.active_s + _ACTIVE_S else _LOOK_S):
        with _lock:
            if early is not _early:
                return
            if early.process is None or runtime.monotonic() > early.until_s:
                discard_template()
            elif early.process.has_ended():
                # Once for each cell, because the next one may end in the same way.
                if early.may_replace and _has_free_memory():
                    early.may_replace = False
                    early.update(_Start.here())
                else:
                    discard_template()
            elif modules != len(sys.modules):
                modules, early.active_s = len(sys.modules), runtime.monotonic()
                early.follow()


def _take() -> _Early | None:
    global _early  # there is one for the process
    with _lock:
        early, _early = _early, None
    if early is not None:
        early.gone.set()
    return early


def discard_template() -> None:
    """End the early template, unless a launcher has taken it."""
    if (early := _take()) is not None:
        early.close()


def is_template_importing() -> bool:
    """Whether a cluster would have to wait for the early template."""
    with _lock:
        return _early is not None and _early.process is not None and _early.process.is_importing()


def is_template_ready() -> bool:
    """Whether there is an early template, and it has imported all that it was told."""
    with _lock:
        process = None if _early is None else _early.process
        return process is not None and not process.is_importing() and not process.has_ended()


def template_libraries() -> list[str] | None:
    """Return the libraries that the early template imports. None: there is no such template."""
    with _lock:
        if _early is None or _early.process is None or _early.process.has_ended():
            return None
        return [name for name in SAFE_TO_FORK if name in _early.asked]


def templates_for(nodes: int, variables: dict[str, str]) -> Iterator[Template]:
    """Yield the templates to try for nodes with these environment variables. The caller must close each."""
    start = _Start.here(variables)
    if (early := _take()) is not None:
        early.is_urgent = True
        yield early.update(start)
    if nodes > 1:
        template = start.template()
        template.send(json.dumps(Order([], [], True, None, {})))
        yield template


def choose_hash_seed() -> str:
    """Return the hash seed for all nodes of a cluster. Python cannot tell the seed that it has chosen itself."""
    early = _early
    return _given_seed() or (early and early.chosen_seed) or str(int(runtime.token_hex(4), 16) or 1)


def _given_seed() -> str:
    given = os.environ.get("PYTHONHASHSEED", "")
    return "" if given == "random" else given


def _leave_to_parent() -> None:
    global _early, _lock  # a fork must not use the template, and the thread that holds the lock does not exist there
    _early, _lock = None, runtime.RLock()


after_fork(_leave_to_parent)
