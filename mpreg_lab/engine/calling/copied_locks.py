"""Warns if a step has its own copy of a lock or a semaphore, which therefore limits fewer calls than it should.

The locks of `threading` cannot be pickled, but those of asyncio can, and each node makes those of a module anew.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from types import FunctionType
from typing import Any

from mpreg_lab.types import RunId
from mpreg_lab.values.copies.reducers import CopyWarning
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.workflow.steps.notices import NoticeKind
from mpreg_lab.workflow.steps.wrappers import contents_of, layers_of, name_of, owner_of, user_function

from .known_functions import Known
from .shared_connections import reached_variables

_PACKAGES = ("asyncio", "threading", "anyio", "trio", "aiolimiter")
_NOUNS = {
    "Lock": "lock",
    "Semaphore": "semaphore",
    "BoundedSemaphore": "semaphore",
    "SemaphoreAdapter": "semaphore",
    "CapacityLimiter": "limiter",
    "CapacityLimiterAdapter": "limiter",
    "AsyncLimiter": "limiter",
}


def watch_locks(given: Any, known: Known, run: RunId | None) -> Callable[[], None] | None:
    """Return what warns, in the context of a step, of the locks in the copied variables of a callable."""
    function = user_function(given)
    if type(function) is not FunctionType or not known.without_lock.needs_search(function.__code__, run):
        return None
    variables = [(repr(name), value) for _, name, value in reached_variables(function, owner_of(given))]
    bound = [("in an argument", value) for layer in layers_of(given) for value in contents_of(layer)[1:]]
    found = list(_locks_among([*variables, *bound]))
    return partial(_warn, given, found) if found else None


def warn_of_locks_in(function: Any, args: Iterable[Any], kwargs: Mapping[str, Any]) -> None:
    """Warn of the arguments of a call that are locks. Each call has a copy."""
    for value in (*args, *kwargs.values()):
        if noun := _noun(value):
            _warn(function, [f"{noun} in an argument"])


def _locks_among(values: Iterable[tuple[str, Any]]) -> Iterator[str]:
    for name, value in values:
        if noun := _noun(value):
            yield f"{noun} {name}"


def _noun(value: object) -> str:
    kind = type(value)
    noun = _NOUNS.get(kind.__name__, "")
    return noun if noun and module_of(kind).partition(".")[0] in _PACKAGES else ""


def _warn(given: Any, locks: list[str]) -> None:
    name = name_of(given)
    for lock in dict.fromkeys(locks):
        text = (
            f"{name}() has a copy of the {lock}, which does not count the calls that have other copies. To limit "
            "all calls, give the loop limit=N, or the line of a workflow `| limit(N)`. For calls per second, use rate"
        )
        warn_of_step(NoticeKind.INCOMPLETE_COPY, (name, lock), text, CopyWarning, user_function(given))
