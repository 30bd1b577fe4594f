"""Prepares the statements of a cell: separates their options, and rewrites magics and lines that only store a call."""

from __future__ import annotations

import ast
import builtins
import math
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from types import ModuleType
from typing import Any

from mpreg_lab.cells.reading.objects import defines
from mpreg_lab.cells.reading.scopes import Definition, assigned_names, free_names, root_of
from mpreg_lab.cells.reading.trees import Comprehension, at, copied_tree, has_only_names
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.workflow.steps.attributes import attribute_of, look_up
from mpreg_lab.workflow.steps.limits import MAX_STEPS
from mpreg_lab.workflow.steps.step_options import option_name

from .stated_waits import Stated, without_after
from .statements import is_call
from .syntax import FILENAME, Source, are_strings

Options = list[tuple[ast.operator, ast.expr]]

_NO_AWAIT = "await is not allowed here. Use a separate cell"
_MAGIC = re.compile(r"(\s*)((?:\w+\s*=\s*)?)(?:%(\w+) *|!)(.*)")
_SETUP = re.compile(r"\s*(%(matplotlib|config|(re)?load_ext|autoreload|precision)|[%!] *(pip|conda))\b")


@dataclass(eq=False)
class Written:
    """A statement of a cell.

    Attributes:
        node: The statement without its options.
        options: The operators and operands that follow its call, the call of its fan-out, or the `append` of its loop.
        has_outer_options: Whether they follow its whole value, also if that is a dict comprehension.
        after: Its option `after`, which is not among these.
        inner_options: The options of the lines in its body, if it is another `for` loop.
        has_value: Whether a notebook shows its value.
        is_setup: Whether it is a magic that concerns no variable.
        by_name: The names whose calls mean a function, although a step has the same name.
        functions: Those of them that are only called.
        loop: The loop that it replaces.
        start: The line `out = []` that it replaces too.
        collects: If it is a loop that fills an empty list in order, that list and the comprehension for it.
    """

    node: ast.stmt
    options: Options = field(default_factory=list)
    has_value: bool = False
    is_setup: bool = False
    by_name: set[str] = field(default_factory=set)
    functions: set[str] = field(default_factory=set)
    loop: ast.For | None = None
    start: ast.stmt | None = None
    collects: tuple[str, ast.ListComp] | None = None
    after: Stated | None = None
    has_outer_options: bool = False
    inner_options: dict[ast.stmt, Options] = field(default_factory=dict)

    @property
    def is_fan_out(self) -> bool:
        """Whether its value is a comprehension that can have a step for each item."""
        return isinstance(self.node, ast.Assign | ast.Expr) and isinstance(self.node.value, ast.ListComp | ast.DictComp)


def statements_of(source: Source, namespace: Mapping[str, object]) -> list[Written]:
    """Return the statements of a text.

    Raises:
        SyntaxError: If it is not valid Python.
    """
    nodes = _tree(source, has_magics="get_ipython" in namespace).body
    assigned = {name for node in nodes for name in assigned_names(node)}
    # A text of the cell can name a resource.
    assigned -= {
        name
        for node in nodes
        if isinstance(node, ast.Assign) and are_strings(node.value)
        for name in assigned_names(node)
    }
    found = []
    for node, after in without_after(source, nodes, namespace):
        _refuse_await(source, node)
        if isinstance(node, ast.AnnAssign) and node.value is not None:
            node = at(node, ast.Assign([node.target], node.value))
        written = Written(node, is_setup=bool(_SETUP.match(source.lines[node.lineno - 1])), after=after)
        if isinstance(node, ast.Assign | ast.Expr):
            owner, place = call_place(node)
            call, written.options = _split_options(getattr(owner, place), namespace, assigned)
            setattr(owner, place, call)
            written.has_outer_options = bool(written.options) and owner is node
            if written.has_outer_options and isinstance(node.value, ast.ListComp):
                message = "@ and | belong to the call, inside the brackets: [function(x) @ ... for x in xs]"
                raise source.error(with_options(node.value, written.options), message)
        elif not isinstance(node, Definition | ast.ClassDef):
            written.options = _take_options_of_loop(node, namespace, assigned)
            written.inner_options = _take_inner_options(node, namespace, assigned)
            _refuse_inner_options(source, node, {*namespace, *assigned})
        found.append(written)
    if nodes and isinstance(last := nodes[-1], ast.Expr):
        rest = source.lines[(last.end_lineno or 0) - 1].encode()[last.end_col_offset :]
        found[-1].has_value = not rest.lstrip().startswith(b";")
    return found


def _split_options(
    value: ast.expr, namespace: Mapping[str, object], assigned: Collection[str]
) -> tuple[ast.expr, Options]:
    """Return an expression without the options at its end, and these options."""
    options: Options = []
    while isinstance(value, ast.BinOp) and _is_option(value, namespace, assigned):
        options.insert(0, (value.op, value.right))
        value = value.left
    return value, options


def _take_options_of_loop(loop: ast.stmt, namespace: Mapping[str, object], assigned: Collection[str]) -> Options:
    """Remove and return the options in `for x in xs: out.append(f(x)) | retries(2)`. Empty for other statements."""
    if not isinstance(loop, ast.For) or not isinstance(last := levels_of(loop)[1], ast.Expr):
        return []
    return _take_options_of_append(last, namespace, assigned)


def _take_options_of_append(last: ast.Expr, namespace: Mapping[str, object], assigned: Collection[str]) -> Options:
    call, options = _split_options(last.value, namespace, assigned)
    match call:
        case ast.Call(ast.Attribute(ast.Name(), "append"), [item], []):
            last.value = call
            if _ends_with_option(item, {*namespace, *assigned}):
                call.args[0], of_item = _split_options(item, namespace, assigned)
                return of_item + options
            return options
    return []


def _take_inner_options(
    loop: ast.stmt, namespace: Mapping[str, object], assigned: Collection[str]
) -> dict[ast.stmt, Options]:
    """Remove and return the options of the lines in a `for` loop, which are meant for their stages."""
    found: dict[ast.stmt, Options] = {}
    todo = list(loop.body) if isinstance(loop, ast.For) else []
    for line in todo:
        if isinstance(line, ast.For | ast.If):
            todo += line.body
        elif isinstance(line, ast.Expr) and (options := _take_options_of_append(line, namespace, assigned)):
            found[line] = options
        elif isinstance(line, ast.Assign | ast.AugAssign | ast.Expr) and _ends_with_option(
            line.value, {*namespace, *assigned}
        ):
            line.value, found[line] = _split_options(line.value, namespace, assigned)
    return found


def _refuse_inner_options(source: Source, statement: ast.stmt, variables: Collection[str]) -> None:
    """Refuse the options of lines inside a statement such as `for` or `if`. Python would take them for operators."""
    todo: list[ast.AST] = [statement]
    for node in todo:
        if isinstance(node, ast.Assign | ast.Expr) and _ends_with_option(getattr(*call_place(node)), variables):
            message = (
                "options belong to a step, and this line is only a part of one. Move the work into a function, and "
                "call that on a line of its own. The lines of a `for` loop can have options too"
            )
            raise source.error(getattr(*call_place(node)).right, message)
        if not isinstance(node, Definition | ast.ClassDef | ast.expr):
            todo += ast.iter_child_nodes(node)


def _ends_with_option(value: ast.expr, variables: Collection[str]) -> bool:
    """Whether an expression ends with something that can only be an option or a resource."""
    match value:
        case ast.BinOp(op=ast.MatMult(), right=right):
            return is_call(value.left) and are_strings(right) and getattr(right, "elts", None) != []
        case ast.BinOp(op=ast.BitOr(), right=ast.Call(ast.Name(name))):
            return option_name(name) is not None and name not in variables
    return False


def kind_of_option(operator: ast.operator, operand: ast.expr) -> str:
    """Return the word of an option, or "@" for resources."""
    return "@" if isinstance(operator, ast.MatMult) else ast.unparse(getattr(operand, "func", operand))


def import_ahead(text: str, namespace: Mapping[str, object]) -> None:
    """Import the modules with which a cell begins, so that their functions can be read. It assigns no variable."""
    with suppress(Exception):  # The cell raises it again, with its line.
        for each in statements_of(Source(text, namespace), namespace) if "import" in text else ():
            if not isinstance(each.node, ast.Import | ast.ImportFrom):
                break  # Any other line can decide what a later import does.
            exec(compile(ast.Module([each.node], []), FILENAME, "exec"), {"__name__": "__main__"})  # noqa: S102


def _refuse_await(source: Source, statement: ast.stmt) -> None:
    todo: list[ast.AST] = [statement]
    for node in todo:
        if isinstance(node, ast.Await | ast.AsyncFor | ast.AsyncWith):
            raise source.error(node, _NO_AWAIT)
        if isinstance(node, ast.comprehension) and node.is_async:
            raise source.error(node.iter, _NO_AWAIT)
        if not isinstance(node, ast.AsyncFunctionDef):
            todo += ast.iter_child_nodes(node)


def _tree(source: Source, *, has_magics: bool) -> ast.Module:
    """Parse a text. Only a line that Python refuses is a magic: others can be inside strings or brackets."""
    lines = list(source.lines)
    while True:
        try:
            return source.tree() if lines == source.lines else ast.parse("\n".join(lines), FILENAME)
        except SyntaxError as error:
            number = min(error.lineno or 1, len(lines)) - 1
            if not has_magics or not (found := _MAGIC.fullmatch(lines[number])):
                raise
            indentation, target, name, rest = found.groups()
            if name == "time":  # The run shows the time of each step.
                call = rest
            elif name:
                call = f"get_ipython().run_line_magic({name!r}, {rest!r})"
            else:
                call = f"get_ipython().{'getoutput' if target else 'system'}({rest!r})"
            lines[number] = indentation + target + call
            if name == "time":
                source.lines[number] = lines[number]
                source.text = "\n".join(source.lines)


def call_place(node: ast.Assign | ast.Expr) -> tuple[ast.AST, str]:
    """Return the node and the field that have the call of a line: its value, or the item of its fan-out."""
    if isinstance(node.value, ast.ListComp):
        return node.value, "elt"
    return node.value if isinstance(node.value, ast.DictComp) else node, "value"


def with_options(value: ast.expr, options: Options) -> ast.expr:
    """Return an expression that is followed by options."""
    for operator, operand in options:
        value = ast.copy_location(ast.BinOp(value, operator, operand), value)
        value.end_lineno, value.end_col_offset = max(
            (each.end_lineno or 0, each.end_col_offset or 0) for each in (value, operand)
        )
    return value


def _is_option(value: ast.BinOp, namespace: Mapping[str, object], assigned: Collection[str]) -> bool:
    """Whether `|` or `@` is meant as in the notation. It is if Python could not evaluate it."""
    right = value.right
    names = [name.id for name in free_names(right)]
    follows_call = is_call(value.left)
    if isinstance(value.op, ast.MatMult):
        if are_strings(right):
            return True
        kinds = [type(namespace.get(name)) for name in names]
        is_matrix = any(defines(kind, "__matmul__") or kind is ModuleType for kind in kinds)
        return follows_call and not is_matrix and not any(name in assigned for name in names)
    if not isinstance(value.op, ast.BitOr):
        return False
    match right:
        case ast.Call(func=ast.Name(id=name)) if option_name(name):
            return True
        case ast.Call(func=ast.Name(id=name)):
            return follows_call and not (name in assigned or name in namespace or hasattr(builtins, name))
    return False


def is_definition(node: ast.AST, is_small: Callable[[str], bool]) -> bool:
    """Whether a statement only imports, defines, or computes with constants."""
    match node:
        case ast.Import() | ast.ImportFrom() | ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            return True
        case ast.Lambda() | ast.Name(ctx=ast.Store()):
            return True
        case ast.Name():
            return is_small(node.id) and isinstance(node.ctx, ast.Load)
        case ast.Call() | ast.Subscript() | ast.comprehension() | ast.Attribute(ctx=ast.Store() | ast.Del()):
            return False
        case ast.AugAssign() | ast.While() | ast.With() | ast.Assert() | ast.Raise() | ast.Await():
            return False
        case ast.Assign(value=ast.Compare()):  # The notation has always made it a step.
            return False
        case ast.For() if not isinstance(node.body[0], ast.Pass):
            return False
    return all(is_definition(child, is_small) for child in ast.iter_child_nodes(node))


def only_looks_up(statement: ast.Assign) -> bool:
    """Whether an assignment gives names to items, attributes or views, and does no other work."""
    if not all(map(has_only_names, statement.targets)):
        return False
    for node in ast.walk(statement.value):
        match node:
            case ast.Call(ast.Name("len" | "int")):
                pass
            case ast.Call(function) if not conventions.makes_view(getattr(function, "attr", "")):
                return False
            case ast.comprehension() | ast.Lambda() | ast.NamedExpr():
                return False
    values = statement.value.elts if isinstance(statement.value, ast.Tuple) else [statement.value]
    return all(isinstance(each, ast.Subscript | ast.Attribute | ast.Call) for each in values)


# --- steps that are named like functions ---


def are_single_assignments(statements: Sequence[Written]) -> bool:
    """Whether each statement is an expression or assigns new names, as the lines of `to_notation` do."""
    for each in statements:
        match each.node:
            case ast.Expr():
                pass
            case ast.Assign([target]) if has_only_names(target):
                pass
            case _:
                return False
    names = [name for each in statements for name in assigned_names(each.node) if name != "_"]
    return len(names) == len(set(names))


def note_functions(statements: Sequence[Written], namespace: Mapping[str, object]) -> None:
    """Find the calls that mean a function although a step has its name, as in `clean = clean(raw)`.

    Below that line, the name means the result, as in Python. Functions of the cluster are not variables, however, so
    `train = split(rows)` does not hide one from `model = train(train)` if the cluster also provides `split`.
    """
    if not are_single_assignments(statements):
        return
    results: set[str] = set()
    assigned = {name for each in statements for name in assigned_names(each.node)}
    for each in statements:
        calls = [call.func for call in ast.walk(each.node) if isinstance(call, ast.Call)]
        called = {function.id for function in calls if isinstance(function, ast.Name)}
        values = {name.id for name in free_names(each.node) if name not in calls}
        each.by_name = (called & assigned) - results
        each.functions = each.by_name - values
        starts = set(map(root_of, calls))
        roots = {name.id for name in free_names(each.node) if name in starts}
        if all(name in namespace or name in results or hasattr(builtins, name) for name in roots):
            results.update(assigned_names(each.node))


# --- work that is only collected ---


def with_calls_apart(statements: Sequence[Written], namespace: Mapping[str, object]) -> Iterator[Written]:
    """Give the call in `scores["a"] = f(x)` and `scores.append(f(x))` a line, which need not wait for `scores`."""
    containers = {name for name, value in list(namespace.items()) if type(value) in (list, dict)}
    for each in statements:
        match each.node:
            case ast.Assign([ast.Name(id=name)], ast.List() | ast.Dict()):
                containers.add(name)
            case ast.Assign([ast.Subscript(ast.Name(id=name))], ast.Call() as call) | ast.Expr(
                ast.Call(ast.Attribute(ast.Name(id=name), "append"), [ast.Call() as call])
            ) if name in containers and name not in read_by(call) and has_work(call):
                step = ast.unparse(call)
                yield Written(at(each.node, ast.Assign([ast.Name(step, ast.Store())], call)), each.options)
                rest = copied_tree(each.node, {call: at(call, ast.Name(step, ast.Load()))})
                yield Written(rest, has_value=each.has_value)
                continue
        yield each


def read_by(node: ast.AST) -> set[str]:
    """Return the variables that some code reads, except those that it has assigned as a `for` statement."""
    names = {name.id for name in free_names(node)}
    return names - set(assigned_names(node.target)) | read_by(node.iter) if isinstance(node, ast.For) else names


def levels_of(loop: ast.For) -> tuple[list[ast.comprehension], ast.stmt]:
    """Return the loops and conditions that each have one statement inside, and the innermost statement."""
    levels: list[ast.comprehension] = []
    node: ast.stmt = loop
    while isinstance(node, ast.For | ast.If) and len(node.body) == 1 and not node.orelse:
        if isinstance(node, ast.For):
            levels.append(ast.comprehension(node.target, node.iter, [], 0))
        else:
            levels[-1].ifs.append(node.test)
        node = node.body[0]
    return levels, node


def without_bar(iterable: ast.expr, namespace: Mapping[str, object]) -> ast.expr:
    """Return an iterable without tqdm. A fan-out reads all items first, so the bar would be full before the work."""
    if not isinstance(iterable, ast.Call):
        return iterable
    called = ast.unparse(iterable.func)
    function = look_up(called, namespace)
    # A name that the notebook lacks is imported by the cell.
    is_bar = module_of(function).partition(".")[0] == "tqdm" or called.partition(".")[0] not in namespace
    name = attribute_of(function, "__name__") or called.rpartition(".")[2]
    args = [without_bar(each, namespace) for each in iterable.args]
    given = [*args[:1], *(each.value for each in iterable.keywords if each.arg == "iterable")]
    if is_bar and name in ("trange", "tnrange"):
        return at(iterable, ast.Call(ast.Name("range", ast.Load()), args, []))
    if is_bar and name.startswith("tqdm") and given and not isinstance(given[0], ast.Starred):
        return given[0]
    return iterable if args == iterable.args else at(iterable, ast.Call(iterable.func, args, iterable.keywords))


def has_work(item: ast.AST) -> bool:
    """Whether an expression calls something other than a built-in function or a method of strings."""
    functions = [node.func for node in ast.walk(item) if isinstance(node, ast.Call)]
    return not all(
        hasattr(builtins, getattr(each, "id", "")) or hasattr(str, getattr(each, "attr", "")) for each in functions
    )


def is_fan_out_with_work(written: Written) -> bool:
    """Whether a statement is a comprehension whose items are worth a step each."""
    node = written.node
    return isinstance(node, ast.Assign | ast.Expr) and written.is_fan_out and has_work(getattr(*call_place(node)))


def size_of(value: ast.expr, namespace: Mapping[str, object]) -> int | range:
    """Return what stands for a variable of the cell in `is_too_long`: its number, or a range of its length."""
    return _number(value, namespace) or range(min(_length(value, namespace), MAX_STEPS))


def is_too_long(items: ast.ListComp | ast.DictComp, namespace: Mapping[str, object]) -> bool:
    """Whether a comprehension is known to have more items than a workflow has steps."""
    return count_items(items, namespace) >= MAX_STEPS


def count_items(loop: ast.For | Comprehension, namespace: Mapping[str, object]) -> int:
    """Return the number of items of a loop, as far as it is known without running code."""
    levels = levels_of(loop)[0] if isinstance(loop, ast.For) else loop.generators
    iterables = [level.iter for level in levels] or [vars(loop)["iter"]]
    return math.prod(_length(each, namespace) for each in iterables)


def _length(node: ast.expr, namespace: Mapping[str, object]) -> int:
    """Return the length of an iterable, or 1 if it takes code of the user to tell."""
    match node:
        case ast.Call(ast.Name("range") | ast.Attribute(attr="arange"), [_, *_] as bounds):
            numbers = [_number(each, namespace) for each in bounds]
            start, stop, step, *_ = [*numbers, 1] if len(numbers) > 1 else [0, *numbers, 1]
            if start is not None and stop is not None and step:
                return max(0, -((start - stop) // step))
        case ast.Call(ast.Name("enumerate" | "sorted" | "reversed" | "list" | "tuple" | "tqdm"), [first, *_]):
            return _length(first, namespace)
        case ast.Call(ast.Name("zip"), [_, *_] as given):
            return min(_length(each, namespace) for each in given)
        case ast.Call(ast.Name("product") | ast.Attribute(ast.Name("itertools"), "product"), given):
            return math.prod(_length(each, namespace) for each in given)
        case ast.Call(ast.Attribute(whole, "items" | "keys" | "values" | "tolist" | "to_list"), []):
            return _length(whole, namespace)
        case (
            ast.Subscript(whole, ast.Constant(str()))
            | ast.Attribute(whole, "index" | "values")
            | ast.Call(ast.Attribute(whole, "iterrows" | "itertuples" | "to_numpy"))
        ):
            return _rows(whole, namespace) or (1 if isinstance(node, ast.Subscript) else _length(whole, namespace))
        case ast.Attribute(whole):  # A column.
            return _rows(whole, namespace) if node.attr in getattr(_table(whole, namespace), "columns", ()) else 1
        case ast.Name(name):
            known = namespace.get(name)
            if isinstance(known, list | tuple | range | set | dict | str):
                return len(known)
            if type(known).__name__ in ("ndarray", "Series"):
                return int(next(iter(getattr(known, "shape", ())), 1))
    return 1


def _rows(node: ast.expr, namespace: Mapping[str, Any]) -> int:
    """Return the number of rows of a table in a variable, or 0. A loop over the table itself gets its columns."""
    table = _table(node, namespace)
    return 0 if table is None else len(table)


def _table(node: ast.expr, namespace: Mapping[str, object]) -> Any:
    """Return the table in a variable. None for other expressions."""
    known = namespace.get(getattr(node, "id", ""))
    kind = type(known)
    return known if kind.__name__ == "DataFrame" and catalog.of_tables(f"{kind.__module__}.") else None


def _number(node: ast.expr, namespace: Mapping[str, object]) -> int | None:
    match node:
        case ast.Constant(int(number)):
            return number
        case ast.Name(name) if isinstance(known := namespace.get(name), int):
            return known
        case ast.Call(ast.Name("len"), [sized]):
            return _rows(sized, namespace) or _length(sized, namespace)
        case ast.BinOp(op=ast.Pow(), left=ast.Constant(int(base)), right=ast.Constant(int(power))):
            return int(base ** min(power, MAX_STEPS.bit_length()))
        case ast.BinOp(op=ast.Add() | ast.Mult()):
            left, right = _number(node.left, namespace), _number(node.right, namespace)
            if left is not None and right is not None:
                return left + right if isinstance(node.op, ast.Add) else left * right
    return None
