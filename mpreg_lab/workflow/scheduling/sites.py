"""Whether a site that asks for a delay is the service of a whole loop, or one of several that its items name.

This is a guess from the texts in the items. It only decides whether the other items wait too.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from operator import attrgetter
from typing import Any

from .retries import with_causes

_PLACES = ("url", "response.url", "request.url", "request_info.url")
"""Where the exceptions of urllib, requests, httpx and aiohttp have their address."""
_SITE = r"://(?:[\w:%.-]*@)?(?:www\.)?([\w.-]+(?::\d+)?)"
_MOST_PARTS = 100
"""So many parts of an item are searched for texts."""
_MOST_ITEMS = 200
"""So many items after the refused one are compared with it, and about as many from all over the run."""


def site_of(error: BaseException) -> str:
    """Return the host, and the port if there is one, from which an exception or its cause comes. Empty: unknown."""
    for cause in with_causes(error):
        for place in _PLACES:
            with suppress(Exception):  # attributes of a user's exception
                if sites := sites_in(str(attrgetter(place)(cause))):
                    return sites[0]
    return ""


def sites_in(text: str) -> list[str]:
    """Return the site of each address in a text."""
    return re.findall(_SITE, text.lower(), re.ASCII)


def compared_keys(refused: int, count: int) -> list[int]:
    """Return the steps of a run that are compared with a refused one."""
    return [*range(refused + 1, count)[:_MOST_ITEMS], *range(count - 1, -1, -1 - count // _MOST_ITEMS)]


def is_one_of_several(site: str, refused: Iterable[Any], others: Iterable[Any]) -> bool:
    """Whether one of the inputs of the refused item names its site, and another item does not."""
    if not any(_names(site, _texts_in(each)) for each in refused):
        return False
    return any(texts and not _names(site, texts) for texts in map(_texts_in, others))


def _names(site: str, texts: list[str]) -> bool:
    """Whether a text has the site, or is a part of its name, as with f"https://{shop}.example"."""
    host, _, port = site.partition(":")
    parts = {host, port}
    if re.search("[a-z]", host):  # The numbers of an IP address are no names.
        parts.update(host.split(".")[:-1], re.findall(r"[a-z]+|\d+", host.rpartition(".")[0]))
    whole = re.compile(rf"(?<![\w-]){re.escape(site)}(?![\w-])")
    return any(text in parts or whole.search(text) for text in texts)


def _texts_in(item: Any) -> list[str]:
    texts = []
    parts = [item]
    for part in islice(parts, _MOST_PARTS):
        with suppress(Exception):  # methods of a user's class
            if isinstance(part, str | int):
                texts.append(str(part).lower())
            else:
                parts += islice(_parts_of(part), _MOST_PARTS)
    return [text for text in texts if text]


def _parts_of(value: Any) -> Iterator[Any]:
    if isinstance(value, dict):
        yield from value.values()
    elif isinstance(value, list | tuple) or hasattr(type(value), "tolist"):  # Also the row of a table.
        yield from value
    else:
        yield from getattr(value, "__dict__", {}).values()
