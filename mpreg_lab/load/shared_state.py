"""Refuses work whose requests would have to share state, such as a counter, of which nodes only have copies."""

from __future__ import annotations

from collections.abc import Iterator
from types import FunctionType

from mpreg_lab.cells.reading.carried_state import CarriedState, Place, State
from mpreg_lab.client.calls.starter import Starter
from mpreg_lab.client.placement import ANYWHERE
from mpreg_lab.client.placement import Place as Placement
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.base_cluster import BaseCluster
from mpreg_lab.cluster.connected import ConnectedCluster
from mpreg_lab.errors import InvalidLoadError
from mpreg_lab.types import FunctionName
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.view.cluster_status import NodeStatus
from mpreg_lab.workflow.cache_options import every_step
from mpreg_lab.workflow.model import SENT_FUNCTION, Step, Workflow
from mpreg_lab.workflow.steps.blocks import body_of

from .requests import Rebuilt, Varied, Work


def refuse_copied_state(cluster: BaseCluster | Client, work: Work | Varied | Rebuilt) -> None:
    """Raise InvalidLoadError unless all requests would advance the same object."""
    reader, submitter = CarriedState(), cluster.submitter
    calls: dict[tuple[object, ...], tuple[Step, bool, set[Place]]] = {}
    for step in _steps_of(submitter, work):
        for function, is_sent in _functions_of(submitter, step):
            key = id(function), is_sent, step.resources, step.node  # The items of a fan-out are alike.
            if key not in calls:
                calls[key] = step, is_sent, reader.read_call(function)
    if not (found := reader.found()):
        return
    is_guest = isinstance(cluster, Client | ConnectedCluster)
    nodes = [node for node in cluster.status().nodes if node.slots]
    for place, state in found.items():
        users = [(step, is_sent) for step, is_sent, places in calls.values() if place in places]
        used = {node.name: node for step, _ in users for node in nodes if _may_run(cluster, step, node)}
        is_here = all(node.shares_process for node in used.values())
        is_sent = is_guest or any(is_sent for _, is_sent in users)
        if is_here and not is_guest and not (is_sent and submitter.aio._session.sends_bytes):
            continue
        if len(used) > 1 and not is_here:
            raise _refusal(state, f"each of the {len(used)} nodes that may run it has its own copy")
        if not state.is_of_module and is_sent:
            raise _refusal(state, "each request brings its own copy to the node")
        if not state.is_of_module and len({step.function for step, _ in users}) > 1:
            raise _refusal(state, "on a node process, each function has its own copy")


def _steps_of(submitter: Starter, work: Work | Varied | Rebuilt) -> list[Step]:
    """Return the steps of some valid work. That of a function lacks its arguments."""
    if isinstance(work, str) or callable(work):
        function = submitter.offered(work)
        return [Step("call", function) if isinstance(function, str) else Step("call", SENT_FUNCTION, (function,))]
    if isinstance(work, Varied | Rebuilt):
        work = work.workflow
    return [step for each in ([work] if isinstance(work, Workflow) else work) for step in every_step(each)]


def _functions_of(submitter: Starter, step: Step) -> Iterator[tuple[object, bool]]:
    """Yield what a step may call, each with whether it travels with the request."""
    if step.function != SENT_FUNCTION:
        yield submitter.latest(FunctionName(step.function)), False
    body = body_of(step.args[0]) if step.args else None
    for value in (*step.args, *step.kwargs.values(), *(() if body is None else body.__globals__.values())):
        if callable(value):
            yield value, True
        # Statements also call the methods of their variables.
        for name in () if body is None else mentions(body.__code__).names:
            if type(method := getattr(type(value), name, None)) is FunctionType:
                yield method, True


def _may_run(cluster: BaseCluster | Client, step: Step, node: NodeStatus) -> bool:
    own = Placement(step.resources, None if step.node is None else frozenset([step.node]))
    registered = cluster.submitter.placements.places.get(step.function, ANYWHERE)
    return own.allows(node.name, node.resources) and registered.allows(node.name, node.resources)


def _refusal(state: State, why: str) -> InvalidLoadError:
    remedy = "Pass the value as an argument, as with `key = next(ids)` in the cell"
    if state.kind == "draws":
        remedy = "Make the generator inside the function, pass the random value as an argument"
    return InvalidLoadError(
        f"the requests must share {state.name!r}, because {state.function}() changes it and uses its value. But {why}, "
        f"so values would repeat. {remedy}, or use your own nodes on threads"
    )
