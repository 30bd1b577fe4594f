"""How the states of steps look in a graph, and the legend that explains them.

States differ in their symbols and in the shapes of their tiles, so that colour is never the only difference.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Literal

import msgspec

from mpreg_lab.view.formats.style import MARK_PATH, PALETTE, Colours, text_width
from mpreg_lab.view.summaries.outlook import FRESHNESS_MARK_PATH, FRESHNESS_PALETTE, Freshness
from mpreg_lab.workflow.record import RunRecord, StepStatus

State = StepStatus | Freshness
Shape = Literal["solid", "hollow", "small"]


class Look(msgspec.Struct, frozen=True):
    """How a state is drawn and explained.

    Attributes:
        mark: See `style.MARK_PATH`.
        shape: The shape of a tile: hollow if the step has a result without running, small if it has not started.
    """

    colours: Colours
    mark: str
    shape: Shape
    text: str


_TEXTS: dict[State, str] = {
    StepStatus.DONE: "done: computed in this run",
    StepStatus.REUSED: "reused from the earlier run",
    StepStatus.CACHED: "cached: did not run",
    Freshness.OUTDATED: "outdated: will run",
    Freshness.DEPENDENT: "depends on an outdated step",
    Freshness.CURRENT: "current: will not run",
}
HOLLOW: tuple[State, ...] = (StepStatus.REUSED, StepStatus.CACHED, Freshness.CURRENT)
_SMALL = (StepStatus.WAITING, StepStatus.QUEUED, StepStatus.SKIPPED, StepStatus.CANCELLED, Freshness.DEPENDENT)


def _look(state: State, colours: Colours, mark: str) -> Look:
    shape: Shape = "hollow" if state in HOLLOW else "small" if state in _SMALL else "solid"
    return Look(colours, mark, shape, _TEXTS.get(state, str(state)))


LOOKS: dict[State, Look] = {
    **{status: _look(status, PALETTE[status], MARK_PATH[status]) for status in StepStatus},
    **{state: _look(state, FRESHNESS_PALETTE[state], FRESHNESS_MARK_PATH[state]) for state in Freshness},
}


EARLIER_OUTDATED = "outdated result of an earlier run"


def outdated_results(record: RunRecord) -> list[int]:
    """Return the rows of results of earlier runs whose code or files have changed since."""
    table = record.table
    return [row for row, note in table.cache.items() if note.is_outdated and table.status[row] is StepStatus.REUSED]


def shown_states(record: RunRecord) -> list[State]:
    """Return the state in which each step of a run is drawn."""
    states: list[State] = list(record.table.status)
    for row in outdated_results(record):
        states[row] = Freshness.OUTDATED
    return states


def explained(states: Collection[State]) -> dict[State, str]:
    """Return the texts for the legend of a picture. Empty unless it shows which steps need not run."""
    if not any(state in HOLLOW or isinstance(state, Freshness) for state in states):
        return {}
    texts = {state: look.text for state, look in LOOKS.items() if state in states}
    if Freshness.OUTDATED in texts and any(isinstance(state, StepStatus) for state in states):
        texts[Freshness.OUTDATED] = EARLIER_OUTDATED
    return texts


def tally(counts: Mapping[State, int], limit_px: float, size_px: float) -> str:
    """Return `1 done, 39 cached`, without the most frequent states if it is too wide. Empty for a single state."""
    present = [state for state in LOOKS if counts.get(state)]
    if len(present) < 2:
        return ""

    def text(states: Iterable[State]) -> str:
        return ", ".join(f"{counts[state]:,} {state}" for state in states)

    while len(present) > 1 and text_width(text(present), size_px) > limit_px:
        present.remove(max(present, key=lambda state: (state is not StepStatus.FAILED, counts[state])))
    return text(present)
