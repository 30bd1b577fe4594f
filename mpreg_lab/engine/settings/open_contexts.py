"""Finds the libraries that are in a state which only this thread has, such as that of `with mlflow.start_run():`.

A node cannot get that state. The `with` statements around the running lines of the user show where there is one:

    with sympy.evaluate(False):           # Its only purpose is to change the library.
    with pymc.Model() as model:           # The library holds the object, so its functions can use it.
    with xarray.open_dataset(p) as data:  # No state: only the variable has the object.
"""

from __future__ import annotations

import ast
import gc
import inspect
import linecache
import re
import sys
from collections import deque
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from functools import lru_cache
from types import BuiltinFunctionType, CodeType, FrameType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.values.inspection.library_users import library_of
from mpreg_lab.workflow.steps.attributes import attribute_of

FOLLOWED = frozenset(
    (
        *("numpy", "pandas", "matplotlib", "seaborn", "sklearn", "torch", "jax", "decimal", "locale", "logging"),
        *("random", "sys", "os", "posix", "atexit", "multiprocessing", "IPython", "mpreg_lab"),
    )
)
"""The nodes get the settings of these packages, or have their own."""
_CONTEXTS_FOLLOWED = FOLLOWED | {"mpmath"}
"""The contexts of mpmath only set its precision, which `library_values` sends."""
_LEAVE_RESULTS_ALONE = ("tqdm", "rich", "ipywidgets", "joblib", "threadpoolctl", "distributed", "pytest", "_pytest")
_HARMLESS = {
    r"dask\.config\.set": (
        r"scheduler|pool|num.workers|chunksize|temporary.directory"
        r"|(distributed|multiprocessing|optimization|threaded)(\.|__).*"
    ),
    r"dask\.(diagnostics\..*|callbacks\..*|base\.annotate)": ".*",
    r"polars\.config\.Config": "(?!.*credential).*",
    r"scipy\.fft\..*set_workers": ".*",
    r"numba\..*parallel_chunksize": ".*",
    r"xgboost\.config\.config_context": "verbosity|nthread",
}
"""Contexts, each with the options that only decide how work is run or monitored, or that nodes follow anyway."""
FOR_ALL_THREADS = ("dask", "xarray")
"""Nodes on threads of the program are inside the contexts of these libraries."""
_MOST_LINES = 1000
_MOST_OBJECTS = 100_000
_ABSENT: Any = object()


class _State(NamedTuple):
    """An item of a `with` statement that changes a library.

    Attributes:
        harmless: The pattern from `_HARMLESS`. None: it has none.
    """

    library: str
    text: str
    expression: ast.expr
    harmless: str | None


_by_line: dict[tuple[CodeType, int], list[_State]] = {}
_is_library = lru_cache(1024)(is_library)


def open_contexts() -> Mapping[str, str]:
    """Return what is open around the caller, such as "`with sympy.evaluate()`", by the name of its library."""
    found: dict[str, str] = {}
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        # Code without handlers has no `with`.
        if frame.f_code.co_exceptiontable and not _is_library(str(frame.f_globals.get("__name__"))):
            found |= _around(frame)
        frame = frame.f_back
    # Notebooks often start a run in one cell, and end it in another.
    active_run = getattr(sys.modules.get("mlflow.tracking.fluent"), "active_run", None)
    if active_run is not None and active_run() is not None:
        found["mlflow"] = "the active run of mlflow"
    return found


def _around(frame: FrameType) -> dict[str, str]:
    line = frame.f_code, frame.f_lasti
    found = _by_line.get(line)
    if found is None:
        if len(_by_line) >= _MOST_LINES:
            _by_line.clear()
        states = [_state_of(item, frame) for item in _items_around(frame)]
        found = _by_line[line] = list(filter(None, states))
    return {state.library: state.text for state in found if not _is_harmless(state, frame)}


def _is_harmless(state: _State, frame: FrameType) -> bool:
    harmless = state.harmless
    return harmless is not None and all(re.fullmatch(harmless, name) for name in _options_in(state.expression, frame))


def _options_in(expression: ast.expr, frame: FrameType) -> Iterator[str]:
    """Yield the keywords of a call, and the keys of the dicts that it gets. "" stands for what is not known."""
    if not isinstance(expression, ast.Call):
        yield ""
        return
    yield from [keyword.arg for keyword in expression.keywords if keyword.arg]
    for argument in expression.args + [keyword.value for keyword in expression.keywords if not keyword.arg]:
        if isinstance(argument, ast.Dict):
            yield from [str(key.value) if isinstance(key, ast.Constant) else "" for key in argument.keys]
        elif type(value := _value_of(argument, frame)) is dict:
            yield from map(str, value)
        else:
            yield ""


def _items_around(frame: FrameType) -> list[ast.withitem]:
    """Return the items of the `with` statements whose body a frame is running."""
    line = frame.f_lineno or 0
    node: ast.AST | None = _tree_of("".join(linecache.getlines(frame.f_code.co_filename)))
    items: list[ast.withitem] = []
    while node is not None:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name == frame.f_code.co_name:
            items.clear()  # The contexts around its definition belong to another frame.
        elif isinstance(node, ast.With | ast.AsyncWith) and node.body[0].lineno <= line:
            items += node.items
        node = next((each for each in _blocks_in(node) if each.lineno <= line <= (each.end_lineno or 0)), None)
    return items


def _blocks_in(node: ast.AST) -> Iterator[ast.stmt | ast.ExceptHandler]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.match_case):
            yield from child.body
        elif isinstance(child, ast.stmt | ast.ExceptHandler):
            yield child


@lru_cache(8)
def _tree_of(source: str) -> ast.AST | None:
    try:
        return ast.parse(source) if "with" in source else None
    except SyntaxError, ValueError, RecursionError:  # The file has changed since.
        return None


def _state_of(item: ast.withitem, frame: FrameType) -> _State | None:
    """Return the state that an item gives a library. None: there is none."""
    expression = item.context_expr
    named = expression.func if isinstance(expression, ast.Call) else expression
    value = _value_of(named, frame)
    if value is _ABSENT:
        return None
    is_call = named is not expression
    is_definition = issubclass(type(value), type | FunctionType | MethodType | BuiltinFunctionType)
    definition = value if is_definition else type(value)
    library = library_of(module_of(definition))
    is_ignored = library in _CONTEXTS_FOLLOWED or library in _LEAVE_RESULTS_ALONE or library in sys.stdlib_module_names
    if is_ignored or not is_library(library):
        return None
    if is_call:
        value = None if item.optional_vars is None else _value_of(item.optional_vars, frame)
    if value is not None and not _is_held_by(library, value):
        return None
    name = f"{module_of(definition)}.{attribute_of(definition, '__name__')}"
    harmless = next((options for pattern, options in _HARMLESS.items() if re.fullmatch(pattern, name)), None)
    return _State(library, f"`with {ast.unparse(named)}{'()' if is_call else ''}`", expression, harmless)


def _value_of(node: ast.expr, frame: FrameType) -> Any:
    """Return the value of a variable, or of an attribute of a module. The state of other objects travels with them."""
    if isinstance(node, ast.Attribute):
        owner = _value_of(node.value, frame)
        return attribute_of(owner, node.attr, _ABSENT) if issubclass(type(owner), ModuleType) else _ABSENT
    if not isinstance(node, ast.Name):
        return _ABSENT
    code = frame.f_code
    is_function = code.co_flags & inspect.CO_OPTIMIZED
    if not is_function or node.id not in (*code.co_varnames, *code.co_cellvars, *code.co_freevars):
        return frame.f_globals.get(node.id, _ABSENT)
    return frame.f_locals.get(node.id, _ABSENT)


def _is_held_by(library: str, value: object) -> bool:
    """Whether the modules of a library lead to an object, through containers and objects of that library."""
    modules = [module for name, module in sys.modules.copy().items() if library_of(name) == library]
    todo = deque[Any](part for module in modules for part in gc.get_referents(module) if type(part) is dict)
    seen = set(map(id, todo))
    while todo and len(seen) < _MOST_OBJECTS:
        holder = todo.popleft()
        for part in [holder.get(None)] if type(holder) is ContextVar else gc.get_referents(holder):
            if part is value:
                return True
            if id(part) not in seen and _may_hold_state(part, library):
                seen.add(id(part))
                todo.append(part)
    return False


def _may_hold_state(value: Any, library: str) -> bool:
    kind = type(value)
    if kind is dict:
        return (
            "__builtins__" not in value and "__import__" not in value
        )  # Namespaces lead to the variables of the user.
    if kind in (list, tuple, set, deque, ContextVar) or kind.__name__ == "_local":
        return True
    return library_of(module_of(value if issubclass(kind, type) else kind)) == library
