"""The syntax tree of a function, if its text still gives the code that runs. A file can change after its import."""

from __future__ import annotations
import __future__

import ast
import copy
import linecache
import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from types import CodeType
from typing import Any

from mpreg_lab.values.inspection.bytecode import with_inner
from mpreg_lab.values.inspection.moved_code import first_line, line_in_file

_Scope = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef


@dataclass(frozen=True)
class Source:
    """The text of a function. Its nodes must not be changed.

    Attributes:
        around: The classes and functions that it is defined in, the outermost first.
        imports: Those of its module. Python compiles a call of an imported name in another way.
    """

    code: CodeType
    definition: ast.FunctionDef
    around: tuple[_Scope, ...]
    imports: tuple[ast.stmt, ...]

    def mangled(self, name: str) -> str:
        """Return what Python makes of a name such as `__cache` in this function."""
        classes = [scope.name.lstrip("_") for scope in self.around if isinstance(scope, ast.ClassDef)]
        if classes and classes[-1] and name.startswith("__") and not name.endswith("__"):
            return f"_{classes[-1]}{name}"
        return name

    def compiled(self, body: list[ast.stmt]) -> CodeType:
        """Return the code that the function has with this body. Raises SyntaxError if it is nested too deeply."""
        node: Any = copy.copy(self.definition)
        node.body = body
        free = [ast.Name(name, ast.Store()) for name in self.code.co_freevars if name != "__class__"]
        for scope in reversed(self.around):
            inner = node
            node = copy.copy(scope)
            node.body = [inner]
            if free and not isinstance(scope, ast.ClassDef):
                node.body.append(ast.Assign([*free], ast.Constant(None)))
        module = ast.fix_missing_locations(ast.Module([*self.imports, node], []))
        flags = self.code.co_flags & __future__.annotations.compiler_flag
        with warnings.catch_warnings(action="ignore"):  # The user has seen them when the function was defined.
            whole = compile(module, self.code.co_filename, "exec", flags, dont_inherit=True)
        place = _place_of(self.definition)
        return next(code for code in with_inner(whole) if (code.co_name, code.co_firstlineno) == place)


def source_of(code: CodeType) -> Source | None:
    """Return the text of a `def`. None: it is missing, or has been edited."""
    linecache.checkcache(code.co_filename)
    return _source_in("".join(linecache.getlines(code.co_filename)), code, code.co_filename)


@lru_cache(256)
def _source_in(text: str, code: CodeType, _file: str) -> Source | None:
    """Equal code can come from different files."""
    try:
        statements = _statements_of(text)
        imports = tuple(node for node, around in statements if not around and not isinstance(node, _Scope))
        functions = {_place_of(node): (node, around) for node, around in statements if type(node) is ast.FunctionDef}
        if (found := functions.get((code.co_name, code.co_firstlineno))) is not None:
            # IPython compiles each statement of a cell on its own, without the imports.
            for known in ((), imports):
                source = Source(code, *found, known)
                if source.compiled(source.definition.body) == code:
                    return source
        if (found := functions.get((code.co_name, line_in_file(code) or 0))) is not None:
            return Source(code, *found, imports)
    except SyntaxError, ValueError:
        pass
    return None


def _place_of(definition: ast.FunctionDef) -> tuple[str, int]:
    return definition.name, first_line(definition)


@lru_cache(16)
def _statements_of(text: str) -> list[tuple[ast.stmt, tuple[_Scope, ...]]]:
    with warnings.catch_warnings(action="ignore"):
        return list(_definitions_and_imports(ast.parse(text), ()))


def _definitions_and_imports(
    node: ast.AST, around: tuple[_Scope, ...]
) -> Iterator[tuple[ast.stmt, tuple[_Scope, ...]]]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, _Scope | ast.Import | ast.ImportFrom):
            yield child, around
        if isinstance(child, _Scope):
            yield from _definitions_and_imports(child, (*around, child))
        elif not isinstance(child, ast.expr):
            yield from _definitions_and_imports(child, around)
