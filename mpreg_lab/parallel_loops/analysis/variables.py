"""The variables of one loop: which of them link an iteration to the next, and which belong to a single iteration."""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, cached_property
from typing import Any

from mpreg_lab.cells.reading import kinds
from mpreg_lab.cells.reading.objects import is_array
from mpreg_lab.cells.reading.scopes import Definition, free_names
from mpreg_lab.libraries import conventions
from mpreg_lab.parallel_loops.scope import Scope

from .accesses import (
    FIGURE,
    FILES,
    GENERATORS,
    OUTPUT,
    PROCESS,
    Accesses,
    AccessReader,
    Cost,
    is_distribution,
    sets_parameters,
    variable_in,
)
from .liveness import bound_by, header_of, jumps_in, liveness, statements_in

_NONE: frozenset[str] = frozenset()
_WRAPS_ITEMS = ("zip", "enumerate", "sorted", "reversed", "list")
_USE_AT_ONCE = (
    *("sum", "min", "max", "sorted", "sort", "any", "all", "join", "list", "tuple", "set", "frozenset", "Counter"),
    "next",
    *("apply", "agg", "transform", "minimize", "minimize_scalar", "curve_fit", "quad", "brentq", "solve_ivp", "odeint"),
)
_STATE = {
    FIGURE: "draws on the open figure",
    FILES: "writes to the same file in each iteration",
    OUTPUT: "shows something in the notebook, or needs it for input, a magic or a shell command",
    PROCESS: "uses `is`, id() or hash(), which give other answers for a copy of an object",
}


@dataclass(frozen=True)
class LoopContext:
    """What decides about a loop besides its text.

    Attributes:
        scope: The variables when it begins.
        seeded: The modules whose global generators have a seed, so that their numbers must be Python's.
        learned: Variables that the loop is known to change or to be unable to send, each with the reason.
        on_threads: Whether the work will run in this process.
        has_own_items: Whether the items are made for the loop, as the groups of a table are.
        is_hopeful: Whether to drop the suspicions that the check of the work can decide.
        figures: The variables of the `for` that get parts of a figure.
    """

    scope: Scope
    seeded: Collection[str] = ()
    learned: Mapping[str, str] = field(default_factory=dict)
    on_threads: bool = False
    has_own_items: bool = False
    is_hopeful: bool = False
    figures: Collection[str] = ()


class LoopVariables:
    """The variables of the body of a loop.

    Args:
        given: The variables that each iteration receives: those of the `for`, and values that were read ahead.
        may_own: The state that the work may have to itself in each iteration: FIGURE, and global generators.
        other: The reader of another version of the body.

    Attributes:
        own_items: The variables of the `for` whose objects no other code has, so that the work may change them.
        assigned: The variables that the body assigns.
        certain: Those that each iteration assigns.
        carried: The variables and the state whose right value exists only in the notebook, each with the reason.
        changed: The variables that exist before an iteration, and whose objects it changes.
        deep: Those of them of which it changes a part.
        models: The models that each iteration fits anew.
        generators: The random generators that it uses, as far as their numbers matter.
        own_state: The part of `may_own` that each iteration does have to itself.
    """

    def __init__(
        self,
        body: Sequence[ast.stmt],
        given: set[str],
        context: LoopContext,
        may_own: Collection[str],
        other: AccessReader | None = None,
    ) -> None:
        self.body = body
        self.given = given
        self.context = context
        self.own_items = {name for name in given if context.has_own_items and name.isidentifier()}
        targets = [ast.Name(name, ast.Store()) for name in given]
        loop = [*body, *targets]
        scope = context.scope
        if other is None:
            self.reader = AccessReader(
                scope.variables, scope.globals, loop, is_hopeful=context.is_hopeful, name_of_global=scope.name_of_global
            )
        else:
            self.reader = other.with_loop(loop)
        self._is_figure = cache(lambda name: name in context.figures or kinds.is_figure(self._outer(name)))
        self._statements = list(statements_in(body))
        self._captured: dict[str, set[str]] = defaultdict(set)
        self._find_captures()
        self.whole = self.accesses(*body)
        self.assigned = self.whole.assigns
        self.certain = liveness(body, given, self._reads).certain
        self._owners: dict[str, set[str]] = defaultdict(set)
        self._find_owners()
        self.models = {name for name in self.whole.fits if self._is_refitted(name)}
        self.changed: set[str] = set()
        self.deep: set[str] = set()
        self.generators: set[str] = set()
        self.own_state = {name for name in may_own if name in self.whole.reads and self._is_own_state(name)}
        self.carried: dict[str, str] = {}
        self._find_carried()

    def accesses(self, *nodes: ast.AST) -> Accesses:
        """Return what some code of the body does, also through functions that the body has defined."""
        found = Accesses()
        for node in nodes:
            found.add(self.reader.of(node))
        for name in list(found.reads) if self._captured else ():
            found.reads |= self._captured.get(name, _NONE)
        if any(map(self._is_figure, found.reads)):
            found.reads.add(FIGURE)
        return found

    def changed_by(self, accesses: Accesses) -> set[str]:
        """Return the variables outside of an iteration whose objects some code changes."""
        changed = {owner for name in accesses.changes for owner in self._outer_owners(name)}
        fitted = {owner for name in accesses.fits for owner in self._outer_owners(name)}
        fitted = {name for name in fitted if not is_distribution(self._outer(name))}
        # The items bring their models back, and so do the models that are fitted anew.
        return (changed | (fitted - self.given)) - self.models

    def is_inside(self, name: str) -> bool:
        """Whether a variable has another value in each iteration."""
        return name in self.assigned or name in self.given

    def aliases_of(self, name: str) -> set[str]:
        """Return the other names under which the loop reads an object, as when a global variable is an argument."""
        value = self._outer(name)
        return {other for other in self.whole.reads - {name} if value is not None and self._outer(other) is value}

    def relatives_of(self, names: Iterable[str]) -> set[str]:
        """Return the variables of an iteration that may share an object with some of these."""
        links = self._links
        sources = _closure(set(names), [(target, source) for target, source in links if source in self.assigned])
        results = _closure(set(names), [(source, target) for target, source in links])
        owners = {owner for name in names for owner in self._owners.get(name, ())}
        return {name for name in sources | results | owners if self.is_inside(name)}

    def arrays_with_views(self, names: Collection[str]) -> set[str]:
        """Return the temporaries that may share memory with one of these. Their copies would not."""
        found = set()
        for statement in self._statements if names else ():
            if isinstance(statement, ast.Assign) and (whole := _viewed_by(statement.value)) in self.assigned:
                views = bound_by(statement) - {whole}
                if views and (whole in names or not views.isdisjoint(names)):
                    found.add(whole)
        return found

    @cached_property
    def _links(self) -> list[tuple[str, str]]:
        """Each variable that a statement assigns or changes, with each variable of the iteration that it reads."""
        links = []
        for statement in self._statements:
            accesses = self.accesses(*header_of(statement))
            targets = accesses.assigns | accesses.changes
            links += [(target, source) for target in targets for source in accesses.reads if self.is_inside(source)]
        return links

    def _reads(self, node: ast.AST) -> set[str]:
        return self.accesses(node).reads

    def _outer(self, name: str) -> Any:
        """Return the value of a variable that the loop does not assign, or None."""
        return None if name in self.reader.unknown else self.context.scope.variables.get(name)

    def _find_captures(self) -> None:
        """Note what a variable brings along: the names in its functions, which are read later, and its figure."""
        nodes = (node for statement in self.body for node in ast.walk(statement))
        has_functions = any(isinstance(node, Definition | ast.GeneratorExp) for node in nodes)
        if not has_functions and FIGURE not in self.accesses(*self.body).reads:
            return
        for _ in range(2):  # In an inner loop, a value can come from a later line.
            for statement in self._statements:
                header = header_of(statement)
                accesses = self.accesses(*header)
                captured = accesses.reads & {FIGURE}
                for name in accesses.reads:
                    captured |= self._captured.get(name, set())
                for node in (node for part in header for node in ast.walk(part)):
                    if isinstance(node, Definition | ast.GeneratorExp) and not is_used_at_once(node, statement):
                        captured |= self._reads(node)
                # The result of a function that also draws is usually data.
                if accesses.cost is Cost.HEAVY and not isinstance(statement, Definition):
                    captured.discard(FIGURE)
                for name in accesses.assigns:
                    self._captured[name] |= captured

    # --- other names for the same object ---

    def _find_owners(self) -> None:
        """Note the variables of which each temporary may be a part, as after `row = rows[i]`."""
        for _ in range(2):
            for statement in self._statements:
                match statement:
                    case ast.Assign(targets, value):
                        self._note_owners(targets, self._wholes(value))
                    case ast.For(target, value):
                        self._note_owners([target], self._wholes(value))

    def _note_owners(self, targets: Sequence[ast.expr], wholes: set[str]) -> None:
        for name in (name for target in targets for name in bound_by(target)):
            self._owners[name] |= wholes
            for whole in wholes:
                self._owners[name] |= self._owners.get(whole, set())

    def _wholes(self, value: ast.expr) -> set[str]:
        match value:
            case ast.Tuple(parts):
                return {name for part in parts for name in self._wholes(part)}
            case ast.Call(ast.Name(function), parts) if function in _WRAPS_ITEMS:
                return {name for part in parts for name in self._wholes(part)}
        name = variable_in(value)
        whole = self._outer(name)
        has_slice = any(isinstance(node, ast.Slice) for node in ast.walk(value))
        may_be_copy = kinds.is_table(whole) or (is_array(whole) and not has_slice)
        # A selection of rows is a copy, and a row of an array is not. The check of the work tells them apart.
        if may_be_copy and not isinstance(value, ast.Name) and name not in self.context.learned:
            return set()
        return {name} if name else set()

    def _outer_owners(self, name: str) -> set[str]:
        names = {name, *self._owners.get(name, ())}
        return {name for name in names if name in self.given or name not in self.assigned} - self.own_items

    # --- what each iteration begins anew ---

    def _top_users(self, name: str) -> list[ast.stmt]:
        """Return the statements of the body itself that use a name. Empty if an iteration can skip the first."""
        users = [statement for statement in self.body if name in self._reads(statement)]
        if users and any(jumps_in(self.body[: self.body.index(users[0])])):
            return []
        return users

    def _is_refitted(self, name: str) -> bool:
        if not kinds.forgets_fits(self._outer(name)) or name in self.whole.in_functions | self.whole.in_methods:
            return False
        return name not in self.context.learned and self.is_fitted_first(name)

    def is_fitted_first(self, name: str) -> bool:
        """Whether each iteration fits the model in a variable before it uses it, and sets the same parameters."""
        users = self._top_users(name)
        while users and sets_parameters(users[0], name) and ast.unparse(users[0]).count(f"{name}.") == 1:
            users.pop(0)
        if not users or not self.reader.fits_first(users[0], name):
            return False
        # A parameter that is set later would hold for the next iteration.
        later = users[1:]
        return name not in self.accesses(*later).changes and not any(
            "set_params" in ast.unparse(user) for user in later
        )

    def _is_own_state(self, name: str) -> bool:
        if name == FIGURE:
            acts = self.whole.figure_acts
            if not acts or any(map(self._is_figure, self.whole.reads)):
                return False
            # Otherwise, the notebook draws: that is exact, and rendering takes longer than building the figure.
            drawing = [self.accesses(*header_of(statement)) for statement in self._statements]
            is_slow = "saves" in acts or any(each.figure_acts and each.cost is Cost.HEAVY for each in drawing)
            return is_slow and (acts[0] == "opens" or acts[-1] == "closes")
        if self.context.on_threads:
            return False
        users = [statement for statement in self._statements if name in self.accesses(*header_of(statement)).reads]
        return bool(users) and name in self.accesses(*header_of(users[0])).seeds

    # --- what links the iterations ---

    def _find_carried(self) -> None:
        context = self.context
        # A variable that turns out to have no value raises a NameError, which sends the iteration back to the notebook.
        can_catch = any(isinstance(statement, ast.Try | ast.With) for statement in self._statements)
        live = liveness(self.body, self.given, self._reads, is_hopeful=not can_catch).live
        if context.is_hopeful and not can_catch:
            # What a variable has captured in one line need not be in the value that it has in another.
            direct = liveness(self.body, self.given, lambda node: self.reader.of(node).reads, is_hopeful=True).live
            live = direct.union(*(self._captured.get(name, _NONE) for name in direct))
        for name in sorted((live & self.assigned) | self.whole.rebinds):
            self.carried[name] = f"needs {name!r} from the iteration before"
        for statement in self._statements:
            accesses = self.accesses(*header_of(statement))
            changed = self.changed_by(accesses)
            self.changed |= changed
            self.deep |= {name for name in changed if name in accesses.deep or name not in accesses.changes}
            if isinstance(statement, ast.AugAssign) and isinstance(statement.target, ast.Name):
                self.changed |= {statement.target.id} & self.carried.keys()
        for name in sorted(self.changed - self.given):
            changes = "may change" if name in self.whole.suspected else "changes"
            self.carried.setdefault(name, f"uses {name!r}, which the loop {changes}")
        for name in sorted(self.whole.reads - self.own_state):
            value = self._outer(name)
            if name in _STATE:
                self.carried[name] = _STATE[name]
            elif name in GENERATORS and (GENERATORS[name] in context.seeded or name in self.whole.seeds):
                self.generators.add(name)
                self.carried[name] = f"draws from the seeded generator of {GENERATORS[name]}"
            elif kinds.is_generator(value):
                self.generators.add(name)
                self.carried[name] = f"draws from the generator {name!r}"
            elif kinds.is_figure(value):
                self.carried[name] = f"draws on {name!r}"
            elif kinds.stays_in_notebook(value, on_threads=context.on_threads):
                self.carried[name] = f"uses {name!r}, a {type(value).__name__}, which cannot be sent"
                self.changed.add(name)
        for name, reason in context.learned.items():
            if name in self.whole.reads | self.assigned and name not in self.given:
                self.carried.setdefault(name, reason)


def figures_among(target: ast.expr, items: ast.expr, namespace: Mapping[str, Any]) -> set[str]:
    """Return the variables of a `for` that get parts of a figure, as `ax` does from `zip(axes.flat, sizes)`."""
    match target, items:
        case ast.Tuple([_, inner]), ast.Call(ast.Name("enumerate"), [source, *_]):
            return figures_among(inner, source, namespace)
        case ast.Tuple(targets), ast.Call(ast.Name("zip"), sources):
            return {name for pair in zip(targets, sources, strict=False) for name in figures_among(*pair, namespace)}
        case _, ast.Call(function, [source, *_]) if ast.unparse(function).endswith("tqdm"):
            return figures_among(target, source, namespace)
        case ast.Tuple([_, inner]), ast.Call(ast.Attribute(source, "items")):
            return figures_among(inner, ast.Starred(source, ast.Load()), namespace)
        case (_, ast.Call(ast.Name("range"))) | (_, ast.Call(ast.Attribute(_, "keys"))):
            return set()
        case _, ast.Name(name) if isinstance(namespace.get(name), dict):
            return set()
    has_figure = any(kinds.is_figure(namespace.get(name.id)) for name in free_names(items))
    return bound_by(target) if has_figure else set()


def _viewed_by(value: ast.expr) -> str:
    """Return the variable of which an expression may be a view. Empty: there is none."""
    match value:
        case ast.Call(ast.Attribute(whole, method)) if conventions.makes_view(method):
            return variable_in(whole)
        case ast.Subscript() | ast.Attribute(attr="T" | "flat" | "real"):
            return variable_in(value)
    return ""


def is_used_at_once(function: ast.AST, statement: ast.AST) -> bool:
    """Whether a lambda or a generator is the argument of a call that is finished with it, such as `apply` or `sum`."""
    for node in ast.walk(statement):
        if isinstance(node, ast.Call) and function in [*node.args, *(keyword.value for keyword in node.keywords)]:
            name = getattr(node.func, "attr", None) or getattr(node.func, "id", "")
            return name in _USE_AT_ONCE
    return False


def _closure(names: set[str], links: list[tuple[str, str]]) -> set[str]:
    while new := {end for start, end in links if start in names} - names:
        names = names | new
    return names
