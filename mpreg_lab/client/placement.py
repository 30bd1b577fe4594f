"""Sends a step to the nodes of the placed functions that it calls: those registered with resources or on certain nodes.

A step that calls such a function by its name gets there anyway, because other nodes lack the function. A statement, a
helper or a lambda carries a copy of it. Such a step receives the resources of all placed functions that it reaches. If
no node has them all, it stays as it is, and a warning says so.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from msgspec import structs

from mpreg_lab import terminal
from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.types import ATOMS, FunctionName, Resource
from mpreg_lab.values.inspection.callees import Callees, Wanted, identity
from mpreg_lab.workflow.model import SENT_FUNCTION, Ref, Step, inputs_of
from mpreg_lab.workflow.plan import W, map_steps
from mpreg_lab.workflow.steps.attributes import attribute_of
from mpreg_lab.workflow.steps.names import normal_name, resource_of_function
from mpreg_lab.workflow.steps.resources import covers
from mpreg_lab.workflow.steps.wrappers import user_function

_WITHOUT_CODE = ATOMS | {Ref}


class Place(NamedTuple):
    """Where a function or a step may run.

    Attributes:
        nodes: None: on all nodes that hold the resources.
    """

    resources: frozenset[Resource] = frozenset()
    nodes: frozenset[str] | None = None

    def allows(self, node: str, held: Collection[str]) -> bool:
        return covers(held, self.resources) and (self.nodes is None or node in self.nodes)

    def is_within(self, other: Place) -> bool:
        """Whether the other place allows each node that this one can ever allow."""
        has_nodes = other.nodes is None or (self.nodes is not None and self.nodes <= other.nodes)
        return has_nodes and other.resources <= self.resources

    def __str__(self) -> str:
        parts = []
        if self.resources:
            plural = "s" if len(self.resources) > 1 else ""
            parts.append(f"the resource{plural} {', '.join(map(repr, sorted(self.resources)))}")
        if self.nodes is not None:
            parts.append(f"the node {' or '.join(map(repr, sorted(self.nodes)))}")
        return " and ".join(parts)


ANYWHERE = Place()


@dataclass
class Placements:
    """The placed functions of a cluster. Can be used on any thread.

    Attributes:
        latest: Returns the function that a name stands for.
        nodes: Returns the resources of each running node.
        is_registered: Returns whether the user has registered a function under a name, and so has chosen its place.
        has_processes: Whether steps run in other processes, where the cluster is a `Client` without placed functions.
        places: The place of each placed function. If it is empty, no method needs to be called.
        is_here: Whether the steps run on threads of this process instead of the nodes.
    """

    latest: Callable[[FunctionName], Any] = lambda _: None
    nodes: Callable[[], Mapping[str, Collection[str]]] = dict
    is_registered: Callable[[FunctionName], bool] = lambda _: False
    has_processes: bool = False
    places: dict[str, Place] = field(default_factory=dict)
    is_here: bool = False

    def note(self, name: str, place: Place) -> None:
        """Note where a function is registered now."""
        if place == ANYWHERE:
            self.places.pop(name, None)
        else:
            self.places[name] = place

    def for_threads(self) -> Placements:
        """Return the same functions for steps that run in this process."""
        return replace(self, is_here=True, has_processes=False)

    def wanted(self) -> Wanted:
        """Return the placed functions as they are defined now."""
        found = {name: self.latest(FunctionName(name)) for name in tuple(self.places)}
        # A function that is registered under several names has the place of its own name.
        ordered = sorted(found, key=lambda name: attribute_of(found[name], "__name__") != name)
        return Wanted({name: found[name] for name in ordered if found[name] is not None})

    def is_placed(self, function: Any) -> bool:
        """Whether a function is placed itself."""
        wanted = self.wanted()
        behind = [user_function(each) for each in wanted.functions.values()]
        return identity(function) in wanted.names or any(function is each for each in behind)

    def reached(self, values: Iterable[Any], names: Iterable[str] = ()) -> set[str]:
        """Return the placed functions that work with these values may call. See `Callees`."""
        search = Callees(self.wanted(), values, names)
        self.warn_of_submitted(search.submitted)
        return search.found

    def warn_of_submitted(self, functions: Collection[str]) -> None:
        """Warn if these placed functions lose their place when a step submits them."""
        if functions and self.has_processes:
            warn_caller(
                f"{self.needs(functions)}, but a step on a node process submits a copy, which may run on the wrong "
                f"node. Submit the name instead, as in submit({min(functions)!r}, ...)",
                RuntimeWarning,
                repeats=False,
            )

    def nodes_for(self, functions: Iterable[str]) -> list[str]:
        """Return the nodes that can run all of these placed functions."""
        places = [self.places.get(name, ANYWHERE) for name in functions]
        return [] if self.is_here else self._allowed(places)

    def needs(self, functions: Iterable[str]) -> str:
        """Say what some placed functions need."""
        return ", and ".join(f"{name}() needs {self.places.get(name, ANYWHERE)}" for name in sorted(functions))

    def for_workflow(self, workflow: W, *, warns: bool = True) -> W:
        """Return a workflow whose steps have the resources of the placed functions that they call."""
        search = _Search(self)
        map_steps(workflow, search.note_result)
        warnings: dict[str, None] = {}

        def placed(step: Step) -> Step:
            line = workflow.cell.of(step.name) if workflow.cell else None
            step, problem = self._placed(step, search.of(step), has_stages=bool(line and line.stages))
            if problem and warns and not step.cache_only:
                warnings[f"{line.place}: {problem}" if line else problem] = None
            return step

        workflow = map_steps(workflow, placed)
        for text in warnings:
            if workflow.cell is None:
                warn_caller(text, RuntimeWarning, repeats=False)
            else:
                terminal.warn(text)
        return workflow

    def called_by(self, function: str | Callable[..., Any], arguments: Sequence[Any] = ()) -> set[str]:
        """Return the placed functions that a call may reach. One that is called by its name does not count."""
        if isinstance(function, str):
            return _Search(self).of_call(FunctionName(normal_name(function)), arguments)
        return _Search(self).of_call(SENT_FUNCTION, (function, *arguments))

    def for_callees(self, step: Step, functions: Collection[str]) -> Step:
        """Return a step with the resources of these placed functions, or warn."""
        step, problem = self._placed(step, functions)
        if problem:
            warn_caller(problem, RuntimeWarning, repeats=False)
        return step

    def _placed(self, step: Step, functions: Collection[str], *, has_stages: bool = False) -> tuple[Step, str]:
        """Return a step with the resources of these functions, or else the step itself and the warning."""
        named = self.places.get(step.function, ANYWHERE)
        if self.is_here:
            called = {*functions, *([step.function] if named != ANYWHERE else [])}
            return step, f"{self.needs(called)}, but threads run the work in this process" if called else ""
        others = {name: place for name in functions if not named.is_within(place := self.places.get(name, ANYWHERE))}
        if not others:
            return step, ""
        own = Place(step.resources, None if step.node is None else frozenset((step.node,)))
        resources = {resource for place in others.values() for resource in place.resources}
        resources.update(resource_of_function(name) for name, place in others.items() if place.nodes is not None)
        if resources <= step.resources:
            return step, ""
        # Dask starts workers for the steps that wait.
        can_wait = step.wait_for_s is not None or not self.nodes()
        if can_wait or self._allowed([own, named, *others.values()]):
            return structs.replace(step, resources=step.resources | resources), ""
        needs = self.needs([*others, *([step.function] if named != ANYWHERE else [])])
        asked = f", and the step asks for {own}" if own != ANYWHERE else ""
        if not asked and named == ANYWHERE and len(others) == 1:
            return step, f"{needs}, but no such node is running. So it runs on another one"
        if has_stages:
            others_may = "Calls that are stages run on their own nodes, but any other may run on the wrong one"
            return step, f"{needs}{asked}, but no node has all of that. {others_may}"
        remedy = "Call each function in a step of its own, or add a node that has all"
        return step, f"{needs}{asked}, but no node has all of that. So a call may run on the wrong node. {remedy}"

    def _allowed(self, places: Sequence[Place]) -> list[str]:
        return [name for name, held in self.nodes().items() if all(place.allows(name, held) for place in places)]


class _Search:
    """Finds the placed functions that steps call. The steps of a fan-out share one search."""

    def __init__(self, placements: Placements) -> None:
        self._latest = placements.latest
        self._is_registered = placements.is_registered
        self._warn_of_submitted = placements.warn_of_submitted
        self._wanted = placements.wanted()
        self._has_code: dict[int, bool] = {}
        self._searches: dict[Hashable, Callees] = {}
        self._classes: dict[int, type] = {}
        self._held: dict[str, set[str]] = {}

    def note_result(self, step: Step) -> Step:
        """Note which code the result of a step can bring to other steps: methods, and functions inside an object."""
        search = self._search(step.function, (*step.args, *step.kwargs.values()), uses_results=False)
        self._classes.update((id(kind), kind) for kind in search.classes)
        if search.found and _makes_holder(self._latest(step.function)):
            self._held[step.name] = search.found
        return step

    def of(self, step: Step) -> set[str]:
        """Like `of_call`, for a step of a workflow."""
        inputs = inputs_of(step) if self._classes or self._held else []
        found = self.of_call(step.function, (*step.args, *step.kwargs.values()), uses_results=bool(inputs))
        return found.union(*[self._held.get(each.step, ()) for each in inputs if each.run is None])

    def of_call(self, function: FunctionName, arguments: Sequence[Any], *, uses_results: bool = False) -> set[str]:
        """See `Placements.called_by`."""
        found = self._search(function, arguments, uses_results=uses_results).found
        if not found or not self._is_registered(function):  # Such as `model.predict`, whose step carries a copy.
            return found
        # The name decides, even if the same function is registered under another one too.
        return found - {self._wanted.names.get(identity(self._latest(function)))}

    def _search(self, function: FunctionName, arguments: Sequence[Any], *, uses_results: bool) -> Callees:
        values = list(filter(self._is_more_than_data, arguments))
        key = function, uses_results, *map(_key_of, values)
        if key not in self._searches:
            if function != SENT_FUNCTION:
                values.append(self._latest(function))
            self._searches[key] = Callees(self._wanted, values, classes=self._classes.values() if uses_results else ())
            self._warn_of_submitted(self._searches[key].submitted)
        return self._searches[key]

    def _is_more_than_data(self, value: Any) -> bool:
        if type(value) in _WITHOUT_CODE:
            return False
        if callable(value):
            return True
        if id(value) not in self._has_code:
            self._has_code[id(value)] = Callees(self._wanted, [value]).has_code
        return self._has_code[id(value)]


def _makes_holder(function: Any) -> bool:
    """Whether a call returns an object that keeps the functions in its arguments, as `partial(predict, k=1)` does."""
    return isinstance(function, type) and (function.__module__ != "builtins" or function in (map, filter))


def _key_of(value: Any) -> Hashable:
    """Each item of a fan-out has a function of its own for an expression, with the same code."""
    return identity(value) if callable(value) else id(value)
