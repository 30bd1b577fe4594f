"""Sanitisation of text from users and functions for terminals and web pages."""

from __future__ import annotations

import json
import os
import re
from base64 import b64encode

from .notices import DATA, NOTICE_MARK

# All control characters except line feed and tab, marks that change the text direction, and surrogates.
_CONTROL = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028\u2029\u202a-\u202e\u2066-\u2069\ufeff\ufffe\uffff\ud800-\udfff]"
)
_SURROGATE = re.compile("[\ud800-\udfff]")


ERROR_MARK = "\x1b_2\x1b\\"
"""In the output of a step, it precedes text for standard error, which ends with its line or with END_MARK.

Terminals ignore both marks. `terminal.write` uses them, and users get the text `unmarked`."""
END_MARK = "\x1b_1\x1b\\"
MARKED = re.compile(f"{re.escape(ERROR_MARK)}([^\n]*?(?:\n|(?={re.escape(END_MARK)})|\\Z))(?:{re.escape(END_MARK)})?")


FIGURE_MARK = "\x1b_3"
"""In the output of a step, it begins a figure: see `figure_mark`."""
OPEN_FIGURE_MARK = f"{FIGURE_MARK}!"
"""It begins a figure that was still open at the end of its step. These are the end of the output."""
FIGURE = re.compile(f"{FIGURE_MARK}!?([A-Za-z0-9+/=]*)\x1b\\\\\n")
MOST_FIGURES = 100
"""How many figures of one loop a notebook shows."""


def figure_mark(image: str) -> str:
    """Return the line for a figure, given the result of `image_of`. That is empty if nobody will see it."""
    return f"{FIGURE_MARK}{image}\x1b\\\n"


DISPLAY_MARK = "\x1b_5"
"""In the output of a step, it is on both sides of the text of a displayed value: see `display_mark`."""
DISPLAY_KEY = os.urandom(16).hex()
"""Only the nodes of this program know it, so data that a step prints cannot pass for HTML."""
DISPLAYED = re.compile(f"{DISPLAY_MARK}{DISPLAY_KEY}([A-Za-z0-9+/=]+)\x1b\\\\(.*?)\n{DISPLAY_MARK}\x1b\\\\", re.S)
_DISPLAY_DATA = re.compile(f"{DISPLAY_MARK}[A-Za-z0-9+/=]*\x1b\\\\")


def display_mark(forms: dict[str, object], text: str, key: str) -> str:
    """Return the lines for a displayed value, given its forms by their media types or "metadata", and its text."""
    data = _base64(json.dumps(forms, default=_base64).encode())
    return f"{DISPLAY_MARK}{key}{data}\x1b\\{text}{DISPLAY_MARK}\x1b\\"


def _base64(data: bytes) -> str:
    return b64encode(data).decode()


def marked(text: str) -> str:
    """Mark a text as written to standard error."""
    *lines, rest = text.split("\n")
    return "".join(f"{ERROR_MARK}{line}\n" for line in lines) + (rest and ERROR_MARK + rest + END_MARK)


def without_images(printed: str) -> str:
    """Return the output of a step with a word in place of each figure, and only the text of displayed values."""
    if DISPLAY_MARK in printed:
        printed = _DISPLAY_DATA.sub("", printed)
    return FIGURE.sub("[figure]\n", printed) if FIGURE_MARK in printed else printed


def unmarked(printed: str) -> str:
    """Return the output of a step as one text."""
    printed = without_images(printed)
    if NOTICE_MARK in printed:
        printed = DATA.sub("", printed)
    return printed.replace(ERROR_MARK, "").replace(END_MARK, "")


def plain(text: str) -> str:
    """Replace terminal escapes, direction marks and lone surrogates with their codes."""
    return _CONTROL.sub(_visible, unmarked(text).replace("\r\n", "\n"))


def whole(text: str) -> str:
    """Replace lone surrogates, which cannot be encoded in files and messages, with visible codes."""
    return text if text.isascii() else _SURROGATE.sub(_visible, text)


def has_surrogates(text: str) -> bool:
    """Return whether the text contains a lone surrogate."""
    return _SURROGATE.search(text) is not None


def _visible(match: re.Match[str]) -> str:
    code = ord(match[0])
    return f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}"
