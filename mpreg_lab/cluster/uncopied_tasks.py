"""Warns if tasks of joblib change objects in their step, where plain Python gives them copies in other processes.

With `n_jobs=-1` and a share of one processor, joblib calls the tasks itself. Only tasks that change what they have
received can tell the difference, for example by drawing from one random generator.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from types import FunctionType
from typing import Any

from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.values.comparing.fingerprint import CONSTANTS
from mpreg_lab.values.copies.copying import ONE_PLACE
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.steps.notices import NoticeKind
from mpreg_lab.workflow.steps.wrappers import name_of, user_function

_Task = tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]


def watch_tasks(parallel: Any, n_jobs: int) -> None:
    """Let a `Parallel` that has fallen back to no workers check its tasks. Those of libraries take care themselves."""
    original = getattr(type(parallel), "_get_sequential_output", None)  # since joblib 1.3
    if original is None or (type(parallel).__module__ != "joblib.parallel" and is_library(type(parallel).__module__)):
        return
    parallel._get_sequential_output = lambda tasks: original(parallel, _watched(tasks, n_jobs))


def _watched(tasks: Iterable[_Task], n_jobs: int) -> Iterator[_Task]:
    """Yield the tasks. An object that several in a row receive is compared once, after the last of them."""
    checks: dict[int, tuple[Any, ChangeCheck]] = {}
    has_warned = False
    for task in tasks:
        if not has_warned:
            held = _held_by_others(task)
            has_warned = _warn([checks.pop(key) for key in checks.keys() - held.keys()], n_jobs)
            for key in held.keys() - checks.keys():
                name, value = held[key]
                checks[key] = task[0], ChangeCheck({name: value}, process=False)
            held.clear()
        yield task
    if not has_warned:
        _warn(checks.values(), n_jobs)


def _held_by_others(task: _Task) -> dict[int, tuple[str, Any]]:
    """Return the function and those arguments of a task that were not made for it, each with a name."""
    function, args, kwargs = task
    inner = user_function(function)
    if type(inner) is FunctionType and is_library(inner.__globals__.get("__name__")):
        return {}
    # Each task can have its own lambda, but they all lead to the same variables.
    key = id(inner.__code__) if type(inner) is FunctionType else id(type(inner))
    found: dict[int, tuple[str, Any]] = {key: (name_of(function), function)}
    code = function.__code__ if type(function) is FunctionType else None
    names = () if code is None else code.co_varnames[: code.co_argcount]
    for position in range(len(args)):  # By index, because the reference counts are read in place.
        if type(args[position]) not in CONSTANTS and sys.getrefcount(args[position]) > ONE_PLACE:
            name = names[position] if position < len(names) else f"argument {position + 1}"
            found[id(args[position])] = name, args[position]
    for name in kwargs:
        if type(kwargs[name]) not in CONSTANTS and sys.getrefcount(kwargs[name]) > ONE_PLACE:
            found[id(kwargs[name])] = name, kwargs[name]
    return found


def _warn(checks: Iterable[tuple[Any, ChangeCheck]], n_jobs: int) -> bool:
    """Warn of the first change, and return whether there is one."""
    for function, check in checks:
        # A variable that is None at first is filled on first use, in each worker as here.
        unset = {part.name for part in check.parts.found if part.is_variable and part.value is None}
        for change in check.changes():
            if change.name not in unset:
                warn_of_step(
                    NoticeKind.UNCOPIED_TASKS,
                    ("joblib", change.name),
                    f"the tasks of joblib have changed {change.name!r}. With n_jobs={n_jobs}, they ran in the step "
                    "itself, which may use no further processes, and shared this object. In plain Python, each gets "
                    "a copy. Use n_jobs=1 to share it everywhere, or n_jobs=2 for copies",
                    RuntimeWarning,
                    user_function(function),
                )
                return True
    return False
