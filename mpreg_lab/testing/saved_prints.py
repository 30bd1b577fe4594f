"""Recognizes the prints and displayed tables of steps in the forms that 1.2.0 and earlier have saved.

Their node processes left out the middle columns in the text of a wide table, but not in its HTML. Progress lines lost
their carriage returns.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence

_CUT_TABLE = re.compile(r"^(?P<rows>(?:(?=.* \.\.\. ).*\n)+)\n(?P<size>\[\d+ rows x \d+ columns\].*)", re.MULTILINE)
_WRITES_RETURN = re.compile(r"\b(?:print\(|write\(|end ?=)(?:(?!\b[rR]f?[\"']|\$).)*?(?<!\\)\\r")
_HTML_SIZE = re.compile(r"<p>(\d+) rows \N{MULTIPLICATION SIGN} (\d+) columns</p>")
_HTML_TABLE = re.compile(rf'<table border="1" class="dataframe">.*?</table>(?:\s*{_HTML_SIZE.pattern})?', re.DOTALL)
_HTML_CELL = re.compile(r"<t[hd](?: [^>]*)?>(.*?)</t[hd]>", re.DOTALL)
_MOST_DIGITS = 10
_REPEATED_LABEL = re.compile(r"(.*?(?:[^\W\d]|[%/]).*?)\1+")


def with_cut_tables(new: str, saved: str) -> str:
    """Replace each table in a new text by its saved form, if it has all the columns and values of that form."""
    if " columns]" not in saved or new == saved:
        return new
    lines = new.split("\n")
    start = 0
    for table in _CUT_TABLE.finditer(saved):
        rows = table["rows"].splitlines()
        for position in range(start, len(lines)):
            if end := _end_of_table(lines, position, rows, table["size"]):
                replacement = [*rows, "", table["size"]]
                lines[position:end] = replacement
                start = position + len(replacement)
                break
    return "\n".join(lines)


def is_same_in_view(new: str, saved: str) -> bool:
    """Whether two prints of a step in a view differ only in the columns that the saved one has left out."""
    new = with_cut_tables(new, saved)
    if new == saved or not new.endswith("…"):
        return new == saved
    # The view has clipped the text, perhaps inside a table. Its first columns are then the last that both have.
    has_table = False
    for line, earlier in zip(new.split("\n")[:-1], saved.removesuffix("…").split("\n")[:-1], strict=False):
        if has_table and not earlier:
            break
        if line != earlier:
            left, dots, _ = earlier.partition(" ... ")
            if not dots or line.split()[: len(left.split())] != left.split():
                return False
            has_table = True
    return has_table or " ... " in saved


def _end_of_table(lines: list[str], start: int, rows: Sequence[str], size: str) -> int:
    """Return the end of the table that begins at a line, and of which saved rows show a part. 0: there is none."""
    end = start + len(rows)
    blocks = [lines[start:end]]
    while end < len(lines) and not lines[end] and blocks[-1][0].endswith("\\"):  # pandas continues the table below.
        blocks.append(lines[end + 1 : end + 1 + len(rows)])
        end += 1 + len(rows)
    if end > len(lines) or not all(map(_is_cut_from, rows, zip(*blocks, strict=True))):
        return 0
    return end + 2 if lines[end : end + 2] == ["", size] else end


def _is_cut_from(row: str, pieces: Sequence[str]) -> bool:
    """Whether a saved row has the first and last words of a wrapped row, whose pieces each repeat its label."""
    saved = row.split()
    first, *others = [piece.removesuffix("\\").split() for piece in pieces]
    cuts = [(saved[:place], saved[place + 1 :]) for place, word in enumerate(saved) if word == "..."]
    for label_length in range(len(first) + 1):
        if any(other[:label_length] != first[:label_length] for other in others):
            break
        words = first + [word for other in others for word in other[label_length:]]
        if "..." in words and not others:  # The user's own limit has cut it, as it did in each release.
            return words == saved or set("".join(words + saved)) == {"."}
        if any(words[: len(left)] == left and words[len(words) - len(right) :] == right for left, right in cuts):
            return True
    return False


def prints_progress(source: str) -> bool:
    """Whether some code writes a carriage return. A backslash in a formula or a raw string is none."""
    return bool(_WRITES_RETURN.search(source))


def with_overwritten_lines(new: str, saved: str, progress: Collection[str] | None) -> str:
    """Put the progress lines that nbval has removed from a new text back where the saved text has them.

    Args:
        progress: The lines that steps have printed with a carriage return. None: they are unknown.
    """
    lines = new.split("\n")
    for position, (line, earlier) in enumerate(zip(lines, saved.split("\n"), strict=False)):
        shown = line.rstrip("\r ")
        joined = earlier.rstrip("\r ")
        if not shown or line == earlier or not joined.endswith(shown):
            continue
        for part in (joined, joined.removesuffix(shown)):  # A later print can overwrite the last progress line.
            if _is_progress(part, progress):
                lines[position] = earlier
    return "\n".join(lines)


def _is_progress(text: str, progress: Collection[str] | None) -> bool:
    """Whether a text consists of progress lines. Unknown ones have a label and differ only in numbers, or count."""
    if progress is None:
        return bool(_REPEATED_LABEL.fullmatch(re.sub(r"[\d ]", "", text))) or _is_count(text.replace(" ", ""))
    lengths = set(map(len, progress))
    ends = {0}
    for start in range(len(text)):
        if start in ends:
            ends.update(start + length for length in lengths if text[start : start + length] in progress)
    return bool(text) and len(text) in ends


def _is_count(text: str) -> bool:
    """Whether a text joins numbers at equal distances, as "8910" does. Any two numbers would, so it takes three."""
    if not (text.isascii() and text.isdigit()):
        return False
    for first in range(1, min(len(text), _MOST_DIGITS)):
        for second in range(first + 1, min(len(text), first + _MOST_DIGITS) + 1):
            number = int(text[:first])
            distance = int(text[first:second]) - number
            end = 0
            while distance and text.startswith(str(number), end):
                end += len(str(number))
                number += distance
            if end == len(text) > second:
                return True
    return text == "01"


def is_same_table(new: str, saved: str) -> bool:
    """Whether the HTML of a displayed table equals a saved one, except for the middle columns that it leaves out."""
    if not (_HTML_TABLE.search(new) and _HTML_TABLE.search(saved)):
        return False
    if _HTML_TABLE.sub("", new).split() != _HTML_TABLE.sub("", saved).split():
        return False
    rows, saved_rows = ([_HTML_CELL.findall(row) for row in html.split("</tr>")[:-1]] for html in (new, saved))
    if len(rows) != len(saved_rows):
        return False
    size = _HTML_SIZE.findall(new)
    # A table that is shown whole has no size below it.
    saved_size = _HTML_SIZE.findall(saved) or [
        (str(saved.partition("<tbody>")[2].count("</tr>")), str(saved.rpartition("<tr>")[2].count("<td>")))
    ]
    return (new == saved or size == saved_size) and all(map(_lacks_only_middle, rows, saved_rows))


def _lacks_only_middle(cells: Sequence[str], saved: Sequence[str]) -> bool:
    cuts = [(cells[:place], cells[place + 1 :]) for place, cell in enumerate(cells) if cell in ("...", "")]
    return cells == saved or any(
        saved[: len(left)] == left and saved[len(saved) - len(right) :] == right
        for left, right in cuts
        if len(saved) >= len(cells)
    )
