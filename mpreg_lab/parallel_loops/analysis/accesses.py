"""What one statement of a loop reads, assigns and changes, by the names of variables.

    rows.append(score(n))    # reads rows, score and n, and what `score` reads. Changes rows
    model.warm_up()          # reads model, and is suspected to change it
    y = df.add(1)            # reads df, and assigns y

The result is a guess, because the judge in `libraries.calls` goes by the shape of a call. `%%mpreg_parallel` only uses
it to avoid repeating work: what travels is checked when it runs. A false alarm keeps a loop in order, so only the high
certainties count.
"""

from __future__ import annotations

import ast
import builtins
import inspect
import re
import sys
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from pathlib import PurePath
from types import CellType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, cast

from mpreg_lab.cells.reading.objects import definition_of
from mpreg_lab.cells.reading.scopes import Definition, free_names, identity_tests, outer_names
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.libraries.calls import (
    CallShape,
    Certainty,
    arguments_of,
    change_of_owner,
    changed_arguments,
    draw_of,
    shape_of,
    write_of,
)
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.support.replacements import original_of
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.values.inspection.texts import names_in
from mpreg_lab.workflow.steps.attributes import attribute_of

from .liveness import bound_by, unconditional_in
from .switches import Switches, truth_of, with_guards_as_branches

FIGURE, FILES, OUTPUT, PROCESS = "<figure>", "<files>", "<output>", "<process>"
"""The state outside of variables: pyplot's figures, files with a fixed path, the frontend, and identities."""
CLOCK, FOLDERS, WRITES = "<clock>", "<folders>", "<writes>"
"""Code reads the time, makes a folder, or writes some file. That alone does not keep it in the notebook."""
GENERATORS = {f"<{module}>": module for module in GLOBAL_GENERATORS}
"""The same for the global random generators, with their modules."""

_FILE_NAME = re.compile(r".*[./].*")
_ABSENT: Any = object()


class Cost(IntEnum):
    """How long code may take."""

    NONE = 0
    SOME = 1  # It calls a library, or has a loop.
    HEAVY = 2  # It calls a function of the user, or fits a model.


@dataclass
class Accesses:
    """What some code may do, including the functions of the user that it names.

    Attributes:
        reads: Variables, and state such as FIGURE.
        in_functions: The variables that plain functions read. These functions can be given other global variables.
        in_methods: Those that all other functions read.
        rebinds: The variables that functions assign.
        changes: The variables whose objects it changes. `deep` has those of which it changes a part.
        suspected: Those of them that only have a method called whose result is not used.
        fits: The variables whose models it fits.
        seeds: The global generators that it seeds.
        figure_acts: "opens", "draws", "saves" and "closes", in the order of the text.
    """

    reads: set[str] = field(default_factory=set)
    in_functions: set[str] = field(default_factory=set)
    in_methods: set[str] = field(default_factory=set)
    assigns: set[str] = field(default_factory=set)
    rebinds: set[str] = field(default_factory=set)
    changes: set[str] = field(default_factory=set)
    deep: set[str] = field(default_factory=set)
    suspected: set[str] = field(default_factory=set)
    fits: set[str] = field(default_factory=set)
    seeds: set[str] = field(default_factory=set)
    figure_acts: list[str] = field(default_factory=list)
    cost: Cost = Cost.NONE

    def add(self, other: Accesses) -> None:
        """Include what other code does afterwards."""
        self.reads |= other.reads
        self.in_functions |= other.in_functions
        self.in_methods |= other.in_methods
        self.assigns |= other.assigns
        self.rebinds |= other.rebinds
        self.changes |= other.changes
        self.deep |= other.deep
        self.suspected |= other.suspected
        self.fits |= other.fits
        self.seeds |= other.seeds
        self.figure_acts += other.figure_acts
        self.cost = max(self.cost, other.cost)

    def change(self, target: ast.AST) -> None:
        """Note a change of the object that an expression stands for."""
        if name := variable_in(target):
            self.changes.add(name)
            if not isinstance(target, ast.Name):
                self.deep.add(name)


def variable_in(node: ast.AST) -> str:
    """Return the variable of which an expression takes a part, as in `rows[0].name`. Empty: it makes a new value."""
    match node:
        case ast.Name(name):
            return name
        case ast.Attribute(owner) | ast.Subscript(owner) | ast.Starred(owner):
            return variable_in(owner)
        case ast.Call(ast.Attribute(owner, method)) if conventions.takes_part(method):
            return variable_in(owner)
    return ""


def is_own_function(value: object) -> bool:
    """Whether a value is a function that the user has written."""
    return type(value) is FunctionType and not is_library(value.__globals__.get("__name__"))


def is_trivial(function: object) -> bool:
    """Whether a value is a function of the user that has no loop, and calls nothing that may take long."""
    return isinstance(function, FunctionType) and is_own_function(function) and _body_of(function).cost is Cost.NONE


def is_distribution(value: Any) -> bool:
    """Whether a value is a distribution of SciPy, or a collection of them. Their `fit` only returns parameters."""
    if type(value) is dict:
        value = list(value.values())
    parts = value if type(value) in (list, tuple) and value else [value]
    return all(module_of(type(part)).startswith("scipy.stats") for part in parts)


class AccessReader:
    """Reads statements with the variables that exist when their loop begins.

    Args:
        namespace: These variables.
        globals_: The global variables of the notebook's functions.
        loop: The statements of the loop. The variables that they assign have unknown values.
        is_hopeful: Whether to overlook the branches of functions that the loop does not seem to take.
        name_of_global: See `Scope`.
    """

    def __init__(
        self,
        namespace: Mapping[str, Any],
        globals_: Mapping[str, Any],
        loop: Iterable[ast.AST],
        *,
        is_hopeful: bool = False,
        name_of_global: Callable[[str], str] = str,
    ) -> None:
        self.namespace = namespace
        self._globals = globals_
        self._name_of_global = name_of_global
        nodes = [node for statement in loop for node in ast.walk(statement)]
        self._attributes = {node.attr for node in nodes if isinstance(node, ast.Attribute)}
        # In a function, a method can have a variable such as "self.fit".
        self._attributes |= {node.id.partition(".")[2] for node in nodes if isinstance(node, ast.Name)}
        self._syntax = _Syntax(namespace, nodes, {name for statement in loop for name in bound_by(statement)})
        self.unknown = self._syntax.unknown
        self._switches = Switches(nodes, namespace, self.unknown) if is_hopeful else None
        self._of_values: dict[str, Accesses] = {}
        self._of_nodes: dict[ast.AST, Accesses] = {}

    def with_loop(self, loop: Sequence[ast.AST]) -> AccessReader:
        """Return a reader for another version of the same loop, which need not look into the same values again."""
        reader = AccessReader(self.namespace, self._globals, loop, name_of_global=self._name_of_global)
        reader._switches = self._switches
        reader._of_values = self._of_values
        reader._syntax.bodies = self._syntax.bodies
        return reader

    def cost_of(self, node: ast.AST) -> Cost:
        """Return the cost of some code. Unlike `of`, this does not look into the data of its variables."""
        return self._syntax.accesses(node).cost

    def of(self, node: ast.AST) -> Accesses:
        """Return what a statement or an expression may do. Neither it nor the result may be changed afterwards."""
        if node in self._of_nodes:
            return self._of_nodes[node]
        accesses = self._of_nodes[node] = self._syntax.accesses(node)
        for name in sorted(accesses.reads - self._syntax.unknown):
            if name in self.namespace:
                if name not in self._of_values:
                    self._of_values[name] = self.of_value(self.namespace[name])
                accesses.add(self._of_values[name])
        return accesses

    def fits_first(self, statement: ast.AST, name: str) -> bool:
        """Whether a statement fits the model in a variable before any other use, itself or in a function."""
        return self._syntax.fits_first(statement, name)

    def of_value(self, value: Any) -> Accesses:
        """Return what the code of the user in a value may do with the variables and the state of the notebook."""
        accesses = Accesses()
        functions = _functions_in(value)
        plain = self._plain_functions(value)
        for function in functions:
            if function.__globals__ is self._globals:
                names = self._variables_of(function)
                accesses.reads |= names
                accesses.rebinds |= mentions(function.__code__).assigned & names
                (accesses.in_functions if function in plain else accesses.in_methods).update(names)
        # A plain function that a method calls keeps the variables of the notebook.
        for name in list(accesses.in_methods):
            for function in self._plain_functions(self._globals.get(name)):
                accesses.in_methods |= self._variables_of(function)
        for function in self._in_use(functions):
            self._add_effects(function, accesses)
        read = accesses.reads, accesses.in_functions, accesses.in_methods
        for names in (*read, accesses.rebinds, accesses.changes, accesses.deep):
            renamed = set(map(self._name_of_global, names))
            names.clear()
            names.update(renamed)
        return accesses

    def of_code(self, code: CodeType) -> Accesses:
        """Return what some code of the notebook may do, such as that of a generator which has begun."""
        cells = tuple(CellType() for _ in code.co_freevars)
        return self.of_value(FunctionType(code, cast("dict[str, Any]", self._globals), closure=cells))

    def _variables_of(self, function: FunctionType) -> set[str]:
        named = mentions(function.__code__)
        return {*named.variables, *named.in_texts} - {*function.__code__.co_freevars}

    def _plain_functions(self, value: Any) -> list[FunctionType]:
        """Return a function of the notebook, and those that it calls by their global names."""
        found: list[FunctionType] = []
        todo = [value]
        for candidate in todo:
            if type(candidate) is FunctionType and candidate.__globals__ is self._globals and candidate not in found:
                found.append(candidate)
                todo += map(self._globals.get, self._variables_of(candidate))
        return found

    def _in_use(self, functions: list[FunctionType]) -> list[FunctionType]:
        """Leave out the methods that no code names, such as the `plot` of a class that only simulates here."""
        named = {*self._attributes, "forward"}
        used: list[FunctionType] = []
        while new := [function for function in functions if function not in used and _is_called(function, named)]:
            used += new
            named.update(name for function in new for name in mentions(function.__code__).names)
        return used

    def _add_effects(self, function: FunctionType, accesses: Accesses) -> None:
        body = _body_of(function, self._switches)
        accesses.reads.update(name for name in body.reads if name.startswith("<"))
        accesses.seeds |= body.seeds
        accesses.figure_acts += body.figure_acts
        if function.__globals__ is self._globals:
            fitted = {name for name in body.fits if not is_distribution(self._globals.get(name))}
            changed = (body.changes | fitted) & self._variables_of(function)
            accesses.changes |= changed
            accesses.deep |= changed & (body.deep | body.fits)


def _functions_in(value: Any) -> list[FunctionType]:
    try:
        references = Parts(only_references).add("", value).references
    except Exception:  # noqa: BLE001  # It runs code of the value's classes. The check of the work refuses such values.
        return []
    return list(filter(is_own_function, references))


def _is_called(function: FunctionType, named: Collection[str]) -> bool:
    is_method = "." in function.__qualname__.rpartition("<locals>.")[2]
    return not is_method or function.__name__.startswith("__") or function.__name__ in named


def _definition(function: FunctionType) -> Definition | None:
    return definition_of(function.__code__, function.__code__.co_filename)


def _statements_of(definition: Definition | None) -> list[ast.stmt]:
    if isinstance(definition, ast.Lambda):
        return [ast.Return(definition.body)]
    return [] if definition is None else definition.body


def _body_of(function: FunctionType, switches: Switches | None = None) -> Accesses:
    """Return what the text of a function does, without following its calls."""
    definition = _definition(function)
    if definition is None:
        return Accesses(cost=Cost.SOME)
    nodes = list(ast.walk(definition))
    local = {*function.__code__.co_varnames, *function.__code__.co_cellvars, *function.__code__.co_freevars}
    syntax = _Syntax(function.__globals__, nodes, local, is_function=True)
    if switches is not None:
        assigned = {name for statement in _statements_of(definition) for name in bound_by(statement)}
        syntax.switches = switches.values_in(function, assigned)
    accesses = Accesses()
    statements = _statements_of(definition)
    for statement in statements if switches is None else with_guards_as_branches(statements):
        accesses.add(syntax.accesses(statement))
    return accesses


def _fits_first(function: FunctionType, parameter: str) -> bool:
    """Whether the first use of a parameter, outside of any block, fits it."""
    for statement in _statements_of(_definition(function)):
        if any(name.id == parameter for name in free_names(statement)):
            return is_refit(statement, parameter)
    return False


def is_refit(statement: ast.AST, name: str) -> bool:
    """Whether a statement calls `fit` of a variable, perhaps after `set_params`, and does not use it otherwise."""
    if not isinstance(statement, ast.Expr | ast.Assign | ast.Return):
        return False
    if sum(used.id == name for used in free_names(statement)) != 1:
        return False
    for node in unconditional_in(statement):
        match node:
            case ast.Call(ast.Attribute(owner, method)) if conventions.refits(method):
                if getattr(owner, "id", "") == name or sets_parameters(owner, name):
                    return True
    return False


def sets_parameters(node: ast.AST, name: str) -> bool:
    """Whether some code sets the same parameters of a model each time."""
    match node:
        case ast.Expr(value):
            return sets_parameters(value, name)
        case ast.Call(ast.Attribute(ast.Name(owner), "set_params"), [], keywords):
            return owner == name and all(keyword.arg not in (None, "warm_start") for keyword in keywords)
        case ast.Assign([ast.Attribute(ast.Name(owner), attribute)]):
            return owner == name and attribute != "warm_start"
    return False


class _Syntax:
    """Reads the text of some code.

    Args:
        nodes: All nodes of the loop or function, whose imports give names a meaning.
        unknown: The variables whose values are not those of the namespace.
    """

    def __init__(
        self, namespace: Mapping[str, Any], nodes: list[ast.AST], unknown: set[str], *, is_function: bool = False
    ) -> None:
        self._namespace = namespace
        self._is_function = is_function
        self.unknown = unknown
        self._imports: dict[str, str] = {}
        self.bodies: dict[FunctionType, Accesses] = {}
        self.switches: Mapping[str, Any] | None = None
        """The variables that decide which branches count. None: all of them count."""
        self._defined = {node.name for node in nodes if isinstance(node, ast.FunctionDef)}
        for node in nodes:
            for alias in node.names if isinstance(node, ast.Import | ast.ImportFrom) else ():
                if isinstance(node, ast.ImportFrom):
                    self._imports[alias.asname or alias.name] = f"{node.module}.{alias.name}"
                else:
                    package = alias.name.partition(".")[0]
                    self._imports[alias.asname or package] = alias.name if alias.asname else package

    def accesses(self, node: ast.AST) -> Accesses:
        accesses = Accesses(assigns=bound_by(node))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            accesses.reads |= outer_names(node)
        else:
            accesses.reads.update(name.id for name in free_names(node))
        self._visit(node, accesses, is_unused=False)
        # A function of a module, such as `os.remove`, does not change that module.
        modules = {name for name in accesses.changes if isinstance(self._variable(name), ModuleType)}
        accesses.changes -= modules | self._imports.keys()
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            accesses.changes &= accesses.reads
            accesses.fits &= accesses.reads
        return accesses

    def _visit(self, node: ast.AST, accesses: Accesses, *, is_unused: bool) -> None:
        if type(node) is ast.Name and type(node.ctx) is not ast.Del:  # Most nodes are names.
            return
        if isinstance(node, ast.If) and self.switches is not None:
            self._branches(node, truth_of(node.test, self.switches), accesses)
            return
        for part in ast.iter_child_nodes(node):
            self._visit(part, accesses, is_unused=isinstance(node, ast.Expr))
        match node:
            case ast.Call():
                self._call(node, accesses, is_unused=is_unused)
            case ast.Attribute(ctx=ast.Store() | ast.Del()) | ast.Subscript(ctx=ast.Store() | ast.Del()):
                self._store(node.value, accesses)
            case ast.AugAssign(ast.Name(name)) | ast.Name(name, ast.Del()):
                accesses.reads.add(name)
            case ast.AugAssign(ast.Attribute(owner, name)) if _has_number(self._value(owner), name):
                pass  # It only assigns the attribute.
            case ast.AugAssign(target):
                accesses.change(target)
            case ast.Constant(str(text)):
                accesses.reads.update(
                    name for name in names_in(text) if name in self._namespace or name in self.unknown
                )
            case ast.Compare() if not self._is_function:
                if any(not self._origin(other) for _, other in identity_tests(node)):
                    accesses.reads.add(PROCESS)
            case ast.For() | ast.While() | ast.comprehension() | ast.MatMult():
                accesses.cost = max(accesses.cost, Cost.SOME)

    def _branches(self, node: ast.If, truth: bool | None, accesses: Accesses) -> None:
        """Leave out a branch that is switched off, and the drawing in one that depends on the data."""
        self._visit(node.test, accesses, is_unused=False)
        for block, outcome in ((node.body, True), (node.orelse, False)):
            branch = Accesses()
            for statement in block:
                self._visit(statement, branch, is_unused=False)
            if truth is None:
                branch.reads.discard(FIGURE)
                branch.figure_acts.clear()
            elif truth is not outcome:  # The check could not correct a wrong guess about these two.
                branch = Accesses(reads=branch.reads & {FILES, PROCESS})
            accesses.add(branch)

    def _store(self, owner: ast.expr, accesses: Accesses) -> None:
        while isinstance(owner, ast.Attribute) and conventions.indexer(owner.attr):
            owner = owner.value
        accesses.change(owner)
        if catalog.of_matplotlib(self._origin(owner)):
            accesses.reads.add(FIGURE)
            accesses.figure_acts.append("draws")

    # --- calls ---

    def _variable(self, name: str) -> Any:
        if name in self._imports:
            module, _, last = self._imports[name].rpartition(".")
            return sys.modules.get(self._imports[name]) or attribute_of(sys.modules.get(module), last, _ABSENT)
        if name in self.unknown:
            return _ABSENT
        return self._namespace.get(name, getattr(builtins, name, _ABSENT))

    def _value(self, node: ast.AST) -> Any:
        """Return what a dotted name means, without running code of the user."""
        match node:
            case ast.Name(name):
                return self._variable(name)
            case ast.Attribute(owner, name):
                found = self._value(owner)
                if isinstance(found, ModuleType | type):
                    return attribute_of(found, name, _ABSENT)
                method = next((vars(kind)[name] for kind in type(found).__mro__ if name in vars(kind)), None)
                return MethodType(method, found) if is_own_function(method) else _ABSENT  # type: ignore[arg-type]
        return _ABSENT

    def _origin(self, node: ast.AST) -> str:
        """Return the full name of something in a module. Empty for other expressions."""
        if isinstance(node, ast.Attribute):
            owner = self._origin(node.value)
            return owner and f"{owner}.{node.attr}"
        if not isinstance(node, ast.Name):
            return ""
        if node.id in self._imports:
            return self._imports[node.id]
        value = self._variable(node.id)
        if isinstance(value, ModuleType):
            return value.__name__
        name = attribute_of(value, "__name__")
        if not callable(value) or not isinstance(name, str):
            return ""
        for module in ("random", "numpy.random"):  # Their functions are methods of a hidden generator.
            offered = getattr(sys.modules.get(module), name, None)
            if original_of(offered) is original_of(value):
                return f"{module}.{name}"
        return f"{module_of(value)}.{name}"

    def _call(self, call: ast.Call, accesses: Accesses, *, is_unused: bool) -> None:
        name = getattr(call.func, "attr", None) or getattr(call.func, "id", "")
        function = self._value(call.func)
        if is_own_function(attribute_of(function, "__func__") or function):
            self._own_call(call, function, accesses)
            return
        origin = self._origin(call.func)
        accesses.cost = max(accesses.cost, self._cost(call, name, origin))
        is_method = not origin and isinstance(call.func, ast.Attribute)
        shape = shape_of(call, name, origin, is_method=is_method, is_unused=is_unused)
        self._call_changes(call, shape, accesses)
        self._call_figures(call, name, origin, accesses)
        self._call_writes(call, shape, accesses)
        draw = draw_of(shape)
        is_seeding = draw.seeds is Certainty.CERTAIN
        if draw.generator and (is_seeding or draw.certainty >= Certainty.LIKELY):
            accesses.reads.add(f"<{draw.generator}>")
            if is_seeding:
                accesses.seeds.add(f"<{draw.generator}>")
        keywords = shape.keywords
        # What a function displays travels as data, unless it updates that later.
        displays = name == "display" and (not self._is_function or "display_id" in keywords)
        needs_frontend = catalog.of_frontend(origin) or catalog.of_widgets(origin)
        if displays or needs_frontend or conventions.added_by_tqdm(name):
            accesses.reads.add(OUTPUT)
        # They can also be arguments, as in `names.map(hash)`.
        passed = [self._origin(each) for each in call.args if isinstance(each, ast.Name) and each.id in ("id", "hash")]
        if not {"builtins.id", "builtins.hash"}.isdisjoint((origin, *passed)):
            accesses.reads.add(PROCESS)
        if catalog.of_clock(origin) or catalog.of_processor_clock(origin):
            accesses.reads.add(CLOCK)
        if conventions.makes_folder(name) and "exist_ok" not in keywords:
            accesses.reads.add(FOLDERS)

    def _own_call(self, call: ast.Call, function: Any, accesses: Accesses) -> None:
        if self._is_function:  # The callee is read on its own.
            accesses.cost = Cost.HEAVY
            return
        arguments = list(call.args)
        if type(function) is MethodType:
            arguments.insert(0, getattr(call.func, "value", call.func))
            function = function.__func__
        if function not in self.bodies:
            self.bodies[function] = _body_of(function)
        body = self.bodies[function]
        accesses.cost = max(accesses.cost, Cost.SOME if body.cost is Cost.NONE else Cost.HEAVY)
        given = dict(zip(function.__code__.co_varnames[: function.__code__.co_argcount], arguments, strict=False))
        given |= {keyword.arg: keyword.value for keyword in call.keywords if keyword.arg}
        for parameter, argument in given.items():
            if parameter in body.assigns:  # As after `table = table.copy()`.
                continue
            if parameter in body.changes and (name := variable_in(argument)):
                accesses.changes.add(name)
                accesses.deep.add(name)
            elif parameter in body.fits and (name := variable_in(argument)):
                accesses.fits.add(name)

    def _cost(self, call: ast.Call, name: str, origin: str) -> Cost:
        function = self._value(call.func)
        is_own_class = isinstance(function, type) and not is_library(module_of(function))
        passes_code = any(is_own_function(self._value(argument)) for argument in call.args)
        is_wrapped = is_own_function(attribute_of(function, "__wrapped__") or attribute_of(function, "func"))
        if catalog.is_slow_in_parallel_cell(name, origin) or name in self._defined:
            return Cost.HEAVY
        if passes_code or is_wrapped:
            return Cost.HEAVY
        if is_own_class:
            return Cost.SOME
        owner = self._value(call.func.value) if isinstance(call.func, ast.Attribute) else _ABSENT
        if name == "get" and owner is not _ABSENT and not isinstance(owner, Mapping):
            return Cost.HEAVY  # It is a client.
        if origin:
            return Cost.NONE if catalog.of_cheap(origin) else Cost.SOME
        is_method = isinstance(call.func, ast.Attribute)
        return Cost.NONE if is_method and conventions.is_cheap_method(name) else Cost.SOME

    def _call_changes(self, call: ast.Call, shape: CallShape, accesses: Accesses) -> None:
        arguments = arguments_of(call)
        for place in changed_arguments(shape, Certainty.CERTAIN):
            accesses.change(arguments[place])
        change = change_of_owner(shape)
        threshold = Certainty.CERTAIN if self._is_function else Certainty.LIKELY
        if change.certainty < threshold or not isinstance(call.func, ast.Attribute):
            return
        variable = variable_in(call.func.value)
        if change.refits:
            accesses.fits.update(filter(None, [variable]))
            return
        accesses.change(call.func.value)
        if change.is_deep:
            accesses.deep.update(filter(None, [variable]))
        if change.certainty < Certainty.CERTAIN:
            accesses.suspected.add(variable)

    def _call_figures(self, call: ast.Call, name: str, origin: str, accesses: Accesses) -> None:
        is_of_pyplot = bool(catalog.of_pyplot(origin))
        is_of_accessor = getattr(getattr(call.func, "value", None), "attr", "") == "plot"
        has_axes = any(keyword.arg == "ax" for keyword in call.keywords)
        is_named = conventions.edits_figure(name) or conventions.plots(name)
        if not (is_of_pyplot or is_of_accessor or has_axes or is_named):
            return
        accesses.reads.add(FIGURE)
        has_number = any(keyword.arg == "num" for keyword in call.keywords) or (name == "figure" and call.args)
        if is_of_pyplot and conventions.opens_figure(name) and not has_number:
            accesses.figure_acts.append("opens")
        elif is_of_pyplot and conventions.closes_figure(name):
            accesses.figure_acts.append("closes")
        else:
            accesses.figure_acts.append("saves" if name == "savefig" else "draws")

    def _call_writes(self, call: ast.Call, shape: CallShape, accesses: Accesses) -> None:
        write = write_of(shape)
        paths = [call.args[position] for position in write.paths]
        if write.owner_is_path and isinstance(call.func, ast.Attribute):
            paths.append(call.func.value)
        if write.appends or any(map(self._is_fixed_path, paths)):  # All iterations write to one file.
            accesses.reads.add(FILES)
        if write.has_mode or (write.certainty is Certainty.CERTAIN and not conventions.writes_output(shape.name)):
            accesses.reads.add(WRITES)

    def _is_fixed_path(self, node: ast.expr) -> bool:
        if any(name.id in self.unknown for name in free_names(node)):
            return False
        parts = [part.value if isinstance(part, ast.Constant) else self._value(part) for part in ast.walk(node)]
        return any(isinstance(part, PurePath) or (isinstance(part, str) and _FILE_NAME.match(part)) for part in parts)

    def fits_first(self, statement: ast.AST, name: str) -> bool:
        """See `AccessReader.fits_first`."""
        if is_refit(statement, name):
            return True
        if sum(used.id == name for used in free_names(statement)) != 1:
            return False
        for node in unconditional_in(statement):
            if isinstance(node, ast.Call) and is_own_function(function := self._value(node.func)):
                for parameter, argument in zip(function.__code__.co_varnames, node.args, strict=False):
                    if getattr(argument, "id", "") == name:
                        return _fits_first(function, parameter) and "set_params" not in function.__code__.co_names
        return False


def _has_number(owner: Any, name: str) -> bool:
    return isinstance(inspect.getattr_static(owner, name, None), int | float)
