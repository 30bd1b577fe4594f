"""Observes whether running code seeds a global random generator, or draws from it as it has found it.

Both magics use this around the work on their nodes. A draw is a change of the generator's state. A seed is a call of
its seeding function, which is replaced while a watch is open. Neither depends on the name of the code that does it.

Code that has set a seed can end in the state that it has found, for two reasons. It may have restored that state, and
then leaves no seed. Or the same code has run before, as when a cell is executed again. Calls of the function that sets
the state tell these apart, but code can bypass that function. So they only decide messages, and never a state.

A process has one generator of each library, so draws of other threads count for every open watch. A seed only counts
for the watch of its context. A seeding function that was imported by name before the watch began looks like a draw.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Collection
from contextvars import ContextVar
from typing import Any

from mpreg_lab.engine.settings.process_settings import is_importing
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.support.patches import Patch, Patches, observing
from mpreg_lab.values.inspection.libraries import imported

listeners: set[Callable[[str, tuple[Any, ...], bool], None]] = set()
"""Called before a generator is set while its `patches` apply: with its module, the arguments, and True for a seed."""
_watches: set[SeedWatch] = set()
_current: ContextVar[SeedWatch | None] = ContextVar("mpreg_seed_watch", default=None)


class SeedWatch:
    """Watches the global generators between `start` and `stop`. All its sets have the names of their modules.

    Reading a state takes longer than a brief call. So a batch reads it after each call only if it has been seeded.

    Args:
        expected: The generators that the text of the code seeds.

    Attributes:
        active: These generators, and those that the code was seen to seed.
        seeded: Those that it has left with a seed of its own.
        drawn: Those from which it has drawn without a seed of its own.
        seeded_by_import: Those that the import of a module has seeded.
        unrestored: Those that it has seeded, and was not seen to restore. Their states may be as it has found them.
    """

    def __init__(self, expected: Collection[str] = ()) -> None:
        self.active = set(expected)
        self.seeded: set[str] = set()
        self.drawn: set[str] = set()
        self.seeded_by_import: set[str] = set()
        self.unrestored: set[str] = set()
        self._marks: dict[str, object] = {}
        self._seeded_now: set[str] = set()
        self._restored_now: set[str] = set()
        self._unseeded: set[str] = set()

    @property
    def were_set(self) -> set[str]:
        """The generators that have got a seed or a state."""
        return self.active | self._restored_now

    @property
    def left_seeded(self) -> set[str]:
        """The generators whose present states follow from a seed of the code, and not from an import or `seed()`."""
        return self.seeded - self.seeded_by_import - self._unseeded

    def start(self) -> None:
        """Begin with the present states, and notice the seeds of the current context. It may be called again."""
        _watches.add(self)
        self._marks = {}
        for name in GLOBAL_GENERATORS:
            if (module := imported(name)) is not None:
                self.note_state(name, module)
        for each in patches.values():
            each.hold(self)
        self.enter()

    def enter(self) -> None:
        """Notice the seeds of the current context too. A watch that has stopped starts again."""
        if self in _watches:
            _current.set(self)
        else:
            self.start()

    def stop(self) -> None:
        """Take a last look at the states. It may be called again."""
        if self not in _watches:
            return
        _watches.remove(self)
        for each in patches.values():
            each.release(self)
        if _current.get() is self:
            _current.set(None)
        self.end_call()
        self.drawn.update(filter(self._has_moved, list(self._marks)))

    def end_call(self) -> set[str]:
        """Return the generators that the last call has seeded. The next call must seed them again."""
        moved = set(filter(self._has_moved, self.active))
        self.drawn |= moved - self._seeded_now
        # Code that restores the state after its seed leaves the notebook's generator alone too.
        self.seeded |= moved & self._seeded_now
        self.unrestored |= self._seeded_now - self._restored_now
        seeded = self.seeded & self._seeded_now
        self._seeded_now = set()
        return seeded

    def note_state(self, name: str, module: Any) -> None:
        """Note the first state of a generator."""
        self._marks.setdefault(name, GLOBAL_GENERATORS[name].mark(module))

    def note_seed(self, name: str, *, is_fixed: bool = True) -> None:
        """Note that a generator is about to be seeded. Without a fixed seed, it gets a random state."""
        (self._unseeded.discard if is_fixed else self._unseeded.add)(name)
        if is_importing():  # Each node does that once, and would then draw the numbers of all others.
            self.seeded_by_import.add(name)
        self.active.add(name)
        if name not in self._seeded_now and self._has_moved(name):
            self.drawn.add(name)
        self._seeded_now.add(name)
        self._restored_now.discard(name)

    def note_restore(self, name: str) -> None:
        """Note that the state of a generator is about to be set."""
        self._restored_now.add(name)

    def _has_moved(self, name: str) -> bool:
        """Return whether a state has changed since the last look."""
        module = imported(name)
        if module is None:
            return False
        mark = GLOBAL_GENERATORS[name].mark(module)
        before = self._marks.get(name, mark)
        self._marks[name] = mark
        return mark != before


def is_any_watching() -> bool:
    """Whether a watch is open in this process."""
    return bool(_watches)


def set_under_open_watches() -> set[str]:
    """Return the generators that have got a seed or a state from code that is still watched."""
    return {name for watch in _watches.copy() for name in watch.were_set}


def _note_call(name: str, is_seed: bool, /, *args: Any, **kwargs: Any) -> None:
    arguments = *args, *kwargs.values()
    for listener in listeners.copy():
        listener(name, arguments, is_seed)
    watch = _current.get()
    if watch is None:
        return
    is_fixed = any(each is not None for each in arguments)
    if not is_seed:
        watch.note_restore(name)
    elif name in watch.active or is_fixed:
        watch.note_seed(name, is_fixed=is_fixed)


def _note_inner_call(name: str, /, *args: Any, **kwargs: Any) -> None:
    """Note a call of `called_by_seeder`, unless other code makes it. The seeder may make it through a helper."""
    caller = sys._getframe(2)
    is_of_library = caller.f_globals.get("__name__", "").startswith(f"{name}.")
    if is_of_library and GLOBAL_GENERATORS[name].seeder in caller.f_code.co_name:
        _note_call(name, True, *args, **kwargs)


def _patch(name: str, module: Any) -> list[Patch]:
    for watch in _watches.copy():  # The code may just have imported the module.
        watch.note_state(name, module)
    generator = GLOBAL_GENERATORS[name]
    if generator.called_by_seeder is None:
        seeder = observing(module, generator.seeder, functools.partial(_note_call, name, True))
    else:
        submodule, function = generator.called_by_seeder
        seeder = observing(getattr(module, submodule), function, functools.partial(_note_inner_call, name))
    return [seeder, observing(module, generator.setter, functools.partial(_note_call, name, False))]


patches = {name: Patches({name: functools.partial(_patch, name)}) for name in GLOBAL_GENERATORS}
