"""What is known before a run about the strings that code puts together, such as queries, URLs and commands."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import takewhile

from .objects import Trait, Value, has

GAP = "\0"
"""Stands for an unknown part of a string."""
_KNOWN = {"sys.executable": "python"}
_LONGEST = 20_000
_FIELD = re.compile(r"\{[^{}]*\}|%(\(\w+\))?[sdrf]")
_WORD = re.compile(r"[\w./\\~-]+[(\[]?")
_UNKNOWN = re.compile(rf"[{GAP}*?]|\[.*?\]")
_FILE = re.compile(r".*\.[A-Za-z]\w*")


def text_of(value: Value) -> str:
    """Return the string that a value is, with a `GAP` for each unknown part."""
    texts = {each.text or each.outline or _KNOWN.get(each.origin, GAP) for each in value}
    text = texts.pop() if len(texts) == 1 else GAP
    return text if len(text) <= _LONGEST else GAP


def outlined(made: Value, text: str) -> Value:
    """Note what is known about a new object if it is a string, and return the object."""
    for each in made:
        each.outline = text
    return made


def appended(old: Value, added: Value) -> str:
    """Return the result of `+=`. It begins as all strings that the variable may have had."""
    start = _common_start(old)
    return f"{start}{separator(old)}{GAP}{text_of(added)}" if start.strip(GAP) else GAP


def beginning_of(value: Value) -> str:
    """Like `text_of`, but with the beginning of a value that can be one of several strings."""
    text = text_of(value)
    return text if text != GAP else f"{_common_start(value)}{separator(value)}{GAP}".lstrip()


def separator(value: Value) -> str:
    """Return what stands between a value and one that is added to it. The text of a list has its items as words."""
    return " " if has(value, Trait.CONTAINER) else ""


def _common_start(value: Value) -> str:
    columns = zip(*[text_of(frozenset([each])) for each in value], strict=False)
    return "".join(letters[0] for letters in takewhile(lambda letters: len(set(letters)) == 1, columns))


def formatted(template: str) -> str:
    """Return the result of `format` or `%` with unknown arguments."""
    return _FIELD.sub(GAP, template)


def may_be_equal(first: str, second: str) -> bool:
    """Whether two paths or patterns with unknown parts may name one file, judged by how they begin and end."""
    one, other = (_UNKNOWN.split(text) for text in (first, second))
    if len(one) == len(other) == 1:
        return first == second
    begin_alike = one[0].startswith(other[0]) or other[0].startswith(one[0])
    return begin_alike and (one[-1].endswith(other[-1]) or other[-1].endswith(one[-1]))


def words_in(texts: Iterable[str]) -> list[str]:
    """Return the words and paths in commands, queries or paths."""
    return [word.replace("\\", "/") for text in texts for word in _WORD.findall(text[:_LONGEST])]


def files_in(texts: Iterable[str]) -> list[str]:
    """Return those of `words_in` that have the extension of a file."""
    return [word for word in words_in(texts) if _FILE.fullmatch(word[-200:])]
