"""Fails a call in a node process that returns a temporary directory.

The node removes the directory with its own object, so the caller would get the path of something that is gone.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from tempfile import TemporaryDirectory
from types import CodeType, FunctionType
from typing import Any

from mpreg_lab.errors import UnserialisableResultError
from mpreg_lab.types import RunId
from mpreg_lab.values.comparing.fingerprint import with_objects
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.copies.copying import IMMUTABLE
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.workflow.steps.wrappers import user_function

from .watch import Called, Watch, Work

_MOST_KNOWN = 1000
_makes_directories: dict[tuple[RunId, CodeType | type], bool] = {}


def watch_temporary_results(work: Work, called: Called) -> Watch | None:
    """Return a watch for the results of a function. None: its code does not name `TemporaryDirectory`."""
    # The variables of a cell outlast its run.
    if work.copies != "all" or (work.is_for_steps and not work.asked):
        return None
    function = user_function(called.function)
    key = work.run, function.__code__ if type(function) is FunctionType else type(function)
    if (is_named := _makes_directories.get(key)) is None:
        if len(_makes_directories) > _MOST_KNOWN:
            _makes_directories.clear()
        is_named = _makes_directories[key] = _names_directory(called.function, function)
    return _Results() if is_named else None


def _names_directory(*functions: Any) -> bool:
    try:
        references = Parts(only_code).follow(*(code for each in functions for code in only_code(each).references))
    except Exception:  # noqa: BLE001  # It reads objects of the user. The results are checked in doubt.
        return True
    codes = [each.__code__ for each in references.references if type(each) is FunctionType]
    return any(TemporaryDirectory.__name__ in mentions(code).names for code in codes)


class _Results(Watch):
    def around(self, function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            __tracebackhide__ = True
            result = function(*args, **kwargs)
            return _checked_later(result) if inspect.iscoroutine(result) else _checked(result)

        return call


async def _checked_later(coroutine: Any) -> Any:
    return _checked(await coroutine)


def _checked(result: Any) -> Any:
    if type(result) not in IMMUTABLE:
        directories = with_objects(result, lambda kind: issubclass(kind, TemporaryDirectory))[1]
        if any(getattr(each, "_delete", True) and each._finalizer.alive for each in directories):
            raise UnserialisableResultError(
                "the result has a TemporaryDirectory, which its node removes after the call. "
                "Return the path from tempfile.mkdtemp(), and remove that directory yourself"
            )
    return result
