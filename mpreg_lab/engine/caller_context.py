"""The settings that a step takes from its caller: context variables, and the options of some libraries.

A client captures them when it submits work. Nodes in the same process find them by the id of the run. Nodes in other
processes receive `CallerContext.settings`, the part that can be written as JSON. Each step gets a copy.
"""

from __future__ import annotations

import decimal
import importlib
import json
import sys
import types
from collections.abc import Awaitable, Callable, Generator, Mapping
from contextvars import Context, copy_context
from functools import cache, lru_cache
from typing import Any

from mpreg_lab.types import RunId
from mpreg_lab.values.class_rules import adapter
from mpreg_lab.values.libraries import imported

from .program import program

Options = Mapping[str, Any]

contexts: dict[RunId, CallerContext | dict[int, CallerContext]] = {}
"""The contexts of the runs and calls that clients in this process have submitted, until they end. An open run has one
for each step, by its key."""

_OWN_VARIABLES = "mpreg_"
"""The prefix of the context variables of this package. They describe the caller, such as its step or its open run."""
_PLAIN = (bool, int, float, str, type(None))
_DECIMAL_FIELDS = ("prec", "rounding", "Emin", "Emax", "capitals", "clamp")
_NONE: Options = types.MappingProxyType({})


class CallerContext:
    """The settings of the current thread or task, as they are now.

    Attributes:
        pandas: The options of pandas that differ from their defaults. They apply to a whole process.
    """

    __slots__ = ("_has_decimal", "_settings", "_sklearn", "_torch", "_variables", "pandas")

    def __init__(self) -> None:
        self._variables = Context()
        self._has_decimal = False
        for variable, value in copy_context().items():
            if type(value) is decimal.Context:  # It is modified in place.
                self._has_decimal = True
                self._variables.run(variable.set, value.copy())
            elif not variable.name.startswith(_OWN_VARIABLES):
                self._variables.run(variable.set, value)
        sklearn = _sklearn()
        self._sklearn: Options | None = None if sklearn is None else sklearn.get_config()
        torch = imported("torch")
        self._torch: Options = _NONE if torch is None else adapter("torch").settings(torch)
        self.pandas = pandas_options()
        self._settings: str | None = None

    def enter_thread(self) -> None:
        """Give the current thread the settings that libraries keep for each thread."""
        if (torch := imported("torch")) is not None:
            adapter("torch").use_settings(torch, self._torch, owns_process=not program.is_here)
        if (sklearn := _sklearn()) is not None:
            config = self._sklearn or sklearn._global_config
            if getattr(sklearn._threadlocal, "global_config", None) != config:  # `get_config` would copy it.
                # `set_config` imports a module, which fails while another step is importing scikit-learn.
                sklearn._threadlocal.global_config = {**sklearn._global_config, **config}

    def enter(self) -> Context:
        """Prepare the current thread for a step. Return context variables that only this step has."""
        if "sklearn._config" in sys.modules or "torch" in sys.modules:
            self.enter_thread()
        variables = self._variables.copy()
        if self._has_decimal:
            variables.run(_copy_decimal_context)
        return variables

    def renewed(self, entered: Context) -> Context:
        """Return context variables for a further step, given unused ones from `enter`."""
        variables = entered.copy()
        if self._has_decimal:
            variables.run(_copy_decimal_context)
        return variables

    @property
    def settings(self) -> str:
        """The settings of libraries that differ from their defaults, as JSON. Empty: there are none."""
        if self._settings is None:
            found: dict[str, Options] = self._variables.copy().run(_read_variables) if self._variables else {}
            found["pandas"], found["torch"] = self.pandas, self._torch
            if self._sklearn is not None and (sklearn := _sklearn()) is not None:
                found["sklearn"] = _changed(self._sklearn, sklearn._global_config)
            changed = {name: options for name, options in found.items() if options}
            self._settings = json.dumps(changed) if changed else ""
        return self._settings


def context_of(run: RunId, settings: str, key: int = 0) -> CallerContext:
    """Return the context for a step of a run.

    Args:
        settings: See `CallerContext.settings`. They are used if the run was submitted in another process.
    """
    found = contexts.get(run)
    return (found.get(key) if isinstance(found, dict) else found) or _received(settings)


def contexts_by_key(run: RunId) -> Mapping[int, CallerContext] | None:
    """Return the contexts of the steps of a run. None: they have the same one."""
    return found if isinstance(found := contexts.get(run), dict) else None


def settings_of(run: RunId, key: int = 0) -> str:
    """Return the settings of a step for other processes. Empty if the run was not submitted in this process."""
    found = contexts.get(run)
    context = found.get(key) if isinstance(found, dict) else found
    return "" if context is None else context.settings


@types.coroutine
def awaited_in(variables: Context, awaitable: Awaitable[Any]) -> Generator[Any, Any, Any]:
    """Await something with other context variables than those of the current task."""
    steps = awaitable.__await__()
    resume: Callable[[Any], Any] = steps.send
    value: Any = None
    while True:
        try:
            waits_for = variables.run(resume, value)
        except StopIteration as end:
            return end.value
        finally:
            value = None  # An exception would refer to itself through this frame.
        try:
            resume, value = steps.send, (yield waits_for)
        except GeneratorExit:
            variables.run(steps.close)
            raise
        except BaseException as error:  # noqa: BLE001  # passed on, as `await` does
            resume, value = steps.throw, error


def _copy_decimal_context() -> None:
    decimal.setcontext(decimal.getcontext().copy())


def _sklearn() -> Any:
    """Return the module with the configuration of scikit-learn. None if it has not been imported completely."""
    return imported("sklearn._config")


# --- for other processes ------------------------------------------------------------------------------------------


def _changed(options: Options, defaults: Options) -> dict[str, Any]:
    """Return the options that differ from their defaults, except those that JSON cannot represent."""
    if options == defaults:
        return {}
    return {name: value for name, value in options.items() if isinstance(value, _PLAIN) and value != defaults.get(name)}


def _decimal_options(context: decimal.Context) -> dict[str, Any]:
    traps = " ".join(sorted(signal.__name__ for signal, is_on in context.traps.items() if is_on))
    return {name: getattr(context, name) for name in _DECIMAL_FIELDS} | {"traps": traps}


_DECIMAL_DEFAULTS = _decimal_options(
    decimal.Context(
        28,
        decimal.ROUND_HALF_EVEN,
        -999_999,
        999_999,
        1,
        0,
        traps=[decimal.DivisionByZero, decimal.InvalidOperation, decimal.Overflow],
    )
)


def _read_variables() -> dict[str, Options]:
    """Return the settings that the current context variables hold."""
    found = {"decimal": _changed_decimal_options(repr(decimal.getcontext()))}
    if (numpy := imported("numpy")) is not None:
        for name, read in (("numpy errors", numpy.geterr), ("numpy printing", numpy.get_printoptions)):
            found[name] = _changed(read(), _defaults(read))
    return found


@lru_cache(maxsize=16)
def _changed_decimal_options(_: str) -> Options:
    """Return the changed options of the current decimal context. The argument is its repr, which is faster to read."""
    return _changed(_decimal_options(decimal.getcontext()), _DECIMAL_DEFAULTS)


@cache
def _defaults(read: Callable[[], Options]) -> Options:
    return Context().run(read)


@lru_cache(maxsize=64)
def _received(settings: str) -> CallerContext:
    """Return the context that `CallerContext.settings` describes. Imports the libraries that have settings."""
    found: dict[str, Options] = json.loads(settings or "{}")
    context = Context().run(_with_variables, found)
    context._sklearn, context.pandas = None, found.get("pandas", _NONE)
    context._torch = found["torch"] if "torch" in found and _library("torch") is not None else _NONE
    if "sklearn" in found and _library("sklearn") is not None:
        defaults = _sklearn()._global_config
        context._sklearn = {name: found["sklearn"].get(name, default) for name, default in defaults.items()}
    return context


def _with_variables(found: Mapping[str, Options]) -> CallerContext:
    if "decimal" in found:
        options = {**_DECIMAL_DEFAULTS, **found["decimal"]}
        options["traps"] = [getattr(decimal, name) for name in options["traps"].split()]
        decimal.setcontext(decimal.Context(**options))
    for name, setter in (("numpy errors", "seterr"), ("numpy printing", "set_printoptions")):
        if name in found and (numpy := _library("numpy")) is not None:
            getattr(numpy, setter)(**found[name])
    return CallerContext()


def _library(name: str) -> Any:
    """Import a library. None if it is not installed: steps cannot use it then, and do not need its settings."""
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError:
        return None


# --- pandas -------------------------------------------------------------------------------------------------------

_last_pandas: tuple[Options, Options] = (_NONE, _NONE)
"""A copy of all options when they were last read, and those that differed from their defaults."""


def pandas_options() -> Options:
    """Return the options of pandas that differ from their defaults, by their full names."""
    global _last_pandas  # comparing takes a tenth of the time of reading
    config = sys.modules.get("pandas._config.config")
    if config is None or (tree := vars(config).get("_global_config")) is None:
        return _NONE
    before, changed = _last_pandas
    if tree != before:
        before = _copy_of(tree)
        defaults = {name: option.defval for name, option in config._registered_options.copy().items()}
        changed = _changed({name: _at(before, name, default) for name, default in defaults.items()}, defaults)
        _last_pandas = before, changed
    return changed


def set_pandas_options(wanted: Options) -> None:
    """Set these options of pandas, and reset all others. pandas must have been imported."""
    config = sys.modules["pandas._config.config"]
    now = pandas_options()
    for name in now.keys() | wanted.keys():
        # `set_option` would repeat the warnings about deprecated options that the caller has seen.
        if (option := config._registered_options.get(name)) is not None:
            value = wanted.get(name, option.defval)
            if value != now.get(name, option.defval):
                group, key = config._get_root(name)
                group[key] = value
                if option.cb is not None:
                    option.cb(name)


def _copy_of(tree: Options) -> dict[str, Any]:
    return {name: _copy_of(value) if type(value) is dict else value for name, value in dict(tree).items()}


def _at(tree: Options, name: str, default: Any) -> Any:
    *groups, key = name.split(".")
    for group in groups:
        tree = tree.get(group, _NONE)
    return tree.get(key, default)
