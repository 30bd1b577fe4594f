"""The widget that shows the progress of a wait in one line."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import traitlets

from mpreg_lab.view.drawing.legend import LOOKS
from mpreg_lab.view.formats.style import view_css
from mpreg_lab.view.summaries.outlook import Freshness
from mpreg_lab.workflow.record import RunStatus, StepStatus

from . import View, script, source

_STATES: list[StepStatus | Freshness] = [*map(StepStatus, RunStatus), Freshness.OUTDATED]
_LOOKS = {state: LOOKS[state] for state in _STATES}


class ProgressView(View):
    """Shows count, rate, time left and failures, with buttons.

    Args:
        cancel: Called when Cancel is pressed, on the thread that handles widget messages.
        show_details: Called with whether the full view should be shown, on the same thread.
        read_stack: Returns the stack of the stuck item, on the same thread.
        choose_loop: Called with the title of the parallel loop whose details should be shown, on the same thread.
    """

    _esm = script("progress_view.js")
    _css = source("run_view.css") + view_css(".mpreg-wait", {state: look.colours for state, look in _LOOKS.items()})

    line = traitlets.Dict().tag(sync=True)
    """A ProgressLine."""
    loop = traitlets.Dict().tag(sync=True)
    """While the details of a parallel loop are open: its `title`, its `lines`, a `note`, and the cell's `titles`."""
    marks = traitlets.Dict().tag(sync=True)
    is_open = traitlets.Bool().tag(sync=True)
    stack = traitlets.Unicode().tag(sync=True)

    def __init__(
        self,
        cancel: Callable[[], object],
        show_details: Callable[[bool], object],
        read_stack: Callable[[], str],
        choose_loop: Callable[[str], object],
    ) -> None:
        self._read_stack = read_stack
        self._choose_loop = choose_loop
        self._cancel, self._show_details = cancel, show_details
        super().__init__(marks={state.value: look.mark for state, look in _LOOKS.items()})

    def _handle(self, _widget: object, content: Any, _buffers: object) -> None:
        match content:
            case {"kind": "cancel"}:
                self._cancel()
            case {"kind": "details", "open": bool(is_open)}:
                self._show_details(is_open)
            case {"kind": "loop", "title": str(title)}:
                self._choose_loop(title)
            case {"kind": "stack", "open": bool(is_open)}:
                self.stack = self._read_stack() if is_open else ""
