"""Widgets for runs and clusters. Python computes the displayed data, and JavaScript draws it."""

from __future__ import annotations

import contextlib
import re
import sys
import threading
import uuid
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import anywidget
import ipywidgets
import traitlets
from IPython.core.getipython import get_ipython

from mpreg_lab.system import IN_BROWSER
from mpreg_lab.view.reports.saved_copies import marked

_IMPORT = re.compile(r'^import \{[^}]*\} from "\./(\w+\.js)";\n', re.MULTILINE)
_EXPORT = re.compile(r"^export (?!default)", re.MULTILINE)


class _Code(ipywidgets.Widget):  # type: ignore[misc]  # ipywidgets has no hints
    """The code of a class of views. A notebook is saved with the state of each widget, so they share this one."""

    script = traitlets.Unicode().tag(sync=True)
    style = traitlets.Unicode().tag(sync=True)


_codes: dict[tuple[str, str], _Code] = {}


def _shared_code(script: str, style: str) -> _Code | None:
    """Return the widget with this code. None: each view needs its own, as in marimo, JupyterLite and Colab."""
    if IN_BROWSER or "google.colab" in sys.modules or getattr(get_ipython(), "kernel", None) is None:
        return None
    code = _codes.get((script, style))
    if code is None or code.comm is None:  # Users can close all widgets.
        code = _codes[script, style] = _Code(script=script, style=style)
    return code


class View(anywidget.AnyWidget):
    """A widget whose page sends custom messages to `_handle`."""

    saved = traitlets.Dict().tag(sync=True)
    """Changes when there is a new output for saved notebooks. See `offer_saved`."""
    alerts = traitlets.List(traitlets.Dict()).tag(sync=True)
    """The Alerts of its header."""
    _comm_id = traitlets.Unicode().tag(sync=True)
    """The `model_id`, which anywidget hides from scripts. See slow_page.js and saved_output.js."""
    _code = traitlets.Instance(_Code, allow_none=True).tag(sync=True, **ipywidgets.widget_serialization)
    """Where loader.js finds the script and the style."""
    _esm: str
    _css: str

    def __init__(self, **traits: object) -> None:
        self._sending = threading.RLock()
        comm_id = uuid.uuid4().hex
        self._own_code = str(self._esm), str(self._css)
        code = _shared_code(*self._own_code)
        if code is not None:
            self._esm, self._css = source("loader.js"), ""
        super().__init__(model_id=comm_id, _comm_id=comm_id, _code=code, **traits)
        self._saved_output: Callable[[], dict[str, str]] | None = None
        self._received_early = deque[object]()
        self.on_msg(self._receive_from_kernel)
        if IN_BROWSER:
            from mpreg_lab import browser

            # JupyterLite holds messages of widgets back until the running cell has ended, but not those of a channel.
            name = browser.receive(lambda content: self._handle(self, content, []))
            self.add_traits(channel=traitlets.Unicode(name).tag(sync=True))

    @contextlib.contextmanager
    def hold_sync(self) -> Iterator[None]:
        """Send changes together. ipywidgets would drop those that another thread makes while they are sent."""
        with self._sending, super().hold_sync():
            yield

    def notify_change(self, change: Any) -> None:
        """Send a change, unless this thread holds it back."""
        with self._sending:
            super().notify_change(change)

    def as_copy(self, bundle: dict[str, str], *, is_awaiting: bool = False) -> dict[str, str]:
        """Return the data of an output that this view hides while it is on the page.

        Args:
            is_awaiting: Whether `offer_saved` replaces the output.
        """
        if "text/html" not in bundle:
            return bundle
        return bundle | {"text/html": marked(bundle["text/html"], self._comm_id, is_awaiting=is_awaiting)}

    def offer_saved(self, output: Callable[[], dict[str, str]]) -> None:
        """Let a page that was reloaded replace the output that is awaiting. The kernel cannot update it any more.

        Args:
            output: Returns the new data by MIME type. It is only called for such a page.
        """
        if self.comm is not None:
            self._saved_output = output
            self.saved = {"version": self.saved.get("version", 0) + 1}

    def receive_early(self, content: object) -> None:
        """Handle a custom message that the kernel has yet to deliver. It is ignored then."""
        self._received_early.append(content)
        self._receive(self, content, [])

    def _receive_from_kernel(self, widget: object, content: Any, buffers: object) -> None:
        if self._received_early and self._received_early[0] == content:
            self._received_early.popleft()
        else:
            self._receive(widget, content, buffers)

    def _receive(self, widget: object, content: Any, buffers: object) -> None:
        if content == {"kind": "saved"} and self._saved_output is not None:
            # It goes on awaiting, because that page misses later updates too.
            self.send({"kind": "saved", "data": self.as_copy(self._saved_output(), is_awaiting=True)})
        elif content == {"kind": "code"}:
            with self.hold_sync():
                self._esm, self._css = self._own_code
        else:
            self._handle(widget, content, buffers)

    def close(self) -> None:
        """Close the widget and its layout, which ipywidgets would keep."""
        self._saved_output = None
        self.layout.close()
        super().close()

    def _handle(self, _widget: object, content: Any, _buffers: object) -> None:
        raise NotImplementedError


def source(name: str) -> str:
    """The text of a file in this folder."""
    return (Path(__file__).parent / name).read_text(encoding="utf-8")


def script(name: str) -> str:
    """The module `name` with all modules that it imports.

    anywidget sends the browser one text per widget, which has no URL to resolve relative imports from. A script could
    create blob: URLs for the modules at load time, but that would be a second loader to maintain. So the modules are
    written one after the other, without their imports and exports. Hence two modules of a widget cannot use the same
    top-level name, and imports must have the form `import { a, b } from "./module.js"`. The tests load each widget in
    Node.js, which fails if a module breaks either rule.
    """
    texts: dict[str, str] = {}
    _add(name, texts)
    return "\n".join(texts.values())


def _add(name: str, texts: dict[str, str]) -> None:
    text = source(name)
    for imported in _IMPORT.findall(text):
        if imported not in texts:
            _add(imported, texts)
    texts[name] = _EXPORT.sub("", _IMPORT.sub("", text))
