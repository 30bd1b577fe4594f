"""Gives a warning the line of its cell, if Python has placed it in this package.

The step of `logs = np.log(counts)` calls NumPy directly, so no frame has that line. The place is corrected when the
output is shown, because a cached output outlives the number of its line.
"""

from __future__ import annotations

import re
from functools import lru_cache

from msgspec.structs import replace

from .cell_lines import CellLine
from .steps.notices import NoticeKind
from .steps.output_codec import Text, as_error, decode, encode, is_plain, unmarked

OWN_PLACE = r".*\bmpreg_lab[/\\](?:engine|node|stages|workflow)[/\\][\w/\\]+\.py:\d+(?=: \w+: )"
_OWN_PLACE = re.compile(OWN_PLACE)
_OWN_CODE = re.compile(r"  \S.*(\*args|FunctionType\(|\*\*inputs)")
"""The line of code that Python writes below such a warning."""


def with_warnings_at(line: CellLine, printed: str) -> str:
    """Return the output of a step, in which the warnings about its call have its line."""
    if is_plain(printed) or "mpreg_lab" not in printed:
        return printed
    place = f"<workflow>:{line.place.partition(' ')[2]}"
    code = line.below if line.is_stage else line.title or " = ".join(filter(None, (line.label, line.below)))
    return _placed(printed, place, code)


@lru_cache(64)  # A live view asks at each update, and the items of a fan-out mostly warn alike.
def _placed(printed: str, place: str, code: str) -> str:
    parts = list(decode(printed))
    is_in_warning = False
    for position, part in enumerate(parts):
        if not isinstance(part, Text) or not part.is_error or (part.notice and part.notice.kind != NoticeKind.WARNING):
            continue
        text = unmarked(part.stored)
        if found := _OWN_PLACE.match(text):
            text = place + text[found.end() :]
            is_in_warning = True
        elif not is_in_warning:
            continue
        elif _OWN_CODE.match(text):
            text = f"  {' '.join(code.splitlines())}\n"
            is_in_warning = False
        if part.notice is not None:  # Python shows a warning once for each line.
            text = encode(replace(part.notice, values=(*part.notice.values, place), text=text.removesuffix("\n")))
        parts[position] = Text(as_error(text), is_error=True)
    return encode(*parts)
