"""The values of the arguments of a step, for its panel. They are sent on request, and never saved."""

from __future__ import annotations

from collections.abc import Callable

from mpreg_lab.errors import MpregError
from mpreg_lab.types import StepName
from mpreg_lab.workflow.model import Ref, Step, follow
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.steps import masking

from .values import MOST_ARGUMENTS, Preview, may_have_text, named_arguments, result_preview

_LIMIT = 600


def argument_previews(
    step: Step, record: RunRecord, result_of: Callable[[StepName], object]
) -> dict[str, Preview | None]:
    """Return previews by the positions of the arguments in the panel.

    They are those of tables, arrays and the results of other steps. A text from a variable stays hidden.

    Args:
        result_of: Returns the result of a step. It raises LookupError if that is too large to fetch unasked. The
            preview is then None.
    """
    found: dict[str, Preview | None] = {}
    for position, (name, given) in enumerate(named_arguments(step)[:MOST_ARGUMENTS]):
        if not isinstance(given, Ref):
            if hasattr(type(given), "shape") and given.shape:
                found[str(position)] = result_preview(given, _LIMIT, name)
        elif given.run is None:
            try:
                value = follow(result_of(given.step), given)
            except MpregError:  # The step has not ended, or its result was released. Its own panel says so.
                continue
            except LookupError:
                found[str(position)] = None
            else:
                if not (masking.is_on and may_have_text(value) and _is_from_variables(record, given)):
                    found[str(position)] = result_preview(value, _LIMIT, name)
    return found


def _is_from_variables(record: RunRecord, ref: Ref) -> bool:
    """Whether a step only evaluates an argument, as for `login(pw.strip())`."""
    found = None if record.cell is None else record.cell.of(ref.step)
    return found is not None and found.is_helper and (found.is_code or found.is_part)
