"""Finds the `def` of some code whose line numbers are not those of its file.

`%autoreload` compiles an edited function from a text of its own, and leaves the other functions with their old numbers.
A `def` only counts if it compiles to the same instructions, so an edit that was not loaded is never mistaken for it.
"""

from __future__ import annotations

import ast
import linecache
import textwrap
import warnings
from collections.abc import Iterator
from functools import lru_cache
from types import CodeType

from .bytecode import with_inner

_Function = ast.FunctionDef | ast.AsyncFunctionDef


def line_in_file(code: CodeType) -> int | None:
    """Return the first line of the `def` that gives this code. None: its file has none."""
    text = "".join(linecache.getlines(code.co_filename))
    if f"def {code.co_name}" not in text:
        return None
    shape = _shape(code)
    return next((line for other, line in _versions(text, code.co_name) if _shape(other) == shape), None)


def first_line(definition: _Function) -> int:
    """Return the line that the code of a function has as its first."""
    return min([definition.lineno, *(node.lineno for node in definition.decorator_list)])


@lru_cache(64)
def _versions(text: str, name: str) -> list[tuple[CodeType, int]]:
    """Return the code of each function with this name, as an import and as a reload compile it, with its line."""
    try:
        with warnings.catch_warnings(action="ignore"):  # The user has seen them at the import.
            module = ast.parse(text)
            found = [(code, code.co_firstlineno) for code in _compiled(module, name)]
            for definition, owner in _outermost(module, ""):
                if any(isinstance(node, _Function) and node.name == name for node in ast.walk(definition)):
                    found += _reloaded(definition, owner, name)
    except SyntaxError, ValueError, RecursionError:
        return []
    return found


def _reloaded(definition: _Function, owner: str, name: str) -> list[tuple[CodeType, int]]:
    """The layout of a text changes its instructions, and its indentation changes a docstring."""
    text = textwrap.dedent(ast.unparse(definition))
    if owner:
        text = f"class {owner}:\n{textwrap.indent(text, '    ')}"
    module = ast.parse(text)
    copies = [node for node in ast.walk(module) if isinstance(node, _Function)]
    originals = [node for node in ast.walk(definition) if isinstance(node, _Function)]
    lines = dict(zip(map(first_line, copies), map(first_line, originals), strict=True))
    return [(code, lines[code.co_firstlineno]) for code in _compiled(module, name) if code.co_firstlineno in lines]


def _outermost(node: ast.AST, owner: str) -> Iterator[tuple[_Function, str]]:
    """Yield the functions that are in no other function, each with the name of its class."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, _Function):
            yield child, owner
        elif not isinstance(child, ast.expr):
            yield from _outermost(child, child.name if isinstance(child, ast.ClassDef) else owner)


def _compiled(module: ast.Module, name: str) -> list[CodeType]:
    whole = compile(module, "<file>", "exec", dont_inherit=True)
    return [code for code in with_inner(whole) if code.co_name == name]


def _shape(code: CodeType) -> CodeType:
    """Return the code without its place in a file."""
    constants = tuple(_shape(each) if isinstance(each, CodeType) else each for each in code.co_consts)
    return code.replace(co_consts=constants, co_firstlineno=1, co_linetable=b"", co_qualname=code.co_name)
