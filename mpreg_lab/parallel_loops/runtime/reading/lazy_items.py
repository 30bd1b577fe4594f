"""Finds out whether reading ahead would change the items that some code makes, or what their iterations see.

A generator may, for example, delete the file of its last item, or fill the same list again. Its names and the objects
that it reaches show some of this in advance, and the loop then stays in order. Its other effects on variables, settings
and files are observed while it is read, and end the reading.
"""

from __future__ import annotations

import gc
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from types import CodeType, FunctionType, GeneratorType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.cells.reading import kinds
from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.engine.output import are_standard
from mpreg_lab.engine.settings.process_marks import ProcessMarks
from mpreg_lab.libraries import catalog
from mpreg_lab.parallel_loops.analysis.accesses import is_own_function
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.runtime.preparing.preparation import Prepared
from mpreg_lab.parallel_loops.runtime.preparing.reach import Reach
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library

from .source_effects import SourceLedger

_REMOVE_FILES = frozenset(("unlink", "rmtree", "rmdir", "TemporaryDirectory", "NamedTemporaryFile", "chdir"))
_REMOVE_WITH_MODULE = {"os": ("remove", "rename"), "shutil": ("move",)}
"""Lists and tables have methods with these names too."""
_CHECK_REST = 50
"""The variables are compared again after this multiple of the time that it takes."""
_ALWAYS_CHECKED = 3
"""They are compared after each of so many first items in any case."""
_REDIRECTS = Reason(0, "gets its items from code that replaces sys.stdout or sys.stderr", Cause.DEPENDENT)


class LazySource:
    """An iterator that runs code for each item.

    Args:
        streams: Standard output and standard error before its first item.

    Attributes:
        obstacle: Why it must not be read ahead at all.
        shared: The variables of the loop that its code can reach, and so may change.
        needs_trial: Whether to read its second item only after the first iteration.
        keeps_items: Whether it was seen to keep an object that it has yielded.
    """

    def __init__(self, items: Iterator[Any], reach: Reach, prepared: Prepared, streams: tuple[Any, Any]) -> None:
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
        # The progress bars of libraries replace the streams too, but pass on what is printed.
        self._streams = streams if own_code else None
        if self._has_redirected():
            self.obstacle = _REDIRECTS
        addresses = reach.addresses | of_globals
        only_reads = _only_reads(reach)
        self.shared = {
            name: value
            for name, value in prepared.read_by_body().items()
            if not (only_reads and catalog.is_left_alone(kinds.package_of(value)))
            and not addresses.isdisjoint(prepared.addresses_of(name))
        }
        self._names = _names_in(own_code, of_code)
        may_write = _removes_files(self._names) or any(map(catalog.hints_at_write, self._names))
        self.needs_trial = bool(self.shared) or may_write
        self._files = SourceLedger() if own_code and not prepared.options.independent else None
        self._settings: ProcessMarks | None = None
        self._check: ChangeCheck | None = None
        self._count = 0
        self._next_check_s = 0.0

    def _has_redirected(self) -> bool:
        return self._streams is not None and not are_standard(self._streams)

    def begin(self) -> None:
        """Note the state of the shared variables and of the settings."""
        if self._files is not None:
            self._settings = ProcessMarks(generators=())
        if self.shared:
            self._check = ChangeCheck(self.shared, process=False, is_strict=True)

    def watching(self) -> AbstractContextManager[None]:
        """Return the context in which to read an item."""
        return nullcontext() if self._files is None else self._files.making_item()

    def change_so_far(self, *, has_ended: bool) -> Reason | None:
        """Return what has changed since `begin`. Call it after each item."""
        if self._files is not None and self._files.effect:
            return _reason(self._files.effect)
        if self._has_redirected():
            return _REDIRECTS
        if self._check is None and self._settings is None:
            return None
        self._count += 1
        began_s = runtime.monotonic()
        if began_s < self._next_check_s and self._count > _ALWAYS_CHECKED and not has_ended:
            return None
        changed = [] if self._check is None else [repr(change.name) for change in self._check.changes()]
        for name, kind in () if self._settings is None else self._settings.changes(self._names):
            if kind == "setting" and (name != "rcParams" or name in self._names):  # The first figure changes these.
                changed.append(name)
        self._next_check_s = began_s + _CHECK_REST * (runtime.monotonic() - began_s)
        return _reason(f"changes {changed[0]}") if changed else None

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


def _only_reads(reach: Reach) -> bool:
    namespaces = [generator.gi_frame.f_globals for generator in reach.generators if generator.gi_frame is not None]
    namespaces += [function.__globals__ for function in reach.functions]
    return bool(namespaces) and all(catalog.iterates_only(str(known.get("__name__"))) for known in namespaces)


def _names_in(own_code: Iterable[CodeType], values: list[Any]) -> frozenset[str]:
    """Return the names in some code, and in the user's functions and classes that some values lead to."""
    parts = Parts(only_code).follow(*(each for value in values for each in only_code(value).references))
    codes = [*own_code, *(function.__code__ for function in filter(is_own_function, parts.references))]
    return frozenset(name for code in codes for name in mentions(code).names)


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
