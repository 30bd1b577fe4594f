"""The one owner of replacements in Python and in libraries: applies them when they are needed, and undoes them.

A module declares its replacements as `Patches`, which changes nothing. They apply while someone holds them, also to
libraries that are imported meanwhile. `docs/internals/patches.md` lists those in the user's process.
"""

from __future__ import annotations

import importlib
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from importlib.machinery import ModuleSpec
from types import FunctionType, ModuleType
from typing import Any

from .private_names import warn_of_missing
from .replacements import Replacement

_INHERITED = object()


class Patch:
    """The replacement of one attribute of a module or class. It has no effect if the attribute is missing or None.

    Args:
        wrap: Receives the original value, and returns its replacement.
        on_swap: Called with the old and the new value after each change, in both directions.
    """

    def __init__(
        self, owner: Any, name: str, wrap: Callable[[Any], Any], on_swap: Callable[[Any, Any], object] | None = None
    ) -> None:
        self._owner, self._name, self._wrap, self._on_swap = owner, name, wrap, on_swap
        # Originals with their replacements. Earlier ones are kept, because the program can put one back that it has
        # saved, and because `print` holds no reference to the stream that it uses (CPython 3.11).
        self._made: deque[tuple[Any, Any]] = deque(maxlen=16)

    def apply(self) -> None:
        """Replace the present value, unless it is a replacement, or a mock that a test will ask for its calls."""
        present = vars(self._owner).get(self._name, _INHERITED)
        for original, replacement in self._made:
            if present is replacement:
                return
            if present is original:
                self._swap(present, replacement)
                return
        if (value := getattr(self._owner, self._name, None)) is not None and not _is_mock(value):
            self._made.appendleft((present, self._wrap(value)))
            self._swap(*self._made[0])

    def undo(self) -> None:
        """Restore the original, unless the program has replaced the attribute too."""
        present = vars(self._owner).get(self._name, _INHERITED)
        for original, replacement in self._made:
            if present is replacement:
                self._swap(present, original)
                return

    def _swap(self, old: Any, new: Any) -> None:
        if new is _INHERITED:
            delattr(self._owner, self._name)
        else:
            setattr(self._owner, self._name, new)
        if self._on_swap is not None:
            self._on_swap(old, new)


def private_patch(module: Any, path: str, wrap: Callable[[Any], Any], consequence: str) -> list[Patch]:
    """Return the patch for a name such as "Class._method". If the module lacks it, warn of the consequence."""
    kind, _, name = path.rpartition(".")
    owner = getattr(module, kind, None) if kind else module
    if hasattr(owner, name):
        return [Patch(owner, name, wrap)]
    warn_of_missing(module.__name__.partition(".")[0], path, consequence)
    return []


def _is_mock(value: Any) -> bool:
    kind = getattr(sys.modules.get("unittest.mock"), "NonCallableMock", ())
    # `autospec` makes a function that holds the mock.
    return issubclass(type(vars(value).get("mock") if type(value) is FunctionType else value), kind)


class _Observed(Replacement):
    def __init__(self, owner: Any, name: str, original: Callable[..., Any], note: Callable[..., object]) -> None:
        super().__init__(owner, name, original)
        self._note = note

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        self._note(*args, **kwargs)
        return self._original(*args, **kwargs)


def observing(module: Any, name: str, note: Callable[..., object]) -> Patch:
    """Return a patch that passes the arguments of each call of a module's function to `note` first."""
    return Patch(module, name, lambda original: _Observed(module, name, original, note))


Define = Callable[[Any], Iterable[Patch]]
"""Receives a module, and returns its patches. It must not import anything."""


class Patches:
    """Patches that apply while they have a holder. Thread-safe.

    Args:
        modules: How to patch each module, by its name. None of them is imported for that.
    """

    def __init__(self, modules: Mapping[str, Define]) -> None:
        self._modules = modules
        self._defined: dict[str, tuple[object, list[Patch]]] = {}
        self._holders: set[int] = set()
        _names.update(modules)

    def is_held_by(self, holder: object) -> bool:
        return id(holder) in self._holders

    def hold(self, holder: object, *, waits: bool = True) -> None:
        """Apply the patches until the holder releases them. Repeating this patches what the program has replaced.

        Args:
            waits: Whether to wait for a module that is being imported.
        """
        with _lock:
            self._holders.add(id(holder))
            _held[self] = None
            if _FINDER not in sys.meta_path:
                sys.meta_path = [_FINDER, *sys.meta_path]  # A new list, because other threads can be iterating.
        for name in self._modules:
            if (module := sys.modules.get(name)) is not None:
                if getattr(getattr(module, "__spec__", None), "_initializing", False):
                    if not waits:
                        continue
                    try:
                        module = importlib.import_module(name)  # Waits for the thread that is importing it.
                    except Exception:  # noqa: BLE001 - that thread gets the error
                        continue
                self._apply(name, module)

    def renew(self, name: str) -> None:
        """Patch again what the program has replaced in one module, if there is a holder."""
        self._apply(name, sys.modules[name])

    def release(self, holder: object) -> None:
        """Remove a holder. After the last one, undo the patches."""
        with _lock:
            self._holders.discard(id(holder))
            if self._holders:
                return
            for _, patches in self._defined.values():
                for patch in patches:
                    patch.undo()
            _held.pop(self, None)
            if not _held and _FINDER in sys.meta_path:
                sys.meta_path = [finder for finder in sys.meta_path if finder is not _FINDER]

    def _apply(self, name: str, module: object, *, is_new: bool = False) -> None:
        with _lock:
            if not self._holders or name not in self._modules:
                return
            known, patches = self._defined.get(name, (None, []))
            if is_new or known is not module:
                for patch in patches:
                    patch.undo()
                patches = [*self._modules[name](module)]
                self._defined[name] = module, patches
            for patch in patches:
                patch.apply()


def after_import(name: str, function: Callable[[Any], object]) -> None:
    """Call a function with a module as soon as the module is imported, or now if it already is."""

    def call(module: Any) -> Iterable[Patch]:
        once.release(function)
        function(module)
        return ()

    once = Patches({name: call})
    once.hold(function)


class _Finder:
    """Finds nothing itself. It lets the other finders find a module, and notices when that has been executed."""

    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        finders = sys.meta_path
        if name not in _names or self not in finders:
            return None
        for finder in finders[finders.index(self) + 1 :]:
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path, target)) is not None:
                if hasattr(spec.loader, "exec_module"):
                    spec.loader = _Loader(spec)  # type: ignore[assignment]
                return spec
        return None


class _Loader:
    """Stands for the loader of a module until that is executed. Other modules can have the same loader."""

    def __init__(self, spec: ModuleSpec) -> None:
        self._spec = spec
        self._loader: Any = spec.loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        module.__loader__ = self._spec.loader = self._loader
        self._loader.exec_module(module)
        for patches in _held.copy():
            patches._apply(self._spec.name, module, is_new=True)


_FINDER = _Finder()
_lock = threading.RLock()
_held: dict[Patches, None] = {}
_names: set[str] = set()
"""The modules of all patches. A holder can arrive while one of them is being imported."""
