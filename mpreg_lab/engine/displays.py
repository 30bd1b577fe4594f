"""Puts what a step shows with `display` of IPython into its output, where it keeps its place among the prints."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import wraps
from typing import Any

from mpreg_lab.inline_figures import displayed_forms
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.workflow.steps.output_codec import DISPLAY_KEY, Display, Text
from mpreg_lab.workflow.steps.text import whole

from .figures import painter
from .output import LIMIT, current_output, failure

_METHODS = {
    "text/html": "_repr_html_",
    "text/markdown": "_repr_markdown_",
    "text/latex": "_repr_latex_",
    "image/svg+xml": "_repr_svg_",
    "image/png": "_repr_png_",
    "image/jpeg": "_repr_jpeg_",
    "application/json": "_repr_json_",
}
_WIDGET = "application/vnd.jupyter.widget-view+json"


def display(*values: Any, raw: bool = False, metadata: Mapping[str, Any] | None = None, **_: object) -> None:
    """Take the place of `display` in node processes. Only the first values of a run are more than text."""
    printed = current_output()
    if printed is not None and printed.recorder is not None:
        printed.recorder.display(values, {"raw": raw, "metadata": metadata})
        return
    for value in values:
        is_figure = hasattr(type(value), "savefig") and hasattr(type(value), "get_children")
        if printed is not None and is_figure:
            part = printed.figures.part_for(value)
            if isinstance(part, Text) or not part.image:
                sys.stdout.write(part.stored if isinstance(part, Text) else f"{value!r}\n")
                continue
            forms, details = displayed_forms(part.image, painter.formats)
            forms["text/plain"] = repr(value)
        elif raw:
            forms, details = value, {}
        else:
            forms, details = _forms(value)
        if _WIDGET in forms:
            sys.stderr.write("a node process cannot display a widget. Create it in a cell without the magic\n")
        is_rich = bool(forms.keys() - {"text/plain"})
        if not (is_rich and _add(forms, {**details, **(metadata or {})}, painter.display_key)):
            missing = f"[{next(iter(forms))} is not shown]" if is_rich else ""  # A chart of plotly has no text.
            sys.stdout.write(f"{forms.get('text/plain', missing)}\n")


@contextmanager
def displays_in_output() -> Iterator[None]:
    """Let steps on threads display into their output too, while a cell is there to show it."""
    holder = object()
    _patches.hold(holder)
    try:
        yield
    finally:
        _patches.release(holder)


class ExceptSteps:
    """Stands in front of the publisher of `%%capture` until its end, which must not get what steps display."""

    def __init__(self, publisher: Any) -> None:
        self._publisher = publisher

    def publish(self, data: Any, metadata: Any = None, *args: Any, **options: Any) -> None:
        """Add the data to the output of the current step, or else pass it on."""
        _publish_in_steps(type(self._publisher).publish)(self._publisher, data, metadata, *args, **options)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._publisher, name)


def _add(forms: Mapping[str, Any], metadata: Mapping[str, Any] | None, key: str) -> bool:
    """Add a value to the output of the current step. Return False if it has no place there."""
    printed = current_output()
    if printed is not None and printed.recorder is not None:
        printed.recorder.display((dict(forms),), {"raw": True, "metadata": metadata})
        return True
    if printed is None or _WIDGET in forms or printed.figures.has_cleared or not printed.figures.may_display():
        return False
    rich = dict(forms)
    text = whole(str(rich.pop("text/plain", "")))
    if metadata:
        rich["metadata"] = metadata
    try:
        printed.show(Display.of(rich, text, key))
    except TypeError, ValueError:  # A form is not JSON.
        return False
    return True


def _forms(value: object) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the forms of a value and their metadata. IPython's formatter is slow to import, and a node may lack it."""
    forms: dict[str, Any] = {"text/plain": repr(value)}
    metadata: dict[str, Any] = {}
    if len(forms["text/plain"]) >= LIMIT:
        return forms, metadata
    bundle, details = _rendered(value, "_repr_mimebundle_", include=None, exclude=None)
    if isinstance(bundle, dict):
        forms |= bundle
        metadata |= details
    for kind, method in _METHODS.items():
        if kind in forms:
            continue
        form, details = _rendered(value, method)
        if form is not None:
            forms[kind] = whole(form) if isinstance(form, str) else form
        if details:
            metadata[kind] = details
    return forms, metadata


def _rendered(value: object, method: str, **options: None) -> tuple[Any, dict[str, Any]]:
    """Return one form of a value, or None, and its metadata."""
    render = getattr(type(value), method, None)
    if not callable(render):
        return None, {}
    try:
        form = render(value, **options)
    except NotImplementedError:  # For IPython, it means that there is no such form.
        return None, {}
    except Exception as error:  # noqa: BLE001 - user code. As in a notebook, it is shown and fails no line.
        cause = f"{type(error).__name__}: {failure(error).message}"
        sys.stderr.write(f"display() cannot use {type(value).__name__}.{method}, which raised {cause}\n")
        return None, {}
    match form:
        case tuple((data, dict() | None as metadata)):
            return data, metadata or {}
    return form, {}


def _publish_in_steps(original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def publish(self: Any, data: Any, metadata: Any = None, *args: Any, **options: Any) -> None:
        # A display with an id must exist at once, because the step may update it.
        if options.get("transient") or not _add(data, metadata, DISPLAY_KEY):
            original(self, data, metadata, *args, **options)

    return publish


def _clear_in_steps(original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def clear_output(*args: Any, **options: Any) -> None:
        if (printed := current_output()) is not None:
            printed.figures.has_cleared = True
        original(*args, **options)

    return clear_output


def _of_publisher(module: Any) -> list[Patch]:
    kind = module.ZMQDisplayPublisher
    return [Patch(kind, "publish", _publish_in_steps), Patch(kind, "clear_output", _clear_in_steps)]


_patches = Patches({"ipykernel.zmqshell": _of_publisher})
