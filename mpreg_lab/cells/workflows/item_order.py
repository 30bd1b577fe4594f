"""Decides whether the items of a loop may overlap. A comprehension and a `for` that only appends are treated alike.

    the items                                           are
    change a global variable                            one step
    read and write one file or one table                one step
    append, remove, overwrite, or change rows           steps in turn: each waits until the one before has succeeded
    may share a file through a program                  steps in turn
    seed a global generator, on threads                 steps in turn

Steps in turn keep their names and cache keys, so the files that exist may decide that. Items that their author has
declared independent overlap. Only if their code shows that they would disturb each other do they run in turn.
"""

from __future__ import annotations

import ast
from collections.abc import Collection

from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import Place, defines
from mpreg_lab.cells.reading.scripts import changes_of_script
from mpreg_lab.cells.reading.texts import files_in
from mpreg_lab.effects import Effect
from mpreg_lab.libraries import conventions

from .destruction import Destruction, shared_change
from .flow import Flow, Statement
from .rewriting import kind_of_option
from .shared_places import existing_files, file_of_all_items


def order_items(flow: Flow) -> None:
    """Make the fan-outs whose items depend on each other one step, or let their items run in turn."""
    tables = _shared_tables(flow)
    written: set[str] = set()
    for each in sorted((*flow.here, *flow.steps), key=lambda each: each.position):
        if not each.is_here and (each.written.is_fan_out or each.written.inner_options):
            _judge(each, flow, tables.get(each, ""), written)
        written |= {change.address for change in each.effects.file_changes if change.effect is Effect.REPLACED}


def _judge(statement: Statement, flow: Flow, table: str, written: Collection[str]) -> None:
    path = file_of_all_items(statement)
    if path and statement.expects_order and _only_gets_header(statement, path):
        path = ""
    shared = f"read and write {path!r}" if path else f"read and write the table {table!r}" if table else ""
    if not statement.expects_order:
        # With a limit, the author has chosen how many may overlap.
        options = [
            *statement.written.options,
            *(each for line in statement.written.inner_options.values() for each in line),
        ]
        kinds = {kind_of_option(*option) for option in options}
        if "limit" not in kinds:
            statement.in_turn = shared or ("" if "seed" in kinds else _shared_on_threads(statement, flow))
    elif shared or statement.changed_globals:
        statement.is_block = True
        statement.dependence = shared or f"may change {statement.changed_globals[0]!r}"
    else:
        destruction = Destruction(statement, flow, written)
        statement.in_turn = _shared_file(statement) or destruction.of_rows() or _shared_on_threads(statement, flow)
        if not statement.in_turn and (words := destruction.of_files()):
            statement.in_turn, statement.only_waits_to_destroy = f"may {words}", True
        statement.expects_order = not statement.in_turn  # Nodes need not watch for a race then.


def _only_gets_header(statement: Statement, path: str) -> bool:
    """Whether the items only append to a file after testing for it. Each can then be cached, as steps in turn.

    Caches have a `for` that fills a table of results in this way as one step, so it stays one.
    """
    effects = statement.effects
    uses = [each for each in (*effects.paths, *effects.accesses) if each.address == path]
    only_appends = all(conventions.tests_file(each.verb) or (each.appends and each.writes) for each in uses)
    return only_appends and (statement.written.loop is None or bool(conventions.is_log_file(path.lower())))


def _shared_file(statement: Statement) -> str:
    """Return how the items may meet in one file. Empty: their code does not show that."""
    effects = statement.effects
    harmless = existing_files(statement)
    if (change := shared_change(effects)) and change.address not in harmless:
        verb = "append to" if change.effect is Effect.APPENDED else "change"
        return f"{verb} {change.address!r}" if change.is_fixed else "may append to one file"
    if paths := effects.read_after_program - harmless:
        return f"read {min(paths)!r} after a program, which may write it"
    if any(each.place is Place.PROGRAMS for each in effects.accesses):
        for script in sorted({*files_in(effects.texts)}):
            for change in changes_of_script(script):
                if change.is_fixed:
                    return f"run {script!r}, which changes {change.address!r}"
    return ""


def _shared_on_threads(statement: Statement, flow: Flow) -> str:
    """Return what the items share only because they run in one process. Empty: nothing."""
    if not flow.rules.on_threads:
        return ""
    if Act.SEEDS in statement.effects.acts:
        return "seed a random generator that threads share"
    models = [name for name in statement.changed_on_threads if defines(type(flow.namespace.get(name)), "fit")]
    return f"may change {models[0]!r}" if models else ""


def _shared_tables(flow: Flow) -> dict[Statement, str]:
    """Return a table for each loop whose items read and write it."""
    loops = [each for each in flow.steps if each.written.is_fan_out or isinstance(each.node, ast.For)]
    if not any(access.place is Place.DATABASE and access.writes for each in loops for access in each.effects.accesses):
        return {}
    from mpreg_lab.cells.reading.tables import TableReader  # Few cells need it.

    reader = TableReader(flow.namespace)
    statements = sorted((*flow.here, *flow.steps), key=lambda each: each.position)
    return {each: reader.shared_table(each.node) for each in statements}
