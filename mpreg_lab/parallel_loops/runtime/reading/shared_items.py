"""Keeps an item the same object as in the variables of the work, as `other is not item` needs it.

Items and variables are copied separately. An item that the work could tell from its copy is sent as its path in the
variables. If only a part of it is there, or a module has it, no path helps, and the loop runs in order.
"""

from __future__ import annotations

from functools import cached_property
from typing import Any

from mpreg_lab.engine.items.reach import has_identity
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.runtime.preparing.preparation import Prepared
from mpreg_lab.parallel_loops.worker.places import Places, is_constant
from mpreg_lab.parallel_loops.worker.work import InVariables
from mpreg_lab.values.comparing.reached_variables import is_of_module, is_variable_name
from mpreg_lab.values.inspection.identity_tests import is_marker


class SharedItems:
    """Looks for the inputs of a loop in the variables of its work."""

    def __init__(self, prepared: Prepared) -> None:
        self._prepared = prepared
        self._with_constants: dict[type, Places] = {}

    def stand_in(self, value: Any) -> InVariables | None:
        """Return what to send for an input. None: the input itself."""
        if self._prepared.compares_identities and not _exists_once(value):
            if is_constant(value):
                path = self._constants(type(value)).path_of(value)
            else:
                path = None if self._of_modules.path_of(value) else self._places.path_of(value)
        elif has_identity(value) and id(value) in self._identities:
            path = self._places.path_of(value)
        else:
            return None
        return None if path is None else InVariables(path)

    def why_not_sent(self, name: str, value: Any) -> Reason | None:
        """Return why the copy of an input without a stand-in would give another result."""
        prepared = self._prepared
        if not prepared.identities and not prepared.compares_identities:
            return None
        objects = Places({name: value}).objects()
        is_shared = not prepared.identities.isdisjoint(map(id, objects))
        if not is_shared and prepared.compares_identities:
            known = self._places, self._of_modules
            is_shared = any(places.path_of(each) for each in objects if not is_marker(each) for places in known)
        text = f"has objects in {name!r} that the loop also reads under another name"
        return Reason(0, text, Cause.ITEM) if is_shared else None

    @cached_property
    def _places(self) -> Places:
        with self._prepared.walks.in_use():
            return Places(self._prepared.outer, is_lazy=True)

    @cached_property
    def _of_modules(self) -> Places:
        variables = self._prepared.variables
        own = f"{self._prepared.context.scope.globals.get('__name__')}:"
        names = [name for name in variables if is_variable_name(name) and is_of_module(name)]
        copied = {own + name for name in self._prepared.outer}
        return Places({name: variables[name] for name in names if name not in copied}, is_lazy=True)

    @cached_property
    def _identities(self) -> set[int]:
        return {id(whole) for whole, _ in self._places.wholes if has_identity(whole)}

    def _constants(self, kind: type) -> Places:
        if kind not in self._with_constants:
            self._with_constants[kind] = Places(self._prepared.outer, constants=kind)
        return self._with_constants[kind]


def _exists_once(value: Any) -> bool:
    """Whether Python has only one object with this value, as for the small numbers that it caches."""
    return value is None or type(value) is bool or (type(value) is int and -5 <= value <= 256) or is_marker(value)
