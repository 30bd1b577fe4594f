"""Text as people type and paste it: indentation, comments, and characters that only look like those of code."""

from __future__ import annotations

import re
import unicodedata

_SINGLE_QUOTES = "\u2018\u2019\u201a\u201b\u2032\u00b4"
_DOUBLE_QUOTES = "\u201c\u201d\u201e\u201f\u2033\u00ab\u00bb"
_DASHES = "\u2010\u2011\u2012\u2013\u2014\u2212"
_INDENT = re.compile(r"(?:\A|(?<=[\r\n]))([ \t]*)[^ \t\r\n#]")
_QUOTED = re.compile(r"""\\.|"(?:\\.|[^"\\])*"|'[^']*'|(?<![^\s;])(#.*)""")
"""Matches the parts of a command line that are taken literally, and the comment as a group."""


def dedented(text: str) -> str:
    """Remove a byte order mark, and the indentation of the first line of code from all lines, as IPython does."""
    text = text.removeprefix("\ufeff")
    first = _INDENT.search(text)
    return re.sub(rf"(?:\A|(?<=[\r\n])){first[1]}", "", text) if first and first[1] else text


def look_alike(char: str) -> str | None:
    """Describe a character that documents and web pages have in place of a space, quote or dash. None for others."""
    if char.isascii():
        return None
    if unicodedata.category(char) == "Cf":
        advice = "It is invisible. Delete it"
    elif char.isspace():
        advice = "Replace it with a normal space"
    elif char in _SINGLE_QUOTES + _DOUBLE_QUOTES:
        advice = "Replace it with a straight quote: " + ("'" if char in _SINGLE_QUOTES else '"')
    elif char in _DASHES:
        advice = "Replace it with - or --"
    else:
        return None
    return f"the character U+{ord(char):04X} ({unicodedata.name(char, 'unnamed').lower()}) is not allowed. {advice}"


def without_comment(line: str) -> str:
    """Remove the comment from a command line. As in a shell, it begins with an unquoted # at the start of a word."""
    return next((line[: found.start()].rstrip() for found in _QUOTED.finditer(line) if found[1]), line)


def pasted_character(line: str) -> str | None:
    """Describe the first look-alike in a command line that would become a part of a word. None if there is none.

    All characters are allowed inside straight quotes. Curly quotes and dashes are also allowed inside a word.
    """
    bare = _QUOTED.sub("_", line)
    for before, char in zip(f" {bare}", bare, strict=False):
        is_visible = char in _SINGLE_QUOTES + _DOUBLE_QUOTES + _DASHES
        if (problem := look_alike(char)) and (not is_visible or before in " \t=,;"):
            return problem
    return None
