"""What a scheduler needs from the part that chooses nodes and counts their slots."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Protocol

from mpreg_lab.types import NodeName
from mpreg_lab.workflow.model import Step

Home = Callable[[Step, Mapping[NodeName, int]], NodeName | None]
"""Returns the node that a lone step prefers, if any. See `Placer.choose` for the arguments."""
Holder = Callable[[Step, Mapping[NodeName, int], Mapping[NodeName, int]], NodeName | None]
"""Like `Home`, for the node with the large inputs of a step, if it has a slot apart from so many instant steps."""


class Placer(Protocol):
    """Chooses nodes for steps. It is notified when steps begin and end, so that it can balance the load."""

    def choose(self, step: Step, near: Mapping[NodeName, int], avoid: Collection[NodeName]) -> NodeName | None:
        """Return the node that runs the step, or None if all suitable nodes are busy.

        Args:
            step: The step.
            near: Nodes that hold results that the step needs, and how many bytes other nodes would have to fetch.
            avoid: Nodes on which the step has failed. They are used only if there is no other.

        Raises:
            RoutingError: If no node can run the step.
        """

    def pin(
        self, step: Step, near: Mapping[NodeName, int], avoid: Collection[NodeName], is_full: Callable[[NodeName], bool]
    ) -> NodeName | None:
        """Like `choose`, for a step with a limit per node. `choose` is then asked for the step on this node only."""

    def can_run(self, step: Step, node: NodeName) -> bool:
        """Return whether the node has the function and all resources."""

    def can_run_elsewhere(self, step: Step, nodes: Collection[NodeName]) -> bool:
        """Return whether any node except these has the function and all resources, even if it is busy."""

    def began(self, node: NodeName, step: Step) -> None:
        """Note that the step occupies a slot of the node."""

    def ended(self, node: NodeName, step: Step, ran_s: float | None) -> None:
        """Note that the step has released its slot.

        Args:
            node: The node.
            step: The step.
            ran_s: How long the step ran, in seconds, plus the time to transfer its result. None: unknown.
        """

    def overtaxed(self, node: NodeName) -> None:
        """Note that the node has handed steps back. It receives no further steps until one has ended there."""


class BatchPlacer(Protocol):
    """What a Placer needs in addition if its nodes accept batches."""

    def batch_size(self, step: Step, node: NodeName | None, waiting: int, *, in_chain: bool, given: int) -> int:
        """Return how many of the waiting steps like this one a node should receive. None: any suitable node.

        Args:
            in_chain: Whether they would otherwise be sent together with their dependents.
            given: The size that the user has chosen. 0: none.
        """

    def capable(self, step: Step) -> Sequence[NodeName]:
        """Return the nodes that can run a step, in the order in which they joined."""

    def began_many(self, node: NodeName, step: Step, keys: Sequence[int]) -> None:
        """Same as `Placer.began`, for steps like this one."""

    def ended_many(self, node: NodeName, step: Step, keys: Sequence[int], total_s: float | None) -> None:
        """Same as `Placer.ended`, for steps like this one."""

    def slowed(self, step: Step) -> None:
        """Note that a batch of steps like this one has not ended as expected. Their durations are measured anew."""
