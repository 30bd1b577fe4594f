"""Finds the effects of a loop's work whose order would show, before any iteration is sent.

The journal can undo a change of a file, and the notebook can then repeat the iteration. Nothing undoes a write to a
database, a request or the run of a program, so a loop with one of these must not begin if its code shows a dependency.
"""

from __future__ import annotations

import ast
import glob
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from mpreg_lab.cells import loop_reasons
from mpreg_lab.cells.reading.library_calls import Act, LibraryCall
from mpreg_lab.cells.reading.objects import Place, Value
from mpreg_lab.cells.reading.places import argument, may_append
from mpreg_lab.cells.reading.survey import FILES, Facts, Surveyor
from mpreg_lab.cells.reading.texts import GAP, text_of
from mpreg_lab.cells.reading.trees import at
from mpreg_lab.engine.tracking.watch import are_observed
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.worker.claims import is_file_name

_OF_FOLDERS = ("mkdir", "makedirs")
_OUTPUT = re.compile(r"(?:>|(?:^|\s)(?:-o|--out(?:put|file)?)[\s=])\s*([^\s;&|>]+)")
_WRITER = re.compile("open|write|save|dump|to_|File|Store")
_OBSERVED_WRITER = re.compile(r"open|write_(text|bytes)|to_(csv|json|pickle|parquet|feather|html)|savefig")


class Rules(NamedTuple):
    """What is known of a loop besides its code.

    Attributes:
        keeps_requests: Whether requests keep their order too, because the user has not chosen the loop for the nodes.
        is_declared: Whether the user has declared the iterations independent.
        has_unseen_writers: Whether it uses a library that can write files in native code.
        passes_guarded_line: Whether its work lies below a line in the notebook whose exception the loop catches.
    """

    keeps_requests: bool
    is_declared: bool
    has_unseen_writers: bool
    passes_guarded_line: bool


class _EffectSurveyor(Surveyor):
    """Also notes the commands of programs, appends, and the names of the calls for which a node keeps old contents."""

    def __init__(self, namespace: Mapping[str, object]) -> None:
        super().__init__(namespace, may_be_cached=False)
        self.commands: list[str] = []
        self.appends = False
        self.functions: dict[str, str] = {}

    def on_library_call(self, call: LibraryCall, result: Value, *, is_in_function: bool) -> Iterable[Act]:
        if catalog.runs_program(call.origin):
            self.commands.append(text_of(argument(call, 0, "args")))
        elif _WRITER.search(call.name) and may_append(call):
            self.appends = True
        if call.origin:
            self.functions[call.name] = call.origin.partition(".")[0]
        return super().on_library_call(call, result, is_in_function=is_in_function)


def ordered_effect(loop: ast.For, work: Sequence[ast.AST], variables: Mapping[str, Any], rules: Rules) -> Reason | None:
    """Return why the iterations of a loop must not overlap. None: its code shows no reason.

    Args:
        work: The statements and expressions of its body that nodes would run.
    """
    statements = [each if isinstance(each, ast.stmt) else at(each, ast.Expr(each)) for each in work]  # type: ignore[arg-type]
    surveyor = _EffectSurveyor(variables)
    try:
        facts = surveyor.peek(at(loop, ast.For(loop.target, loop.iter, statements, [])))
        commands, appends = surveyor.commands.copy(), surveyor.appends and facts.effects.may_append
        whole = surveyor.peek(loop) if rules.keeps_requests or commands else facts
    finally:
        surveyor.release()
    if rules.has_unseen_writers and (path := _overwritten_unseen(facts, surveyor.functions, rules)):
        return Reason(0, f"may overwrite {path!r} in native code, which could not be undone", Cause.OVERWRITES)
    if rules.is_declared:
        return None
    places = {each.place for each in facts.effects.accesses if each.writes and not each.only_reports}
    if Place.DATABASE in places:
        return Reason(0, "writes to a database", Cause.CHECK)
    if places and rules.passes_guarded_line:
        return Reason(0, "has effects below a line that runs in order and may raise inside try", Cause.CHECK)
    if rules.keeps_requests and whole.pauses and (facts.effects.accesses or facts.reads_files):
        return Reason(0, "pauses between its requests", Cause.DEPENDENT)
    # A request whose reply is used asks something, as that to a language model does.
    if rules.keeps_requests and Place.SERVICE in places and any(isinstance(each, ast.Expr) for each in work):
        return Reason(0, "writes to a service", Cause.DEPENDENT)
    of_files = facts.side_effects.get(FILES)
    if rules.keeps_requests and of_files is not None and of_files.cause is loop_reasons.Cause.LOGS_TO_FILE:
        return Reason(0, "logs to a file, whose lines keep their order", Cause.FILES)
    # Otherwise, the journal finds out whether the file is really shared.
    is_strict = rules.keeps_requests or rules.has_unseen_writers or bool(facts.effects.accesses)
    text = _file_of_program(commands, whole) or _shared_file(facts, is_strict=is_strict)
    if not text and is_strict and appends and not any(use.appends for use in facts.effects.paths):
        text = "appends to a file"
    return Reason(0, text, Cause.FILES) if text else None


def _shared_file(facts: Facts, *, is_strict: bool) -> str:
    paths = sorted(facts.effects.paths, key=lambda each: each.address)
    if is_strict and facts.may_write and not facts.extracts_apart:
        return f"may write to the same file in each iteration, with {facts.may_write}()"
    for use in paths:
        is_fixed = use.writes and use.address and GAP not in use.address and use.verb not in _OF_FOLDERS
        is_fixed = is_fixed and not Path(use.address).is_dir()  # As in `shutil.move(name, "done")`.
        if is_fixed and (is_strict or use.appends) and not (use.if_missing and Path(use.address).exists()):
            return f"{'appends' if use.appends else 'writes'} to {use.address!r} in each iteration"
    return ""


def _file_of_program(commands: Iterable[str], whole: Facts) -> str:
    """Return how the iterations share a file that each command names: as its output, or one that the loop opens."""
    opened = {use.address for use in whole.effects.paths if GAP not in use.address and is_file_name(use.address)}
    for command in commands:
        outputs = [name for name in _OUTPUT.findall(command) if GAP not in name and is_file_name(name)]
        named = [name for name in opened if re.search(rf"(?<![\w{GAP}.-]){re.escape(name)}(?![\w{GAP}])", command)]
        for name in sorted({*outputs, *named}):
            return f"shares {name!r} with the program of each iteration"
    return ""


def _overwritten_unseen(facts: Facts, functions: Mapping[str, str], rules: Rules) -> str:
    """Return an existing file that a method or a class of a library may write, as in `booster.save_model(path)`."""
    for use in facts.effects.paths:
        package = functions.get(use.verb)
        is_seen = bool(_OBSERVED_WRITER.fullmatch(use.verb) or conventions.removes_files(use.verb))
        if package is not None:  # `native_calls.py` replaces functions, but no classes.
            is_seen |= are_observed([package])
            is_seen |= use.verb.islower() and not rules.is_declared
        if use.writes and not is_seen and not use.if_missing:
            pattern = "*".join(map(glob.escape, use.address.split(GAP)))
            for path in glob.iglob(pattern):  # noqa: PTH207  # It can be absolute.
                return path
    return ""
