"""The settings that a step takes from its caller: context variables, and the options and attributes of libraries.

A client captures them when it submits work. Nodes in the same process find them by the id of the run. Nodes in other
processes receive `CallerContext.settings`, the part that can be written as JSON. Each step gets a copy. They are
never stored, because an attribute can be a secret.
"""

from __future__ import annotations

import decimal
import importlib
import json
import sys
import types
from collections.abc import Awaitable, Callable, Collection, Generator, Iterable, Iterator, Mapping
from contextvars import Context, ContextVar, copy_context
from functools import lru_cache, partial
from typing import Any

from mpreg_lab.engine.program import program
from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.system import regional
from mpreg_lab.types import FunctionName, RunId
from mpreg_lab.values.copies.class_rules import adapter
from mpreg_lab.values.inspection.libraries import PLAIN_OPTIONS, changed_options, imported, own_modules
from mpreg_lab.values.inspection.library_users import library_of, users_of
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.steps.resources import Lender

from .key_settings import is_needed
from .library_follower import follower
from .library_places import assigned_places
from .library_values import ASSIGNED, OWN_MODULES, PRINT, USERS, Assigned, libraries_in, of_loop, read_values
from .open_contexts import FOR_ALL_THREADS, open_contexts
from .thread_pools import caller_limits

Options = Mapping[str, Any]

contexts: dict[RunId, CallerContext | dict[int, CallerContext]] = {}
"""The contexts of the runs and calls that clients in this process have submitted, until they end. An open run has one
for each step, by its key."""

lenders: ContextVar[tuple[Lender, ...]] = ContextVar("lenders", default=())
"""The current step and those that have started it, if they hold amounts. Its name lets steps inherit it."""
_LENDERS = "lenders"

_OWN_VARIABLES = "mpreg_"
"""The prefix of the context variables of this package. They describe the caller, such as its step or its open run."""
PER_THREAD = ("torch", "sklearn", "jax")
"""The libraries that keep settings for each thread. Their order is part of cache keys."""
DECIMAL_FIELDS = ("prec", "rounding", "Emin", "Emax", "capitals", "clamp")
_NONE: Options = types.MappingProxyType({})


class CallerContext:
    """The settings of the current thread or task, as they are now.

    Args:
        with_assigned: False leaves out the attributes of libraries, the time zone and the locale.

    Attributes:
        pandas: The options of pandas that differ from their defaults. They apply to a whole process.
        assigned: The attributes that the program has assigned to libraries. So do these.
        of_loop: Not None if a parallel cell has chosen them.
        open_contexts: The states of libraries that steps do not get. See `open_contexts`.
        is_received: Whether the caller is in another process.
    """

    __slots__ = (
        *("_has_decimal", "_old_numpy", "_options", "_per_thread", "_sent", "_settings", "_users", "_variables"),
        *("assigned", "is_received", "_regional", "of_loop", "open_contexts", "pandas"),
    )

    def __init__(self, *, with_assigned: bool = True) -> None:
        self._variables = Context()
        self._has_decimal = False
        for variable, value in copy_context().items():
            if type(value) is decimal.Context:  # It is modified in place.
                self._has_decimal = True
                self._variables.run(variable.set, value.copy())
            elif not variable.name.startswith(_OWN_VARIABLES):
                self._variables.run(variable.set, value)
        self._per_thread: dict[str, Options] = {}
        for name in PER_THREAD:
            if name in sys.modules:
                self._per_thread[name] = adapter(name).settings()
        self._old_numpy: Mapping[str, Options] = adapter("old_numpy").settings() if _has_old_numpy() else _NONE
        self.pandas: Options = adapter("pandas_options").options() if "pandas" in sys.modules else _NONE
        self.of_loop = of_loop.get()
        self.assigned: tuple[Assigned, ...] = ()
        if self.of_loop is not None:
            self.assigned = self.of_loop.assigned
        elif with_assigned:
            self.assigned = read_values(assigned_places()) if program.is_here else follower.wanted
        # Nodes follow these for their whole process. They are here for the cache keys.
        self._regional = regional.changes() if with_assigned else {}
        self.open_contexts = open_contexts() if with_assigned else _NONE
        if with_assigned:
            caller_limits.note()
        self.is_received = False
        self._sent = self.assigned
        self._users: Mapping[str, list[str]] | None = None
        self._options: str | None = None
        self._settings: tuple[object, str] = None, ""

    @property
    def depends_on_libraries(self) -> bool:
        """Whether it matters which libraries the work uses."""
        return bool(self.assigned or self.open_contexts)

    @property
    def is_bare(self) -> bool:
        """Whether it has no variables and no settings. Any such context can take the place of another."""
        has_options = self._per_thread or self._old_numpy or self.pandas or self._regional
        return not (self._variables or has_options or self.depends_on_libraries or self.of_loop is not None)

    def fit_to(
        self,
        steps: Iterable[Step],
        function_of: Callable[[FunctionName], object],
        sent: set[str] | None,
        *,
        is_copied: bool,
    ) -> None:
        """Send other machines only the attributes of libraries that work has used there. Warn of missing settings.

        Args:
            sent: The libraries that earlier work has used there. It is updated. None: the nodes are on this machine.
            is_copied: Whether the nodes are in other processes.
        """
        unsent = [each for each in self.assigned if each.digest and not each.pickled]
        is_for_assigned = self.of_loop is None and self.assigned and (sent is not None or (is_copied and unsent))
        if not (is_for_assigned or self.open_contexts):
            return
        try:
            libraries = libraries_in(steps, function_of)
        except Exception as error:  # noqa: BLE001  # Code of the user's classes. The work may be sent all the same.
            libraries = set()
            withheld = [each for each in self.assigned if sent is not None and not each.concerns(sent)]
            if names := ", ".join(sorted({each.name for each in (*unsent, *withheld)})):
                text = f"the nodes may lack your value of {names}: the search for libraries raised {error!r}"
                warn_caller(f"{text}. Assign it inside the function", RuntimeWarning, repeats=False)
        for library in sorted(libraries & self.open_contexts.keys()):
            if library in FOR_ALL_THREADS and not is_copied:
                continue
            text = f"the work uses {library}, but runs on nodes, outside of {self.open_contexts[library]}"
            warn_caller(
                f"{text}. Enter that in the function, or call {library} on the results", RuntimeWarning, repeats=False
            )
        if not is_for_assigned:
            return
        if sent is not None:
            sent |= libraries
            self.send_only_for(sent)
        for each in unsent:
            if each.concerns(libraries) and (each.name != PRINT or PRINT in libraries):
                text = f"the nodes lack your value of {each.name}, which is too large or cannot be pickled"
                warn_caller(f"{text}. Assign it inside the function", RuntimeWarning, repeats=False)

    def send_only_for(self, libraries: Collection[str]) -> None:
        """Withhold the attributes that work with these packages does not use."""
        self._sent = tuple(
            each if is_needed(each, libraries) else each._replace(digest="", pickled="") for each in self.assigned
        )

    def enter_thread(self) -> None:
        """Give the current thread the settings that libraries keep for each thread."""
        for apply in self._thread_setters():
            apply()

    def _thread_setters(self) -> list[Callable[[], object]]:
        """Return a function for each imported library that has such settings. Call them on the current thread."""
        owns_process = not program.is_here
        setters = []
        for name in PER_THREAD:
            if name in sys.modules:
                setters.append(adapter(name).setter_of(self._per_thread.get(name, _NONE), owns_process=owns_process))
        if _has_old_numpy():
            setters.append(partial(adapter("old_numpy").use_settings, self._old_numpy, owns_process=owns_process))
        return setters

    def enter(self) -> Context:
        """Prepare the current thread for a step. Return context variables that only this step has."""
        self.enter_thread()
        variables = self._variables.copy()
        if self._has_decimal:
            variables.run(_copy_decimal_context)
        return variables

    def enter_each(self, entered: Context) -> Iterator[Context]:
        """Do the same for each item of a batch. The libraries are only looked up again after an import.

        Args:
            entered: Unused variables from `enter`, with what the node has added to them.
        """
        modules = sys.modules
        while True:
            count = len(modules)
            setters = self._thread_setters()
            while len(modules) == count:
                for apply in setters:
                    apply()
                variables = entered.copy()
                if self._has_decimal:
                    variables.run(_copy_decimal_context)
                yield variables

    @property
    def options(self) -> str:
        """The options of libraries that differ from their defaults, as JSON. Empty: there are none."""
        if self._options is None:
            found: dict[str, Options] = self._variables.copy().run(_read_variables) if self._variables else {}
            found |= self._old_numpy
            found["pandas"] = self.pandas
            found |= {name: _plain(options) for name, options in self._per_thread.items()}
            changed = {name: options for name, options in found.items() if options}
            self._options = json.dumps(changed) if changed else ""
        return self._options

    @property
    def settings(self) -> str:
        """The changed options and attributes of libraries, and the packages that have imported these libraries."""
        sent = self._sent
        if self._settings[0] is not sent:
            text = self.options
            users = self._users_of_settings() if self._users is None else self._users
            if users:
                text = json.dumps(json.loads(text or "{}") | self._regional | {ASSIGNED: sent, USERS: users})
            self._settings = sent, text
        return self._settings[1]

    @property
    def lenders(self) -> tuple[Lender, ...]:
        """See `lenders`."""
        return self._variables.get(lenders, ())

    @property
    def to_send(self) -> str:
        """`settings` with the lenders, which must not count for cache keys."""
        found = self._variables.get(lenders)
        return json.dumps(json.loads(self.settings or "{}") | {_LENDERS: found}) if found else self.settings

    @property
    def received_users(self) -> Mapping[str, list[str]]:
        """The entry `USERS` of the settings from another process."""
        return self._users or {}

    def _users_of_settings(self) -> dict[str, list[str]]:
        names = [each.name for each in self.assigned]
        if self.of_loop is not None and self.of_loop.is_cached:  # In the stored keys of other calls, all options count.
            names += json.loads(self.options or "{}")
        users = {name: sorted(users_of(library_of(name))) for name in names}
        if self.assigned:
            users[OWN_MODULES] = sorted(own_modules())
        return users | {name: sorted({"time", "datetime", *users_of(library_of(name))}) for name in self._regional}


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
    return "" if context is None else context.to_send


def lenders_of(run: RunId, key: int, settings: str) -> tuple[Lender, ...]:
    """Return the steps whose amounts a step can borrow. See `context_of`."""
    found = contexts.get(run)
    context = found.get(key) if isinstance(found, dict) else found
    if context is not None:
        return context.lenders
    return _lenders_in(json.loads(settings)) if f'"{_LENDERS}"' in settings else ()


def _lenders_in(settings: Mapping[str, Any]) -> tuple[Lender, ...]:
    return tuple(map(Lender._make, settings.get(_LENDERS, ())))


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


def _has_old_numpy() -> bool:
    """Whether NumPy is imported, in a version whose settings are not all in context variables."""
    version: str = getattr(sys.modules.get("numpy"), "__version__", "")
    return version.startswith(("1.", "2.0.")) and imported("numpy") is not None


def _copy_decimal_context() -> None:
    decimal.setcontext(decimal.getcontext().copy())


# --- for other processes ------------------------------------------------------------------------------------------


def _decimal_options(context: decimal.Context) -> dict[str, Any]:
    traps = " ".join(sorted(signal.__name__ for signal, is_on in context.traps.items() if is_on))
    return {name: getattr(context, name) for name in DECIMAL_FIELDS} | {"traps": traps}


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
    if imported("numpy") is not None and not _has_old_numpy():
        found |= adapter("numpy").settings()
    return found


@lru_cache(maxsize=16)
def _changed_decimal_options(_: str) -> Options:
    """Return the changed options of the current decimal context. The argument is its repr, which is faster to read."""
    return changed_options(_decimal_options(decimal.getcontext()), _DECIMAL_DEFAULTS)


@lru_cache(maxsize=64)
def _received(settings: str) -> CallerContext:
    """Return the context that `CallerContext.settings` describes. Imports the libraries that have settings."""
    found: dict[str, Any] = json.loads(settings or "{}")
    context = Context().run(_with_variables, found)
    if _has_old_numpy():
        context._old_numpy = {name: options for name, options in found.items() if name.startswith("numpy ")}
    context.pandas = found.get("pandas", _NONE)
    context._per_thread = {name: found[name] for name in PER_THREAD if name in found and _library(name) is not None}
    context.assigned = context._sent = tuple(map(Assigned._make, found.get(ASSIGNED, ())))
    context._regional = {name: found[name] for name in regional.CHANGES if name in found}
    context._users = found.get(USERS, {})
    context.is_received = True
    return context


def _with_variables(found: Mapping[str, Options]) -> CallerContext:
    if _LENDERS in found:
        lenders.set(_lenders_in(found))
    if "decimal" in found:
        options = {**_DECIMAL_DEFAULTS, **found["decimal"]}
        options["traps"] = [getattr(decimal, name) for name in options["traps"].split()]
        decimal.setcontext(decimal.Context(**options))
    if any(name.startswith("numpy ") for name in found) and _library("numpy") is not None and not _has_old_numpy():
        adapter("numpy").use_settings(found)
    return CallerContext(with_assigned=False)


def _library(name: str) -> Any:
    """Import a library. None if it is not installed: steps cannot use it then, and do not need its settings."""
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError:
        return None


def _plain(options: Options) -> dict[str, Any]:
    return {name: value for name, value in options.items() if isinstance(value, PLAIN_OPTIONS)}
