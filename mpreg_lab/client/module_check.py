"""Raises if nodes that another program has started have other modules of the user than this process.

Such nodes import the modules themselves. They serve other programs too, so they do not get the notebook's values.
If a file differs, all places that the work uses are compared. Otherwise, only those that may have been changed are.
"""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from types import FunctionType
from typing import Any, NamedTuple

from mpreg_lab.engine.program import program
from mpreg_lab.errors import UnserialisableArgumentError
from mpreg_lab.protocol.messages import Member, VersionsListed
from mpreg_lab.transport.local_nodes import is_here
from mpreg_lab.types import FunctionName, NodeName
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, Fingerprint, ReadOnce, only_references
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.snapshots import Snapshots
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import would_be_library
from mpreg_lab.values.packing.module_state import Place, content_at, places_in
from mpreg_lab.values.packing.module_versions import digests_of_files
from mpreg_lab.values.unpickling import PYTHON
from mpreg_lab.workflow.model import SENT_FUNCTION, Step
from mpreg_lab.workflow.steps.resources import covers

from .module_changes import comparable, modules_behind

Ask = Callable[[tuple[NodeName, ...], tuple[str, ...], tuple[Place, ...]], Awaitable[VersionsListed]]
"""Asks some nodes for the digests of some modules and places."""
_Node = tuple[NodeName, int]
_MANY_ITEMS = 1000


class _Use(NamedTuple):
    """What some steps use of the user's modules, and the nodes that can run them.

    Attributes:
        files: The digests of these modules here.
        unloaded: The modules that a function imports when it is called, and that this process has not imported yet.
    """

    nodes: list[_Node]
    places: list[Place]
    functions: set[str]
    files: dict[str, str]
    unloaded: set[str]


class ModuleCheck:
    """Compares a place when steps first use it, after it has changed here, and for nodes that join.

    Args:
        nodes: Returns the nodes that another program has started. Can be called on any thread.
    """

    def __init__(self, nodes: Callable[[], Sequence[Member]]) -> None:
        self.nodes = nodes
        self._files: dict[tuple[_Node, str], tuple[str, str | None]] = {}
        """The digest of each file here and on a node, when that was last asked. None: the node lacks it."""
        self._agreed: dict[tuple[_Node, Place], str] = {}
        self._snapshots = Snapshots[Fingerprint]()
        self._large: dict[tuple[int, int], Fingerprint] = {}
        """The code in the large containers that the last steps have used, by their addresses and lengths."""

    def is_current(self, steps: Sequence[Step]) -> bool:
        """Return whether all that some steps use has been compared. Can be called on any thread."""
        use = self._use(steps, {})
        return use is None or not (self._without_files(use) or self._open(use))

    async def compare(self, steps: Sequence[Step], sent: Mapping[FunctionName, Any], ask: Ask) -> None:
        """Compare what some steps use, given the functions that are sent in place of their names.

        Raises:
            UnserialisableArgumentError: If a node that can run one of them differs.
        """
        if (use := self._use(steps, sent)) is None:
            return
        if nodes := self._without_files(use):
            files = (await ask(tuple([name for name, _ in nodes]), tuple(use.files), ())).files
            for node in [node for node in nodes if node[0] in files]:
                self._files |= {(node, name): (here, files[node[0]].get(name)) for name, here in use.files.items()}
        for node in use.nodes:
            if edited := use.unloaded.intersection(self._edited(use, node)):
                raise self._error(min(edited), use, node)
        for node, digests in self._open(use).items():
            found = (await ask((node[0],), (), tuple(digests))).digests.get(node[0], ())
            # A node that is lost, or cannot import the module, returns no result. It is asked again next time.
            for (place, here), there in zip(digests.items(), found, strict=False):
                if there == here:
                    self._agreed[node, place] = here
                elif there is not None:
                    raise self._error(str(place), use, node)

    def _use(self, steps: Sequence[Step], sent: Mapping[FunctionName, Any]) -> _Use | None:
        # The modules of a node are not the notebook's, and a step that waits for its own node could block it.
        if not program.is_here or not (members := self.nodes()):
            return None
        # Any other name means a function of the nodes, which has their modules.
        steps = [step for step in steps if step.function == SENT_FUNCTION or step.function in sent]
        needs = {step.resources for step in steps}
        nodes = [
            (member.name, member.generation)
            for member in members
            if member.python == PYTHON and any(covers(member.resources, each) for each in needs) and not is_here(member)
        ]
        if not nodes:
            return None
        values = {id(value): value for step in steps for value in (*step.args, *step.kwargs.values())}
        used = [value for value in (*values.values(), *sent.values()) if type(value) not in CONSTANTS]
        parts = self._parts_of(used)
        functions = [each for each in parts.references if type(each) is FunctionType]
        imported = {name for each in functions for name in _imported_by(each)}
        unloaded = {name for name in imported if name not in sys.modules and not would_be_library(name)}
        if not (places := places_in(parts)) and not unloaded:
            return None
        names = {each.__name__ for each in functions}
        files = digests_of_files(modules_behind((*[place.module for place in places], *sorted(unloaded))))
        return _Use(nodes, places, names, files, unloaded)

    def _parts_of(self, values: list[Any]) -> Parts:
        """Return the code that some values can reach. Searching a large table again would take longer than a call."""
        earlier, large = self._large, {}

        def read(value: Any) -> Fingerprint:
            if type(value) not in (list, tuple, dict, set) or len(value) < _MANY_ITEMS:
                return only_references(value)
            key = id(value), len(value)
            large[key] = earlier.get(key) or only_references(value)
            return large[key]

        parts = Parts(read).follow(*only_references(values).references)
        self._large = large
        return parts

    def _without_files(self, use: _Use) -> list[_Node]:
        """Return the nodes whose files are unknown. The user may replace one that is missing or differs."""
        files = use.files.items()
        return [
            node for node in use.nodes if any(self._files.get((node, name)) != (here, here) for name, here in files)
        ]

    def _edited(self, use: _Use, node: _Node) -> list[str]:
        there = {name: self._files.get((node, name), ("", None))[1] for name in use.files}
        return [name for name, digest in there.items() if digest not in (None, use.files[name])]

    def _open(self, use: _Use) -> dict[_Node, dict[Place, str]]:
        """Return for each node the places that must be compared, with their digests here."""
        nodes = [node for node in use.nodes if any((node, name) in self._files for name in use.files)]
        if not nodes:
            return {}
        changeable = comparable(use.places, use.functions)
        every = [*dict.fromkeys((*changeable, *use.places))]  # An error should name these first.
        wanted = {node: every if self._edited(use, node) else changeable for node in nodes}
        snapshots = Snapshots(self._snapshots)
        read = ReadOnce(snapshots)
        digests = {place: content_at(place, read).digest for place in max(wanted.values(), key=len)}
        snapshots.end()
        self._snapshots = snapshots
        found = {
            node: {place: digests[place] for place in places if self._agreed.get((node, place)) != digests[place]}
            for node, places in wanted.items()
        }
        return {node: places for node, places in found.items() if places}

    def _error(self, what: str, use: _Use, node: _Node) -> UnserialisableArgumentError:
        remedy = "Pass values that you change as arguments. If you have edited the file, restart the node"
        if edited := self._edited(use, node):
            remedy = f"It has another file for {', '.join(edited)}. Copy yours there, and restart the node"
        return UnserialisableArgumentError(
            f"{what} differs between the notebook and node {node[0]!r}, which imports your modules itself. {remedy}"
        )


def _imported_by(function: FunctionType) -> Iterator[str]:
    """Yield the names that may be modules which a function imports when it is called."""
    for level, name, members in mentions(function.__code__).imports:
        with suppress(ImportError):  # A relative import outside of a package.
            module = importlib.util.resolve_name("." * level + name, function.__globals__.get("__package__"))
            yield from (module, *[f"{module}.{member}" for member in members])
