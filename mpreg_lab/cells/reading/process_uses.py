"""Finds code whose result depends on its process, so that a node would silently give another one.

table[list(set(table.columns) - {"target"})]    # Each process has its own hashes of texts.
hash(name) % 10
[kind() for kind in Model.__subclasses__()]     # A node has only the classes that it has received.
rate.cache_clear()                              # The notebook and the other nodes keep their values.
Workspace()                                     # Its `__del__` would remove the files while the notebook has a copy.
"""

from __future__ import annotations

import ast
import os
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from inspect import getattr_static
from types import FunctionType
from typing import Any, NamedTuple

from mpreg_lab.values.inspection.bytecode import mentions

from .set_flow import OrderedUse, definition_of_function, name_of
from .text_flow import TextFlow

_NAMES = frozenset(("hash", "__subclasses__", "cache_clear"))
_REMOVE = frozenset(("rmtree", "remove", "unlink", "rmdir", "cleanup"))


class ProcessUse(NamedTuple):
    """An expression that needs the notebook's process.

    Attributes:
        node: The expression, or a function whose source is not available.
        reason: The rest of a sentence about its line.
        remedy: What to write if the line must be a step. Empty: the doubt is too weak to refuse such a line.
    """

    node: ast.AST | FunctionType
    reason: str
    remedy: str = ""


def have_equal_hashes() -> bool:
    """Whether this process and the nodes that it starts have the same hashes of texts."""
    return not sys.flags.hash_randomization and os.environ.get("PYTHONHASHSEED") == "0"


class ProcessUses:
    """Examines some statements, and the functions of the user that they reach."""

    def __init__(
        self, work: Sequence[ast.AST], namespace: Mapping[str, Any], functions: Collection[FunctionType]
    ) -> None:
        self._work = work
        self._namespace = namespace
        self._functions = functions

    @cached_property
    def _texts(self) -> TextFlow:
        return TextFlow(self._work, self._namespace, self._functions)

    def may_have_text(self, node: ast.AST) -> bool:
        """See `TextFlow`."""
        return self._texts.may_have_text(node)

    def of_sets(self, uses: Iterable[OrderedUse]) -> Iterator[ProcessUse]:
        """Yield those uses of sets whose order differs on a node even if the node makes the set."""
        for use in () if have_equal_hashes() else uses:
            if use.reaches_result and self.may_have_text(use.node):
                yield use_of_set(use, can_refuse=use.is_certain)

    def of_calls(self) -> Iterator[ProcessUse]:
        """Yield the uses of `hash`, `__subclasses__` and `cache_clear`."""
        named = [each for each in self._functions if not _NAMES.isdisjoint(mentions(each.__code__).names)]
        trees = [*self._work, *filter(None, map(definition_of_function, named))]
        for function in named:
            if definition_of_function(function) is None:
                yield from self._in_bytecode(function)
        for tree in trees:
            nodes = list(ast.walk(tree))
            if not _NAMES.isdisjoint(name_of(node) for node in nodes if isinstance(node, ast.Name | ast.Attribute)):
                yield from self._in_tree(tree, nodes)

    def of_owners(self) -> Iterator[ProcessUse]:
        """Yield the calls that make an object whose `__del__` removes files."""
        owners = {each.name for each in self._work if isinstance(each, ast.ClassDef) and _removes_at_end(each)}
        for function in self._functions:
            if function.__name__ == "__del__" and not _REMOVE.isdisjoint(function.__code__.co_names):
                classes = ((name, value) for name, value in self._namespace.items() if issubclass(type(value), type))
                owners |= {name for name, kind in classes if getattr_static(kind, "__del__", None) is function}
        for tree in (*self._work, *filter(None, map(definition_of_function, self._functions))) if owners else ():
            for node in ast.walk(tree):
                if isinstance(node, ast.Call) and (name := name_of(node.func)) in owners:
                    yield ProcessUse(node, f"makes a {name}, whose __del__ would remove its files on a node")

    def _in_bytecode(self, function: FunctionType) -> Iterator[ProcessUse]:
        """Read the names of a function without source as if they were its body."""
        names = mentions(function.__code__)
        nodes: list[ast.expr] = [ast.Attribute(ast.Name(""), name) for name in sorted(_NAMES & names.names)]
        if (
            "hash" in names.variables
            and function.__name__ != "__hash__"
            and "hash" not in function.__code__.co_freevars
        ):
            nodes.append(ast.Name("hash"))
        tree = ast.Tuple(nodes)
        yield from (use._replace(node=function) for use in self._in_tree(tree, list(ast.walk(tree))))

    def _in_tree(self, tree: ast.AST, nodes: list[ast.AST]) -> Iterator[ProcessUse]:
        calls = {node.func: node for node in nodes if isinstance(node, ast.Call)}
        # Only dicts and sets see the result of this method.
        hidden = {part for node in nodes if getattr(node, "name", "") == "__hash__" for part in ast.walk(node)}
        assigned = {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
        assigned |= {node.arg for node in nodes if isinstance(node, ast.arg)}
        has_hash = "hash" not in assigned and self._namespace.get("hash", hash) is hash and not have_equal_hashes()
        for node in nodes:
            match node:
                case ast.Name("hash") if has_hash and node not in hidden:
                    if node not in calls or any(map(self.may_have_text, calls[node].args)):
                        reason = "uses hash(), which gives other numbers for texts in each process"
                        yield ProcessUse(node, reason, "Use zlib.crc32(text.encode()), or hash(int(number))")
                case ast.Attribute(attr="__subclasses__"):
                    reason = "uses __subclasses__(), and a node has only the classes that it has received"
                    yield ProcessUse(node, reason, "Keep the classes in a list or a dict")
                case ast.Attribute(cached, "cache_clear"):
                    # A function that fills the cache too only manages its own memory.
                    if not isinstance(tree, ast.FunctionDef) or name_of(cached) not in map(name_of, calls):
                        yield ProcessUse(node, "calls cache_clear(), which must reach the notebook and all nodes")


def _removes_at_end(definition: ast.ClassDef) -> bool:
    methods = [each for each in definition.body if isinstance(each, ast.FunctionDef) and each.name == "__del__"]
    calls = (node for each in methods for node in ast.walk(each) if isinstance(node, ast.Call))
    return any(name_of(call.func) in _REMOVE for call in calls)


def use_of_set(use: OrderedUse, *, can_refuse: bool) -> ProcessUse:
    """Describe the use of a set's order."""
    text = ast.unparse(use.node)
    place = f" in {use.function}()" if use.function else ""
    reason = f"uses the order of the set {text!r}{place}, which differs on a node"
    return ProcessUse(use.node, reason, f"Use sorted({text}) wherever the order matters" if can_refuse else "")
