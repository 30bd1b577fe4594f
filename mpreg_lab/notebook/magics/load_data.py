"""The option `--each` of `%%mpreg_load`: its words, its values, and the arguments of the cell that take them."""

from __future__ import annotations

import argparse
import ast
import re
from collections.abc import Collection
from typing import Any, NamedTuple

from mpreg_lab.client.runs.run import Run
from mpreg_lab.errors import MagicError
from mpreg_lab.notebook.command_line import identifier
from mpreg_lab.notebook.workflow.building import BuiltWorkflow
from mpreg_lab.workflow.model import Ref, Step
from mpreg_lab.workflow.steps.containers import find

MAGIC = "%%mpreg_load"
_INNER_QUOTE = re.compile(r"""(?<!\S)--each(?:=|\s+)\w+=[^\s"']+["']""")
_LAZY = (ast.Lambda, ast.GeneratorExp, ast.ListComp, ast.SetComp, ast.DictComp, ast.NamedExpr, ast.Starred)


class Each(NamedTuple):
    """The option `--each row=rows`."""

    variable: str
    code: str


def read_each(text: str) -> Each:
    """Read `row=rows`. Raises argparse.ArgumentTypeError."""
    variable, _, code = text.partition("=")
    if not code.strip():
        raise argparse.ArgumentTypeError(f"{text!r} is not a name and its values, such as row=rows")
    return Each(identifier(variable.strip()), code.strip())


def check_quotes(line: str) -> None:
    """Raise MagicError for `--each x=table["x"]`. Its word would lose the quotes, and so select by a variable `x`."""
    if _INNER_QUOTE.search(line):
        raise MagicError(
            f"{MAGIC}: --each would lose the quotes inside its expression, as in a shell. Quote the whole word: "
            """--each "size=table['size']\""""
        )


def value_of(each: Each, names: dict[str, Any]) -> object:
    """Return the value of the expression of an option."""
    try:
        return eval(each.code, names)  # noqa: S307  # The user's own expression, in their own notebook.
    except Exception as error:  # noqa: BLE001  # The user's expression may raise anything.
        is_file = re.fullmatch(r".*\.(csv|tsv|jsonl?|parquet|txt|xlsx)", each.code, re.IGNORECASE)
        remedy = ". It takes values, so read the file into a table first, as with pandas.read_csv" * bool(is_file)
        raise MagicError(f"{MAGIC}: --each cannot list {each.code}: {type(error).__name__}: {error}{remedy}") from None


class Argument(NamedTuple):
    """An argument of a step that the notebook computes for each request.

    Attributes:
        slot: Its position, or its keyword.
    """

    step: str
    slot: int | str
    node: ast.expr


def arguments_with(variables: Collection[str], built: BuiltWorkflow) -> list[Argument] | None:
    """Return the arguments that use some variables, or contain calls. None: the cell also has these elsewhere.

    Replacing these arguments takes microseconds, and building the cell again milliseconds.
    """
    read = built.read
    try:
        statements = ast.parse(read.cell.text).body
    except SyntaxError:
        return None
    runs = {name for name in read.mentioned.read if isinstance(read.cell.variables.get(name), Run)}
    of_steps = read.mentioned.assigned | read.earlier.keys() | runs
    # A call can draw a value, or read the variables as globals.
    calls = {ast.unparse(call.node) for call in read.draft.nested()}

    def uses_in(node: ast.AST) -> int:
        made = sum(isinstance(part, ast.Call) and ast.unparse(part) in calls for part in ast.walk(node))
        return made + sum(name in variables for name in names_in(node))

    found = []
    for statement in statements:
        uses = uses_in(statement)
        if not uses:
            continue
        call, step = call_of(statement), _step_of(statement, built)
        if call is None or step is None or step.function != ast.unparse(call.func):
            return None
        if len(step.args) != len(call.args) or list(step.kwargs) != [each.arg for each in call.keywords]:
            return None
        nodes = [*call.args, *(each.value for each in call.keywords)]
        slots: list[tuple[int | str, object]] = [*enumerate(step.args), *step.kwargs.items()]
        for node, (slot, value) in zip(nodes, slots, strict=True):
            if count := uses_in(node):
                is_lazy = any(isinstance(part, _LAZY) for part in ast.walk(node))
                if is_lazy or of_steps.intersection(names_in(node)) or list(find(((value,),), Ref)):
                    return None
                found.append(Argument(step.name, slot, node))
                uses -= count
        if uses or any(isinstance(node, ast.Starred) for node in call.args):
            return None
    return found or None


def names_in(node: ast.AST) -> list[str]:
    """Return each name in some code, as often as it occurs."""
    return [part.id for part in ast.walk(node) if isinstance(part, ast.Name)]


def call_of(statement: ast.stmt) -> ast.Call | None:
    """Return the call of a statement such as `y = f(x) @ "gpu" | retries(1)`."""
    node = statement.value if isinstance(statement, ast.Assign | ast.Expr) else None
    while isinstance(node, ast.BinOp) and isinstance(node.op, ast.BitOr | ast.MatMult):
        node = node.left
    return node if isinstance(node, ast.Call) else None


def _step_of(statement: ast.stmt, built: BuiltWorkflow) -> Step | None:
    """Return the step of a statement, if it has exactly one."""
    lines = range(statement.lineno, (statement.end_lineno or statement.lineno) + 1)
    steps = [step for step in built.workflow.steps if built.read.cell.lines.get(step.name) in lines]
    return steps[0] if len(steps) == 1 else None
