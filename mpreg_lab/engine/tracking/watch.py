"""Observes the files of one call."""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import PurePath
from types import CodeType, FunctionType, ModuleType
from typing import Any
from weakref import WeakKeyDictionary

from mpreg_lab.libraries import catalog
from mpreg_lab.protocol.file_states import Observed
from mpreg_lab.support.patches import Patches
from mpreg_lab.system.paths import NATIVE_TESTS
from mpreg_lab.values.comparing.library_names import Use, library_names, own_functions
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library

from . import duckdb, hooks, native
from .ledger import Inputs, Ledger
from .memoized import Memoized
from .named import Named
from .network_errors import stop_watching_requests, watch_requests
from .observer import Observer
from .path_tests import PathTests, path_tests_in
from .services import Reach, ServiceWatch, reach_of
from .unseen import DATE, asks_for_date, native_readers, uses_clock

_OBSERVED_IN_PYTHON = sys.stdlib_module_names - {"ctypes", "_ctypes", "dbm", "shelve"}
patches = Patches(hooks.PATCHES | native.PATCHES | duckdb.PATCHES)


@contextmanager
def observing(observer: Observer) -> Iterator[None]:
    """Report the operations of the current context to an observer. The ledger of a cached call still gets them too."""
    patches.hold(observer)
    try:
        with hooks.also_reporting_to(observer):
            yield
    finally:
        patches.release(observer)


class _OfCode:
    """What the code and the variables of a call say about its files. The calls of a loop share it with their parts.

    Attributes:
        native_tests: The tests of paths that were imported by their names, and are therefore not replaced.
        uses_date: Whether the result can depend on the date or the time, whatever the arguments are.
    """

    def __init__(self, parts: Parts) -> None:
        codes = _own_code(parts)
        values = [part.value for part in parts.found if not isinstance(part.value, (CodeType, ModuleType))]
        everything = (*map(Named, values), *map(_named_by, codes))
        self.can_read_unseen = _can_read_unseen(parts, codes)
        self.native_tests = [name for name, test in NATIVE_TESTS.items() if any(value is test for value in values)]
        self.named = [each for each in everything if not each.is_empty]
        self.words = [text for each in everything for text in each.words]
        self.uses = library_names(parts)
        self.uses_date = uses_clock(parts) or asks_for_date(self.uses, self.words)
        self.path_tests = path_tests_in(codes, self.uses)
        self.reach = reach_of(parts, self.uses)
        self.native_readers = native_readers(self.uses) + duckdb.bypasses(parts)


_of_code: WeakKeyDictionary[Parts, _OfCode] = WeakKeyDictionary()


class FileWatch:
    """Finds the files that a call reads and writes. Enclose the call in `start` and `stop`.

    Args:
        parts: The parts of the call. Their constants and variables can name files, as the arguments can.
        declared: Files, folders, patterns and URLs that count in any case.
        run: The run, and the number of the calls in it that were submitted together.
        outputs: The paths that an equal call has written.
        are_current: Whether the variables still have the values in `parts`. Calls with the same parts then read them
            only once.
        named: Returns what an argument names.
        notices_outages: Whether a failed request keeps the result out of the cache.
    """

    def __init__(
        self,
        parts: Parts,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        declared: Iterable[str] = (),
        run: tuple[str, int] | None = None,
        outputs: Collection[str] = (),
        *,
        are_current: bool = False,
        named: Callable[[Any], Named] = Named,
        notices_outages: bool = True,
    ) -> None:
        # Only texts are kept, because a further reference to an argument would cause a copy if it is returned.
        self._arguments = [named(value) for value in (*args, *kwargs.values())]
        self._ledger = Ledger(functools.partial(_writer, parts, self._arguments), outputs, run[0] if run else "")
        self._given = {os.fspath(value) for value in (*args, *kwargs.values()) if isinstance(value, (str, PurePath))}
        self._parts, self._declared = parts, declared
        self._run = run
        self._are_current = are_current
        self._notices_outages = notices_outages
        self._memoized: list[Memoized] = []
        self._services = ServiceWatch(Reach.NONE)

    def start(self) -> None:
        """Record the files that the call names, and observe the current context from now on."""
        ledger, parts = self._ledger, self._parts
        for path in self._declared:
            ledger.declare(path)
        of_code = _of_code.get(parts)
        if of_code is None or not self._are_current:
            of_code = _of_code[parts] = _OfCode(parts)
        if of_code.can_read_unseen or of_code.native_tests:
            ledger.lose_sight()
        for name in of_code.native_tests:
            ledger.untracked[f"what it tests with {name} instead of os.path.{name}"] = None
        words = [text for each in self._arguments for text in each.words]
        if of_code.uses_date or asks_for_date(of_code.uses, words):
            ledger.untracked[DATE] = None
        ledger.path_tests = of_code.path_tests
        self._services = ServiceWatch(of_code.reach)
        self._services.look()
        if not self._declared:
            ledger.native_readers = of_code.native_readers
        for named in (*self._arguments, *of_code.named):
            for path in named.sources:
                ledger.read_all(path, own=True)
            if named.is_container:
                ledger.name_among(named.texts)
            else:
                for text in named.texts:
                    ledger.name(text, is_argument=text in self._given)
            if named.has_unknown_sources:
                ledger.untracked["the sources of a lazy table"] = None
            if named.attaches and "duckdb" not in parts.libraries:  # The queries of DuckDB are seen.
                ledger.untracked["a database that its query attaches"] = None
        for function in {each: None for named in (*self._arguments, *of_code.named) for each in named.memoized}:
            self._memoized.append(Memoized(function, ledger, self._run))
        patches.hold(ledger)
        if self._notices_outages:
            watch_requests(ledger)
        hooks.begin(ledger)

    def stop(self) -> None:
        """Stop observing. It can be called repeatedly, and in any context."""
        hooks.end(self._ledger)
        stop_watching_requests(self._ledger)
        if patches.is_held_by(self._ledger):
            patches.release(self._ledger)
        for each in self._memoized:
            each.end()

    def result(self, filled: Iterable[Inputs] = (), reused: Iterable[Inputs] = ()) -> Observed:
        """Return what the call has read and written.

        Args:
            filled: The files behind the variables that the call has changed. Those that it has read are added.
            reused: The files behind the variables that earlier calls have changed, and that it has left as they were.
        """
        self.stop()
        self._services.note(self._ledger)
        for inputs in filled:
            inputs.update(self._ledger.seen())
        for inputs in reused:
            self._ledger.inherit_unread(inputs)
        for each in self._memoized:
            each.add_to_call()
        return self._ledger.close()


def _writer(parts: Parts, arguments: list[Named], path: str) -> str:
    """Identify a call as the writer of a path: by its function, and by the arguments that name the path.

    One function can write a file in one step and read it in another, or run different commands on it.
    """
    function = next((each.__qualname__ for each in parts.references if type(each) is FunctionType), "")
    stem = os.path.basename(path).partition(".")[0]  # Companions have other endings.
    return ascii(
        (function, [(place, text) for place, each in enumerate(arguments) for text in each.texts if stem in text])
    )


@functools.lru_cache(4096)
def _named_by(code: CodeType) -> Named:
    return Named(*mentions(code).texts)


def _can_read_unseen(parts: Parts, codes: list[CodeType]) -> bool:
    """Whether a call uses a library that can open files in native code, and is not observed."""
    if not all(map(_is_observed, parts.libraries)) or any(map(_names_unseen_reader, codes)):
        return True
    return duckdb.may_be_bypassed(parts)


def _own_code(parts: Parts) -> list[CodeType]:
    return [each.__code__ for each in own_functions(parts)]


def only_times_itself(parts: Parts) -> bool:
    """Whether a call names a function of the clock, and its code shows no use of the date or the time."""
    return not _known(parts).uses_date and any(catalog.reads_date(name) for name, _ in uses_of(parts))


def uses_of(parts: Parts) -> set[Use]:
    """Return the `library_names` of a call. They are read once for all calls of a loop."""
    return _known(parts).uses


def _known(parts: Parts) -> _OfCode:
    if (found := _of_code.get(parts)) is None:
        found = _of_code[parts] = _OfCode(parts)
    return found


def path_tests_of(parts: Parts) -> PathTests:
    """Return what the tests of paths in a call can decide."""
    return path_tests_in(_own_code(parts), library_names(parts))


def _is_observed(package: str) -> bool:
    return package in _OBSERVED_IN_PYTHON or bool(catalog.is_observed(package))


@functools.lru_cache(4096)
def _names_unseen_reader(code: CodeType) -> bool:
    return any(map(catalog.reads_unseen, mentions(code).names))


def are_observed(libraries: Collection[str]) -> bool:
    """Whether all that these packages do with files is seen."""
    return all(map(_is_observed, libraries)) and "subprocess" not in libraries


def paths_for_native_code(parts: Parts, work: FunctionType, imported: set[str]) -> list[str]:
    """Return the names of files in the code and the single values of some work, if it can open files unseen.

    Args:
        parts: Those of its variables.
        imported: The packages that it imports itself.
    """
    functions = [work, *(each for each in parts.references if type(each) is FunctionType)]
    own = [each for each in functions if not is_library(each.__globals__.get("__name__"))]
    if are_observed(imported | parts.libraries) and not _can_read_unseen(
        parts, [function.__code__ for function in own]
    ):
        return []
    values = [part.value for part in parts.found]
    for function in own:
        values += *mentions(function.__code__).texts, *(function.__defaults__ or ())
        values += (function.__kwdefaults__ or {}).values()
    texts = Named(*(value for value in values if isinstance(value, str | PurePath))).texts
    names = [text for text in texts if os.path.splitext(text)[1][1:].isalnum()]
    folders = [text for text in texts if text.strip("/.") and os.path.isdir(text)]
    return [*names, *(os.path.join(folder, name.lstrip("/")) for folder in folders for name in names)]
