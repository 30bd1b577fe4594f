"""Observes which global random generators an import seeds in a node process, and warns of draws from them.

    import study    # It calls np.random.seed(0).
    parallel_map(study.simulate, range(100))

Each node imports the module itself, so all of them draw the same numbers. The calls that seed are reported by
`seed_watch`: during imports, and from then on only if an import has set a seed. PyTorch shows its seed itself.
"""

from __future__ import annotations

import linecache
import os
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from types import FrameType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.engine.settings.seeds import is_any_step_seeded
from mpreg_lab.step_context import current_step
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.support.replacements import original_of
from mpreg_lab.values.copies.differences import warn_of_draws
from mpreg_lab.values.inspection.libraries import imported, is_library

from . import polars_seeds, seed_watch
from .watch import Called, Watch, Work

_REPORTED = [name for name, generator in GLOBAL_GENERATORS.items() if generator.place is not None]


class _Seeded(NamedTuple):
    """A generator at some moment.

    Attributes:
        origin: The code that has seeded it, for the warning. Empty: each node has another seed.
        mark: Its state.
        seeds: See `_seeds_of`.
    """

    origin: str
    mark: object
    seeds: object


_seeded: dict[str, _Seeded] = {}
"""The generators that have the seed of an import, as that import has left them."""
_reseeded: dict[str, _Seeded] = {}
"""The generators that a step has seeded after an import did, as the step found them. It may restore that state."""
_calls = Counter[str]()
_of_import: ContextVar[dict[str, _Seeded] | None] = ContextVar("mpreg_seeds_of_import", default=None)
"""The generators that the running import has set, with their states before."""
_running: dict[int, tuple[dict[str, _Seeded], dict[str, tuple[int, object]]]] = {}
"""The running imports of all threads, each with its `_of_import`, and with the `_seeds_of` that it has found."""
seeding_lock = runtime.RLock()
"""While it is held, no import begins to seed `random` or NumPy."""


@contextmanager
def watching_import(module: str) -> Iterator[None]:
    """Note the seeds that an import leaves, also through the imports that it contains."""
    if _of_import.get() is not None:
        yield
        return
    found: dict[str, _Seeded] = {}
    before = {name: _seeds_of(name) for name in GLOBAL_GENERATORS}
    known_modules = len(sys.modules)
    seed_watch.listeners.add(_note_call)
    token = _of_import.set(found)
    try:
        _running[id(found)] = found, before
        for name in _REPORTED:
            seed_watch.patches[name].hold(found, waits=False)
        yield
    finally:
        _of_import.reset(token)
        for name, (calls, shown) in before.items():
            if name in found:
                _note_seed(name, found[name].origin)
            elif calls == _calls[name] and _shown_seed(name) not in (None, shown) and not is_any_step_seeded():
                _note_seed(name, f"{name}.{GLOBAL_GENERATORS[name].seeder}(...) in {module}")
        _running.pop(id(found), None)
        for name in _REPORTED:
            seed_watch.patches[name].release(found)
        polars_seeds.note_imports(list(sys.modules)[known_modules:])


def has_seed_of_import(name: str) -> bool:
    """Whether a generator has the seed of an import. That import may still be running, and draw its constants."""
    for found, before in _running.copy().values():
        if name in found or (name not in _REPORTED and _seeds_of(name) != before[name]):
            return True
    if (known := _seeded.get(name)) is not None:
        return name in _REPORTED or _seeds_of(name) == known.seeds
    return name in _reseeded and _reseeded[name].mark == mark_of(name)


def watch_draws_after_imports(_work: Work, called: Called) -> Watch:
    """Return a watch for draws from the seed of an import. The calls themselves may make that import."""
    for name, known in _reseeded.copy().items():
        if known.mark == mark_of(name):
            _seeded[name] = known
    return _DrawsAfterImports(called.function)


class _DrawsAfterImports(Watch):
    def __init__(self, function: Any) -> None:
        self._function = function
        self._at_start = {name: _read(name, each.origin) for name, each in _seeded.copy().items()}

    def after_last(self) -> None:
        for name, after_import in _seeded.copy().items():
            if name not in _REPORTED and _seeds_of(name) != after_import.seeds:
                continue
            before = self._at_start.get(name, after_import)
            now = _read(name, before.origin)
            step = current_step()
            if now.mark != before.mark and now.seeds == before.seeds and step.seed is None:
                warn_of_draws(self._function, step.run, before.origin)


def _note_seed(name: str, origin: str) -> None:
    if not origin:
        _seeded.pop(name, None)
        return
    _seeded[name] = _read(name, origin)
    if name in _REPORTED:  # A step can set a seed of its own.
        seed_watch.patches[name].hold(_seeded, waits=False)


def _note_call(name: str, arguments: tuple[Any, ...], is_seed: bool) -> None:
    if name not in _REPORTED:
        return
    _calls[name] += 1
    found = _of_import.get()
    if found is not None and not is_any_step_seeded():
        module, line = _line_of_import()
        is_fixed = any(each is not None and not (type(each) is int and each == os.getpid()) for each in arguments)
        first = found.get(name) or _read(name, "")
        if not is_seed and mark_after_setting(name, arguments) == first.mark:
            found.pop(name, None)
        elif is_seed or not is_library(module):  # A library that only sets a state restores it after its own draws.
            with seeding_lock:
                found[name] = first._replace(origin=f"{line} in {module}" if is_fixed else "")
    elif is_seed and (known := _seeded.pop(name, None)) is not None:
        _reseeded[name] = _read(name, known.origin)


def mark_after_setting(name: str, arguments: tuple[Any, ...]) -> object:
    """Set a state that is about to be set anyway. NumPy accepts it in several forms, which cannot be compared."""
    original_of(getattr(sys.modules[name], GLOBAL_GENERATORS[name].setter))(*arguments)
    return mark_of(name)


def _line_of_import() -> tuple[str, str]:
    """Return the module that this thread is executing, and its current line."""
    frame: FrameType = sys._getframe()
    while frame.f_code.co_name != "<module>" and frame.f_back is not None:
        frame = frame.f_back
    line = linecache.getline(frame.f_code.co_filename, frame.f_lineno, frame.f_globals).strip()
    return str(frame.f_globals.get("__name__")), line or "the seed"


def _read(name: str, origin: str) -> _Seeded:
    return _Seeded(origin, mark_of(name), _seeds_of(name))


def mark_of(name: str) -> object:
    """Return the state of the generator of an imported module, in a form that `==` can compare."""
    return GLOBAL_GENERATORS[name].mark(sys.modules[name])


def _seeds_of(name: str) -> tuple[int, object]:
    """Return a value that changes when a generator is seeded or set, and not when it is drawn from."""
    return _calls[name], _shown_seed(name)


def _shown_seed(name: str) -> object:
    """Return what a generator itself shows of its seed. None: nothing."""
    module = imported(name)
    if module is None or not GLOBAL_GENERATORS[name].shows_seed(module):
        return None
    return module.initial_seed() if hasattr(module, "initial_seed") else True
