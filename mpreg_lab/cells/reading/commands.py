"""Tells the words of a command that say what runs from those that are its data."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass, field

from mpreg_lab.libraries import conventions

from .texts import GAP

_SUBCOMMAND = re.compile(r"[A-Za-z][A-Za-z_:-]*")
_OPTION = re.compile(r"--?[A-Za-z].*")
_BEFORE_CODE = frozenset(("", "&&", "||", "|", ";", "-m", "-c", "-e"))
"""What follows one of these is a program, a module or source code."""


@dataclass
class Program:
    """What a command runs. In `python -u manage.py load --file a.csv`, only `a.csv` is data.

    Attributes:
        words: The programs and scripts, with the subcommands and options before their first data.
        is_known: Whether the names of all programs and scripts are known.
        may_continue: Whether an unknown word stands where a subcommand can.
    """

    command: str
    words: list[str] = field(default_factory=list)
    is_known: bool = True
    may_continue: bool = False

    def depends_on(self, arguments: Collection[str]) -> bool:
        """Whether some texts can decide what runs. A `GAP` among them can be any word."""
        given = {word for text in arguments for word in text.split()}
        if any(word != GAP and word in given for word in self.words):
            return True
        unplaced = [word for word in given if _SUBCOMMAND.fullmatch(word) and word not in self.command]
        return self.may_continue and (GAP in arguments or bool(unplaced))


def program_of(command: str) -> Program:
    """Return what a command runs."""
    words = command.split()
    program = Program(command, is_known=bool(words))
    has_data = False
    for previous, word in zip(["", *words], words, strict=False):
        if previous in _BEFORE_CODE or previous.endswith(";") or conventions.is_script(word):
            program.words.append(word)
            program.is_known &= _is_known(word, is_source=previous in ("-c", "-e"))
            has_data = False
        elif has_data:
            continue
        elif _OPTION.fullmatch(word):
            program.words.append(word.partition("=")[0])
        elif _takes_value(previous):
            continue
        elif _SUBCOMMAND.fullmatch(word):
            program.words.append(word)
        else:
            program.may_continue |= not word.strip(GAP)
            has_data = True
    return program


def _is_known(word: str, *, is_source: bool) -> bool:
    # Source code can have data in it, and the folder of a program does not matter.
    return not word.startswith(GAP) if is_source else GAP not in re.split(r"[/\\]", word)[-1]


def _takes_value(word: str) -> bool:
    return bool(_OPTION.fullmatch(word)) and "=" not in word and not conventions.is_switch(word)
