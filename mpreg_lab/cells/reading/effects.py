"""Finds what a statement reads, assigns and changes, by following its syntax and that of the user's functions.

The reader runs no code. It evaluates each expression to the objects that it may be (`objects.py`), so it sees a change
through an alias or a parameter:

    both = [train, test]      # assigns both, which contains the other two
    both[0].sort()            # reads both, and changes an object that may be train or test
    y = seen.add(1) or 2      # assigns y. The change of seen is "hidden": the line may only compute

For a call into a library, it asks the judge in `libraries.calls`. A change that it misses lets two steps run at once
that must not, so it acts on the lowest certainties.
"""

from __future__ import annotations

import ast
import builtins
import dis
import importlib
import inspect
import re
from collections import ChainMap, Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, MutableMapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import chain, permutations, product
from types import CodeType
from typing import Any

from mpreg_lab.cells.loop_reasons import Cause, Reason
from mpreg_lab.effects import Effect
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.libraries.calls import Certainty, change_by_method, change_of_first_argument, change_of_owner, is_command
from mpreg_lab.support.global_generators import seeded_by_name
from mpreg_lab.values.inspection.identity_tests import IDENTITY_FUNCTIONS
from mpreg_lab.values.inspection.texts import is_formula, names_in

from .file_changes import FileChange, changes_of
from .handled import handled_by
from .item_paths import OwnCall, is_of_one_item, is_temporary
from .library_calls import FILE_ACTS, Act, LibraryCall, acts_by_name
from .lookups import METHODS, Among, Lookups
from .objects import (
    NOTHING,
    Code,
    Existing,
    Object,
    Place,
    Trait,
    Value,
    constant,
    has,
    inherit,
    is_table,
    items,
    mark,
    may_change,
    new,
    part,
    reach,
    stored_in,
    union,
)
from .places import (
    Access,
    accesses_of,
    accesses_of_code,
    accesses_of_function,
    accesses_of_item,
    chosen_by,
    client_in,
    describe_result,
    may_append,
    opened_database,
    paths_of,
)
from .scopes import IN_QUERY, Definition, identity_tests, outer_names
from .texts import GAP, appended, formatted, outlined, separator, text_of

_IS_CODE = re.compile(r"\w.*~|\bselect\b.*\bfrom\b", re.I | re.S)
_WORD = re.compile(r"[^\W\d]\w*")
_NO_TABLE = re.compile(r"\bas\s+\w+|\b\w+\(", re.I)
"""Aliases and functions in SQL, as in `count(*) as n`."""
_CALLED_WORD = re.compile(r"(?<![\w.])[^\W\d]\w*(?=[.(])")
"""A word of a formula that is no column, such as `np` in `np.log(x)`."""
_ANY = "*"
"""The keyword for arguments that may go to any parameter."""
_MOST_VISITS = 4
"""How often the calls of one function inside other functions are followed for a statement."""
_MOST_VISITS_WITH_ACCESS = 40
"""How often the calls of a function such as `run(sql)` are followed. Its last call may be the one that writes."""
_MOST_FUNCTIONS = 100
"""Beyond so many for one statement, those of modules are not read. A large package would take minutes."""
_DEEPEST = 8
_LOOPS_READ_TWICE = 3
"""Each level that is read twice doubles the time. The passes of the outer loops repeat the deeper ones anyway."""


@dataclass
class Effects:
    """What a statement may do.

    Attributes:
        reads: The variables that it reads before it assigns them, with their first use.
        assigns: The variables that it may assign, in order.
        certain: Those that it always assigns or deletes.
        unmentioned: The other global variables that its functions assign. The cell does not name them.
        changes: The objects that it changes.
        hidden: The objects that it changes, or may change, without showing it.
        passed: The objects that its step receives.
        acts: What it does, also in functions.
        own_acts: What it does outside of functions.
        accesses: The databases, services and programs that it uses, also in functions.
        accesses_by_call: The accesses of each of its own calls, without those of the calls in the arguments.
        paths: The files and folders that it is known to use, also in functions.
        file_changes: Its changes of files in order, except those of temporary files, and of files that are missing.
        read_after_program: The files with a known path that it reads after it has run a program.
        writes_file: Whether it writes a file other than through a program or a connection.
        may_append: Whether a second run of it may add to a file, instead of replacing it.
        writing: Its own calls that may write a file, a database or to a service, or run a program.
        checks: Whether it shows that it may raise an exception or exit, also in functions.
        checking: Its own calls that do so.
        own_databases: For each database that it opens, whether each item of its loops has one with that name.
        database_files: The paths of these databases.
        outside: Its own calls and attributes that use one of these places, or a file.
        settings: The full names of the settings that it changes.
        seeds: The global generators whose own seeding functions it calls outside of functions.
        texts: The strings that it uses, which may be paths.
        defined: The functions and classes that it defines.
        called: The functions of the user that it calls itself.
        local: Its calls whose results cannot be sent.
        printing: Its calls that print.
        drawing: Its calls that may draw from a global random generator.
        with_formulas: Its calls that look up variables by the names in a text, in the frame of their caller.
        formula_names: For each function, the variables that only a formula or a query in its arguments names.
        query_names: For each function, the variables that the queries in its own code name. It is sent with them.
        compared: The objects that its functions compare or look up by identity, and get from several arguments or
            variables.
        compares_with_module: Whether one of these variables is that of a module.
        registers_callback: Whether it gives an object of a library a callback that changes something.
        is_incomplete: Whether it reaches more functions than were read.
        unread: A function that it calls, and that is nested too deeply to be read. Empty: there is none.
        is_opaque: Whether it calls something that may write files, whatever its name says.
        given_files: The paths that it passes to such calls, each with whether one is not known to only read it.
    """

    reads: dict[str, ast.AST] = field(default_factory=dict)
    assigns: dict[str, None] = field(default_factory=dict)
    certain: set[str] = field(default_factory=set)
    unmentioned: set[str] = field(default_factory=set)
    deletes: set[str] = field(default_factory=set)
    changes: set[Object] = field(default_factory=set)
    hidden: set[Object] = field(default_factory=set)
    passed: set[Object] = field(default_factory=set)
    acts: set[Act] = field(default_factory=set)
    own_acts: set[Act] = field(default_factory=set)
    accesses: set[Access] = field(default_factory=set)
    accesses_by_call: dict[ast.Call, set[Access]] = field(default_factory=dict)
    paths: set[Access] = field(default_factory=set)
    file_changes: dict[FileChange, None] = field(default_factory=dict)
    read_after_program: set[str] = field(default_factory=set)
    writes_file: bool = False
    may_append: bool = False
    writing: set[ast.Call] = field(default_factory=set)
    checks: bool = False
    checking: set[ast.Call] = field(default_factory=set)
    own_databases: dict[str, bool] = field(default_factory=dict)
    database_files: set[str] = field(default_factory=set)
    outside: set[ast.AST] = field(default_factory=set)
    settings: set[str] = field(default_factory=set)
    seeds: set[str] = field(default_factory=set)
    texts: set[str] = field(default_factory=set)
    defined: set[Object] = field(default_factory=set)
    called: set[Code] = field(default_factory=set)
    local: set[ast.AST] = field(default_factory=set)
    printing: set[ast.AST] = field(default_factory=set)
    drawing: set[ast.Call] = field(default_factory=set)
    with_formulas: set[ast.Call] = field(default_factory=set)
    formula_names: dict[Code, set[str]] = field(default_factory=dict)
    query_names: dict[Code, set[str]] = field(default_factory=dict)
    compared: set[Object] = field(default_factory=set)
    compares_with_module: bool = False
    registers_callback: bool = False
    is_incomplete: bool = False
    unread: str = ""
    is_opaque: bool = False
    given_files: dict[str, bool] = field(default_factory=dict)

    def may_remove_files(self) -> bool:
        """Whether a path that names a file before the statement may name none afterwards."""
        runs_program = any(each.place is Place.PROGRAMS and not each.only_reports for each in self.accesses)
        changes_folder = any(name.endswith(".chdir") for name in self.settings)
        return Act.REMOVES_FILE in self.acts or runs_program or changes_folder


@dataclass
class _Frame:
    """The cell, or a call of a function.

    Attributes:
        names: The local variables. In the cell, those of comprehensions and classes.
        is_local: Whether assignments go to `names`.
        shared: The names in `global` statements.
        first: The first argument, which `super()` means.
    """

    names: MutableMapping[str, Value] = field(default_factory=dict)
    is_local: bool = False
    module: Mapping[str, Any] | None = None
    shared: set[str] = field(default_factory=set)
    first: Value = NOTHING
    result: Value = NOTHING
    is_conditional: bool = False


class Reader:
    """Reads the statements of a cell in order.

    Args:
        mentioned: All names in the cell. Other variables that functions assign belong to the node.
        may_be_cached: Whether a bare call such as `confusion_matrix(truth, guess)` counts as a change of its first
            argument. Caches have the results of the steps that follow from this, and other steps have other keys.

    Attributes:
        variables: The current values of the names so far.
        carries: Why the last statement may depend on its process, or leave something in it. None: it does not.
    """

    def __init__(self, existing: Existing, mentioned: Collection[str], *, may_be_cached: bool = True) -> None:
        self._existing, self._mentioned = existing, mentioned
        self._may_be_cached = may_be_cached
        self.variables: dict[str, Value] = {}
        self.carries: Reason | None = None
        self._effects, self._frame = Effects(), _Frame()
        self._calls: list[Code] = []
        self._visits = Counter[Code]()
        self._own_call: ast.Call | None = None
        """The innermost call of the statement itself that is being read."""
        self._current: ast.stmt = ast.Pass()
        self._makers: dict[Value, ast.expr] = {}
        """The expression that has made the value of each variable of the cell."""
        self._sites: dict[int, ast.Call] = {}
        """The latest call at each depth of `_calls`."""
        self._tested: dict[ast.expr, str] = {}
        """The path of each call such as `exists`."""
        self._missing: tuple[str, ...] = ()
        """The paths that do not exist if the code that is being read runs."""
        self._chosen: frozenset[str] = frozenset()
        self._loops = 0
        """How many loops are around what is being read."""
        self._choices = 0
        self._handled: set[ast.AST] = set()
        """How many conditions are around what is being read."""
        self._with_access: set[Code] = set()
        self._clients: dict[str, Value] = {}
        """The connections and clients that functions have assigned to global variables."""
        self._replaced: dict[str, Value] = {}
        self._unused: ast.AST | None = None
        self._shows_changes = True
        self._assigns_globals = False
        self._prints = 0
        self._writes = 0
        self._uses = 0
        self._compared: list[tuple[Value, Value]] = []
        """The operands of each `is` in the current call. `_addressed` has the arguments of `id`."""
        self._addressed = NOTHING
        self._lookups = Lookups(existing)
        self._sought: set[tuple[Value, Value, Among]] = set()
        """What the current call seeks, and where."""
        self._of_notebook = NOTHING
        """The global variables that the current call has read, and `_of_modules` those of modules."""
        self._of_modules: set[Object] = set()

    def read(self, statement: ast.stmt, *, is_shown: bool, assigns_globals: bool = False) -> Effects:
        """Return the effects of the next statement.

        Args:
            is_shown: Whether it may be there only for its value.
            assigns_globals: Whether all global variables that its functions assign count as its own.
        """
        self._assigns_globals = assigns_globals
        self._effects, self.carries = Effects(), None
        self._current, self._missing = statement, ()
        self._visits.clear()
        self._loops = 0
        self._replaced.clear()
        self._shows_changes = isinstance(statement, ast.Expr)
        method = getattr(getattr(getattr(statement, "value", None), "func", None), "attr", "")
        if is_shown and isinstance(statement, ast.Expr) and is_command(method) < Certainty.CERTAIN:
            self._value(statement.value)
        else:
            self._run([statement])
        match statement:
            case ast.Assign([ast.Name(name)], maker):
                self._makers.setdefault(self.variable(name), maker)
        return self._effects

    def variable(self, name: str) -> Value:
        """Return the current value of a global variable."""
        if name not in self.variables and name in self._existing.namespace:
            self.variables[name] = self._existing.value(self._existing.namespace[name])
        if name in self.variables:
            return self.variables[name]
        return constant(origin=f"builtins.{name}") if hasattr(builtins, name) else NOTHING

    def is_of_one_item(self, path: ast.expr) -> bool:
        """Whether an argument of the call that is being read differs between the items of the statement."""
        made = {name: self._makers[value] for name, value in self.variables.items() if value in self._makers}
        return is_of_one_item(path, self._current, self._own_calls(), {**self._existing.namespace, **made})

    def _own_calls(self) -> list[OwnCall]:
        return [OwnCall(self._sites.get(depth), code.node) for depth, code in enumerate(self._calls)]

    # --- hooks ---
    # They are called in the order of the code, also inside functions, and must not call `read`.

    def on_name(self, value: Value) -> None:
        """Called with the value of each variable that is read."""

    def on_display(self, node: ast.List | ast.Tuple, value: Value) -> None:
        """Called with the new object of each `[a, b]` and `(a, b)`. It may refine what is known about that."""

    def on_change(self, value: Value, stored: Value) -> None:
        """Called before some objects are changed, and `stored` is added to their parts."""

    def on_own_call(self, code: Code, *, is_recursive: bool) -> None:
        """Called for each call of a function or class of the user, also if its body is then not read."""

    def on_library_call(self, call: LibraryCall, result: Value, *, is_in_function: bool) -> Iterable[Act]:
        """Called after the effects of a call into a library are noted. Returns further acts of that call.

        An export to a computed path orders the lines of a cell. The survey of a loop leaves it to the nodes, because
        each item usually has its own file.
        """
        return [Act.WRITES_FILE] if call.exports_file() else []

    def should_guess(self, code: CodeType) -> bool:
        """Whether to judge a function that cannot be read by its instructions. Otherwise, it has no effects."""
        return True

    def shared_defaults(self, parameters: ast.arguments) -> Value:
        """Return further objects that the default values of a function may be in a call."""
        return NOTHING

    # --- statements ---

    def _run(self, statements: Iterable[ast.stmt]) -> None:
        missing = self._missing
        for statement in statements:
            self._statement(statement)
        self._missing = missing

    def _statement(self, node: ast.stmt) -> None:
        match node:
            case ast.Expr():
                self._unused = node.value
                self._value(node.value)
            case ast.Assign():
                self._assign_all(node.targets, node.value)
            case ast.AnnAssign():
                self._value(node.annotation)
                if node.value is not None:
                    self._assign_all([node.target], node.value)
            case ast.AugAssign():
                self._augment(node)
            case ast.Delete():
                for target in node.targets:
                    self._value(target)
                    self._assign(target, NOTHING)
            case ast.Import() | ast.ImportFrom():
                for name, origin in _imported(node):
                    self._bind(name, self._existing.imported(origin))
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                self._define(node)
            case ast.Return():
                self._frame.result |= self._value(node.value)
            case ast.Global():
                self._frame.shared.update(node.names)
            # A function inside another one, which is being read too, only assigns the variables of that call.
            case ast.Nonlocal() if len(self._calls) < 2 or self._calls[-1].compiled is not None:
                self.carries = Reason(Cause.FUNCTION_ASSIGNS, node.names[0])
            case ast.Assert() | ast.Raise():
                self._act(Act.ASSERTS)
                self._check(node not in self._handled)
                self._children(node)
            case _:
                is_choice = isinstance(node, ast.If | ast.Match)
                self._choices += is_choice
                self._compound(node)
                self._choices -= is_choice

    def _compound(self, node: ast.stmt) -> None:
        match node:
            case ast.If():
                self._branches(node)
            case ast.For() | ast.AsyncFor() | ast.While():
                source = self._value(node.test if isinstance(node, ast.While) else node.iter)
                self._accesses_of_method(source, "__iter__", [], {})
                self._loops += 1
                with self._conditional():
                    # The second time, names have the values of the iteration before.
                    for _ in range(1 if self._calls or self._loops > _LOOPS_READ_TWICE else 2):
                        if not isinstance(node, ast.While):
                            self._assign(node.target, part(source))
                        self._run(node.body)
                self._loops -= 1
                self._branch(node.orelse)
            case ast.With() | ast.AsyncWith():
                self._with(node)
            case ast.Try() | ast.TryStar():
                self._handled.update(handled_by(node))
                certain = self._branch([*node.body, *node.orelse])
                for handler in node.handlers:
                    self._value(handler.type)
                    with self._scope({handler.name or "": new()}):
                        certain &= self._branch(handler.body)
                self._effects.certain |= certain
                self._run(node.finalbody)
            case ast.Match():
                subject = frozenset(reach(self._value(node.subject)))
                for case in node.cases:
                    with self._conditional():
                        for pattern in ast.walk(case.pattern):
                            if name := getattr(pattern, "name", None) or getattr(pattern, "rest", None):
                                self._bind(name, subject)
                            self._children(pattern)
                        self._value(case.guard)
                        self._run(case.body)
            case _ if isinstance(alias := getattr(node, "name", None), ast.Name):  # `type X = ...`
                self._bind(alias.id, new())

    def _branches(self, node: ast.If) -> None:
        """Read an `if` and its `elif`s. Each is inside the one before, so recursion would fail for some hundreds."""
        self._value(node.test)
        missing = self._missing
        otherwise = (*missing, self._tested.pop(node.test, ""))
        if isinstance(node.test, ast.UnaryOp) and isinstance(node.test.op, ast.Not):
            self._missing += (self._tested.pop(node.test.operand, ""),)
        certain, rest = self._branch(node.body), node.orelse
        self._missing = otherwise
        with self._conditional():
            while len(rest) == 1 and isinstance(following := rest[0], ast.If):
                self._value(following.test)
                certain &= self._branch(following.body)
                rest = following.orelse
            certain &= self._branch(rest)
        self._missing = otherwise if isinstance(node.body[-1], ast.Return) else missing
        self._effects.certain |= certain

    def _with(self, node: ast.With | ast.AsyncWith) -> None:
        settings = set(self._effects.settings)
        for item in node.items:
            manager = self._value(item.context_expr)
            for name in ("__enter__", "__exit__"):
                self._own_method(manager, name, [], {})
            if item.optional_vars is not None:
                self._assign(item.optional_vars, manager)
        if any("suppress" in ast.unparse(item) for item in node.items):
            self._branch(node.body)
        else:
            self._run(node.body)
        if Act.RUNS_ALONE in self._effects.acts:  # The context restores them.
            self._effects.settings = settings

    def _branch(self, statements: Iterable[ast.stmt]) -> set[str]:
        """Read statements that may not run. Return the variables that are certain to be assigned if they do."""
        with self._conditional():
            self._run(statements)
            return self._effects.certain

    @contextmanager
    def _conditional(self) -> Iterator[None]:
        certain, was_conditional = set(self._effects.certain), self._frame.is_conditional
        self._frame.is_conditional = True
        yield
        self._effects.certain, self._frame.is_conditional = certain, was_conditional

    @contextmanager
    def _scope(self, names: dict[str, Value], *, is_local: bool = False) -> Iterator[None]:
        frame = self._frame
        before = frame.names, frame.is_local
        frame.names = ChainMap(names, frame.names)
        frame.is_local |= is_local
        yield
        frame.names, frame.is_local = before

    # --- assignments ---

    def _augment(self, node: ast.AugAssign) -> None:
        old = self._value(node.target)
        operand = self._value(node.value)
        added = items(operand)
        if isinstance(node.target, ast.Subscript) and is_table(self._value(node.target.value)):
            self._assign(node.target, NOTHING)
            return
        self._change(frozenset(each for each in old if not each.origin), added)
        made = outlined(new(), appended(old, operand)) if isinstance(node.op, ast.Add) else new()
        self._assign(node.target, old if is_table(old) else old | made)

    def _assign_all(self, targets: Sequence[ast.expr], node: ast.expr) -> None:
        match targets, node:
            case [ast.Tuple(elts=names)], ast.Tuple(elts=values) if len(names) == len(values):
                pairs = list(zip(names, map(self._value, values), strict=True))
            case [ast.Subscript(ast.Name(name))], _ if not self._frame.is_local:
                pairs = [(targets[0], self._item_of(name, node))]
            case _:
                value = self._value(node)
                pairs = [(target, value) for target in targets]
        for target, value in pairs:
            self._assign(target, value, is_new=isinstance(node, ast.Call))

    def _item_of(self, name: str, node: ast.expr) -> Value:
        """Return the value of an expression that becomes an item of a global variable."""
        writes = self._writes
        value = self._value(node)
        if self._visits or self._writes > writes or any(isinstance(each, ast.NamedExpr) for each in ast.walk(node)):
            return value  # Something else may have got its new objects too.
        return stored_in(self.variable(name), value, chain(self._effects.passed, self._existing.described()))

    def _assign(self, target: ast.expr, value: Value, *, is_new: bool = False) -> None:
        match target:
            case ast.Attribute(ast.Call(ast.Name("type")) | ast.Attribute(attr="__class__") | ast.Name("cls"), name):
                self.carries = Reason(Cause.ASSIGNS_TO_CLASS, name)
        match target:
            case ast.Name():
                self._bind(target.id, value)
                if isinstance(target.ctx, ast.Del) and not self._frame.is_local:
                    self._effects.deletes.add(target.id)
            case ast.Starred():
                self._assign(target.value, new(parts=value | items(value)))
            case ast.Tuple() | ast.List():
                # The results of a library's `split(X, y)` do not share anything.
                is_apart = is_new and all(len(each.parts) == 1 and not each.traits for each in value)
                for each in target.elts:
                    self._assign(each, new() if is_apart else part(value))
            case ast.Attribute() | ast.Subscript():
                owner = self._value(target.value)
                self._change(owner, value)
                if isinstance(target, ast.Subscript):
                    self._value(target.slice)
                    self._accesses_of_method(owner, "__setitem__", [], {})
                else:
                    for holder in owner:
                        holder.hold(target.attr, value)

    def _bind(self, name: str, value: Value) -> None:
        frame = self._frame
        if name in frame.shared:
            self._writes += 1
            self.carries = Reason(Cause.FUNCTION_ASSIGNS, name)
            if client := client_in(value):
                self._clients[name] = client
        if frame.is_local and name not in frame.shared:
            frame.names[name] = value | frame.names.get(name, NOTHING) if frame.is_conditional else value
        elif not self._calls or (frame.module is None and (name in self._mentioned or self._assigns_globals)):
            if frame.is_conditional or self._calls:
                # What an earlier loop has left in a variable is not what this loop works on.
                is_own = name in self._effects.assigns or name in self._effects.reads
                value |= self.variables.get(name, NOTHING) if is_own or self._calls else NOTHING
            self._replaced.setdefault(name, self.variable(name))
            self.variables[name] = value
            self._effects.assigns[name] = None
            if not self._calls:
                self._effects.certain.add(name)
        elif frame.module is None:
            self._effects.unmentioned.add(name)

    def _change(self, value: Value, stored: Value = NOTHING, *, is_hidden: bool = False) -> None:
        self.on_change(value, stored)
        if value and not is_hidden and all(each.origin for each in value):  # As in `pd.options.mode.x = 1`.
            self.carries = Reason(Cause.CHANGES_MODULE, min(each.origin for each in value))
            if not self._calls:
                self._effects.settings.update(each.origin for each in value)
        is_hidden |= bool(self._calls) and not self._shows_changes
        for each in value:
            # An attribute of an instance may be one of its class, but is not the class itself.
            if Trait.CONSTANT not in each.traits and (each.code is None or len(value) == 1):
                changed = self._effects.hidden if is_hidden else self._effects.changes
                changed.add(each)
                self._writes += 1
                changed.update(each.parts if Trait.VIEW in each.traits else ())
                each.parts |= stored

    def _act(self, act: Act) -> None:
        self._effects.acts.add(act)
        self._prints += act is Act.PRINTS
        if act is Act.DRAWS and self._own_call is not None:
            self._effects.drawing.add(self._own_call)
        if act in FILE_ACTS and self._own_call is not None:
            self._effects.outside.add(self._own_call)
            if act is Act.WRITES_FILE:
                self._effects.writing.add(self._own_call)
        if not self._calls:
            self._effects.own_acts.add(act)

    def _check(self, may_raise: bool) -> None:
        self._effects.checks |= may_raise
        if may_raise and self._own_call is not None:
            self._effects.checking.add(self._own_call)

    def _access(self, accesses: Iterable[Access]) -> None:
        for access in [each._replace(is_optional=True) for each in accesses] if self._choices else accesses:
            self._effects.accesses.add(access)
            self._with_access.update(self._calls)
            self._uses += 1
            if self._own_call is not None:
                self._effects.outside.add(self._own_call)
                self._effects.accesses_by_call.setdefault(self._own_call, set()).add(access)
                if access.writes:
                    self._effects.writing.add(self._own_call)

    def _accesses_of_method(self, owner: Value, name: str, args: list[Value], keywords: dict[str, Value]) -> None:
        """Follow a method only for the places that it uses, and its checks. Nodes report what else it changes."""
        effects, self._effects = self._effects, Effects()
        self._own_method(owner, name, args, keywords)
        self._effects, found = effects, self._effects
        self._check(found.checks)
        self._access([*found.accesses, *accesses_of_item(owner, name)])

    # --- definitions ---

    def _define(self, node: ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef) -> None:
        if isinstance(node, ast.ClassDef):
            bases = union(self._value(base) for base in [*node.bases, *(each.value for each in node.keywords)])
            methods: dict[str, Value] = {}
            with self._scope(methods, is_local=True):
                self._run(node.body)
            inherited: dict[str, Value] = {}
            for own in (*[each.code.methods or {} for each in bases if each.code], methods):
                inherit(inherited, own)
            value = new(parts=bases | union(methods.values()), code=Code(frozenset(), methods=inherited))
            self._effects.defined |= value
        else:
            value = self._function(node)
        for decorator in reversed(node.decorator_list):
            for each in self._value(decorator):
                if each.code is not None:
                    value |= self._follow(each, [value], {})
        self._bind(node.name, value)

    def _function(self, node: Definition) -> Value:
        defaults = union(map(self._value, [*node.args.defaults, *node.args.kw_defaults]))
        for each in (node, *ast.iter_child_nodes(node.args)):
            self._value(getattr(each, "annotation", None) or getattr(each, "returns", None))
        frame = self._frame
        names = outer_names(node)
        outer = {name: frame.names[name] for name in names if name in frame.names}
        if self._calls or not frame.is_local:  # A method does not see the names of its class.
            names = frozenset() if frame.module is not None else names - outer.keys()
        code = Code(names, node, outer=outer, module=frame.module)
        code.is_plain = not frame.is_local and not getattr(node, "decorator_list", ())
        keeps_state = bool(self._calls) and any(isinstance(each, ast.Nonlocal) for each in ast.walk(node))
        traits = [Trait.ITERATOR, Trait.LOCAL] if keeps_state else []
        value = new(*traits, parts=defaults | union(outer.values()), code=code)
        self._effects.defined |= value
        return value

    # --- expressions ---

    def _value(self, node: ast.expr | None) -> Value:
        match node:
            case ast.Constant(value=str(text)):
                self._effects.texts.add(text)
                return constant(text)
            case None | ast.Constant():
                return NOTHING
            case ast.Name():
                value = self._name(node.id, node)
                self.on_name(value)
                return value | self._clients[node.id] if node.id in self._clients else value
            case ast.Attribute():
                owner, uses = self._value(node.value), self._uses
                value = self._attribute(owner, node.attr)
                if self._uses > uses and not self._calls:  # It is a property.
                    self._effects.outside.add(node)
                return value
            case ast.Subscript():
                whole = self._value(node.value)
                self._look_up(self._value(node.slice), whole, Among.KEYS)
                uses = self._uses
                self._accesses_of_method(whole, "__getitem__", [], {})
                if self._uses > uses and not self._calls:
                    self._effects.outside.add(node)
                self._change(frozenset(each for each in whole if Trait.GROWS in each.traits), is_hidden=True)
                if isinstance(node.slice, ast.Slice):
                    views = [each for each in whole if Trait.CONTAINER not in each.traits]
                    return new(Trait.CONTAINER, parts=items(whole)).union(views)
                if is_table(whole) and _is_selection(node.slice):
                    return new(Trait.TABLE)
                return new() if isinstance(node.slice, ast.List | ast.Compare) else part(whole)
            case ast.Call():
                return self._call(node)
            case ast.Lambda():
                return self._function(node)
            case ast.NamedExpr():
                value = self._value(node.value)
                with self._conditional():
                    self._bind(node.target.id, value)
                return value
            case ast.ListComp() | ast.SetComp() | ast.DictComp() | ast.GeneratorExp():
                return self._comprehension(node)
            case ast.Compare() if identity_tests(node):
                operands = {each: self._value(each) for each in (node.left, *node.comparators)}
                for left, right in identity_tests(node):
                    self._compare(operands[left], operands[right])
                return new()
        is_choice = isinstance(node, ast.IfExp | ast.BoolOp)
        self._choices += is_choice
        operands_in_order = [self._value(child) for child in ast.iter_child_nodes(node) if isinstance(child, ast.expr)]
        self._choices -= is_choice
        if isinstance(node, ast.Compare) and isinstance(node.ops[-1], ast.In | ast.NotIn):
            self._accesses_of_method(operands_in_order[-1], "__contains__", [], {})
        if isinstance(node, ast.Compare):
            self._note_lookups(node, operands_in_order)
        value = self._combined(node, union(operands_in_order))
        if isinstance(node, ast.List | ast.Tuple):
            self.on_display(node, value)
        text = _joined_text(node, operands_in_order)
        return value if text == GAP else outlined(value, text)

    def _combined(self, node: ast.expr, inside: Value) -> Value:
        """Return the value of an operator or a display, given the values inside it."""
        match node:
            case ast.IfExp() | ast.BoolOp() | ast.Await():
                return inside
            case ast.FormattedValue(format_spec=None) if not all(Trait.CONSTANT in each.traits for each in inside):
                self._act(Act.FORMATS)
            case ast.Starred():
                return items(inside)
            case ast.List() | ast.Tuple() | ast.Set() | ast.Dict():
                return new(
                    Trait.CONTAINER, parts=inside | items(inside) if None in getattr(node, "keys", ()) else inside
                )
            case ast.BinOp() if is_table(inside):
                return new(Trait.TABLE)
            case ast.BinOp(op=ast.Add() | ast.Mult() | ast.BitOr()):
                return new(parts=items(inside))
            case ast.Yield() | ast.YieldFrom():
                self._frame.result |= new(Trait.ITERATOR, Trait.LOCAL, parts=inside | items(inside))
        return new(parts=[each for each in inside if each.text])

    def _compare(self, left: Value, right: Value) -> None:
        """Note an `is`. Like a change, it tells an object from its copy."""
        # Classes and the objects of libraries are the same in each step. Even texts and numbers are copies.
        if not any(all(each.origin or each.code for each in side) for side in (left, right)):
            self.carries = Reason(Cause.COMPARES)
        if self._calls:
            self._compared.append((left, right))
        else:
            self._change(left | right, is_hidden=True)

    def _note_lookups(self, node: ast.Compare, operands: Sequence[Value]) -> None:
        left, right = node.left, node.comparators[0]
        if isinstance(node.ops[0], ast.In | ast.NotIn):
            self._look_up(operands[0], operands[1], Among.MEMBERS)
        # An attribute is not told from its object, and in `a.points == b.points` it is usually a number.
        elif isinstance(node.ops[0], ast.Eq | ast.NotEq) and ast.Name in (type(left), type(right)):
            self._look_up(operands[0], operands[1], Among.PARTS)

    def _look_up(self, sought: Value, container: Value, among: Among) -> None:
        """Note a lookup. Without `__eq__`, it tells an object from its copy as `is` does."""
        if not sought or not container:
            return
        sought |= items(frozenset(each for each in sought if Trait.CONTAINER in each.traits))  # As in `cost[a, b]`.
        if self._calls:
            self._sought.add((sought, container, among))
        elif found := self._lookups.by_identity(sought, container, among):
            self._effects.compared |= found

    def _note_compared(self, sources: list[Value]) -> None:
        """Note the objects that a call compares by identity, if it gets them in ways that are copied separately."""
        compared, self._compared = self._compared, []
        compared += [(self._addressed, self._addressed)] if self._addressed else []
        in_modules, self._of_modules = reach(self._of_modules), set()
        sought, self._sought = self._sought, set()
        sought = {each for each in sought if self._lookups.by_identity(*each)}
        ways = [reach(source) for source in (*sources, self._of_notebook)] + [in_modules] if compared or sought else []
        self._addressed, self._of_notebook = NOTHING, NOTHING
        for (left, right), (first, second) in product(set(compared), permutations(ways, 2)):
            if common := self._existing.may_be_same(left & first, right & second):
                self._effects.compared |= common
                self._effects.compares_with_module |= not in_modules.isdisjoint(common)
        for (left, right, among), (first, second) in product(sought, permutations(ways, 2)):
            if common := self._lookups.by_identity(left & first, right & second, among):
                self._effects.compared |= common
                self._effects.compares_with_module |= not in_modules.isdisjoint(common)

    def _children(self, node: ast.AST) -> Value:
        return union([self._value(child) for child in ast.iter_child_nodes(node) if isinstance(child, ast.expr)])

    def _name(self, name: str, node: ast.AST) -> Value:
        frame = self._frame
        if name in frame.names:
            return frame.names[name]
        if frame.module is not None:
            value = self._existing.value(frame.module.get(name, getattr(builtins, name, None)))
            self._of_modules |= value
            return value
        if not self._calls and name not in self._effects.certain:
            self._effects.reads.setdefault(name, node)
        value = self.variable(name)
        if name not in self._effects.certain:
            value |= self._replaced.get(name, NOTHING)
        self._effects.passed |= value
        if self._calls:
            self._of_notebook |= value
        for each in reach(value):
            self._effects.texts.add(each.text)
            if Trait.ITERATOR in each.traits:
                self._change(frozenset([each]))
            if Trait.FIGURE in each.traits:
                self._change(frozenset([each]), is_hidden=True)
        return value

    def _attribute(self, owner: Value, name: str) -> Value:
        if owner and all(each.origin for each in owner):
            return union(self._existing.imported(f"{each.origin}.{name}") for each in owner)
        if not owner:
            return NOTHING
        if conventions.plain_attribute(name):
            return new()
        classes = [each.code.methods for each in owner | items(owner) if each.code and each.code.methods]
        is_own = any(name in methods for methods in classes)
        if any(_is_property(method) for methods in classes for method in methods.get(name, ())):
            self._accesses_of_method(owner, name, [], {})
        # As in `add = rows.append`.
        if is_own or change_by_method(name).is_of_items(Certainty.UNLIKELY) or conventions.fits(name):
            return part(owner) | {Object(parts=set(owner), method=name)}
        return owner if conventions.indexer(name) else part(owner)

    def _comprehension(self, node: ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp) -> Value:
        names: dict[str, Value] = {}
        is_unused = node is self._unused
        with self._scope(names):
            for loop in node.generators:
                source, uses = self._value(loop.iter), self._uses
                self._accesses_of_method(source, "__iter__", [], {})
                if self._uses > uses and not self._calls:
                    self._effects.outside.add(loop.iter)
                # A letter of a string does not have the text of that string.
                item = union(constant() if each.text and each in source else frozenset([each]) for each in part(source))
                if not isinstance(loop.target, ast.Name):
                    item = frozenset(reach(item))
                for each in ast.walk(loop.target):
                    if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Store):
                        names[each.id] = item
                    elif isinstance(each, ast.Attribute | ast.Subscript) and isinstance(each.ctx, ast.Store):
                        self._assign(each, item)  # As in `for settings["rate"] in rates`.
                for test in loop.ifs:
                    self._value(test)
            if is_unused and isinstance(node, ast.ListComp):
                self._unused = node.elt
            inside = self._children(node)
        if not isinstance(node, ast.GeneratorExp):
            return new(parts=inside)
        code = None if self._calls else Code(outer_names(node))
        value = new(Trait.ITERATOR, Trait.LOCAL, parts=inside, code=code)
        self._effects.defined |= value
        return value

    # --- calls ---

    def _call(self, node: ast.Call) -> Value:
        prints, outer_call = self._prints, self._own_call
        if not self._calls:
            self._own_call = node
        value = self._evaluate_call(node)
        self._own_call = outer_call
        if self._prints > prints and not self._calls:
            self._effects.printing.add(node)
        if has(value, Trait.LOCAL):
            self._effects.local.add(node)
        return value

    def _evaluate_call(self, node: ast.Call) -> Value:
        is_unused = node is self._unused
        owner, function, name = NOTHING, NOTHING, getattr(node.func, "id", "")
        of_module = NOTHING
        if isinstance(node.func, ast.Attribute):
            owner, name = self._value(node.func.value), node.func.attr
            if all(each.origin for each in owner):
                of_module = union(self._existing.in_module(each.origin) for each in owner)
                owner, function = NOTHING, self._attribute(owner, name)
        else:
            function = self._value(node.func)
            for each in function:
                if each.method:
                    owner, name = frozenset(each.parts), each.method
        args, keywords = self._arguments(node)
        given = union([*args, *keywords.values()])
        if not self._calls:
            self._chosen = chosen_by(node, given)
        self._sites[len(self._calls)] = node
        self._call_attribute(owner, name, args, keywords)

        if results := self._follow_own_code(node, function, owner, name, args, keywords):
            return union(results) or new()

        writes = self._writes
        returned = self._call_back(given, list(map(part, args[1:])) if name == "map" else [], {})
        if owner and conventions.registers_callback(name) and not self._calls:
            self._own_method(given, "__call__", [], {})
            self._call_back(items(given) - given, [], {})
            self._effects.registers_callback |= self._writes > writes
        # A wrapper such as `partial` passes on its own arguments and these.
        wrapped = items(function) - function
        passed = given.union(each for each in wrapped if not each.code)
        returned |= self._call_back(wrapped, [], keywords | {_ANY: passed})
        origin = min((each.origin for each in function if each.origin), default="")
        self._check(bool(conventions.checks(origin.rpartition(".")[2] or name)) and node not in self._handled)
        if not (owner or function or name == "display"):
            self._effects.is_opaque = True
            return new()  # Only the cluster knows this function.
        name = origin.rpartition(".")[2] or name
        call = LibraryCall(
            self._existing,
            node,
            name,
            origin,
            owner,
            args,
            keywords,
            given,
            is_unused,
            function,
            returned,
            self._chosen,
        )
        if of_module:  # As in `shop.store.save(rows)`.
            self._accesses_of_method(of_module, name, args, keywords)
            self._access(accesses_of(replace(call, owner=of_module)))
        result = self._library_call(call)
        for act in self.on_library_call(call, result, is_in_function=bool(self._calls)):
            self._act(act)
        return result

    def _call_attribute(self, owner: Value, name: str, args: list[Value], keywords: dict[str, Value]) -> None:
        """Follow a function that an object holds, as in `self.function(item)`."""
        if held := union(each.held.get(name, NOTHING) for each in owner):
            wrappers = frozenset(each for each in held if not each.code and not each.method)
            self._call_back(held | items(wrappers), args, keywords)
            for special in ("__call__", "forward"):
                self._own_method(held, special, args, keywords)

    def _follow_own_code(
        self, node: ast.Call, function: Value, owner: Value, name: str, args: list[Value], keywords: dict[str, Value]
    ) -> list[Value]:
        """Return the result of each function or method of the user that a call may run."""
        results = [self._follow(each, args, keywords) for each in function if each.code]
        results += self._own_method(owner, name, args, keywords)
        match node.func:
            case ast.Attribute(ast.Call(ast.Name("super"))):
                instance = self._frame.first
                hidden = self._own_method(instance, f"super.{name}", args, keywords)
                results += hidden or self._own_method(instance, name, args, keywords)
                if not hidden and name != "__init__":  # The base may be a class of a library.
                    self._change(instance if change_by_method(name).certainty >= Certainty.UNLIKELY else NOTHING)
        for special in ("__call__", "forward"):
            results += self._own_method(frozenset(each for each in function if not each.code), special, args, keywords)
        return results

    def _library_call(self, call: LibraryCall) -> Value:
        """Note the effects of a call into a library, and return its result."""
        self._read_texts(call)
        if call.name in METHODS and call.args:
            self._look_up(call.args[0], call.owner, METHODS[call.name])
        if call.name in ("StreamHandler", "addHandler") and not self._calls:
            mark(call.given, Trait.LOG)
        if call.is_setting():
            self._effects.settings.update(() if self._calls else [call.origin])
            return NOTHING
        if not self._calls:
            _learn_from(call)
        acts = set(call.acts())
        if Act.SEEDS in acts and not self._calls and len(seeded := seeded_by_name(call.origin)) == 1:
            self._effects.seeds.update(seeded)
        if not acts and not self._calls and call.may_plot():
            self._act(Act.MAY_PLOT)
        if self._calls and call.plots_columns():
            acts.add(Act.OPENS_FIGURE)
        if Act.PLOTS in acts:
            self._effects.acts.discard(Act.CLOSES_FIGURE)
        if Act.PLOTS in self._effects.acts:
            acts.discard(Act.OPENS_FIGURE)
        for act in acts:
            self._act(act)
        self._library_changes(call, has_purpose=bool(acts - {Act.DRAWS}) or call.origin == "sys.exit")
        self._access(accesses_of(call))
        self._note_paths(call, acts)
        if call.origin.startswith("builtins.") and call.args:
            self._accesses_of_method(call.args[0], "__len__" if call.name == "len" else "__iter__", [], {})
        self._effects.is_opaque |= call.is_opaque()
        for path in call.files_for_native_code(acts):
            self._effects.given_files[path] = self._effects.given_files.get(path, False) or Act.READS_FILE not in acts
        result = call.result(plots=Act.PLOTS in acts)
        describe_result(call, result)
        if client_in(result):
            self._with_access.update(self._calls)
        return result

    def _note_paths(self, call: LibraryCall, acts: Collection[Act]) -> None:
        effects = self._effects
        is_indirect = call.origin.startswith("subprocess.") or bool(catalog.runs_program(call.origin))
        effects.writes_file |= Act.WRITES_FILE in acts and not (is_indirect or conventions.writes_sql(call.name))
        effects.may_append |= Act.WRITES_FILE in acts and (is_indirect or may_append(call))
        if conventions.tests_file(call.name):
            self._tested[call.node] = GAP
        follows_program = any(each.place is Place.PROGRAMS and not each.only_reports for each in effects.accesses)
        for path in paths_of(call, acts):
            effects.paths.add(path._replace(if_missing=path.address in self._missing))
            if conventions.tests_file(call.name):
                self._tested[call.node] = path.address
            elif follows_program and Act.READS_FILE in acts and not path.writes and GAP not in path.address:
                effects.read_after_program.add(path.address)
        for change, node in changes_of(call, acts):
            if node is None or not is_temporary(node, self._current, self._own_calls()):
                self._note_file_change(change, node)
        if opened := opened_database(call):
            database, file = opened
            is_own = any(map(self.is_of_one_item, call.node.args[:1]))
            effects.own_databases[database] = is_own and effects.own_databases.get(database, True)
            if not any(is_temporary(each, self._current, self._own_calls()) for each in call.node.args[:1]):
                effects.database_files.add(file)

    def _note_file_change(self, change: FileChange, path: ast.expr | None) -> None:
        if path is not None and not change.is_fixed:
            change = change._replace(is_own=self.is_of_one_item(path))
        if change.effect is not Effect.REPLACED or change.address not in self._missing:
            self._effects.file_changes[change] = None

    def _arguments(self, node: ast.Call) -> tuple[list[Value], dict[str, Value]]:
        args: list[Value] = []
        keywords: dict[str, Value] = {}
        written: list[ast.expr | ast.keyword] = [*node.args, *node.keywords]
        for each in written:
            value = self._value(each.value if isinstance(each, ast.Starred | ast.keyword) else each)
            self._effects.passed |= value
            if isinstance(each, ast.keyword) and each.arg:
                keywords[each.arg] = value
            elif not isinstance(each, ast.Starred | ast.keyword):
                args.append(value)
                if _ANY in keywords:  # Its position is unknown.
                    keywords[_ANY] |= value
            elif len(value) == 1 and (passed := next(iter(value)).arguments):
                args += passed[0]
                keywords |= passed[1]
            else:
                args += [items(value)] if isinstance(each, ast.Starred) else []
                keywords[_ANY] = keywords.get(_ANY, NOTHING) | items(value)
        return args, keywords

    def _call_back(self, value: Value, args: list[Value], keywords: dict[str, Value]) -> Value:
        """A library may call the functions and methods that it receives. Return the results of the functions."""
        returned = NOTHING
        for each in value:
            if each.code is not None and each.code.methods is None:
                returned |= self._follow(each, args, keywords)
            elif conventions.stores_arguments(each.method):
                self._change(frozenset(each.parts))
            elif catalog.of_pyplot(each.origin):
                self._act(Act.PLOTS)
            elif "random." in each.origin and catalog.of_generator(each.origin):
                self._act(Act.DRAWS)
            elif catalog.moves_files(each.origin) or conventions.removes_files(each.origin.rpartition(".")[2]):
                self._act(Act.WRITES_FILE)  # As in `map(os.remove, paths)`.
                self._act(Act.REMOVES_FILE)
                self._note_file_change(FileChange(Effect.REMOVED, GAP), None)
            elif each.origin:
                self._access(accesses_of_function(each.origin))
            elif each.method:
                owner = frozenset(each.parts)
                if not self._own_method(owner, each.method, args, keywords) and conventions.fits(each.method):
                    self._change(owner, is_hidden=True)
        return returned

    def _library_changes(self, call: LibraryCall, *, has_purpose: bool) -> None:
        name = call.name
        # A key or a position comes first.
        stored = union([*call.args[-1:], *call.keywords.values()]) if conventions.stores_arguments(name) else NOTHING
        if conventions.stores_items(name):
            stored = items(stored) | union(call.keywords.values())
        self._change(call.outputs())
        self._change_owner(call, stored)
        self._change_arguments(call, stored, has_purpose=has_purpose)

    def _change_owner(self, call: LibraryCall, stored: Value) -> None:
        owner, change = call.owner, change_of_owner(call.shape)
        if change.certainty >= Certainty.UNLIKELY:
            inside = [each for each in reach(owner) if Trait.INSTANCE in each.traits] if change.is_deep else []
            is_hidden = change.certainty < Certainty.CERTAIN and not call.is_unused
            self._change(owner.union(inside), stored, is_hidden=is_hidden)
        elif change.certainty is Certainty.UNKNOWN and not self._frame.names and not self._calls:
            # Not in a fan-out, where `[model.embed(text) for text in texts]` is what the cell is for.
            self._change(frozenset(each for each in owner if Trait.UNFAMILIAR in each.traits), is_hidden=True)

    def _change_arguments(self, call: LibraryCall, stored: Value, *, has_purpose: bool) -> None:
        name, certainty = call.name, change_of_first_argument(call.shape)
        if certainty >= Certainty.LIKELY:
            self._change(call.args[0], stored)
        elif call.is_unused and call.origin and call.args and not has_purpose and not self._calls:
            if certainty >= (Certainty.UNLIKELY if self._may_be_cached else Certainty.POSSIBLE):
                self._change(frozenset(each for each in call.args[0] if not each.code), is_hidden=True)
        elif name in IDENTITY_FUNCTIONS or name in ("shares_memory", "may_share_memory"):
            if self._calls:
                self._addressed |= call.given
            else:
                self._change(call.given, is_hidden=True)

    def _read_texts(self, call: LibraryCall) -> None:
        """Note the variables that a query, a formula or `eval` finds in the namespace of its caller."""
        is_builtin = call.origin.startswith("builtins.")
        evaluates = call.name in ("eval", "exec") and bool(call.origin)
        names: list[str] = []
        if evaluates or (is_builtin and call.name in ("globals", "locals", "vars", "dir") and not call.args):
            self._act(Act.NEEDS_FRONTEND)
        texts = [each for each in part(call.given) if each.text and not is_builtin]
        for text, is_listed in sorted((each.text, Trait.LISTED_FORMULA in each.traits) for each in texts):
            if call.name in ("query", "eval"):
                names += IN_QUERY.findall(text)
            if _IS_CODE.match(text.strip()):
                # A column hides a variable of its name. The cache keys of other formulas have that variable anyway.
                columns = self._columns_given_to(call) if is_listed else ()
                is_sql = bool(self._calls) and call.name == "sql"
                words = _WORD.findall(_NO_TABLE.sub(" ", text) if is_sql else text)
                names += [word for word in words if word not in columns]
        for name in names:
            if name not in self.variables and name not in self._existing.namespace:
                continue
            if not self._calls:
                self.on_name(self._name(name, call.node))
                if call.name in ("query", "eval"):
                    self._act(Act.NEEDS_NAMESPACE)
            elif call.name in ("query", "eval", "sql") and self._is_global_of_own_function(name):
                # Otherwise, the function would get the value that the variable had before the cell.
                code = self._calls[-1]
                found = self._effects.query_names if name in _names_in_texts(code) else self._effects.formula_names
                found.setdefault(code, set()).add(name)
        self._read_formulas(call, is_code=evaluates or bool(catalog.evaluates_texts(call.origin)))

    def _is_global_of_own_function(self, name: str) -> bool:
        code, frame = self._calls[-1], self._frame
        return code.is_plain and code.node is not None and frame.module is None and name not in frame.names

    def _read_formulas(self, call: LibraryCall, *, is_code: bool) -> None:
        """Note a call that needs variables which only a text names. A step that is just this call would lack them."""
        texts = [each.text for each in part(call.given) if each.text and (is_code or is_formula(each.text))]
        if self._calls:
            self._note_formula_names(self._calls[-1], texts if call.origin else [])
            return
        columns = self._columns_given_to(call) if texts else ()
        for name in sorted({word for text in texts for word in _WORD.findall(text)}):
            if name not in columns and (name in self.variables or name in self._existing.namespace):
                self.on_name(self._name(name, call.node))
                self._effects.with_formulas.add(call.node)

    def _note_formula_names(self, code: Code, texts: Sequence[str]) -> None:
        """A function is sent with what its own code and texts name, but not with what its arguments do."""
        used = {word for text in texts for word in _CALLED_WORD.findall(text)}
        words = {word for text in texts for word in _WORD.findall(text)}
        used |= {word for word in words if type(self._existing.namespace.get(word)) in (int, float)}
        used -= code.names
        used = {name for name in used if name in self.variables or name in self._existing.namespace}
        if not used or not code.is_plain or code.node is None:
            return
        self._effects.formula_names.setdefault(code, set()).update(used - _names_in_texts(code))

    def _columns_given_to(self, call: LibraryCall) -> Collection[object]:
        """Return the columns of the data in `ols(formula, data)`, if that is a table of the notebook."""
        for node in (*call.node.args[1:2], *(each.value for each in call.node.keywords if each.arg == "data")):
            name = getattr(node, "id", "")
            table: Any = self._existing.namespace.get(name)
            if type(table).__name__ == "DataFrame" and self.variable(name) == self._existing.value(table):
                return set(table.columns)
        return ()

    def _own_method(self, owner: Value, name: str, args: list[Value], keywords: dict[str, Value]) -> list[Value]:
        """Follow the methods of this name in the classes of the user that an object may have."""
        classes = [each.code.methods for each in owner | items(owner) if each.code and each.code.methods]
        if not classes:
            return []
        instance = frozenset(each for each in owner if not each.code) or owner
        shows_changes = self._shows_changes
        self._shows_changes |= not self._calls
        results = []
        for method in union(methods.get(name, NOTHING) for methods in classes):
            if method.code is not None:
                is_static = "staticmethod" in map(ast.unparse, getattr(method.code.node, "decorator_list", ()))
                results.append(self._follow(method, args if is_static else [instance, *args], keywords))
        self._shows_changes = shows_changes
        return results

    def _follow(self, function: Object, args: list[Value], keywords: dict[str, Value]) -> Value:
        """Read the body of a function or class of the user for a call, and return its result."""
        code = function.code
        assert code is not None
        self.on_own_call(code, is_recursive=code in self._calls)
        given = union([*args, *keywords.values()])
        if code.methods is not None:
            traits = [Trait.ITERATOR] if "__next__" in code.methods else []
            instance = new(Trait.INSTANCE, *traits, parts=[function, *given])
            self._own_method(instance, "__init__", args, keywords)
            return instance
        self._visits[code] += bool(self._calls)
        most = _MOST_VISITS_WITH_ACCESS if code in self._with_access else _MOST_VISITS
        if code in self._calls or len(self._calls) > _DEEPEST or (self._calls and self._visits[code] > most):
            self._effects.is_opaque |= len(self._calls) > _DEEPEST
            return new()
        if self._calls and code.module is not None and len(self._visits) > _MOST_FUNCTIONS:
            self._effects.is_incomplete = self._effects.is_opaque = True
            return new()
        if not self._calls:
            self._effects.called.add(code)
        outer, self._frame = self._frame, _Frame(dict(code.outer), True, code.module)
        self._calls.append(code)
        if code.node is None:
            self._guess(code, given)
        else:
            self._pass(code.node.args, args, keywords, self.shared_defaults(code.node.args).union(function.parts))
            self._body(code, code.node, given)
        self._calls.pop()
        result, self._frame = self._frame.result, outer
        if not self._calls:
            self._note_compared([*args, *keywords.values(), frozenset(function.parts)])
        if isinstance(code.node, ast.AsyncFunctionDef) or not has(result, Trait.LOCAL):
            return result
        return result | new(parts=[function])  # A generator reads its global variables later.

    def _body(self, code: Code, node: Definition, given: Value) -> None:
        """Read the body of a function, or give up on one that is nested too deeply, such as a chain of 400 calls."""
        before = self._effects, self._frame, self._own_call, set(self._effects.certain)
        try:
            self._run([ast.Return(node.body)] if isinstance(node, ast.Lambda) else node.body)
        except RecursionError:
            if self._calls[0] is not code:
                raise  # The outermost call has room on the stack.
            self._effects, self._frame, self._own_call, certain = before
            del self._calls[1:]
            self._effects.certain = certain
            self._effects.unread = getattr(node, "name", "lambda")
            self._guess(code, given)

    def _pass(self, parameters: ast.arguments, args: list[Value], keywords: dict[str, Value], defaults: Value) -> None:
        positional = [each.arg for each in (*parameters.posonlyargs, *parameters.args)]
        given = dict(zip(positional, args, strict=False)) | keywords
        optional = dict(zip(reversed(positional), reversed(parameters.defaults), strict=False))
        for name in (*positional, *(each.arg for each in parameters.kwonlyargs)):
            is_shared = name in optional and not isinstance(optional[name], ast.Constant)
            self._frame.names[name] = given.get(name, defaults if is_shared else new())
            if name not in given:
                if isinstance(text := getattr(optional.get(name), "value", None), str):
                    outlined(self._frame.names[name], text)
                self._frame.names[name] |= keywords.get(_ANY, NOTHING)
        self._frame.first = union(args[:1])
        more = args[len(positional) :]
        named = {name: value for name, value in keywords.items() if name not in positional}
        for rest in filter(None, (parameters.vararg, parameters.kwarg)):
            passed = more if rest is parameters.vararg else [], named
            parts = {Object(), *union([*more, *named.values()])}
            self._frame.names[rest.arg] = frozenset([Object(parts=parts, arguments=passed)])

    def _guess(self, code: Code, given: Value) -> None:
        """Judge a function without source code by its instructions."""
        if code.compiled is None or not self.should_guess(code.compiled):
            return
        if code.compiled.co_flags & inspect.CO_GENERATOR:
            self._frame.result = new(Trait.ITERATOR, Trait.LOCAL, parts=given)
        if may_change(code.compiled):
            self._change(given, is_hidden=True)
        self._effects.is_opaque = True
        self._access(accesses_of_code(code.compiled))
        self._check(any(each.opname == "RAISE_VARARGS" for each in dis.get_instructions(code.compiled)))
        for name in code.compiled.co_names:
            self._check(bool(conventions.checks(name)))
            for act in acts_by_name(name):
                self._act(act)
                self._effects.writes_file |= act is Act.WRITES_FILE
                self._effects.may_append |= act is Act.WRITES_FILE


def _joined_text(node: ast.expr, operands: list[Value]) -> str:
    """Return the string, path or command that an expression makes of its operands."""
    match node:
        case ast.JoinedStr() | ast.FormattedValue(format_spec=None) | ast.BinOp(op=ast.Add()):
            return separator(union(operands)).join(map(text_of, operands))
        case ast.BinOp(op=ast.Div()):
            return "/".join(map(text_of, operands))
        case ast.BinOp(op=ast.Mod()):
            return formatted(text_of(operands[0]))
        case ast.List():
            return " ".join(map(text_of, operands))
    return GAP


def _is_property(method: Object) -> bool:
    decorators = getattr(method.code and method.code.node, "decorator_list", ())
    return any(ast.unparse(each).endswith("property") for each in decorators)


def _learn_from(call: LibraryCall) -> None:
    """Note what a call shows about objects that have come from functions with unknown names."""
    if conventions.edits_figure(call.name) and not has(call.owner, Trait.FIGURE):
        mark(call.owner, Trait.FIGURE)
    first = union(call.args[:1])
    if len(first) == 1:
        if call.name.startswith("add_") and has(call.owner, Trait.FIGURE) and has(first, Trait.INSTANCE):
            mark(first, Trait.FIGURE)  # As in `ax.add_patch(circle)`.
        if call.origin == "builtins.next" and not has(first, Trait.ITERATOR):
            mark(first, Trait.ADVANCED)


def _is_selection(index: ast.expr) -> bool:
    """Whether an index copies the rows or columns of a table."""
    match index:
        case ast.BinOp(left, ast.BitAnd() | ast.BitOr(), right):
            return _is_selection(left) or _is_selection(right)
        case ast.UnaryOp(ast.Invert(), operand):
            return _is_selection(operand)
        case ast.Call(ast.Attribute(attr=name)):
            return bool(conventions.makes_mask(name))
    return isinstance(index, ast.List | ast.Compare)


def position_of(node: ast.expr) -> object:
    """Return what identifies an expression in each syntax tree of a text."""
    return node.lineno, node.col_offset, node.end_lineno, node.end_col_offset


def _imported(node: ast.Import | ast.ImportFrom) -> Iterator[tuple[str, str]]:
    """Yield the variables of an import, with the full names of their values."""
    for alias in node.names:
        if isinstance(node, ast.Import):
            package = alias.name.partition(".")[0]
            yield (alias.asname, alias.name) if alias.asname else (package, package)
        elif alias.name != "*":
            yield alias.asname or alias.name, f"{node.module}.{alias.name}"
        else:
            with suppress(Exception):  # The statement raises it again when it runs.
                known = vars(importlib.import_module(node.module or ""))
                for name in known.get("__all__") or [name for name in known if not name.startswith("_")]:
                    yield name, f"{getattr(known.get(name), '__module__', None) or node.module}.{name}"


def _names_in_texts(code: Code) -> set[str]:
    """Return the variables that the strings in the code of a function can name."""
    assert code.node is not None
    own = [each.value for each in ast.walk(code.node) if isinstance(each, ast.Constant)]
    return {word for text in own if isinstance(text, str) for word in names_in(text)}
