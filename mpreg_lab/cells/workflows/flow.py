"""Follows the variables of a cell from statement to statement, and decides which statements run in the notebook."""

from __future__ import annotations

import ast
import builtins
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from inspect import getattr_static, iscoroutinefunction
from itertools import product
from types import FunctionType, MethodType
from typing import Any, NamedTuple

from mpreg_lab.cells.reading.effects import Effects, Reader
from mpreg_lab.cells.reading.kinds import is_for_threads
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import NOTHING, Existing, Object, Trait, Value, changes_with, has, reach, union
from mpreg_lab.cells.reading.process_uses import ProcessUse
from mpreg_lab.cells.reading.scopes import assigned_names, free_names, names_in, root_of
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.libraries.calls import Certainty, change_by_method
from mpreg_lab.support.remarks import Advice, Note
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.sharing import share_objects
from mpreg_lab.values.inspection.libraries import own_modules
from mpreg_lab.values.inspection.texts import is_users_variable
from mpreg_lab.workflow.steps.attributes import look_up
from mpreg_lab.workflow.steps.blocks import parts_in
from mpreg_lab.workflow.steps.wrappers import owner_of

from .rewriting import Written, are_single_assignments, call_place, is_definition, is_fan_out_with_work, only_looks_up
from .stated_waits import Stated
from .syntax import Wait

_FEW_PARTS = 100
_OF_MESSAGES = ("logging", "warnings", "_py_warnings")


@dataclass(eq=False)
class Version:
    """The value that a statement on a node gives to a variable.

    Attributes:
        is_certain: False: the statement may leave the variable as it is.
        previous: The version before it. None: the variable of the notebook, if there is one.
    """

    name: str
    maker: Statement
    is_certain: bool
    previous: Version | None

    def candidates(self) -> Iterator[Version]:
        """Yield this version, and the earlier ones that the variable may still have."""
        version: Version | None = self
        while version is not None:
            yield version
            version = None if version.is_certain else version.previous


@dataclass(eq=False)
class Statement:
    """A statement with its place in the flow of the cell.

    Attributes:
        inputs: The version of each variable that it needs. None: the value is in the notebook.
        changed: The variables that it changes in place.
        changed_early: Those that the notebook changes instead, when it evaluates the arguments before the run.
        only_advances: Whether all its changes advance iterators.
        foreseen: The variables whose changes it is known to make. Each gets a new version or a message, or is unused.
        reached: The objects in each variable that it reads or assigns.
        late: The global variables of the functions that it may call.
        changed_globals: The global variables that it changes or assigns, if it is a loop.
        changed_on_threads: The global variables that it changes or assigns, if steps share them.
        detached: The functions that must see the variables of the cell instead of their own global ones.
        returned: The objects in the variables that it assigns or changes.
        shared: Those of them that it makes reachable through several variables.
        with_callbacks: The variables that it assigns or changes, if they may hold functions that use other variables.
        wholes: The variables that those which it assigns may be parts of, if later cells can tell.
        figures: The statements whose figures it uses through variables.
        joined: The statements that must run in the same step.
        waits: The statements that must end before it starts, except those that follow from its other waits.
        stated: The names in its option `after`. None: it does not have that option.
        is_ordered: Whether what it does outside of Python must follow an earlier statement.
        only_call_waits: Whether it waits only for checks, and the notebook may still evaluate its arguments.
        follows_removal: Whether a statement above it may remove files, so that those which exist now prove nothing.
        expects_order: Whether it is a fan-out whose items overlap, but are not declared independent.
        dependence: What its items do that makes them one step. Empty: nothing, or another attribute says it.
        in_turn: What its items do that lets each wait for the one before. Empty: they may overlap.
        only_waits_to_destroy: Whether they wait only because they remove or overwrite files.
        is_early: Whether the notebook makes its calls that need no result, although these should wait too.
        is_block: Whether it cannot be a line of the notation, even if it looks like one.
        seeded: The generators whose states it takes from the notebook. None: it does not return their states either.
    """

    position: int
    written: Written
    effects: Effects
    inputs: dict[str, Version | None] = field(default_factory=dict)
    outputs: dict[str, Version] = field(default_factory=dict)
    changed: list[str] = field(default_factory=list)
    changed_early: list[str] = field(default_factory=list)
    only_advances: bool = True
    foreseen: set[str] = field(default_factory=set)
    reached: dict[str, set[Object]] = field(default_factory=dict)
    late: set[str] = field(default_factory=set)
    changed_globals: list[str] = field(default_factory=list)
    changed_on_threads: list[str] = field(default_factory=list)
    detached: set[str] = field(default_factory=set)
    returned: set[Object] = field(default_factory=set)
    shared: set[Object] = field(default_factory=set)
    with_callbacks: list[str] = field(default_factory=list)
    wholes: list[str] = field(default_factory=list)
    figures: set[Statement] = field(default_factory=set)
    joined: set[Statement] = field(default_factory=set)
    waits: dict[Statement, Wait] = field(default_factory=dict)
    stated: tuple[str, ...] | None = None
    is_ordered: bool = False
    only_call_waits: bool = False
    follows_removal: bool = False
    expects_order: bool = False
    dependence: str = ""
    in_turn: str = ""
    only_waits_to_destroy: bool = False
    is_early: bool = False
    is_here: bool = False
    is_block: bool = False
    seeded: tuple[str, ...] | None = None

    @property
    def node(self) -> ast.stmt:
        """Its syntax tree, without options."""
        return self.written.node

    @property
    def assigned(self) -> list[str]:
        """The variables of its assignments, also in an `if` or `try`. Those of a loop are rarely used below."""
        if isinstance(self.node, ast.Assign | ast.AnnAssign):
            return list(filter(str.isidentifier, self.effects.assigns))
        names = {name for each in _assignments_in(self.node) for name in _stored_by(each)}
        return [name for name in self.effects.assigns if name in names]

    def uses_result(self, part: ast.AST) -> bool:
        """Whether a part of it reads a variable that a step has assigned."""
        return any(self.inputs.get(name.id) for name in free_names(part))


class Need(NamedTuple):
    """Why a statement runs in the notebook.

    Attributes:
        takes_lines_above: Whether it may need the very objects that these have made, and no copies.
    """

    reason: str
    takes_lines_above: bool


@dataclass
class Rules:
    """How to read a cell.

    Attributes:
        assigns: Whether its variables become those of the notebook.
        may_be_cached: See `Reader`.
        unsendable: Returns whether a value of the notebook cannot be sent, given whether it is an argument.
        seeded: The global generators that have a seed before the cell.
        on_nodes: The positions of definitions that cannot run in the notebook.
        here: How many statements from the top must run in the notebook.
        reason: Why the last of these must.
        needs: Why statements among these must, by their lines. All passes add to it.
        refused: The lines that would be among these if no line had options. Their steps cannot be sent.
        stated: The options `after` of the cell.
        is_placed: See `Source`.
        of_process: Why lines need the notebook's process, as far as the translation has found that out.
        never_early: The lines that must not have `changed_early`, because a block would get these variables.
        unmovable: Why the calls in the arguments of some lines cannot wait on a node, by these lines.
        on_threads, are_independent: See `Source`.
        ignores_options: Whether the options of its lines were removed, to find out which lines need the notebook.
    """

    assigns: bool
    unsendable: Callable[[object, bool], bool] | None = None
    seeded: tuple[str, ...] = ()
    on_nodes: set[int] = field(default_factory=set)
    here: int = 0
    reason: str = ""
    stated: Sequence[Stated] = ()
    may_be_cached: bool = True
    is_placed: Callable[[str], bool] | None = None
    never_early: set[int] = field(default_factory=set)
    needs: dict[int, Need] = field(default_factory=dict)
    refused: set[int] = field(default_factory=set)
    of_process: dict[int, ProcessUse] = field(default_factory=dict)
    unmovable: dict[int, str] = field(default_factory=dict)
    on_threads: bool = False
    are_independent: bool = False
    ignores_options: bool = False


def flow_of(written: Sequence[Written], namespace: Mapping[str, object], rules: Rules) -> Flow:
    """Return the flow of a cell. A statement can decide where earlier ones run, so this takes several passes."""
    while True:
        before = len(rules.on_nodes), rules.here
        flow = Flow(written, namespace, rules)
        if before == (len(rules.on_nodes), rules.here):
            return flow


class Flow:
    """One pass over the statements of a cell.

    Attributes:
        here: The statements that run in the notebook, before the run.
        steps: The others.
        latest: The last version of each variable that these assign or change.
        made_here: The statement in the notebook that has last assigned each variable.
        needed: The variables of the notebook that statements and their functions name.
        has_single_assignments: See `are_single_assignments`. If a line can be a call or a block with the same result,
            this chooses the form whose key caches have.
        remarks: The advice and the notes about its lines.
        obstacles: The statements that can run neither as steps nor in the notebook, each with the message for that.
    """

    def __init__(self, written: Sequence[Written], namespace: Mapping[str, object], rules: Rules) -> None:
        self.rules, self.namespace = rules, namespace
        self._written = written
        self.here: list[Statement] = []
        self.steps: list[Statement] = []
        self.latest: dict[str, Version] = {}
        self.made_here: dict[str, Statement] = {}
        self.has_single_assignments = are_single_assignments(written)
        self.remarks: list[Advice | Note] = []
        self.obstacles: dict[Statement, str] = {}
        self._last_use = {name: (at, each) for at, each in enumerate(written) for name in names_in(each.node)}
        self.needed = set(self._last_use)
        self.needed.update(name for each in written for _, option in each.options for name in names_in(option))
        self._used_by_steps: set[str] = set()
        self._views: list[tuple[Statement, Value]] = []
        self._has_writer = False
        self._on_nodes: set[str] = set()
        """The variables that the steps so far or their functions receive."""
        self._hooked: dict[Object, int] = {}
        self._makers: dict[Object, Statement] = {}
        self._existing = Existing(namespace)
        self._reader = Reader(self._existing, self._last_use, may_be_cached=rules.may_be_cached)
        self._values: dict[str, Value] = {}
        """The variables that the cell has assigned before the current statement."""
        follows_removal = False
        for position, each in enumerate(written):
            is_shown = each is written[-1] and each.has_value and not rules.assigns
            assigns_globals = rules.assigns and self._follows_globals(each)
            effects = self._reader.read(each.node, is_shown=is_shown, assigns_globals=assigns_globals)
            statement = Statement(position, each, effects, follows_removal=follows_removal)
            statement.expects_order = each.is_fan_out and self._follows_globals(each) and each.after is None
            self._add(statement)
            follows_removal |= effects.may_remove_files()

    def _follows_globals(self, written: Written) -> bool:
        """Whether a statement is a loop of plain Python. With options, its author has asked for a fan-out."""
        node = written.node
        if written.options:
            return False
        if written.loop is not None or isinstance(node, ast.For):
            return True
        if not written.is_fan_out or self.rules.are_independent:
            return False
        # Plain Python could not call a function of the cluster, and would not await an async one.
        item = getattr(*call_place(node))  # type: ignore[arg-type]  # It is a fan-out.
        function = getattr(item, "func", item)
        root = root_of(function)
        if not isinstance(root, ast.Name) or root not in free_names(node) or root.id in self._values:
            return True
        if root.id not in self.namespace:
            return hasattr(builtins, root.id)
        found: object = self.namespace[root.id]
        for name in ast.unparse(function).split(".")[1:]:  # A property must not run.
            found = getattr_static(found, name, None)
        return not _is_async(found)

    def calls_registered(self, statement: Statement) -> bool:
        """Whether a statement calls a function that only the cluster can have."""
        roots = [root_of(each.func) for each in ast.walk(statement.node) if isinstance(each, ast.Call)]
        names = {root.id for root in roots if isinstance(root, ast.Name) and not statement.inputs.get(root.id, True)}
        return any(not (name in self.namespace or name in self.made_here or hasattr(builtins, name)) for name in names)

    def local_argument(self, function: str) -> str:
        """Return a variable that a call of a function needs, and that cannot be sent. Empty: there is none."""
        callers = [each for each in self.steps if function in each.effects.reads]
        return next((name for each in callers for name in each.inputs if has(each.reached[name], Trait.LOCAL)), "")

    def calls_async(self, statement: Statement) -> bool:
        """Whether a statement is the call of an async function. A node awaits it, and the notebook does not."""
        if not isinstance(statement.node, ast.Assign | ast.Expr):
            return False
        call = getattr(*call_place(statement.node))
        if not isinstance(call, ast.Call):
            return False
        return _is_async(look_up(ast.unparse(call.func), self.namespace))

    def changes(self, statement: Statement, name: str) -> bool:
        """Whether a statement or its functions may change the value that a variable has in the notebook."""
        changes = statement.effects.changes | statement.effects.hidden
        return not changes.isdisjoint(reach(self._existing.value(self.namespace[name])))

    def _add(self, statement: Statement) -> None:
        effects = statement.effects
        for name in statement.written.functions:
            effects.reads.pop(name, None)
        self._makers.update(dict.fromkeys(effects.defined, statement))
        code = self._code_in(union(map(self._before, effects.reads)) | effects.defined)
        late = statement.late = _names_of(code)
        self.needed |= late.union(effects.reads, *effects.formula_names.values(), *effects.query_names.values())
        statement.is_here = statement.position < self.rules.here or self._can_run_first(statement)
        if statement.is_here:
            self.here.append(statement)
            self._note_early_logging(statement)
            if effects.registers_callback:
                self._note_hooked(statement)
            if statement.position < self.rules.here:
                self._follow_functions(statement, code)
            self.made_here.update(dict.fromkeys(effects.assigns, statement))
        else:
            self._add_step(statement, code)
            self._used_by_steps |= late | statement.inputs.keys() | statement.outputs.keys()
            self._used_by_steps.update(name for _, option in statement.written.options for name in names_in(option))
        for name in effects.assigns:
            if name not in effects.certain and (name in self._values or not isinstance(statement.node, ast.For)):
                self._reader.variables[name] |= self._before(name)
            self._values[name] = self._reader.variables[name]

    def _add_step(self, statement: Statement, code: set[Object]) -> None:
        effects = statement.effects
        self._read(statement, effects.reads)
        statement.inputs.update(dict.fromkeys(statement.written.functions))
        self._follow_changes(statement, _names_of(code))
        self._follow_functions(statement, code)
        if statement.detached and effects.unmentioned:  # Their global variables are those of the step, and end with it.
            self._needs_originals(statement, f"assigns {min(effects.unmentioned)!r} in a function")
        sent = self._sent_names(statement)
        self._check_place(statement, sent)
        self._check_values(statement, sent)
        self._check_process(statement)
        self._check_unread(statement)
        if reason := self.rules.unmovable.get(statement.node.lineno):
            self._run_here(statement, reason, is_alone=True)
        self._check_callbacks(statement)
        self._check_logs(statement)
        self._check_identities(statement)
        self._check_sharing(statement)
        for name in (*effects.assigns, *statement.changed):
            is_certain = name in effects.certain or name in statement.inputs
            statement.outputs[name] = Version(name, statement, is_certain, self.latest.get(name))
        self.latest |= statement.outputs
        reached = statement.reached = {name: reach(self._reader.variable(name)) for name in statement.outputs}
        statement.with_callbacks = [name for name, objects in reached.items() if any(map(self._reads_data, objects))]
        written = statement.returned = set[Object]().union(*reached.values())
        for name in statement.inputs:
            reached[name] = reached.get(name, set()) | reach(self._before(name))
        counts = Counter(each for objects in reached.values() for each in objects & written)
        statement.shared = {each for each, count in counts.items() if count > 1}
        if self.rules.assigns:
            made = union(map(self._reader.variable, effects.assigns))
            parts = {each for each in made if Trait.CONSTANT not in each.traits and each.code is None}
            statement.wholes = [name for name in effects.reads if not parts.isdisjoint(reach(self._before(name)))]
        if self.rules.assigns and len(statement.inputs) > 1 and _only_stores(statement):
            # In `rows = [a, b]`, both can be one object. From separate results, they would be two.
            stored = statement.shared & union(map(self._before, statement.inputs))
            stored = {each for each in stored if Trait.CONSTANT not in each.traits and each.code is None}
            statement.joined.update(each for each in self.steps if each.shared & stored and _only_stores(each))
        self._on_nodes |= statement.inputs.keys() | statement.late if sent is None else self._with_globals(sent)
        self._has_writer |= Act.WRITES_FILE in effects.acts or any(access.writes for access in effects.accesses)
        self.steps.append(statement)

    def _reads_data(self, each: Object) -> bool:
        """Whether an object is a function that names a variable with data."""
        return each.code is not None and any(map(_is_data, union(map(self._before, each.code.names))))

    def _before(self, name: str) -> Value:
        if name in self._values:
            return self._values[name]
        return self._existing.value(self.namespace[name]) if name in self.namespace else NOTHING

    def _read(self, statement: Statement, names: Iterable[str]) -> None:
        statement.inputs.update({name: self.latest.get(name) for name in names})

    def _join(self, statement: Statement, other: Statement) -> None:
        if not other.is_here:
            statement.joined |= {other} - {statement}
        elif other.position < self.rules.here:
            self._run_here(statement, f"belongs to line {other.node.lineno}")
        else:
            self.rules.on_nodes.add(other.position)

    # --- the notebook ---

    def _can_run_first(self, statement: Statement) -> bool:
        """Whether a statement does no work, and no step above it would notice that it has run already."""
        effects, node = statement.effects, statement.node
        if statement.written.options or statement.position in self.rules.on_nodes:
            return False
        if self.steps and statement.written.has_value and ast.unparse(node) == "()":
            return False  # The run returns no results.
        if any(name in self.latest for name in (*effects.reads, *effects.assigns)):
            return False
        if isinstance(node, ast.Import | ast.ImportFrom) or statement.written.is_setup:
            return True
        if not self._used_by_steps.isdisjoint(effects.assigns):
            return False
        if effects.settings:
            return not hasattr(node, "body") and not any(
                self._affects_steps(statement, each) for each in effects.settings
            )
        if effects.accesses_by_call and any(each.effects.accesses for each in self.steps):
            return False  # A default value or the body of a class must see what these have written.
        if self._takes_view(statement):
            self._views.append((statement, union(self._reader.variables[name] for name in effects.assigns)))
            return True
        computes = any(
            isinstance(each, ast.operator | ast.unaryop | ast.cmpop | ast.Attribute | ast.For)
            for each in ast.walk(node)
        )
        return is_definition(node, self._is_small if computes else lambda _: True)

    def _takes_view(self, statement: Statement) -> bool:
        """Whether a statement names a part of a variable, which later cells may change. A step would return a copy."""
        node = statement.node
        if not self.rules.assigns or not isinstance(node, ast.Assign) or statement.effects.changes:
            return False
        whole = node.value
        while isinstance(whole, ast.Subscript | ast.Attribute | ast.Call):
            whole = whole.func if isinstance(whole, ast.Call) else whole.value
        if whole is node.value or not isinstance(whole, ast.Name) or whole.id in self._values:
            return False
        has_views = type(self.namespace.get(whole.id)).__name__ in ("ndarray", "list", "dict")
        return has_views and only_looks_up(node)

    def _is_small(self, name: str) -> bool:
        return name in self.made_here or all(Trait.CONSTANT in each.traits or each.code for each in self._before(name))

    def _affects_steps(self, statement: Statement, setting: str) -> bool:
        if catalog.sets_style(setting):
            return any(Act.PLOTS in each.effects.acts for each in self.steps)
        if catalog.sets_format(setting):
            return any(each.effects.acts & {Act.PRINTS, Act.FORMATS} for each in self.steps)
        if setting.startswith("logging"):  # Otherwise, only the records of the steps above are affected.
            return bool(self.steps) and self.can_run_here(statement)
        if setting.startswith(("warnings", "_py_warnings")):  # Other filters decide only what is shown.
            return bool(self.steps) and any(text.startswith("error") for text in statement.effects.texts)
        return bool(self.steps) and not setting.startswith("sys.path")

    def _note_early_logging(self, statement: Statement) -> None:
        if self.steps and any(setting.startswith("logging") for setting in statement.effects.settings):
            above = self.steps[-1].node.lineno
            self.remarks.append(
                Note(f"line {statement.node.lineno} sets up logging before the run, also for line {above}")
            )

    def _check_place(self, statement: Statement, sent: set[str] | None) -> None:
        """Keep a statement with the values that cannot be sent to it."""
        if statement.effects.settings and not statement.written.options:
            of_messages = all(each.startswith(_OF_MESSAGES) for each in statement.effects.settings)
            self._run_here(statement, "changes a setting", is_alone=of_messages)
        if Act.NEEDS_FRONTEND in statement.effects.own_acts:
            self._run_here(statement, "needs the notebook itself", is_alone=True)
        if self.rules.assigns and not statement.written.options:
            for name in statement.assigned:
                if has(self._reader.variable(name), Trait.LOCAL) and self._is_for_later_cells(name, statement):
                    self._run_here(statement, f"makes {name!r}, which a node cannot send back", is_alone=True)
        for name, version in statement.inputs.items():
            objects = [each for each in reach(self._before(name)) if each.traits]
            if version is not None and has(objects, Trait.FIGURE):
                statement.figures.add(version.maker)
            if has(objects, Trait.LOCAL) or has(objects, Trait.ADVANCED):
                if version is not None:
                    self._join(statement, version.maker)
                elif sent is None or name in sent or self._is_made_by_need(name) or has(objects, Trait.FIGURE):
                    self._run_here(statement, f"uses {name!r}, which cannot be sent to a node", is_alone=True)
        if Act.PLOTS in statement.effects.acts and Act.OPENS_FIGURE not in statement.effects.acts:
            plots = [each for each in (*self.here, *self.steps) if Act.PLOTS in each.effects.acts]
            if plots and Act.CLOSES_FIGURE not in plots[-1].effects.acts:
                if plots[-1].position < self.rules.here:  # Also if it has only just moved, which saves a pass.
                    self._run_here(statement, f"belongs to line {plots[-1].node.lineno}")
                elif plots[-1].is_here:
                    self._join(statement, plots[-1])

    def _is_made_by_need(self, name: str) -> bool:
        """Whether a variable comes from a line that needs the notebook, as in `connection = engine.connect()`."""
        return name in self.made_here and self.made_here[name].position < self.rules.here

    def _check_values(self, statement: Statement, sent: set[str] | None) -> None:
        """Run a statement in the notebook if pickle refuses one of its variables, although its class is not known."""
        unsendable = self.rules.unsendable
        if unsendable is None or statement.position < self.rules.here:
            return
        names, arguments = statement.inputs.keys() | statement.late, set(statement.inputs)
        if sent is not None:
            holder = {self._holder_of_function(statement, unsendable)}
            arguments = sent - holder
            # A search of large data would slow down each cell.
            names = {name for name in self._with_globals(sent) - holder if not _is_long(self.namespace.get(name))}
        for name in sorted(names - self._values.keys()):
            if name in self.namespace and unsendable(self.namespace[name], name in arguments):
                if self.can_run_here(statement):
                    self._run_here(statement, f"uses {name!r}, which cannot be sent to a node", is_alone=True)
                elif not _calls_method_of(statement, name):  # Nodes on threads can share the object of a method.
                    self.rules.refused.add(statement.node.lineno)
                return

    def _sent_names(self, statement: Statement) -> set[str] | None:
        """Return the variables that a call needs on its node. None: it may need all that it names.

        In `fit(read(connection))`, the notebook evaluates the argument before the run. That is too early if a step
        above may write what it reads, so it then runs the whole line, if it can.
        """
        node = statement.node
        call = getattr(*call_place(node)) if isinstance(node, ast.Assign | ast.Expr) else None
        if statement.is_block or not isinstance(call, ast.Call) or statement.uses_result(call.func):
            return None
        if not isinstance(root_of(call.func), ast.Name) or (self._has_writer and self.can_run_here(statement)):
            return None
        loops = getattr(vars(node)["value"], "generators", ())
        sent = {*names_in(call.func)}
        parts: list[ast.AST] = [*call.args, *(keyword.value for keyword in call.keywords), *loops]
        for part in parts:
            if isinstance(part, ast.List | ast.Tuple | ast.Dict):
                parts += ast.iter_child_nodes(part)
            elif isinstance(part, ast.Name | ast.Lambda | ast.GeneratorExp) or statement.uses_result(part):
                sent.update(names_in(part))
        return sent & statement.inputs.keys()

    def _with_globals(self, names: set[str]) -> set[str]:
        """Return some variables, and those that the functions in their values name."""
        return names | _names_of(self._code_in(union(map(self._before, names))))

    def _holder_of_function(self, statement: Statement, unsendable: Callable[[object, bool], bool]) -> str:
        """Return `project` for `project.predict(x)`, if only the function can be sent, and not that variable."""
        node = statement.node
        call = getattr(*call_place(node)) if isinstance(node, ast.Assign | ast.Expr) else None
        if not isinstance(call, ast.Call) or not isinstance(call.func, ast.Attribute):
            return ""
        path = ast.unparse(call.func)
        holder = path.partition(".")[0]
        if [name.id for name in free_names(node)].count(holder) > 1:
            return ""
        function = look_up(path, self.namespace)
        if function is None or _is_long(self.namespace[holder]) or not unsendable(self.namespace[holder], True):
            return ""
        if unsendable(owner_of(function), True) or unsendable(function, True):
            return ""
        parts = Parts(only_references).follow(*only_references(function).references)
        return "" if any(unsendable(part.value, True) for part in parts.found) else holder

    def can_run_here(self, statement: Statement) -> bool:
        """Whether the notebook can run a statement and those above it. Some calls need a step."""
        if any(each.options for each in self._written[: statement.position + 1]):
            return False
        return not any(self.calls_registered(each) or self.calls_async(each) for each in (*self.steps, statement))

    def _check_process(self, statement: Statement) -> None:
        """Keep a statement in the notebook if a node would give it another result."""
        if (need := self.rules.of_process.get(statement.node.lineno)) is None:
            return
        if self.can_run_here(statement):
            self._run_here(statement, need.reason, is_alone=True)
        elif need.remedy:
            self.obstacles.setdefault(statement, f"this line must be a step, but it {need.reason}. {need.remedy}")
        else:
            self.rules.refused.add(statement.node.lineno)

    def _check_unread(self, statement: Statement) -> None:
        """Run a statement in order if its effects are unknown. If it must be a step, its node watches for changes."""
        if statement.effects.unread and self.can_run_here(statement):
            self._run_here(statement, f"calls {statement.effects.unread}(), which is nested too deeply to be examined")

    def _check_callbacks(self, statement: Statement) -> None:
        """Keep an object with a hook in the notebook. The hook of a copy would change copies of its variables."""
        if statement.effects.registers_callback:
            self._note_hooked(statement)
            self._needs_originals(statement, "registers a callback that changes variables")
            return
        for name in sorted({*statement.inputs, *statement.late}) if self._hooked else ():
            for each in reach(self._before(name)) & self._hooked.keys():
                self._needs_originals(statement, f"uses {name!r}, which has the callback of line {self._hooked[each]}")
                return

    def _check_logs(self, statement: Statement) -> None:
        """Keep a log handler and its stream in the notebook. Their copies would get no records."""
        for name in sorted(statement.inputs):
            if has(self._before(name), Trait.LOG) and not statement.effects.settings:
                self._needs_originals(statement, f"uses {name!r}, which receives log records")
                return

    def _note_hooked(self, statement: Statement) -> None:
        """Note what may have the callback of a statement, or remove it again, as its handle does."""
        value = union(map(self._reader.variable, (*statement.effects.reads, *statement.effects.assigns)))
        self._hooked |= dict.fromkeys(filter(_is_data, value), statement.node.lineno)

    def _check_identities(self, statement: Statement) -> None:
        """Keep a comparison with the objects of a module in the notebook. Other compared objects count as changed."""
        effects = statement.effects
        if effects.compares_with_module:
            names = [name for name in effects.reads if not effects.compared.isdisjoint(reach(self._before(name)))]
            objects = f"objects of {names[0]!r}" if names else "objects"
            self._needs_originals(statement, f"compares {objects} by identity in a function")

    def _check_sharing(self, statement: Statement) -> None:
        """Keep a call such as `train(model)` with a global optimizer. Arguments and functions are copied separately."""
        of_functions = (statement.late - statement.inputs.keys() - self._values.keys()) & self.namespace.keys()
        arguments = (statement.inputs.keys() - self._values.keys()) & self.namespace.keys()
        for pair in product(sorted(arguments), sorted(of_functions)):
            if not all(any(map(_is_data, self._before(name))) for name in pair):
                continue
            may_change = Act.DIFFERENTIATES in statement.effects.acts or any(self.changes(statement, n) for n in pair)
            if may_change and share_objects(*[self.namespace[name] for name in pair]):
                self._needs_originals(statement, f"may change objects that {pair[0]!r} and {pair[1]!r} share")
                return

    def _needs_originals(self, statement: Statement, reason: str) -> None:
        """Run a statement in the notebook. If it or a line above it needs a step, the cell is divided or refused."""
        if self.can_run_here(statement):
            self._run_here(statement, reason, is_alone=self.rules.ignores_options)
            return
        remedy = "Remove its options" if statement.written.options else "Begin a new cell with it"
        message = f"this line {reason}, but its step would have copies. {remedy}, or run it in a plain cell"
        self.obstacles.setdefault(statement, message)

    def _is_for_later_cells(self, name: str, statement: Statement) -> bool:
        """Whether a variable outlasts the cell, and the notebook can run the lines that use it."""
        later = [each.node for each in self._written[statement.position + 1 :]]
        uses = {ast.unparse(node) for node in later if name in names_in(node)}
        if not isinstance(statement.node, ast.Assign) and name in _ended_by(statement.node):
            return False
        for assignment in [each for each in _assignments_in(statement.node) if name in _stored_by(each)]:
            match assignment.value:
                case ast.Call(ast.Name(made) | ast.Attribute(attr=made)) if conventions.connects(made):
                    return not uses or not any(".close()" in ast.unparse(node) for node in later)
        if uses <= {name, f"print({name})", f"type({name})"}:
            return True
        has_options = any(each.options for each in self._written if name in names_in(each.node))
        return not (has_options or self.is_temporary(name, statement)) and self.can_run_here(statement)

    def is_temporary(self, name: str, statement: Statement) -> bool:
        """Whether the rest of the cell closes, deletes or replaces a variable."""
        is_closed = not isinstance(statement.node, ast.Assign) and name in _ended_by(statement.node)
        return is_closed or self._last_ends.get(name, -1) > statement.position

    @cached_property
    def _last_ends(self) -> dict[str, int]:
        """The position of the last statement that closes, deletes or replaces each variable."""
        found: dict[str, int] = {}
        for position, each in enumerate(self._written):
            found |= dict.fromkeys(_ended_by(each.node), position)
            found |= {name.id: position for name in getattr(each.node, "targets", ()) if isinstance(name, ast.Name)}
        return found

    def _run_here(self, statement: Statement, reason: str, *, is_alone: bool = False) -> None:
        """Run a statement and those above it in the notebook. If it is alone, `dividing.py` may find steps there."""
        line = statement.node.lineno
        if line not in self.rules.needs or not is_alone:
            self.rules.needs[line] = Need(f"line {line} {reason}", takes_lines_above=not is_alone)
        if statement.position >= self.rules.here:
            self.rules.here = statement.position + 1
            if not reason.startswith("belongs"):
                self.rules.reason = f"line {statement.node.lineno} {reason}"

    # --- changes in place ---

    def _follow_changes(self, statement: Statement, late: set[str]) -> None:
        """Give each variable that sees a change a new version, and join the statements that made them share it."""
        effects = statement.effects
        if Act.DIFFERENTIATES in effects.own_acts:
            self._run_here(statement, "computes gradients")
        if self.rules.assigns:
            self._keep_aliases(statement)
        changes = effects.changes | effects.hidden | effects.compared
        unnamed = self._changed_globals(statement, changes, late)
        unnamed = [name for name in unnamed if self.rules.assigns or self._is_in_later_code(name, statement)]
        if effects.compared:
            unnamed += [name for name in late if not effects.compared.isdisjoint(reach(self._before(name)))]
        used = effects.reads.keys() | late | self._changed_in_modules(statement, changes)
        seeing = self._seeing(changes, used, unnamed)
        seeing = [name for name in seeing if name in effects.reads or name not in effects.certain]
        statement.only_advances = self._only_advances(statement, seeing, changes)
        if not seeing or self._are_changed_here(statement, seeing):
            # They are not foreseen: in `grow(rows[0]) | retries(1)`, the step changes a copy, which its watch reports.
            statement.changed_early = seeing
            return
        statement.foreseen.update(seeing)
        statement.changed = seeing
        statement.is_block = True
        self._follow_modules(statement, changes)
        self._check_memory(statement)
        for view, viewed in self._views:
            if not changes.isdisjoint(reach(viewed)):
                self._join(statement, view)  # In the step, a copy of the view would not be a view of the copy.
        self._read(statement, statement.changed)
        names = [name for name in seeing if name in statement.inputs]
        self._join_sharing(statement, changes, names)
        for name in names:
            self._join_uncopied(statement, changes, name)

    def _are_changed_here(self, statement: Statement, names: Sequence[str]) -> bool:
        """Whether the notebook changes some variables itself, before the run, and no step can notice that.

        It advances the iterators in arguments and loops, and runs their queries. It makes other changes, as in
        `fit(queue.pop()) | retries(2)`, only if the call needs a step of its own. Otherwise, the line is a block.
        """
        sent = self._sent_names(statement)
        if sent is None or statement.node.lineno in self.rules.never_early or self.latest.keys() & names:
            return False
        if not (self._on_nodes | self._with_globals(sent)).isdisjoint(names):
            return False
        is_placed = self.rules.is_placed is not None and any(map(self.rules.is_placed, statement.effects.reads))
        if is_placed or statement.written.options or self.calls_registered(statement):
            return True
        accesses = statement.effects.accesses
        is_query = bool(accesses) and not any(access.writes for access in accesses)
        return statement.only_advances or (is_query and all(has(self._before(name), Trait.LOCAL) for name in names))

    def _only_advances(self, statement: Statement, names: Sequence[str], changes: set[Object]) -> bool:
        """Whether the variables are iterators, and a statement does not change their items unnoticed."""
        if not all(has(self._before(name), Trait.ITERATOR) for name in names):
            return False
        # A watch cannot trace a changed item to a generator, or to an iterator that is exhausted.
        untraced = [name for name in names if statement.written.is_fan_out or has(self._before(name), Trait.LOCAL)]
        return all(Trait.ITERATOR in part.traits for part in changes & reach(union(map(self._before, untraced))))

    def _changed_in_modules(self, statement: Statement, changes: set[Object]) -> set[str]:
        """Return the variables of the cell that a function changes as those of its module, after `import *`."""
        if not changes or not statement.effects.called or statement.written.options:
            return set()  # A line with options has asked for a node, whose watch reports the change.
        names = (self._last_use.keys() & self.namespace.keys()) - self._values.keys() - self.latest.keys()
        imported = [name for name in names if id(self.namespace[name]) in self._modules_by_value]
        values = {name: self._before(name) for name in imported}
        return {name for name, value in values.items() if any(map(_is_data, value)) and changes & reach(value)}

    def _follow_modules(self, statement: Statement, changes: set[Object]) -> None:
        """Notice a change of an object that a module of the user has too, as after `from config import LIMITS`."""
        for name in statement.changed:
            if name in self.latest or name in self._values or name not in self.namespace:
                continue
            module = self._modules_by_value.get(id(self.namespace[name]))
            if module is None or changes.isdisjoint(reach(self._before(name))):
                continue
            reason = f"changes {name!r}, which the module {module} has too"
            if self.rules.assigns and not statement.written.options:
                self._run_here(statement, reason)
            elif self.rules.assigns or statement.effects.called or self._calls_module_below(statement):
                self._needs_originals(statement, reason)

    def _check_memory(self, statement: Statement) -> None:
        """Keep a change of an array in the notebook if a table or a sparse matrix has the same memory."""
        changed = sorted(self.namespace.keys() & statement.changed - self._values.keys() - self.latest.keys())
        if all(type(self.namespace[name]).__module__ in ("builtins", "__main__") for name in changed):
            return
        others = [name for name in list(self.namespace) if self.rules.assigns or name in self._last_use]
        for name, other in product(changed, filter(is_users_variable, others)):
            if other not in self._values and changes_with(self.namespace[name], self.namespace.get(other)):
                self._needs_originals(statement, f"changes an array that {name!r} and {other!r} share")
                return

    def _calls_module_below(self, statement: Statement) -> bool:
        """Whether a later statement names code of the user, which may read the variables of a module."""
        below = [name for name, (at, _) in self._last_use.items() if at > statement.position]
        modules = own_modules()
        return any(each.code or each.origin in modules for each in reach(union(map(self._before, below))))

    @cached_property
    def _modules_by_value(self) -> dict[int, str]:
        """The module of the user that has each object, in a variable or as a part of one."""
        found: dict[int, str] = {}
        for name, module in own_modules().items():
            values = [value for variable, value in vars(module).copy().items() if not variable.startswith("__")]
            for value in values:
                found |= dict.fromkeys(map(id, (value, *parts_in(value))), name)
        return found

    def _keep_aliases(self, statement: Statement) -> None:
        """Treat a further name for an object as a change of it, so that all its names come from one result."""
        node, hidden = statement.node, statement.effects.hidden
        if not isinstance(node, ast.Assign):
            return
        if isinstance(node.value, ast.Name):  # Later cells may change it.
            hidden.update(each for each in self._before(node.value.id) if each.code is None)
        elif isinstance(node.value, ast.List | ast.Tuple | ast.Dict):
            # Two names of one object would put two copies into the container.
            held = {each.id for each in ast.iter_child_nodes(node.value) if isinstance(each, ast.Name)}
            counts = Counter(each for name in held for each in self._before(name) if Trait.CONSTANT not in each.traits)
            hidden.update(each for each, count in counts.items() if count > 1 and each.code is None)

    def _changed_globals(self, statement: Statement, changes: set[Object], late: set[str]) -> list[str]:
        """Return the variables that the functions of a loop change in place. Note that its items are ordered."""
        is_followed = self._follows_globals(statement.written)
        if not (is_followed or self.rules.on_threads):
            return []
        if self.rules.on_threads:
            late = {name for name in late if not is_for_threads(self.namespace.get(name))}
        names = [name for name in late if not changes.isdisjoint(reach(self._before(name)))] if changes else []
        effects = statement.effects
        changed = sorted({*names, *effects.unmentioned, *(late & effects.assigns.keys() - effects.certain)})
        statement.changed_on_threads = changed if self.rules.on_threads else []
        statement.changed_globals = changed if is_followed else []
        return names if is_followed else []

    def _join_sharing(self, statement: Statement, changes: set[Object], names: Sequence[str]) -> None:
        """Join a statement with those that have given other names to what it changes."""
        sharing = {each for each in self.steps if not each.shared.isdisjoint(changes)}
        # A step may have returned a copy of what the notebook still has. Objects that steps have made are not such.
        of_notebook = changes & reach(union(self._before(name) for name in names if name not in self.latest))
        sharing.update(each for each in self.steps if not each.returned.isdisjoint(of_notebook))
        sharing -= _behind_fan_outs(statement)
        statement.joined |= sharing
        for earlier in sharing:  # Their step makes this change, also of variables that have been assigned again since.
            earlier.foreseen.update(name for name, held in earlier.reached.items() if not held.isdisjoint(changes))
        # A name that was assigned again gets no new version, but its earlier readers must not see the change.
        replaced = {old for each in sharing for name, old in each.outputs.items() if self.latest[name] is not old}
        statement.joined.update(each for each in self.steps if not replaced.isdisjoint(each.inputs.values()))
        values = union(self._before(name) for name in names if name not in self.latest)
        contents = reach(each for each in values if Trait.VIEW not in each.traits)
        if len(names) > 1 and self._existing.share_memory(values | contents):
            self._run_here(statement, f"changes an array that {names[0]!r} and {names[1]!r} share")

    def _join_uncopied(self, statement: Statement, changes: set[Object], name: str) -> None:
        """Join a statement with the makers of those changed objects in a variable that have no reliable copies."""
        if name in self.latest and has(self._before(name) & statement.effects.hidden, Trait.UNFAMILIAR):
            self._join(statement, self.latest[name].maker)
        # Functions and classes are not copied for a step, so their state cannot have versions.
        for each in reach(self._before(name)):
            if each.code is not None and not changes.isdisjoint(reach([each])):
                each.traits.add(Trait.LOCAL)
                if each in self._makers:
                    self._join(statement, self._makers[each])

    def _seeing(self, changes: set[Object], used: Collection[str], unnamed: Collection[str] = ()) -> list[str]:
        """Return the variables through which changes can be seen, if the cell names one of them.

        Args:
            unnamed: Variables that count as if the cell named them.
        """
        if not changes or all(changes.isdisjoint(reach(self._before(name))) for name in used):
            return []
        names = {*self._values, *self._last_use, *unnamed}
        changes = changes & reach(union(map(self._before, names)))
        if self.rules.assigns and changes:
            names.update(self._existing.may_hold(changes))
        # One search serves all variables, since a long cell has hundreds, and asks this for each of its lines.
        values = {name: self._before(name) for name in names}
        others = reach(union(values.values())) - changes
        holders = set(changes)
        while more := {each for each in others if not holders.isdisjoint(each.parts)}:
            holders |= more
            others -= more
        return sorted(name for name, value in values.items() if not holders.isdisjoint(value))

    def _is_in_later_code(self, name: str, statement: Statement) -> bool:
        later = [other for other, (at, _) in self._last_use.items() if at > statement.position]
        return name in _names_of(self._code_in(union(map(self._before, later))))

    # --- functions that name variables of the cell ---

    def _code_in(self, value: Iterable[Object]) -> set[Object]:
        """Return the functions and classes in a value, and those that they name."""
        found: set[Object] = set()
        while more := {each for each in reach(value) if each.code} - found:
            found |= more
            value = union(map(self._before, _names_of(more)))
        return found

    def _follow_functions(self, statement: Statement, code: set[Object]) -> None:
        """Let the functions that a statement may call see the current values of their global variables."""
        held = {name: reach(self._before(name)) for name in statement.effects.reads.keys() | _names_of(code)}
        stale_names = self._stale_names(statement, code, held)
        for function in code:
            assert function.code is not None
            maker = self._makers.get(function)
            if maker is statement:
                self._read(statement, function.code.names - statement.effects.certain)
                continue
            stale = sorted(stale_names[function])
            if not stale:
                continue
            self._read(statement, function.code.names - statement.effects.certain)
            for named in (statement.effects.formula_names, statement.effects.query_names):
                self._read(statement, sorted(named.get(function.code, ())))
            holders = [name for name, objects in held.items() if function in objects]
            is_named = all(self._before(name) == {function} and name not in self.latest for name in holders)
            if function.code.is_plain and is_named:
                statement.detached.update(holders)
            elif maker is not None:
                self._join(statement, maker)
            elif self.rules.assigns:
                if not all(name in self.made_here and name not in self.latest for name in stale):
                    reason = f"uses {min(holders)!r}, whose code reads the variable {stale[0]!r}"
                    self._run_here(statement, reason, is_alone=True)
            else:
                self.obstacles.setdefault(
                    statement,
                    f"the code of {min(holders)!r} would read {stale[0]!r} from the notebook, and not from this cell. "
                    "Pass the variable as an argument, or remove --no-assign",
                )
            # The function may be called before the statement assigns one of its variables.
            if not hasattr(statement.node, "body") or function.code.names & self._values.keys():
                self._read(statement, function.code.names)

    def _stale_names(
        self, statement: Statement, code: set[Object], held: Mapping[str, set[Object]]
    ) -> dict[Object, set[str]]:
        """Return the stale variables of each function, with those of the functions that it may call."""
        stale = {each: {name for name in _names_of([each]) if self._is_stale(name, each, statement)} for each in code}
        loop = statement.written.loop  # Its variables are global, unlike those of the comprehension that replaces it.
        bound = set() if loop is None else set(assigned_names(loop))
        for each in code:
            assert each.code is not None
            stale[each].update(statement.effects.formula_names.get(each.code, ()))
            queried = statement.effects.query_names.get(each.code, ())
            stale[each].update(name for name in queried if name in bound or self._is_stale(name, each, statement))
        todo = [each for each in code if stale[each]]
        if not todo:
            return stale
        callers: dict[Object, list[Object]] = {each: [] for each in code}
        for caller in code:
            for called in code & reach([caller]).union(*(held[name] for name in _names_of([caller]))):
                callers[called].append(caller)
        for called in todo:
            for caller in callers[called]:
                if not stale[called] <= stale[caller]:
                    stale[caller] |= stale[called]
                    todo.append(caller)
        return stale

    def _is_stale(self, name: str, function: Object, statement: Statement) -> bool:
        """Whether a function would find another value in its own global variables than the cell has."""
        maker, effects = self._makers.get(function), statement.effects
        is_target = isinstance(statement.node, ast.Assign) and name in effects.certain
        if name in statement.changed or (name in effects.assigns and not is_target):
            return True
        if name in self.latest:
            return maker is None or maker.is_here or self.latest[name].maker.position > maker.position
        if name not in self.made_here or maker is not None:
            return False
        return name not in self.namespace or not isinstance(self.made_here[name].node, ast.Import | ast.ImportFrom)


def _assignments_in(node: ast.AST) -> Iterator[ast.Assign | ast.AnnAssign]:
    """Yield an assignment, or those in the branches of a statement."""
    if isinstance(node, ast.Assign | ast.AnnAssign):
        yield node
    elif isinstance(node, ast.If | ast.Try | ast.TryStar | ast.ExceptHandler | ast.Match | ast.match_case):
        for inner in ast.iter_child_nodes(node):
            yield from _assignments_in(inner)


def _stored_by(node: ast.AST) -> set[str]:
    return {each.id for each in ast.walk(node) if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Store)}


def _ended_by(statement: ast.stmt) -> Iterator[str]:
    """Yield the variables whose values a statement closes."""
    for node in ast.walk(statement):
        match node:
            case ast.Attribute(ast.Name(name), "close" | "shutdown") | ast.withitem(ast.Name(name)):
                yield name


def _is_async(function: object) -> bool:
    return type(function) in (FunctionType, MethodType, partial) and iscoroutinefunction(function)


def _behind_fan_outs(statement: Statement) -> set[Statement]:
    """For a line such as `answer = best`, return the fan-outs that lead to its value, and the lines that lead to them.

    It changes nothing, so it must not cost them their steps. Their results are copies, as they are without this line.
    """
    match statement.node:
        case ast.Assign([ast.Name()], ast.Name(name)) if version := statement.inputs.get(name):
            fan_outs = [each for each in _with_makers([version.maker]) if is_fan_out_with_work(each.written)]
            return {each for each in _with_makers(fan_outs) if len(each.outputs) == 1 and not each.changed}
    return set()


def _with_makers(statements: Iterable[Statement]) -> set[Statement]:
    """Return some statements, and those whose results they need, directly or not."""
    found = set(statements)
    todo = list(found)
    for each in todo:
        makers = {version.maker for version in each.inputs.values() if version}
        todo += makers - found
        found |= makers
    return found


def _only_stores(statement: Statement) -> bool:
    """Whether a statement puts objects into variables or containers, so that joining it costs little parallelism."""
    node = statement.node
    if isinstance(node, ast.Assign) and len(node.targets) > 1:
        return True
    methods = [getattr(each.func, "attr", "") for each in ast.walk(node) if isinstance(each, ast.Call)]
    return all(change_by_method(name).is_of_items(Certainty.UNLIKELY) for name in methods)


def _calls_method_of(statement: Statement, name: str) -> bool:
    calls = [each for each in ast.walk(statement.node) if isinstance(each, ast.Call)]
    return any(getattr(root_of(call.func), "id", "") == name for call in calls)


def _is_data(each: Object) -> bool:
    return Trait.CONSTANT not in each.traits and each.code is None


def _names_of(code: Iterable[Object]) -> set[str]:
    return {name for each in code if each.code for name in each.code.names}


def _is_long(value: Any) -> bool:
    return type(value) in (list, tuple, dict, set) and len(value) > _FEW_PARTS
