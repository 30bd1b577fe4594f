"""Which differences a warning about a lost change can explain: the object that it names, and what follows from that."""

from __future__ import annotations

import ast
import re

_LOSS = re.compile(
    r"(?:a copy of|has changed|assigns) '(\w+).*(?:cannot see that change|cannot rely on that|do not see)"
)
_UNSEEDED = re.compile("not follow (the|that) seed")
_EFFECTS = {"print": "printed", "open": "files", "save": "files", "write": "files", "raise": "error", "assert": "error"}


def excused(said: str, setup: str, cell: str) -> set[str]:
    """Return the variables that may differ after these messages, and "printed", "files", "value" or "error"."""
    affected = {*_LOSS.findall(said), *(["random"] if _UNSEEDED.search(said) else [])}
    last = ast.parse(cell).body[-1]
    flows = [*_flows(ast.parse(setup).body, set()), *_flows(ast.parse(cell).body, set())]
    flows += [(_words(last), {"value"})] if isinstance(last, ast.Expr) else []
    while more := {name for read, written in flows if read & affected for name in written} - affected:
        affected |= more
    return affected


def _flows(statements: list[ast.stmt], conditions: set[str]) -> list[tuple[set[str], set[str]]]:
    """Return what each statement depends on, and what it may change."""
    found = []
    for node in statements:
        if isinstance(node, ast.FunctionDef | ast.ClassDef):
            found.append((_words(node), {node.name}))
        elif hasattr(node, "body"):
            heads = [each for each in ast.iter_child_nodes(node) if isinstance(each, ast.expr | ast.withitem)]
            inner = conditions.union(*map(_words, heads))
            if any(isinstance(each, ast.Break | ast.Continue | ast.Try) for each in ast.walk(node)):
                inner |= _words(node)
            found += [(inner, _changed(head)) for head in heads]
            found += _flows([each for each in ast.iter_child_nodes(node) if each not in heads], inner)
        else:
            found.append((conditions | _words(node), _changed(node)))
    return found


def _words(node: ast.AST) -> set[str]:
    return set(re.findall(r"[^\W\d]\w*", ast.unparse(node)))


def _changed(node: ast.AST) -> set[str]:
    targets = [each for each in ast.walk(node) if isinstance(getattr(each, "ctx", None), ast.Store | ast.Del)]
    match node:
        case ast.Expr(ast.Call(ast.Attribute(owner))):
            targets.append(owner)
    names = {re.split(r"\W", ast.unparse(target))[0] for target in targets}
    return names | {_EFFECTS[word] for word in _words(node) & _EFFECTS.keys()}
