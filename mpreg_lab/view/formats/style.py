"""Define the colours, symbols, number formats and text widths that all views use."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any

import msgspec

from mpreg_lab.workflow.record import StepStatus
from mpreg_lab.workflow.steps.text import plain


class Shade(msgspec.Struct, frozen=True):
    """The #rrggbb colours of a box: its background, its border and symbol, and its text."""

    fill: str
    stroke: str
    text: str


class Colours(msgspec.Struct, frozen=True):
    """The colours of a state on light and dark pages."""

    light: Shade
    dark: Shade


PALETTE: dict[StepStatus, Colours] = {
    StepStatus.WAITING: Colours(Shade("#f3f4f6", "#8a929c", "#2f353c"), Shade("#262b31", "#7d8691", "#d9dde2")),
    StepStatus.QUEUED: Colours(Shade("#e3f2fb", "#3a9bd6", "#10384f"), Shade("#17303f", "#56b4e9", "#d3ebf8")),
    StepStatus.RUNNING: Colours(Shade("#cfe4f4", "#0072b2", "#06304b"), Shade("#0d3a57", "#3f9bd8", "#dcedf9")),
    StepStatus.RETRYING: Colours(Shade("#fcecc8", "#c98600", "#4a3200"), Shade("#43310a", "#e69f00", "#fbe7bd")),
    StepStatus.DONE: Colours(Shade("#d5efe6", "#00805d", "#053d2d"), Shade("#0c3a2d", "#1fb58a", "#d2f1e6")),
    StepStatus.REUSED: Colours(Shade("#fbfefd", "#3f8f78", "#1d4a3d"), Shade("#1b2321", "#5fb39b", "#cfeae1")),
    StepStatus.CACHED: Colours(Shade("#fcfcff", "#7a72c4", "#3d3870"), Shade("#201f29", "#9d96e0", "#dcd9f7")),
    StepStatus.FAILED: Colours(Shade("#fbdfcf", "#c24e00", "#4d1f00"), Shade("#4a220b", "#f07a2b", "#fde0cf")),
    StepStatus.SKIPPED: Colours(Shade("#fafafa", "#a5abb3", "#5a626b"), Shade("#1f2327", "#666e78", "#a9b0b8")),
    StepStatus.CANCELLED: Colours(Shade("#f7e4ee", "#b05f8d", "#46203a"), Shade("#3d2133", "#cc79a7", "#f4dbe8")),
}

_SYMBOLS = {
    StepStatus.WAITING: ("○", "2", "M8 3.5a4.5 4.5 0 1 0 0 9a4.5 4.5 0 1 0 0 -9"),
    StepStatus.QUEUED: ("◔", "36", "M8 3a5 5 0 1 0 0 10a5 5 0 1 0 0 -10M8 5.2V8.2L10.2 9.6"),
    StepStatus.RUNNING: ("▶", "34", "M5.5 3.5L12 8L5.5 12.5Z"),
    StepStatus.RETRYING: ("↻", "33", "M12.2 6.2A4.8 4.8 0 1 0 12.6 9.4M12.6 3.2V6.4H9.4"),
    StepStatus.DONE: ("✓", "32", "M3.2 8.6L6.5 11.8L12.8 4.6"),
    StepStatus.REUSED: ("≡", "32", "M3.5 4.8H12.5M3.5 8H12.5M3.5 11.2H12.5"),
    StepStatus.CACHED: ("◆", "32", "M8 3L13 8L8 13L3 8Z"),
    StepStatus.FAILED: ("✕", "31", "M4 4L12 12M12 4L4 12"),
    StepStatus.SKIPPED: ("⇥", "2", "M3 8H10.2M7.4 4.8L10.6 8L7.4 11.2M13 4.5V11.5"),
    StepStatus.CANCELLED: ("⊘", "35", "M8 3a5 5 0 1 0 0 10a5 5 0 1 0 0 -10M4.6 11.4L11.4 4.6"),
}
MARK = {status: mark for status, (mark, _, _) in _SYMBOLS.items()}
"""Symbols for text output."""
ANSI = {status: code for status, (_, code, _) in _SYMBOLS.items()}
"""The codes of their colours in a terminal."""
MARK_PATH = {status: path for status, (_, _, path) in _SYMBOLS.items()}
"""The `d` of SVG paths in a square of 16, to be drawn as a line of width 2 with round ends, without a fill."""

_HUES = (
    "#0072b2",
    "#009e73",
    "#8e6bc9",
    "#56b4e9",
    "#cc79a7",
    "#7f7f7f",
    "#a3c644",
    "#004b75",
    "#006b4e",
    "#5a3d8f",
    "#2fb7b0",
    "#8a4b6e",
)
"""None is orange, red or brown: those are the colours of failures and retries."""


def ground_css(labels: str) -> str:
    """Return CSS rules that give an SVG image a background, and the text on it a colour to match.

    An image cannot inherit `currentColor`, and has the theme of the system unless its page declares one. So only its
    own background keeps it readable everywhere.

    Args:
        labels: The selector of that text.
    """
    return "".join(
        f"@media(prefers-color-scheme:{theme}){{svg:root{{background:{ground}}}{labels}{{fill:{ink}}}}}"
        for theme, ground, ink in (("light", "#fff", "#57606a"), ("dark", "#111", "#b1bac4"))
    )


def state_css(palette: Mapping[Any, Colours]) -> str:
    """Return CSS rules for the states in an SVG: `.done` for boxes, `.done-t` for text and `.done-m` for lines.

    `.done-h` is for lines in the colour of the box. The colours are those of a light or a dark page. See also
    `ground_css`.
    """

    def rules(shades: Iterable[tuple[Any, Shade]]) -> str:
        return "".join(
            f".{state}{{fill:{shade.fill};stroke:{shade.stroke}}}.{state}-t{{fill:{shade.text}}}"
            f".{state}-m{{stroke:{shade.stroke}}}.{state}-h{{stroke:{shade.fill}}}"
            for state, shade in shades
        )

    dark = rules((state, colours.dark) for state, colours in palette.items())
    return rules((state, colours.light) for state, colours in palette.items()) + (
        f"@media(prefers-color-scheme:dark){{{dark}}}"
    )


def view_css(view: str, palette: Mapping[Any, Colours]) -> str:
    """Return CSS rules for the states in a live view, whose attribute `data-theme` selects the colours.

    They are `--fill`, `--stroke` and `--text` in an element of the class `mpreg-done`, and `--mpreg-done-fill` and so
    on elsewhere.
    """

    def variables(theme: str) -> str:
        shades = {state: msgspec.structs.asdict(getattr(colours, theme)) for state, colours in palette.items()}
        return "".join(f"--mpreg-{state}-{part}:{shades[state][part]};" for state in shades for part in shades[state])

    rules = (
        f"{view} .mpreg-{state}{{"
        + "".join(f"--{part}:var(--mpreg-{state}-{part});" for part in ("fill", "stroke", "text"))
        + "}"
        for state in palette
    )
    return f'{view}{{{variables("light")}}}{view}[data-theme="dark"]{{{variables("dark")}}}{"".join(rules)}'


def function_colours(functions: Iterable[str]) -> dict[str, str]:
    """Assign a #rrggbb colour to each function, in order of first appearance. There are twelve colours."""
    return {name: _HUES[i % len(_HUES)] for i, name in enumerate(dict.fromkeys(functions))}


def line(text: str, limit: int = 80) -> str:
    """Return the text on a single line of at most `limit` characters."""
    if len(text) <= limit and text.isprintable() and "  " not in text:
        return text.strip()
    return clip(" ".join(plain(text[: 4 * limit]).split()), limit)


def clip(text: str, limit: int) -> str:
    """Return the text, truncated with an ellipsis if it is longer than the limit."""
    return text if len(text) <= limit else text[: max(0, limit - 1)] + "…"


def text_table(rows: Sequence[Sequence[str]], numeric: Sequence[bool], width: int | None = None) -> list[str]:
    """Return a line for each row, with aligned columns.

    Args:
        numeric: For each column, whether it is aligned to the right.
        width: The most characters of a line. The widest columns are truncated until all fit.
    """
    widths = [max((len(row[i]) for row in rows), default=0) for i in range(len(numeric))]
    while width is not None and sum(widths) + 2 * (len(widths) - 1) > width and max(widths) > 6:
        widths[widths.index(max(widths))] -= 1
    lines = []
    for row in rows:
        cells = (clip(text, w) for text, w in zip(row, widths, strict=True))
        padded = (t.rjust(w) if n else t.ljust(w) for t, w, n in zip(cells, widths, numeric, strict=True))
        lines.append("  ".join(padded).rstrip())
    return lines if width is None else [clip(text, width) for text in lines]


def counted(n: int, noun: str) -> str:
    """Return `1 step`, `2 steps` or `1,000 steps`."""
    return f"{n:,} {noun}{'' if n == 1 else 's'}"


def listed(texts: Iterable[str], limit: int, noun: str = "") -> str:
    """Return the first texts and the number of the others: `a, b and 3 more`, or `a, b and 3 more steps`."""
    every = list(texts)
    more = len(every) - limit
    rest = f" and {counted(more, f'more {noun}') if noun else f'{more:,} more'}" if more > 0 else ""
    return ", ".join(every[:limit]) + rest


def duration(seconds: float) -> str:
    """Format a duration with three digits: `840 µs`, `12.4 ms`, `1.24 s`, `2 min 5 s`, `1 h 2 min`."""
    if seconds < 0:
        return f"-{duration(-seconds)}"
    if seconds < 0.9995e-3:
        return f"{seconds * 1e6:.0f} µs"
    if seconds < 0.9995:
        return f"{_three(seconds * 1e3)} ms"
    if seconds < 59.95:
        return f"{_three(seconds)} s"
    minutes, rest = divmod(round(seconds), 60)
    if minutes < 60:
        return f"{minutes} min {rest} s"
    return f"{minutes // 60} h {minutes % 60} min"


def size(count: float) -> str:
    """Format a number of bytes with three digits: `840 B`, `12.4 kB`, `1.24 MB`."""
    for unit in ("B", "kB", "MB"):
        if count < 999.5:
            return f"{count:.0f} B" if unit == "B" else f"{_three(count)} {unit}"
        count /= 1000
    return f"{_three(count)} GB"


def _three(number: float) -> str:
    return f"{number:.2f}" if number < 9.995 else f"{number:.1f}" if number < 99.95 else f"{number:.0f}"


# Widths in em. They follow DejaVu Sans, the widest of the common fonts, so estimates tend to be too large.
_CLASSES = {
    0.30: "iIjlJ'|",
    0.36: "ft.,:;/\\ -",
    0.42: 'r()[]!"`*',
    0.53: "csz?L_",
    0.64: "abdeghknopquvxyEFPTYS$0123456789{}",
    0.72: "ABCKRVXZ",
    0.82: "wDGHNOQU&#+<=>^~",
    0.98: "mMW@%",
}
_ASCII = {char: width for width, chars in _CLASSES.items() for char in chars}
_EMOJI = 0x1F000
BOLD = 1.14
"""The width of bold text relative to normal text."""


def text_width(text: str, size_px: float) -> float:
    """Estimate the width of a text in px in a sans-serif font."""
    return sum(map(_em, text)) * size_px


def shorten(text: str, limit_px: float, size_px: float) -> str:
    """Return the text, with its middle replaced by an ellipsis if it is wider than the limit."""
    if text_width(text, size_px) <= limit_px:
        return text
    room = (limit_px - text_width("…", size_px)) / size_px
    head = _fitting(text, room * 0.6)
    tail = _fitting(text[len(head) :][::-1], room - text_width(head, 1.0))[::-1]
    while tail and not _em(tail[0]):
        tail = tail[1:]  # a combining character without its letter
    return f"{head}…{tail}"


def shorten_end(text: str, limit_px: float, size_px: float) -> str:
    """Return the text, with its end replaced by an ellipsis if it is wider than the limit."""
    if text_width(text, size_px) <= limit_px:
        return text
    return _fitting(text, limit_px / size_px - text_width("…", 1.0)).rstrip() + "…"


_BREAK = re.compile(r"[ _(\[]|[-.](?!\d)")
"""Matches the characters after which a line can end, which are not within numbers."""


def wrap(text: str, limit_px: float, size_px: float) -> tuple[str, ...]:
    """Return the text on one line, or on two if it is wider than the limit. The second one may be shortened."""
    if text_width(text, size_px) <= limit_px:
        return (text,)
    ends = [found.end() for found in _BREAK.finditer(text) if text_width(text[: found.end()], size_px) <= limit_px]
    ends = [i for i in ends if text[i - 1] == " " and text_width(text[i:], size_px) <= limit_px] or ends
    # Lines of similar length, for example `svc kernel=rbf` and `C=0.001`.
    default = len(_fitting(text, limit_px / size_px)) or 1
    end = min(ends, key=lambda i: max(text_width(text[:i], 1.0), text_width(text[i:], 1.0)), default=default)
    return text[:end].rstrip(), shorten(text[end:].lstrip(), limit_px, size_px)


def _fitting(text: str, room: float) -> str:
    for i, char in enumerate(text):
        room -= _em(char)
        if room < 0:
            return text[:i]
    return text


@lru_cache(maxsize=4096)
def _em(char: str) -> float:
    width = _ASCII.get(char)
    if width is not None:
        return width
    if unicodedata.category(char) in ("Mn", "Me", "Cf"):
        return 0.0
    if ord(char) >= _EMOJI:
        return 1.3
    return 1.0 if unicodedata.east_asian_width(char) in "WF" else 0.64
