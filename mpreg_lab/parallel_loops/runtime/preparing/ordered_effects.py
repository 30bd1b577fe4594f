"""Finds the effects of a loop's work whose order would show, before any iteration is sent.

`SharedFiles` sees most of them too, but only when the files are already mixed up.
"""

from __future__ import annotations

import ast
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from mpreg_lab.cells import loop_reasons
from mpreg_lab.cells.reading.objects import Place
from mpreg_lab.cells.reading.survey import FILES, Facts, Surveyor
from mpreg_lab.cells.reading.texts import GAP
from mpreg_lab.cells.reading.trees import at
from mpreg_lab.parallel_loops.reasons import Cause, Reason

_OF_FOLDERS = ("mkdir", "makedirs")


def ordered_effect(loop: ast.For, work: Sequence[ast.AST], variables: Mapping[str, Any]) -> Reason | None:
    """Return why the iterations of a loop must not overlap. None: its code shows no reason.

    Args:
        work: The statements and expressions of its body that nodes would run.
    """
    statements = [each if isinstance(each, ast.stmt) else at(each, ast.Expr(each)) for each in work]  # type: ignore[arg-type]
    surveyor = Surveyor(variables, may_be_cached=False)
    try:
        whole = surveyor.peek(loop)
        facts = surveyor.peek(at(loop, ast.For(loop.target, loop.iter, statements, [])))
    finally:
        surveyor.release()
    if whole.pauses and (facts.effects.accesses or facts.reads_files):
        return Reason(0, "pauses between its requests", Cause.DEPENDENT)
    places = {each.place for each in facts.effects.accesses if each.writes}
    # A request whose reply is used asks something, as that to a language model does.
    only_sends = Place.SERVICE in places and any(isinstance(each, ast.Expr) for each in work)
    if Place.DATABASE in places or only_sends:
        return Reason(0, f"writes to {'a service' if only_sends else 'a database'}", Cause.DEPENDENT)
    text = _shared_file(facts)
    return Reason(0, text, Cause.FILES) if text else None


def _shared_file(facts: Facts) -> str:
    reason = facts.side_effects.get(FILES)
    if reason is None:
        return ""
    if reason.cause is loop_reasons.Cause.LOGS_TO_FILE:
        return "logs to a file, whose lines keep their order"
    if facts.may_write and not facts.extracts_apart:
        return f"may write to the same file in each iteration, with {facts.may_write}()"
    for use in sorted(facts.effects.paths, key=lambda each: each.address):
        is_fixed = use.writes and use.address and GAP not in use.address and use.verb not in _OF_FOLDERS
        if is_fixed and not (use.if_missing and Path(use.address).exists()):
            return f"writes to {use.address!r} in each iteration"
    has_own_paths = all(GAP in use.address for use in facts.effects.paths if use.appends)
    is_located = any(use.appends for use in facts.effects.paths)
    return "appends to a file" if facts.effects.may_append and not (is_located and has_own_paths) else ""
