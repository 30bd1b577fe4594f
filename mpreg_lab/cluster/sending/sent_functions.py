"""The registered functions of a cluster, in the form in which launchers pass them to nodes."""

from __future__ import annotations

import functools
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from mpreg_lab.cluster.spec import NodeSpec
from mpreg_lab.errors import FunctionError
from mpreg_lab.node.execution.unloaded_functions import UnloadedFunction
from mpreg_lab.node.functions import Function, describe
from mpreg_lab.types import FunctionName, Resource
from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.values.packing.shared_owners import WithSharedOwner
from mpreg_lab.values.payload import CannotTravelError, Payload, check_serialisable
from mpreg_lab.values.stand_in import as_buffers
from mpreg_lab.workflow.steps.resources import covers

from .shared_buffers import with_shared_buffers


@dataclass(frozen=True)
class Registration:
    """A function and the nodes that offer it."""

    function: Function
    resources: frozenset[Resource]
    nodes: frozenset[str] | None
    """None: all nodes that hold the resources."""
    as_sent: Function | None = None
    """A snapshot of the function and its variables as last sent, for nodes that start later. None: use `function`."""
    owner_token: str = ""
    """The methods with the same token share their object on a node. Empty: it is no method."""
    is_lazy: bool = False
    """Whether the node processes of this machine load it only when they call it."""
    with_packed_models: Function | None = None
    """What they then load in place of `as_sent`, so that they recognize a model which they already have."""

    def belongs_on(self, node: NodeSpec) -> bool:
        return covers(node.resources, self.resources) and (self.nodes is None or node.name in self.nodes)


class _Unloaded:
    """Unpickling it gives an `UnloadedFunction`. Raises CannotTravelError if the function cannot be pickled."""

    def __init__(self, name: FunctionName, placed: Registration) -> None:
        function = placed.as_sent or placed.function
        self._info = describe(function, name, placed.resources)
        self._packed = Payload(placed.with_packed_models or function).pack()

    def __reduce__(self) -> tuple[Any, ...]:
        return UnloadedFunction, (self._info, *as_buffers(self._packed))


class SentFunctions:
    """Functions that are sent to nodes. They are packed together, and only once for all nodes in other processes."""

    def __init__(self, registrations: Mapping[FunctionName, Registration]) -> None:
        self.registrations = registrations
        self.functions = {
            name: placed.function if placed.as_sent is None else placed.as_sent
            for name, placed in registrations.items()
        }
        self.resources = {name: tuple(sorted(placed.resources)) for name, placed in registrations.items()}
        self.to_pickle = {
            name: WithSharedOwner(self.functions[name], token)
            if (token := placed.owner_token)
            else self.functions[name]
            for name, placed in registrations.items()
        }
        """The functions for other processes."""
        self._shared: dict[Payload, Payload] = {}

    def payloads(self) -> Iterator[Payload]:
        """Yield the packed functions, followed by other forms for nodes that cannot load them.

        Raises:
            FunctionError: If they refer to an object that cannot be sent.
        """
        yield self._by_name
        if len(self.functions) == 1:  # Several functions are retried one by one, as only some may need this.
            yield self._as_code

    def shared_payloads(self) -> Iterator[Payload]:
        """Like `payloads`, for nodes on this machine, which all map one copy of the arrays."""
        for payload in self._lazy or self.payloads():
            if payload not in self._shared:
                self._shared[payload] = Payload.packed(*with_shared_buffers(payload.pack()))
            yield self._shared[payload]

    @functools.cached_property
    def _lazy(self) -> list[Payload]:
        """The packed functions, if a node should load some of them only when it calls them."""
        lazy = {name: placed for name, placed in self.registrations.items() if placed.is_lazy}
        if not lazy:
            return []
        try:
            payload = Payload(self.to_pickle | {name: _Unloaded(name, placed) for name, placed in lazy.items()})
            payload.pack()
        except CannotTravelError:  # `payloads` names the culprit.
            return []
        return [payload]

    @functools.cached_property
    def _by_name(self) -> Payload:
        payload = Payload(self.to_pickle)
        try:
            payload.pack()
        except CannotTravelError as exc:
            for name, function in self.functions.items():
                try:
                    check_serialisable(function, name)
                except CannotTravelError as found:
                    raise FunctionError(
                        f"function {name!r} cannot be sent to the process of a node: {found.path} is {found.culprit}. "
                        f"{found.remedy}"
                    ) from None
            raise FunctionError(f"a function cannot be sent to the process of a node: {exc}") from exc
        return payload

    @functools.cached_property
    def _as_code(self) -> Payload:
        """The functions for nodes that cannot import their module, such as a script."""
        try:
            return Payload.as_code(self.to_pickle, *set(map(module_of, self.functions.values())))
        except CannotTravelError as exc:
            raise FunctionError(f"a function cannot be sent to the process of a node as code: {exc}") from exc
