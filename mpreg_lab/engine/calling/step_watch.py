"""Watches a step of a workflow cell on its node, and adds its findings to its output.

The translation of a cell judges calls by their code and their names, which can miss a change:

    model = build()
    tune(model)         # It changes `model`, but nothing in its code shows that.
    score = rate(model)

So the node compares what the step can change: its arguments, its variables and the state of the process. It also notes
which objects the result shares with the arguments, and which files the step uses. The other watches would warn at this
point. This one only reports `Findings`, because only the cell knows whether a later line depends on a change.
"""

from __future__ import annotations

import gc
import inspect
import operator
import sys
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack, suppress
from contextvars import copy_context
from functools import cached_property, partial
from types import FunctionType
from typing import Any

from mpreg_lab.engine.lent_values import BRIEFLY
from mpreg_lab.engine.output import current_output, current_stopwatch
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.call_settings import CallSettings
from mpreg_lab.engine.settings.process_marks import Kind, ProcessMarks
from mpreg_lab.engine.tracking.network_errors import keep_out_of_cache
from mpreg_lab.engine.tracking.step_files import StepFiles
from mpreg_lab.step_context import current_step, is_in_step
from mpreg_lab.types import ATOMS
from mpreg_lab.values.comparing.array_views import Memory, may_share_memory
from mpreg_lab.values.comparing.common_memory import common_memory_in
from mpreg_lab.values.comparing.equal_tables import TableFingerprints
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, only_references
from mpreg_lab.values.comparing.kept_readings import readings_of
from mpreg_lab.values.comparing.lasting import LastingFingerprints
from mpreg_lab.values.comparing.object_parts import ITERATORS, is_table, sources_of
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.reached_variables import is_variable_name, variables_in
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.comparing.sharing import (
    UNSEARCHED,
    Places,
    Search,
    can_be_in_cells,
    figure_of,
    has_changing_cells,
    has_parts_with_state,
    is_entangled,
    kinds_without_parts,
    places_in,
)
from mpreg_lab.values.comparing.walk import walk
from mpreg_lab.values.copies.class_rules import adapter, package_of
from mpreg_lab.values.copies.copying import has_other_holders, owns_parts
from mpreg_lab.values.copies.reducers import is_generator_class
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.workflow.review import NO_LINKS, WARNS
from mpreg_lab.workflow.steps.attributes import attribute_of
from mpreg_lab.workflow.steps.blocks import (
    ALIASES,
    GENERATORS,
    LINKED_STAGES,
    STAGES,
    UNLESS_SEEDED,
    UNPACKS,
    WHOLE,
    body_of,
    generator_states,
    set_generators,
)
from mpreg_lab.workflow.steps.findings import ARGUMENTS, FILES, OWNER, PROCESS, ChangedArgument, Findings, Link, Slot
from mpreg_lab.workflow.steps.left_states import present_states
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.wrappers import name_of, owner_of, user_function, wrapper

from .change_check import Change, ChangeCheck
from .changed_copies import with_earlier_changes
from .changed_variables import check_within_budget
from .fresh_generators import end_seeds
from .many_links import MOST_LINKS, joined_links, shortened, unsearched_links
from .ownership import Ownership
from .seed_watch import SeedWatch
from .watch import Called, Watch, Work

_OWN_KEYWORDS = (ALIASES, GENERATORS, STAGES, UNLESS_SEEDED, WHOLE)


def watch_step(work: Work, called: Called) -> Watch:
    """Return a watch that reports what the cell has asked for: see `findings.EVERYTHING`."""
    return StepWatch(work, called)


def watch_files(work: Work, called: Called) -> Watch | None:
    """Return a watch that only reports the files of each call. None: the loop has not asked for them."""
    return StepWatch(work, called) if has_only_files(work.asked) else None


def has_only_files(asked: Collection[str]) -> bool:
    """Whether a node is asked to report the files of a call, and to compare nothing."""
    return FILES in asked and PROCESS not in asked


class StepWatch(Watch):
    """Compares the arguments around each call, and the variables and the process around all calls."""

    def __init__(self, work: Work, called: Called) -> None:
        function = called.function
        self._ownership = work.ownership or Ownership()
        self._ownership.has_variables = body_of(function) is not None and type(function.args[1]) is tuple
        self._ownership.is_linked = False  # Until a link is reported.
        self._called = function
        self._known = called.known
        self._is_async = called.is_async
        self._owner = owner_of(function)
        self._watched = work.asked
        self._files = StepFiles(work.asked) if FILES in work.asked else None
        self._has_only_files = has_only_files(work.asked)
        self._has_copies = work.copies != "none"
        self._noted: tuple[ChangeCheck, ProcessMarks] | None = None
        self._names: set[str] = set()
        self._variables: dict[str, Any] = {}
        self._seeds = SeedWatch()
        self._of_calls: set[tuple[str, Kind]] = set()
        """The changed settings that have ended with their calls, before the end of the batch."""
        self._warnings: dict[object, object] = {}
        self._warned_line = ""
        self.call = self._with_own_warnings(StepWatch._call)

    def _with_own_warnings(self, caller: Callable[..., Any]) -> Callable[..., Any]:
        """In a cell, return a copy of a function of this module that notes its warnings in this watch.

        The caller is the place of the warnings of all lines, so Python would take them for repeats. It notes them among
        the global variables, which steps that run at the same time must therefore not share.
        """
        if WARNS in self._watched:
            return caller
        copy = FunctionType(caller.__code__, globals() | {"__warningregistry__": self._warnings})
        vars(copy).update(vars(caller))
        return copy

    def before(self) -> None:
        """Note the variables of the function, and the process."""
        if self._has_only_files:
            return
        # The object of a method is compared like an argument.
        code = self._called if self._owner is None else only_code(user_function(self._called)).references
        if WARNS in self._watched:  # Reading a dict of 100,000 lists around each step of a job takes 0.2 s.
            check = check_within_budget(self._called, self._known, {name_of(self._called): code})
        else:
            # The other items of a fan-out will have the same variables.
            read = LastingFingerprints(keeper=BRIEFLY) if _is_item() else None
            check = ChangeCheck({name_of(self._called): code}, process=False, fingerprints=read)
        self._names |= check.names
        if ARGUMENTS in self._watched and NO_LINKS not in self._watched:
            self._variables = variables_in(check.parts)
        self._noted = check, ProcessMarks(generators=())
        self._settings = CallSettings()
        self._seeds.start()

    def after_last(self) -> None:
        """Report the changes since `before`."""
        if self._noted is None:
            return
        check, process = self._noted
        seeds = self._seeds
        seeds.stop()
        of_process = dict.fromkeys(process.changes(self._names) + sorted(self._of_calls))
        changed = [change.name for change in check.changes()]
        if self._has_copies:
            changed = with_earlier_changes(self._called, changed, check.parts)
        changes = [Change(name, "value") for name in changed] + [Change(*change) for change in of_process]
        changes += [Change(name, "seed") for name in sorted(seeds.seeded | seeds.unrestored)]
        changes += [Change(name, "draw") for name in sorted(seeds.drawn)]
        states: tuple[tuple[str, bytes], ...] = ()
        if not program.is_here and WARNS not in self._watched:
            left = seeds.left_seeded
            states = present_states(left) + tuple([(name, b"") for name in sorted(seeds.active - left)])
        self._report((), (), changes, states=states)

    def close(self) -> None:
        self._seeds.stop()
        if were_set := self._seeds.were_set:
            end_seeds(were_set)

    def around(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a function that also watches the arguments of each call."""
        if self._is_async:
            return partial(_await_watched, function, self, self._files)
        if self._files is not None:
            function = partial(self._with_own_warnings(_call_with_files), function, self._files)
        return function if self._has_only_files else partial(_call_watched, function, self)

    def _call(self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Any:
        """Call the function, and note what it does with the global generators and its settings."""
        seeds = self._seeds
        seeds.enter()
        unless_seeded = kwargs.get(UNLESS_SEEDED)
        if states := unless_seeded or kwargs.get(GENERATORS):
            set_generators(states)
            seeds.start()  # That was no draw.
        if self._warnings and _running_line() != self._warned_line:  # A batch can have the calls of several lines.
            self._warnings.clear()
        variables = copy_context()
        stopwatch = current_stopwatch()
        stopwatch.start()
        try:
            result = function(*args, **kwargs)
        finally:
            stopwatch.stop()
            if self._warnings:
                self._warned_line = _running_line()
        if self._noted is not None and self._settings.may_have_changed(variables):
            self._of_calls.update(self._noted[1].changes_of_context())
        if type(result) is dict and GENERATORS in result:
            seeds.stop()
            # A block only returns the states that have changed. A seed can lead to the state that it has found.
            result[GENERATORS] |= generator_states(sorted(seeds.active))
            for name in sorted(seeds.drawn.intersection(unless_seeded or ())):
                keep_out_of_cache(f"it has drawn from the generator of {name} without setting its seed first")
        return result

    def note_arguments(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Callable[..., None] | None:
        """Return what to call with the result. None: no argument can change, and it can share no object."""
        if self._has_only_files:
            return None
        if not kwargs and self._owner is None and not self._variables and ATOMS.issuperset(map(type, args)):
            return None  # The usual item of a brief loop.
        given: dict[Slot, Any] = dict([*enumerate(args), *kwargs.items(), *kwargs.get(ALIASES, {}).items()])
        given[OWNER] = self._owner
        unchanging = kinds_without_parts()
        arguments = {
            slot: value
            for slot, value in given.items()
            if type(value) not in unchanging and value is not self._called and slot not in _OWN_KEYWORDS
            if type(value) is not tuple or not unchanging.issuperset(map(type, value))
        }
        if not arguments:
            return partial(self._compare, None, {}, {}) if self._variables else None
        if name_of(self._called).endswith(UNPACKS) and type(args[-1]) in (tuple, list):
            # That changes nothing, and the items are often large.
            return partial(self._compare, None, arguments, {})
        watched = self._without_checked(arguments, kwargs.get(STAGES))
        known = self._ownership.owned
        if STAGES in kwargs or LINKED_STAGES in kwargs:
            known = {}  # The stages of the statement have had the same inputs.
        # No line will look at these again, but their code can change global variables.
        unseen = {
            slot: value for slot, value in watched.items() if ARGUMENTS not in self._watched or id(value) in known
        }
        values: dict[str, Any] = {}
        for slot, value in unseen.items():
            code = known.get(id(value))
            if code := _code_in(value) if code is None else code:
                values[f"<code of {slot}>"] = code
        if ARGUMENTS not in self._watched:
            return partial(self._compare, ChangeCheck(values, process=False), {}, {}) if values else None
        if unseen:
            arguments = {slot: value for slot, value in arguments.items() if slot not in unseen}
            watched = {slot: value for slot, value in watched.items() if slot not in unseen}
        values |= {f"<{slot}>": value for slot, value in watched.items()}
        read = TableFingerprints() if _is_item() else None
        check = ChangeCheck(values, process=False, fingerprints=read)
        return partial(self._compare, check, arguments, {slot: _items(value) for slot, value in watched.items()})

    def _without_checked(self, arguments: dict[Slot, Any], hints: Any) -> dict[Slot, Any]:
        """Leave out the arguments that a stage of a loop compares itself: see `stages.running.Hints`."""
        if not hasattr(hints, "needs_watch"):
            return arguments
        code = [each for value in arguments.values() for each in only_code(value).references]
        functions = [each for each in Parts(only_code).follow(*code).references if type(each) is FunctionType]
        self._names.update(name for each in functions for name in mentions(each.__code__).names)
        return {slot: value for slot, value in arguments.items() if hints.needs_watch(slot)}

    def _compare(
        self,
        check: ChangeCheck | None,
        arguments: dict[Slot, Any],
        items: dict[Slot, Any],
        result: Any,
        is_held: bool = True,
    ) -> None:
        """Report the findings of a call. `is_held` is False if only the caller refers to the result itself."""
        changes = []
        if check is not None:
            changes = check.changes()
            self._names |= check.names
        names = {change.name for change in changes}
        slots = [slot for slot in arguments if f"<{slot}>" in names]
        changed = [] if check is None else [_described(slot, arguments[slot], items[slot], check) for slot in slots]
        links: list[Link] = []
        can_share = bool(arguments or self._variables) and type(result) not in kinds_without_parts()
        if can_share and NO_LINKS not in self._watched:
            with suppress(Exception):  # It runs code of the values' classes.
                # Most results are new, and then are no views, and have no objects of variables.
                is_new = not is_held and owns_parts(result)
                searched = {} if is_new and not has_parts_with_state(result) else arguments
                # An iterator drops its sources at its end.
                searched = searched | {slot: items[slot] for slot in items if type(searched.get(slot)) in ITERATORS}
                sources = [_Source(*argument) for argument in searched.items()] + ([] if is_new else self._sources)
                has_variables = self._ownership.has_variables and type(result) is dict
                for source in sources:
                    is_changed = f"<{source.slot}>" in names
                    links += source.links(result, is_new=is_new, has_variables=has_variables, is_changed=is_changed)
                unchanged = [slot for slot in arguments if f"<{slot}>" not in names]
                links += [Link(slot, (), None) for slot in unchanged if _share_figure(result, arguments[slot])]
        if links:
            self._ownership.is_linked = not _is_next_version_of_table(result, links, changed, items)
        others = [change for change in changes if not change.name.startswith("<")]
        are_copies = check is not None and bool(others) and _has_copied_variables(check, names)
        self._report(tuple(changed), tuple(links), others, are_copies=are_copies)

    def note_views(self, result: Any) -> None:
        """Report the arrays within a result that share their memory."""
        if ARGUMENTS not in self._watched or NO_LINKS in self._watched:
            return
        with suppress(Exception):  # It runs code of the values' classes.
            if (common := common_memory_in(result)) and (output := current_output()) is not None:
                self._ownership.is_linked = True
                output.add_notice(Findings(common=tuple(map(shortened, common))))

    @cached_property
    def _sources(self) -> list[_Source]:
        return [_Source(name, value) for name, value in self._variables.items()]

    def _report(
        self,
        arguments: tuple[ChangedArgument, ...],
        links: tuple[Link, ...],
        others: list[Change],
        *,
        are_copies: bool = False,
        states: tuple[tuple[str, bytes], ...] = (),
    ) -> None:
        if (arguments or links or others) and (output := current_output()) is not None:
            changes = tuple([(change.name, change.kind) for change in others])
            has_copies = self._has_copies or are_copies
            output.add_notice(Findings(arguments, links, changes, has_copies, not program.is_here, states=states))


def _is_item() -> bool:
    return is_in_step() and current_step().step.endswith("]")


def _running_line() -> str:
    return line_of(current_step().step) if is_in_step() else ""


@wrapper
def _call_watched(function: Callable[..., Any], watch: StepWatch, /, *args: Any, **kwargs: Any) -> Any:
    compare = watch.note_arguments(args, kwargs)
    result = watch.call(watch, function, args, kwargs)
    if type(result) not in ATOMS:
        _give_to_notebook(result)
    if compare is not None:
        is_held = has_other_holders(result)
        compare(result, is_held)
    if type(result) not in ATOMS:
        watch.note_views(result)
    return result


def _give_to_notebook(result: Any) -> None:
    """Correct the module of a type from a call such as `namedtuple(...)`, which takes that of its caller."""
    is_type = issubclass(type(result), type) or package_of(type(result)) in ("typing", "typing_extensions")
    if is_type and attribute_of(result, "__module__") == __name__:
        with suppress(AttributeError):  # That of a TypeAliasType is read-only.
            result.__module__ = "__main__"


@wrapper
def _call_with_files(function: Callable[..., Any], files: StepFiles, /, *args: Any, **kwargs: Any) -> Any:
    stopwatch = current_stopwatch()
    try:
        with files.watching():
            stopwatch.start()
            return function(*args, **kwargs)
    finally:  # A step that has come too early often fails.
        stopwatch.stop()
        _report_files(files)


@wrapper
async def _await_watched(
    function: Callable[..., Any], watch: StepWatch, files: StepFiles | None, /, *args: Any, **kwargs: Any
) -> Any:
    compare = watch.note_arguments(args, kwargs)
    stopwatch = current_stopwatch()
    with ExitStack() as stack:
        if files is not None:
            stack.callback(_report_files, files)
            stack.enter_context(files.watching())
        stopwatch.start()
        result = function(*args, **kwargs)
        if inspect.isawaitable(result):
            result = await result
    stopwatch.stop()
    if compare is not None:
        compare(result)
    watch.note_views(result)
    return result


def _report_files(files: StepFiles) -> None:
    if (findings := files.findings()) is not None and (output := current_output()) is not None:
        output.add_notice(findings)


def _code_in(value: Any) -> tuple[Any, ...]:
    """Return the functions and classes in a value, including the hooks and callbacks of its objects."""
    found: list[Any] = []

    def read_level(level: list[Any]) -> list[Any]:
        unread = []
        for each in level:
            try:
                found.extend(only_references(each).references)
            except Exception:  # noqa: BLE001  # It runs code of the value's classes.
                unread.append(each)
        # The garbage collector lists their parts without that code, so one such part does not hide the others.
        return gc.get_referents(*unread)

    for _ in walk([value], lambda _: True, read_level):
        pass
    return tuple(found)


def _items(value: Any) -> Any:
    """Return what keeps the present parts of a list, tuple, dict, iterator or table with objects. Otherwise, None."""
    if type(value) is dict:
        return [*value, *value.values()]
    if type(value) in (list, tuple):
        return list(value)
    if type(value) in ITERATORS:
        return sources_of(value)
    return value.copy(deep=False) if has_changing_cells(value) else None


def _described(slot: Slot, value: Any, before: Any, check: ChangeCheck) -> ChangedArgument:
    """Describe a changed argument. `before` is the result of `_items`."""
    is_inside = before is not None and type(value) not in ITERATORS and _has_changed_part(slot, value, before, check)
    may_be_inside = before is None and not is_table(value) and has_parts_with_state(value)
    is_replaced = package_of(type(value)) == "sklearn" and adapter("sklearn").starts_anew(value)
    is_generator = is_generator_class(type(value))
    return ChangedArgument(slot, is_inside, is_replaced, is_generator, _dropped(value, before), may_be_inside)


def _has_changed_part(slot: Slot, value: Any, before: Any, check: ChangeCheck) -> bool:
    """Whether one of the objects that a container had has changed, and not only the container."""
    if not is_table(value):
        if _has_same_items(value, before):
            return True
        if kinds_without_parts().issuperset(map(type, before)):
            return False
        size = len(before) // 2
        before = dict(zip(before[:size], before[size:], strict=True)) if type(value) is dict else type(value)(before)
    try:
        return not check.was_noted(f"<{slot}>", before)
    except Exception:  # noqa: BLE001  # It runs code of the values' classes. Unknown counts as changed.
        return True


def _has_same_items(value: Any, items_before: list[Any]) -> bool:
    items = _items(value) if type(value) is dict else value
    return items is not None and len(items) == len(items_before) and all(map(operator.is_, items, items_before))


def _dropped(value: Any, items_before: list[Any] | None) -> tuple[int | str, ...]:
    if type(value) is not dict or not items_before:
        return ()
    size = len(items_before) // 2
    kept = set(map(id, value.values()))
    pairs = zip(items_before[:size], items_before[size:], strict=True)
    keys = [key for key, item in pairs if id(item) not in kept and type(item) not in CONSTANTS]
    return tuple([key for key in keys if type(key) is int or (type(key) is str and key.isprintable())][:MOST_LINKS])


def _is_next_version_of_table(
    result: Any, links: list[Link], changed: list[ChangedArgument], items: Mapping[Slot, Any]
) -> bool:
    """Whether a result is only linked because it is the changed table, as after `df["a"] = 1`.

    The cell deals with that change, and its cells had nothing to share. So further changes add nothing.
    """
    without_cells = {Link(argument.slot, (), ()) for argument in changed if items[argument.slot] is None}
    return is_table(result) and set(links) <= without_cells


def _share_figure(result: Any, argument: Any) -> bool:
    figure = figure_of(result)
    return figure is not None and result is not argument and figure is figure_of(argument)


def _places_in(value: Any) -> Places:
    """Like `places_in`, which searches a model only once."""
    kept = readings_of(value)
    if kept is None:
        return places_in(value)

    def read() -> tuple[bool, Places]:
        places = places_in(value)
        return places.pop(id(value), None) is not None, places

    has_value, parts = kept.get(places_in, read, with_arrays=False)
    return {id(value): (value, ()), **parts} if has_value else parts


class _Source:
    """An argument or a variable, in which the parts of results are looked up."""

    def __init__(self, slot: Slot, value: Any) -> None:
        self.slot, self._value = slot, value
        self._places = _places_in(value)

    @cached_property
    def _memory(self) -> Memory:
        return Memory(part for part, _ in self._places.values())

    def links(self, result: Any, *, is_new: bool, has_variables: bool, is_changed: bool) -> list[Link]:
        """Return the objects and the memory that a result shares with it.

        Args:
            is_changed: Whether the step has changed it. A block then returns it, with all that it shares.
        """
        if not self._places:
            return []
        found = []
        shared: set[int] = set()
        pathless: set[int] = set()
        search = Search(result, self._places, with_cells=can_be_in_cells(self._places))
        for part, path in search:
            if id(part) in self._places:
                # Without a path, a link would not say which of the variables has the object.
                (pathless if has_variables and path is None and not is_changed else shared).add(id(part))
                is_whole = part is result and not is_variable_name(self.slot)
                is_tied = is_whole and is_entangled(result, self._value)
                found.append(Link(self.slot, path, self._places[id(part)][1], is_entangled=is_tied))
            elif (
                not is_new
                and may_share_memory(part)
                and self._memory
                and (around := self._memory.around(part)) is not None
            ):
                whole, layout = around
                found.append(Link(self.slot, path, self._places[id(whole)][1], is_view=True, layout=layout))
        unknown = []
        is_cut = search.is_cut or id(UNSEARCHED) in self._places
        if pathless or (is_cut and not is_new):
            unknown = unsearched_links(self.slot, self._value, result, shared - pathless, has_variables=has_variables)
        if unknown and len(found) > MOST_LINKS:
            found = [link for link in found if len(link.in_result or ()) <= has_variables]
        return joined_links(found, has_variables=has_variables) + unknown


def _has_copied_variables(check: ChangeCheck, changed: Collection[str]) -> bool:
    """Whether a changed variable is that of a copied function, such as a hook which an earlier step has registered."""
    owners = [part.owner for part in check.parts.found if part.name in changed and type(part.owner) is dict]
    return any(owner is not getattr(sys.modules.get(owner.get("__name__", "")), "__dict__", None) for owner in owners)
