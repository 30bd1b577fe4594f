"""Compiles the parts of a loop.

The work and the replay have the same control flow. Wherever the work gives something to its trace, the replay takes it:
a value, a decision, or an exception. So the notebook raises, catches and prints in Python's order. The variables of the
loop are global ones in both, as they are in the cell.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import count, groupby
from types import CodeType
from typing import Any, NamedTuple, TypeVar

from mpreg_lab.cells.reading.trees import copied_tree

from .accesses import Cost
from .division import HOISTED, DividedLoop, Line, LoopPart, WithoutAnnotations, lines_in
from .liveness import bound_by, jumps_in
from .overtaking import overtaken_lines
from .sweep_levels import place_of_loop

Node = TypeVar("Node", bound=ast.AST)

TRACE, RUN, PLAN = "<trace>", "<run>", "<plan>"
"""Names that no code of the user can have."""
HAS_ENDED = "<has ended>"
"""The variable that the replay and the plain body assign after a `break`. The site of the loop removes it."""
ENTRANCE = "<loop>"
"""The name of the code that a node calls."""
_AS_IN_CELL = "<module>"


class Origin(NamedTuple):
    """The place of a loop, which tracebacks show, and the flags of `from __future__` in its cell.

    Attributes:
        with_kept_calls: Lets the calls of some statements for the notebook use the cache, if the cell does.
    """

    file: str
    line: int
    flags: int = 0
    with_kept_calls: Callable[[list[ast.stmt]], list[ast.stmt]] = list


def input_name(line: Line, variable: str) -> str:
    """Return the input that has the value which a `before` line assigns to a variable."""
    return variable if variable.startswith("<") else f"<{variable} ahead {line.number}>"


def earlier_input_names(division: DividedLoop) -> tuple[tuple[str, str], ...]:
    """Return these inputs, each with the name that it has in the cache keys of 0.6.0."""
    return tuple(
        (input_name(line, variable), f"<{variable} at {line.node.lineno}:{line.node.col_offset}>")
        for line in division.before
        for variable in line.accesses.assigns
        if not variable.startswith("<")
    )


def compile_work(
    division: DividedLoop, origin: Origin, mentioned: Collection[str], *, notes_handlers: bool = False
) -> CodeType:
    """Return the code of `loop(batch)`, which calls `RUN(work, PLAN, batch)`.

    The work is an inner function, so that the variables and the code in it are sent and compared like any other.

    Args:
        mentioned: Further variables to send.
        notes_handlers: Whether a `try` without an `after` line tells the trace what it catches. It changes cache keys.
    """
    body = _Work(division, _NotingDeletions(notes_handlers=notes_handlers)).block(division.lines)
    work = _function("work", [TRACE], _once(body), division.variables.assigned)
    names = ast.Tuple([_name(name) for name in sorted(mentioned)], ast.Load())
    call = ast.Call(_name(RUN), [_name("<work>"), _name(PLAN), _name("<task>")], [])
    work.name = "<work>"
    loop = _function("loop", ["<task>"], [work, _function("<names>", [], [ast.Return(names)]), ast.Return(call)])
    code: CodeType = _compiled(loop, origin)
    return code.replace(co_name=ENTRANCE, co_qualname=ENTRANCE)


def compile_replay(division: DividedLoop, origin: Origin) -> CodeType:
    """Return the code of a function that receives the trace of an iteration, and runs its `after` statements."""
    body = [_FromInputs().visit(copied_tree(statement)) for statement in _Replay(division).block(division.lines)]
    body = origin.with_kept_calls(body)
    return _compiled(_function("replay", [TRACE], _noting_break(body), division.variables.assigned), origin)


def compile_plain(
    body: Sequence[ast.stmt], parameters: Sequence[str], origin: Origin, *, is_comprehension: bool
) -> CodeType:
    """Return the code of a function that runs the unchanged body of a loop once.

    Args:
        is_comprehension: Whether its variables are local ones, as in a comprehension.
    """
    shared = set() if is_comprehension else {name for statement in body for name in bound_by(statement)}
    statements = origin.with_kept_calls([WithoutAnnotations().visit(copied_tree(statement)) for statement in body])
    return _compiled(_function("body", parameters, _noting_break(statements), shared), origin)


def compile_statement(statement: ast.stmt, origin: Origin) -> CodeType:
    """Return the code of one statement, for `exec`."""
    module = ast.fix_missing_locations(ast.Module([statement], []))
    code: CodeType = compile(module, origin.file, "exec", origin.flags, dont_inherit=True)
    return code


def compile_expression(expression: ast.expr, origin: Origin) -> CodeType:
    """Return the code of an expression, for `eval`."""
    return compile(ast.fix_missing_locations(ast.Expression(expression)), origin.file, "eval", dont_inherit=True)


def compile_unpacking(levels: Sequence[ast.For], origin: Origin) -> CodeType:
    """Return the code of a generator that receives the items of a loop, and yields its variables as dicts.

    Args:
        levels: The loop, and loops inside it that are its whole body. The generator also runs through those.
            It appends the variables of each outer level to its second argument, in case the next level is empty.
    """
    names = [sorted(bound_by(level.target)) for level in levels]
    body: list[ast.stmt] = [ast.Expr(ast.Yield(_dict_of([name for level in names for name in level])))]
    for depth in reversed(range(len(levels))):
        if depth < len(levels) - 1:
            update = ast.Attribute(_name("<outer>"), "update", ast.Load())
            body.insert(0, ast.Expr(ast.Call(update, [_dict_of(names[depth])], [])))
        source = levels[depth].iter if depth else _name("<items>")
        body = [ast.copy_location(ast.For(levels[depth].target, source, body, []), levels[depth])]
    return _compiled(_function("unpack", ["<items>", "<outer>"], body), origin)


# --- the work ---


def _is_whole(line: Line) -> bool:
    """Whether the notebook needs to know nothing of the path through a statement."""
    return not line.has_ordered and not any(jumps_in([line.node]))


def _may_change(line: Line) -> bool:
    return line.cost > Cost.NONE or bool(line.accesses.changes) or isinstance(line.node, ast.AugAssign)


class _Work:
    def __init__(self, division: DividedLoop, noting: ast.NodeTransformer) -> None:
        self._noting = noting
        self._variables = division.variables
        self._numbers = count()
        self._is_in_loop = False

    def block(self, lines: Sequence[Line]) -> list[ast.stmt]:
        statements: list[ast.stmt] = []
        for is_whole, group in groupby(lines, _is_whole):
            if is_whole:
                neighbours = list(group)
                code = [self._noting.visit(copied_tree(line.node)) for line in neighbours]
                may_change = any(map(_may_change, lines_in(neighbours)))
                statements.append(_piece(neighbours[0].node, [*_flat(code), _tell("give")], may_change=may_change))
            else:
                statements += [statement for line in group for statement in self._line(line)]
        if lines and not statements:  # As for `out.append(None)`, which needs nothing from the work.
            return [_at(lines[0].node, ast.Pass())]
        return statements

    def _line(self, line: Line) -> list[ast.stmt]:
        node = line.node
        if line.part is LoopPart.BEFORE:
            return _assignments_ahead(line)
        if line.part is LoopPart.AFTER:
            return self._for_notebook(line)
        if isinstance(node, ast.For | ast.While):
            return self._loop(line)
        blocks = [self.block(block) for block in line.blocks]
        match node:
            case ast.If():
                decision = self._local()
                return [_deciding(node, decision, node.test), _at(node, ast.If(_name(decision), *blocks))]
            case ast.With():
                inner = _at(node, ast.With(node.items, [_tell("give"), *blocks[0]]))
                return [_at(node, ast.With([ast.withitem(_call("around"))], [inner])), _tell("leave")]
            case ast.Try():
                for handler, block in zip(node.handlers, blocks[1:], strict=False):
                    block[:0] = [_tell("delete", ast.Constant(handler.name))] if handler.name else []
                return [_try(node, blocks)]
        return [node]  # It is `break` or `continue`.

    def _loop(self, line: Line) -> list[ast.stmt]:
        node = line.node
        was_in_loop = self._is_in_loop
        self._is_in_loop = True
        body, orelse = map(self.block, line.blocks)
        self._is_in_loop = was_in_loop
        decision = self._local()
        first: list[ast.stmt] = []
        if isinstance(node, ast.For):
            items = self._local()
            first = [_piece(node, [_assign(items, _call("iterate", node.iter)), _tell("give")])]
            found: list[ast.stmt] = [_assign(decision, ast.Constant(True)), ast.Break()]
            step = _at(node, ast.For(node.target, _name(items), found, [_assign(decision, ast.Constant(False))]))
            header = _piece(node, [step, _tell("give", _name(decision))])
        else:
            assert isinstance(node, ast.While)
            header = _deciding(node, decision, node.test)
        return [*first, *_while(node, [header], _name(decision), body, orelse, self._local())]

    def _for_notebook(self, line: Line) -> list[ast.stmt]:
        variables = self._variables
        is_seen = ast.Constant(not line.only_stores)
        statements: list[ast.stmt] = []
        if _has_send(line):
            needed = _texts(filter(str.isidentifier, line.sends & variables.assigned))
            statements.append(_tell("send", needed, is_seen, ast.Constant(self._others(line))))
        for part in line.hoisted:
            may_change = variables.reader.cost_of(part) > Cost.NONE
            statements.append(_piece(part, [_tell("give", part, is_seen)], may_change=may_change))
        if assigned := bound_by(line.node):
            statements.append(_tell("drop", _texts(assigned)))
        return statements

    def _others(self, line: Line) -> str:
        """Return when the notebook gets the other temporaries too, which it needs if the statement raises."""
        if not line.may_raise:
            return "never"
        if line.is_guarded:
            return "always"
        return "never" if self._is_in_loop else "if small"

    def _local(self) -> str:
        return f"<local {next(self._numbers)}>"


def _has_send(line: Line) -> bool:
    return line.may_raise or len(line.sends - {HOISTED}) > 1  # One of them is the list that it appends to.


def _piece(place: ast.AST, body: list[ast.stmt], *, may_change: bool = True) -> ast.stmt:
    """Return code whose exception goes into the trace."""
    first = [_tell("protect")] if may_change else []
    return _at(place, ast.With([ast.withitem(_name(TRACE))], [*first, *body]))


def _deciding(place: ast.AST, decision: str, test: ast.expr) -> ast.stmt:
    truth = ast.UnaryOp(ast.Not(), ast.UnaryOp(ast.Not(), test))
    return _piece(place, [_assign(decision, truth), _tell("give", _name(decision))])


class _NotingDeletions(ast.NodeTransformer):
    """Tells the trace which variables the work deletes, because the notebook may have earlier values of them."""

    def __init__(self, *, notes_handlers: bool) -> None:
        self._notes_handlers = notes_handlers

    def visit_FunctionDef(self, node: ast.FunctionDef) -> ast.AST:
        return node

    def visit_AsyncFunctionDef(self, node: ast.AsyncFunctionDef) -> ast.AST:
        return node

    def visit_For(self, node: ast.For | ast.While) -> ast.AST:
        """It is no sign of a fault if one of many inner items fails."""
        notes_handlers, self._notes_handlers = self._notes_handlers, False
        self.generic_visit(node)
        self._notes_handlers = notes_handlers
        return node

    def visit_While(self, node: ast.While) -> ast.AST:
        return self.visit_For(node)

    def visit_Delete(self, node: ast.Delete) -> list[ast.stmt]:
        return [node, *(_at(node, _tell("delete", ast.Constant(name))) for name in sorted(bound_by(node)))]

    def visit_ExceptHandler(self, node: ast.ExceptHandler) -> ast.AST:
        self.generic_visit(node)
        is_broad = node.type is None or ast.unparse(node.type) in ("Exception", "BaseException")
        if self._notes_handlers and is_broad:
            node.body.insert(0, _at(node, _tell("catch")))
        if node.name:
            node.body.insert(0, _at(node, _tell("delete", ast.Constant(node.name))))
        return node


# --- the replay ---


class _Replay:
    def __init__(self, division: DividedLoop) -> None:
        self._overtaken = overtaken_lines(division)
        self._outermost = {line.node for line in division.lines}
        self._numbers = count()

    def block(self, lines: Sequence[Line]) -> list[ast.stmt]:
        statements: list[ast.stmt] = []
        for position, line in enumerate(lines):
            if not _is_whole(line):
                statements += self._line(line)
            elif not position or not _is_whole(lines[position - 1]):
                statements.append(_at(line.node, _tell("take")))
            may_leave = line.node in self._overtaken and line.node in self._outermost
            if line.node in self._overtaken:
                is_suspect = ast.Constant(self._overtaken[line.node])
                number = ast.Constant(next(self._numbers))
                statements.append(_at(line.node, _tell("check", number, is_suspect, ast.Constant(may_leave))))
            if (may_leave or _may_diverge(line)) and (rest := lines[position + 1 :]):
                return [*statements, self._either(rest)]
        return statements

    def _either(self, lines: Sequence[Line]) -> ast.stmt:
        """Return code that runs statements itself if the notebook has left the path of the work."""
        own = [
            each for line in lines for each in (self._line(line) if line.part is LoopPart.BEFORE else [line.original])
        ]
        has_diverged = ast.Attribute(_name(TRACE), "has_diverged", ast.Load())
        return _at(lines[0].node, ast.If(has_diverged, own, self.block(lines)))

    def _line(self, line: Line) -> list[ast.stmt]:
        node = line.node
        if line.part is LoopPart.BEFORE:
            return [_at(node, _tell("reach_ahead")), *_assignments_ahead(line)]
        if line.part is LoopPart.AFTER:
            return [_at(node, _tell("take")), node] if _has_send(line) else [node]
        if isinstance(node, ast.Try) and _may_diverge(line):
            return [self._guarded(node, line)]
        if isinstance(node, ast.For) and line.catches_own_errors:
            # With its own iterator, the notebook can go on after it has left the path of the work.
            body = [_noting_row(line, goes_on=True), _tell("take"), self._either(line.blocks[0])]
            loop = _at(node, ast.For(node.target, node.iter, body, [_tell("take")]))
            return [_at(node, _tell("take")), loop, _noting_row(line, goes_on=False)]
        blocks = [self.block(block) for block in line.blocks]
        match node:
            case ast.If():
                return [_at(node, ast.If(_call("take"), *blocks))]
            case ast.For():
                body = [_noting_row(line, goes_on=True), *blocks[0]]
                rounds = _while(node, [], _call("take"), body, blocks[1], f"<local {next(self._numbers)}>")
                return [_at(node, _tell("take")), *rounds, _noting_row(line, goes_on=False)]
            case ast.While():
                return _while(node, [], _call("take"), blocks[0], blocks[1], f"<local {next(self._numbers)}>")
            case ast.With():
                # A context without a variable, such as `torch.no_grad()`, is a setting that holds here too.
                items = [ast.withitem(_call("inside")), *(item for item in node.items if item.optional_vars is None)]
                if suspects := [
                    self._overtaken[each.node] for each in lines_in([line]) if each.node in self._overtaken
                ]:
                    arguments = ast.Constant(next(self._numbers)), ast.Constant(any(suspects))
                    items.append(ast.withitem(_call("with_own_settings", *arguments)))
                return [_at(node, _tell("take")), _at(node, ast.With(items, blocks[0])), _at(node, _tell("take"))]
            case ast.Try():
                return [_try(node, blocks)]
        return [node]

    def _guarded(self, node: ast.Try, line: Line) -> ast.stmt:
        blocks = [self.block(line.blocks[0]), *([self._either(block)] if block else [] for block in line.blocks[1:])]
        guard = [ast.withitem(_call("guard"))]
        return _try(node, [[_at(node, ast.With(guard, block))] if block else [] for block in blocks])


def _noting_row(line: Line, *, goes_on: bool) -> ast.stmt:
    """Return the code that tells the log of the beginning of an inner iteration, or of the end of the last one."""
    here = {
        name
        for each in lines_in([line])
        if each.part is not LoopPart.WORK and not each.blocks
        for name in bound_by(each.node)
    }
    place = ast.Tuple([ast.Constant(number) for number in place_of_loop(line.original)], ast.Load())
    return _at(line.node, _tell("note_row", place, _texts(bound_by(line.original) - here), ast.Constant(goes_on)))


def _may_diverge(line: Line) -> bool:
    return bool(line.blocks) and any(inner.may_raise and inner.is_guarded for inner in lines_in([line]))


class _FromInputs(WithoutAnnotations, ast.NodeTransformer):
    """Replaces the names of our own values, which must not become variables of the notebook."""

    def visit_Name(self, node: ast.Name) -> ast.AST:
        if node.id == HOISTED:
            return _at(node, _call("take"))
        if node.id.startswith("<") and node.id != TRACE and not node.id.startswith("<local"):
            inputs = ast.Attribute(_name(TRACE), "inputs", ast.Load())
            return _at(node, ast.Subscript(inputs, ast.Constant(node.id), ast.Load()))
        return node


# --- for both ---


def _assignments_ahead(line: Line) -> list[ast.stmt]:
    names = sorted(name for name in line.accesses.assigns if not name.startswith("<"))
    return [_at(line.node, _assign(name, _name(input_name(line, name)))) for name in names]


def _while(
    place: ast.AST, header: list[ast.stmt], test: ast.expr, body: list[ast.stmt], orelse: list[ast.stmt], flag: str
) -> list[ast.stmt]:
    """Return a `while` loop whose test needs some statements."""
    end = ast.If(ast.UnaryOp(ast.Not(), test), [_assign(flag, ast.Constant(True)), ast.Break()], [])
    loop = ast.While(ast.Constant(True), [*header, end, *body], [])
    after = [ast.If(_name(flag), orelse, [])] if orelse else []
    return [_at(place, statement) for statement in (_assign(flag, ast.Constant(False)), loop, *after)]


def _try(node: ast.Try, blocks: list[list[ast.stmt]]) -> ast.stmt:
    pairs = zip(node.handlers, blocks[1:-2], strict=True)
    handlers = [_at(handler, ast.ExceptHandler(handler.type, handler.name, block)) for handler, block in pairs]
    return _at(node, ast.Try(blocks[0], handlers, blocks[-2], blocks[-1]))


def _once(body: list[ast.stmt]) -> list[ast.stmt]:
    """Give `continue` a loop to end."""
    return [ast.For(ast.Name("<local>", ast.Store()), _texts(["once"]), body or [ast.Pass()], [])]


def _noting_break(body: list[ast.stmt]) -> list[ast.stmt]:
    """Like `_once`, and assign HAS_ENDED if the body ends with `break`."""
    loop: Any = _once(body)[0]
    loop.orelse = [ast.Return(None)]
    return [ast.Global([HAS_ENDED]), loop, _assign(HAS_ENDED, ast.Constant(True))]


def _function(name: str, parameters: Iterable[str], body: list[ast.stmt], shared: Collection[str] = ()) -> Any:
    function: Any = ast.parse("def f(): pass", "<loop>").body[0]
    del function.lineno, function.end_lineno, function.col_offset, function.end_col_offset
    function.name = name
    function.args.args = [ast.arg(parameter) for parameter in parameters]
    names = sorted(name for name in shared if not name.startswith("<"))
    function.body = [ast.Global(names), *body] if names else body
    return function


def _compiled(function: ast.FunctionDef, origin: Origin) -> CodeType:
    function.lineno = function.end_lineno = 1  # IPython shows the code of a cell from this line on.
    function.col_offset = function.end_col_offset = 0
    module = compile_statement(function, origin)
    return _as_in_cell(next(code for code in module.co_consts if isinstance(code, CodeType)), "", is_ours=True)


def _as_in_cell(code: CodeType, prefix: str, *, is_ours: bool) -> CodeType:
    """Give our functions the name of a cell's code, and those of the user the names that they have in the cell."""
    if is_ours:
        prefix = f"{code.co_qualname}.<locals>."
    inner = [
        _as_in_cell(constant, prefix, is_ours=constant.co_name == "<work>") if type(constant) is CodeType else constant
        for constant in code.co_consts
    ]
    if is_ours:
        return code.replace(co_consts=tuple(inner), co_name=_AS_IN_CELL, co_qualname=_AS_IN_CELL)
    return code.replace(co_consts=tuple(inner), co_qualname=code.co_qualname.removeprefix(prefix))


def _flat(statements: Iterable[ast.stmt | list[ast.stmt]]) -> Iterator[ast.stmt]:
    for statement in statements:
        yield from statement if isinstance(statement, list) else [statement]


def _at(place: ast.AST, node: Node) -> Node:
    return ast.copy_location(node, place)


def _name(name: str) -> ast.Name:
    return ast.Name(name, ast.Load())


def _assign(name: str, value: ast.expr) -> ast.stmt:
    return ast.Assign([ast.Name(name, ast.Store())], value)


def _texts(texts: Iterable[str]) -> ast.Tuple:
    return ast.Tuple([ast.Constant(text) for text in sorted(texts)], ast.Load())


def _dict_of(names: Sequence[str]) -> ast.Dict:
    return ast.Dict([ast.Constant(name) for name in names], [_name(name) for name in names])


def _call(method: str, *arguments: ast.expr) -> ast.Call:
    return ast.Call(ast.Attribute(_name(TRACE), method, ast.Load()), list(arguments), [])


def _tell(method: str, *arguments: ast.expr) -> ast.stmt:
    return ast.Expr(_call(method, *arguments))
