"""Turns the stored output of a step into typed parts, and back. No other module knows a mark.

The output is one text, so every outcome, record, store and cache has all of it, and plain prints cost nothing more.
All else is behind a *mark*, an escape sequence that terminals ignore. The protocol and stored data have marks.
A function can print anything, so a mark that cannot be read is only text that users do not see.
"""

from __future__ import annotations

import json
import os
import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

import msgspec

from .findings import Findings
from .notices import Notice

DISPLAY_KEY = os.urandom(16).hex()
"""Only the nodes of this program know it, so data that a step prints cannot pass for HTML."""


class Text(msgspec.Struct, frozen=True):
    """Printed text, or the line of one notice.

    Attributes:
        stored: The text with its marks. A notice can begin within a line of standard error, and then lacks that mark.
    """

    stored: str
    is_error: bool = False
    notice: Notice | None = None


class Figure(msgspec.Struct, frozen=True):
    """A figure of pyplot.

    Attributes:
        image: The result of `image_of`. Empty if nobody will see it.
        is_open: Whether it was still open at the end of its step. Such figures are the end of the output.
    """

    image: str = ""
    is_open: bool = False


class Display(msgspec.Struct, frozen=True):
    """A displayed value, with the `DISPLAY_KEY` of its program. For other programs, it is only a `Text`."""

    key: str
    data: str
    text: str

    @classmethod
    def of(cls, forms: dict[str, object], text: str, key: str) -> Display:
        """Pack the forms of a value. Raises TypeError or ValueError if one is not JSON."""
        return cls(key, _base64(json.dumps(forms, default=_base64).encode()), text)

    def forms(self) -> dict[str, Any]:
        """Return the forms of the value by their media types, and its "metadata"."""
        return dict(json.loads(b64decode(self.data)))


class LogRecords(msgspec.Struct, frozen=True):
    """The place of the records of one StepLog, up to the one with this number. See `log_records.py`."""

    key: str
    sender: str
    log: int
    number: int


class Turns(msgspec.Struct, frozen=True):
    """The place for the output of some turns of a loop, as far as it has not been shown. See `stage_output.py`."""

    loop: int
    first: int
    last: int


class Print(msgspec.Struct, frozen=True, array_like=True):
    """One write of an iteration of `%%mpreg_parallel`.

    Attributes:
        iteration: The position of that in its batch.
        follows_line: Whether the iteration has passed a line that runs in the notebook.
        follows_output: Whether the batch has displayed, drawn or logged something before.
    """

    iteration: int
    text: str
    is_error: bool
    follows_line: bool
    follows_output: bool


class RunningPrints(msgspec.Struct, frozen=True):
    """What a batch of iterations has printed so far. Only reports of a running step have it, since its result does."""

    prints: tuple[Print, ...]


Part = Text | Figure | Display | Findings | LogRecords | Turns | RunningPrints
_P = TypeVar("_P", bound=Figure | Display | Findings | LogRecords | Turns | RunningPrints)
_S = TypeVar("_S", Notice, Findings, RunningPrints)

_OPEN, _CLOSE = "\x1b_", "\x1b\\"
_ERROR = f"{_OPEN}2{_CLOSE}"
"""It precedes text for standard error, which ends with its line or with _ERROR_END."""
_ERROR_END = f"{_OPEN}1{_CLOSE}"
_FIGURE, _NOTICE, _DISPLAY = f"{_OPEN}3", f"{_OPEN}4", f"{_OPEN}5"
_FINDINGS, _LOG, _TURNS = f"{_NOTICE}=", f"{_NOTICE}/", f"{_NOTICE}+"
_RUNNING = f"{_TURNS}+"
_MARKS: dict[type, str] = {
    Figure: _FIGURE,
    Display: _DISPLAY,
    Findings: _FINDINGS,
    LogRecords: _LOG,
    Turns: _TURNS,
    RunningPrints: _RUNNING,
    Notice: _NOTICE,
}

_DATA, _NUMBER, _END = "[A-Za-z0-9+/=]", "(?:0|[1-9][0-9]{0,17})", re.escape(_CLOSE)
_FIGURE_LINE = re.compile(f"{_FIGURE}(?P<open>!?)(?P<image>{_DATA}*){_END}\n")
_NOT_TEXT = re.compile(
    f"{_FIGURE_LINE.pattern}"
    f"|{_DISPLAY}{DISPLAY_KEY}(?P<forms>{_DATA}+){_END}(?P<text>.*?)\n{_DISPLAY}{_END}"
    f"|{_FINDINGS}(?P<findings>{_DATA}*){_END}"
    rf"|{_LOG}(?P<key>[^\W_]*)\+(?P<sender>[^\W_]+)\+(?P<log>{_NUMBER})\+(?P<number>{_NUMBER}){_END}"
    f"|{re.escape(_RUNNING)}(?P<prints>{_DATA}*){_END}"
    f"|{re.escape(_TURNS)}(?P<loop>{_NUMBER})/(?P<first>{_NUMBER})/(?P<last>{_NUMBER}){_END}",
    re.DOTALL | re.ASCII,
)
_ERROR_LINE = re.compile(f"({re.escape(_ERROR)}.*?(?:\n|{re.escape(_ERROR_END)}|\\Z))")
_NOTICE_LINE = re.compile(f"(?:{re.escape(_ERROR)})?{_NOTICE}(?![=/+])({_DATA}*){_END}.*\n")
_WARNING = re.compile(f"{re.escape(_ERROR)}(?:{_NOTICE}|[^\n\x1b]*(?:Warning: |WARNING))")
"""Only the warnings that Python does not repeat are notices. Others, and those of logs, are plain standard error."""
_NOTICE_DATA = re.compile(f"{_NOTICE}{_DATA}*{_END}")
_DISPLAY_DATA = re.compile(f"{_DISPLAY}{_DATA}*{_END}")
_HIDDEN_IN_JSON = re.compile(rf"\\u001b_(?:[12]|[45]{_DATA}*)\\u001b\\\\")
_FIGURE_IN_JSON = re.compile(rf"\\u001b_3!?{_DATA}*\\u001b\\\\")


def encode(*parts: Part | Notice) -> str:
    """Return parts as the output of a step. A notice becomes a line with its sentence."""
    return "".join(map(_stored, parts))


def decode(printed: str) -> Iterator[Part]:
    """Split the output of a step into its parts."""
    if printed and is_plain(printed):
        yield Text(printed)
        return
    start = 0
    for found in _NOT_TEXT.finditer(printed):
        if (part := _part(found)) is not None:
            yield from _texts(printed[start : found.start()])
            yield part
            start = found.end()
    yield from _texts(printed[start:])


def as_error(printed: str) -> str:
    """Return an output as written to standard error."""
    *lines, rest = printed.split("\n")
    return "".join(f"{_ERROR}{line}\n" for line in lines) + (rest and _ERROR + rest + _ERROR_END)


def is_plain(printed: str) -> bool:
    """Whether an output is only text for standard output."""
    return _OPEN not in printed


def may_have(printed: str, kind: type[_P | Notice]) -> bool:
    """Whether an output has the mark of a kind. That of notices also begins findings, log records and turns."""
    return _MARKS[kind] in printed


def has_pictures(printed: str) -> bool:
    """Whether an output has a figure or a displayed value."""
    return _FIGURE in printed or _DISPLAY in printed


def has_warning(printed: str) -> bool:
    """Whether a step has written a warning to standard error."""
    return _ERROR in printed and _WARNING.search(printed) is not None


def find(printed: str, kind: type[_P]) -> list[_P]:
    """Return the parts of one kind."""
    if _MARKS[kind] not in printed:
        return []
    return [part for part in map(_part, _NOT_TEXT.finditer(printed)) if isinstance(part, kind)]


def substitute(printed: str, kind: type[_P], output_for: Callable[[_P], str] = lambda _: "") -> str:
    """Return an output with another one, by default an empty one, in place of each part of a kind."""

    def replacement(found: re.Match[str]) -> str:
        part = _part(found)
        return output_for(part) if isinstance(part, kind) else found[0]

    return _NOT_TEXT.sub(replacement, printed) if _MARKS[kind] in printed else printed


def notices_in(printed: str) -> list[Notice]:
    """Return the notices in the output of a step."""
    if _NOTICE not in printed:
        return []
    return [notice for data in _NOTICE_LINE.findall(printed) if (notice := _unpacked(data, Notice)) is not None]


def doubts_in(printed: str) -> list[Notice]:
    """Return the notices of a step about its result, also those that a filter of warnings has hidden."""
    if _NOTICE not in printed:
        return []
    # A result that 1.5.0 has cached only has those that were shown.
    shown = [notice for notice in notices_in(printed) if notice.is_doubt]
    return list(dict.fromkeys([*shown, *(notice for each in find(printed, Findings) for notice in each.doubts)]))


def without_notices(printed: str, is_left_out: Callable[[Notice], bool]) -> str:
    """Return the output of a step without some of its notices."""

    def kept(found: re.Match[str]) -> str:
        notice = _unpacked(found[1], Notice)
        return "" if notice is not None and is_left_out(notice) else found[0]

    return _NOTICE_LINE.sub(kept, printed) if _NOTICE in printed else printed


def with_display_key(printed: str, old: str, new: str) -> str:
    """Return the output of another program, so that the one with the new key can show its displayed values."""
    return printed.replace(_DISPLAY + old, _DISPLAY + new)


def supersedes(records: str, earlier: str) -> bool:
    """Whether encoded `LogRecords` include a text, because that has earlier ones of the same log."""
    return earlier.rpartition("+")[0] == records.rpartition("+")[0]


def without_images(printed: str) -> str:
    """Return the output of a step with a word in place of each figure, and only the text of displayed values."""
    if _DISPLAY in printed:
        printed = _DISPLAY_DATA.sub("", printed)
    return _FIGURE_LINE.sub("[figure]\n", printed) if _FIGURE in printed else printed


def without_data(printed: str) -> str:
    """Return an output with only the sentences of its notices, and without findings, log records and turns."""
    return _NOTICE_DATA.sub("", printed) if _NOTICE in printed else printed


def unmarked(printed: str) -> str:
    """Return the output of a step as one text, as users get it."""
    if is_plain(printed):
        return printed
    return without_data(without_images(printed)).replace(_ERROR, "").replace(_ERROR_END, "")


def unmarked_json(message: str) -> str:
    """Apply `unmarked` to the outputs in a message that is already JSON."""
    return _FIGURE_IN_JSON.sub("[figure]", _HIDDEN_IN_JSON.sub("", message))


def log_line(data: str) -> str:
    """Return the line with which a node posts data about log records. Other lines share its pipe."""
    return _LOG + data


def data_of_log_line(line: str) -> str:
    """Return the data of a `log_line`. Empty for any other line."""
    return line.removeprefix(_LOG) if line.startswith(_LOG) else ""


def _stored(part: Part | Notice) -> str:
    match part:
        case Text():
            return part.stored
        case Figure():
            return f"{_FIGURE}{'!' * part.is_open}{part.image}{_CLOSE}\n"
        case Display():
            return f"{_DISPLAY}{part.key}{part.data}{_CLOSE}{part.text}\n{_DISPLAY}{_CLOSE}"
        case Findings():
            return f"{_FINDINGS}{_base64(msgspec.json.encode(part))}{_CLOSE}"
        case RunningPrints():
            return f"{_RUNNING}{_base64(msgspec.json.encode(part))}{_CLOSE}"
        case LogRecords():
            return f"{_LOG}{part.key}+{part.sender}+{part.log}+{part.number}{_CLOSE}"
        case Turns():
            return f"{_TURNS}{part.loop}/{part.first}/{part.last}{_CLOSE}"
        case Notice():
            return f"{_NOTICE}{_base64(msgspec.json.encode(part))}{_CLOSE}{part.shown}\n"


def _part(found: re.Match[str]) -> Part | None:
    match found.lastgroup:
        case "image":
            return Figure(found["image"], is_open=bool(found["open"]))
        case "text":
            return Display(DISPLAY_KEY, found["forms"], found["text"])
        case "number":
            return LogRecords(found["key"], found["sender"], int(found["log"]), int(found["number"]))
        case "prints":
            return _unpacked(found["prints"], RunningPrints)
        case "last":
            return Turns(int(found["loop"]), int(found["first"]), int(found["last"]))
    return _unpacked(found["findings"], Findings)


def _texts(printed: str) -> Iterator[Text]:
    """Split text by its streams, and at its notices."""
    for position, text in enumerate(_ERROR_LINE.split(printed)):
        is_error = bool(position % 2)
        start = 0
        for found in _NOTICE_LINE.finditer(text) if _NOTICE in text else ():
            if before := text[start : found.start()]:
                yield Text(before, is_error)
            yield Text(found[0], is_error, _unpacked(found[1], Notice))
            start = found.end()
        if rest := text[start:]:
            yield Text(rest, is_error)


def _base64(data: bytes) -> str:
    return b64encode(data).decode()


def _unpacked(data: str, kind: type[_S]) -> _S | None:
    try:
        return msgspec.json.decode(b64decode(data), type=kind)
    except ValueError, msgspec.MsgspecError:
        return None
