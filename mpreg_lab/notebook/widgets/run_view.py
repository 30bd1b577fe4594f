"""The widget that shows the live view of a run."""

from __future__ import annotations

import contextlib
import contextvars
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain
from typing import Any

import msgspec
import traitlets

from mpreg_lab.errors import ClusterStoppedError, ConnectionLostError, MpregError
from mpreg_lab.types import StepName
from mpreg_lab.view.drawing.graph import (
    LIVE_STATES,
    WIDE_PX,
    Drawing,
    depends_on_page,
    is_too_wide,
    page_scene,
    picture,
    place_of,
)
from mpreg_lab.view.drawing.legend import LOOKS, outdated_results, shown_states
from mpreg_lab.view.formats.argument_previews import argument_previews
from mpreg_lab.view.formats.cells import Cell
from mpreg_lab.view.formats.style import counted, line, view_css
from mpreg_lab.view.formats.tracebacks import masked_parts
from mpreg_lab.view.formats.values import Preview, Rendered, encodable
from mpreg_lab.view.reports import state as summary
from mpreg_lab.view.reports.results_tab import ResultsPage, ResultsQuery
from mpreg_lab.view.reports.state import Estimate, Wanted
from mpreg_lab.view.summaries.alerts import alerts
from mpreg_lab.view.summaries.cell_lines import LinesRecord, by_lines
from mpreg_lab.view.summaries.joined_names import with_main_lines
from mpreg_lab.view.summaries.long_cells import is_long_cell
from mpreg_lab.view.summaries.statements import ObservedRecord
from mpreg_lab.view.summaries.step_states import MOST_LISTED, Squares, StepChanges, step_columns
from mpreg_lab.view.summaries.stretches import value_counts
from mpreg_lab.view.summaries.written_arguments import written_arguments
from mpreg_lab.workflow.model import Group, Step, Workflow
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepRecord
from mpreg_lab.workflow.steps.text import has_surrogates, plain

from . import View, script, source

_SMALL_STEPS = 100
"""For runs with fewer steps, all details are sent with each state. Otherwise, those that a page shows."""
_ALL_DETAILS_S = 0.01
"""If a run took this long per step, computing all details at its end adds little. They then need no kernel."""
_DETAIL_EVERY_S = 0.5
_NARROWEST_PX, _WIDEST_PX = 200, 1200
_REST = 50
"""Work that reads all rows is repeated after this multiple of its processor time."""


class _Pace:
    """Limits the share of time for a kind of work."""

    def __init__(self) -> None:
        self.due_s = 0.0

    @property
    def is_due(self) -> bool:
        return time.monotonic() >= self.due_s

    @contextlib.contextmanager
    def working(self, least_s: float = 0.0, rest: float = _REST) -> Iterator[None]:
        began_s = time.thread_time()
        yield
        self.due_s = time.monotonic() + max(least_s, rest * (time.thread_time() - began_s))


def _as_text(value: object, _widget: object) -> dict[str, str]:
    """Encode a trait in advance, because ipywidgets and the kernel would visit each of its items in Python."""
    return {"json": msgspec.json.encode(value).decode()} if value else {}


class RunView(View):
    """Shows the graph, results, timeline, latencies and steps of a run.

    Python sets the traits and JavaScript draws them. JavaScript only uses custom messages to communicate with Python,
    because an awaited cell on ipykernel 7.4 only receives the first change of a trait. Long data is sent on request and
    never stored in a trait, because traits are saved in the notebook.

    Args:
        workflow: Returns the workflow of the run, which provides the arguments of the steps.
        cancel: Called when Cancel is pressed, on the thread that handles widget messages.
        fetch: Fetches and renders the result of a step. Called on a separate thread, like `rerun`.
        result: Returns the result of a step that is an argument of another. Called on a separate thread.
        is_small: Returns whether a result is fetched as soon as its step is opened.
        is_released: Returns whether the result of a middle stage was too large to keep.
        compute: Like `fetch`, but computes such a result again.
        rerun: Runs the workflow again from a step on.
        rerun_failed: Runs the steps again that have not succeeded.
        rerun_outdated: Runs those too whose reused results are outdated.
        debug: Returns the line for a cell that debugs a step.
        step_at: Returns the step of a row without building the whole workflow.
        stack: Returns the stack of the running step in a row.
        items: Returns the content of the tab Results for the record that is shown. Called on a separate thread.
        refresh: Asks for a call of `update`, because a page has opened something that the last one lacks.
        folds_when_done: Whether the view folds to its first line when the run has succeeded.

    Attributes:
        has_output: See `visible_results`.
    """

    _esm = script("run_view.js")
    # Text, because anywidget keeps every widget whose style is a file.
    _css = "".join(map(source, ("run_view.css", "results_tab.css", "latency_tab.css", "fan_out_foot.css")))
    _css += source("loop_table.css") + source("line_boxes.css")
    _css += view_css(".mpreg-run", {state: LOOKS[state].colours for state in LIVE_STATES})

    _last_page_px = WIDE_PX
    """The width that a page has reported last. The next view begins with it, so that its graph need not move."""

    scene = traitlets.Dict().tag(sync=True, to_json=_as_text)
    """A Picture: the layout of the graph. Set when the steps are known, and when fan-outs are collapsed or expanded."""
    base = traitlets.Any(None).tag(sync=True, to_json=_as_text)
    """The StepColumns to which the state adds its rows. See StepChanges."""
    state = traitlets.Dict().tag(sync=True, to_json=_as_text)
    """A RunState."""
    detail = traitlets.Dict().tag(sync=True, to_json=_as_text)
    """A RunDetail."""
    actions = traitlets.List(traitlets.Unicode()).tag(sync=True)
    """The requests that Python can answer, such as `cancel` and `fetch`. The page shows buttons for them."""
    first_tab = traitlets.Unicode("Graph").tag(sync=True)
    """The tab that a new page shows."""
    folds_when_done = traitlets.Bool().tag(sync=True)
    reruns = traitlets.Dict().tag(sync=True)
    """The number of re-runs from this view, `count`, and a note about the last one, `text`.

    `outdated` is there if it reuses outdated results.
    """

    def __init__(
        self,
        record: RunRecord | None = None,
        results: Mapping[str, object] | None = None,
        *,
        workflow: Callable[[], Workflow | None] = lambda: None,
        cancel: Callable[[], object] | None = None,
        fetch: Callable[[str], object] | None = None,
        result: Callable[[str], object] | None = None,
        is_small: Callable[[StepRecord], bool] = lambda _: True,
        is_released: Callable[[str], bool] | None = None,
        compute: Callable[[str], object] | None = None,
        rerun: Callable[[str], object] | None = None,
        debug: Callable[[str], str] | None = None,
        rerun_failed: Callable[[], object] | None = None,
        rerun_outdated: Callable[[], object] | None = None,
        step_at: Callable[[int], Step | None] | None = None,
        stack: Callable[[int], str] | None = None,
        items: Callable[[RunRecord, ResultsQuery], ResultsPage] | None = None,
        refresh: Callable[[], object] = lambda: None,
        folds_when_done: bool = False,
    ) -> None:
        self.has_output = False
        self._workflow = workflow
        self._step_of_run = step_at
        self._stack = stack
        self._result, self._is_small = result, is_small
        self._is_released, self._compute = is_released, compute
        self._items = items
        self._refresh = refresh
        self._cancel, self._fetch, self._rerun, self._debug = cancel, fetch, rerun, debug
        self._rerun_failed, self._rerun_outdated = rerun_failed, rerun_outdated
        self._whole = RunRecord()
        self._record = self._whole
        """The record without the helper steps of a cell. The rows of the page are its rows."""
        self._count = 0
        """The number of steps in the scene."""
        self._groups: tuple[tuple[Group, ...], object] = (), None
        self._broken = False
        self._is_closed = False
        self._drawn: Drawing | None = None
        self._page_px = RunView._last_page_px
        self._has_grown = False
        self._chosen: dict[str, bool] = {}
        """Whether the folds that the user has collapsed or expanded are closed."""
        self._folded: dict[int, Sequence[int]] = {}
        self._squares: dict[int, Squares] = {}
        self._results: Mapping[str, object] = {}
        self._updated_s = 0.0
        self._changes = StepChanges()
        self._wanted: dict[str, Wanted] = {}
        """What each view of this widget shows."""
        self._estimate: tuple[float, Estimate | None] = 0.0, None
        """The latest estimate, with the time of the run at which it was made."""
        self._placing, self._detailing, self._estimating = _Pace(), _Pace(), _Pace()
        # The thread of the feed updates records, while the kernel's thread collapses and expands folds.
        self._lock = threading.Lock()
        possible = {
            "cancel": cancel,
            "fetch": fetch,
            "compute": compute,
            "rerun": rerun,
            "debug": debug,
            "rerun_failed": rerun_failed,
            "stack": stack,
            "items": items,
        }
        actions = [name for name, act in possible.items() if act is not None]
        super().__init__(actions=actions, folds_when_done=folds_when_done)
        if record is not None:
            self.update(record, results)

    def update(
        self,
        record: RunRecord,
        results: Mapping[str, object] | None = None,
        item_results: Mapping[str, Mapping[str, Cell]] | None = None,
    ) -> bool:
        """Show the current record. Return whether another call should follow although the run does not change.

        Can be called from any thread, at most 10 times per second. The record must not change during the call.

        Args:
            item_results: See `LinesRecord.item_results`.
        """
        # Send all together, because a state refers to the boxes of its scene.
        with self._lock, self.hold_sync():
            if self._is_closed:
                return False
            self._whole, record = record, with_main_lines(by_lines(record))
            if item_results and isinstance(record, LinesRecord):
                record.item_results = item_results
            if record.cell is not None and self._must_begin_anew(record):
                self._changes, self.base, self._placing = StepChanges(), None, _Pace()
                self._drawn, self._count = None, 0
            self._record, self._results = record, results or {}
            self._updated_s = time.monotonic()
            if len(record.table) < self._count:
                self._changes, self.base, self._placing = StepChanges(), None, _Pace()
            at_once = len(record.table) <= _SMALL_STEPS or record.status is not RunStatus.RUNNING
            if not self._is_placed and (at_once or self._placing.is_due):
                # The headline goes on meanwhile, but new steps should not stay out of sight for long.
                self._has_grown = self._drawn is not None
                with self._placing.working(rest=_REST / 2 * self._has_grown):
                    self._place()
            if self._has_grown and record.status is not RunStatus.RUNNING:
                # Boxes stay where they are while a graph grows, which needs more space than a layout of the whole.
                self._has_grown = False
                if self._drawn is not None and is_too_wide(self._drawn):
                    self._drawn = None
                    self._place()
            has_details = self._is_placed and (at_once or self._detailing.is_due)
            if has_details:
                self._show_details()
            self._show_state()
            # The bars of running steps grow.
            return not has_details or (record.status is RunStatus.RUNNING and self.shows("Timeline"))

    def _must_begin_anew(self, record: RunRecord) -> bool:
        """Whether the boxes of a cell change: a helper has failed, or the cache's reasons or the slow lines differ."""
        before = self._record
        if (record.status, record.duration_s) != (before.status, before.duration_s) and is_long_cell(record):
            return True
        if isinstance(record, ObservedRecord) and record.cell != before.cell:  # A loop has a new table or reason.
            return True
        if isinstance(record, ObservedRecord) and isinstance(before, ObservedRecord) and record.totals != before.totals:
            return True  # The label below a table counts the other items.
        names = before.table.names
        has_moved = record.table.names[: len(names)] != names
        return has_moved or (record.status is not before.status and bool(record.table.cache or before.table.cache))

    def close(self) -> None:
        """Close the widget. Later updates call none of its callbacks, whose run may have been released."""
        with self._lock:
            self._is_closed = True
        super().close()

    def show_alerts(self, record: RunRecord) -> None:
        """Update the alerts of the header. They change after the end too, so pass the record itself and no copy."""
        with self._lock:
            if not self._is_closed:
                self.alerts = encodable(msgspec.to_builtins(alerts(record)))

    def shows(self, tab: str) -> bool:
        """Return whether a page has this tab open."""
        return any(tab in view.parts for view in tuple(self._wanted.values()))

    def begin_again(self, text: str, *, has_outdated: bool = False) -> None:
        """Show another run of the same workflow from now on, and discard the fetched results of the previous one."""
        with self._lock:
            self._placing, self._detailing, self._estimating = _Pace(), _Pace(), _Pace()
            self._squares = {}
            self.reruns = {"count": self.reruns.get("count", 0) + 1, "text": text} | (
                {"outdated": True} if has_outdated else {}
            )

    def fold(self, names: set[str], *, closed: bool) -> None:
        """Collapse or expand these folds. Unknown names are ignored."""
        with self._lock:
            if not self.scene:
                return
            # The last choice comes last, because it has priority.
            earlier = {name: was_closed for name, was_closed in self._chosen.items() if name not in names}
            self._chosen = earlier | dict.fromkeys(names, closed)
            self._place_again()

    def fit(self, page_px: float) -> None:
        """Lay out the graph for a page of this width."""
        with self._lock:
            has_changed = page_px != self._page_px
            RunView._last_page_px = self._page_px = page_px
            if has_changed and not self._is_closed and self._drawn and depends_on_page(self._drawn):
                headline = self.state["headline"]  # It may say what the cell does before its run begins.
                with self.hold_sync():
                    self._place_again()
                    self.state = {**self.state, "headline": headline}

    def _place_again(self) -> None:
        self._drawn = None
        # As in `update`.
        with self.hold_sync():
            self._place()
            self._show_details()  # They have the facts of the boxes.
            self._show_state()

    def look(self, view: str, wanted: Wanted) -> None:
        """Send the details that a view of this widget shows, now and whenever they change."""
        with self._lock, self.hold_sync():
            before = self._wanted.pop(view, Wanted())
            self._wanted[view] = wanted  # The latest comes last.
            if wanted == before:
                return
            self._refresh()
            has_all = len(self._record.table) <= _SMALL_STEPS or (self._has_all_details and not wanted.steps)
            is_same_part = wanted.window == before.window and wanted.calls == before.calls
            if has_all and not self._withholds_values and is_same_part:
                return
            if not self._is_placed:
                self._place()
            self._show_details()
            self._show_state()
            if wanted.parts - before.parts:
                self._detailing = _Pace()  # The update that was asked for can bring results.

    # --- what the page asks ---

    def _handle(self, _widget: object, content: Any, _buffers: object) -> None:
        match content:
            case {"kind": "cancel"} if self._cancel is not None:
                self._cancel()
            case {"kind": "fold", "names": list(names), "closed": bool(closed)}:
                self.fold({name for name in names if isinstance(name, str)}, closed=closed)
            case {"kind": "width", "px": int(px)}:
                self.fit(float(min(max(px, _NARROWEST_PX), _WIDEST_PX)))
            case {"kind": "time"} if self.state:
                with self._lock, self.hold_sync():
                    self._show_state()
            case {"kind": "look", "view": str(view), "parts": list(parts), "steps": list(steps)}:
                given = {name: content[name] for name in ("listed", "window", "query", "calls") if name in content}
                given |= {"parts": parts, "steps": [step for step in steps if type(step) is int]}
                with contextlib.suppress(msgspec.ValidationError):
                    self.look(view, msgspec.convert(given, Wanted))
            case {"kind": "ask", "id": int(number), "what": str(what), "step": int(index)} if index in range(
                self._count
            ):
                self._answer_soon(number, partial(self._answer, what, index))
            case {"kind": "items", "id": int(number), "query": query} if self._items is not None:
                self._answer_soon(number, partial(self._results_page, query))

    def _results_page(self, query: object) -> dict[str, Any]:
        assert self._items is not None
        return {"page": msgspec.to_builtins(self._items(self._record, msgspec.convert(query, ResultsQuery)))}

    def _answer_soon(self, number: int, find: Callable[[], dict[str, Any]]) -> None:
        """Reply from a separate thread, so that the kernel does not wait for a node."""

        def answer() -> None:
            try:
                found = find()
            except ClusterStoppedError, ConnectionLostError:
                found = {"error": "The cluster has stopped, or cannot be reached. Start one, and run this cell again."}
            except Exception as exc:  # noqa: BLE001 - unpickling, a user's function: the page shows it
                found = {"error": f"{type(exc).__name__}: {line(str(exc), 500)}"}
            self.send({"kind": "answer", "id": number, **encodable(found)})

        # The context identifies the message that is answered.
        here = contextvars.copy_context().run
        threading.Thread(target=here, args=(answer,), name="mpreg-answer", daemon=True).start()

    def _answer(self, what: str, row: int) -> dict[str, Any]:
        step = StepRecord(self._record.table, row)
        is_other_line = self._whole.other_lines is not None and step.name not in self._whole.steps
        match what:
            case "released" if is_other_line:
                return {"is_released": False}
            case "result" if is_other_line and not step.name.isidentifier():
                return {"error": "This line has no result of its own. Its variables are in the tab Results."}
            case "compute" | "stack" | "rerun" | "debug" if is_other_line:
                return {"error": "This line is no step of the run. To repeat it, run the cell again."}
            case "result" if self._fetch is not None:
                return {"result": msgspec.to_builtins(self._fetch(step.name))}
            case "small_result" if self._fetch is not None:
                return self._answer("result", row) if self._is_small(step) else {}
            case "released" if self._is_released is not None:
                return {"is_released": self._is_released(step.name)}
            case "compute" if self._compute is not None:
                return {"result": msgspec.to_builtins(self._compute(step.name))}
            case "stack" if self._stack is not None:
                return {"stack": plain(self._stack(self._row_in_run(row)))}
            case "arguments" | "large_arguments":
                return {"arguments": msgspec.to_builtins(self._arguments(row, is_asked=what != "arguments"))}
            case "alive":
                return {}
            case "printed":
                return {"printed": plain(step.printed)}
            case "rerun" if self._rerun is not None:
                self._rerun(step.name)
                return {}
            case "rerun_failed" if self._rerun_failed is not None:
                self._rerun_failed()
                return {}
            case "rerun_outdated" if self._rerun_outdated is not None:
                self._rerun_outdated()
                return {}
            case "debug" if self._debug is not None:
                return {"command": self._debug(step.name)}
            case "trace":
                trace = plain(step.failure.traceback) if step.failure else ""
                return {"trace": msgspec.to_builtins(masked_parts(trace))}
        return {"error": f"This view cannot answer {line(what, 40)!r}"}

    def _arguments(self, row: int, *, is_asked: bool) -> dict[str, Preview | None]:
        def result_of(name: StepName) -> object:
            source = self._whole.steps.get(name)
            if self._result is None or source is None or not source.status.succeeded:
                raise MpregError(f"{name!r} has no result")
            if not (is_asked or self._is_small(source)):
                raise LookupError(name)
            return self._result(name)

        if isinstance(self._record, ObservedRecord):
            return self._results_of_lines(self._record, row)
        step = self._step_at(row)
        return {} if step is None else argument_previews(step, self._whole, result_of)

    def _results_of_lines(self, record: ObservedRecord, row: int) -> dict[str, Preview | None]:
        """Return previews of the arguments that earlier lines have assigned, unless they have changed since."""
        found: dict[str, Preview | None] = {}
        for position, argument in enumerate(written_arguments(record, row)):
            source = argument.pieces[0].step
            if self._fetch is not None and source is not None and record.table.status[source].succeeded:
                shown = self._fetch(record.table.names[source])
                if isinstance(shown, Rendered) and not shown.note and shown.preview.type_name != "str":
                    found[str(position)] = shown.preview
        return found

    # --- helpers ---

    @property
    def _is_placed(self) -> bool:
        """Whether the scene has all steps of the record."""
        record = self._record
        return len(record.table) == self._count and (record.other_groups, record.items) == self._groups

    @property
    def _has_all_details(self) -> bool:
        count = len(self._record.table)
        if count > MOST_LISTED:
            return False
        return count <= _SMALL_STEPS or (self._record.duration_s or 0.0) >= count * _ALL_DETAILS_S

    @property
    def _withholds_values(self) -> bool:
        """Whether results and arguments are only sent after a click."""
        return self._record.cell is not None and not self._record.cell.shows_results

    def _row_in_run(self, row: int) -> int:
        if self._record is self._whole:
            return row
        return self._whole.table.names.index(self._record.table.names[row])

    def _place(self) -> None:
        record = self._record
        self._count, self._groups = len(record.table), (record.other_groups, record.items)
        self._broken = has_surrogates("".join(_names(record)))
        self._drawn = page_scene(record, self._chosen, self._drawn, self._page_px)
        workflow = self._workflow() if self._count <= _SMALL_STEPS and not self._withholds_values else None
        self.scene = self._sendable(picture(record, workflow, self._drawn))
        self._folded = {i: box.steps for i, box in enumerate(self._drawn.nodes) if box.count > 1 or box.table}
        self._squares = {}

    def _show_state(self) -> None:
        table = self._record.table
        boxes = () if self._drawn is None else self._drawn.nodes
        loops = {} if self._drawn is None else self._drawn.loops
        states = shown_states(self._record) if loops else ()
        tables = {str(box): each.of(self._record, states) for box, each in loops.items()}
        if self._count > MOST_LISTED:
            rows = {box.steps[0] for box in boxes}.union(map(int, self.detail.get("plans", ())))
            rows.update(step for box in boxes if box.has_lines for step in box.steps)
            rows.update(step for each in tables.values() for row in each.rows for step in row.steps)
            self.base, steps = None, step_columns(table, sorted(row for row in rows if row < len(table)))
        else:
            for_graph = not any(view.steps or "Steps" in view.parts for view in self._wanted.values())
            for_graph &= not self._has_all_details
            base, steps = self._changes.update(table, self._count, for_graph=for_graph)
            if base is not None:
                self.base = base
        if not self._squares:
            self._squares = {i: Squares(box.steps, box.tiles.steps) for i, box in enumerate(boxes) if box.tiles}
        outdated = set(outdated_results(self._record))
        squares = {str(i): each.of(table, outdated) for i, each in self._squares.items()}
        widths = [box.width for box in boxes]
        places = {str(i): place for i, box in enumerate(boxes) if (place := place_of(self._record, box))}
        state = summary.state(self._record, self._folded, widths, steps, self._estimated, squares, tables, places)
        if self._record.status is RunStatus.RUNNING:
            state["now_s"] += round(time.monotonic() - self._updated_s, 1)  # Clocks on the page go on from here.
        self.state = self._sendable(state)

    def _estimated(self, record: RunRecord) -> Estimate | None:
        if len(record.table) <= _SMALL_STEPS or record.status is not RunStatus.RUNNING or self._estimating.is_due:
            with self._estimating.working(rest=2 * _REST):
                self._estimate = record.now_s, summary.estimate(record)
        at_s, found = self._estimate
        return found and Estimate(max(0.0, found.left_s - (record.now_s - at_s)), found.at_least)

    def _show_details(self) -> None:
        wanted = Wanted(everything=self._has_all_details)
        for view in self._wanted.values():
            wanted = Wanted(
                wanted.parts | view.parts,
                wanted.steps | view.steps,
                wanted.everything,
                wanted.listed | view.listed,
                view.window if "Timeline" in view.parts else wanted.window,
                view.query if "Steps" in view.parts else wanted.query,
                view.calls if "Latency" in view.parts else wanted.calls,
            )
        # A user who looks at a chart accepts more load.
        with self._detailing.working(_DETAIL_EVERY_S, _REST / 2 if wanted.parts else _REST):
            record, results = self._record, self._results
            found = summary.detail(record, results, wanted, self._step_at, self._drawn, has_output=self.has_output)
            self.detail = self._sendable(found)

    def _step_at(self, row: int) -> Step | None:
        if self._whole.other_lines is not None and self._record.table.names[row] not in self._whole.steps:
            return None
        if self._step_of_run is not None:
            return self._step_of_run(self._row_in_run(row))
        workflow = self._workflow()
        name = self._record.table.names[row]
        return next((step for step in workflow.steps if step.name == name), None) if workflow else None

    def _sendable(self, told: Any) -> Any:
        """Replace surrogates, which messages cannot contain."""
        return encodable(told) if self._broken else told

    def __repr__(self) -> str:
        return f"RunView({counted(self._count, 'step')})"


def _names(record: RunRecord) -> Iterator[str]:
    """Yield all names in the record that users have chosen and that were not checked."""
    yield record.name
    yield from (group.name for group in record.other_groups)
    table = record.table
    yield from table.names if record.items is None else (record.items.line,)
    yield from chain(value_counts(table.functions), *value_counts(table.resources))
