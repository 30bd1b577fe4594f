"""Sends node processes the variables of modules and the classes that they lack."""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress

from mpreg_lab.cluster.launcher import Handle
from mpreg_lab.errors import ClusterError, UnserialisableArgumentError
from mpreg_lab.node.execution.module_copies import Assignment
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.values.comparing.fingerprint import modifiable_in
from mpreg_lab.values.inspection.libraries import is_always_code, is_library
from mpreg_lab.values.packing.code_pickling import always_as_code
from mpreg_lab.values.packing.module_state import Content, Place, content_at, pack_variables
from mpreg_lab.values.payload import CannotTravelError, Payload, Separate

from .shared_buffers import with_shared_buffers
from .variables import warn_of_generator

_HARMLESS = ("_thread.", "mpreg_lab.")
"""Types that have nothing that a node would miss."""


class Update:
    """Places and classes for nodes. They are pickled once, and only if a node needs them.

    Args:
        places: The contents that the nodes must have.
        before: The contents that they have received so far.
        deleted: Places that the notebook has deleted.
        again: Whether to undo what steps have done to the places. A cache can depend on a value that has changed.
    """

    def __init__(
        self,
        places: Mapping[Place, Content],
        before: Mapping[Place, Content],
        kinds: Iterable[type],
        deleted: Sequence[Place] = (),
        *,
        again: bool = False,
        warns: bool = True,
    ) -> None:
        self._places, self._before, self._deleted, self._again = places, before, deleted, again
        self._digests = {place: content.digest for place, content in places.items()}
        known = {place: (before[place], now) for place, now in places.items() if place in before}
        # Classes, and objects that cannot be compared, count as equal unless this process has replaced them.
        self._replaced = {
            place
            for place, (old, new) in known.items()
            if old.classes != new.classes or (old.addresses and old.addresses != new.addresses)
        }
        self._assignments: dict[tuple[Place, ...], list[Assignment]] = {}
        self._warned: set[Place] | None = set() if warns else None
        self._classes = []
        for part in [Separate(kind, str) for kind in kinds]:  # Separately, as a node may be unable to load one.
            with suppress(CannotTravelError):  # Calls that need it report the error.
                part.pack()
                self._classes.append(part)

    async def to(self, handle: Handle) -> None:
        """Send a node what it lacks."""
        try:
            if self._digests or self._deleted:
                await self._send_places(handle)
        except ClusterError:
            if handle.alive:
                raise
        if self._classes:
            await handle.load(Payload(self._classes))

    async def _send_places(self, handle: Handle) -> None:
        differences = await handle.compare_modules(self._digests, again=self._again, deleted=self._deleted)
        for module in differences.missing:
            always_as_code(module)
        differing = self._replaced.union(differences.places)
        places = tuple([place for place in self._digests if place in differing and not is_always_code(place.module)])
        if places not in self._assignments:
            self._assignments[places] = self._packed(places)
        if assignments := self._assignments[places]:
            await handle.load(Payload(assignments))
            differences = await handle.compare_modules(self._digests)
        unsent = set(places).difference(*[assignment.digests for assignment in assignments])
        # A connection that the notebook has opened on first use cannot be sent, and the node opens its own.
        on_first_use = unsent.intersection(differences.unset) - self._replaced
        for place, content in self._places.items():
            if place in on_first_use or content == self._before.get(place) or is_always_code(place.module):
                continue
            if place in differences.places and content.has_database:
                raise UnserialisableArgumentError(
                    f"{place} has a sqlite3.Connection, which cannot be sent. Each node opens its own when it "
                    "imports the module, and would see other rows. Commit them to a file that the module opens, or "
                    "run the call in the notebook"
                )
            if place in differences.places or (place in unsent and place in self._replaced):
                self._warn(
                    place,
                    "differs between the notebook and the nodes, which import its module themselves, and it cannot be "
                    "sent. Steps use the version of the nodes. If you have edited the file, load it: "
                    f"importlib.reload({place.module})",
                )
            elif (
                place not in self._before and is_library(content.unknown) and not content.unknown.startswith(_HARMLESS)
            ):
                self._warn(
                    place,
                    f"has a {content.unknown}, which cannot be sent. Each node creates its own when it imports the "
                    "module, and does not see what the notebook has done with this one",
                )

    def _packed(self, places: Collection[Place]) -> list[Assignment]:
        """Pickle the values at some places, except those that cannot be sent."""
        found = []
        for group in self._groups(places):
            try:
                parts = [(group, pack_variables(group, places))]
            except CannotTravelError:
                parts = []
                for place in [place for place in group if place in places and len(group) > 1]:
                    with suppress(CannotTravelError):
                        parts.append(([place], pack_variables([place], places)))
            for sent, packed in parts:
                digests = {place: self._digests.get(place) or content_at(place).digest for place in sent}
                found.append(Assignment(digests, with_shared_buffers(packed)))
                for place in sent:
                    warn_of_generator("a step", str(place), place.value())
        return found

    def _groups(self, places: Collection[Place]) -> list[list[Place]]:
        """Group places with all others that have an object in common with them. It must stay one object."""
        groups: list[tuple[list[Place], dict[int, object]]] = []
        for place in dict.fromkeys((*places, *self._places, *self._before)) if places else ():
            if place in self._deleted or place.module not in sys.modules or is_always_code(place.module):
                continue
            with suppress(AttributeError, KeyError):
                members, objects = [place], modifiable_in(place.value())
                for other in [other for other in groups if not objects.keys().isdisjoint(other[1])]:
                    groups.remove(other)
                    members, objects = other[0] + members, objects | other[1]
                groups.append((members, objects))
        return [members for members, _ in groups if not set(members).isdisjoint(places)]

    def _warn(self, place: Place, text: str) -> None:
        if self._warned is not None and place not in self._warned:
            self._warned.add(place)
            user_line().warn(f"{place} {text}")
