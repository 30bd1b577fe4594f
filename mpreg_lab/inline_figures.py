"""Figures in the form that the inline backend of a notebook gives them, also if another process draws them.

The image of a figure is always a PNG file. For a kernel, the other forms follow it as JSON, which viewers ignore.
"""

from __future__ import annotations

import io
import json
import struct
import sys
from base64 import b64decode, b64encode
from typing import Any, NamedTuple

import msgspec

_MEDIA_TYPES = {
    "png": "image/png",
    "retina": "image/png",
    "png2x": "image/png",
    "svg": "image/svg+xml",
    "jpg": "image/jpeg",
    "jpeg": "image/jpeg",
    "pdf": "application/pdf",
}
_SEPARATOR = b"\0mpreg_lab forms\0"


class Formats(NamedTuple):
    """The settings of the inline backend.

    Attributes:
        names: Such as "retina" and "svg".
        options: Keyword arguments of `savefig`.
    """

    names: tuple[str, ...] = ("png",)
    options: tuple[tuple[str, Any], ...] = ()


class _Forms(msgspec.Struct, frozen=True):
    text: str
    others: dict[str, str] = {}
    size_px: tuple[int, int] | None = None
    """The size on the page, if the image has more pixels."""


def current_formats() -> Formats:
    """Return the settings of this process. Outside of IPython, the defaults."""
    get_shell = getattr(sys.modules.get("IPython"), "get_ipython", None)
    shell = None if get_shell is None else get_shell()
    if shell is None:
        return Formats()
    # `set_matplotlib_formats` only registers these functions. Before the first figure, there is only the configuration.
    figure_class = getattr(sys.modules.get("matplotlib.figure"), "Figure", None)
    names = []
    options: dict[str, Any] = {}
    for formatter in shell.display_formatter.formatters.values():
        keywords = getattr(formatter.type_printers.get(figure_class), "keywords", None)
        if keywords is not None:
            options = dict(keywords)
            options.pop("base64", None)
            names.append(options.pop("fmt", "retina"))
    if not names and "InlineBackend" in shell.config:
        configured = shell.config["InlineBackend"]
        chosen = configured.get("figure_format") or configured.get("figure_formats") or ()
        names = [chosen] if isinstance(chosen, str) else list(chosen) if isinstance(chosen, set | list | tuple) else []
        given = configured.get("print_figure_kwargs")
        options = given if isinstance(given, dict) else {}
    plain = [(name, value) for name, value in options.items() if isinstance(value, str | int | float | None)]
    return Formats(tuple(sorted(_MEDIA_TYPES.keys() & names)) or ("png",), tuple(plain))


def image_of(figure: Any, formats: Formats | None) -> str:
    """Draw a figure, and return the result in Base64.

    Args:
        formats: None: it is not for a kernel.
    """
    if formats is None:
        return b64encode(_drawn(figure, "png", {})).decode()
    options = dict(formats.options)
    is_doubled = not {"retina", "png2x"}.isdisjoint(formats.names)
    png = _drawn(figure, "png", {"dpi": 2 * figure.dpi} | options if is_doubled else options)
    others = {}
    for name in formats.names:
        if _MEDIA_TYPES[name] != "image/png":
            data = _drawn(figure, name, options)
            others[_MEDIA_TYPES[name]] = (data if name == "svg" else b64encode(data)).decode()
    width_px, height_px = struct.unpack(">II", png[16:24])
    forms = _Forms(repr(figure), others, (width_px // 2, height_px // 2) if is_doubled else None)
    return b64encode(png + _SEPARATOR + json.dumps(msgspec.to_builtins(forms)).encode()).decode()


def _drawn(figure: Any, name: str, options: dict[str, Any]) -> bytes:
    file = io.BytesIO()
    defaults = {"dpi": "figure", "bbox_inches": "tight", "facecolor": "auto", "edgecolor": "auto"}
    figure.savefig(file, format=name, **(defaults | options))
    return file.getvalue()


def displayed_forms(image: str, formats: Formats) -> tuple[dict[str, str], dict[str, Any]]:
    """Return the result of `image_of` by media types, and the metadata.

    A step can print anything, and the cache can have a figure from other settings. So only these formats are used.
    """
    try:
        png, _, text = b64decode(image).partition(_SEPARATOR)
        forms = msgspec.json.decode(text, type=_Forms)
    except ValueError, msgspec.MsgspecError:
        return {"image/png": image, "text/plain": "<Figure>"}, {}
    wanted = {_MEDIA_TYPES[name] for name in formats.names}
    data = {kind: form for kind, form in forms.others.items() if kind in wanted}
    metadata = {}
    if "image/png" in wanted or not data:
        data["image/png"] = b64encode(png).decode()
        if forms.size_px is not None:
            metadata["image/png"] = {"width": forms.size_px[0], "height": forms.size_px[1]}
    return {"text/plain": forms.text, **data}, metadata
