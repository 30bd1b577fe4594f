"""Finds the global random generators that a module of the user seeds when it is imported.

Each node process imports the module itself, so all of them draw the same numbers from such a generator.
"""

from __future__ import annotations

import ast
import functools
import inspect
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any

from mpreg_lab.support.parsing import parse_module
from mpreg_lab.values.comparing.library_names import library_names
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.copies.reducers import library_generators
from mpreg_lab.values.inspection.libraries import is_own_module

_NOT_DRAWS = ("getstate", "get_state", "bit_generator")


def seeded_by_imports(parts: Parts) -> Iterator[tuple[str, Any]]:
    """Yield each such generator from which some code can draw without seeding it, with the call that has seeded it."""
    names = [use.name.rpartition(".") for use in library_names(parts)]
    if any("seed" in name or name in ("setstate", "set_state") for _, _, name in names):
        return
    for (place, _), generator in library_generators().items():
        modules = place, place.removesuffix(".mtrand")
        used = [name for module, _, name in names if module in modules and name not in _NOT_DRAWS]
        if any(hasattr(generator, name) for name in used):
            for module in sys.modules.copy().values():
                if type(module) is ModuleType and is_own_module(module) and (call := _seeding_in(module, generator)):
                    yield f"{call} in {module.__name__}", generator
                    break


@functools.lru_cache(4096)
def _seeding_in(module: ModuleType, generator: Any) -> str:
    """Return the top-level statement that gives a generator a fixed seed. Empty if there is none."""
    try:
        statements = parse_module(inspect.getsource(module)).body
    except (OSError, TypeError, SyntaxError, ValueError):
        return ""
    found = ""
    for statement in statements:
        if isinstance(statement, ast.Expr) and isinstance(call := statement.value, ast.Call):
            function = _value_of(call.func, module)
            if _is_seed_of(function, generator):
                seeds = [_value_of(each, module) for each in (*call.args, *[word.value for word in call.keywords])]
                found = ast.unparse(call) if seeds and seeds[0] is not None else ""
    return found


def _is_seed_of(function: Any, generator: Any) -> bool:
    library = sys.modules[type(generator).__module__]
    return function is vars(library)["seed"]


def _value_of(node: ast.expr, module: ModuleType) -> Any:
    """Return the value of a constant or of a dotted name. None for other expressions, such as `os.getpid()`."""
    if isinstance(node, ast.Constant):
        return node.value
    if isinstance(node, ast.Name):
        return vars(module).get(node.id)
    if isinstance(node, ast.Attribute):
        return inspect.getattr_static(_value_of(node.value, module), node.attr, None)
    return None
