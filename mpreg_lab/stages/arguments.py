"""Runs the rest that assembles an argument, as `clean([...])` in `train(clean([load(f) for f in files]))`.

The call around it is another step, so that the cache knows it by the value of its argument. But that step receives a
copy, perhaps in another process. If it could tell, the whole line runs as one rest instead: see `failures`.
Stored workflows and cached results name `run_argument`.
"""

from __future__ import annotations

from types import FunctionType
from typing import Any

from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.step_context import is_in_step
from mpreg_lab.workflow.steps.blocks import DRAW, runs_block
from mpreg_lab.workflow.steps.keywords import INTERNAL_KEYWORDS

from .copies import shares_objects, why_no_copy
from .running import NeedsOriginalError, can_change, refusing_draws, run_rest


@runs_block
def run_argument(body: FunctionType, output: str, /, **inputs: Any) -> Any:
    """Run a rest, and return its value if a copy can take its place."""
    generators = inputs.pop(DRAW, ())
    if not is_in_step():
        return run_rest(body, output, **inputs)
    variables = {name: value for name, value in (body.__globals__ | inputs).items() if name not in INTERNAL_KEYWORDS}
    check = ChangeCheck({name: value for name, value in variables.items() if can_change(value)})
    with refusing_draws(generators):
        result = run_rest(body, output, **inputs)
    changes = [change.name for change in check.changes() if change.kind != "generator"]
    if changes:
        raise NeedsOriginalError(f"an argument has changed {changes[0]!r}, which the call around it would miss")
    if reason := why_no_copy(result, ()):
        raise NeedsOriginalError(reason)
    if shares_objects(result, [part.value for part in check.parts.found]):
        raise NeedsOriginalError("an argument contains an existing object, which the call around it may have too")
    return result
