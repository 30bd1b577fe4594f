"""Tries the rest of a slow loop on its first item, so that a mistake in it does not wait for all stages.

The real rest repeats that item, so a trial must leave nothing behind. The arguments of a step need not be copies: a
memory map names its file, and a node may share values. So a trial makes its own copies, and only of plain data. With
any other variable it does not take place, and a mistake shows later.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from types import FunctionType
from typing import Any

from msgspec.structs import replace

from mpreg_lab.system.machine import usable_processors
from mpreg_lab.values.comparing.data_copies import copies_of_data
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.steps.blocks import GENERATORS, UNLESS_SEEDED, WHOLE, runs_block

from .running import MOST_WAITING_BYTES, run_rest


def on_trial(rest: Step, unused: Collection[str]) -> Step:
    """Return the step that tries a rest.

    Args:
        unused: The variables that only its stages read.
    """
    function = rest.args[0]
    body, outputs = function.args
    definitions = {name: value for name, value in body.__globals__.copy().items() if name not in unused}
    trial = partial(try_rest, FunctionType(body.__code__, definitions), outputs)
    vars(trial).update(vars(function))
    inputs = {name: value for name, value in rest.kwargs.items() if name not in unused and name != WHOLE}
    return replace(rest, args=(trial,), kwargs=inputs)


def sets_generators(rest: Step) -> bool:
    """Whether a rest draws from seeded global generators, of which a trial has no copies."""
    return GENERATORS in rest.args[0].args[1] or not rest.kwargs.keys().isdisjoint((GENERATORS, UNLESS_SEEDED))


@runs_block
def try_rest(body: FunctionType, outputs: str | tuple[str, ...], /, **inputs: Any) -> None:
    """Run a rest with copies of its variables. Do nothing if one of them may lead to something that is no copy."""
    definitions = {name: value for name, value in body.__globals__.copy().items() if not name.startswith("__")}
    try:
        copies = copies_of_data(definitions | inputs, MOST_WAITING_BYTES // usable_processors())
    except Exception:  # noqa: BLE001  # It runs code of the values' classes.
        return
    run_rest(body, outputs, **copies)
