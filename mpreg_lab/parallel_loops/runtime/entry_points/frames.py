"""The variables of a running function as a dict, on which the parts of one of its loops run.

Only the function can assign its local variables. So either the function or the dict has the newest values, and never
both. `scope` copies them into the dict, and `take` hands back those that the rewritten loop must assign. Global
variables are always read from their module.
"""

from __future__ import annotations

import ast
from collections import ChainMap
from collections.abc import Collection, Mapping
from types import FrameType
from typing import Any

from mpreg_lab.parallel_loops.analysis.attributes import Attribute, with_attributes
from mpreg_lab.parallel_loops.scope import Scope, ScopeKind


class _Variables(dict[str, Any]):
    """Local variables, and a copy of the global ones. Code that runs on it gets the present value of a global one."""

    def __init__(self, globals_: dict[str, Any], local_names: Collection[str]) -> None:
        self._globals = globals_
        self._local_names = local_names
        self.attributes: dict[str, Attribute] = {}

    def __getitem__(self, name: str) -> Any:
        if name in self._local_names:
            if name not in self:
                text = f"cannot access local variable {name!r} where it is not associated with a value"
                raise UnboundLocalError(text)
        elif name in self._globals:
            return self._globals[name]
        elif (attribute := self.attributes.get(name)) is not None and attribute.is_outdated:
            return attribute.present_value()
        return super().__getitem__(name)

    def outdated(self) -> list[str]:
        return [name for name, attribute in self.attributes.items() if attribute.is_outdated]


class FunctionFrame:
    """One call of a function, during one execution of a loop.

    Attributes:
        is_read: Whether the dict has the newest values. Otherwise, the function has them.
    """

    def __init__(self, frame: FrameType, local_names: frozenset[str], notebook: dict[str, Any]) -> None:
        self._frame = frame
        variables = self._variables = _Variables(frame.f_globals, local_names)
        self._scope = Scope(ScopeKind.FUNCTION, variables, frame.f_globals, notebook, local_names, variables.outdated)
        self.is_read = False

    def _locals(self) -> dict[str, Any]:
        return {name: value for name, value in self._frame.f_locals.items() if name in self._scope.local_names}

    def separate_attributes(self, loop: ast.For) -> ast.For:
        """Return the loop with variables for the attributes of local objects."""
        loop, self._variables.attributes = with_attributes(loop, self._locals())
        return loop

    def scope(self) -> Scope:
        """Return the present variables. It is the same dict each time."""
        scope = self._scope
        if not self.is_read:
            self.is_read = True
            variables = self._variables
            variables.clear()
            variables.update(scope.globals)
            for name in scope.local_names & variables.keys():
                variables[scope.name_of_global(name)] = variables.pop(name)
            variables.update(self._locals())
            variables.update({name: attribute.value for name, attribute in variables.attributes.items()})
        return scope

    def peek(self) -> Mapping[str, Any]:
        """Return the present variables only for reading, so that the function may go on without `take`."""
        if self.is_read:
            return self._variables
        attributes = {name: attribute.value for name, attribute in self._variables.attributes.items()}
        return ChainMap(self._locals(), attributes, self._scope.globals)

    def present_scope(self) -> Scope:
        """The same for a comprehension, which assigns none of them. Its functions may assign global ones."""
        self.is_read = False
        return self.scope()

    def take(self, names: Collection[str]) -> dict[str, Any] | None:
        """Return the values that the function must assign before it goes on. None: it has them."""
        if not self.is_read:
            return None
        self.is_read = False
        return {name: self._variables.pop(name) for name in names if name in self._variables}
