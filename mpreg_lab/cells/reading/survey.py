"""Reads a piece of a loop, and tells what decides whether it can run ahead of the loop."""

from __future__ import annotations

import ast
import logging
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import CodeType
from typing import Any

from mpreg_lab.cells.loop_reasons import Cause, Reason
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
_LOOPS = (ast.For, ast.While, ast.comprehension, ast.MatMult)


@dataclass
class Facts:
    """What a statement may do.

    Attributes:
        late: The global variables of the functions that it may call.
        side_effects: What it may use outside of its variables, each with the reason.
        unknown: The libraries that it uses, and that are not known to only compute.
        carries: See `Reader`.
        changes_setting: Whether it is known to change a setting of its process.
        may_set: A function that it calls, and whose name suggests such a change. Empty: there is none.
        may_write: A function that it calls, and that may change a file. Empty: there is none, or a write is certain.
        extracts_apart: Whether all such calls extract archives into a folder for each item.
        is_repeatable: See `conventions.is_repeatable`.
        is_slow: Whether it makes a call that usually takes long.
        may_be_slow: Whether it has a loop or a recursion, or calls something of a library that may take long.
        pauses: Whether it calls `sleep` itself, and not in a function.
        logs: Whether it uses `logging`.
        has_new_values: Whether it makes an id, a date or a generator that differs each time.
    """

    effects: Effects = field(default_factory=Effects)
    late: set[str] = field(default_factory=set)
    side_effects: dict[str, Reason] = field(default_factory=dict)
    unknown: set[str] = field(default_factory=set)
    carries: Reason | None = None
    changes_setting: bool = False
    may_set: str = ""
    may_write: str = ""
    extracts_apart: bool = False
    is_repeatable: bool = True
    is_slow: bool = False
    may_be_slow: bool = False
    pauses: bool = False
    logs: bool = False
    has_new_values: bool = False

    @property
    def reads(self) -> set[str]:
        """The variables that it or its functions read."""
        return self.effects.reads.keys() | self.late

    @property
    def changes(self) -> set[Object]:
        """The objects that it changes, or tells from their copies."""
        return self.effects.changes | self.effects.hidden | self.effects.compared

    @property
    def side_effect(self) -> Reason:
        """The one of its side effects that users are told."""
        return min(self.side_effects.values(), key=lambda reason: reason.text)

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
    # Elsewhere, "r+" is a red cross or a regular expression.
    opens = conventions.reads_file(call.name) or conventions.opens_file(call.name) or conventions.takes_mode(call.name)
    modes = call.given if opens else union(value for name, value in call.keywords.items() if "mode" in name)
    if any(each.text in ("r+", "w+", "rb+", "r+b") for each in modes):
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

    def __init__(self, namespace: Mapping[str, object], *, may_be_cached: bool = True) -> None:
        self._notebook = _Notebook(namespace)
        super().__init__(self._notebook, mentioned=(), may_be_cached=may_be_cached)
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
            facts.side_effects[access.place.value] = Reason(Cause.USES_PLACE, access.place.value)
        if Act.WRITES_FILE in effects.acts:
            facts.side_effects[FILES] = Reason(Cause.WRITES_FILES)
        if FILES in facts.side_effects:
            facts.may_write, facts.extracts_apart = "", False
        elif facts.may_write:
            facts.side_effects[FILES] = Reason(Cause.WRITES_FILES)
        if effects.is_incomplete:
            facts.side_effects[ANYTHING] = Reason(Cause.MANY_FUNCTIONS)
        needs_notebook = Act.NEEDS_FRONTEND in effects.acts or effects.registers_callback
        facts.carries = Reason(Cause.NEEDS_NOTEBOOK) if needs_notebook else self.carries
        if facts.carries is None and (facts.changes_setting or facts.may_set):
            facts.carries = Reason(Cause.CHANGES_SETTING)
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

    def release(self) -> None:
        """Let go of the notebook's values. A cycle would keep them alive until the next garbage collection."""
        vars(self._notebook).clear()

    def objects_outside(self, variables: Collection[str] = ()) -> set[Object]:
        """Return the objects of the notebook, of modules, and of all variables except some."""
        values = (value for name, value in self.variables.items() if name not in variables)
        return reach(union(values) | self._notebook.objects)

    def is_known(self, origin: str) -> bool:
        """Whether something of a library has no effects besides those that are found."""
        return bool(catalog.only_computes(origin))

    def _note_setting(self, call: LibraryCall) -> None:
        origin = call.origin
        if call.is_setting():
            self._facts.changes_setting |= not origin.lstrip("_py").startswith("warnings")
        elif catalog.sets_on_argument(origin):
            self._change(call.args[0] if call.args else call.given)
        elif origin and call.is_unused and conventions.may_set(call.name):
            is_harmless = catalog.of_pyplot(origin) or catalog.leaves_results(origin)
            if not is_harmless:
                self._facts.may_set = call.name

    def _extracts_apart(self, call: LibraryCall) -> bool:
        folders = [*call.node.args[1:2], *(each.value for each in call.node.keywords if each.arg == "path")]
        return call.name == "extract" and any(map(self.is_of_one_item, folders))

    def _doubt(self, library: str) -> None:
        package = library.partition(".")[0]
        self._facts.unknown.add(package.lstrip("_"))
        self._facts.side_effects.setdefault(ANYTHING, Reason(Cause.UNKNOWN_LIBRARY, package))

    def on_name(self, value: Value) -> None:
        for each in reach(value) & self._notebook.foreign.keys() if self._notebook.foreign else ():
            self._doubt(self._notebook.foreign[each])

    def on_display(self, node: ast.List | ast.Tuple, value: Value) -> None:
        if {type(each) for each in node.elts} == {ast.Constant}:
            _hold_only_constants(value)

    def on_change(self, value: Value, stored: Value) -> None:
        self._stored += [(each, stored - each.parts) for each in value]

    def on_own_call(self, code: Code, *, is_recursive: bool) -> None:
        if code.node is not None and not self._facts.may_be_slow:
            self._facts.may_be_slow = is_recursive or any(isinstance(node, _LOOPS) for node in ast.walk(code.node))

    def should_guess(self, code: CodeType) -> bool:
        if code.co_name.startswith("__"):  # The methods of dataclasses and named tuples have no source code either.
            return False
        self._facts.side_effects[ANYTHING] = Reason(Cause.UNKNOWN_SOURCE, code.co_name)
        return True

    def shared_defaults(self, parameters: ast.arguments) -> Value:
        if not any(isinstance(each, ast.List | ast.Dict | ast.Set | ast.Call) for each in parameters.defaults):
            return NOTHING
        shared = new(Trait.CONTAINER)  # All calls of `def f(x, known=[])` have the same list.
        self._notebook.objects |= shared
        return shared

    def on_library_call(self, call: LibraryCall, result: Value, *, is_in_function: bool) -> Iterable[Act]:
        facts = self._facts
        if call.origin == "builtins.range":
            _hold_only_constants(result)
        for origin in sorted({call.origin, *(each.origin for each in call.given)} - {""}):
            if not self.is_known(origin):
                self._doubt(origin)
                self._notebook.foreign.update({each: origin for each in result if Trait.UNFAMILIAR in each.traits})
        if call.origin and call.name in IDENTITY_FUNCTIONS:
            self.carries = Reason(Cause.COMPARES)
        if call.owner and conventions.sends(call.name):
            facts.side_effects.setdefault(ANYTHING, Reason(Cause.UNKNOWN_METHOD, call.name))
        self._note_setting(call)
        if _may_write(call):
            facts.extracts_apart = (facts.extracts_apart or not facts.may_write) and self._extracts_apart(call)
            facts.may_write = call.name
        facts.pauses |= call.name == "sleep" and not is_in_function
        is_unseeded = catalog.makes_generator(call.name) and not (call.node.args or call.node.keywords)
        # A function often only times its work. The cache marks one that reads the date.
        is_date = catalog.reads_date(call.origin) and not is_in_function
        facts.has_new_values |= bool(is_unseeded or is_date or catalog.gives_new_value(call.origin))
        facts.logs |= call.origin.startswith("logging.")
        facts.is_slow |= catalog.is_slow_in_workflow(call.name)
        is_clock = bool(call.origin and catalog.reads_clock(call.name))
        if not (conventions.is_repeatable(call.name) or catalog.describes_model(call.origin)):
            facts.is_repeatable = False
            facts.may_be_slow |= not is_clock
        if call.origin.startswith("logging.") and is_in_function and self._logs_to_file:
            facts.side_effects[FILES] = Reason(Cause.LOGS_TO_FILE)
        self._logs_to_file |= call.origin.startswith("logging.") and (
            "File" in call.name or "filename" in call.keywords
        )
        if call.origin == "PIL.Image.open":  # Its copy has only the current frame.
            mark(result, Trait.LOCAL)
        return [Act.RUNS_ALONE] if is_clock else []
