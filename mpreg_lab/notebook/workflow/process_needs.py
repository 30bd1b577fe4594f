"""Finds the lines of a cell whose steps would give another result, because a node is another process."""

from __future__ import annotations

import ast
import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from types import FunctionType
from typing import Any

from mpreg_lab.cells.reading.process_uses import ProcessUse, ProcessUses
from mpreg_lab.cells.reading.scopes import Definition, assigned_names
from mpreg_lab.cells.reading.set_flow import definition_of_function
from mpreg_lab.cells.reading.set_search import Reach
from mpreg_lab.cells.workflows.set_orders import SetOrders, names_in_code
from mpreg_lab.cells.workflows.translation import Cell
from mpreg_lab.earlier_cells import texts_of
from mpreg_lab.parallel_loops.runtime.preparing.unsent_state import UnsentState


def process_needs(cell: Cell, text: str, namespace: Mapping[str, Any], *, on_threads: bool) -> dict[int, ProcessUse]:
    """Return why lines that would be steps need the notebook. Threads have its process, but they get copies of sets."""
    steps, here = [each.node for each in cell.flow.steps], [each.node for each in cell.flow.here]
    if not steps:
        return {}
    variables = {**namespace, **_imported_by(here)}
    sets = SetOrders(cell.groups, cell.lines.values(), variables, here)
    uses = list(sets.of_copies)
    unsent = None
    if not on_threads:
        process = ProcessUses([*here, *steps], variables, sets.functions)
        uses += [*process.of_sets(sets.uses), *sets.in_steps([*process.of_calls(), *process.of_owners()])]
        unsent = UnsentState([*texts_of(namespace), text], variables, here)
    if not uses and (unsent is None or unsent.is_empty):
        return {}
    uses.sort(key=lambda use: not use.remedy)
    code = _Code([*here, *steps], variables, sets.functions)
    needs = {}
    for step in steps:
        trees, functions = code.reached_by(step)
        nodes = {*functions, *(node for tree in trees for node in ast.walk(tree))}
        need = next((use for use in uses if use.node in nodes), None)
        if need is None and unsent is not None:
            need = unsent.need_of(trees)
        if need is not None:
            needs[step.lineno] = need
    return needs


class _Code:
    """The definitions of a cell, which have not run yet, and the methods of objects that its steps may make."""

    def __init__(
        self, nodes: Sequence[ast.stmt], variables: Mapping[str, Any], functions: Iterable[FunctionType]
    ) -> None:
        self._variables = variables
        self._by_name: dict[str, list[ast.AST]] = defaultdict(list)
        for node in nodes:
            if isinstance(node, ast.ClassDef):
                methods = [each for each in node.body if isinstance(each, ast.FunctionDef)]
                for method in methods:
                    self._by_name[node.name if method.name.startswith("__") else method.name].append(method)
                self._by_name[node.name].append(ast.Tuple([*node.bases, ast.Name(node.name)]))
            elif isinstance(node, Definition) or isinstance(getattr(node, "value", None), ast.Lambda | ast.Name):
                for name in assigned_names(node):
                    self._by_name[name].append(node)
        for function in functions:
            if "." in function.__qualname__ and (definition := definition_of_function(function)) is not None:
                self._by_name[function.__name__].append(definition)

    def reached_by(self, statement: ast.stmt) -> tuple[list[ast.AST], list[FunctionType]]:
        """Return a statement with the source of the functions that it may call, and those of them that exist."""
        trees: list[ast.AST] = [statement]
        names: set[str] = set()
        for tree in trees:
            new = set(names_in_code([tree])) - names
            names |= new
            trees += [each for name in sorted(new) for each in self._by_name.get(name, ())]
        values = [self._variables[name] for name in sorted(names & self._variables.keys())]
        functions = Reach(values, names).functions
        return [*trees, *filter(None, map(definition_of_function, functions))], functions


def _imported_by(statements: Iterable[ast.stmt]) -> dict[str, Any]:
    """Return the variables that the imports of a cell will assign. `import_ahead` has loaded their modules."""
    found: dict[str, Any] = {}
    for node in statements:
        if isinstance(node, ast.Import):
            for each in node.names:
                module = each.name if each.asname else each.name.partition(".")[0]
                found[each.asname or module] = sys.modules.get(module)
        elif isinstance(node, ast.ImportFrom):
            of_module = getattr(sys.modules.get(node.module or ""), "__dict__", {})
            found |= {each.asname or each.name: of_module.get(each.name) for each in node.names}
    return found
