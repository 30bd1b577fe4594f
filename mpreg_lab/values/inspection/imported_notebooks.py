"""Recognises notebooks that were imported as modules. Nodes lack the import hook, so they receive them as code."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, NoReturn

from mpreg_lab.errors import FunctionError

_OF_IMPORT = ("__builtins__", "__loader__", "__spec__")
"""These variables lead to the kernel."""


def is_imported_notebook(value: Any) -> bool:
    """Return whether a value is such a module. That of import-ipynb is a ModuleSpec, that of importnb a subclass."""
    kind = type(value)
    if kind is not ModuleSpec and not issubclass(kind, ModuleType):
        return False
    variables = vars(value)
    if sys.modules.get(variables.get("__name__", "")) is not value:
        return False
    return kind is ModuleSpec or str(variables.get("__file__")).endswith(".ipynb")


def variables_to_send(module: Any, can_be_sent: Callable[[Any], bool]) -> dict[str, Any]:
    """Return the variables of a copy of an imported notebook. A connection that it has opened fails only its users."""
    own = {name: value for name, value in vars(module).copy().items() if name not in _OF_IMPORT}
    if "loader" in own and own["loader"] is module.__loader__:  # The attribute of a ModuleSpec.
        del own["loader"]
    unsent = tuple(name for name, value in own.items() if not can_be_sent(value))
    sent = {name: value for name, value in own.items() if name not in unsent}
    return {"__getattr__": functools.partial(_refuse, module.__name__, unsent), **sent}


def _refuse(module: str, unsent: tuple[str, ...], name: str) -> NoReturn:
    if name in unsent:
        raise FunctionError(
            f"{module}.{name} cannot be sent to the process of a node. Create connections and locks inside the "
            "function or with per_node, or give the loop threads=True"
        )
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


def notebooks_without_module() -> list[str]:
    """Return the names of the notebooks of import-ipynb. Nodes are only asked whether they can import real modules."""
    return _names_of_specs(len(sys.modules))


@functools.lru_cache(1)
def _names_of_specs(_module_count: int) -> list[str]:
    modules: dict[str, object] = {**sys.modules}
    return [name for name, module in modules.items() if type(module) is ModuleSpec]
