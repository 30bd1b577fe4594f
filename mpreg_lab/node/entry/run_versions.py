"""Notice that the steps of a run call different functions of one name, because nodes have their own."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from mpreg_lab.node.router import Router
from mpreg_lab.types import FunctionName, NodeName
from mpreg_lab.values.comparing.code_digest import code_in
from mpreg_lab.workflow.scheduling.events import Abort, Execute


class RunVersions:
    """The first version of each function that a run has called."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self._first: dict[FunctionName, tuple[NodeName, str, bool]] = {}
        """Its node, the digest of its code, and whether the node is standalone."""

    def warnings(self, todo: Iterable[Execute | Abort]) -> Iterator[tuple[FunctionName, str]]:
        """Yield each function of these steps that has had another version in this run, with a warning."""
        sent = {
            (call.step.function, each.node) for each in todo if type(each) is Execute for call in (each, *each.then)
        }
        for function, node in sorted(sent):
            if (found := self._router.offer(node, function)) is None:
                continue
            member, info = found
            code = code_in(info.digest)
            first, first_code, was_standalone = self._first.setdefault(function, (node, code, member.is_standalone))
            # The program of the cluster keeps its own nodes equal, and may redefine a function between two futures.
            if code != first_code and (was_standalone or member.is_standalone):
                text = (
                    f"steps of this run call two versions of {function!r}: that of node {first!r}, and that of node "
                    f"{node!r}. Their code, their variables or their Python differ. Start the nodes with the same "
                    "functions, or choose among them with resources"
                )
                yield function, text
