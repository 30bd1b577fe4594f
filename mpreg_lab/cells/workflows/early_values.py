"""Keeps what the notebook has evaluated for the steps of a cell, so that a line that runs again does not repeat it.

    pairs = list(heapq.merge(next(batches), extra))

The notebook evaluates the argument before the run, and then finds that no node can receive it. When it finishes the
line itself, the text has a variable in place of that argument: `pairs = list(<evaluated 0>)`. A second evaluation
would skip a batch.
"""

from __future__ import annotations

import ast
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

from mpreg_lab.cells.reading.trees import at, copied_tree, load
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.steps.containers import find

T = TypeVar("T")
Span = tuple[int, int, int | None, int | None]
"""The first line and column of an expression, and its last ones. All parts of a cell keep the lines of the whole."""


def span_of(node: ast.expr) -> Span:
    """Return the place of an expression in its text."""
    return node.lineno, node.col_offset, node.end_lineno, node.end_col_offset


class Replacements(NamedTuple):
    """The variables that stand for evaluated parts of a text.

    Attributes:
        arguments: The variable for each argument.
        loops: For each fan-out, its loop variables, and the variable with their values for all items.
    """

    arguments: Mapping[Span, str] = {}
    loops: Mapping[Span, tuple[Sequence[str], str]] = {}

    def joined(self, other: Replacements) -> Replacements:
        """Return these and further ones, which take precedence."""
        return Replacements({**self.arguments, **other.arguments}, {**self.loops, **other.loops})

    def apply(self, tree: ast.Module) -> ast.Module:
        """Return a syntax tree that reads these variables."""
        if not (self.arguments or self.loops):
            return tree
        replaced: dict[ast.AST, ast.AST] = {}
        for node in ast.walk(tree):
            if isinstance(node, ast.ListComp | ast.DictComp) and span_of(node) in self.loops:
                variables, items = self.loops[span_of(node)]
                target = ast.Tuple([ast.Name(name, ast.Store()) for name in variables], ast.Store())
                node.generators = [ast.comprehension(at(node, target), at(node, load(items)), [], 0)]
            elif isinstance(node, ast.expr) and span_of(node) in self.arguments:
                replaced[node] = at(node, load(self.arguments[span_of(node)]))
        return copied_tree(tree, replaced)


class EarlyValues:
    """The arguments with calls, and the items of the fan-outs, of one execution of a cell."""

    def __init__(self) -> None:
        self._arguments: dict[Span, list[Any]] = {}
        self._items: dict[Span, tuple[Sequence[str], Sequence[tuple[Any, ...]]]] = {}

    def note_argument(self, span: Span, value: T) -> T:
        """Note a value of an argument, and return it. In a fan-out, there is one for each item."""
        self._arguments.setdefault(span, []).append(value)
        return value

    def note_items(self, fan_out: ast.expr, variables: Sequence[str], items: Sequence[tuple[Any, ...]]) -> None:
        """Note the values of the loop variables for each item of a fan-out."""
        self._items[span_of(fan_out)] = variables, items

    def note_loop(self, fan_out: ast.expr, iterable: ast.expr, items: Iterator[Any]) -> None:
        """Note the iterator with which the notebook runs the loop of a fan-out. It evaluates the arguments itself."""
        inside = span_of(fan_out)
        self._arguments = {span: found for span, found in self._arguments.items() if not _contains(inside, span)}
        self._arguments[span_of(iterable)] = [items]

    def clear(self) -> None:
        """Let go of the values."""
        self._arguments.clear()
        self._items.clear()

    def for_lines(self, lines: Collection[int]) -> tuple[Replacements, dict[str, Any]]:
        """Return the replacements for some lines, and the values of their variables."""
        values: dict[str, Any] = {}
        arguments: dict[Span, str] = {}
        loops: dict[Span, tuple[Sequence[str], str]] = {}
        left = {span: found for span, found in self._arguments.items() if span[0] in lines}
        names = {span: f"<evaluated {span[0]}:{span[1]}>" for span in left}
        for span, (variables, items) in self._items.items():
            of_items = {each: left.pop(each) for each in list(left) if _contains(span, each)}
            # Items that are results have no values yet, so their loops run again.
            if span[0] not in lines or _has_results([*items, *of_items.values()]):
                continue
            columns = {each: found for each, found in of_items.items() if len(found) == len(items)}
            name = f"<items {span[0]}:{span[1]}>"
            values[name] = [(*item, *more) for item, *more in zip(items, *columns.values(), strict=True)]
            loops[span] = [*variables, *(names[each] for each in columns)], name
            arguments |= {each: names[each] for each in columns}
        for span, found in left.items():
            if len(found) == 1 and not _has_results(found):
                arguments[span] = names[span]
                values[names[span]] = found[0]
        return Replacements(arguments, loops), values


def _contains(outer: Span, inner: Span) -> bool:
    return outer[:2] <= inner[:2] and (inner[2] or 0, inner[3] or 0) <= (outer[2] or 0, outer[3] or 0)


def _has_results(values: Sequence[Any]) -> bool:
    return bool(find((values,), Ref))
