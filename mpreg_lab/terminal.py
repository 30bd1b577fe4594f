"""Write text to standard output and standard error, whatever their encoding is."""

from __future__ import annotations

import builtins
import codecs
import io
import json
import re
import sys
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple, TextIO

from mpreg_lab.inline_figures import current_formats, displayed_forms
from mpreg_lab.log_records import deliver
from mpreg_lab.step_context import is_in_step
from mpreg_lab.support import remarks
from mpreg_lab.values.copies.step_warnings import issuing
from mpreg_lab.workflow.steps.notices import Notice, is_repeat
from mpreg_lab.workflow.steps.output_codec import (
    Display,
    Figure,
    LogRecords,
    Part,
    Text,
    decode,
    encode,
    is_plain,
    substitute,
    unmarked,
    without_notices,
)
from mpreg_lab.workflow.steps.text import MOST_FIGURES, plain

_ERRORS = "mpreg_lab.terminal"
"""The name of the error handler for codecs."""
_DRAWN = {
    **dict.fromkeys("├┤┬┴┼╮╯", "+"),
    **dict.fromkeys("█▉▊▋▌▅▆▇■", "#"),
    **dict.fromkeys("▍▎▏│‖", "|"),
    **dict.fromkeys("▁▂▃▄", "_"),
    **dict(zip("○◔▶↻✓≡◆✕⇥⊘─←→…\N{MULTIPLICATION SIGN}", "oo>r+=*x-/-<>~x", strict=True)),
    **dict(zip("≠◷↯⇄△²", "!t!~^2", strict=True)),
    "\N{MICRO SIGN}": "u",
}
"""Replacements for the symbols of text views. Each is one character, so that columns stay aligned."""
_SYMBOLS = re.compile("[\u2016\u2190-\u27ff]|(?<=\\d )\N{MICRO SIGN}(?=s\\b)")
_NO_NOTEBOOK = (
    "figures that calls draw are only shown in a notebook. Here, save them with savefig() and close them, "
    "or return them"
)
_TOO_MANY = f"only the first {MOST_FIGURES} figures of a loop are shown. Save the others with savefig(), or return them"
_ADVICE = (
    '<div class="mpreg-advice tex2jax_ignore mathjax_ignore" '
    'style="margin:4px 0;padding:2px 10px;border-left:3px solid #56b4e9;font-size:13px">{}</div>'
)
_WARNING = (
    '<div class="mpreg-warning tex2jax_ignore mathjax_ignore" role="alert" style="margin:4px 0;padding:4px 10px;'
    'border-left:3px solid #e69f00;background:rgba(230,159,0,0.16);font-size:13px;white-space:pre-wrap">{}</div>'
)
_NOT_ASCII = re.compile("[^ -~]")

message_keepers: list[Callable[[str, Callable[[], object]], None]] = []
"""Each is told of a warning or of advice that is about to be shown, with a function that shows it again."""


class Outlet(NamedTuple):
    """Where the outputs of a cell go that has ended, whatever the running cell captures. None: the current stream."""

    stdout: TextIO | None
    stderr: TextIO | None
    display: Callable[..., Any]


outlet: ContextVar[Outlet | None] = ContextVar("outlet", default=None)


def stdout() -> TextIO:
    """Return standard output, or what an `Outlet` has in its place."""
    own = outlet.get()
    return sys.stdout if own is None or own.stdout is None else own.stdout


def stderr() -> TextIO:
    """Return standard error, or what an `Outlet` has in its place."""
    own = outlet.get()
    return sys.stderr if own is None or own.stderr is None else own.stderr


def say(text: str, stream: TextIO | None = None) -> None:
    """Write a message and a line end. Control codes in it are shown, so the terminal does not execute them."""
    if stream is not None and stream is stderr():
        _keep(text, lambda: write(plain(text) + "\n", stderr()))
    write(plain(text) + "\n", stream)


def _keep(text: str, show: Callable[[], object]) -> None:
    if message_keepers and not is_in_step():
        for keep in message_keepers:
            keep(text, show)


def advise(text: str) -> None:
    """Give advice. A notebook shows standard error in red, which is for errors and for results that may be wrong."""
    if stdout() is not None:
        stdout().flush()  # What the program has printed comes first.
    if _notebook_display() is None:
        say(text, stderr())
    else:
        _display_message(text, _ADVICE)


def warn(text: str) -> None:
    """Show a warning, and let the header of the cell show that."""
    remarks.note_doubt(plain(text))
    highlight(text)


def highlight(text: str) -> None:
    """Write a warning to standard output. A notebook shows it apart from the prints."""
    # Code that redirects the stream expects it there.
    if _notebook_display() is None or not hasattr(stdout(), "set_parent"):
        say(text)
    else:
        stdout().flush()
        _display_message(text, _WARNING)


def _display_message(text: str, html: str) -> None:
    from html import escape  # Nodes do not need it.

    text = plain(text)
    show = partial(_notebook_display(), {"text/plain": text, "text/html": html.format(escape(text))}, raw=True)
    _keep(text, show)
    show()


def is_advice(data: Mapping[str, object]) -> bool:
    """Return whether `advise` has made an output of a notebook, given its data by MIME type."""
    return str(data.get("text/html")).startswith(_ADVICE.partition("{}")[0])


def is_warning(data: Mapping[str, object]) -> bool:
    """Return whether the data of an output is a warning from `highlight`."""
    return str(data.get("text/html")).startswith(_WARNING.partition("{}")[0])


def write(text: str, stream: TextIO | None = None) -> None:
    """Write a text with its control codes. Characters that the stream cannot encode are replaced.

    Args:
        stream: None: standard output, except for the parts that a step has written to standard error, and its figures.
    """
    if stream is None and not is_plain(text):
        for part in decode(text):
            replay(part)
        return
    stream = stream or stdout()
    if stream is not None:  # Programs without a console have none.
        encoding = _encoding(stream)
        stream.write(text if text.isascii() else text.encode(encoding, _ERRORS).decode(encoding))


def replay(part: Part) -> None:
    """Show a part of the output of a step, or pass it to the handlers of log records."""
    match part:
        case Text():
            _replay_text(part)
        case Figure():
            _show_figure(part.image)
        case Display():
            _show_display(part)
        case LogRecords():
            deliver(encode(part))


def without_repeats(printed: str, notes: set[str]) -> str:
    """Return the output of a step without the notes of this package that are in a set, and add its other notes.

    The set also counts figures. One note takes the place of all that are not shown. Advice is left out if the cell has
    given some.
    """
    if is_plain(printed):
        return printed

    def limited(figure: Figure) -> str:
        if _TOO_MANY in notes or _NO_NOTEBOOK in notes:
            return ""
        count = sum(note.startswith("figure ") for note in notes)
        if figure.image and count < MOST_FIGURES and _notebook_display() is not None:
            notes.add(f"figure {count}")
            return encode(figure)
        notes.add(_why_not_shown())
        return encode(Figure())

    def is_left_out(notice: Notice) -> bool:
        if is_repeat(notice, notes):
            return True
        # The output of a step passes here again when its cell shows it.
        return notice.is_advice and not is_in_step() and not remarks.may_advise()

    return without_notices(substitute(printed, Figure, limited), is_left_out)


def _show_figure(image: str) -> None:
    display = _notebook_display()
    if image and display is not None:
        forms, metadata = displayed_forms(image, current_formats())
        display(forms, raw=True, **({"metadata": metadata} if metadata else {}))
    else:
        say(_why_not_shown(), stderr())


def _show_display(value: Display) -> None:
    # A terminal shows its text. A chart of plotly has none.
    display = _notebook_display() if value.text else _shell_display()
    if display is None:
        write(unmarked(encode(value)), stdout())
        return
    forms = value.forms()
    options = {"metadata": forms.pop("metadata")} if "metadata" in forms else {}
    display({**forms, "text/plain": value.text}, raw=True, **options)


def _why_not_shown() -> str:
    return _NO_NOTEBOOK if _notebook_display() is None else _TOO_MANY


def _shell_display() -> Any:
    """Return the function `display` of IPython. None without its shell."""
    get_shell = getattr(sys.modules.get("IPython"), "get_ipython", None)
    return None if get_shell is None or get_shell() is None else _display()


def _notebook_display() -> Any:
    """Return the function `display` of IPython. None outside of a notebook."""
    get_shell = getattr(sys.modules.get("IPython"), "get_ipython", None)
    if get_shell is None or getattr(get_shell(), "kernel", None) is None:
        return None
    return _display()


def _display() -> Any:
    own = outlet.get()
    return getattr(builtins, "display", None) if own is None else own.display


def _replay_text(text: Text) -> None:
    notice = text.notice
    if notice is not None and is_in_step():
        # The notices of an inner loop stay data, so that the outer one shows each of them once.
        with issuing(notice):
            _write_to_its_stream(text)
        return
    if notice is not None:
        _keep(text.stored, partial(_write_to_its_stream, text))
        if notice.is_doubt:
            remarks.note_doubt(notice.text)
    _write_to_its_stream(text)


def _write_to_its_stream(text: Text) -> None:
    # A kernel sends the streams separately, which would change the order of the lines.
    stream = stderr() if text.is_error and not hasattr(stderr(), "set_parent") else stdout()
    if stream is not None and (shown := unmarked(text.stored)):
        write(shown, stream)


def readable(view: str) -> str:
    """Return a text view for standard output. Unless that has a Unicode encoding, its symbols become ASCII.

    This includes symbols that the encoding has. On Windows, the reader of a pipe often assumes another code page.
    """
    encoding = _encoding(sys.stdout)
    if view.isascii() or codecs.lookup(encoding).name.startswith("utf"):
        return view
    return _SYMBOLS.sub(lambda found: _DRAWN.get(found[0], found[0]), view).encode(encoding, _ERRORS).decode(encoding)


def write_json(value: object) -> None:
    """Write a value as one line of JSON, which has the same meaning in every encoding of standard output."""
    text = json.dumps(value, ensure_ascii=codecs.lookup(_encoding(sys.stdout)).name != "utf-8")
    write(_NOT_ASCII.sub(lambda found: found[0] if found[0].isprintable() else json.dumps(found[0])[1:-1], text) + "\n")


def never_fail_to_encode() -> None:
    """Let `print` replace characters like `write`. Only for programs of this package, which own the streams."""
    for stream in (sys.stdout, sys.stderr):
        # A stream that can be read captures the output for a caller of `main`, who needs its own handler to decode it.
        if isinstance(stream, io.TextIOWrapper) and not stream.readable():
            stream.reconfigure(errors=_ERRORS)


def _encoding(stream: TextIO) -> str:
    return getattr(stream, "encoding", None) or "utf-8"


def _replace(error: UnicodeError) -> tuple[str, int]:
    if not isinstance(error, UnicodeEncodeError):
        raise error
    characters = error.object[error.start : error.end]
    return "".join(_DRAWN.get(char) or ascii(char)[1:-1] for char in characters), error.end


codecs.register_error(_ERRORS, _replace)
