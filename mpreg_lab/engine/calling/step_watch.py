"""Watches a step of a workflow cell on its node, and adds its findings to its output."""

from __future__ import annotations

import gc
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from mpreg_lab.engine.output import current_output
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.process_marks import ProcessMarks
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, only_references
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.comparing.sharing import figure_of, is_entangled, places_in, shared_parts
from mpreg_lab.values.copies.class_rules import adapter, package_of
from mpreg_lab.values.copies.reducers import is_generator_class
from mpreg_lab.workflow.steps.blocks import ALIASES, GENERATORS, UNPACKS
from mpreg_lab.workflow.steps.findings import ARGUMENTS, OWNER, ChangedArgument, Findings, Link, Slot
from mpreg_lab.workflow.steps.wrappers import name_of, owner_of, user_function, wrapper

from .change_check import Change, ChangeCheck
from .guards import Copies, Guards

_MOST_LINKS = 1000
"""Beyond so many in one argument, a step only reports that there are links."""


class StepWatch:
    """Watches one call of a function, or the calls of a batch. Use it in the context of their steps.

    Args:
        called: The function of the user.
        watched: See `findings.EVERYTHING`.
    """

    def __init__(self, called: Any, watched: Collection[str], copies: Copies) -> None:
        self._called = called
        self._owner = owner_of(called)
        self._watched = watched
        self._has_copies = copies != "none"
        self._noted: tuple[ChangeCheck, ProcessMarks] | None = None
        self._names: set[str] = set()

    def begin(self, guards: Guards) -> None:
        """Note the variables of the function, and the process. `end` replaces the guards' own check of variables."""
        guards.after_last = self.end
        # The object of a method is compared like an argument.
        code = self._called if self._owner is None else only_code(user_function(self._called)).references
        check = ChangeCheck({name_of(self._called): code}, process=False)
        self._names |= check.names
        self._noted = check, ProcessMarks(self._watched)

    def end(self) -> None:
        """Report the changes since `begin`. A batch also does so after each failure."""
        if self._noted is None:
            return
        check, process = self._noted
        self._report((), (), check.changes() + [Change(*change) for change in process.changes(self._names)])

    def around(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a function that also watches the arguments of each call."""
        return partial(_call_watched, function, self)

    def note_arguments(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Callable[[Any], None] | None:
        """Return what to call with the result. None: no argument can change."""
        given: dict[Slot, Any] = dict([*enumerate(args), *kwargs.items(), *kwargs.get(ALIASES, {}).items()])
        given[OWNER] = self._owner
        arguments = {
            slot: value
            for slot, value in given.items()
            if type(value) not in CONSTANTS and value is not self._called and slot not in (ALIASES, GENERATORS)
        }
        if not arguments:
            return None
        if name_of(self._called).endswith(UNPACKS) and type(args[-1]) in (tuple, list):
            # That changes nothing, and the items are often large.
            return partial(self._compare, ChangeCheck({}, process=False), arguments, {})
        if ARGUMENTS not in self._watched:
            # No line will look at them again, but their code can change global variables.
            code = [_code_in(value) for value in arguments.values()]
            values = {f"<{position}>": value for position, value in enumerate(code) if value}
            return partial(self._compare, ChangeCheck(values, process=False), {}, {}) if values else None
        check = ChangeCheck({f"<{slot}>": value for slot, value in arguments.items()}, process=False)
        return partial(self._compare, check, arguments, {slot: _items(value) for slot, value in arguments.items()})

    def _compare(self, check: ChangeCheck, arguments: dict[Slot, Any], items: dict[Slot, Any], result: Any) -> None:
        changes = check.changes()
        self._names |= check.names
        names = {change.name for change in changes}
        changed = [_described(slot, value, items[slot]) for slot, value in arguments.items() if f"<{slot}>" in names]
        links: list[Link] = []
        if type(result) not in CONSTANTS:
            with suppress(Exception):  # It runs code of the values' classes.
                links = [link for slot, value in arguments.items() for link in _links(result, slot, value)]
                unchanged = [slot for slot in arguments if f"<{slot}>" not in names]
                links += [Link(slot, (), None) for slot in unchanged if _share_figure(result, arguments[slot])]
        self._report(tuple(changed), tuple(links), [change for change in changes if not change.name.startswith("<")])

    def _report(self, arguments: tuple[ChangedArgument, ...], links: tuple[Link, ...], others: list[Change]) -> None:
        if (arguments or links or others) and (output := current_output()) is not None:
            changes = tuple([(change.name, change.kind) for change in others])
            output.add_notice(Findings(arguments, links, changes, self._has_copies, not program.is_here).as_notice())


@wrapper
def _call_watched(function: Callable[..., Any], watch: StepWatch, /, *args: Any, **kwargs: Any) -> Any:
    compare = watch.note_arguments(args, kwargs)
    result = function(*args, **kwargs)
    if compare is not None:
        compare(result)
    return result


def _code_in(value: Any) -> tuple[Any, ...]:
    """Return the functions and classes in a value, including the hooks and callbacks of its objects."""
    found: list[Any] = []
    todo = [value]
    seen = {id(value)}
    for each in todo:
        try:
            found += only_references(each).references
        except Exception:  # noqa: BLE001  # It runs code of the value's classes.
            # The garbage collector lists the parts without that code, so one such part does not hide the others.
            parts = [part for part in gc.get_referents(each) if id(part) not in seen]
            seen.update(map(id, parts))
            todo += parts
    return tuple(found)


def _items(value: Any) -> list[Any] | None:
    """Return the objects in a list, tuple or dict. None for other values."""
    if type(value) is dict:
        return [*value, *value.values()]
    return list(value) if type(value) in (list, tuple) else None


def _described(slot: Slot, value: Any, items_before: list[Any] | None) -> ChangedArgument:
    is_inside = items_before is not None and list(map(id, items_before)) == list(map(id, _items(value) or ()))
    is_replaced = package_of(type(value)) == "sklearn" and adapter("sklearn").starts_anew(value)
    return ChangedArgument(slot, is_inside, is_replaced, is_generator_class(type(value)), _dropped(value, items_before))


def _dropped(value: Any, items_before: list[Any] | None) -> tuple[int | str, ...]:
    if type(value) is not dict or not items_before:
        return ()
    size = len(items_before) // 2
    kept = set(map(id, value.values()))
    pairs = zip(items_before[:size], items_before[size:], strict=True)
    keys = [key for key, item in pairs if id(item) not in kept and type(item) not in CONSTANTS]
    return tuple([key for key in keys if type(key) is int or (type(key) is str and key.isprintable())][:_MOST_LINKS])


def _share_figure(result: Any, argument: Any) -> bool:
    figure = figure_of(result)
    return figure is not None and result is not argument and figure is figure_of(argument)


def _links(result: Any, slot: Slot, argument: Any) -> Iterator[Link]:
    places = places_in(argument)
    shared = list(shared_parts(result, places)) if places else []
    if len(shared) > _MOST_LINKS:
        first = shared[0][1]
        yield Link(slot, None if first is None else first[:-1], None)
        return
    for part, path in shared:
        yield Link(slot, path, places[id(part)][1], is_entangled=part is result and is_entangled(result, argument))
    if not shared and package_of(type(result)) == "numpy" and adapter("numpy").is_view_of(result, argument):
        yield Link(slot, (), (), is_view=True)
