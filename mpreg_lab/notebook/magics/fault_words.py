"""Faults as text: `at 0.5 kill b; at 2 restart b`. Programs without IPython use it too."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from itertools import groupby

import msgspec

from mpreg_lab.cluster.faults import Action, Faults
from mpreg_lab.errors import MagicError
from mpreg_lab.notebook.command_line import Command, command_named, delay, split_line

_MAGIC = "%mpreg faults"

FAULTS = {
    method.__name__: Command(f"{_MAGIC} {method.__name__}", method)
    for method in (
        *(Faults.cut, Faults.delay, Faults.slow, Faults.drop, Faults.duplicate, Faults.reorder, Faults.partition),
        *(Faults.heal, Faults.kill, Faults.restart, Faults.pause, Faults.resume),
    )
}


def fault_script(faults: Faults, words: Sequence[str]) -> list[tuple[float | None, Action]]:
    """The actions that the words ask for, each with its time in seconds from now, or None."""
    script: list[tuple[float | None, Action]] = []
    for is_end, part in groupby(words, lambda word: word == ";"):
        if is_end:
            continue
        name, *arguments = part
        at_s = None
        if name == "at":
            try:
                if arguments[1] in ("s", "ms", "min"):
                    arguments[:2] = ["".join(arguments[:2])]
                at_s, name, arguments = delay(arguments[0]), arguments[1], arguments[2:]
            except (IndexError, argparse.ArgumentTypeError) as exc:
                raise MagicError(f"{_MAGIC} at: expected seconds from now, and a fault: at 0.5 kill b") from exc
        actions: list[Action] = []
        command_named(name, FAULTS, _MAGIC).call(faults.recorded(actions), arguments)
        script += [(at_s, action) for action in actions]
    return script


def timed_faults(faults: Faults, text: str) -> list[tuple[float, Action]]:
    """Return the actions of a text, in which a new line also ends a fault. Those without a time come at once."""
    scripts = [fault_script(faults, split_line(_MAGIC, line, has_commands=True)) for line in text.splitlines()]
    return [(at_s or 0.0, action) for script in scripts for at_s, action in script]


def written(action: Action) -> str:
    """An action as `%mpreg faults` reads it: `delay a b 0.2`."""
    name = type(action).__name__.lower()
    return f"{name} {FAULTS[name].written(msgspec.structs.asdict(action))}".rstrip()
