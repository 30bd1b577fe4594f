"""Reads the assigned attributes of libraries before a loop leaves the notebook, which it must not if one is missing."""

from __future__ import annotations

import linecache
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from mpreg_lab import earlier_cells
from mpreg_lab.engine.settings.key_settings import is_needed
from mpreg_lab.engine.settings.library_places import ONCE, assigned_places, places_in
from mpreg_lab.engine.settings.library_values import OfLoop, of_loop, read_values
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.scope import Scope


class LibrarySettings:
    """The values for one execution of a loop.

    Args:
        file: That of the loop. A function can make a setting above its loop, through its local variables.
        libraries: The packages that the work names.
        is_remote: Whether the nodes can be on other machines. These get only what the work is seen to need.
    """

    def __init__(
        self, scope: Scope, file: str, libraries: frozenset[str], *, on_threads: bool, is_remote: bool
    ) -> None:
        places = places_in(earlier_cells.texts_of(scope.notebook), scope.notebook)
        if scope.local_names or scope.globals is not scope.notebook:
            places |= places_in(["".join(linecache.getlines(file))], scope.variables)
        for place, setters in assigned_places().items():
            places[place] = places.get(place, setters) | (setters & {ONCE})
        values = read_values(places, sys.maxsize)
        if on_threads:  # Threads see the values themselves, but the keys need their digests.
            self._assigned = tuple(each._replace(pickled="") for each in values if is_needed(each, libraries))
        else:
            self._assigned = tuple(
                each for each in values if each.pickled and (not is_remote or is_needed(each, libraries))
            )
        self._unsent = [] if on_threads else [each for each in values if each not in self._assigned]

    def missing_for(self, libraries: frozenset[str]) -> Reason | None:
        """Return why the work cannot use these packages on the nodes."""
        for each in self._unsent:
            if each.concerns(libraries):
                return Reason(0, f"may need {each.name}, which is not sent to the nodes", Cause.SETTING)
        return None

    @contextmanager
    def sending(self, *, is_cached: bool) -> Iterator[None]:
        """Give them to each `CallerContext` that is made in this context."""
        token = of_loop.set(OfLoop(self._assigned, is_cached))
        try:
            yield
        finally:
            of_loop.reset(token)
