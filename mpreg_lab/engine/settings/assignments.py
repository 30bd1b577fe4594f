"""`--set NAME=VALUE`: variables of modules whose values come from the command line.

The values are replaced while a module is executed, in the program and in each node process. Replacing them afterwards
would be too late for `SOURCE = f"{DAY}.csv"`, for defaults of functions, and for code that empties an output folder.
A name that a module imports is also set in the module that it comes from, whose functions use it too.
"""

from __future__ import annotations

import ast
import importlib.util
import symtable
import sys
from collections import UserDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date, time
from functools import partial
from importlib.machinery import ModuleSpec
from pathlib import PurePath
from types import CodeType, ModuleType
from typing import Any

from mpreg_lab.system.installed import is_installed

_LITERALS = (bool, int, float, list, tuple, dict, set)
_NO_LITERAL = (ValueError, TypeError, SyntaxError, MemoryError, RecursionError)


class AssignmentError(Exception):
    """A variable cannot be set."""


class Assignments:
    """The variables that are set in this process. While there are any, it is a finder in `sys.meta_path`.

    Attributes:
        texts: The texts of the values, by module and variable.
        notes: Messages about the variables that are set in a module, but not where it imports them from.
    """

    def __init__(self) -> None:
        self.texts: dict[str, dict[str, str]] = {}
        self.notes: list[str] = []
        self._values: list[tuple[str, object]] = []
        """The texts that have replaced a value, with the result."""
        self._unfound: dict[str, list[Callable[[], None]]] = {}
        """What is to be set in modules that can only be found after their importer has extended the import path."""

    def use(self, texts: Mapping[str, Mapping[str, str]]) -> None:
        """Set these variables, and no others, in the modules that are imported from now on."""
        self.texts = {module: dict(own) for module, own in texts.items()}
        others = [finder for finder in sys.meta_path if finder is not self]
        if texts:
            sys.meta_path = [self, *others]  # A new list, because other threads can be iterating.
        else:
            sys.meta_path = others
            self._values.clear()
            self._unfound.clear()
            self.notes.clear()

    def prepare(self, name: str) -> None:
        """Set the variables that a module imports where they come from. Its package may import those modules first."""
        spec = self._find(name)
        if spec is not None and (source := _source_of(spec)) is not None:
            self._pass_on(spec, source)

    def text_for(self, package: str) -> str:
        """Describe what is set in the modules of a package. Empty: nothing."""
        found = [(name, sorted(own.items())) for name, own in self.texts.items() if _package_of(name) == package]
        return f" with {sorted(found)}" if found else ""

    def execute(self, module: ModuleType, code: CodeType, source: str | None) -> None:
        """Run the code of a module with the values that are set.

        Raises:
            AssignmentError: If a text does not fit its variable, or some code would use the default.
        """
        variables = vars(module)
        texts = self.texts.get(module.__name__)
        if not texts:
            exec(code, variables)  # noqa: S102  # the user's own file
            return
        assigned = set(texts)
        if source is not None and module.__spec__ is not None:
            self._pass_on(module.__spec__, source)
            assigned = _assigned_in(source)
            _refuse_global(source, texts)
        local = _Variables(variables, texts, assigned, self._values)
        exec(code, variables, local)  # noqa: S102  # the user's own file
        local.check()
        self.notes += [
            f"--set {name} holds for the module {module.__name__!r}, but not for the module that it imports {name} "
            "from. The functions there keep their own value"
            for name in sorted(local.only_here)
        ]

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        """Let the other finders find a module, and execute it with the values that are set."""
        for set_now in self._unfound.pop(name, ()):
            set_now()
        spec = self._ask_others(name, path) if name in self.texts else None
        if spec is not None and hasattr(spec.loader, "get_code"):
            spec.loader = _Loader(spec, self)  # type: ignore[assignment]
        return spec

    def _ask_others(self, name: str, path: Sequence[str] | None) -> ModuleSpec | None:
        finders = sys.meta_path
        if self not in finders:
            return None
        for finder in finders[finders.index(self) + 1 :]:
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path)) is not None:
                return spec
        return None

    def _find(self, name: str) -> ModuleSpec | None:
        """Find a module without executing its packages."""
        parent = name.rpartition(".")[0]
        if not parent:
            return self._ask_others(name, None)
        package = self._find(parent)
        if package is None or package.submodule_search_locations is None:
            return None
        with suppress(KeyError):  # A nested namespace package looks for its parent among the imported modules.
            return self._ask_others(name, list(package.submodule_search_locations))
        return None

    def _pass_on(self, spec: ModuleSpec, source: str) -> None:
        """Set the variables that a module imports in the modules that they come from."""
        texts = self.texts[spec.name]
        assigned = _assigned_in(source)
        for statement in _imports_in(ast.parse(source)):
            try:
                origin = importlib.util.resolve_name("." * statement.level + (statement.module or ""), spec.parent)
            except ImportError:  # The statement raises it, if it is executed.
                continue
            for alias in statement.names:
                bound = alias.asname or alias.name
                if bound == "*":
                    wanted = {name: text for name, text in texts.items() if name not in assigned}
                    self._set_in(origin, wanted, spec, by_star=True)
                elif bound in texts:
                    self._set_in(origin, {alias.name: texts[bound]}, spec, by_star=False)

    def _set_in(self, name: str, texts: dict[str, str], importer: ModuleSpec, *, by_star: bool) -> None:
        # It is too late for a module that has been executed. `_Variables` notes what comes from it.
        if not texts or name in sys.modules:
            return
        if (spec := self._find(name)) is None:
            self._unfound.setdefault(name, []).append(partial(self._set_in, name, texts, importer, by_star=by_star))
            return
        if is_installed(spec) and _package_of(name) != _package_of(importer.name):
            return
        if (source := _source_of(spec)) is None:
            return
        if by_star:
            texts = {variable: text for variable, text in texts.items() if _may_export(source, variable)}
        known = self.texts.get(name, {})
        if texts.keys() - known.keys():
            self.texts = self.texts | {name: texts | known}
            self._pass_on(spec, source)


class _Loader:
    """Stands for the loader of a module until that is executed."""

    def __init__(self, spec: ModuleSpec, assignments: Assignments) -> None:
        self._spec = spec
        self._assignments = assignments
        self._loader: Any = spec.loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        module.__loader__ = self._spec.loader = self._loader
        code = self._loader.get_code(self._spec.name)
        if code is None:
            raise AssignmentError(f"--set needs a module that is written in Python, and {self._spec.name!r} is not")
        self._assignments.execute(module, code, _source_of(self._spec))


class _Variables(UserDict[str, Any]):
    """The local variables for the code of a module. It writes to the global ones, and replaces the values that are set.

    Args:
        assigned: The variables that the module does not only import.
        values: See `Assignments._values`.

    Attributes:
        only_here: The variables that come from a module in which they cannot be set, such as a library.
    """

    def __init__(
        self, variables: dict[str, Any], texts: Mapping[str, str], assigned: set[str], values: list[tuple[str, object]]
    ) -> None:
        self.data = variables
        self._texts = texts
        self._assigned = assigned
        self._values = values
        self._replaced: dict[str, object] = {}
        self.only_here: set[str] = set()

    def __setitem__(self, name: str, value: Any) -> None:
        if name in self._texts:
            value = self._replaced[name] = self._replacement(name, value)
        self.data[name] = value

    def check(self) -> None:
        """Raise an AssignmentError if a variable that is set has got a value that has bypassed this class."""
        for name in self._texts.keys() & self.data.keys():
            if name not in self._replaced or self._replaced[name] is not self.data[name]:
                raise _declared_global(name)

    def _replacement(self, name: str, value: object) -> object:
        text = self._texts[name]
        may_be_imported = name not in self._assigned or name not in self._replaced
        if may_be_imported and any(text == earlier and value is result for earlier, result in self._values):
            return value  # It comes from a module in which it is set, and both must have the same object.
        result = value_of(name, text, value)
        if name not in self._assigned:
            self.only_here.add(name)
        self._values.append((text, result))
        return result


assignments = Assignments()


def value_of(name: str, text: str, default: object = None) -> object:
    """Convert a text to the type of the variable's default. Without one, it is a Python literal, or else a string.

    Raises:
        AssignmentError: If the text is no value of that type.
    """
    kind: Any = type(default)
    if kind is str or isinstance(default, PurePath):
        return kind(text)
    if isinstance(default, date | time):
        with suppress(ValueError):
            return kind.fromisoformat(text)
        example = default.isoformat()
    elif default is None or kind in _LITERALS:
        with suppress(*_NO_LITERAL):
            value = ast.literal_eval(text)
            if default is None or type(value) is kind or {kind, type(value)} == {int, float}:
                return value
            if {kind, type(value)} == {list, tuple}:
                return kind(value)
        if default is None:
            return text
        example = repr(default)
    else:
        raise AssignmentError(
            f"--set {name}: cannot set a variable of type {kind.__name__}. Compute it from a string, and set that"
        )
    raise AssignmentError(
        f"--set {name}: expected a value of type {kind.__name__}, such as {example:.60}, not {text!r:.60}"
    )


# --- what the source of a module says ---


def _package_of(module: str) -> str:
    return module.partition(".")[0]


def _source_of(spec: ModuleSpec) -> str | None:
    """Return the text of a module. None: it has none, or an error, which its import reports."""
    loader: Any = spec.loader
    with suppress(AttributeError, ImportError, SyntaxError, ValueError):
        source: str | None = loader.get_source(spec.name)
        symtable.symtable(source or "", "<module>", "exec")
        return source
    return None


def _assigned_in(source: str) -> set[str]:
    table = symtable.symtable(source, "<module>", "exec")
    return {symbol.get_name() for symbol in table.get_symbols() if symbol.is_assigned()}


def _refuse_global(source: str, texts: Mapping[str, str]) -> None:
    """Raise an AssignmentError for a variable whose assignments would bypass `_Variables`, before any of them runs."""
    for symbol in symtable.symtable(source, "<module>", "exec").get_symbols():
        is_bound = symbol.is_assigned() or symbol.is_imported()
        if symbol.get_name() in texts and is_bound and symbol.is_declared_global():
            raise _declared_global(symbol.get_name())


def _declared_global(name: str) -> AssignmentError:
    return AssignmentError(f"--set {name}: a function of the module declares it as global. Set another variable")


def _imports_in(node: ast.AST) -> Iterator[ast.ImportFrom]:
    """Yield the `from` statements that bind global variables."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.ImportFrom):
            yield child
        elif not isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef | ast.expr):
            yield from _imports_in(child)


def _may_export(source: str, name: str) -> bool:
    """Whether `import *` takes a variable from a module that has it. False if only running the module would tell."""
    tree = ast.parse(source)
    if not any(isinstance(node, ast.Name) and node.id == "__all__" for node in ast.walk(tree)):
        return not name.startswith("_")
    for statement in tree.body:
        match statement:
            case ast.Assign([ast.Name("__all__")], value) | ast.AnnAssign(ast.Name("__all__"), _, ast.expr() as value):
                with suppress(*_NO_LITERAL):
                    return name in ast.literal_eval(value)
    return False
