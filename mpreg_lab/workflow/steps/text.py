"""Sanitisation of text from users and functions for terminals and web pages."""

from __future__ import annotations

import re

from .output_codec import unmarked

# All control characters except line feed and tab, marks that change the text direction, and surrogates.
_CONTROL = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028\u2029\u202a-\u202e\u2066-\u2069\ufeff\ufffe\uffff\ud800-\udfff]"
)
_SURROGATE = re.compile("[\ud800-\udfff]")
MOST_FIGURES = 100
"""How many figures of one loop a notebook shows."""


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
