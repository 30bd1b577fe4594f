"""The option `--each` of `%%mpreg_load`: its words, its values, and the arguments of the cell that take them."""

from __future__ import annotations

import argparse
import ast
import math
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence, Sized
from itertools import islice
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.client.runs.run import Run
from mpreg_lab.errors import MagicError
from mpreg_lab.notebook.command_line import identifier
from mpreg_lab.notebook.workflow.building import BuiltWorkflow
from mpreg_lab.view.formats.style import duration
from mpreg_lab.workflow.model import Ref, Step
from mpreg_lab.workflow.steps.containers import find

MAGIC = "%%mpreg_load"
MOST_VALUES = 1_000_000
MOST_ENDLESS = 100_000
_LEAST_VALUES = 200
"""So many are used, however long they take."""
_ENDLESS_S = 2.0
"""An iterator may never end. So it is read up to `MOST_ENDLESS`, or for this time."""
_ESTIMATE_S = 0.5
"""After this time, it is known how long all values would take to prepare."""
_SLOW_S = 5.0
ARGUMENTS_S = 5.0
BUILDS_S = 30.0
"""The longest preparation. That of arguments is shorter, because it can fill a gigabyte in a second."""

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


class Values(NamedTuple):
    """The values of an option.

    Attributes:
        left_out: A message, if there are more.
    """

    items: list[object]
    left_out: str


def values_of(each: Each, names: dict[str, Any]) -> Values:
    """Return the values of an option. A table gives its rows."""
    try:
        values = _listed(eval(each.code, names))  # noqa: S307  # The user's own expression, in their own notebook.
    except Exception as error:  # noqa: BLE001  # The user's expression may raise anything.
        raise MagicError(f"{MAGIC}: --each cannot list {each.code}: {type(error).__name__}: {error}") from None
    if not values:
        raise MagicError(f"{MAGIC}: --each needs at least one value, but {each.code} has none")
    left_out = ""
    if values[-1] is _MORE:
        values.pop()
        left_out = f"The requests take the first {len(values):,} values of {each.code} in turn."
    return Values(values, left_out)


_MORE = object()


def _listed(given: Any) -> list[object]:
    """Return the items, or the rows of a table as dicts. The list ends with `_MORE` if it lacks some."""
    library, kind = _kind_of_table(given)
    if library == "pandas":
        given = given.head(MOST_VALUES + 1).to_dict("records")
    elif library == "polars":
        rows = given.head(MOST_VALUES + 1)
        given = (rows.collect() if kind == "LazyFrame" else rows).to_dicts()
    elif library == "pyarrow":
        given = given.slice(0, MOST_VALUES + 1).to_pylist()
    if isinstance(given, Sized):
        values = list(islice(given, MOST_VALUES + 1))  # type: ignore[call-overload]
        return values if len(values) <= MOST_VALUES else [*values[:-1], _MORE]
    values, until_s = [], runtime.monotonic() + _ENDLESS_S
    for value in given:
        if len(values) == MOST_ENDLESS or (len(values) >= _LEAST_VALUES and runtime.monotonic() > until_s):
            return [*values, _MORE]
        values.append(value)
    return values


_TABLES = ("DataFrame", "LazyFrame", "Table", "RecordBatch")


def _kind_of_table(given: object) -> tuple[str, str]:
    """Return the library and the class of a table. Both are empty for other values."""
    kinds = (each for each in type(given).__mro__ if each.__name__ in _TABLES)
    return next(((each.__module__.partition(".")[0], each.__name__) for each in kinds), ("", ""))


def side_by_side(values: Mapping[str, Sequence[object]]) -> Iterator[dict[str, object]]:
    """Yield the variables of each request. A shorter list starts again."""
    for number in range(max(map(len, values.values()))):
        yield {name: each[number % len(each)] for name, each in values.items()}


def in_time(
    later: Iterable[dict[str, object]], count: int, limit_s: float, say: Callable[[str], object], why: str
) -> Iterator[dict[str, object]]:
    """Yield the variables after the first, of `count` in all. End early if the caller needs too long for all of them.

    Args:
        why: What takes the time, for the messages.
    """
    began_s, is_told = runtime.monotonic(), False
    for done, variables in enumerate(islice(later, count - 1), 1):
        took_s = runtime.monotonic() - began_s
        all_s = took_s / done * count if took_s > _ESTIMATE_S else 0.0
        if all_s > limit_s and count > _LEAST_VALUES:
            if done >= _LEAST_VALUES:
                say(
                    f"Only the first {done:,} values are prepared, and repeated. All {count:,} would take about "
                    f"{duration(math.ceil(all_s))}, because {why}. --requests lifts this limit."
                )
                return
        elif all_s > _SLOW_S and not is_told:
            is_told = True
            say(f"Preparing {count:,} values takes about {duration(math.ceil(all_s))}, because {why}.")
        yield variables


class Argument(NamedTuple):
    """An argument of a step that the notebook computes for each value of `--each`.

    Attributes:
        slot: Its position, or its keyword.
        first: Its value in the workflow.
    """

    step: str
    slot: int | str
    node: ast.expr
    first: object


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
        return made + sum(name in variables for name in _names(node))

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
                if is_lazy or of_steps.intersection(_names(node)) or list(find(((value,),), Ref)):
                    return None
                found.append(Argument(step.name, slot, node, value))
                uses -= count
        if uses or any(isinstance(node, ast.Starred) for node in call.args):
            return None
    return found or None


def rows_of(
    arguments: Sequence[Argument], later: Iterable[Mapping[str, object]], names: dict[str, Any]
) -> list[tuple[object, ...]]:
    """Return the values of the arguments for each request: those of the workflow, then for each set of variables.

    The variables are assigned in `names`, where the functions that the arguments call can read them too.
    """
    whole = ast.Expression(ast.Tuple([each.node for each in arguments], ast.Load()))
    code = compile(ast.fix_missing_locations(whole), "<--each>", "eval")
    rows = [tuple([each.first for each in arguments])]
    for variables in later:
        names.update(variables)
        try:
            rows.append(eval(code, names))  # noqa: S307  # The user's own expressions, in their own notebook.
        except Exception as error:  # noqa: BLE001  # They may raise anything.
            cause = f"{type(error).__name__}: {error}"
            raise MagicError(f"{MAGIC}: the arguments fail for value {len(rows) + 1:,} of --each: {cause}") from None
    return rows


def _names(node: ast.AST) -> list[str]:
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
