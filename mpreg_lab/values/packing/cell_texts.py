"""The text of a cell as it is sent and stored with the functions that it defines."""

from __future__ import annotations

import functools
import re

_ASSIGNED_TEXT = re.compile(
    r"""((?:^|;)\s*[\w.]+(?:\[[^]]*\])?(?:: *\w+)? *= *[rbu]?(["']))([^"'\n]+)(?=\2 *(?:$|[;#]))"""
)
_DEFINITIONS = ("def ", "async def ", "class ")


@functools.lru_cache(64)
def without_assigned_texts(lines: tuple[str, ...]) -> list[str]:
    """Mask the texts that a cell assigns outside of its functions, as in `openai.api_key = "..."`.

    Tracebacks do not need them. Equal cells get the same list, so that a pickle has it once. Do not change it.
    """
    masked = []
    definition_depth: int | None = None
    for line in lines:
        code = line.lstrip()
        depth = len(line) - len(code)
        if code[:1] not in ("", "#", ")") and (definition_depth is None or depth <= definition_depth):
            definition_depth = depth if code.startswith(_DEFINITIONS) else None
        masked.append(line if definition_depth is not None else _ASSIGNED_TEXT.sub(_with_stars, line))
    return masked


def _with_stars(match: re.Match[str]) -> str:
    return match[1] + "*" * len(match[3])
