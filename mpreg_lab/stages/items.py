"""Lists the items of a loop ahead of it, unless their steps could cost more than they save.

This runs in the notebook, or in a step if it needs results. Stored workflows name `list_items`, `Costs` and `NoItems`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from types import FunctionType
from typing import Any

from mpreg_lab.engine.items.source import has_iterator, holds_its_items, live_addresses
from mpreg_lab.errors import WorkflowError
from mpreg_lab.libraries import catalog
from mpreg_lab.values.comparing.fingerprint import Fingerprint, fingerprint
from mpreg_lab.values.comparing.sharing import kinds_without_parts
from mpreg_lab.values.copies.closures import leading_to
from mpreg_lab.values.packing.blame import why_not
from mpreg_lab.workflow.steps.blocks import VALUE, is_local, run_block, runs_block
from mpreg_lab.workflow.steps.containers import TemporaryList
from mpreg_lab.workflow.steps.keywords import COSTS
from mpreg_lab.workflow.steps.limits import MAX_STEPS

ADD, CHECKED = "<add>", "<checked>"
"""Variables of the code that lists items."""
_CHANGED_LATER = "the code that makes its items changes them later"

STEP_S = 0.002
"""The processor time of a step whose call does nothing, in the notebook and on a node process together.

Measured with 450 steps on two processors: 1.5 ms in batches, and 3 ms in chains of three stages.
"""
BUDGET_S = 1.0
"""What the steps of a loop may cost in all. Its calls may be brief, and then this time is lost."""
BRIEF_BUDGET_S = 0.15
"""The same if its functions have no loop, and only make calls that are known to be brief."""
SLOW_BUDGET_S = 10.0
"""The same if it makes a call that usually takes long, such as a fit."""
_COPIED_BYTES_PER_S = 1e9
_EFFORT_PER_S = 5e9
"""A fingerprint reads arrays at about 20 GB/s. Loading and comparing objects takes about four times their `effort`."""
_MOST_ITEM_BYTES = 500_000_000
"""All items exist at once, whereas a plain loop over groups or folds has one at a time."""


@dataclass(frozen=True)
class Costs:
    """What the stages of a loop cost.

    Attributes:
        item_s: The time for each item, without `readers` and its own values.
        readers: How many stages read each result of another step.
        budget_s: None: the stages have options, so they are steps at any cost.
    """

    item_s: float
    readers: Mapping[str, int]
    budget_s: float | None


class NoItems(list[Any]):
    """The items of a loop that stays whole. `reason` says why."""

    reason = ""


class _Refused(BaseException):
    """Ends the listing. The text is the reason for users."""


def budget_for(*, is_slow: bool, may_be_slow: bool) -> float:
    """Return what the steps of some calls may cost in all. See `Facts` for the arguments."""
    return SLOW_BUDGET_S if is_slow else BUDGET_S if may_be_slow else BRIEF_BUDGET_S


def cost_of(value: object) -> float:
    """Return the seconds that it takes to give a value to a stage: to copy it, and to see that it is unchanged."""
    return _cost_of_reading(fingerprint(value))


def _cost_of_reading(found: Fingerprint) -> float:
    return found.size_bytes / _COPIED_BYTES_PER_S + found.effort / _EFFORT_PER_S


@runs_block
def list_items(body: FunctionType, _outputs: str, /, **inputs: Any) -> list[Any]:
    """Return the value of the loop variable for each item, or a tuple of several. `NoItems`: the loop stays whole.

    Raises:
        WorkflowError: If it would stay whole although its lines have options.
    """
    costs: Costs = inputs.pop(COSTS)
    items: list[Any] = []
    item_s = costs.item_s + sum(count * cost_of(inputs[name]) for name, count in costs.readers.items())
    spent_s = 0.0
    size_bytes = 0
    iterators: list[Iterator[Any]] = []
    digests: list[tuple[Any, bytes]] = []

    def checked(value: Any, is_new: bool, is_iterated: bool) -> Any:
        value = _checked(value, is_new, is_iterated)
        if is_iterated and not holds_its_items(value):
            value = iter(value)
            iterators.append(value)
        return value

    def add(*values: Any) -> None:
        nonlocal spent_s, size_bytes
        spent_s += item_s
        if not kinds_without_parts().issuperset(map(type, values)):
            if any(isinstance(value, Iterator) for value in values) or has_iterator(values):
                raise _Refused("its items cannot be sent")
            if is_local(values) or why_not(values) is not None:
                raise _Refused("its items cannot be sent")
            found = fingerprint(values)
            if iterators:
                digests.append((values, found.digest))
            if iterators and found.references and leading_to(live_addresses(iterators).__contains__, found.references):
                raise _Refused(_CHANGED_LATER)
            spent_s += _cost_of_reading(found)
            size_bytes += found.size_bytes
        is_costly = costs.budget_s is not None and (spent_s > costs.budget_s or size_bytes > _MOST_ITEM_BYTES)
        if is_costly or len(items) >= MAX_STEPS:
            is_large = spent_s > 10 * STEP_S * (len(items) + 1)
            if is_large:
                raise _Refused("its items would each copy large values")
            limit = "for this loop without options" if is_costly else "of a workflow"
            raise _Refused(f"it has more than {len(items):,} items, which is the limit {limit}")
        items.append(values[0] if len(values) == 1 else values)

    refused = NoItems()
    try:
        run_block(body, VALUE, **inputs, **{ADD: add, CHECKED: checked})
        if any(fingerprint(values).digest != digest for values, digest in digests):
            raise _Refused(_CHANGED_LATER)
    except _Refused as refusal:
        refused.reason = str(refusal)
    except Exception:  # The loop raises it again, after the iterations that come before.
        if costs.budget_s is None:
            raise
        refused.reason = "its items cannot be listed"
    else:
        return items
    if costs.budget_s is None:
        raise WorkflowError(options_need_stages(refused.reason))
    return refused


def options_need_stages(reason: str) -> str:
    """Return the message for options in a loop that stays whole."""
    return f"options apply to each item of a stage, but this loop is one step, because {reason}"


def _checked(value: Any, is_new: bool, is_iterated: bool) -> Any:
    """Return a value, if the loop can read it a second time and then finds the same."""
    kind = type(value)
    if is_iterated and issubclass(kind, set | frozenset):
        raise _Refused("the order of a set can differ on a node. Loop over sorted(...)")
    if not is_new and issubclass(kind, Iterator):
        raise _Refused("it reads an iterator. Put the items into a list first")
    is_container = hasattr(kind, "__iter__") or hasattr(kind, "__getitem__")
    is_known = catalog.has_plain_containers(kind.__module__.partition(".")[0]) or issubclass(
        kind, tuple | TemporaryList
    )
    if not is_new and is_container and not is_known:
        raise _Refused(f"a {kind.__name__} makes its items. Put them into a list first")
    return value
