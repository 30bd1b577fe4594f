"""Reads a piece of a loop, and tells what decides whether it can run ahead of the loop."""

from __future__ import annotations

import ast
import logging
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.values.comparing.snapshots import CONSTANTS
from mpreg_lab.values.inspection.identity_tests import IDENTITY_FUNCTIONS
from mpreg_lab.workflow.steps.limits import MAX_STEPS

from .effects import Effects, Reader
from .library_calls import Act, LibraryCall
from .objects import (
    NOTHING,
    Code,
    Existing,
    Object,
    Trait,
    Value,
    constant,
    mark,
    new,
    reach,
    union,
)

FILES, ANYTHING = "files", "anything"
"""Keys of `Facts.side_effects`. The others are the values of `Place`."""
_COMPARES = "it compares objects with `is`"
_LOOPS = (ast.For, ast.While, ast.comprehension, ast.MatMult)


@dataclass
class Facts:
    """What a statement may do.

    Attributes:
        late: The global variables of the functions that it may call.
        side_effects: What it may use outside of its variables, each with the reason for users.
        carries: Why it may leave something in its process for the next iteration. Empty: it does not.
        is_repeatable: See `conventions.is_repeatable`.
        is_slow: Whether it makes a call that usually takes long.
        may_be_slow: Whether it has a loop or a recursion, or calls something of a library that may take long.
        pauses: Whether it calls `sleep` itself, and not in a function.
        logs: Whether it uses `logging`.
    """

    effects: Effects = field(default_factory=Effects)
    late: set[str] = field(default_factory=set)
    side_effects: dict[str, str] = field(default_factory=dict)
    carries: str = ""
    is_repeatable: bool = True
    is_slow: bool = False
    may_be_slow: bool = False
    pauses: bool = False
    logs: bool = False

    @property
    def reads(self) -> set[str]:
        """The variables that it or its functions read."""
        return self.effects.reads.keys() | self.late

    @property
    def changes(self) -> set[Object]:
        """The objects that it changes, or tells from their copies."""
        return self.effects.changes | self.effects.hidden | self.effects.compared

    @property
    def is_work(self) -> bool:
        """Whether it may be worth a step."""
        return self.is_slow or bool(self.effects.called or self.effects.accesses)

    @property
    def reads_files(self) -> bool:
        """Whether it reads or lists files."""
        return not self.effects.acts.isdisjoint((Act.READS_FILE, Act.LISTS_FILES))


def _hold_only_constants(containers: Iterable[Object]) -> None:
    """Note that items are numbers or texts. Otherwise, `n //= 2` in a function would seem to change their list."""
    for container in containers:
        container.traits.add(Trait.CONTAINER)
        container.parts = {each for each in container.parts if Trait.CONSTANT in each.traits} | constant()


def _may_write(call: LibraryCall) -> bool:
    """Whether a call may change a file in a way that `cells.reading` does not take for a write."""
    if any(each.text in ("r+", "w+", "rb+", "r+b") for each in call.given):
        return True
    if call.name in ("replace", "rename"):  # These methods of texts and tables take more arguments, or keywords.
        return len(call.args) == 1 and not call.keywords and call.is_unused
    if call.name == "extract":  # Not that of `column.str`, of NumPy, or of a tag.
        return bool(call.args or call.keywords) and call.accessor != "str" and not catalog.extracts_items(call.origin)
    return bool(catalog.may_write(call.name)) and not any(each.text == "r" for each in call.given)


def _has_log_file() -> bool:
    loggers = [logging.root, *logging.root.manager.loggerDict.copy().values()]
    handlers = [handler for logger in loggers for handler in getattr(logger, "handlers", ())]
    return any(isinstance(handler, logging.FileHandler) for handler in handlers)


class _Notebook(Existing):
    """Also notes the objects of libraries that are not known to only compute."""

    def __init__(self, namespace: Mapping[str, object]) -> None:
        super().__init__(namespace)
        self.objects: set[Object] = set()
        self.foreign: dict[Object, str] = {}

    def _describe(self, real: Any, made: Object) -> None:
        self.objects.add(made)
        super()._describe(real, made)
        kind = type(real)
        if kind in (list, tuple) and real and len(real) <= MAX_STEPS and CONSTANTS.issuperset(map(type, real)):
            _hold_only_constants([made])
        if Trait.UNFAMILIAR in made.traits and not catalog.only_computes(f"{kind.__module__}.{kind.__name__}"):
            self.foreign[made] = kind.__module__


class Surveyor(Reader):
    """Reads the statements of a cell, or their pieces, in order."""

    def __init__(self, namespace: Mapping[str, object]) -> None:
        self._notebook = _Notebook(namespace)
        super().__init__(self._notebook, mentioned=())
        self._facts = Facts()
        self._logs_to_file = _has_log_file()
        self._stored: list[tuple[Object, Value]] = []

    def survey(self, statement: ast.stmt) -> Facts:
        """Return the facts of a statement, and note what it assigns."""
        facts = self._facts = Facts()
        before = dict(self.variables)
        effects = facts.effects = self.read(statement, is_shown=False)
        used = union(before.get(name) or self.variable(name) for name in effects.reads) | effects.defined
        while more := {name for each in reach(used) if each.code for name in each.code.names} - facts.late:
            facts.late |= more
            used = union(map(self.variable, more))
        for access in effects.accesses:
            facts.side_effects[access.place.value] = f"it uses {access.place.value}"
        if Act.WRITES_FILE in effects.acts:
            facts.side_effects[FILES] = "it writes files"
        if effects.is_incomplete:
            facts.side_effects[ANYTHING] = "it calls more functions than can be examined"
        if Act.NEEDS_FRONTEND in effects.acts or effects.registers_callback:
            facts.carries = "it needs the notebook's own variables"
        facts.is_slow |= Act.READS_FILE in effects.acts
        multiplies = any(isinstance(node, ast.MatMult) for node in ast.walk(statement))
        if facts.is_work or multiplies or Act.DRAWS in effects.acts:
            facts.is_repeatable = False
        return facts

    def peek(self, statement: ast.stmt) -> Facts:
        """Return the facts of a statement, without noting what it does."""
        with self.undone():
            return self.survey(statement)

    @contextmanager
    def undone(self) -> Iterator[None]:
        """Forget afterwards what the statements in this context have assigned and stored."""
        variables, outer = dict(self.variables), self._stored
        self._stored = []
        try:
            yield
        finally:
            for container, added in self._stored:
                container.parts -= added
            self.variables, self._stored = variables, outer

    def objects_outside(self, variables: Collection[str] = ()) -> set[Object]:
        """Return the objects of the notebook, of modules, and of all variables except some."""
        values = (value for name, value in self.variables.items() if name not in variables)
        return reach(union(values) | self._notebook.objects)

    def _doubt(self, library: str) -> None:
        package = library.partition(".")[0]
        self._facts.side_effects.setdefault(ANYTHING, f"it uses {package}, which may have side effects")

    def _statement(self, node: ast.stmt) -> None:
        # A function inside another one, which is being read too, only assigns the variables of that call.
        if isinstance(node, ast.Nonlocal) and (len(self._calls) < 2 or self._calls[-1].compiled is not None):
            self._facts.carries = f"a function assigns {node.names[0]!r}"
        super()._statement(node)

    def _assign(self, target: ast.expr, value: Value, *, is_new: bool = False) -> None:
        match target:
            case ast.Attribute(ast.Call(ast.Name("type")) | ast.Attribute(attr="__class__") | ast.Name("cls"), name):
                self._facts.carries = f"a function assigns {name!r} of a class"
        super()._assign(target, value, is_new=is_new)

    def _pass(self, parameters: ast.arguments, args: list[Value], keywords: dict[str, Value], defaults: Value) -> None:
        if any(isinstance(each, ast.List | ast.Dict | ast.Set | ast.Call) for each in parameters.defaults):
            shared = new(Trait.CONTAINER)  # All calls have the same default.
            self._notebook.objects |= shared
            defaults |= shared
        super()._pass(parameters, args, keywords, defaults)

    def _bind(self, name: str, value: Value) -> None:
        if name in self._frame.shared:
            self._facts.carries = f"a function assigns {name!r}"
        super()._bind(name, value)

    def _change(self, value: Value, stored: Value = NOTHING, *, is_hidden: bool = False) -> None:
        if value and not is_hidden and all(each.origin for each in value):
            self._facts.carries = f"it changes {min(each.origin for each in value)}"
        self._stored += [(each, stored - each.parts) for each in value]
        super()._change(value, stored, is_hidden=is_hidden)

    def _value(self, node: ast.expr | None) -> Value:
        value = super()._value(node)
        if isinstance(node, ast.List | ast.Tuple) and {type(each) for each in node.elts} == {ast.Constant}:
            _hold_only_constants(value)
        return value

    def _compare(self, left: Value, right: Value) -> None:
        # Classes and the objects of libraries are the same in each step. Even texts and numbers are copies.
        if not any(all(each.origin or each.code for each in side) for side in (left, right)):
            self._facts.carries = _COMPARES
        super()._compare(left, right)

    def _name(self, name: str, node: ast.AST) -> Value:
        value = super()._name(name, node)
        for each in reach(value) & self._notebook.foreign.keys() if self._notebook.foreign else ():
            self._doubt(self._notebook.foreign[each])
        return value

    def _follow(self, function: Object, args: list[Value], keywords: dict[str, Value]) -> Value:
        code = function.code
        if code is not None and code.node is not None and not self._facts.may_be_slow:
            has_loop = any(isinstance(node, _LOOPS) for node in ast.walk(code.node))
            self._facts.may_be_slow = has_loop or code in self._calls
        return super()._follow(function, args, keywords)

    def _guess(self, code: Code, given: Value) -> None:
        # The methods of dataclasses and named tuples have no source code either.
        if code.compiled is not None and not code.compiled.co_name.startswith("__"):
            self._facts.side_effects[ANYTHING] = f"the source code of {code.compiled.co_name} is unknown"
            super()._guess(code, given)

    def _library_call(self, call: LibraryCall) -> Value:
        facts = self._facts
        result = super()._library_call(call)
        if call.origin == "builtins.range":
            _hold_only_constants(result)
        for origin in sorted({call.origin, *(each.origin for each in call.given)} - {""}):
            if not catalog.only_computes(origin):
                self._doubt(origin)
                self._notebook.foreign.update({each: origin for each in result if Trait.UNFAMILIAR in each.traits})
        if call.origin and call.name in IDENTITY_FUNCTIONS:
            facts.carries = _COMPARES
        if call.owner and conventions.sends(call.name):
            facts.side_effects.setdefault(ANYTHING, f"{call.name}() may have side effects")
        if call.is_setting() and not call.origin.lstrip("_py").startswith("warnings"):
            facts.carries = "it changes a setting"
        if call.origin and call.is_unused and conventions.may_set(call.name) and not catalog.of_pyplot(call.origin):
            facts.carries = "it changes a setting"
        if _may_write(call):
            facts.side_effects[FILES] = "it writes files"
        facts.pauses |= call.name == "sleep" and not self._calls
        facts.logs |= call.origin.startswith("logging.")
        facts.is_slow |= catalog.is_slow_in_workflow(call.name)
        is_clock = bool(call.origin and catalog.reads_clock(call.name))
        if is_clock:
            self._act(Act.RUNS_ALONE)
        if not (conventions.is_repeatable(call.name) or catalog.describes_model(call.origin)):
            facts.is_repeatable = False
            facts.may_be_slow |= not is_clock
        if call.origin.startswith("logging.") and self._calls and self._logs_to_file:
            facts.side_effects[FILES] = "its functions log to a file, whose lines keep their order"
        self._logs_to_file |= call.origin.startswith("logging.") and (
            "File" in call.name or "filename" in call.keywords
        )
        if call.origin == "PIL.Image.open":  # Its copy has only the current frame.
            mark(result, Trait.LOCAL)
        return result
