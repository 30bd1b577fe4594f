"""Warns if a call on threads changes its copy of an item or of `self`. ThreadPoolExecutor would change the original.

    def fill(row):
        row["total"] = row["a"] + row["b"]
    parallel_map(fill, rows, threads=True)    # `rows` stay as they were.

The arguments of the first items are compared before and after their calls. A changed one that is returned is not lost.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from types import FunctionType, MethodType
from typing import Any

from mpreg_lab.values.comparing.fingerprint import Fingerprint
from mpreg_lab.values.comparing.parts import Part
from mpreg_lab.values.copies.copying import IMMUTABLE
from mpreg_lab.values.copies.reducers import CopyWarning, is_generator_class
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.workflow.steps.notices import NoticeKind
from mpreg_lab.workflow.steps.wrappers import contents_of, layers_of, name_of, parameter_names, user_function

from .change_check import ChangeCheck
from .watch import FAILED, Called, Watch, Work


def watch_arguments(work: Work, called: Called) -> Watch | None:
    """Note the arguments of a call. None: they are not to be compared, or none of them can change."""
    if work.originals is None:
        return None
    # What the function binds is the same for all items.
    named = _named_values(called.function, called.args, with_bound=work.is_first)
    watched = [
        Part(str(place), None, "", value, Fingerprint(b""))
        for place, (_, value) in enumerate(named)
        if _can_change(value)
    ]
    if not watched:
        return None
    return _ChangedArguments(work, called.function, named, ChangeCheck({}, process=False).watch(watched))


@dataclass
class _ChangedArguments(Watch):
    work: Work
    function: Any
    named: list[tuple[str, Any]]
    noted: ChangeCheck

    def after_each(self, result: Any) -> None:
        if result is FAILED:
            return
        assert self.work.originals is not None
        for change in self.noted.changes():
            place = int(change.name)
            name, value = self.named[place]
            if _is_returned(value, result):
                continue
            # What cannot be copied, such as a queue, is shared. Its changes are not lost.
            originals = _named_values(*self.work.originals(), with_bound=self.work.is_first)
            if place < len(originals) and self.noted.was_noted(change.name, originals[place][1]):
                if _first_warning(self.work.run).pop("is_due", False):
                    _warn(self.function, name)
                return


def _named_values(function: Any, args: Sequence[Any], *, with_bound: bool) -> list[tuple[str, Any]]:
    names = parameter_names(function, len(args))
    if type(function) is MethodType:
        names = parameter_names(function.__func__, len(args) + 1)[1:]
    found = [(f"its {name}", value) for name, value in zip(names, args, strict=True)]
    for layer in layers_of(function) if with_bound else ():
        if type(layer) is MethodType:
            found.append(("`self`", layer.__self__))
        elif contents := contents_of(layer):
            found += [(f"the {type(value).__name__} that is bound to it", value) for value in contents[1:]]
        else:
            found.append(("`self`", layer))
    return found


def _can_change(value: Any) -> bool:
    kind = type(value)
    # Random generators have a warning of their own.
    return kind not in IMMUTABLE and kind is not FunctionType and not is_generator_class(kind)


def _is_returned(value: Any, result: Any) -> bool:
    if value is result:
        return True
    parts = result.values() if type(result) is dict else result
    return type(result) in (tuple, list, dict) and any(value is part for part in parts)


@lru_cache(64)
def _first_warning(_run: str) -> dict[str, bool]:
    """Return a dict from which only one call of a run can take an item."""
    return {"is_due": True}


def _warn(function: Any, changed: str) -> None:
    name = name_of(function)
    warn_of_step(
        NoticeKind.CHANGED_ARGUMENT,
        (name,),
        f"{name}() has changed {changed}, but each call has a copy, so your object stays as it was. To change the "
        "object itself, give the loop share_values=True, and clear its cache if it has one. Or return what you need",
        CopyWarning,
        user_function(function),
    )
