"""What has happened in the notebook before a loop: which code has run, and which global generators have a seed.

The generators of NumPy and PyTorch show a seed themselves. That of `random` does not, so its `seed` is watched from
`%load_ext` on. For the time before, the texts of cells, of the script and of the user's modules are a hint.
"""

from __future__ import annotations

import linecache
from collections.abc import Collection, Mapping
from contextlib import ExitStack
from types import ModuleType
from typing import Any

from mpreg_lab.step_context import is_in_step
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.support.patches import Patches, observing
from mpreg_lab.values.inspection.libraries import imported, own_modules

_seeded: set[str] = set()
_earlier_modules: list[ModuleType] = []
"""The user's modules that were imported before the watch began, and have not been read yet."""
_earlier_texts: list[str] = []
"""The same for cells."""
_unlisted_cells: set[str] = set()


def watch(events: Any, namespace: Mapping[str, Any], undo: ExitStack) -> None:
    """Begin to watch a shell with these events and variables."""
    _earlier_texts[:] = texts_of(namespace)
    _earlier_modules[:] = own_modules().values()
    _patches.hold(undo)
    undo.callback(_patches.release, undo)
    events.register("pre_run_cell", _note_cell)
    undo.callback(events.unregister, "pre_run_cell", _note_cell)
    undo.callback(forget)


def forget() -> None:
    """Forget what was seen so far."""
    _seeded.clear()
    _earlier_modules.clear()
    _earlier_texts.clear()
    _unlisted_cells.clear()


def texts_of(namespace: Mapping[str, Any]) -> list[str]:
    """Return the cells that have run with these variables, and the text of their script."""
    cells = namespace.get("In")
    listed = map(str, cells) if type(cells) is list else ()
    return [*listed, *_unlisted_cells, _source_of(namespace)]


def seeded_generators(namespace: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the modules whose global generators have a seed."""
    from mpreg_lab.cells.reading.seeds import seeded_in  # `%load_ext` does not need it.

    return tuple(sorted(known_seeds(namespace).union(seeded_in(texts_of(namespace), namespace))))


def known_seeds(namespace: Mapping[str, Any]) -> set[str]:
    """The same, with hints only from the time before the watch began."""
    from mpreg_lab.cells.reading.seeds import seeded_in

    if _earlier_texts:
        _seeded.update(seeded_in(_earlier_texts, namespace))
        _earlier_texts.clear()
    while _earlier_modules:
        variables = vars(_earlier_modules.pop())
        if "seed" in (source := _source_of(variables)):
            _seeded.update(seeded_in([source], variables, are_imported=True))
    return observed_seeds()


def observed_seeds(among: Collection[str] = tuple(GLOBAL_GENERATORS)) -> set[str]:
    """The same for some modules, without reading any further text."""
    found = _seeded.intersection(among)
    for name in among:
        module = imported(name)
        if module is not None and GLOBAL_GENERATORS[name].shows_seed(module):
            found.add(name)
    return found


def note_seeds(modules: Collection[str]) -> None:
    """Note that generators have received the state of a seeded one."""
    _seeded.update(modules)


def _note_cell(info: Any) -> None:
    if not info.store_history:
        _unlisted_cells.add(info.raw_cell)


def _source_of(variables: Mapping[str, Any]) -> str:
    path = variables.get("__file__")
    return "".join(linecache.getlines(path)) if type(path) is str else ""


def _note_seed(a: Any = None, *_: Any, **__: Any) -> None:
    if is_in_step():
        return
    if a is None:
        _seeded.discard("random")
    else:
        _seeded.add("random")


_patches = Patches({"random": lambda module: [observing(module, "seed", _note_seed)]})
