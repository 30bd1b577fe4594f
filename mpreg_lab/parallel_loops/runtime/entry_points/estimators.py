"""Runs the tasks of scikit-learn as a parallel loop, where the user has set neither `n_jobs` nor a backend.

As a loop, they begin in the notebook, and get the checks of any work: a task that draws from a seeded generator or
changes a variable runs in order. A backend of joblib would have no such checks, and its `n_jobs` would also change how
forests add up their predictions.

This replaces private names of scikit-learn. Where they do not have the expected form, a call runs as it is.
"""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from functools import partial
from itertools import chain, islice, product
from types import FrameType, FunctionType, GeneratorType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.cells.reading.objects import is_array
from mpreg_lab.parallel_loops.analysis.rewriting import WrittenLoop, loop_of_method
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.parallel_loops.worker.tasks import Arguments, as_call, run_task
from mpreg_lab.support.patches import Patch, Patches, private_patch
from mpreg_lab.support.private_names import warn_of_missing
from mpreg_lab.values.copies.reducers import is_generator_class
from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.workflow.steps.attributes import attribute_of

_CALLS = (
    *("fit", "fit_transform", "fit_predict", "cross_validate", "cross_val_score", "cross_val_predict"),
    *("learning_curve", "validation_curve", "permutation_test_score", "permutation_importance"),
)
_MODULES = (
    *("model_selection._search", "model_selection._validation", "inspection._permutation_importance"),
    *("ensemble._forest", "ensemble._bagging", "ensemble._voting", "ensemble._stacking"),
    *("multiclass", "multioutput", "calibration"),
)
_IN_ORDER = "searches and ensembles without n_jobs can run in order"
_BRIEF_S = 0.2
_MOST_BRIEF_CALLS = 3
"""After so many brief calls in a row, those of the same place run as they are, until one of them is slow."""
_MOST_TASKS = 1000
_TASKS_BYTES = 64 << 20
"""So many tasks are made ahead. Those of `LeaveOneOut` would otherwise need memory for the square of the rows."""
_PARTS_PER_SLOT = 4
"""Bagging makes one task for each job. With more, the notebook can measure the first."""
_EMPTY: tuple[Iterable[Any], ...] = [], (), range(0), {}, {}.values(), {}.items()
_OF_CONTAINERS = (product, *map(type, _EMPTY), *(type(iter(each)) for each in _EMPTY))
"""The sources that run no code for an item. Since Python 3.15, a generator expression has the container itself."""
_Task = tuple[Any, tuple[Any, ...], dict[str, Any]]


class CallingCell(NamedTuple):
    """The cell in which a call is made.

    Attributes:
        make_site: Returns the `Site` for a further loop.
        brief_calls: For each place of a call, how many in a row were brief.
    """

    options: CellOptions
    notebook: dict[str, Any]
    make_site: Callable[[WrittenLoop], Any]
    brief_calls: dict[tuple[int, int], int]


class _Call(NamedTuple):
    """A call of scikit-learn, and the frame of the user that makes it."""

    name: str
    subject: Any
    cell: CallingCell
    frame: FrameType


_call: ContextVar[_Call | None] = ContextVar("mpreg_estimator_call", default=None)


def with_parallel_tasks(function: FunctionType, cell: CallingCell) -> Callable[..., Any] | None:
    """Return what a cell calls in place of a function of scikit-learn. None: it has no tasks that may be slow."""
    # On threads, draws from a seeded generator could not be repeated.
    if function.__name__ not in _CALLS or _has_backend() or cell.options.runs_here(cell.notebook):
        return None
    if not hasattr(sys.modules.get("numpy.random"), "get_bit_generator"):  # It is new in NumPy 1.24.
        return None
    return partial(_run, function, cell)


def _run(function: FunctionType, cell: CallingCell, /, *args: Any, **kwargs: Any) -> Any:
    __tracebackhide__ = True
    frame = sys._getframe(1)
    place = id(frame.f_code), frame.f_lasti
    brief_calls = cell.brief_calls.get(place, 0)
    is_watched = brief_calls < _MOST_BRIEF_CALLS or cell.options.always
    subject = args[0] if args else kwargs.get("estimator")
    token = _call.set(_Call(function.__name__, subject, cell, frame) if is_watched else None)
    began_s = runtime.monotonic()
    try:
        if is_watched:
            _PATCHES.hold(token)
        return function(*args, **kwargs)
    finally:
        _PATCHES.release(token)
        _call.reset(token)
        cell.brief_calls[place] = brief_calls + 1 if runtime.monotonic() - began_s < _BRIEF_S else 0


def _has_backend() -> bool:
    """Whether a `parallel_config` of the user is in force."""
    module = sys.modules.get("joblib.parallel")
    default = getattr(module, "default_parallel_config", None)
    state = getattr(module, "_backend", None)
    if default is not None and state is None:
        warn_of_missing("joblib", "parallel._backend", _IN_ORDER)
    return default is None or state is None or getattr(state, "config", default) != default


def _unconfigured_call() -> _Call | None:
    """Return the running call, unless the user has said how any part of its model runs."""
    call = _call.get()
    if call is None or _has_backend() or not hasattr(type(call.subject), "get_params"):
        return None
    try:
        parameters = call.subject.get_params()
    except Exception:  # noqa: BLE001  # A class of the user need not support it, as long as nothing clones it.
        return None
    has_jobs = any(name.endswith("n_jobs") and value is not None for name, value in parameters.items())
    has_callbacks = any(getattr(part, "_skl_callbacks", None) for part in (call.subject, *parameters.values()))
    return None if has_jobs or has_callbacks else call


# --- in place of the names in the modules of scikit-learn ---


class _Parts(int):
    """A number of jobs that the user has not asked for."""


def _partition(original: Callable[..., Any], n_estimators: int, n_jobs: int | None) -> Any:
    caller = sys._getframe(1)
    is_fit = caller.f_code.co_name == "_fit" and not getattr(caller.f_locals.get("self"), "verbose", True)
    call = _unconfigured_call() if is_fit and n_jobs is None else None
    if call is None:
        return original(n_estimators, n_jobs)
    parts, *rest = original(n_estimators, _PARTS_PER_SLOT * call.cell.options.slots(call.cell.notebook))
    return _Parts(parts), *rest


def _parallel(original: Callable[..., Any], n_jobs: int | None = None, *args: Any, **options: Any) -> Any:
    if isinstance(n_jobs, _Parts):
        n_jobs = None
    plain = original(n_jobs, *args, **options)
    if _call.get() is None:
        return plain
    if n_jobs is not None and sys._getframe(1).f_globals["__name__"].startswith("sklearn.model_selection"):
        _call.set(None)  # It holds for the tasks inside these too.
    others = [value for name, value in options.items() if name not in ("prefer", "pre_dispatch")]
    is_special = n_jobs is not None or any((*args, *others))
    call = None if is_special else _unconfigured_call()
    return plain if call is None else _Parallel(plain, call)


def _patches_of(module: Any) -> Iterator[Patch]:
    yield from private_patch(module, "Parallel", lambda original: partial(_parallel, original), _IN_ORDER)
    if module.__name__.endswith("_bagging") and hasattr(module, "Parallel"):
        yield from private_patch(module, "_partition_estimators", _with_more_parts, _IN_ORDER)


def _with_more_parts(original: Callable[..., Any]) -> Callable[..., Any]:
    is_known = type(original) is FunctionType and [*inspect.signature(original).parameters] == [
        "n_estimators",
        "n_jobs",
    ]
    return partial(_partition, original) if is_known else original


_PATCHES = Patches({f"sklearn.{name}": _patches_of for name in _MODULES})


class _Parallel:
    """Stands for a `Parallel` of scikit-learn, which still runs the tasks that stay in the notebook."""

    def __init__(self, plain: Callable[[Iterable[_Task]], list[Any]], call: _Call) -> None:
        self._plain = plain
        self._call = call

    def __getattr__(self, name: str) -> Any:
        return getattr(self._plain, name)

    def __enter__(self) -> _Parallel:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def __call__(self, tasks: Iterable[_Task]) -> list[Any]:
        __tracebackhide__ = True
        token = _call.set(None)  # Only the outermost tasks are parallel.
        try:
            if type(tasks) is GeneratorType and _runs_foreign_code(_variables_of(tasks).get(".0", iter(()))):
                return self._one_by_one(tasks)
            results: list[Any] = []
            rest = iter(tasks)
            while True:
                ahead, has_drawn = _read_ahead(rest)
                functions = {getattr(task[0], "function", None) for task in ahead}
                if has_drawn or len(ahead) < 2 or len(functions) > 1 or None in functions:
                    return results + self._plain(chain(ahead, rest))
                results += self._in_loop(ahead[0][0], *_separated(ahead))
        finally:
            _call.reset(token)

    def _one_by_one(self, tasks: GeneratorType[_Task, Any, Any]) -> list[Any]:
        """Let the loop read the tasks. It finds out whether a splitter changes what earlier tasks have received."""
        __tracebackhide__ = True
        variables = _variables_of(tasks)
        outer = {id(variables[name]) for name in tasks.gi_code.co_freevars if name in variables}
        first = list(islice(tasks, 1))
        if not first or not hasattr(first[0][0], "function"):
            return self._plain(chain(first, tasks))
        common = {key: value for key, value in _arguments_of(first[0]).items() if id(value) in outer}
        items = (_without(common, _arguments_of(task)) for task in chain(first, tasks))
        return self._in_loop(first[0][0], items, common)

    def _in_loop(self, delayed: Any, items: Iterable[Arguments], common: Arguments) -> list[Any]:
        __tracebackhide__ = True
        name, subject, cell, frame = self._call
        function = delayed.function
        line = frame.f_lineno
        place = ast.Pass(lineno=line, end_lineno=line, col_offset=0, end_col_offset=0)
        value = "one_task(task_function, task, training_data)"
        private: dict[str, Any] = {"one_task": run_task, "task_function": function, "training_data": common}
        if type(items) is not list:  # The splitter must not change the variables that the model reads either.
            value = f"[model, {value}][1]"
            private["model"] = subject
        node = loop_of_method(place, "task", value)
        # What is remembered of a loop goes by its text, which must differ for each call.
        node.iter = ast.Constant(f"{frame.f_code.co_filename} {line} {type(subject).__name__} {function.__name__}")
        site = cell.make_site(WrittenLoop("comprehension", node, library_call=name))

        def in_notebook(some: Iterable[Arguments]) -> list[Any]:
            __tracebackhide__ = True
            return self._plain((delayed, *as_call(common | item)) for item in some)

        results: list[Any] = site.collect(site.source(items), in_notebook, frame=frame, **private)
        return results


def _variables_of(generator: Any) -> dict[str, Any]:
    return {} if generator.gi_frame is None else dict(generator.gi_frame.f_locals)


def _runs_foreign_code(source: Any) -> bool:
    """Whether reading an iterator can run other code than that of scikit-learn, as a splitter of the user does.

    A draw from a random generator of the user counts too, because the model may share that generator.
    """
    if type(source) in (enumerate, zip):
        return any(_runs_foreign_code(each) for each in source.__reduce__()[1] if type(each) is not int)
    if type(source) is not GeneratorType:
        return type(source) not in _OF_CONTAINERS and not _is_of_array(source)
    modules = [] if source.gi_frame is None else [str(source.gi_frame.f_globals.get("__name__"))]
    variables = _variables_of(source)
    if "self" in variables:  # A subclass can inherit `split`.
        modules.append(module_of(type(variables["self"])))
        if is_generator_class(type(attribute_of(variables["self"], "random_state"))):
            return True
    is_foreign = not all(module.startswith("sklearn.") for module in modules)
    return is_foreign or (".0" in variables and _runs_foreign_code(variables[".0"]))


def _is_of_array(source: Any) -> bool:
    owners = source.__reduce__()[1] if type(source).__name__ == "iterator" else [source]
    return any(map(is_array, owners))


def _read_ahead(tasks: Iterator[_Task]) -> tuple[list[_Task], bool]:
    """Return the next tasks, and whether making the last has drawn seeded numbers, which running it may do too."""
    generator = sys.modules["numpy.random"].get_bit_generator()

    def state() -> object:
        is_seeded = getattr(generator, "seed_seq", None) is None
        return is_seeded and [
            bytes(part) if hasattr(part, "flat") else part for part in generator.state["state"].values()
        ]

    before = state()
    ahead: list[_Task] = []
    seen: set[int] = set()
    size_bytes = 0
    for task in islice(tasks, _MOST_TASKS):
        new = {id(value): value for value in (*task[1], *task[2].values()) if id(value) not in seen}
        seen.update(new)
        if ahead:  # The first one has the data that all share.
            size_bytes += sum(getattr(value, "nbytes", 0) for value in new.values())
        ahead.append(task)
        if state() != before:
            return ahead, True
        if size_bytes > _TASKS_BYTES:
            break
    return ahead, False


def _separated(tasks: list[_Task]) -> tuple[list[Arguments], Arguments]:
    """Return the arguments of each task, and those that are the same object in all. Nodes get these only once."""
    every = list(map(_arguments_of, tasks))
    common = {key: value for key, value in every[0].items() if all(each.get(key, each) is value for each in every)}
    return [_without(common, each) for each in every], common


def _arguments_of(task: _Task) -> Arguments:
    return dict([*enumerate(task[1]), *task[2].items()])


def _without(common: Arguments, arguments: Arguments) -> Arguments:
    return {key: value for key, value in arguments.items() if key not in common or common[key] is not value}
