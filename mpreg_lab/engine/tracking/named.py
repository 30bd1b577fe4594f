"""The texts in a value that can be paths, including those of objects that read their files later."""

from __future__ import annotations

import functools
import os
import re
import sys
from collections import deque
from collections.abc import Iterable
from itertools import islice
from pathlib import PurePath
from types import FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any

from mpreg_lab.libraries import catalog
from mpreg_lab.values.copies.class_rules import adapter
from mpreg_lab.values.copies.reducers import attributes_of
from mpreg_lab.values.inspection.libraries import is_library, is_of_library, module_of

from .duckdb import literals_in
from .states import status_of

_MOST_ITEMS, _MOST_TEXTS = 20_000, 1_000
_LONGEST_PATH, _LONGEST_QUERY = 1_000, 100_000
_QUERY = re.compile(r"\b(from|copy|attach)\b", re.I)
_FILTER = re.compile(r"\b(select|where)\s|[<>]", re.I)
_ATTACHES = re.compile(r"""(^|;)\s*attach\s+(database\s+)?($|[?:@$%{]|(['"])(?![^'"%{]+\4\s*as\b))""", re.I)
"""Finds ATTACH with a path that is not in the text."""
_NO_PATHS = frozenset((int, float, bool, complex, bytes, type(None), FunctionType, ModuleType))
_IN_NO_PATH = re.compile("[\0\ud800-\udc7f\udd00-\udfff]")


def _can_be_path(text: str) -> bool:
    """Whether a text can name a file. One with several lines is usually prose, so it counts only if the file exists."""
    return _IN_NO_PATH.search(text) is None and ("\n" not in text or status_of(text) is not None)


class Named:
    """What some values name.

    Attributes:
        texts: Strings and paths that can name a file, a folder or a pattern.
        words: The strings that can ask a library for the present time: queries, and words such as "today".
        sources: The paths that lazy tables read when they are used.
        memoized: The functions with `functools.cache`, except those that libraries define.
        is_container: Whether the texts are items or attributes of the values.
        has_unknown_sources: Whether there is a lazy table whose paths could not be found.
        attaches: Whether a query attaches a database that it does not name.
    """

    def __init__(self, *values: Any) -> None:
        self.texts: dict[str, None] = {}
        self.words: list[str] = []
        self.sources: list[str] = []
        self.memoized: list[Any] = []
        self.is_container = not all(isinstance(value, (str, PurePath)) for value in values)
        self.has_unknown_sources = self.attaches = False
        todo, seen = [*values], set()
        for value in islice(todo, _MOST_ITEMS):
            if isinstance(value, str):
                if len(self.texts) < _MOST_TEXTS and len(value) < _LONGEST_QUERY:
                    self._add_text(value)
            elif type(value) not in _NO_PATHS and (address := id(value)) not in seen:
                seen.add(address)
                room = max(0, _MOST_ITEMS - len(todo))
                inner = [*islice(self._inside(value), room)]
                todo += () if {*map(type, inner)} <= _NO_PATHS else inner

    @property
    def is_empty(self) -> bool:
        """Whether the values say nothing about files."""
        return not (self.texts or self.sources or self.memoized or self.has_unknown_sources or self.attaches)

    def _add_text(self, text: str) -> None:
        text = str.__str__(text)
        found = []
        if text in ("now", "today") or _FILTER.search(text):
            self.words.append(text)
        if " " in text and _QUERY.search(text):
            found = [literal for literal, _ in literals_in(text)]
            self.attaches |= _ATTACHES.search(text) is not None
        for each in (text, *found):
            if 0 < len(each) < _LONGEST_PATH and _can_be_path(each):
                self.texts[os.path.expanduser(each) if each.startswith(("~/", "~" + os.sep)) else each] = None

    def _inside(self, value: Any) -> Iterable[Any]:
        kind = type(value)
        if issubclass(kind, (PurePath, os.DirEntry)):
            return [os.fsdecode(value)]
        if issubclass(kind, dict):
            return (each for pair in tuple(islice(dict.items(value), _MOST_ITEMS)) for each in pair)
        if issubclass(kind, (list, tuple, set, frozenset, deque)):
            return value  # type: ignore[no-any-return]
        if kind is functools.partial:
            return value.func, value.args, value.keywords
        if kind is MethodType:
            return value.__self__, value.__func__
        if kind in (staticmethod, classmethod, property):
            return [value.fget if kind is property else value.__func__]
        if kind is functools._lru_cache_wrapper:
            self.memoized += () if hasattr(value, "__qualname__") and is_of_library(value) else [value]
            return [value.__wrapped__]
        package = module_of(kind).partition(".")[0]
        if catalog.has_lazy_tables(package):
            sources = adapter(package).sources(value)
            self.sources += sources or ()
            self.has_unknown_sources |= sources is None
        is_of_python = package in sys.stdlib_module_names and kind is not SimpleNamespace
        is_opaque = is_of_python or catalog.holds_no_paths(package)
        if issubclass(kind, type) or (is_opaque and is_library(package)):
            return ()
        # Not `object.__getstate__`, which calls `__getattr__` for empty slots. That can raise, or fill them.
        return attributes_of(value)
