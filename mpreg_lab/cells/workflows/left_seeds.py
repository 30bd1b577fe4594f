"""Finds the seeds that functions have set on nodes, and that later cells would follow in plain Python."""

from __future__ import annotations

from typing import NamedTuple

from mpreg_lab.workflow.steps.names import line_of

from .observed import Observed


class LeftSeed(NamedTuple):
    """The last use of a global generator in a cell, which has set its seed.

    Attributes:
        state: The state in which it has left the generator. None: that is unknown.
    """

    step: str
    state: bytes | None


def left_seeds(observed: Observed, failed_line: int | None = None) -> dict[str, LeftSeed]:
    """Return them by the names of the modules. With `--no-assign`, a cell leaves the notebook alone.

    Args:
        failed_line: The first line that has failed. Python would not have run those below it.
    """
    if not observed.uses.assigns:
        return {}
    last: dict[str, LeftSeed | None] = {}
    last_items = {line_of(step): step for step in observed.steps}
    positions = {step: position for position, step in enumerate(observed.steps)}
    steps = [step for step in observed.findings if observed.statements_of(step) and step in positions]
    for step in sorted(steps, key=lambda step: (observed.statements_of(step)[-1].line, positions[step])):
        statements = observed.statements_of(step)
        if failed_line is not None and statements[-1].line >= failed_line:
            break
        if observed.steps[step].seed is not None:
            continue  # The option restores the generators.
        for findings in observed.findings[step]:
            states = dict(findings.states)
            for name, kind in findings.others:
                if kind not in ("seed", "draw") or (kind == "draw" and (name, "seed") in findings.others):
                    continue
                is_overtaken = observed.uses.drawn_here.last_line(name) > statements[-1].line
                if kind == "draw" or is_overtaken or not findings.is_apart or any(s.keeps_seed for s in statements):
                    last[name] = None
                elif states.get(name) != b"":
                    # A batch reports after its last item. From the cache, that may be another one than today.
                    is_last = last_items[line_of(step)] == step or step not in observed.cached
                    last[name] = LeftSeed(step, states.get(name) if is_last else None)
    return {name: seed for name, seed in last.items() if seed is not None}
