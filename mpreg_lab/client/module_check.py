"""Raises if nodes that another program has started have other modules of the user than this process.

Such nodes import the modules themselves. They serve other programs too, so they do not get the notebook's values.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

from mpreg_lab.errors import UnserialisableArgumentError
from mpreg_lab.protocol.messages import Member
from mpreg_lab.types import FunctionName, NodeName
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, Fingerprint, ReadOnce, only_references
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.snapshots import Snapshots
from mpreg_lab.values.inspection.libraries import own_modules
from mpreg_lab.values.packing.module_forms import EMPTY, forms_at
from mpreg_lab.values.packing.module_state import Place, places_in
from mpreg_lab.values.unpickling import PYTHON
from mpreg_lab.workflow.model import SENT_FUNCTION, Step
from mpreg_lab.workflow.steps.resources import covers

from .lazy_variables import is_filled_by

Ask = Callable[[tuple[Place, ...], tuple[NodeName, ...]], Awaitable[Mapping[NodeName, Sequence[Sequence[str] | None]]]]
"""Returns the forms of some places on some nodes. None: a node cannot import the module."""
_Node = tuple[NodeName, int]


class ModuleCheck:
    """Compares a place when steps first use it, after it has changed here, and for nodes that join.

    Args:
        nodes: Returns the nodes that another program has started. Can be called on any thread.
    """

    def __init__(self, nodes: Callable[[], Sequence[Member]]) -> None:
        self.nodes = nodes
        self._agreed: dict[tuple[_Node, Place], list[str]] = {}
        """The forms that each place had here when a node was last found to agree."""
        self._snapshots = Snapshots[Fingerprint]()

    def is_current(self, steps: Sequence[Step]) -> bool:
        """Return whether all that some steps use has been compared. Can be called on any thread."""
        return not self._open(steps, {})[0]

    async def compare(self, steps: Sequence[Step], sent: Mapping[FunctionName, Any], ask: Ask) -> None:
        """Compare what some steps use, given the functions that are sent in place of their names.

        Raises:
            UnserialisableArgumentError: If a node that can run one of them differs.
        """
        forms, nodes, parts = self._open(steps, sent)
        if not forms:
            return
        answers = await ask(tuple(forms), tuple([name for name, _ in nodes]))
        for node in nodes:
            # A node that is lost, or lacks the module, returns no result. It is asked again next time.
            for (place, here), there in zip(forms.items(), answers.get(node[0], ()), strict=False):
                if there is None:
                    continue
                if {*here}.isdisjoint(there) and not (EMPTY in there and is_filled_by(parts, place)):
                    raise UnserialisableArgumentError(
                        f"{place} differs between the notebook and node {node[0]!r}, which imports your module "
                        "itself. Pass values that you change as arguments. After an edit, update the file there, "
                        "restart the node, and reload the module here. If each machine should have its own value, "
                        "compute it inside a function"
                    )
                self._agreed[node, place] = here

    def _open(
        self, steps: Sequence[Step], sent: Mapping[FunctionName, Any]
    ) -> tuple[dict[Place, list[str]], list[_Node], Parts]:
        """Return the forms of the places that must be compared, the nodes to ask, and the parts of the steps."""
        parts = Parts(only_references)
        if not (members := self.nodes()) or not own_modules():
            return {}, [], parts
        # Any other name means a function of the nodes, which has their modules.
        steps = [step for step in steps if step.function == SENT_FUNCTION or step.function in sent]
        needs = {step.resources for step in steps}
        nodes = [
            (member.name, member.generation)
            for member in members
            if member.python == PYTHON and any(covers(member.resources, each) for each in needs)
        ]
        if not nodes:
            return {}, [], parts
        values = {id(value): value for step in steps for value in (*step.args, *step.kwargs.values())}
        used = [value for value in (*values.values(), *sent.values()) if type(value) not in CONSTANTS]
        snapshots = Snapshots(self._snapshots)
        read = ReadOnce(snapshots)
        forms = {place: forms_at(place, read) for place in places_in(parts.follow(*only_references(used).references))}
        snapshots.end()
        self._snapshots = snapshots
        changed = {
            place: here for place, here in forms.items() if any(self._agreed.get((n, place)) != here for n in nodes)
        }
        return changed, nodes, parts
