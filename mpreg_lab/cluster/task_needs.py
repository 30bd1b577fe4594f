"""Guesses whether the tasks of joblib need their step: its settings, its modules, its objects or its order.

A needless "yes" costs only the further processors. `task_checks.py` observes the changes that a "no" has missed.
"""

from __future__ import annotations

import dis
import functools
import json
import re
import warnings
from collections.abc import Sequence
from itertools import pairwise
from types import BuiltinMethodType, CodeType, FunctionType, GeneratorType, MethodType, ModuleType
from typing import Any

from mpreg_lab.engine.calling.task_checks import Call, unwrapped
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.libraries import catalog
from mpreg_lab.system import regional
from mpreg_lab.values.comparing.fingerprint import Fingerprint, with_generators
from mpreg_lab.values.comparing.library_names import library_names
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.copies.copying import are_constant
from mpreg_lab.values.inspection.acted_on import acted_on
from mpreg_lab.values.inspection.bytecode import instructions, mentions, with_inner
from mpreg_lab.values.inspection.libraries import is_library, module_of, own_modules, would_be_library

_CHANGES = re.compile(r"(partial_)?fit(_\w+)?|pop\w*|setdefault")
"""Calls that change an object although their result is used."""
_WRITING_MODE = re.compile(r"[wax][bt]?\+?b?|rb?\+b?")
_WRITERS = (catalog.writes_file, catalog.writes_given_file, catalog.exports_file, catalog.exports_to_given_file)
_OF_NOTEBOOK = frozenset(("display", "progress", "plot", "hist", "boxplot", "logging"))
_PLAIN_PACKAGES = frozenset(("os", "posix", "nt", "sys", "urllib"))
"""Only some of their functions have effects, so these count by their full names."""


def has_settings(caller: str, *, may_print: bool) -> bool:
    """Whether the current step has settings that other processes and threads lack.

    Args:
        caller: The package of the `Parallel` object, which passes its own settings on.
        may_print: Whether the options that only format texts count.
    """
    context = CallerContext()
    is_recording = type(getattr(warnings, "_showwarnmsg_impl", None)) is BuiltinMethodType
    if is_recording or regional.changes() or any(each.digest for each in context.assigned):
        return True
    options = json.loads(context.options or "{}")
    options.pop(caller, None)
    names = [f"{group} {name}" for group, changed in options.items() for name in changed]
    return any(may_print or not re.search(r" (printing|display)\b", name) for name in names)


def reuses_objects(tasks: Any) -> bool:
    """Whether a generator of the user may change the objects of one task when it makes the next.

    for depth in depths:
        options["depth"] = depth
        yield delayed(fit)(options)
    """
    if type(tasks) is not GeneratorType or tasks.gi_frame is None:
        return False
    code = tasks.gi_code
    is_own = not is_library(tasks.gi_frame.f_globals.get("__name__"))
    if is_own and (code.co_cellvars or _changed_in(code) or "set_params" in code.co_names):
        return True
    return reuses_objects(tasks.gi_frame.f_locals.get(".0"))  # What a generator expression iterates over.


class TaskNeeds:
    """What a batch of calls can reach. It runs pickling methods, and so may raise any exception.

    Args:
        is_of_library: Whether a library has made the calls. It expects that they get copies of their arguments.

    Attributes:
        functions: The functions of the user.
    """

    def __init__(self, calls: Sequence[Call], *, is_of_library: bool) -> None:
        self._is_of_library = is_of_library
        self._has_generators = False
        self._called = list({id(function): unwrapped(function) for function, _, _ in calls}.values())
        self._arguments = [value for _, args, kwargs in calls for value in (*args, *kwargs.values())]
        self._parts = Parts(self._read).add("arguments", self._arguments)
        for number, function in enumerate(self._called):
            self._parts.add(f"function {number}", function)
        reached = [each for each in self._parts.references if type(each) is FunctionType]
        self.functions = [each for each in reached if not is_library(each.__globals__.get("__name__"))]
        self._mentions = [mentions(each.__code__) for each in self.functions]
        self._names = {name for each in self._mentions for name in each.names}
        self._names.update(getattr(each, "__name__", "") for each in self._called)

    def needs_order(self) -> bool:
        """Whether the calls may change something that they share, or use what belongs to one thread."""
        if self._parts.assigned or "sqlite3" in self._parts.libraries:
            return True
        if self._has_generators and not self._is_of_library:
            return True
        return self._may_write() or self._may_change()

    def needs_process(self) -> bool:
        """Whether the calls may use something that only this process has."""
        if self._uses_own_modules() or not self._names.isdisjoint(_OF_NOTEBOOK):
            return True
        if any(map(_differs_from_copy, self._parts.references)):
            return True
        found = [part.fingerprint for part in self._parts.found if part.is_variable or not self._is_of_library]
        if any(each.unknown or each.has_files for each in found):
            return True
        names = {use.name for use in library_names(self._parts)}
        if self._is_of_library:
            names -= {f"{module_of(each)}.{getattr(each, '__name__', '')}" for each in self._called}
        packages = {package for each in found for package in each.libraries} - _PLAIN_PACKAGES
        if any(name.startswith("mpreg_lab.") and name.endswith(".current_step") for name in names):
            packages.discard("mpreg_lab")
        return not all(map(_only_computes, names | {f"{package}.any" for package in packages}))

    def _read(self, value: Any) -> Fingerprint:
        found, generators = with_generators(value)
        self._has_generators |= bool(generators)
        return found

    def _uses_own_modules(self) -> bool:
        """Whether a worker would import a module of the user, without what the notebook has assigned in it."""
        own = own_modules()
        if any(part.owner is vars(module) for module in own.values() for part in self._parts.found):
            return True
        references = self._parts.references
        if any(isinstance(each, ModuleType) or module_of(each) in own for each in references):
            return True
        imports = [imported for each in self._mentions for imported in each.imports]
        return any(level or not would_be_library(module) for level, module, _ in imports)

    def _may_write(self) -> bool:
        if any(writes(name) for writes in _WRITERS for name in self._names):
            return True
        return "open" in self._names and any(
            _WRITING_MODE.fullmatch(text) for each in self._mentions for text in each.texts
        )

    def _may_change(self) -> bool:
        variables = {part.attribute for part in self._parts.found if part.is_variable and _is_mutable(part.value)}
        has_objects = not self._is_of_library and (variables or not are_constant(self._arguments))
        for called in () if self._is_of_library else self._called:
            if type(called) in (MethodType, BuiltinMethodType) and _is_mutable(called.__self__):
                if type(called) is BuiltinMethodType or _CHANGES.fullmatch(called.__name__):
                    return True  # delayed(rows.append), delayed(model.fit)
                has_objects = True
        for function in self.functions:
            code = function.__code__
            is_new = code.co_name in ("__init__", "__post_init__")
            parameters = code.co_varnames[int(is_new) : code.co_argcount + code.co_kwonlyargcount]
            if not _changed_in(code).isdisjoint(variables.union(parameters if has_objects else ())):
                return True
        return False


def _is_mutable(value: Any) -> bool:
    return not (callable(value) or isinstance(value, ModuleType) or are_constant([value]))


@functools.lru_cache(256)
def _changed_in(code: CodeType) -> frozenset[str]:
    """Return the variables whose objects some code seems to change."""
    found = set(acted_on(code))
    for inner in with_inner(code):
        operators = [each for each in dis.get_instructions(inner) if each.opname == "BINARY_OP"]
        in_place = {each.argval for each in operators if each.argrepr.endswith("=")}
        for first, second in pairwise(instructions(inner)):
            if first.opname == "BINARY_OP" and first.argval in in_place and second.opname == "STORE_FAST":
                found.add(second.argval)  # values += 1
            elif type(first.argval) is str and type(second.argval) is str and _CHANGES.fullmatch(second.argval):
                found.add(first.argval)  # model.fit
    return frozenset(found)


def _differs_from_copy(reference: Any) -> bool:
    """Whether it is a marker, or an exception that unpickling would make from other arguments."""
    if isinstance(reference, type):
        return issubclass(reference, BaseException) and "__init__" in vars(reference)
    return type(reference) is object


def _only_computes(name: str) -> bool:
    """Whether a name of a library has no effects, and neither logs nor shows anything."""
    shows = catalog.needs_notebook(name) or catalog.of_matplotlib(name) or catalog.of_pyplot(name)
    return not (shows or name.startswith("logging.")) and bool(
        catalog.only_computes(name) or catalog.suits_workers(name)
    )
