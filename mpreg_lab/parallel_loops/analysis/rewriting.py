"""Finds the loops of a cell, and lets each ask at its start where its iterations should run.

The body of a loop stays in the cell. A `for` becomes:

    if clock() < site.brief_until:
        for x in xs: ...                        # as it was written
    else:
        with site:
            site.begin(xs)
            while site.advance():               # runs the iterations that the cell does not
                if site.is_slow:
                    for x in site.stretch: ...  # with `callee(f)(x)` for each `f(x)`
                    else: continue
                else:
                    for x in site.stretch: ...  # with its calls as they were written
                    else: continue
                break

The first branch keeps a brief inner loop as fast as it is in Python, and the last does so for brief iterations.
`callee` returns a copy of a function that is rewritten in the same way. After `advance`, such a copy assigns its local
variables the values that the other iterations have left.
"""

from __future__ import annotations

import ast
import builtins
import copy
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property, partial
from types import CodeType
from typing import Any, Literal, cast

from mpreg_lab.cells.reading.scopes import Definition, free_names
from mpreg_lab.cells.reading.trees import Comprehension, copied_tree
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.values.inspection.texts import names_in

from .declarations import with_globals_first
from .division import obstacle_in
from .liveness import bound_by, jumps_in, named_first, statements_in
from .sweep_levels import sweep_levels, with_watched_levels

SITES, CLOCK = "__mpreg_sites__", "__mpreg_clock__"
"""The built-in names that a rewritten cell uses."""
ADD = "collected values"
"""The list to which the loop of a comprehension appends its values."""
NAMED = "named values"
"""The dict in which it stores what `:=` has assigned."""
RETURNED = "mpreg_place_of_return"
"""The variable with which the parts of a loop in a function say which `return` they have reached."""
_ITEM = "item"
_DEEPEST = 4
"""Loops inside so many others stay as they are. Each level doubles the code."""
_MOST_BLOCKS = 20
"""How many nested blocks Python compiles. A rewritten loop has two more than its original."""
METHODS = ("apply", "map", "applymap", "progress_apply", "progress_map", "progress_applymap")
_USE_ALL_ITEMS = ("sum", "list", "tuple", "set", "dict", "sorted", "min", "max", "Counter")
_METHODS_THAT_USE_ALL = ("join", "concat", "DataFrame", "Series")
_READ_AT_ONCE = (*_USE_ALL_ITEMS, *_METHODS_THAT_USE_ALL, "any", "all", "next", "mean", "fromiter")
_RUN_TEXTS = ("query", "eval", "sql", "execute")
_PASS_ITEMS_ON = ("enumerate", "zip")
_BRANCHES = ast.If | ast.Match | ast.Try | ast.With


@dataclass(frozen=True)
class WrittenLoop:
    """A loop of a cell.

    Attributes:
        node: A comprehension is given as the statements that it stands for. For a method, this is its call.
        obstacle: What keeps it in order in any case.
        function: The code of the function that has it. None: the cell has it.
        library_call: The function of a library whose tasks are its items.
        local_names: The variables of its function that the loop can see.
    """

    kind: Literal["for", "while", "comprehension", "method"]
    node: Any
    obstacle: Reason | None = None
    function: CodeType | None = None
    library_call: str = ""
    local_names: frozenset[str] = frozenset()

    @property
    def title(self) -> str:
        """Its first line, in short."""
        if self.library_call:
            return f"line {self.line}: {self.library_call}"
        if self.kind == "method":
            return f"line {self.line}: {self.node.func.attr}"
        return f"line {self.line}: " + ("while" if self.kind == "while" else f"for {_text(self.node.target)}")

    @property
    def line(self) -> LineNumber:
        """The number of that line."""
        line = LineNumber(self.node.lineno)
        line.library_call = self.library_call
        if self.function is not None:
            line.function = self.function.co_qualname.rpartition("<locals>.")[2]
        return line


class LineNumber(int):
    """The number of a line. As text, it also names the function, because the cell need not have that line."""

    function = ""
    library_call = ""

    def __str__(self) -> str:
        return f"{self:d} of {self.function}()" if self.function else f"{self:d}"


def function_in(call: ast.Call) -> ast.expr | None:
    """Return the function that a call of `apply` or `map` receives."""
    return next(iter([*call.args, *(each.value for each in call.keywords if each.arg == "func")]), None)


def place_of(node: ast.stmt) -> str:
    """Return what tells a statement from the others of its file."""
    return f"{node.lineno}:{node.col_offset}"


def assigned_by(loop: ast.For) -> list[str]:
    """Return the variables that the iterations of a loop may assign or delete."""
    return sorted({name for part in (loop.target, *loop.body) for name in bound_by(part)})


def _text(target: ast.expr) -> str:
    return ast.unparse(target).removeprefix("(").removesuffix(")")


def rewrite(
    cell: ast.Module,
    register: Callable[[WrittenLoop], int],
    callees: int | None = None,
    local_names: frozenset[str] | None = None,
) -> ast.Module:
    """Return a cell with rewritten loops, except those inside functions and classes.

    Args:
        register: Receives each loop, and returns its number in SITES.
        callees: The number of the `Callees` in SITES. None: calls stay as they are.
        local_names: The variables of the function whose body it is. None: it is a cell.
    """
    if local_names is None:
        cell.body = [with_globals_first(statement) for statement in cell.body]
    rewriter = _Rewriter(cell, register, callees, local_names)
    rewritten: ast.Module = rewriter.with_callees(rewriter.visit(cell))
    return ast.fix_missing_locations(rewritten)


def with_kept_calls(code: Any, callees: int) -> Any:
    """Return a copy of a node or a list in which all calls can use the cache, also those that ask for no callee.

    Code that can outlive its statement stays as it is, such as the functions that it defines.
    """
    if isinstance(code, list):
        return [with_kept_calls(part, callees) for part in code]
    is_ours = isinstance(code, ast.Lambda) and [each.arg for each in code.args.args] == ["<items>"]
    is_left = isinstance(code, Definition | ast.ClassDef | ast.GeneratorExp | ast.TypeAlias | ast.Name) and not is_ours
    return code if is_left or not isinstance(code, ast.AST) else _with_kept_calls_inside(code, callees)


def _with_kept_calls_inside(code: Any, callees: int) -> Any:
    node = copy.copy(code)
    for name, part in ast.iter_fields(code):
        setattr(node, name, part if name == "annotation" else with_kept_calls(part, callees))
    match node:
        case ast.Lambda(body=ast.GeneratorExp()):
            node.body = _with_kept_calls_inside(node.body, callees)
        case ast.Call(ast.Name(name) | ast.Attribute(attr=name), [ast.GeneratorExp(), *_]) if name in _READ_AT_ONCE:
            node.args[0] = _with_kept_calls_inside(node.args[0], callees)
    is_written = isinstance(node, ast.Call) and hasattr(node, "lineno") and hasattr(node.func, "lineno")
    if is_written and _may_be_of_user(node.func) and not _is_redirected(node.func):
        _redirect(node, callees, "kept")
        ast.fix_missing_locations(node.func)
    return node


def _is_redirected(function: ast.expr) -> bool:
    return isinstance(function, ast.Call) and not _may_be_of_user(function.func) and hasattr(function.func, "attr")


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
    def __init__(
        self,
        cell: ast.Module,
        register: Callable[[WrittenLoop], int],
        callees: int | None,
        local_names: frozenset[str] | None,
    ) -> None:
        self._cell = cell
        self._register = register
        self._callees = callees
        self._is_function = local_names is not None
        self._local_names = local_names or frozenset()
        self._depth = 0
        self._inner_levels: set[ast.For] = set()
        self._deepest = min(_DEEPEST, (_MOST_BLOCKS - _nested_blocks(cell)) // 2)

    def with_callees(self, code: Any) -> Any:
        """Return a copy of a node or a list in which the calls outside of loops ask for their callee."""
        if isinstance(code, list):
            return [self.with_callees(part) for part in code]
        is_left = isinstance(code, ast.AsyncFor | ast.While | Definition | ast.ClassDef | ast.Name)
        if self._callees is None or is_left or not isinstance(code, ast.AST):
            return code
        node = copy.copy(code)
        if isinstance(node, ast.For):
            node.iter = self.with_callees(node.iter)
        elif isinstance(node, Comprehension):
            first = copy.copy(node.generators[0])
            first.iter = self.with_callees(first.iter)
            node.generators = [first, *node.generators[1:]]
        else:
            for name, part in ast.iter_fields(code):
                setattr(node, name, part if name == "annotation" else self.with_callees(part))
        if isinstance(node, ast.Call) and _may_be_of_user(node.func):
            _redirect(node, self._callees, "callee")
        return node

    def visit(self, node: ast.AST) -> Any:
        if isinstance(node, Definition | ast.ClassDef | ast.GeneratorExp | ast.AsyncFor | ast.JoinedStr):
            return node
        if isinstance(node, ast.AnnAssign):  # The text of an annotation can become its value.
            node.value = node.value and self.visit(node.value)
            return node
        if isinstance(node, ast.ListComp | ast.SetComp | ast.DictComp):
            return self._comprehension(node)
        is_loop = isinstance(node, ast.For | ast.While)
        if is_loop and (self._depth >= self._deepest or (self._is_function and not _may_be_slow(node))):
            return node
        self._depth += is_loop
        rewritten = super().visit(node)
        self._depth -= is_loop
        return rewritten

    def visit_For(self, node: ast.For) -> ast.AST:
        original = copied_tree(node)
        obstacle = obstacle_in(node.body)
        if not has_plain_targets(node):
            obstacle = Reason(node.lineno, f"assigns each item to {ast.unparse(node.target)}", Cause.TARGET)
        number = self._register(WrittenLoop("for", original, obstacle, local_names=self._local_names))
        self._inner_levels.update(() if self._is_function else sweep_levels(node)[1:])
        resting: ast.stmt = original
        if node in self._inner_levels:
            (resting,) = with_watched_levels([original], sweep_levels(original), partial(_field, number, "watch"))
        self.generic_visit(node)
        items = self._sources(number, node.iter) if obstacle is None else node.iter

        def stretch(body: list[ast.stmt]) -> ast.stmt:
            return ast.copy_location(ast.For(node.target, _field(number, "stretch"), body, [ast.Continue()]), node)

        brief = self._brief_body(original, node)
        slow = noting_assignments(self.with_callees(node.body), partial(_field, number, "note_assigned"))
        choice = ast.If(_field(number, "is_slow"), [stretch(slow)], [stretch(brief)])
        first = _taking_over(number, original) if self._is_function else []
        end = ast.If(_field(number, "has_ended"), [ast.Break()], [])
        loop = ast.While(_call(number, "advance"), [*first, end, choice, ast.Break()], self.with_callees(node.orelse))
        return _with_site(number, resting, [ast.Expr(_call(number, "begin", items)), loop])

    def _brief_body(self, original: ast.For, rewritten: ast.For) -> list[ast.stmt]:
        """Return the body for brief iterations. An inner loop that each of them runs must be brief too."""
        if self._is_function:
            return original.body
        if any(isinstance(jump, ast.Continue) for jump in jumps_in(original.body)):
            return rewritten.body
        pairs = zip(original.body, rewritten.body, strict=True)
        return [watched if isinstance(plain, _BRANCHES) else plain for plain, watched in pairs]

    def visit_While(self, node: ast.While) -> ast.AST:
        original = copied_tree(node)
        obstacle = Reason(node.lineno, "is a while loop, whose end depends on its iterations", Cause.WHILE)
        number = self._register(WrittenLoop("while", original, obstacle))
        self.generic_visit(node)
        test = ast.BoolOp(ast.And(), [_call(number, "stays_slow"), self.with_callees(node.test)])
        rest = ast.If(_field(number, "is_slow"), node.orelse or [ast.Pass()], [original if self._is_function else node])
        return _with_site(number, original, [ast.While(test, self.with_callees(node.body), [rest])])

    def visit_Call(self, node: ast.Call) -> ast.AST:
        name = getattr(node.func, "attr", None) or getattr(node.func, "id", "")
        original = copied_tree(node) if name in METHODS else node
        uses_all = name in (_USE_ALL_ITEMS if isinstance(node.func, ast.Name) else _METHODS_THAT_USE_ALL)
        if name == "extend" and isinstance(owner := getattr(node.func, "value", None), ast.Name):
            # A generator that reads the list sees it grow.
            uses_all = sum(getattr(part, "id", "") == owner.id for part in ast.walk(node)) == 1
        if uses_all and node.args and (choice := self._around_map(node)) is not None:
            return choice
        self.generic_visit(node)
        if uses_all and node.args and isinstance(items := node.args[0], ast.GeneratorExp):
            node.args[0] = choice = self._comprehension(items)
            if isinstance(choice, ast.IfExp) and isinstance(node.func, ast.Name):
                return _with_consumer(node, choice)
        if name in METHODS and isinstance(node.func, ast.Attribute) and function_in(node) is not None:
            number = self._register(WrittenLoop("method", original))
            _redirect(node, number, "method")
        return node

    def _around_map(self, call: ast.Call) -> ast.expr | None:
        """Turn `list(map(f, xs))` into `list(f(item) for item in xs)`, for the case that the two are equal."""
        if self._callees is None or self._is_function or self._depth:  # The check is too slow for an inner loop.
            return None
        match call.args[0]:
            case ast.Call(ast.Name("map") as mapper, [function, items], []) as mapped if _is_loop_of(function, items):
                test = _call(self._callees, "is_plain_map", copied_tree(mapper), copied_tree(function))
                original = copied_tree(call)
                value = _at(mapped, ast.Call(function, [ast.Name(_ITEM, ast.Load())], []))
                level = ast.comprehension(ast.Name(_ITEM, ast.Store()), items, [], 0)
                call.args[0] = ast.fix_missing_locations(_at(mapped, ast.GeneratorExp(value, [level])))
                choice: ast.expr = _at(call, ast.IfExp(test, self.visit(call), original))
                return choice
        return None

    def _comprehension(self, node: Comprehension) -> ast.expr:
        loop = _as_loop(node)
        if loop is None:
            node.generators[0].iter = self.visit(node.generators[0].iter)
            return node
        original = copied_tree(node)
        # A comprehension runs in the frame of its function, where a query finds any variable.
        is_inlined = not isinstance(node, ast.GeneratorExp)
        in_texts = self._locals_in_texts if is_inlined else frozenset()
        hidden = self._locals_in_texts - in_texts - bound_by(node) - {name.id for name in free_names(node)}
        if hidden:  # The settings that the function makes in a library are found through its name.
            hidden = hidden.difference(*(bound_by(part) for part in ast.walk(self._cell) if type(part) is ast.alias))
        visible = self._local_names - hidden
        number = self._register(WrittenLoop("comprehension", loop, obstacle_in(loop.body), local_names=visible))
        source = self._sources(number, self.visit(node.generators[0].iter))
        node.generators[0].iter = _at(node, ast.Name("<items>", ast.Load()))
        parameters = ast.arguments([], [ast.arg("<items>")], None, [], [], None, [])
        method = "generate" if isinstance(node, ast.GeneratorExp) else "collect"
        versions: list[ast.expr] = [ast.Lambda(parameters, _seeing(in_texts, node))]
        if bound_by(node):  # A lambda would keep these variables to itself, and a generator expression does not.
            level = ast.comprehension(ast.Name("<items>", ast.Store()), _call(number, "feed"), [], 0)
            versions = [_call(number, "fed", ast.GeneratorExp(_seeing(in_texts, node), [level]))]
        elif len(node.generators) == 1:
            parts = {name: self.with_callees(part) for name, part in ast.iter_fields(node)}
            versions.append(ast.Lambda(parameters, _seeing(in_texts, _at(node, type(node)(**parts)))))
        call = _at(node, _call(number, method, source, *versions))
        # Python gives a call the line in which the name of its method ends.
        _at(ast.Pass(lineno=node.lineno, end_lineno=node.lineno, col_offset=0, end_col_offset=0), call.func)
        rewritten: ast.expr = _at(node, ast.IfExp(_is_brief(number), original, call))
        return rewritten

    @cached_property
    def _locals_in_texts(self) -> frozenset[str]:
        if not self._local_names or any(getattr(node, "attr", "") in _RUN_TEXTS for node in ast.walk(self._cell)):
            return self._local_names  # The text can come from anywhere.
        return self._local_names & _names_in_texts(self._cell)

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


def _is_loop_of(function: ast.expr, items: ast.expr) -> bool:
    """Whether `map` may have work, and evaluating its function for each item changes nothing."""
    if isinstance(items, ast.Starred) or bound_by(items) or any(name.id == _ITEM for name in free_names(function)):
        return False
    match function:
        case ast.Lambda(ast.arguments(defaults=[], kw_defaults=[])):
            return _may_be_slow(ast.Module([ast.Expr(function.body)], []))
        case ast.Name() | ast.Attribute(ast.Name()):
            return _may_be_of_user(function)
    return False


def _nested_blocks(node: ast.AST) -> int:
    """Return how deeply the blocks that Python counts are nested in some code. A definition has its own count."""
    if isinstance(node, ast.expr | Definition | ast.ClassDef):
        return 0
    inner = max(map(_nested_blocks, ast.iter_child_nodes(node)), default=0)
    if isinstance(node, ast.With | ast.AsyncWith):
        return inner + len(node.items)
    if isinstance(node, ast.Try | ast.TryStar):
        return inner + bool(node.handlers) + bool(node.finalbody)
    return inner + isinstance(node, ast.For | ast.AsyncFor | ast.While | ast.ExceptHandler)


def _with_consumer(call: ast.Call, items: ast.IfExp) -> ast.expr:
    """Turn `sum(a if brief else site.generate(b))` into `sum(a) if brief else site.consume(sum, (b))`."""
    others = call.args[1:]
    generating: Any = items.orelse
    generating.func.attr = "consume"
    generating.args = [call.func, ast.Tuple(generating.args, ast.Load()), *others]
    generating.keywords = call.keywords
    call.args = [items.body, *others]
    choice: ast.expr = _at(call, ast.IfExp(items.test, call, _at(call, generating)))
    return choice


def _as_loop(node: Comprehension) -> ast.For | None:
    """Return the statements that a comprehension stands for. None: it has nothing to gain, or cannot be moved."""
    inner = [part for part in ast.walk(node) if part is not node]
    targets = {name for level in node.generators for name in bound_by(level.target)}
    first = set(ast.walk(node.generators[0].iter))
    if not any(isinstance(part, ast.Call | ast.MatMult) and part not in first for part in inner):
        return None
    for part in inner:
        if isinstance(part, ast.Await) or getattr(part, "is_async", False) or getattr(part, "id", "") == "super":
            return None
    if targets & _names_in_texts(node):
        return None
    node = copied_tree(node)
    value = ast.Tuple([node.key, node.value], ast.Load()) if isinstance(node, ast.DictComp) else node.elt
    append = ast.Attribute(ast.Name(ADD, ast.Load()), "append", ast.Load())
    parts = [value, *(test for level in node.generators for test in level.ifs)]
    if any(bound_by(part) != named_first(part) for part in parts):
        return None
    body: list[Any] = [_at(node, ast.Expr(ast.Call(append, [value], [])))]
    if bound_by(value):
        body[0].value.args = [ast.Name("collected_value", ast.Load())]
        body[:0] = [_at(node, ast.Assign([ast.Name("collected_value", ast.Store())], value)), *_storing_names(value)]
    for level in reversed(node.generators):
        for test in reversed(level.ifs):
            body = [_at(node, ast.If(test, [*_storing_names(test), *body], _storing_names(test)))]
        body = [_at(node, ast.For(level.target, level.iter, body, []))]
    loop: ast.For = ast.fix_missing_locations(body[0])
    return loop if has_plain_targets(loop) else None


def _names_in_texts(code: ast.AST) -> set[str]:
    """Libraries look for the names in a query or a formula among the local variables of their caller."""
    values = [node.value for node in ast.walk(code) if isinstance(node, ast.Constant)]
    return {name for value in values if isinstance(value, str) for name in names_in(value)}


def _seeing(names: frozenset[str], value: ast.expr) -> ast.expr:
    """Return an equal expression that brings some variables into the frame of its lambda, without reading them."""
    if not names:
        return value
    variables = ast.Tuple([ast.Name(name, ast.Load()) for name in sorted(names)], ast.Load())
    return ast.IfExp(ast.Constant(True), value, variables)


def _redirect(call: ast.Call, number: int, method: str) -> None:
    """Let a call ask an object of SITES what it should call."""
    function: Any = call.func
    if isinstance(call.func, ast.Attribute) and function.end_lineno != call.lineno:
        # In a chain of methods, Python's tracebacks and warnings have the line of the method.
        call.lineno = function.end_lineno
        call.col_offset = max(0, function.end_col_offset - len(function.attr))
    call.func = _at(function, _call(number, method, function))


def _storing_names(expression: ast.expr) -> list[ast.stmt]:
    stores: list[ast.stmt] = []
    for name in sorted(bound_by(expression)):
        target = ast.Subscript(ast.Name(NAMED, ast.Load()), ast.Constant(name), ast.Store())
        stores.append(ast.Assign([target], ast.Name(name, ast.Load())))
    return stores


def _may_be_of_user(function: ast.expr) -> bool:
    match function:
        case ast.Name(name):
            return name != CLOCK and not hasattr(builtins, name)
        case ast.Attribute(ast.Subscript(ast.Name(name))):
            return name != SITES
    return True


def _may_be_slow(loop: Any) -> bool:
    """Whether an iteration has a call or a loop. Even counting the others would slow them down in a function."""
    kinds = ast.Call | ast.For | ast.While | ast.comprehension | ast.MatMult
    return any(isinstance(node, kinds) for statement in loop.body for node in ast.walk(statement))


def _taking_over(number: int, loop: ast.For) -> list[ast.stmt]:
    """Return the code with which a function gets its variables from other iterations, and follows their `return`."""
    values = _field(number, "values")
    body: list[ast.stmt] = []
    for name in assigned_by(loop):
        value = ast.Call(ast.Attribute(values, "pop", ast.Load()), [ast.Constant(name), ast.Constant(None)], [])
        assignment = ast.Assign([ast.Name(name, ast.Store())], value)
        has_value = ast.Compare(ast.Constant(name), [ast.In()], [values])
        body.append(ast.If(has_value, [assignment], [assignment, ast.Delete([ast.Name(name, ast.Del())])]))
    reached = ast.Call(ast.Attribute(values, "get", ast.Load()), [ast.Constant(RETURNED)], [])
    for statement in statements_in(loop.body):
        if isinstance(statement, ast.Return):
            body.append(ast.If(ast.Compare(reached, [ast.Eq()], [ast.Constant(place_of(statement))]), [statement], []))
    return [ast.If(ast.Compare(values, [ast.IsNot()], [ast.Constant(None)]), body or [ast.Pass()], [])]


def _with_site(number: int, original: ast.stmt, body: list[ast.stmt]) -> ast.stmt:
    line = original.lineno
    header = ast.Pass(lineno=line, col_offset=original.col_offset, end_lineno=line, end_col_offset=999)
    watched = _at(header, ast.With([ast.withitem(_site(number))], body))
    choice: ast.stmt = _at(header, ast.If(_is_brief(number), [original], [watched]))
    return choice


def _is_brief(number: int) -> ast.expr:
    now = ast.Call(ast.Name(CLOCK, ast.Load()), [], [])
    return ast.Compare(now, [ast.Lt()], [_field(number, "brief_until_s")])


def _site(number: int) -> ast.expr:
    return ast.Subscript(ast.Name(SITES, ast.Load()), ast.Constant(number), ast.Load())


def _field(number: int, name: str) -> ast.expr:
    return ast.Attribute(_site(number), name, ast.Load())


def noting_assignments(
    block: list[ast.stmt], note: Callable[[], ast.expr], *, is_certain: bool = True
) -> list[ast.stmt]:
    """Return a copy of a body that calls `note(*names)` after the assignments which an iteration may skip.

    The table of a sweep cannot tell otherwise whether `score` is that of the last iteration, or an equal one.
    """
    statements: list[ast.stmt] = []
    for statement in block:
        # An inner loop has become an `if` that reads the clock.
        is_loop = isinstance(statement, ast.If) and CLOCK in ast.unparse(statement.test)
        if isinstance(statement, ast.If | ast.Try | ast.With) and not is_loop:
            statements.append(branch := copy.copy(statement))
            for part in {"body", "orelse"}.intersection(branch._fields):
                setattr(branch, part, noting_assignments(getattr(branch, part), note, is_certain=False))
            is_certain &= not any(jumps_in([statement]))
            continue
        statements.append(statement)
        if isinstance(statement, ast.Assign) and not is_certain and (names := bound_by(statement)):
            texts: list[ast.expr] = [ast.Constant(name) for name in sorted(names)]
            statements.append(_at(statement, ast.Expr(ast.Call(note(), texts, []))))
    return statements


def _call(number: int, method: str, *arguments: ast.expr) -> ast.expr:
    return ast.Call(_field(number, method), list(arguments), [])


def _at(place: ast.AST, node: Any) -> Any:
    return ast.copy_location(node, place)


def loop_of_method(call: ast.AST, targets: str, value: str) -> ast.For:
    """Return the loop that a method of pandas runs, from the text of its variables and of the value for each item."""
    loop: Any = ast.parse(f"for {targets} in (): values.append({value})").body[0]
    loop.body[0].value.func.value.id = ADD
    for node in ast.walk(loop):
        ast.copy_location(node, call)
    return cast("ast.For", loop)
