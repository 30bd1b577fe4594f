"""The rule of stages, for the calls outside of loops that leave the notebook although no option asks for it.

A call leaves if it is slow or the user's own, if it changes, draws and writes nothing, and if its steps cost less than
they may save. The lines above one that needs the notebook ask this, and so do the calls inside arguments:

    sales = pd.read_sql(query, con)
    sales["batch"] = uuid.uuid4().hex                 # stays: it is brief
    sales["risk"] = [rate(n) for n in sales.amount]   # leaves: `rate` only computes
    sales.to_csv("sales.csv")                         # stays: it writes
    sales.to_sql("rated", con)
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Mapping
from types import FunctionType, ModuleType
from typing import NamedTuple

from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import Object, Trait, reach
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.cells.reading.survey import FILES, Facts, Surveyor
from mpreg_lab.cells.reading.trees import Comprehension, assignment, at, copied_tree
from mpreg_lab.cells.workflows.rewriting import count_items
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.workflow.steps.blocks import VALUE

from .items import STEP_S, budget_for, cost_of

_IN_PROCESS = frozenset((Act.PLOTS, Act.SEEDS, Act.NEEDS_FRONTEND))


class Judgement(NamedTuple):
    """What the rule says of a statement or a call, before the values of its variables are known.

    Attributes:
        is_work: Whether it makes a call that is slow or the user's own.
        must_stay: Whether it changes, draws or writes something.
        changed: The variables of the cell whose objects a statement may change in place.
    """

    node: ast.AST
    facts: Facts
    is_work: bool
    must_stay: bool
    changed: frozenset[str] = frozenset()

    @property
    def writes(self) -> bool:
        """Whether it may write to a file, a database or a service."""
        return _writes(self.facts)

    @property
    def is_brief(self) -> bool:
        """Whether nothing in its code suggests that it takes long."""
        return not (self.facts.is_slow or (self.is_work and self.facts.may_be_slow))

    def is_worth_steps(
        self, values: Mapping[str, object], brief_count: int = 1, cost_of: Callable[[object], float] = cost_of
    ) -> bool:
        """Whether its items, and the copies of the notebook's values, cost less than a stage may.

        Args:
            brief_count: How many brief calls share one budget, as the items of a loop do.
        """
        budget_s = budget_for(is_slow=self.facts.is_slow, may_be_slow=not self.is_brief)
        if self.is_brief:
            budget_s /= brief_count
        loops = [each for each in ast.walk(self.node) if isinstance(each, ast.For | Comprehension)]
        cost_s = STEP_S * max((count_items(loop, values) for loop in loops), default=1)
        for name in sorted(self.facts.reads & values.keys()):
            if cost_s <= budget_s and not isinstance(values[name], FunctionType | ModuleType | type):
                cost_s += cost_of(values[name])
        return cost_s <= budget_s


class Judge:
    """Reads the statements of a cell in order.

    Args:
        is_seeded: Whether a global random generator has a seed before the cell.
        is_cached: Whether the cache may keep the results of what leaves. A draw would then be the same each time.
    """

    def __init__(self, namespace: Mapping[str, object], *, is_seeded: bool, is_cached: bool) -> None:
        self._surveyor = Surveyor(namespace, may_be_cached=False)
        self._is_seeded = is_seeded
        self._is_cached = is_cached

    def read(self, statement: ast.stmt) -> Judgement:
        """Judge the next statement. As the rest of a loop does, it may store the results of its calls anywhere."""
        of_calls = self._surveyor.peek(_without_stores(statement))
        changes_notebook = not of_calls.changes.isdisjoint(self._of_notebook())
        facts = self._surveyor.survey(statement)
        self._is_seeded |= Act.SEEDS in facts.effects.acts
        variables = self._surveyor.variables.items() if facts.changes else ()
        changed = frozenset(name for name, value in variables if not facts.changes.isdisjoint(reach(value)))
        must_stay = changes_notebook or self._has_effects(facts)
        return Judgement(statement, facts, _is_work(statement, facts), must_stay, changed)

    def peek(self, call: ast.expr) -> Judgement:
        """Judge an expression of the next statement. A copy of a variable would be no substitute for its value."""
        with self._surveyor.undone():
            facts = self._surveyor.survey(assignment(VALUE, call))
            outside = self._surveyor.objects_outside([VALUE])
            returned = {each for each in reach(self._surveyor.variable(VALUE)) if _is_data(each)}
        must_stay = not outside.isdisjoint(facts.changes | returned) or bool(facts.effects.local)
        return Judgement(call, facts, _is_work(call, facts), must_stay or self._has_effects(facts))

    def _of_notebook(self) -> set[Object]:
        """Return the objects that were there before the cell."""
        return self._surveyor.objects_outside(self._surveyor.variables.keys())

    def _has_effects(self, facts: Facts) -> bool:
        effects = facts.effects
        if _writes(facts):
            return True
        if facts.carries or not _IN_PROCESS.isdisjoint(effects.acts) or Act.RUNS_ALONE in effects.own_acts:
            return True
        if Act.DRAWS in effects.acts and self._is_seeded:
            return True
        return self._is_cached and (Act.DRAWS in effects.acts or facts.has_new_values)


def _writes(facts: Facts) -> bool:
    return FILES in facts.side_effects or any(access.writes for access in facts.effects.accesses)


def _is_work(node: ast.AST, facts: Facts) -> bool:
    """One file is read as fast in the notebook, where its content is needed. A loop can read many side by side."""
    parts = list(ast.walk(node))
    if any(isinstance(each, ast.For | Comprehension) for each in parts):
        return facts.is_work
    names = [ast.unparse(each.func).rpartition(".")[2] for each in parts if isinstance(each, ast.Call)]
    return bool(facts.effects.called) or any(map(catalog.is_slow_in_workflow, names))


def _is_data(each: Object) -> bool:
    return Trait.CONSTANT not in each.traits and each.code is None


def _without_stores(statement: ast.stmt) -> ast.stmt:
    """Return a statement that only evaluates what `table[key] = value` and `rows.append(value)` would store."""
    replaced: dict[ast.AST, ast.AST] = {}
    todo: list[ast.AST] = [statement]
    for node in todo:
        match node:
            case ast.Assign([ast.Subscript(ast.Name() | ast.Attribute(ast.Name(), "loc"), key)], value):
                replaced[node] = at(value, ast.Expr(ast.Tuple([value, *free_names(key)], ast.Load())))
            case ast.Expr(ast.Call(ast.Attribute(ast.Name(), name), [value], [])) if conventions.stores_arguments(name):
                replaced[node] = at(value, ast.Expr(ast.Tuple([value], ast.Load())))
            case ast.For() | ast.If():
                todo += [*node.body, *node.orelse]
    return copied_tree(statement, replaced)
