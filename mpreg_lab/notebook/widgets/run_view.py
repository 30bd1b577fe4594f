"""The widget that shows the live view of a run."""

from __future__ import annotations

import contextvars
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgspec
import traitlets

from mpreg_lab.types import StepName
from mpreg_lab.view import state as summary
from mpreg_lab.view.graph import LIVE_STATES, Drawing, is_too_wide, page_scene, picture
from mpreg_lab.view.legend import LOOKS
from mpreg_lab.view.state import trace_parts
from mpreg_lab.view.style import counted, line, view_css
from mpreg_lab.view.values import encodable
from mpreg_lab.workflow.model import Group, Workflow
from mpreg_lab.workflow.record import RunRecord, RunStatus
from mpreg_lab.workflow.text import has_surrogates, plain

from . import View, script, source

_SMALL_STEPS = 100
"""For runs with fewer steps, the details are sent as often as the state."""
_DETAIL_EVERY_S = 0.5


class RunView(View):
    """Shows the graph, results, timeline, latencies and steps of a run.

    Python sets the traits and JavaScript draws them. JavaScript only uses custom messages to communicate with Python,
    because an awaited cell on ipykernel 7.4 only receives the first change of a trait. Long data is sent on request and
    never stored in a trait, because traits are saved in the notebook.

    Args:
        workflow: Returns the workflow of the run, which provides the arguments of the steps.
        cancel: Called when Cancel is pressed, on the thread that handles widget messages.
        fetch: Fetches and renders the result of a step. Called on a separate thread, like `rerun`.
        rerun: Runs the workflow again from a step on.
        rerun_failed: Runs the steps again that have not succeeded.
        debug: Returns the line for a cell that debugs a step.
    """

    _esm = script("run_view.js")
    # Text, because anywidget keeps every widget whose style is a file.
    _css = source("run_view.css") + view_css(".mpreg-run", {state: LOOKS[state].colours for state in LIVE_STATES})

    scene = traitlets.Dict().tag(sync=True)
    """A Picture: the layout of the graph. Set when the steps are known, and when fan-outs are collapsed or expanded."""
    state = traitlets.Dict().tag(sync=True)
    """A RunState."""
    detail = traitlets.Dict().tag(sync=True)
    """A RunDetail."""
    actions = traitlets.List(traitlets.Unicode()).tag(sync=True)
    """The requests that Python can answer, such as `cancel` and `fetch`. The page shows buttons for them."""
    reruns = traitlets.Dict().tag(sync=True)
    """The number of re-runs from this view, `count`, and a note about the last one, `text`."""

    def __init__(
        self,
        record: RunRecord | None = None,
        results: Mapping[str, object] | None = None,
        *,
        workflow: Callable[[], Workflow | None] = lambda: None,
        cancel: Callable[[], object] | None = None,
        fetch: Callable[[str], object] | None = None,
        rerun: Callable[[str], object] | None = None,
        debug: Callable[[str], str] | None = None,
        rerun_failed: Callable[[], object] | None = None,
    ) -> None:
        self._workflow = workflow
        self._cancel, self._fetch, self._rerun, self._debug = cancel, fetch, rerun, debug
        self._rerun_failed = rerun_failed
        self._record = RunRecord()
        self._names: list[StepName] = []
        self._groups: tuple[Group, ...] = ()
        self._broken = False
        self._drawn: Drawing | None = None
        self._has_grown = False
        self._chosen: dict[str, bool] = {}
        """Whether the folds that the user has collapsed or expanded are closed."""
        self._folded: dict[int, list[int]] = {}
        self._detail_at_s = float("-inf")
        # The thread of the feed updates records, while the kernel's thread collapses and expands folds.
        self._lock = threading.Lock()
        possible = {"cancel": cancel, "fetch": fetch, "rerun": rerun, "debug": debug, "rerun_failed": rerun_failed}
        super().__init__(actions=[name for name, act in possible.items() if act is not None])
        if record is not None:
            self.update(record, results)

    def update(self, record: RunRecord, results: Mapping[str, object] | None = None) -> None:
        """Show the current record.

        Can be called from any thread, at most 10 times per second. The record must not change during the call.
        """
        # Send all together, because a state refers to the boxes of its scene.
        with self._lock, self.hold_sync():
            self._record = record
            if len(record.steps) != len(self._names) or record.groups != self._groups:
                self._names, self._groups = list(record.steps), record.groups
                self._broken = any(map(has_surrogates, _names(record)))
                self._has_grown = self._drawn is not None
                self._place()
            if self._has_grown and record.status is not RunStatus.RUNNING:
                # Boxes stay where they are while a graph grows, which needs more space than a layout of the whole.
                self._has_grown = False
                if self._drawn is not None and is_too_wide(self._drawn):
                    self._drawn = None
                    self._place()
            self.state = self._state()
            now_s = time.monotonic()
            often = len(record.steps) <= _SMALL_STEPS or record.status is not RunStatus.RUNNING
            if often or now_s - self._detail_at_s >= _DETAIL_EVERY_S:
                self.detail = self._sendable(summary.detail(record, results or {}))
                self._detail_at_s = now_s

    def begin_again(self, text: str) -> None:
        """Show another run of the same workflow from now on, and discard the fetched results of the previous one."""
        with self._lock:
            self._detail_at_s = float("-inf")
            self.reruns = {"count": self.reruns.get("count", 0) + 1, "text": text}

    def fold(self, names: set[str], *, closed: bool) -> None:
        """Collapse or expand these folds. Unknown names are ignored."""
        with self._lock:
            if not self.scene:
                return
            # The last choice comes last, because it has priority.
            earlier = {name: was_closed for name, was_closed in self._chosen.items() if name not in names}
            self._chosen = earlier | dict.fromkeys(names, closed)
            self._drawn = None
            # As in `update`.
            with self.hold_sync():
                self._place()
                self.state = self._state()

    # --- what the page asks ---

    def _handle(self, _widget: object, content: Any, _buffers: object) -> None:
        match content:
            case {"kind": "cancel"} if self._cancel is not None:
                self._cancel()
            case {"kind": "fold", "names": list(names), "closed": bool(closed)}:
                self.fold({name for name in names if isinstance(name, str)}, closed=closed)
            case {"kind": "ask", "id": int(number), "what": str(what), "step": int(index)} if index in range(
                len(self._names)
            ):
                self._answer_soon(number, what, self._names[index])

    def _answer_soon(self, number: int, what: str, step: StepName) -> None:
        """Reply from a separate thread, so that the kernel does not wait for a node."""

        def answer() -> None:
            self.send({"kind": "answer", "id": number, **encodable(self._answer(what, step))})

        # The context identifies the message that is answered.
        here = contextvars.copy_context().run
        threading.Thread(target=here, args=(answer,), name="mpreg-answer", daemon=True).start()

    def _answer(self, what: str, step: StepName) -> dict[str, Any]:
        try:
            match what:
                case "result" if self._fetch is not None:
                    return {"result": msgspec.to_builtins(self._fetch(step))}
                case "alive":
                    return {}
                case "printed":
                    return {"printed": plain(self._record.steps[step].printed)}
                case "rerun" if self._rerun is not None:
                    self._rerun(step)
                    return {}
                case "rerun_failed" if self._rerun_failed is not None:
                    self._rerun_failed()
                    return {}
                case "debug" if self._debug is not None:
                    return {"command": self._debug(step)}
                case "trace":
                    failure = self._record.steps[step].failure
                    return {"trace": msgspec.to_builtins(trace_parts(plain(failure.traceback) if failure else ""))}
        except Exception as exc:  # noqa: BLE001 - unpickling, a user's function: the page shows it
            return {"error": f"{type(exc).__name__}: {line(str(exc), 500)}"}
        return {"error": f"This view cannot answer {line(what, 40)!r}"}

    # --- helpers ---

    def _place(self) -> None:
        self._drawn = page_scene(self._record, self._chosen, self._drawn)
        self.scene = self._sendable(picture(self._record, self._workflow(), self._drawn))
        boxes = enumerate(self.scene["nodes"])
        self._folded = {i: box["steps"] for i, box in boxes if len(box["steps"]) > 1}

    def _state(self) -> Any:
        widths = [box["width"] for box in self.scene.get("nodes", ())]
        return self._sendable(summary.state(self._record, self._folded, widths))

    def _sendable(self, told: Any) -> Any:
        """Replace surrogates, which messages cannot contain."""
        return encodable(told) if self._broken else told

    def __repr__(self) -> str:
        return f"RunView({counted(len(self._names), 'step')})"


def _names(record: RunRecord) -> Iterator[str]:
    """Yield all names in the record that users have chosen and that were not checked."""
    yield record.name
    yield from (group.name for group in record.groups)
    for step in record.steps.values():
        yield from (step.name, step.plan.function, *step.plan.resources)
