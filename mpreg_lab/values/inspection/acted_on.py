"""The names of the objects that some code uses for an effect, and not only to get a value.

    pdf.savefig(figure)               # pdf, figure: the result is discarded
    title = doc.add_heading(text)     # doc, text: the name of the method says so
    sheet = book.active               # book, because of the next line
    sheet["A1"] = total               # sheet
    print(tokenizer.encode(text))     # neither tokenizer nor text
    matcher.set_seq1(word)            # not matcher, because the setting serves the next line
    score = matcher.ratio()

It is only a hint about what is worth comparing.
"""

from __future__ import annotations

import dis
import functools
import re
from collections.abc import Iterable, Iterator
from itertools import pairwise
from types import CodeType
from typing import NamedTuple

from .bytecode import ATTRIBUTE, with_inner

_CHANGES = re.compile(
    r"(add|append|create|extend|insert|new|paste|put|remove|save|set|update|write)(_\w+)?"
    r"|savefig|writerows?|to_excel|partial_fit|plot|scatter|bar|hist|imshow|SubElement|Draw"
)
_PREPARES = ("set_params", "eval", "seek")
"""Loops call these on a shared object for the sake of their own item, which works as well with a copy."""
_ADOPTS = re.compile(r"set_\w+_(formatter|locator)")
"""The argument of such a method only notes which object it now serves."""
_RESETS = ("clear", "cla", "clf", "reset", "fit", "fit_predict", "fit_transform")
"""An object that each call resets or fits anew is only a scratch pad, and is left out."""
_LOADS = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FAST", "LOAD_DEREF", "STORE_FAST_LOAD_FAST")
_WRITES = re.compile(r"(STORE|DELETE)_(ATTR|SUBSCR|SLICE)")
_CALLS = ("CALL", "CALL_KW", "CALL_FUNCTION_EX")
_Place = tuple[int, int]


class _Chain(NamedTuple):
    """A variable with the attributes, subscripts and calls that follow it. All begin at one place in the source."""

    names: list[str]
    calls: list[dis.Instruction]


@functools.lru_cache(4096)
def acted_on(code: CodeType) -> frozenset[str]:
    """Return such variables of some code and of the code inside it, with the attributes on the way."""
    return frozenset(name for inner in with_inner(code) for name in _names_in(inner))


def only_fitted(codes: Iterable[CodeType]) -> set[str]:
    """Return the variables that some functions use for nothing but a statement `model.fit(...)`, which is then lost."""
    uses = [use for code in codes for use in _uses_in(code)]
    return {name for name, is_fit in uses if is_fit} - {name for name, is_fit in uses if not is_fit}


@functools.lru_cache(4096)
def _uses_in(code: CodeType) -> frozenset[tuple[str, bool]]:
    """Return the variables that some code reads, each with whether it only calls `fit` and discards the result."""
    uses: set[tuple[str, bool]] = set()
    for inner in with_inner(code):
        pairs = list(pairwise(each for each in dis.get_instructions(inner) if each.opname != "EXTENDED_ARG"))
        discarded = {_span_of(each)[0] for each, then in pairs if each.opname in _CALLS and then.opname == "POP_TOP"}
        for each, following in pairs:
            if each.opname.startswith(_LOADS):
                is_fit = following.opname in ATTRIBUTE and following.argval == "fit" and _span_of(each)[0] in discarded
                uses.update((name, is_fit) for name in _names_of(each))
    return frozenset(uses)


def _names_in(code: CodeType) -> set[str]:
    found: set[str] = set()
    reset: set[str] = set()
    configured: dict[tuple[str, ...], str] = {}  # The objects whose setters are called, until they are asked.
    chains: dict[_Place, _Chain] = {}
    aliases: list[tuple[str, list[str]]] = []
    unplaced: tuple[str, ...] = ()
    for each, following in pairwise(_written(code)):
        start, end = _span_of(each)
        chain = chains.setdefault(start, _Chain([], []))
        if not chain.names and (each.opname in ATTRIBUTE or _WRITES.fullmatch(each.opname)):
            chain.names.extend(unplaced)
        if each.opname.startswith(_LOADS):
            unplaced = _names_of(each)[1:] or unplaced  # The second of two variables has no place of its own.
        if each.opname.startswith(_LOADS) or each.opname in ATTRIBUTE:
            chain.names.extend(_names_of(each))
        elif _WRITES.fullmatch(each.opname):
            found.update(chain.names)
        elif each.opname in _CALLS:
            chain.calls.append(each)
            # They are removed, because they are no arguments of a call around this one.
            arguments = [chains.pop(place) for place in list(chains) if start < place < end]
            called = chain.names[-1] if chain.names else ""
            if called in _RESETS:
                reset.update(chain.names[-2:])
            elif called not in _PREPARES and (following.opname == "POP_TOP" or _CHANGES.fullmatch(called)):
                if called.startswith("set_"):
                    configured[tuple(chain.names[:-1])] = called
                else:
                    found.update(chain.names)
                if not _ADOPTS.fullmatch(called):
                    found.update(name for argument in arguments if not argument.calls for name in argument.names)
            elif not called.startswith("get_"):
                configured.pop(tuple(chain.names[:-1] or chain.names), None)
        if following.opname.startswith(("STORE_FAST", "STORE_DEREF")) and not chain.calls:
            aliases.append((_names_of(following)[0], chain.names))
    found.update(name for owner, setter in configured.items() for name in (*owner, setter))
    for alias, names in reversed(aliases):
        if alias in found:
            found.update(names)
    return found - reset


def _written(code: CodeType) -> Iterator[dis.Instruction]:
    """Yield the instructions without the calls of `__enter__` and `__exit__`, which have the place of their object."""
    managers = set()
    for each in dis.get_instructions(code):
        if each.opname == "LOAD_SPECIAL":
            managers.add(each.positions)
        if each.opname != "EXTENDED_ARG" and not (each.opname == "CALL" and each.positions in managers):
            yield each


def _names_of(instruction: dis.Instruction) -> tuple[str, ...]:
    """Return the names in an instruction. From Python 3.13 on, one can have two local variables."""
    return instruction.argval if type(instruction.argval) is tuple else (instruction.argval,)


def _span_of(instruction: dis.Instruction) -> tuple[_Place, _Place]:
    at = instruction.positions or dis.Positions()
    return (at.lineno or 0, at.col_offset or 0), (at.end_lineno or 0, at.end_col_offset or 0)
