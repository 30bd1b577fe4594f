"""Changes the cache options of all steps of a workflow: to cache them, or to look them up without running them."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from mpreg_lab.types import StepName

from .model import OPTION_DEFAULTS, GrowingWorkflow, PlainArguments, Step, Workflow, inputs_of, references
from .plan import EARLIER_RESULT, SENT_FUNCTION, W, function_name, map_steps

_OF_LOOKUPS = ("node", "wait_for_s", "seed", "seed_position")
_NO_OTHER_OPTIONS = {
    field: default
    for field, default in OPTION_DEFAULTS.items()
    if field not in _OF_LOOKUPS and not field.startswith("cache")
}


class Pending:
    """Replaces an argument that contains a result which is not known yet."""


def cached_step(step: Step) -> Step:
    """Return a step that uses the cache, unless it always runs."""
    return step if step.cache or step.always_run or step.function == EARLIER_RESULT else replace(step, cache=True)


def with_cache(workflow: W) -> W:
    """Return a workflow whose steps use the cache, except those that always run."""
    return map_steps(workflow, cached_step)


def every_step(workflow: Workflow) -> tuple[Step, ...]:
    """Return the steps of a workflow, and one step for each fan-out over a result."""
    fan_outs = workflow.fan_outs if isinstance(workflow, GrowingWorkflow) else ()
    return (*workflow.steps, *(fan_out.step for fan_out in fan_outs))


def lookups_of(workflow: W) -> W:
    """Return a workflow that calls no function and returns nothing. Steps without a current result fail."""
    fan_outs = workflow.fan_outs if isinstance(workflow, GrowingWorkflow) else ()
    # The items of `for part in parts` are listed by a step of its own. It runs, so that the fan-out gets its steps.
    lists = {each.items for each in fan_outs if each.step.cache and each.items == each.loops and "(" not in each.loops}
    plain: PlainArguments = {}

    def changed(step: Step) -> Step:
        return step if step.name in lists and not step.cache else lookup_of(step, plain)

    return replace(map_steps(workflow, changed), returns=())


def lookup_of(step: Step, plain: PlainArguments | None = None) -> Step:
    """Return a step that fails unless the cache has its result. See `references` for `plain`."""
    if step.cache:
        return replace(step, **{**_NO_OTHER_OPTIONS, "cache_only": True})
    named = partial(_never_cached)
    vars(named)["__name__"] = function_name(step)
    args = named, *inputs_of(step, plain)
    return Step(step.name, SENT_FUNCTION, args, cache=True, cache_only=True, after=step.after)


def lookup_alone(step: Step, name: StepName, plain: PlainArguments) -> Step | None:
    """Return a lookup of a step that needs no other steps. None if its function is itself a result."""

    def known(value: object) -> object:
        return Pending if references(Step(name, step.function, (value,)), plain) else value

    args, kwargs = tuple(map(known, step.args)), {key: known(value) for key, value in step.kwargs.items()}
    if step.function == SENT_FUNCTION and args[0] is Pending:
        return None
    # A member of a fan-out can depend on its list without using an item.
    is_pending = any(value is Pending for value in (*args, *kwargs.values()))
    return lookup_of(replace(step, name=name, args=args, kwargs=kwargs, after=())) if is_pending else None


def _never_cached(*_: object) -> None:
    """Replaces the function of a step that does not use the cache. It is not called, so it never has a result."""
