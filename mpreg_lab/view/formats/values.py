"""Convert Python values to short text, tables and rich output."""

from __future__ import annotations

import base64
import inspect
import re
import reprlib
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from io import BytesIO
from itertools import groupby, islice
from numbers import Number
from types import FunctionType
from typing import Any, Literal

import msgspec

from mpreg_lab.types import StepName
from mpreg_lab.workflow.model import SENT_FUNCTION, Ref, Step
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.steps.keywords import written_kwargs
from mpreg_lab.workflow.steps.masking import Mask, are_word_counts, may_name_secret
from mpreg_lab.workflow.steps.text import plain, whole
from mpreg_lab.workflow.steps.variable_texts import MOST_SETTINGS

from .spreads import float_text
from .style import clip, counted, line

_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]+")
RICH_METHODS = {
    "": "_repr_mimebundle_",
    "image/png": "_repr_png_",
    "image/jpeg": "_repr_jpeg_",
    "image/svg+xml": "_repr_svg_",
    "text/html": "_repr_html_",
}
"""The methods that a notebook calls to get a value as a MIME type. The first one returns several types."""
_CELL = 80
_COLUMNS = 12
_FRAME_COLUMNS = 20
"""Of a wider DataFrame, the first and the last columns are shown, as pandas does."""
_ROWS = 10
_FEW_ITEMS = 6
_ITEM_WIDTH = 200
SWEEP_ROWS = 200
PICTURES = 12
"""The most figures that are shown of one fan-out."""

_FloatText = Callable[[float], str]


class Preview(msgspec.Struct, frozen=True):
    """A preview of a value.

    Attributes:
        kind: Whether the preview consists of `text`, or of `columns` and `rows`.
        type_name: The name of its class.
        note: The size of the value, such as `180 rows, 6 columns`. May be empty.
        numeric: For each column, whether it contains numbers.
        cut: Whether the preview is truncated.
        rich: Whether the value has an HTML or image representation.
    """

    kind: Literal["text", "table"]
    type_name: str
    note: str = ""
    text: str = ""
    columns: tuple[str, ...] = ()
    numeric: tuple[bool, ...] = ()
    rows: tuple[tuple[str, ...], ...] = ()
    cut: bool = False
    rich: bool = False


class Sweep(list[dict[str, object]]):
    """The results of a fan-out with its parameters. The preview has more rows than that of a list."""


class ShownResult:
    """A placeholder for a result of which only the preview is available."""

    def __init__(self, preview: Preview) -> None:
        self.preview = preview

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ShownResult) and self.preview == other.preview

    def __hash__(self) -> int:
        return hash(self.preview)

    def __repr__(self) -> str:
        note = f", {self.preview.note}" if self.preview.note else ""
        return f"ShownResult({self.preview.type_name}{note})"


def result_preview(value: object, limit: int = 2000, name: str = "") -> Preview:
    """Return a preview of about `limit` characters, without secrets and memory addresses. Never raises.

    Args:
        name: That of its variable.
    """
    return masked(_any_preview(value, limit, float_text), name)


def rounded_preview(value: object, limit: int = 2000) -> Preview:
    """Return a preview with six digits and without a mask. Files and the outputs that nbval compares have this form."""
    return _any_preview(value, limit, "{:.6g}".format)


def masked(preview: Preview, name: str = "", mask: Mask | None = None) -> Preview:
    """Return a preview without secrets, given the name of its variable."""
    mask = mask or Mask()
    columns = masked_columns(mask, preview.columns, list(zip(*preview.rows, strict=False)), name)
    return msgspec.structs.replace(preview, text=mask(preview.text, name), rows=tuple(zip(*columns, strict=True)))


def masked_columns(
    mask: Mask, headings: Sequence[str], columns: Sequence[Sequence[Any]], name: str
) -> list[Sequence[Any]]:
    """Return columns without secrets. The name of a cell is its heading, its key, or that of the variable."""
    pairs = zip(headings, columns, strict=False)
    found = [mask.column(cells, name if heading == "result" else heading, are_results=True) for heading, cells in pairs]
    if len(found) < 2 or headings[0]:
        return found
    keys = columns[0]
    if any(map(may_name_secret, keys)):
        found[1:] = [cells if are_word_counts(cells, keys) else list(map(mask, cells, keys)) for cells in found[1:]]
    if len(found) == 2:  # A dict or a Series.
        found[1] = mask.column(found[1], name, are_results=True)
    return found


def _any_preview(value: object, limit: int, as_text: _FloatText) -> Preview:
    if type(value) is ShownResult:
        return value.preview
    try:
        shown = _preview(value, limit, as_text)
        return msgspec.structs.replace(shown, rich=True) if is_rich(value) else shown
    except Exception as exc:  # noqa: BLE001 - __repr__, __len__ and the like are a user's functions
        return Preview("text", line(type(value).__name__), text=_unreadable(value, exc))


def first_results(results: Mapping[str, object], done: int, total: int) -> ShownResult:
    """Return a table that stands for the results of a fan-out, given the first ones by the titles of their steps."""
    note = f"{done:,} of {counted(total, 'result')}"
    return ShownResult(_table([], ("step", "result"), results.items(), note, len(results) < done, _PREVIEW, float_text))


def is_rich(value: object) -> bool:
    """Return whether the value has an HTML or image representation."""
    names = ("savefig", *RICH_METHODS.values())
    return _is_axes(value) or any(callable(getattr(type(value), name, None)) for name in names)


def is_picture(value: object) -> bool:
    """Return whether the value is a figure or an image."""
    names = ("savefig", *(name for kind, name in RICH_METHODS.items() if kind.startswith("image/")))
    return _is_axes(value) or any(callable(getattr(type(value), name, None)) for name in names)


def _is_axes(value: object) -> bool:
    """Return whether the value is a plot of matplotlib, as `DataFrame.plot` and seaborn return it."""
    axes = getattr(sys.modules.get("matplotlib.axes"), "Axes", None)
    return axes is not None and issubclass(type(value), axes)


def encodable(value: Any) -> Any:
    """Replace lone surrogates in plain data, because files and messages cannot contain them."""
    if isinstance(value, str):
        return whole(value)
    if isinstance(value, dict):
        return {encodable(key): encodable(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [encodable(item) for item in value]
    return value


def short_text(value: object, limit: int, special: Mapping[type, Callable[[Any], str]] | None = None) -> str:
    """Return the value as text of about `limit` characters, or only the size of large data. Never raises.

    Args:
        special: Functions that format instances of certain classes, at any depth.
    """
    try:
        if type(value).__module__.partition(".")[0] in ("pandas", "numpy") and hasattr(value, "shape"):
            size = " \N{MULTIPLICATION SIGN} ".join(f"{n:,}" for n in value.shape)
            return f"{type(value).__name__} of {size}" if size else _short_repr(value, limit)
        return str(Mask()(_short_repr(value, limit, special or {})))
    except Exception as exc:  # noqa: BLE001 - __repr__ and the like are a user's functions
        return _unreadable(value, exc)


def item_text(value: Any) -> str:
    """Return a value in one line. Of a row, a group or a small array, the contents tell more than the size."""
    text = short_text(value, _ITEM_WIDTH, {Ref: lambda ref: f"<result of {ref.step}>"})
    pandas = sys.modules.get("pandas")
    numpy = sys.modules.get("numpy")
    if pandas is not None and isinstance(value, pandas.Series):
        text += f": {_first_entries(value)}"
    elif pandas is not None and isinstance(value, pandas.DataFrame) and len(value):
        text += f", whose first row is {_first_entries(value.iloc[0])}"
    elif numpy is not None and type(value) is numpy.ndarray and 0 < value.size <= _FEW_ITEMS:
        text += f": {short_text(value.tolist(), _ITEM_WIDTH)}"
    text = plain(text.replace("\n", " "))
    return clip(text, _ITEM_WIDTH)


def call_text(step: Step | None, *, with_results: bool = True) -> str:
    """Return the arguments of a step in one line. For an item of a loop, that is its value.

    Args:
        with_results: Whether to include the arguments that contain results of other steps, which are not known here.
    """
    if step is None:
        return ""
    named = [("", value) for value in with_item_first(_written_args(step)[:_FEW_ITEMS])]
    mask, kwargs = Mask(), islice(written_kwargs(step.kwargs), _FEW_ITEMS)
    named += [(f"{name}=", mask.argument(value, name)) for name, value in kwargs]
    texts = [name + item_text(value) for name, value in named if with_results or not _shows_result(value)]
    return line(", ".join(texts), _ITEM_WIDTH)


def with_item_first(args: Sequence[Any]) -> list[Any]:
    """Return the arguments of an item of a loop. Those after the first may be the same for all, as a password is."""
    return [*args[:1], *map(Mask().argument, args[1:])]


def _shows_result(value: Any) -> bool:
    found: list[Ref] = []

    def note(ref: Ref) -> str:
        found.append(ref)
        return ""

    short_text(value, _ITEM_WIDTH, {Ref: note})
    return bool(found)


def _written_args(step: Step) -> tuple[Any, ...]:
    """Leave out secrets, and a function that is sent with the step, such as a lambda or the code of a line."""
    return masked_args(_function_of(step), step.args[1:] if step.function == SENT_FUNCTION else step.args)


def _function_of(step: Step) -> object:
    """Return the function of a step. None if the program has none of that name."""
    if step.function == SENT_FUNCTION and step.args:
        return step.args[0]
    return getattr(sys.modules.get("__main__"), "__dict__", {}).get(step.function)


def masked_args(function: object, args: tuple[Any, ...]) -> tuple[Any, ...]:
    """Hide the positional arguments of a call whose parameters have the names of secrets."""
    if type(function) is not FunctionType:
        return args
    names = function.__code__.co_varnames[: function.__code__.co_argcount]
    return (*map(Mask(), args, names), *args[len(names) :]) if any(map(may_name_secret, names)) else args


def _first_entries(series: Mapping[Any, Any]) -> str:
    entries = [
        f"{short_text(label, 40)}: {short_text(Mask()(value, label), 40)}"
        for label, value in islice(series.items(), _FEW_ITEMS)
    ]
    if len(series) > _FEW_ITEMS:
        entries.append("...")
    return f"{{{', '.join(entries)}}}"


def _preview(value: object, limit: int, as_text: _FloatText) -> Preview:
    name, library = type(value).__name__, type(value).__module__.partition(".")[0]
    if library == "pandas" and name in ("DataFrame", "Series"):
        return _frame(value, limit, as_text)
    if isinstance(value, Mapping) and value:
        return _mapping(value, limit, as_text)
    if isinstance(value, (list, tuple)) and value and all(isinstance(v, Mapping) and v for v in value[:_ROWS]):
        return _records(value, limit, as_text)
    if isinstance(value, str):
        text, note = plain(value[:limit]), counted(len(value), "character")
        return Preview("text", line(name), note, text=text, cut=len(value) > limit)
    note = ""
    if library == "numpy" and name == "ndarray":
        note = f"shape {value.shape}, {value.dtype}"  # type: ignore[attr-defined]
    elif isinstance(value, (bytes, bytearray, memoryview)):
        note = counted(len(value), "byte")
    elif isinstance(value, (list, tuple, set, frozenset, Mapping)):
        note = counted(len(value), "item")
        if isinstance(value, (list, tuple)) and value and (layout := _layout(value[0])):
            alike = all(type(item) is type(value[0]) and _layout(item) == layout for item in value)
            if alike and len(value) > 1:
                text = f"{len(value):,} \N{MULTIPLICATION SIGN} {line(type(value[0]).__name__)} of {layout}"
                return Preview("text", line(name), note, text=text)
    # numpy abbreviates arrays of more than 1,000 numbers, but an array of objects can still be long.
    text = _short_repr(value, limit)
    return Preview("text", line(name), note, text=clip(plain(text), limit), cut=len(text) > limit)


def _frame(value: Any, limit: int, as_text: _FloatText) -> Preview:
    frame = value if hasattr(value, "columns") else value.to_frame()
    head = frame.iloc[:_ROWS]
    half = _FRAME_COLUMNS // 2
    is_wide = frame.shape[1] > _FRAME_COLUMNS
    if is_wide:
        head = head.iloc[:, [*range(half), *range(-half, 0)]]
    levels = frame.index.nlevels if any(name is not None for name in frame.index.names) else 1
    index = ["" if name is None else str(name) for name in frame.index.names][:levels]
    if axis := ", ".join(str(name) for name in frame.columns.names if name is not None):
        index[-1] = f"{index[-1]} \\ {axis}".lstrip()
    columns = list(head.columns)
    rows = []
    for label, *cells in head.itertuples(name=None):
        if is_wide:
            cells.insert(half, "…")
        rows.append((*(label if levels > 1 else (label,)), *cells))
    if is_wide:
        columns.insert(half, "…")
    note = f"{counted(len(frame), 'row')}, {counted(frame.shape[1], 'column')}"
    return _table(value, [*index, *columns], rows, note, frame.shape != head.shape, limit, as_text)


def _mapping(value: Mapping[Any, Any], limit: int, as_text: _FloatText) -> Preview:
    note, items = counted(len(value), "item"), list(islice(value.items(), _ROWS))
    cut = len(value) > len(items)
    if all(isinstance(v, Mapping) and v for _, v in items):
        columns = _keys(v for _, v in items)
        rows = ((k, *(v.get(c, "") for c in columns)) for k, v in items)
        return _table(value, ["", *columns], rows, note, cut, limit, as_text)
    return _table(value, ["", "value"], items, note, cut, limit, as_text)


def _records(value: Sequence[Mapping[Any, Any]], limit: int, as_text: _FloatText) -> Preview:
    head = value[: SWEEP_ROWS if isinstance(value, Sweep) else _ROWS]
    columns = _keys(head)
    note = f"{counted(len(value), 'row')}, {counted(len(_keys(head, None)), 'column')}"
    cut = len(value) > len(head) or any(len(row) > len(columns) for row in head)
    return _table(
        value[:0], columns, (tuple(row.get(c, "") for c in columns) for row in head), note, cut, limit, as_text
    )


def _keys(rows: Iterable[Mapping[Any, Any]], limit: int | None = _COLUMNS) -> list[Any]:
    return list(islice(dict.fromkeys(key for row in rows for key in islice(row, limit)), limit))


def _table(
    value: object,
    header: Sequence[Any],
    rows: Iterable[Sequence[Any]],
    note: str,
    cut: bool,
    limit: int,
    as_text: _FloatText,
) -> Preview:
    cells = [tuple(row) for row in rows]
    numeric = (
        all(isinstance(row[i], Number) and not isinstance(row[i], bool) for row in cells) for i in range(len(header))
    )
    width = max(8, min(_CELL, limit // max(1, min(_ROWS, len(cells)) * len(header))))
    return Preview(
        "table",
        line(type(value).__name__),
        note,
        columns=tuple(line(str(column), _CELL) for column in header),
        numeric=tuple(numeric),
        rows=tuple(tuple(_cell(item, width, as_text) for item in row) for row in cells),
        cut=cut,
    )


def _cell(value: object, width: int, as_text: _FloatText) -> str:
    if isinstance(value, float):
        return as_text(value)
    if as_text is float_text and isinstance(value, Number):
        width = _CELL  # Many columns must not cost a number its digits.
    return line(value if isinstance(value, str) else _short_repr(value, width), width)


def _short_repr(value: object, limit: int, special: Mapping[type, Callable[[Any], str]] = {}) -> str:
    short = _Repr(special)
    short.maxother = short.maxstring = short.maxlong = max(limit, 20)
    short.maxlist = short.maxtuple = short.maxset = short.maxfrozenset = short.maxdeque = short.maxarray = 50
    short.maxdict = 50
    return short.repr(value)


class _Repr(reprlib.Repr):
    """A Repr without memory addresses, which only processes as much as it shows."""

    def __init__(self, special: Mapping[type, Callable[[Any], str]]) -> None:
        super().__init__()
        self._special = special

    def repr1(self, x: Any, level: int) -> str:
        special = self._special.get(type(x))
        if special is None and level < self.maxlevel and (layout := _layout(x)):
            return f"<{line(type(x).__name__)}: {layout}>"
        return super().repr1(x, level) if special is None else special(x)

    def repr_str(self, x: str, level: int) -> str:
        if len(x) + 2 > self.maxstring:  # Without its middle, a secret would not be recognized.
            x = Mask()(x if len(x) <= 2 * _PREVIEW else x[:_PREVIEW] + x[-_PREVIEW:])
        return super().repr_str(x, level)

    def repr_instance(self, x: Any, level: int) -> str:
        try:
            text = repr(x)
        except Exception as exc:  # noqa: BLE001 - a user's function
            return _unreadable(x, exc)
        return clip(_ADDRESS.sub("", text), self.maxother)


def _layout(value: Any) -> str:
    """Return the shape and type of an array or a table. Empty for other values, and if its items fit into a line."""
    shape = getattr(value, "shape", None) if hasattr(type(value), "shape") else None
    if not isinstance(shape, tuple) or not all(type(n) is int for n in shape):
        return ""
    if len(shape) < 2 and sum(shape) <= _FEW_ITEMS and not hasattr(value, "index"):
        return ""
    kind = getattr(value, "dtype", None) if hasattr(type(value), "dtype") else None
    return f"shape {tuple(shape)}" + ("" if kind is None else f", {line(str(kind), 40)}")


def _unreadable(value: object, exc: Exception) -> str:
    return f"<{line(type(value).__name__)}: cannot be shown, {type(exc).__name__}>"


LIMIT = 4_000_000
"""The maximum size of HTML (characters) and images (bytes) that are sent to a page."""
POLICY = "default-src 'none'; img-src data:; style-src 'unsafe-inline' data:; font-src data:"
"""The content security policy of pages with HTML of users and libraries: no scripts, and no network access."""
_HEAD = (
    f'<!doctype html><meta charset="utf-8"><meta http-equiv="Content-Security-Policy" content="{POLICY}"><style>'
    ":root{color-scheme:light dark}body{margin:0;font:12px/1.45 system-ui,sans-serif}"
    "table{border-collapse:collapse;border:0}"
    "th,td{padding:3px 8px;border:0;border-bottom:1px solid rgb(128 128 128 / 30%);text-align:right}</style>"
)
_PREVIEW = 20_000
_TABLE_ROWS = re.compile(r"<(?:tr|p|li|h\d)\b")
_ROW_PX, _LEAST_PX, _UNKNOWN_PX = 25, 40, 200
_MOST_PX = 1600
"""Enough for the 60 rows that pandas displays at most."""


class Rendered(msgspec.Struct, frozen=True):
    """The representation of a value that is sent to a page.

    Attributes:
        preview: Text or a table. Longer if there is neither HTML nor an image.
        html: A page with the HTML representation of the value, to be displayed in a sandbox.
        height_px: The approximate height of the HTML.
        image: A data URI.
        note: The reason why something is omitted. May be empty.
    """

    preview: Preview
    html: str = ""
    height_px: int = 0
    image: str = ""
    note: str = ""


def rendered(value: object) -> Rendered:
    """Return an image, HTML, or a long text preview, whichever is available first. Never raises."""
    try:
        return _rendered(value)
    except Exception as exc:  # noqa: BLE001 - how a value shows itself is a user's function
        note = f"Its own representation cannot be displayed: {line(f'{type(exc).__name__}: {exc}', 200)}"
        return Rendered(result_preview(value, _PREVIEW), note=note)


def _rendered(value: object) -> Rendered:
    bundle = _bundle(value)
    too_long = next((kind for kind, data in bundle.items() if len(data) > LIMIT), None)
    if too_long is not None:
        note = f"Its {too_long} representation is too long to display: {counted(len(bundle[too_long]), 'character')}."
        return Rendered(result_preview(value, _PREVIEW), note=note)
    for kind in ("image/png", "image/jpeg", "image/svg+xml"):
        if kind in bundle:
            return Rendered(result_preview(value), image=data_uri(bundle[kind], kind))
    if "text/html" in bundle:
        html = str(bundle["text/html"])
        rows = len(_TABLE_ROWS.findall(html))
        height_px = max(_LEAST_PX, min(_MOST_PX, 12 + _ROW_PX * rows)) if rows else _UNKNOWN_PX
        return Rendered(result_preview(value), _HEAD + html, height_px)
    return Rendered(result_preview(value, _PREVIEW))


def _bundle(value: object) -> Mapping[str, str | bytes]:
    """Return the representations by MIME type, like IPython does. Matplotlib figures must be rendered explicitly."""
    if isinstance(value, type):
        return {}
    if _is_axes(value):
        value = value.figure.figure  # type: ignore[attr-defined]  # Twice, because the first may be a subfigure.
    found: dict[str, Any] = {}
    bundle = getattr(value, RICH_METHODS[""], None)
    if callable(bundle):
        made = bundle()
        found |= made[0] if isinstance(made, tuple) else made
    for kind, name in RICH_METHODS.items():
        show = getattr(value, name, None)
        if kind and kind not in found and callable(show):
            made = show()
            found[kind] = made[0] if isinstance(made, tuple) else made
    found = {kind: data for kind, data in found.items() if isinstance(data, (str, bytes)) and data}
    if not found and callable(getattr(value, "savefig", None)):
        file = BytesIO()
        value.savefig(file, format="png", bbox_inches="tight")  # type: ignore[attr-defined]
        found["image/png"] = file.getvalue()
    return found


def data_uri(data: str | bytes, kind: str = "image/svg+xml") -> str:
    """Return a data URI for the `src` of an `<img>`. Images in other formats than SVG are base64 text or bytes."""
    if isinstance(data, str) and kind != "image/svg+xml":
        return f"data:{kind};base64,{''.join(data.split())}"
    raw = data.encode() if isinstance(data, str) else data
    return f"data:{kind};base64,{base64.b64encode(raw).decode()}"


MOST_ARGUMENTS = 12
_FIRST = 0xF0000
"""A reference is replaced by one private-use character until the text has been truncated."""


class Piece(msgspec.Struct, frozen=True, omit_defaults=True):
    """A part of an argument. `step` is the index of the step that a reference points to."""

    text: str
    step: int | None = None


class Argument(msgspec.Struct, frozen=True):
    """An argument of a step. `name` is that of its parameter, or else its position from 1."""

    name: str
    pieces: tuple[Piece, ...]


def arguments(
    step: Step, index: Mapping[StepName, int], limit: int = 120, record: RunRecord | None = None
) -> tuple[Argument, ...]:
    """Return the arguments of a step, each as text of about `limit` characters.

    Long argument lists are truncated.

    Args:
        record: The record of the step's run, which has the titles of the steps of stages.
    """
    named = named_arguments(step)
    mask = Mask()
    # Items stay. In a cell, `masked_step` has replaced the other arguments of a fan-out.
    items = 0 if not step.name.endswith("]") else 1 if record is None or record.cell is None else MOST_ARGUMENTS
    shown = tuple(
        Argument(line(name, 40), _pieces((mask if at < items else mask.argument)(value, name), index, limit, record))
        for at, (name, value) in enumerate(named[:MOST_ARGUMENTS])
    )
    more = len(named) - MOST_ARGUMENTS
    return (*shown, Argument("…", (Piece(f"and {more} more"),))) if more > 0 else shown


def named_arguments(step: Step) -> list[tuple[str, Any]]:
    """Return the arguments of a step with the names of their parameters. An unknown name is the position from 1."""
    args = _written_args(step)
    return [*zip(parameter_names(_function_of(step), len(args)), args, strict=True), *written_kwargs(step.kwargs)]


def parameter_names(function: Any, count: int) -> list[str]:
    """Return the names under which a function receives so many positional arguments."""
    try:
        parameters = list(inspect.signature(function).parameters.values())
    except Exception:  # noqa: BLE001  # It is unknown, has no signature, or computes that with code of the user.
        parameters = []
    names = [each.name for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD][:count]
    rest = next((each.name for each in parameters if each.kind is each.VAR_POSITIONAL), None)
    return names + [f"{rest}[{at - len(names)}]" if rest else str(at + 1) for at in range(len(names), count)]


def may_have_text(value: Any) -> bool:
    """Whether a view of a value may show a text. Of tables and arrays, it shows the size."""
    if type(value) in (list, tuple, set, frozenset, dict):
        parts = islice(value.values() if type(value) is dict else value, MOST_SETTINGS)
        return any(type(part) in (list, dict) or may_have_text(part) for part in parts)
    is_plain = value is None or isinstance(value, Number | range | Ref | type | FunctionType)
    return isinstance(value, str) or not (is_plain or hasattr(type(value), "shape"))


def _text_of(ref: Ref, record: RunRecord | None) -> str:
    words = "" if record is None or ref.run is not None else record._in_words(ref.step)
    return words + str(ref).removeprefix(ref.step) if words else str(ref)


def _pieces(value: Any, index: Mapping[StepName, int], limit: int, record: RunRecord | None) -> tuple[Piece, ...]:
    found: list[Ref] = []

    def stand_in(ref: Ref) -> str:
        found.append(ref)
        return chr(_FIRST + len(found) - 1)

    text = line(short_text(value, limit, {Ref: stand_in}), limit)
    refs = {chr(_FIRST + i): ref for i, ref in enumerate(found)}
    return tuple(
        Piece("".join(part)) if ref is None else Piece(line(_text_of(ref, record)), index.get(ref.step))
        for ref, part in groupby(text, key=refs.get)
    )
