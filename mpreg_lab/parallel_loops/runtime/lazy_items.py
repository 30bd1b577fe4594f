"""Finds out whether reading ahead would change the items that some code makes, or what their iterations see."""

from __future__ import annotations

import gc
from collections.abc import Iterator, Mapping
from types import CodeType, FunctionType, GeneratorType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.cells.reading import kinds
from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.parallel_loops.analysis.accesses import is_own_function
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library

from .preparation import Prepared
from .reach import Reach

_REMOVE_FILES = frozenset(("unlink", "rmtree", "rmdir", "TemporaryDirectory", "NamedTemporaryFile", "chdir"))
_REMOVE_WITH_MODULE = {"os": ("remove", "rename"), "shutil": ("move",)}
"""Lists and tables have methods with these names too."""
_OF_DATA = ("builtins", "numpy", "pandas", "pathlib", "scipy")
"""The iterators of libraries only read such objects, as that of `KFold.split` does."""
_CHECK_REST = 50
"""The variables are compared again after this multiple of the time that it takes."""
_ALWAYS_CHECKED = 3
"""They are compared after each of so many first items in any case."""


class LazySource:
    """An iterator that runs code for each item.

    Attributes:
        obstacle: Why it must not be read ahead at all.
        shared: The variables of the loop that its code can reach, and so may change.
        keeps_items: Whether it was seen to keep an object that it has yielded.
    """

    def __init__(self, items: Iterator[Any], reach: Reach, prepared: Prepared) -> None:
        self._items = items
        self.obstacle: Reason | None = None
        self.keeps_items = False
        own_code = _own_code(reach)
        of_code = []
        for code, known in own_code.items():
            of_code += [known[name] for name in mentions(code).variables if name in known]
            if _removes_files(mentions(code).names):
                self.obstacle = _reason("removes or moves files")
        of_globals = Reach(of_code).addresses
        if not of_globals.isdisjoint(prepared.changing):  # The loop may have the object under another name.
            self.obstacle = _reason("reads what the loop changes")
        addresses = reach.addresses | of_globals
        self.shared = {
            name: value
            for name, value in prepared.read_by_body().items()
            if (own_code or kinds.package_of(value) not in _OF_DATA)
            and not addresses.isdisjoint(prepared.addresses_of(name))
        }
        self._check: ChangeCheck | None = None
        self._count = 0
        self._next_check_s = 0.0

    def begin(self) -> None:
        """Note the state of the shared variables."""
        if self.shared:
            self._check = ChangeCheck(self.shared, process=False, is_strict=True)

    def change_so_far(self, *, has_ended: bool) -> Reason | None:
        """Return what has changed since `begin`. Call it after each item."""
        if self._check is None:
            return None
        self._count += 1
        began_s = runtime.monotonic()
        if began_s < self._next_check_s and self._count > _ALWAYS_CHECKED and not has_ended:
            return None
        changes = self._check.changes()
        self._next_check_s = began_s + _CHECK_REST * (runtime.monotonic() - began_s)
        return _reason(f"changes {changes[0].name!r}") if changes else None

    def keeps(self, item: Any) -> bool:
        """Whether it would see a change of its last item, as `os.walk` sees that of its list of folders."""
        todo: list[Any] = [self._items]
        seen = set()
        for each in todo:
            if id(each) in seen:
                continue
            seen.add(id(each))
            parts = [*gc.get_referents(each), *getattr(each, "__dict__", {}).copy().values()]
            is_code = type(each) is GeneratorType or type(getattr(type(each), "__next__", None)) is FunctionType
            if is_code and getattr(each, "__name__", "") != "<genexpr>" and any(part is item for part in parts):
                self.keeps_items = True
                return True
            # `zip` has its iterators in a tuple.
            parts += [inner for part in parts if type(each) is zip and type(part) is tuple for inner in part]
            todo += [part for part in parts if hasattr(type(part), "__next__")]
        return False


def has_iterator(item: Any) -> bool:
    """Whether an item has an iterator. That may only be valid until the next item, as a group of `groupby` is."""
    if type(item) is tuple:
        return any(map(has_iterator, item))
    return hasattr(type(item), "__next__") and not hasattr(type(item), "getvalue")


def _reason(text: str) -> Reason:
    return Reason(0, f"gets its items from code that {text}", Cause.DEPENDENT)


def _removes_files(names: frozenset[str]) -> bool:
    pairs = _REMOVE_WITH_MODULE.items()
    return bool(names & _REMOVE_FILES) or any(module in names and not names.isdisjoint(each) for module, each in pairs)


def _own_code(reach: Reach) -> dict[CodeType, Mapping[str, Any]]:
    """Return the user's code that an iterator can run, with its global variables."""
    frames = [generator.gi_frame for generator in reach.generators]
    todo = [(frame.f_code, frame.f_globals) for frame in frames if frame is not None]
    todo += [(function.__code__, function.__globals__) for function in reach.functions]
    found: dict[CodeType, Mapping[str, Any]] = {}
    for code, known in todo:
        if code not in found and not is_library(known.get("__name__")):
            found[code] = known
            called = [known[name] for name in mentions(code).variables if is_own_function(known.get(name))]
            todo += [(function.__code__, function.__globals__) for function in called]
    return found
