"""What a workflow that was made from a text carries, so that its runs notice where they differ from plain Python."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, cast

import msgspec

from .steps.findings import EVERYTHING, FILES, PROCESS, PROGRAMS, SHARED_MAPS
from .steps.names import line_of
from .steps.notices import Notice

WARNS = "warns"
"""Among what a node watches: it also warns of changed variables itself, as for a step that is not watched."""
NO_LINKS = "no links"
"""Among what a node watches: nothing needs the links of the step, whose search visits all parts of its arguments."""
OF_LOOP = FILES, PROGRAMS, SHARED_MAPS
"""What a node watches with `OfLoop.notes_files`."""


def for_cache(watched: tuple[str, ...]) -> tuple[str, ...]:
    """Return what a node watches if a step is cached. A later cell can use its result, and its lines may see more."""
    if PROCESS not in watched:
        return watched  # Nothing, or the files of a stage that compares its inputs itself.
    return tuple(dict.fromkeys((*EVERYTHING, *watched)))


@dataclass
class Review:
    """How a client judges a run.

    Attributes:
        find: Returns the notices for the findings of a `Run` that has ended.
        judge: Takes the invalid results out of a `Run`, as far as it has come.
        doubts: The warnings about the text, which were shown before the run.
        is_displayed: Whether a cell or a job shows the notices. Otherwise, a wait for the run issues warnings.
        is_open: Whether a cell is waiting for the run, and can still add notices. The store waits for these.
    """

    find: Callable[[Any], list[Notice]]
    judge: Callable[[Any], None]
    doubts: Sequence[str] = ()
    is_displayed: bool = False
    is_open: bool = False


class Watch(msgspec.Struct, dict=True):
    """What nodes observe during the steps of a workflow. It does not count when workflows are compared.

    Attributes:
        lines: `CellLine.watched` for each step and fan-out. Empty if the workflow has a cell, whose lines say that.
        brief: The steps and fan-outs with `CellLine.is_brief`, if the workflow has no cell.
        removing, filling, kept_files, ignores_removals: Ignored. Messages and pickles of 1.3.0 have them.
        review: It is no field, so messages leave it out.
    """

    lines: dict[str, tuple[str, ...]] = {}
    brief: frozenset[str] = frozenset()
    removing: frozenset[str] = frozenset()
    filling: frozenset[str] = frozenset()
    kept_files: dict[str, tuple[str, ...]] = {}
    ignores_removals: bool = False
    review = cast("Review | None", None)

    def of(self, step: str) -> tuple[str, ...]:
        """Return what is watched during a step."""
        return self.lines.get(step) or self.lines.get(line_of(step), ())

    def __eq__(self, other: object) -> bool:
        return other is None or isinstance(other, Watch)

    def __hash__(self) -> int:
        return hash(None)


def with_review(review: Review, lines: dict[str, tuple[str, ...]] | None = None) -> Watch:
    """Return the watch of a workflow whose runs get a review."""
    watch = Watch(lines or {})
    watch.review = review
    return watch
