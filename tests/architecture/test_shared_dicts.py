"""Steps import modules and assign variables on other threads, so the package iterates only over copies of namespaces.

`tuple(names.items())` is no such copy: it creates pairs, which can start the garbage collector and so another thread.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import mpreg_lab

_NAMESPACE = re.compile(r"sys\.modules|vars\([^()]*(\([^()]*\))?\)|globals\(\)|[\w.]+\.(__dict__|__globals__|user_ns)")
_VIEW = re.compile(r"\.(items|keys|values)\(\)$")


def iterated(tree: ast.AST) -> Iterator[ast.expr]:
    for node in ast.walk(tree):
        if isinstance(node, (ast.For, ast.comprehension)):
            yield from (node.iter.body, node.iter.orelse) if isinstance(node.iter, ast.IfExp) else [node.iter]
        elif isinstance(node, ast.Call) and ast.unparse(node.func) in ("tuple", "set", "map", "filter"):
            yield from node.args


def unsafe_in(text: str) -> list[int]:
    return [each.lineno for each in iterated(ast.parse(text)) if _NAMESPACE.fullmatch(_VIEW.sub("", ast.unparse(each)))]


def test_no_module_iterates_over_a_namespace_without_copying_it() -> None:
    assert unsafe_in("tuple(sys.modules.items())\n[x for x in vars(kind)]\n[x for x in vars(kind).copy()]") == [1, 2]
    root = Path(mpreg_lab.__file__).parent
    found = [f"{path}:{line}" for path in root.rglob("*.py") for line in unsafe_in(path.read_text(encoding="utf-8"))]
    assert not found, "use .copy()"
