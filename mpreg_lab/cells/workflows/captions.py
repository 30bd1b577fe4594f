"""Names the steps of a cell with the code that the user has written, and tells them from the helper steps."""

from __future__ import annotations

import ast
import builtins
import re
from bisect import bisect_right
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

from msgspec.structs import replace

from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.support.parsing import parse_expression
from mpreg_lab.types import StepName
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.model import Ref, Step
from mpreg_lab.workflow.steps.blocks import UNPACKS, body_of, variable

from .brief_code import is_brief, is_instant
from .flow import Flow
from .joining import Groups
from .rewriting import statements_of
from .syntax import ZIP, Line, Source, without_options

_LONGEST = 200
_CHARTS = frozenset({"bar", "barh", "contourf", "heatmap", "matshow", "pie", "scatter"})
"""Calls that draw the data of a figure, besides those of `conventions.plots`."""
_VERSION = re.compile(r" \(\d+\)$")
_CALLED = re.compile(r"(?<![\w.])([^\W\d]\w*)\(")


class Evaluated(NamedTuple):
    """A line of the notation after its evaluation.

    Attributes:
        step: Its own step, or one of its fan-out. None: the fan-out is empty.
        arguments: The code of each step for an expression in its arguments, by the name of the step.
        items: The step that lists the items of its fan-out. None: it has no such step of its own.
    """

    line: Line
    step: Step | None
    arguments: Mapping[str, str]
    items: str | None

    @property
    def function(self) -> object:
        """The function of the step, if it is sent with it."""
        return self.step.args[0] if self.step is not None and self.step.args else None

    @property
    def is_part(self) -> bool:
        """See `CellLine.is_part`. A variable that can keep its value from the notebook is not one."""
        if self.step is None or self.function is not variable:
            return False
        return all(version is None or type(version) is Ref for version in self.step.args[3:])

    @property
    def is_fan_out(self) -> bool:
        """Whether it has a step for each item."""
        return self.line.is_group or self.line.items is not None


def captions(
    source: Source, namespace: Mapping[str, object], flow: Flow, lines: Collection[Evaluated]
) -> dict[str, CellLine]:
    """Return what each step and fan-out is in the cell."""
    statements = [written.node for written in statements_of(source, namespace)]
    starts = list(map(_start, statements))

    def statement_at(node: ast.stmt) -> ast.stmt:
        return statements[max(0, bisect_right(starts, _start(node)) - 1)]

    joined: dict[ast.stmt, list[ast.stmt]] = {}
    for group in Groups(flow).ordered:
        members = list(dict.fromkeys(statement_at(member.node) for member in group))
        if len(members) > 1:
            joined |= dict.fromkeys(members, members)

    by_statement: dict[ast.stmt, list[Evaluated]] = {}
    for evaluated in lines:
        by_statement.setdefault(statement_at(evaluated.line.statement), []).append(evaluated)

    found: dict[str, CellLine] = {}
    for statement, of_statement in by_statement.items():
        place = f"line {statement.lineno}"
        own = _own_lines(statement, of_statement, is_joined=statement in joined)
        for evaluated in of_statement:
            line = evaluated.line
            if line.name not in own:
                label = _VERSION.sub("", line.name)
                found[line.name] = CellLine(place, label, is_helper=True, is_part=evaluated.is_part)
            elif statement in joined and body_of(evaluated.function) and not evaluated.is_fan_out:
                found[line.name] = _of_joined(source, joined[statement], namespace)
            else:
                found[line.name] = _of_line(source, statement, evaluated, is_alone=len(own) == 1)
            is_code = line.is_expression or body_of(evaluated.function) is not None
            found[line.name] = replace(found[line.name], is_code=is_code, arguments={} if is_code else _arguments(line))
            if line.name not in own or is_brief(joined.get(statement, [statement]), namespace):
                found[line.name] = replace(found[line.name], is_brief=True)
            if evaluated.is_part or is_instant(joined.get(statement, [statement]), namespace):
                found[line.name] = replace(found[line.name], is_instant=True)
            of_inputs = _of_inputs(evaluated, place, namespace)
            found |= of_inputs
            for name in (line.name, *of_inputs) if line.waits else ():
                found[name] = replace(found[name], waits=tuple([wait.reason for wait in line.waits]))
    return found


def _start(node: ast.stmt) -> tuple[int, int]:
    return node.lineno, node.col_offset


def _own_lines(statement: ast.stmt, lines: Sequence[Evaluated], *, is_joined: bool) -> set[StepName]:
    """Return the names of the lines that do the work of a statement."""
    working = [evaluated for evaluated in lines if evaluated.function is not variable]
    fan_outs = [evaluated.line.name for evaluated in working if evaluated.is_fan_out]
    if isinstance(statement, ast.For) and fan_outs and not is_joined:
        return set(fan_outs)  # The others append the results, and leave the last item in the variable of the loop.
    names = [evaluated.line.name for evaluated in working]
    own = {evaluated.line.name for evaluated in working if not _only_rearranges(evaluated.line)}
    return own or set(names[:1])


def _only_rearranges(line: Line) -> bool:
    """Whether a line takes one name out of an unpacked value, or pairs the results of a fan-out with their keys."""
    match line.statement.value:
        case ast.DictComp(generators=[ast.comprehension(iter=ast.Call(func=ast.Name(id=function)))]):
            return function == ZIP
    return line.text.endswith(UNPACKS)


def _of_line(source: Source, statement: ast.stmt, evaluated: Evaluated, *, is_alone: bool) -> CellLine:
    line = evaluated.line
    name = _VERSION.sub("", line.name)
    if isinstance(statement, ast.Assign) and is_alone:
        label = " = ".join(map(source.segment, statement.targets))
        below = source.segment(statement.value)
    elif evaluated.is_fan_out or not is_alone:
        label = name
        below = line.text if name.isidentifier() and not body_of(evaluated.function) else ""
    elif isinstance(statement, ast.Expr):
        label, below = source.segment(statement.value), ""
    else:
        return _of_statements(source, [statement])
    title = ""
    if not line.name.isidentifier():
        title = f"{label} = {below}" if below else label
    return CellLine(f"line {statement.lineno}", label[:_LONGEST], below[:_LONGEST], title[:_LONGEST])


def _arguments(line: Line) -> dict[str, str]:
    """Return `CellLine.arguments` for a line that calls a function."""
    value = line.statement.value
    call = without_options(value.elt if isinstance(value, ast.ListComp) else value)
    if not isinstance(call, ast.Call):
        return {}
    positional = takewhile(lambda argument: not isinstance(argument, ast.Starred), call.args)
    given = {str(position): argument for position, argument in enumerate(positional)}
    given |= {keyword.arg: keyword.value for keyword in call.keywords if keyword.arg}
    return {key: ast.unparse(argument)[:_LONGEST] for key, argument in given.items() if any(free_names(argument))}


def _of_joined(source: Source, statements: Sequence[ast.stmt], namespace: Mapping[str, object]) -> CellLine:
    """Label joined lines with the one that matters most. Their title has the first one."""
    caption = _of_statements(source, statements)
    if not caption.below:  # They are one line, which the label has whole.
        return caption
    main = max(statements, key=lambda statement: _importance(statement, namespace))
    return replace(caption, label=_of_statements(source, [main]).label)


def _importance(statement: ast.stmt, namespace: Mapping[str, object]) -> tuple[int, ...]:
    """Rank a statement. Of several fits, the last one is usually that of the model, after those of its scalers."""
    functions = [node.func for node in ast.walk(statement) if isinstance(node, ast.Call)]
    names = [getattr(function, "attr", None) or getattr(function, "id", "") for function in functions]
    is_slow = any(catalog.takes_long(name) and name != "fit_transform" for name in names)
    return (
        statement.lineno if is_slow else 0,
        _calls_own_function(ast.unparse(statement), namespace),
        any(conventions.plots(name) or name in _CHARTS for name in names),
        not is_brief([statement], namespace),
        isinstance(statement, ast.For | ast.While),
        not any(conventions.opens_figure(name) or conventions.closes_figure(name) for name in names),
    )


def _of_statements(source: Source, statements: Sequence[ast.stmt]) -> CellLine:
    """Name a step after its first line, and list all lines that it has."""
    first = statements[0]
    label = source.segment(first)
    if hasattr(first, "body") or isinstance(first, ast.Match):
        label = source.lines[first.lineno - 1].partition("  #")[0].strip()
    spans: list[list[int]] = []
    for statement in statements:
        last = statement.end_lineno or statement.lineno
        if spans and not _has_code(source.lines[spans[-1][1] : statement.lineno - 1]):
            spans[-1][1] = last
        else:
            spans.append([statement.lineno, last])
    if spans == [[first.lineno, first.lineno]]:
        label = "; ".join(map(source.segment, statements))[:_LONGEST]
        return CellLine(f"line {first.lineno}", label, title=label)
    numbers = ", ".join(str(start) if start == end else f"{start}\N{EN DASH}{end}" for start, end in spans)
    label = label[:_LONGEST]
    return CellLine(f"lines {numbers}", label, f"lines {numbers}", f"{label} …")


def _has_code(lines: Sequence[str]) -> bool:
    return any(line.strip()[:1] not in ("", "#") for line in lines)


def _of_inputs(evaluated: Evaluated, place: str, namespace: Mapping[str, object]) -> dict[str, CellLine]:
    """Describe the steps for arguments and items. One that calls a function of the user is work of its own."""
    found = {}
    for name, code in evaluated.arguments.items():
        is_helper = not _calls_own_function(code, namespace)
        found[name] = CellLine(place, code[:_LONGEST], is_helper=is_helper, owner=evaluated.line.name, is_code=True)
        found[name] = replace(found[name], is_brief=_holds(is_brief, code, namespace))
        found[name] = replace(found[name], is_instant=_holds(is_instant, code, namespace))
    if evaluated.items is not None:
        code = evaluated.line.loops
        found[evaluated.items] = CellLine(place, code[:_LONGEST], is_helper=not _calls_own_function(code, namespace))
        found[evaluated.items] = replace(found[evaluated.items], is_brief=_holds(is_brief, f"[0 {code}]", namespace))
    return found


def _holds(judge: Callable[..., bool], code: str, namespace: Mapping[str, object]) -> bool:
    try:
        return judge([parse_expression(f"({code})")], namespace)
    except SyntaxError:  # A caption need not be code.
        return False


def _calls_own_function(code: str, namespace: Mapping[str, object]) -> bool:
    for name in _CALLED.findall(code):
        if name in namespace:
            module = getattr(namespace[name], "__module__", None)
            if isinstance(module, str) and not is_library(module):
                return True
        elif not hasattr(builtins, name):
            return True  # The cell defines it, or the cluster has it.
    return False
