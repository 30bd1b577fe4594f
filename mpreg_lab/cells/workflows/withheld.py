"""Takes the secrets out of exported code, which then gets them from variables.

For example, `query('reader', 'Zq9x7Kd3')` becomes `query('reader', pw)`, and a line `pw = 'Zq9x7Kd3'` is left out.
"""

from __future__ import annotations

import ast
import keyword
import re
from collections.abc import Iterator

from mpreg_lab.workflow.steps.masking import Mask


class Withheld:
    """Replaces the literals with secrets in the texts of one export.

    Attributes:
        names: The variables that the texts need for that.
    """

    def __init__(self) -> None:
        self._mask = Mask()
        self._variables: dict[str, str] = {}
        self._taken = {"os", "sys", "text", "workflow", "client"}  # Scripts have these.

    @property
    def names(self) -> list[str]:
        return list(self._variables.values())

    def __call__(self, code: str) -> str:
        """Return code without its secrets."""
        tree = ast.parse(code)
        definitions = {each.value: each for each in tree.body if _assigned_text(each)}  # type: ignore[attr-defined]
        assigned = [each for each in ast.walk(tree) if isinstance(each, ast.Name) and type(each.ctx) is ast.Store]
        self._taken |= {each.id for each in assigned} - {_assigned_text(each) for each in definitions.values()}
        rows = [row.encode() for row in code.split("\n")]  # The columns of nodes count bytes.
        edits: list[tuple[ast.expr | ast.stmt, str]] = []
        for node, name in _literals(tree, ""):
            if text := self._expression(node.value, name):  # type: ignore[arg-type]
                is_own = node in definitions and text == name
                edits.append((definitions[node], "") if is_own else (node, text))
        for place, text in sorted(edits, key=lambda edit: (edit[0].lineno, edit[0].col_offset), reverse=True):
            first, last = place.lineno - 1, (place.end_lineno or place.lineno) - 1
            before, after = rows[first][: place.col_offset], rows[last][place.end_col_offset :]
            if isinstance(place, ast.stmt):
                alone = not before and not after.strip()
                rows[first : last + 1] = [] if alone else [before + b"pass" + after]
            else:
                rows[first : last + 1] = [before + text.encode() + after]
        return b"\n".join(rows).decode()

    def _expression(self, value: str | bytes, name: str) -> str:
        """Return the code for a text with secrets. Empty: it has none."""
        text = value if isinstance(value, str) else value.decode("latin-1")
        pieces = self._mask.pieces(text, name)
        if not any(holder for _, holder in pieces):
            return ""
        codes = [self._variable(piece, holder) if holder else repr(piece) for piece, holder in pieces]
        code = codes[0] if len(codes) == 1 else f"({' + '.join(codes)})"
        return code if isinstance(value, str) else f"{code}.encode('latin-1')"

    def _variable(self, secret: str, holder: str) -> str:
        if secret not in self._variables:
            name = re.sub(r"\W|^(?=\d)", "_", holder, flags=re.ASCII)
            while name in self._taken or name.upper() in map(str.upper, self.names) or keyword.iskeyword(name):
                name += "_"
            self._variables[secret] = name
        return self._variables[secret]


def _assigned_text(statement: ast.AST) -> str:
    """Return the variable of a statement such as `name = 'text'`. Empty for others."""
    match statement:
        case ast.Assign([ast.Name(name)], ast.Constant(str())):
            return name
    return ""


def _literals(node: ast.AST, name: str) -> Iterator[tuple[ast.Constant, str]]:
    """Yield the texts in some code, each with its variable, keyword or key."""
    match node:
        case ast.Constant(str() | bytes()):
            yield node, name
        case ast.JoinedStr() | ast.TemplateStr() | ast.pattern():
            return  # No expression can stand for a part of these.
        case ast.Assign([ast.Name(target)], value) | ast.AnnAssign(ast.Name(target), _, ast.expr() as value):
            yield from _literals(value, target)
        case ast.keyword(str(key), value):
            yield from _literals(value, key)
        case ast.Dict(keys, values):
            for entry, value in zip(keys, values, strict=True):
                yield from _literals(entry, "") if entry else ()
                yield from _literals(value, str(entry.value) if isinstance(entry, ast.Constant) else "")
        case _:
            for child in ast.iter_child_nodes(node):
                yield from _literals(child, name if isinstance(node, ast.List | ast.Tuple) else "")
