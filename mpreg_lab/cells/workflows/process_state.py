"""Tells the statements that are known to need nothing of their process but the values which a step receives.

    calendar.setfirstweekday(6)                        # An earlier cell. Nodes lack this setting.
    weeks = [monthcalendar(2024, m) for m in months]   # No rule knows `calendar`, so the notebook runs it.

`dividing.py` leaves all others in the notebook. The line below them may write their results to a database, and the
warning of a node would come too late for that. So whatever is unknown costs time, and not a result.
"""

from __future__ import annotations

import ast
import builtins
import functools
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

from mpreg_lab.cells.reading.objects import definition_of, may_change
from mpreg_lab.cells.reading.purity import changed_by
from mpreg_lab.cells.reading.scopes import Definition, free_names, root_of
from mpreg_lab.cells.reading.set_flow import name_of
from mpreg_lab.libraries import catalog
from mpreg_lab.values.comparing.fingerprint import Fingerprint, with_objects
from mpreg_lab.values.comparing.parts import Parts, variables_of
from mpreg_lab.values.copies.reducers import is_generator_class, library_generators
from mpreg_lab.values.inspection.bytecode import mentions, with_inner, written_by
from mpreg_lab.values.inspection.libraries import imported, is_library, is_of_library, module_of

from .flow import Statement

_OF_PROCESS = frozenset(("hash", "id", "globals", "eval", "exec", "input", "__import__", "get_ipython"))
"""The built-in functions whose results depend on the process."""
_CALL = re.compile(r"(?<!def )\b[\w.]+(?=\()")


def has_own_setup(cells: Iterable[str]) -> bool:
    """Whether the notebook has changed a self-contained package in a way that nodes do not follow, given its cells."""
    if getattr(getattr(imported("unittest.mock"), "_patch", None), "_active_patches", ()):
        return True
    return any(map(_sets_up_process, cells))


def is_self_contained(statement: Statement, values: Mapping[str, Any]) -> bool:
    """Whether a statement is known to do the same on a node, given the variables of the notebook that it reads."""
    effects, nodes = statement.effects, list(ast.walk(statement.node))
    if effects.settings or any(each.is_in_memory for each in effects.accesses) or any(map(_may_define_state, nodes)):
        return False
    names = {name_of(node) for node in nodes if isinstance(node, ast.Name | ast.Attribute)}
    reached = _Reached(_with_used_attributes(values, names))
    codes = [mentions(each.__code__) for each in reached.functions]
    names.update(*(each.names for each in codes))
    packages = {*reached.libraries, *_imports_in(nodes), *(name for each in codes for _, name, _ in each.imports)}
    variables = {each.id for each in free_names(statement.node)} - values.keys()
    variables -= {name for name, version in statement.inputs.items() if version} | effects.assigns.keys()
    return (
        all(catalog.is_self_contained(each.partition(".")[0]) for each in packages)
        and not any(map(catalog.asks_process, names))
        and not any(map(_is_unknown_builtin, variables))
        and not any(map(_uses_unknown_builtin, reached.functions))
        and not reached.has_stateful_object
        and not reached.may_hide_change(nodes)
    )


def writes_variable(function: FunctionType) -> bool:
    """Whether a function visibly changes or assigns a variable that is not its own."""
    variables = function.__globals__
    written = written_by(function.__code__)
    # `np.append` is no write, but a variable that does not exist yet can be assigned.
    known = [variables[name] for name in written if name in variables]
    return bool(written) and not (known and all(type(each) is ModuleType for each in known))


class _Reached:
    """The code and the objects to which some variables lead.

    Attributes:
        functions: Those of the user.
        libraries: The packages of all other code and objects.
        has_stateful_object: Whether using one of the objects changes it, as with an iterator or a `defaultdict`.
    """

    def __init__(self, values: Mapping[str, Any]) -> None:
        self.libraries: set[str] = set()
        self.has_stateful_object = False
        self._parts = Parts(self._read)
        for name, value in values.items():
            self._parts.add(name, value)
        self.libraries |= self._parts.libraries
        self.functions = list(_own_functions(self._parts.references))

    def may_hide_change(self, nodes: Collection[ast.AST]) -> bool:
        """Whether code may make a change that the flow of the cell does not follow, given the nodes of a statement.

        The flow follows the variables of the notebook, through the functions that are called by their names.
        """
        sources = [source for each in self.functions if (source := _source_of(each)) is not None]
        code = [*nodes, *(node for source in sources for node in ast.walk(source))]
        if any(map(_computes_attribute, code)) or any(map(_changes_module, self.functions)):
            return True
        passed = _passed_in(code)
        modules = _modules_in((part.name.rpartition(".")[2], part.value) for part in self._parts.found)
        # The cell's own definitions may be passed by a later line.
        inner = [each for each in code if isinstance(each, Definition) and each not in sources]
        if any(any(changed_by(each, modules)) for each in inner):
            return True
        callbacks = [
            reference
            for part in self._parts.found
            if type(part.value) not in (FunctionType, ModuleType) or part.name.rpartition(".")[2] in passed
            for reference in part.fingerprint.references
        ]
        callbacks += [each for part in self._parts.reached_from(callbacks) for each in part.fingerprint.references]
        if any(writes_variable(each) or _changes_others(each) for each in _own_functions(callbacks)):
            return True
        if any(writes_variable(each) for each in self.functions if _is_in_module(each) or each.__closure__):
            return True
        has_memory = any(_is_mutable(value) for each in self.functions for value in _private_values(each))
        return has_memory and any(map(_changes_others, self.functions))

    def _read(self, value: Any) -> Fingerprint:
        found, objects = with_objects(value, _needs_closer_look)
        for each in objects:
            if type(each) is not BuiltinFunctionType:
                self.has_stateful_object |= not _is_global_generator(each)
            elif each.__self__ is None or type(each.__self__) is ModuleType:
                self.libraries.add(module_of(each) or "builtins")
                self.has_stateful_object |= each.__name__ in _OF_PROCESS
            elif not isinstance(each.__self__, str | re.Pattern | type):  # It can be `seen.append`.
                self.has_stateful_object |= not _is_global_generator(each.__self__)
        return found


@functools.lru_cache(4096)
def _sets_up_process(cell: str) -> bool:
    return any(map(catalog.sets_up_process, _CALL.findall(cell)))


def _may_define_state(node: ast.AST) -> bool:
    """Whether it is such a definition. Once the notebook has run it, its object tells."""
    if isinstance(node, ast.FunctionDef | ast.Lambda):
        defaults = (*node.args.defaults, *node.args.kw_defaults)
        has_container = any(isinstance(each, ast.List | ast.Dict | ast.Set | ast.Call) for each in defaults)
        return has_container or bool(getattr(node, "decorator_list", ()))
    return isinstance(node, ast.ClassDef | ast.Nonlocal)


def _with_used_attributes(values: Mapping[str, Any], names: Collection[str]) -> dict[str, Any]:
    """Replace each module of the user by the variables that code names. Its other functions do not count."""
    found: dict[str, Any] = {}
    for name, value in values.items():
        used = vars(value).keys() & names if type(value) is ModuleType and not is_library(value.__name__) else ()
        found |= {f"{name}.{each}": vars(value)[each] for each in used} or {name: value}
    return found


def _imports_in(nodes: Iterable[ast.AST]) -> Iterator[str]:
    for node in nodes:
        if isinstance(node, ast.Import):
            yield from (each.name for each in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield node.module or ""


def _is_unknown_builtin(name: str) -> bool:
    """Whether a name without a variable depends on the process, or was added to `builtins`, as `gettext` does."""
    if name in ("open", "print", "display", "NotImplemented", "Ellipsis", "__name__"):
        return False
    return name in _OF_PROCESS or (name in vars(builtins) and module_of(vars(builtins)[name]) != "builtins")


def _uses_unknown_builtin(function: FunctionType) -> bool:
    code = function.__code__
    names = mentions(code).variables.keys() - function.__globals__.keys() - {*code.co_freevars}
    return any(map(_is_unknown_builtin, names - {"hash"} if function.__name__ == "__hash__" else names))


def _needs_closer_look(kind: type) -> bool:
    if kind in (BuiltinFunctionType, functools._lru_cache_wrapper) or is_generator_class(kind):
        return True
    methods = {name for base in kind.__mro__ if base is not Counter for name in vars(base).copy()}
    return not methods.isdisjoint(("__next__", "__missing__"))


def _is_global_generator(value: object) -> bool:
    """The flow follows these."""
    return any(value is each for each in library_generators().values())


def _is_in_module(function: FunctionType) -> bool:
    return bool(function.__globals__.get("__name__") != "__main__")


def _own_functions(references: Iterable[Any]) -> Iterator[FunctionType]:
    """Yield the functions that the user has written. Those of a dataclass are generated."""
    for each in references:
        if type(each) is not FunctionType or is_library(each.__globals__.get("__name__")):
            continue
        if each.__code__.co_filename != "<string>" or not each.__name__.startswith("__"):
            yield each


def _private_values(function: FunctionType) -> Iterator[object]:
    """Yield what a function keeps between its calls, other than in variables of the notebook."""
    yield from (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values(), *vars(function).values())
    is_in_module = _is_in_module(function)
    yield from (
        value for name, value in variables_of(function) if is_in_module or name in function.__code__.co_freevars
    )


def _is_mutable(value: object) -> bool:
    if isinstance(value, tuple):
        return any(map(_is_mutable, value))
    return type(value).__hash__ is None or not is_of_library(type(value)) or hasattr(type(value), "fit")


def _source_of(function: FunctionType) -> Definition | None:
    return definition_of(function.__code__, function.__code__.co_filename)


def _modules_in(variables: Iterable[tuple[str, object]]) -> frozenset[str]:
    return frozenset(name for name, value in variables if type(value) is ModuleType)


def _changes_others(function: FunctionType) -> bool:
    """Whether a function may change an object that it has not made."""
    if (definition := _source_of(function)) is None:
        return any(map(may_change, with_inner(function.__code__)))
    return any(changed_by(definition, _modules_in(variables_of(function))))


def _changes_module(function: FunctionType) -> bool:
    """Whether a function has a line such as `pd.options.display.precision = 2`."""
    definition, modules = _source_of(function), _modules_in(variables_of(function))
    changed = () if definition is None else changed_by(definition, modules)
    return any(getattr(root_of(each), "id", "") in modules for each in changed)


def _passed_in(nodes: Collection[ast.AST]) -> set[str]:
    """Return the names that are used in another way than by a call, as `tag` is in `df.tags.apply(tag)`."""
    called = {node.func for node in nodes if isinstance(node, ast.Call)}
    return {name_of(node) for node in nodes if isinstance(node, ast.Name | ast.Attribute) and node not in called}


def _computes_attribute(node: ast.AST) -> bool:
    match node:
        case ast.Call(ast.Name("getattr"), [_, name, *_]):
            return not isinstance(name, ast.Constant)
    return False
