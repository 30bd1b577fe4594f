"""Finds the loops of a cell, and lets each ask at its start where its iterations should run.

The body of a loop stays in the cell. A `for` becomes:

    if clock() < site.brief_until:
        for x in xs: ...                        # as it was written
    else:
        with site:
            for x in site.items(xs): ...        # gets only the items that run in the notebook

The first branch keeps a brief inner loop as fast as it is in Python.
"""

from __future__ import annotations

import ast
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal, cast

from mpreg_lab.cells.reading.scopes import Definition
from mpreg_lab.cells.reading.trees import copied_tree
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.support.parsing import parse_module
from mpreg_lab.values.inspection.texts import names_in

from .division import obstacle_in
from .liveness import bound_by, jumps_in

SITES, CLOCK = "__mpreg_sites__", "__mpreg_clock__"
"""The built-in names that a rewritten cell uses."""
ADD = "collected values"
"""The list to which the loop of a comprehension appends its values."""
METHODS = ("apply", "map", "applymap", "progress_apply", "progress_map", "progress_applymap")
_USE_ALL_ITEMS = ("sum", "list", "tuple", "set", "dict", "sorted", "min", "max", "Counter")
_METHODS_THAT_USE_ALL = ("join", "concat", "DataFrame", "Series")
_PASS_ITEMS_ON = ("enumerate", "zip")
_Comprehension = ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp


@dataclass(frozen=True)
class WrittenLoop:
    """A loop of a cell.

    Attributes:
        node: A comprehension is given as the statements that it stands for. For a method, this is its call.
        obstacle: What keeps it in order in any case.
    """

    kind: Literal["for", "while", "comprehension", "method"]
    node: Any
    obstacle: Reason | None = None

    @property
    def title(self) -> str:
        """Its first line, in short."""
        if self.kind == "method":
            return f"line {self.node.lineno}: {self.node.func.attr}"
        return f"line {self.node.lineno}: " + ("while" if self.kind == "while" else f"for {_text(self.node.target)}")


def _text(target: ast.expr) -> str:
    return ast.unparse(target).removeprefix("(").removesuffix(")")


def rewrite(cell: ast.Module, register: Callable[[WrittenLoop], int]) -> ast.Module:
    """Return a cell with rewritten loops, except those inside functions and classes.

    Args:
        register: Receives each loop, and returns its number in SITES.
    """
    rewritten: ast.Module = _Rewriter(register).visit(cell)
    return ast.fix_missing_locations(rewritten)


def levels_of(loop: ast.For) -> list[ast.For]:
    """Return a loop, and the loops inside it that are its whole body."""
    levels = [loop]
    while len(body := levels[-1].body) == 1 and isinstance(body[0], ast.For):
        if body[0].orelse or any(isinstance(jump, ast.Break) for jump in jumps_in(body[0].body)):
            break
        levels.append(body[0])
    return levels


def has_plain_targets(loop: ast.For) -> bool:
    """Whether a `for` assigns only variables, and no parts of objects."""
    return not any(isinstance(node, ast.Attribute | ast.Subscript) for node in ast.walk(loop.target))


class _Rewriter(ast.NodeTransformer):
    def __init__(self, register: Callable[[WrittenLoop], int]) -> None:
        self._register = register

    def visit(self, node: ast.AST) -> Any:
        if isinstance(node, Definition | ast.ClassDef | ast.GeneratorExp | ast.AsyncFor | ast.JoinedStr):
            return node
        if isinstance(node, ast.AnnAssign):  # The text of an annotation can become its value.
            node.value = node.value and self.visit(node.value)
            return node
        if isinstance(node, ast.ListComp | ast.SetComp | ast.DictComp):
            return self._comprehension(node)
        return super().visit(node)

    def visit_For(self, node: ast.For) -> ast.AST:
        original = copied_tree(node)
        obstacle = obstacle_in(node.body)
        if not has_plain_targets(node):
            obstacle = Reason(node.lineno, f"assigns each item to {ast.unparse(node.target)}", Cause.TARGET)
        number = self._register(WrittenLoop("for", original, obstacle))
        self.generic_visit(node)
        if obstacle is None:
            node.iter = _at(node.iter, _call(number, "items", self._sources(number, node.iter)))
        return _with_site(number, original, node)

    def visit_While(self, node: ast.While) -> ast.AST:
        original = copied_tree(node)
        obstacle = Reason(node.lineno, "is a while loop, whose end depends on its iterations", Cause.WHILE)
        number = self._register(WrittenLoop("while", original, obstacle))
        self.generic_visit(node)
        return _with_site(number, original, node)

    def visit_Call(self, node: ast.Call) -> ast.AST:
        name = getattr(node.func, "attr", None) or getattr(node.func, "id", "")
        original = copied_tree(node) if name in METHODS else node
        self.generic_visit(node)
        uses_all = name in (_USE_ALL_ITEMS if isinstance(node.func, ast.Name) else _METHODS_THAT_USE_ALL)
        if uses_all and node.args and isinstance(items := node.args[0], ast.GeneratorExp):
            node.args[0] = self._comprehension(items)
        if name in METHODS and isinstance(node.func, ast.Attribute) and node.args:
            number = self._register(WrittenLoop("method", original))
            node.func = _at(node.func, _call(number, "method", node.func))
        return node

    def _comprehension(self, node: _Comprehension) -> ast.expr:
        loop = _as_loop(node)
        if loop is None:
            return node
        original = copied_tree(node)
        number = self._register(WrittenLoop("comprehension", loop, obstacle_in(loop.body)))
        source = self._sources(number, self.visit(node.generators[0].iter))
        node.generators[0].iter = _at(node, ast.Name("<items>", ast.Load()))
        parameters = ast.arguments([], [ast.arg("<items>")], None, [], [], None, [])
        method = "generate" if isinstance(node, ast.GeneratorExp) else "collect"
        call = _at(node, _call(number, method, source, _at(node, ast.Lambda(parameters, node))))
        rewritten: ast.expr = _at(node, ast.IfExp(_is_brief(number), original, call))
        return rewritten

    def _sources(self, number: int, items: ast.expr) -> ast.expr:
        """Show the site what its items come from, so that it finds their number and their progress bar."""
        match items:
            case ast.Call(ast.Name(name), arguments) if name in _PASS_ITEMS_ON and arguments:
                count = 1 if name == "enumerate" else len(arguments)
                if not any(isinstance(argument, ast.Starred) for argument in arguments):
                    arguments[:count] = [self._sources(number, argument) for argument in arguments[:count]]
                    return items
            case ast.Call(ast.Attribute(_, "iterrows" | "itertuples") as method):
                method.value = _at(items, _call(number, "table", method.value))
                return items
        source: ast.expr = _at(items, _call(number, "source", items))
        return source


def _as_loop(node: _Comprehension) -> ast.For | None:
    """Return the statements that a comprehension stands for. None: it has nothing to gain, or cannot be moved."""
    inner = [part for part in ast.walk(node) if part is not node]
    targets = {name for level in node.generators for name in bound_by(level.target)}
    first = set(ast.walk(node.generators[0].iter))
    if not any(isinstance(part, ast.Call | ast.MatMult) and part not in first for part in inner):
        return None
    for part in inner:
        if isinstance(part, ast.NamedExpr | ast.Await) or getattr(part, "is_async", False):
            return None
        # Libraries look for the names in a query among the local variables of their caller.
        if isinstance(part, ast.Constant) and isinstance(part.value, str) and targets & {*names_in(part.value)}:
            return None
    node = copied_tree(node)
    value = ast.Tuple([node.key, node.value], ast.Load()) if isinstance(node, ast.DictComp) else node.elt
    append = ast.Attribute(ast.Name(ADD, ast.Load()), "append", ast.Load())
    body: Any = _at(node, ast.Expr(ast.Call(append, [value], [])))
    for level in reversed(node.generators):
        for test in reversed(level.ifs):
            body = _at(node, ast.If(test, [body], []))
        body = _at(node, ast.For(level.target, level.iter, [body], []))
    loop: ast.For = ast.fix_missing_locations(body)
    return loop if has_plain_targets(loop) else None


def _with_site(number: int, original: ast.stmt, loop: ast.stmt) -> ast.stmt:
    header = ast.Pass(lineno=loop.lineno, col_offset=loop.col_offset, end_lineno=loop.lineno, end_col_offset=999)
    watched = _at(header, ast.With([ast.withitem(_site(number))], [loop]))
    choice: ast.stmt = _at(header, ast.If(_is_brief(number), [original], [watched]))
    return choice


def _is_brief(number: int) -> ast.expr:
    now = ast.Call(ast.Name(CLOCK, ast.Load()), [], [])
    return ast.Compare(now, [ast.Lt()], [ast.Attribute(_site(number), "brief_until_s", ast.Load())])


def _site(number: int) -> ast.expr:
    return ast.Subscript(ast.Name(SITES, ast.Load()), ast.Constant(number), ast.Load())


def _call(number: int, method: str, *arguments: ast.expr) -> ast.expr:
    return ast.Call(ast.Attribute(_site(number), method, ast.Load()), list(arguments), [])


def _at(place: ast.AST, node: Any) -> Any:
    return ast.copy_location(node, place)


def loop_of_method(call: ast.Call, targets: str, value: str) -> ast.For:
    """Return the loop that a method of pandas runs, from the text of its variables and of the value for each item."""
    loop: Any = parse_module(f"for {targets} in (): values.append({value})").body[0]
    loop.body[0].value.func.value.id = ADD
    for node in ast.walk(loop):
        ast.copy_location(node, call)
    return cast("ast.For", loop)
