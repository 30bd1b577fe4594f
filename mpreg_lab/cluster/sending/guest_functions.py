"""The functions of a program that uses a cluster which it has not started.

They are sent with each call and never registered, so they replace no function of another program.
"""

from __future__ import annotations

import inspect
import sys
import weakref
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.client.placement import ANYWHERE, Place, Placements
from mpreg_lab.errors import FunctionError
from mpreg_lab.node.functions import BUILTINS, Function
from mpreg_lab.protocol.messages import FunctionInfo, Member
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.types import FunctionName
from mpreg_lab.values.comparing.code_digest import code_digest, code_in, module_in
from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.values.payload import Payload
from mpreg_lab.values.unpickling import PYTHON
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.plan import PlacedFunction

from .sent_functions import Registration
from .variables import FUNCTIONS, namesake, place_of
from .versions import functions_of_program, uses_cluster

_BUILTINS: dict[str, Function] = {builtin.__name__: builtin for builtin in BUILTINS}


class GuestFunctions:
    """Decides whether a name means a function of this program, or one of the cluster. Implements LocalFunctions.

    Attributes:
        placed: The functions that the program has registered. Only its own steps know them.
    """

    by_code = True
    is_remote = True

    def __init__(self) -> None:
        self.clients: weakref.WeakSet[AsyncClient] = WeakSet[AsyncClient]()
        self.placed: dict[FunctionName, Registration] = {}
        self.resources: dict[str, Sequence[str]] = {}
        """The resources of each node, when the nodes were last listed."""
        self.placements = Placements(
            self.latest, lambda: self.resources, lambda name: name in self.placed, has_processes=True
        )
        self._of_cluster: set[FunctionName] = set()
        """The names that both have, and for which the last step has called the function of the cluster."""

    async def place(self, name: FunctionName, placed: Registration) -> None:
        """Give a function a name and a placement for the steps of this program."""
        self.placed = self.placed | {name: placed}
        self.placements.note(name, Place(placed.resources))
        self._of_cluster.discard(name)

    async def remove(self, name: FunctionName) -> None:
        """Undo `place`."""
        self.placed = {other: placed for other, placed in self.placed.items() if other != name}
        self.placements.note(name, ANYWHERE)

    def offered(self, function: Function, *, waits: bool) -> FunctionName | Function:
        return next((name for name in self.placed if self._own(name) is function), function)

    def capture(self, arguments: Iterable[Payload]) -> None:
        """Do nothing: the client pickles all arguments when they are submitted."""

    def kept_argument(self, value: object) -> object:
        return value

    def name_of_kept(self, function: Function) -> None:
        return None

    def packed_once(self, function: Function) -> Function:
        """Return the function, because the nodes may share no memory with this process."""
        return function

    def with_packed_models(self, workflow: Workflow) -> Sequence[Step]:
        return workflow.steps

    def is_current(self, steps: Sequence[Step], *, uses_earlier: bool = False) -> bool:
        return all(self._own(name) is None for name in {step.function for step in steps})

    def latest(self, name: FunctionName) -> Function | None:
        own = None if name in self._of_cluster else self._own(name)
        return _BUILTINS.get(name) if own is None else own

    async def refresh(
        self, workflow: Workflow, client: AsyncClient, *, uses_earlier: bool
    ) -> dict[FunctionName, Function]:
        """Return the functions of this program that a workflow calls.

        Raises:
            FunctionError: If one must be sent, but the client has no token.
        """
        names = sorted({step.function for step in workflow.steps})
        own = {name: function for name in names if (function := self._own(name)) is not None}
        if not own:
            return {}
        can_send = (await client._session.connect()).connection.trusted
        doubtful = [name for name in own if not can_send or self._may_mean_theirs(name, own[name])]
        offers = offers_of(await client.members()) if doubtful else {}
        sent: dict[FunctionName, Function] = {}
        for name, function in own.items():
            if name in doubtful and name in offers and not (can_send and _is_unrelated(name, function, offers[name])):
                self._of_cluster.add(name)
                if text := difference(name, function, offers[name]):
                    user_line().warn(text)
            elif name in doubtful and name in self._of_cluster and not _is_variable(name):
                continue  # Its nodes are gone, which the error says. Python's function is no substitute.
            elif can_send:
                self._of_cluster.discard(name)
                placed = self.placed.get(name)
                sent[name] = function if placed is None else PlacedFunction(function, placed.resources)
            else:
                raise FunctionError(
                    f"the cluster has no function {name!r}, and accepts that of the notebook only with its token. "
                    "Connect again with --ask-token or --token-file"
                )
        return sent

    def _own(self, name: FunctionName) -> Function | None:
        """Return what a name means in this program. A later `def` replaces a registered function."""
        placed = self.placed.get(name)
        if placed is None:
            return functions_of_program((name,)).get(name)
        function = placed.function
        latest = namesake(function) if type(function) in FUNCTIONS else None
        return latest if type(latest) in FUNCTIONS and place_of(latest) == place_of(function) else function

    def _may_mean_theirs(self, name: FunctionName, function: Function) -> bool:
        """Whether the name can stand for a function of the cluster, because the notebook has not written this one."""
        return name not in self.placed and not _is_written_here(function)


def offers_of(members: Iterable[Member]) -> Mapping[FunctionName, Sequence[FunctionInfo]]:
    """Return the descriptions of each function, one for each node that has it."""
    offers: dict[FunctionName, list[FunctionInfo]] = {}
    for member in members:
        for info in member.functions:
            # Another Python compiles the same source into other code, so only the module can be compared.
            known = info if member.python in ("", PYTHON) else replace(info, digest=module_in(info.digest))
            offers.setdefault(info.name, []).append(known)
    return offers


def difference(name: FunctionName, own: Function, theirs: Sequence[FunctionInfo]) -> str:
    """Return a warning for steps that call the function of the cluster. Empty: it is the one that the user means."""
    digest = code_digest(own)
    digests = {info.digest for info in theirs}
    if (digest and digests == {digest}) or _calls_cluster(own):
        return ""
    differs = "differs" if digest and any(map(code_in, digests - {digest})) else "may differ"
    other = "the notebook's" if _is_variable(name) else "Python's"
    return f"Steps call the cluster's function {name!r}, which {differs} from {other}"


def is_meant(name: FunctionName, own: Function, theirs: Sequence[FunctionInfo]) -> bool:
    """Return whether a name means the function of the notebook, although nodes have these of the same name."""
    return _is_written_here(own) or _is_unrelated(name, own, theirs)


def _is_written_here(function: Function) -> bool:
    return module_of(function) == "__main__" and not _calls_cluster(function)


def _is_unrelated(name: FunctionName, own: Function, theirs: Sequence[FunctionInfo]) -> bool:
    """Whether the notebook has imported a function, and that of the cluster is from another module."""
    is_imported = _is_variable(name) and not _calls_cluster(own)
    return is_imported and any(not info.digest or module_in(info.digest) != module_of(own) for info in theirs)


def _is_variable(name: FunctionName) -> bool:
    """Whether the program has assigned a name, unlike that of a built-in function."""
    return name.partition(".")[0] in vars(sys.modules["__main__"])


def _calls_cluster(function: Function) -> bool:
    return type(function) in FUNCTIONS and uses_cluster(inspect.unwrap(function))
