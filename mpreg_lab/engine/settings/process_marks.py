"""Notes the settings, the open figures and the global generators of this process, to tell which have changed."""

from __future__ import annotations

import json
import logging
import os
import sys
from collections.abc import Callable, Collection
from functools import cache, partial
from itertools import compress, repeat
from typing import Any, Literal, NamedTuple

from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.support.patches import after_import
from mpreg_lab.support.warning_filters import current_filters
from mpreg_lab.system.environment import usual_variables
from mpreg_lab.values.copies.class_rules import adapter
from mpreg_lab.values.inspection.libraries import imported

from .caller_context import CallerContext

Kind = Literal["generator", "setting", "figure"]


class _Probe(NamedTuple):
    """Reads one part of the process.

    Attributes:
        module: The module that it needs, and that `read` receives.
        setters: If imports change this part too: the names with which code of the user does so.
    """

    name: str
    kind: Kind
    module: str
    read: Callable[[Any], object]
    setters: tuple[str, ...] = ()


def _handler_counts(_: object) -> dict[str, int]:
    loggers = logging.root, *logging.root.manager.loggerDict.copy().values()
    # Large libraries have hundreds of loggers, and few have handlers. Placeholders lack the attribute.
    with_handlers = compress(loggers, map(getattr, loggers, repeat("handlers"), repeat(None)))
    return {each.name: len(each.handlers) for each in with_handlers if isinstance(each, logging.Logger)}


def _environment(_: object) -> dict[bytes, bytes]:
    variables = usual_variables()
    variables.pop(b"TOKENIZERS_PARALLELISM", None)  # A pipeline of transformers sets it when it is given a list.
    return variables


_HANDLERS = _Probe("the log handlers", "setting", "logging", _handler_counts, ("addHandler", "removeHandler"))
_FILTERS = _Probe(
    "warnings.filters",
    "setting",
    "warnings",
    lambda _: list(current_filters()),
    ("filterwarnings", "simplefilter", "resetwarnings"),
)
_PROBES = (
    *(_Probe(name, "generator", name, generator.mark) for name, generator in GLOBAL_GENERATORS.items()),
    _Probe("rcParams", "setting", "matplotlib", lambda _: adapter("matplotlib").style()),
    _Probe("pandas options", "setting", "pandas", lambda _: adapter("pandas_options").all_options()),
    _Probe("os.environ", "setting", "os", _environment, ("environ", "putenv", "load_dotenv")),
    _Probe("the working directory", "setting", "os", lambda _: os.getcwd()),  # noqa: PTH109  # A Path is slower.
    _Probe("sys.path", "setting", "sys", lambda _: list(sys.path), ("path",)),
    _Probe("the level of logging", "setting", "logging", lambda _: logging.root.level, ("basicConfig", "setLevel")),
    _HANDLERS,
    _FILTERS,
    _Probe("figure", "figure", "matplotlib.pyplot", lambda _: adapter("matplotlib").open_figures()),
)

_after_import: dict[str, object] = {}
"""The marks of the libraries that were imported while a check was open, before code could use them."""


class ProcessMarks:
    """The state of the process, as the current thread or step sees it now.

    Args:
        generators: The modules whose global generators count. None: all.
    """

    def __init__(self, generators: Collection[str] | None = None) -> None:
        self._probes = [
            probe for probe in _PROBES if probe.kind != "generator" or generators is None or probe.name in generators
        ]
        self._marks = {}
        for probe in self._probes:
            if imported(probe.module) is None:
                _read_after_import(probe)
            else:
                self._marks[probe.name] = _read(probe)
        self._of_context = _settings_of_context()
        self._modules = len(sys.modules)

    def changes(self, names: Collection[str]) -> list[tuple[str, Kind]]:
        """Return the names and kinds of the parts that have changed.

        Args:
            names: The names of variables and attributes in the code of the user that has run.
        """
        has_imported = len(sys.modules) != self._modules
        found: list[tuple[str, Kind]] = []
        for probe in self._probes:
            # Libraries also change the filters for a moment, on any thread, and add handlers when they first log.
            may_be_library = probe.setters and (has_imported or probe is _FILTERS or probe is _HANDLERS)
            if imported(probe.module) is None or (may_be_library and not any(name in names for name in probe.setters)):
                continue
            mark = _read(probe)
            if _differ(self._marks.get(probe.name, _after_import.get(probe.name, mark)), mark):
                found.append((probe.name, probe.kind))
        return found + self.changes_of_context()

    def has_changed(self, name: str) -> bool:
        """Whether one of the parts that `changes` can name differs, whoever has changed it."""
        return name in dict(self.changes([setter for probe in self._probes for setter in probe.setters]))

    def changes_of_context(self) -> list[tuple[str, Kind]]:
        """Return the `changes` that only the current context or thread has."""
        settings = _settings_of_context()
        if settings == self._of_context:
            return []
        before = json.loads(self._of_context or "{}")
        after = json.loads(settings or "{}")
        changed = [name for name in before | after if name != "pandas" and before.get(name) != after.get(name)]
        return [(f"the settings of {name}", "setting") for name in changed]


def _read(probe: _Probe) -> object:
    try:
        return probe.read(sys.modules[probe.module])
    except Exception:  # noqa: BLE001  # The directory can be deleted, and libraries change their internals.
        return None


def _differ(before: object, after: object) -> bool:
    try:
        return bool(before != after)
    except Exception:  # noqa: BLE001  # A setting has become an object such as an array.
        return True


def _settings_of_context() -> str:
    try:
        return CallerContext(with_assigned=False).options
    except Exception:  # noqa: BLE001  # Another thread can be importing one of the libraries.
        return ""


@cache
def _read_after_import(probe: _Probe) -> None:
    after_import(probe.module, partial(_note_import, probe))


def _note_import(probe: _Probe, _: object) -> None:
    _after_import[probe.name] = _read(probe)
