"""Removes nodes without failing a run: their steps finish, and their results are handed over."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from itertools import count, islice
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.errors import ClusterSpecError
from mpreg_lab.node.node import Node
from mpreg_lab.protocol.messages import Member
from mpreg_lab.step_context import current_step, is_in_step
from mpreg_lab.types import NodeName
from mpreg_lab.workflow.steps.resources import covers

from .launcher import Launcher

_CHECK_S = 0.01
_SILENT_S = 3.0
"""How long to wait for a node that must save its results and sends nothing, because a step may hold the GIL."""


@contextmanager
def avoided(launcher: Launcher, names: Collection[NodeName]) -> Iterator[None]:
    """Give these nodes only the steps that no other node can run, within this context."""
    with ExitStack() as cleanup:
        for entry in launcher.nodes_here:
            for name in names:
                entry.router.drain(name)
                cleanup.callback(entry.router.undrain, name)
        yield


@asynccontextmanager
async def drained(launcher: Launcher, name: NodeName, timeout_s: float | None) -> AsyncIterator[None]:
    """Wait until a node has no steps, and fetch its results. It receives no steps within the context.

    Args:
        timeout_s: How long to wait for the steps. None: until they have ended.
    """
    until_s = math.inf if timeout_s is None else runtime.monotonic() + timeout_s

    def responds() -> bool:
        handle = launcher.handles.get(name)
        return handle is not None and handle.alive and not handle.paused

    def is_busy() -> bool:
        is_waited_for = responds() and runtime.monotonic() < until_s
        return is_waited_for and any(entry.router.steps_on(name) for entry in launcher.nodes_here)

    with avoided(launcher, (name,)), ExitStack() as held:
        while True:
            while is_busy():  # noqa: ASYNC110  # steps end on any thread
                await asyncio.sleep(_CHECK_S)
            for entry in launcher.nodes_here:
                held.enter_context(entry.without_new_steps(name))
            if not is_busy():
                break
            held.close()  # Another thread has just placed a step.
        if responds():
            await asyncio.gather(*(save_results(entry, name) for entry in launcher.nodes_here if entry.name != name))
        yield


async def save_results(entry: Node, name: NodeName) -> None:
    """Copy the results that are on a node to an entry node, as long as the node responds."""
    saving = asyncio.ensure_future(entry.runs.save_results(name))
    heard_s, before_s = entry.peers.heard_s(name), None
    try:
        while heard_s != before_s and not saving.done():
            await asyncio.wait((saving,), timeout=_SILENT_S)
            heard_s, before_s = entry.peers.heard_s(name), heard_s
    finally:
        saving.cancel()


def check_count(nodes: Any, least: int, most: int) -> None:
    """Raise ClusterSpecError if a cluster cannot be scaled to this number of nodes."""
    if not isinstance(nodes, int) or isinstance(nodes, bool) or not least <= nodes <= most:
        raise ClusterSpecError(f"scale() needs a number of nodes from {least} to {most}, not {nodes!r:.40}")


def check_timeout(timeout: Any) -> None:
    """Raise ClusterSpecError if this is no time limit for draining a node."""
    if timeout is not None and (isinstance(timeout, bool) or not isinstance(timeout, int | float) or not timeout >= 0):
        raise ClusterSpecError(f"timeout must be a number of seconds, at least 0, not {timeout!r:.40}")


def own_node() -> NodeName | None:
    """Return the node of the calling step, which cannot wait for the end of that node's steps."""
    return current_step().node if is_in_step() else None


def new_names(taken: Collection[str], number: int) -> list[NodeName]:
    """Return the first names of the form "node-3" that are free."""
    names = (NodeName(f"node-{i}") for i in count(1))
    return list(islice((name for name in names if name not in taken), number))


def surplus(members: Sequence[Member], number: int) -> list[NodeName]:
    """Choose nodes to remove, the last ones first, so that the others can still run every step.

    Raises:
        ClusterSpecError: If fewer nodes can be removed.
    """
    kept = [*members]
    chosen: list[NodeName] = []
    for member in reversed(members):
        others = [other for other in kept if other is not member and covers(other.resources, member.resources)]
        elsewhere = {info.name for other in others for info in other.functions}
        if len(chosen) < number and others and all(info.name in elsewhere for info in member.functions):
            kept.remove(member)
            chosen.append(member.name)
    if len(chosen) < number:
        raise ClusterSpecError(
            f"the cluster needs {len(kept)} nodes, as no other has their resources and functions: "
            f"{', '.join(member.name for member in kept)}. Remove one by its name: cluster.stop_node({kept[-1].name!r})"
        )
    return chosen
