"""Functions that need their Dask worker or its client. They run on the thread of their task, as plain tasks do."""

from __future__ import annotations

import asyncio
import functools
import importlib
import inspect
import io
import pkgutil
import sys
import traceback
from collections.abc import Callable, Collection
from contextlib import ExitStack
from contextvars import copy_context
from dataclasses import astuple
from functools import partial
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

import cloudpickle

from mpreg_lab import runtime
from mpreg_lab.engine.settings.seeds import warn_of_dask_worker
from mpreg_lab.engine.tracking import runs_elsewhere
from mpreg_lab.node.execution.caller import INTERNAL
from mpreg_lab.step_context import call_as_step, current_step
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.comparing.hashing import digest_of
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.annotations import annotations_of
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_importable, is_of_library, module_of, own_modules
from mpreg_lab.values.packing.code_pickling import module_as_code, reduce_code
from mpreg_lab.values.packing.type_pickling import with_readable_annotations
from mpreg_lab.values.payload import add_note
from mpreg_lab.values.unpickling import load_with
from mpreg_lab.workflow.plan import SENT_FUNCTION
from mpreg_lab.workflow.steps.notices import NoticeKind

PREFIX = "in the worker: "
"""Precedes the name of such a function in a call."""
_NAMES = frozenset(
    (
        *("get_worker", "get_client", "worker_client", "secede", "rejoin", "fire_and_forget"),
        *("Event", "Lock", "MultiLock", "Queue", "Semaphore", "Variable"),
    )
)

_PACKAGE = __name__.partition(".")[0]
_FOLDER = Path(__file__).parents[2]


class Way(NamedTuple):
    """How an attempt reaches its worker.

    Attributes:
        send: Passes a call to the task, and returns the outcome. See `Guest._copy_package` for its second argument.
        as_bytes: Whether calls and outcomes must be packed.
        keeps_modules: Whether the user's modules that the worker has imported are used, with the state they have there.
    """

    send: Callable[..., Any]
    as_bytes: bool
    keeps_modules: bool


ways: dict[tuple[RunId, StepName, int], Way] = {}
_packing = runtime.Lock()


def uses_worker(parts: Parts) -> bool:
    """Return whether a function or class with these parts needs the worker or its client."""
    for value in (*parts.references, *[part.value for part in parts.found]):
        definition = value if isinstance(value, FunctionType | type) else type(value)
        if module_of(definition).startswith("distributed.") and definition.__name__ in _NAMES:
            return True
        # Only a client has the data of a persisted collection, and computes others on the cluster.
        if module_of(definition).startswith(("dask.", "dask_expr.")) and hasattr(definition, "__dask_graph__"):
            return True
    for names in [mentions(each.__code__) for each in parts.references if type(each) is FunctionType]:
        words = {*names.names, *[word for _, module, _ in names.imports for word in module.split(".")]}
        libraries = parts.libraries | {module.partition(".")[0] for level, module, _ in names.imports if not level}
        is_distributed = "distributed" in libraries or ("dask" in libraries and "distributed" in words)
        if is_distributed and not words.isdisjoint(_NAMES):
            return True
    return False


def explain(error: BaseException) -> None:
    """Name the likely cause if Dask has raised an exception in a child."""
    if isinstance(error, ImportError):
        importlib.invalidate_caches()  # The next step must find the library if it is installed meanwhile.
    modules = [str(frame.f_globals.get("__name__")) for frame, _ in traceback.walk_tb(error.__traceback__)]
    is_of_dask = any(name.startswith("distributed.") for name in modules) or "".join(modules[-1:]).startswith("dask.")
    if is_of_dask and __name__ not in modules:
        add_note(
            error,
            "Steps run in a child process of their Dask worker, which has neither the worker nor its client. To run "
            "this one in the worker, call distributed.get_worker() in the function of the step itself",
        )


def call_in_worker(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call a function on the thread of the current step's task."""
    if function is INTERNAL[SENT_FUNCTION]:  # The worker cannot import it.
        function, args = args[0], args[1:]
    step, given = current_step(), partial(function, *args, **kwargs)

    def call() -> Any:  # Pickle sends a local function as code, so the worker need not import this package.
        return asyncio.run(result) if inspect.iscoroutine(result := given()) else result

    way = ways[step.run, step.step, step.attempt]
    if way.as_bytes:
        runs_elsewhere("the files that it reads in its Dask worker")
        if step.seed is not None:
            warn_of_dask_worker()
        modules = own_modules().keys() - _imported_in_worker(way)
        pickler = _packed(call, modules)
        if pickler.package:  # Other functions must not make the worker import it.
            pickler = _packed(partial(call_as_step, astuple(step), call), modules)
        has_raised, outcome = pickler.sent(way)
    else:
        has_raised, outcome = way.send(partial(_with_variables, [*copy_context().items()], call))
    if has_raised:
        raise outcome
    return outcome


def _imported_in_worker(way: Way) -> list[str]:
    """Return the modules of the user that are not sent, because `client.run` or a plugin may have set them up."""
    if not way.keeps_modules or not (names := [*own_modules()]):
        return []
    _, found = _packed(lambda: [name for name in names if name in sys.modules], ()).sent(way)
    return list(found)


def _with_variables(variables: list[Any], call: Callable[[], Any]) -> Any:
    """Make a call with the context variables of its step, in addition to those of the task."""
    context = copy_context()
    for variable, value in variables:
        context.run(variable.set, value)
    return context.run(call)


def _packed(call: Callable[[], Any], modules: Collection[str]) -> _Pickler:
    """Return a call with the code of the user's modules, of which a worker would keep the first version."""
    with _packing:
        try:
            with ExitStack() as as_code:
                for name in modules:
                    as_code.enter_context(module_as_code(name))
                return _Pickler().packed(call)
        except Exception as error:  # noqa: BLE001  # runs code of the user's classes
            found = _Pickler().packed(call)
            warn_of_step(
                NoticeKind.IMPORTED_MODULES,
                (),
                f"your modules cannot be sent to the Dask worker as code ({error}). It imports them itself, and does "
                "not notice later edits. After an edit, use client.upload_file or restart the workers",
                RuntimeWarning,
            )
            return found


@functools.cache
def _name_in_worker() -> str:
    """Return the name under which the worker imports this version of the package. It begins with `host.COPY`."""
    source = b"".join([file.read_bytes() for file in sorted(_FOLDER.rglob("*.py"))])
    return f"{_PACKAGE}_copy_{digest_of(source).hex()[:12]}"


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]  # it has no hints
    """Lists the user's classes after a call. The outcome refers to them by position, as copies would replace them.

    The worker may lack this package, or have another version. So the call refers to a copy with a name of its own.

    Attributes:
        package: That name. Empty: the call uses nothing of the package.
    """

    def __init__(self) -> None:
        self._file, self._classes = io.BytesIO(), list[type]()
        self.package = ""
        super().__init__(self._file)

    def packed(self, call: Callable[[], Any]) -> _Pickler:
        self.dump((call, self._classes))
        return self

    def sent(self, way: Way) -> Any:
        """Make the call in the worker. Return whether it has raised, and its outcome."""
        return load_with(way.send(self._file.getvalue(), (self.package, str(_FOLDER))), self._classes)

    def reducer_override(self, obj: Any) -> Any:
        if type(obj) is CodeType:
            # For imports inside a function. The name of a global variable must stay.
            variables = mentions(obj).variables
            names = [name if name in variables else self._renamed(name) for name in obj.co_names]
            return reduce_code(obj.replace(co_names=tuple(names)))
        if isinstance(obj, ModuleType) and _is_ours(obj.__name__):
            return importlib.import_module, (self._renamed(obj.__name__),)
        is_definition = isinstance(obj, type | FunctionType | functools._lru_cache_wrapper)
        if is_definition and _is_ours(module_of(obj)) and is_importable(obj):
            return pkgutil.resolve_name, (f"{self._renamed(obj.__module__)}:{obj.__qualname__}",)
        if isinstance(obj, type) and not is_of_library(obj):
            self._classes.append(obj)
            annotations_of(obj)  # cloudpickle sends deferred annotations only if they have been computed.
        return super().reducer_override(obj)

    def _dynamic_function_reduce(self, func: FunctionType) -> Any:
        readable = with_readable_annotations(func)
        if readable is not func:  # Its forward references have all variables of the notebook.
            readable.__annotations__ = {}
        return super()._dynamic_function_reduce(readable)

    def _renamed(self, module: str) -> str:
        if not _is_ours(module):
            return module
        self.package = _name_in_worker()
        return self.package + module.removeprefix(_PACKAGE)


def _is_ours(module: str) -> bool:
    return module.partition(".")[0] == _PACKAGE
