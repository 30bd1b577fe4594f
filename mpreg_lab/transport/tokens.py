"""Check the tokens that users give, and remove tokens from error messages."""

from __future__ import annotations

import re

from mpreg_lab.types import Secret

_HIDDEN = "***"
_SHORTEST = 8
"""A shorter token can be a word of the message. Hiding this word would reveal it."""
_IN_URL = re.compile(r"(?<=://)[^/\s]+(?=@)|(?<=token=)[^&\s']*[^&\s':]", re.IGNORECASE)
# A generated token has 43 characters. Long names in one case, such as those of tests, are not tokens.
_GENERATED = re.compile(r"(?<![\w-])(?=[\w-]*[A-Z])(?=[\w-]*[a-z])[\w-]{43}(?![\w-])", re.ASCII)


def trimmed(token: str) -> Secret:
    """Return a token without the byte order mark, spaces and line end that reading or pasting has added."""
    return Secret(str(token).lstrip("\ufeff").strip())


def can_be_sent(token: str) -> bool:
    """Return whether a token is valid in an HTTP header. Errors about invalid headers contain their value."""
    return token.isascii() and token.isprintable()


def without_tokens(text: str, known: str | None = None) -> str:
    """Hide a known token, the credentials in addresses, and words that have the form of a generated token."""
    if known and len(known) >= _SHORTEST:
        text = re.sub(rf"(?<![\w-]){re.escape(known)}(?![\w-])", _HIDDEN, text)
    return _GENERATED.sub(_HIDDEN, _IN_URL.sub(_HIDDEN, text))
