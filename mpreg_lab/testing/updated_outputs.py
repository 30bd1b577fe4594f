"""Gives nbval the last content of our outputs, as a saved notebook has it.

A slow cell shows a note, and later updates that output with the view of its run. nbval ignores updates, so it would
compare the results of a cell only while the cell is fast.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from .saved_messages import Output

NOTE = '<div class="mpreg-saved-note">'
"""The beginning of a progress line, or of the note for a run in progress."""
_ID = "mpreg_lab_display_id"


class Updates:
    """Takes the place of the function with which nbval receives the messages of its kernel."""

    def __init__(self, receive: Callable[..., dict[str, Any]]) -> None:
        self._receive = receive
        self._cells: dict[str, str] = {}
        """The request that has displayed each note, by the id of the note."""

    def __call__(self, *args: Any, **kwargs: Any) -> dict[str, Any]:
        """Return the next message. An update of a note becomes a further output, which `with_updates` merges."""
        message = self._receive(*args, **kwargs)
        content = message["content"]
        display_id = (content.get("transient") or {}).get("display_id")
        if display_id is None:
            return message
        request = message["parent_header"].get("msg_id", "")
        if message["msg_type"] == "display_data" and content["data"].get("text/html", "").startswith(NOTE):
            self._cells[display_id] = request
        if self._cells.get(display_id) == request:
            message["msg_type"] = "display_data"
            content["metadata"] = {**content.get("metadata", {}), _ID: display_id}
        return message


def with_updates(outputs: Sequence[Output]) -> list[Output]:
    """Return the outputs of a cell, with the last update of each note in the place of that note."""
    merged = {output.get("metadata", {}).get(_ID, position): output for position, output in enumerate(outputs)}
    return list(merged.values())
