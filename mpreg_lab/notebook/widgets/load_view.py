"""The widget that shows a load test."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec
import traitlets

from mpreg_lab.view.drawing.legend import LOOKS
from mpreg_lab.view.formats.style import view_css
from mpreg_lab.view.formats.values import encodable
from mpreg_lab.view.summaries.load import LoadState
from mpreg_lab.workflow.record import RunStatus, StepStatus

from . import View, script, source

_NARROWEST_PX = 360
_WIDEST_PX = 4000
_LOOKS = {state: LOOKS[state] for state in map(StepStatus, RunStatus)}


class LoadView(View):
    """Shows the finding, the charts and the levels.

    Args:
        cancel: Called when Cancel is pressed, on the thread that handles widget messages.
        open_run: Called with the outcome of the request to show, or with an empty text, on the same thread.
        resize: Called with the width that the charts have in the page, on the same thread.
    """

    _esm = script("load_view.js")
    _css = source("run_view.css") + source("load_view.css")
    _css += view_css(".mpreg-wait", {state: look.colours for state, look in _LOOKS.items()})

    state = traitlets.Dict().tag(sync=True)
    """A LoadState."""
    pictures = traitlets.List(traitlets.List(traitlets.Unicode())).tag(sync=True)
    """The description and the SVG of each chart."""
    marks = traitlets.Dict().tag(sync=True)

    def __init__(
        self, cancel: Callable[[], object], open_run: Callable[[str], object], resize: Callable[[int], object]
    ) -> None:
        self._cancel, self._open_run, self._resize = cancel, open_run, resize
        super().__init__(marks={state.value: look.mark for state, look in _LOOKS.items()})

    def update(self, state: LoadState, pictures: Mapping[str, str]) -> None:
        """Show these texts and charts."""
        with self.hold_sync():
            self.state = encodable(msgspec.to_builtins(state))
            self.pictures = encodable(list(pictures.items()))

    def _handle(self, _widget: object, content: Any, _buffers: object) -> None:
        match content:
            case {"kind": "cancel"}:
                self._cancel()
            case {"kind": "open", "outcome": str(outcome)}:
                self._open_run(outcome)
            case {"kind": "resize", "width": int(width_px)}:
                self._resize(min(max(width_px, _NARROWEST_PX), _WIDEST_PX))
