"""Writes the log of a loop for its views. Only the first iterations get an entry, and the others are counted.

The log has a bounded size, however long the loop is. It keeps short descriptions of values, and not the values. Its
views may read it while the loop runs.

The table of nested loops has a row for each combination. Where an iteration is not a single combination, its inner
loop gets a log of its own, in one of three ways: its site calls `adopt`, plain code reads its items through
`watch_inner`, or the replay of the iteration calls `note_replayed`. Otherwise, the table says that it lacks rows.
"""

from __future__ import annotations

import ast
import linecache
import math
from collections import ChainMap
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from numbers import Number
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.parallel_loops.analysis.division import DividedLoop, LoopPart, lines_in
from mpreg_lab.parallel_loops.analysis.liveness import bound_by, jumps_in
from mpreg_lab.parallel_loops.analysis.sweep_levels import Place, opened, place_of_loop, sweep_levels
from mpreg_lab.parallel_loops.runtime.planning.meter import Stopwatch
from mpreg_lab.support import remarks
from mpreg_lab.view.formats.cells import cells_of
from mpreg_lab.workflow.loop_log import Cells, InnerLoop, LoggedBatch, LoggedIteration, LoggedLine, LoopLog
from mpreg_lab.workflow.steps.notices import NoticeKind, as_notices

from .combinations import combinations_of, comprehension_of, has_combinations, listed_items
from .outcomes import Outcomes, variables_in, variables_of_task

if TYPE_CHECKING:
    from mpreg_lab.parallel_loops.runtime.reading.prefetch import Iteration
    from mpreg_lab.parallel_loops.worker.results import BatchResult
    from mpreg_lab.workflow.record import RunRecord

MOST_ENTRIES = 2000
MOST_COMBINATIONS = 10_000
"""The same for nested loops."""
_MOST_BRIEF_COMBINATIONS = 200
"""So many brief iterations of inner loops are logged if the cell has no view. With a view, they are `MOST_ENTRIES`."""
_BRIEFEST_S = 200e-6
"""An entry takes some microseconds. Briefer iterations in the notebook get none, because most such loops stay there."""
_DESCRIBED = 200
"""A sweep of brief iterations logs about so many if its items are data such as arrays. Describing these takes long."""


@dataclass
class _Room:
    """How many further iterations the inner loops of a sweep may log, and how many of these may be brief."""

    left: int
    brief: int

    def __bool__(self) -> bool:
        return self.left > 0 and self.brief > 0


class Logbook:
    """The iterations of a loop have their turns in order, so `log.done` is the number of the current one.

    Args:
        variables: Returns those of a `for` statement. None: the loop appends its results to `values`.

    Attributes:
        assigned: Variables that the current iteration is known to have assigned.
        is_detailed: Whether the next stretch in the notebook should have entries.
        is_sweep: Whether it should have them however brief its iterations are, because its cell shows a table of them.
        has_view: Whether its cell has a view.
        has_tasks: Whether the items are the tasks of a call of scikit-learn.
        has_cached_requests: Whether an iteration from the cache has asked a service when it ran.
        has_effects: Whether an iteration on a node or from the cache has used a file or a service.
    """

    def __init__(
        self, title: str, node: Any, variables: Callable[[], Mapping[str, Any]] | None, values: list[Any]
    ) -> None:
        self.log = LoopLog(title, runtime.time())
        self._node = node
        self._variables = variables
        self._values = values
        self._began_s = runtime.monotonic()
        self._outcomes: Outcomes | None = None
        self.assigned: set[str] = set()
        self.is_detailed = True
        self.is_sweep = False
        self.has_view = False
        self.has_tasks = False
        self.has_cached_requests = False
        self.has_effects = False
        self._has_large_items = False
        self._next_to_send = 0
        self._stretch_from = 0
        self._inner = 1
        """How many iterations an item of the loop stands for."""
        self._records: set[RunRecord] = set()
        self._earlier_doubts = len(remarks.doubts or ())
        self._body: list[ast.stmt] | None = None
        """That of the innermost level of the present parallel run. None: an iteration is an item of the loop."""
        self._depth = 1
        """The number of levels that an iteration has variables of."""
        self._is_flat = False
        """Whether nodes have got the combinations of several levels one by one."""
        self._room: _Room | None = None
        self._child: Logbook | None = None
        self._items: list[Any] | None = None
        self._first_sent = 0
        self._unsent_item: dict[str, Any] = {}
        """The variables of the inner iteration that is being replayed. The notebook may have earlier values of them."""

    @cached_property
    def _levels(self) -> list[ast.For]:
        return [] if self._variables is None or not isinstance(self._node, ast.For) else sweep_levels(self._node)

    @property
    def inner_levels(self) -> list[ast.For]:
        """The loops inside an iteration whose combinations are rows."""
        return self._levels[self._depth :]

    @property
    def is_listed(self) -> bool:
        """Whether its iterations should have entries wherever they run."""
        return self.is_sweep or self.log.outer is not None

    @property
    def awaits_rows(self) -> bool:
        """Whether a view shows the iterations of the inner loops in the next stretch, however brief they are."""
        return (
            self.is_listed and self.is_detailed and bool(self.inner_levels) and (self._room is None or bool(self._room))
        )

    @property
    def _most(self) -> int:
        return MOST_COMBINATIONS if self._is_flat else MOST_ENTRIES

    @property
    def _has_room(self) -> bool:
        return len(self.log.iterations) < self._most and (self.log.outer is None or bool(self._room))

    def _present(self) -> Mapping[str, Any]:
        """Return the variables as plain Python would have them in the current iteration."""
        assert self._variables is not None
        variables: Any = self._variables()
        return ChainMap(self._unsent_item, variables) if self._unsent_item else variables

    def _now_s(self) -> float:
        return runtime.monotonic() - self._began_s

    def _cells(self, variables: Mapping[str, Any]) -> Cells:
        if self.has_tasks:
            variables = variables_of_task(*variables.values())
        elif len(variables) > 1:
            variables = self._in_order_of_user(variables)
        cells: Cells = {}
        for name, value in variables.items():
            if type(value) is int and value.bit_length() < 64:
                cells[name] = value
            else:
                cells |= cells_of(name, value)
                self._has_large_items |= not issubclass(type(value), str | Number | None)
        return cells

    def _in_order_of_user(self, variables: Mapping[str, Any]) -> dict[str, Any]:
        """Return the variables as the loop has them, but `name` before `model`. Views name an item by the first."""
        places = self._places

        def rank(name: str) -> tuple[float, bool, int]:
            level, position = places.get(name, (math.inf, 0))
            return level, not issubclass(type(variables[name]), str | Number | None), position

        return {name: variables[name] for name in sorted(variables, key=rank)}

    @cached_property
    def _places(self) -> dict[str, tuple[int, int]]:
        """The level of each variable among the nested loops, and its position in the header of that."""
        places: dict[str, tuple[int, int]] = {}
        for level, loop in enumerate(node for node in ast.walk(self._node) if isinstance(node, ast.For)):
            for position, name in enumerate(_names_in(loop.target)):
                places.setdefault(name, (level, position))
        return places

    # --- inner loops ---

    def _await_inner(self, number: int, variables: Cells, *, is_here: bool) -> None:
        if levels := self.inner_levels:
            body = self._levels[self._depth - 1].body
            inner = InnerLoop(variables, self._inner if self._body is None else 1)
            statements = list(opened(body))
            above = statements[: statements.index(levels[0])]
            if is_here and (levels[0] not in body or any(jumps_in(above))):
                inner.log = LoopLog("", self.log.began_at, status="done")  # It may never begin.
            if self.log.inner is None:
                self.log.inner = {}
            self.log.inner[number] = inner

    def _around(self, place: Place) -> Logbook | None:
        """Return the logbook whose current iteration awaits this loop."""
        levels = self.inner_levels if self.log.done in (self.log.inner or ()) else []
        if levels and place_of_loop(levels[0]) == place:
            return self
        return None if self._child is None else self._child._around(place)

    def adopt(self, child: Logbook) -> None:
        """Give the table the rows of a loop that begins, if it is the next level."""
        if not isinstance(child._node, ast.For) or self._around(place_of_loop(child._node)) is not self:
            return
        if self._room is None:
            self._room = _Room(MOST_COMBINATIONS, MOST_ENTRIES if self.has_view else _MOST_BRIEF_COMBINATIONS)
        assert self.log.inner is not None
        self.log.inner[self.log.done].log = child.log
        child.log.outer = self.log
        child.log.lacking = ""
        child._room = self._room
        child.is_detailed = bool(self._room)
        self._child = child

    def _new_child(self) -> Logbook:
        child = Logbook("", self.inner_levels[0], self._present, [])
        self.adopt(child)
        return child

    def watch_inner(self, items: Iterable[Any], place: Place) -> Iterable[Any]:
        """Return the items of an inner loop that runs as plain Python."""
        outer = self._around(place)
        if outer is None or not (outer._room is None or outer._room):
            return items
        return outer._new_child()._watching_all(items)

    def _watching_all(self, items: Iterable[Any]) -> Iterator[Any]:
        rest = iter(items)
        for item in self._watching(rest):
            yield item
            del item
            if not self._has_room:
                break
        else:
            self.log.status = "done"
            return
        self.log.lacking = "some iterations of the inner loops"
        self._end_inner()
        # `yield from` would close a generator that the user continues after a `break`.
        for item in rest:  # noqa: UP028
            yield item

    def _end_inner(self) -> None:
        """End a loop in plain Python, which may have been left with `break`."""
        if self.log.status == "running":
            self._end_last()
            self.log.status = "done"

    def _end_last(self) -> None:
        entry = self.log.iterations.get(self.log.done)
        if entry is not None and entry.batch is None and entry.ended_s is None:
            self.end(is_seen=False)

    def note_replayed(self, place: Place, unsent: Collection[str], sent: Sequence[str], goes_on: bool) -> None:
        """Note that the replay begins an iteration of an inner loop, or has left that loop.

        Args:
            unsent: The variables that only the node assigns.
            sent: Those that have arrived during the outer iteration, in their order.
        """
        outer = self._around(place)
        if outer is None or outer._variables is None:
            return
        variables = outer._present()
        child = outer._child
        if child is None:
            child = outer._new_child()
            level = child._node
            if self._rebound.isdisjoint(_names_in(level.iter)):
                child._items = listed_items(level.iter, variables, MOST_ENTRIES)
        elif (entry := child.log.iterations.get(child.log.done)) is None:
            child.log.done += 1
        else:
            stale = set(unsent).difference(sent[child._first_sent :])
            if not entry.variables:
                names = list(_names_in(child._node.target))
                if stale.isdisjoint(names):
                    entry.variables |= child._cells({name: variables.get(name) for name in names})
                else:
                    child.log.lacking = "the variables of inner loops that ran on a node"
            child.end(stale=stale - child._unsent_item.keys(), is_replayed=True)
        if not goes_on:
            child.log.status = "done"
            return
        child._first_sent = len(sent)
        items = child._items or []
        own = variables_in(child._node.target, items[child.log.done]) if child.log.done < len(items) else {}
        child._unsent_item = {name: value for name, value in own.items() if name not in child._rebound}
        child.begin(own)

    @cached_property
    def _rebound(self) -> set[str]:
        return {name for statement in self._node.body for name in bound_by(statement)}

    # --- in the notebook ---

    def begin_stretch(self) -> None:
        """Note that the cell runs the next items itself."""
        self._stretch_from = self.log.done
        self._set_levels(None)

    def _set_levels(self, levels: Sequence[ast.For] | None) -> None:
        body = levels[-1].body if levels is not None and len(levels) > 1 else None
        if body is not self._body:
            self._outcomes = None
        self._body = body
        self._depth = len(levels) if levels else 1

    def watched(self, items: Iterable[Any]) -> Iterable[Any]:
        """Return items of a stretch, whose iterations are logged as the cell asks for the next one."""
        return self._watching(items) if self.is_detailed else items

    def _watching(self, items: Iterable[Any]) -> Iterator[Any]:
        for item in items:
            with Stopwatch.all_paused():
                self.begin(variables_in(self._node.target, item))
            yield item
            with Stopwatch.all_paused():
                self.end(is_seen=False)

    def end_stretch(self, count: int, wall_s: float, processor_s: float) -> None:
        """Note the number of items in the stretch, and their time."""
        log = self.log
        log.done = self._stretch_from + count * self._inner
        self.add_time_here(count * self._inner, wall_s, processor_s)
        if not self.is_detailed:
            self._outcomes = None  # It has missed iterations.
        is_listed = self.is_listed and (not self._has_large_items or len(log.iterations) < _DESCRIBED)
        is_worth_it = is_listed or wall_s >= count * _BRIEFEST_S
        has_rows = self._inner == 1 or bool(self.inner_levels and self._room is None) or bool(self._room)
        self.is_detailed = is_worth_it and self._has_room and has_rows

    def add_time_here(self, count: int, wall_s: float, processor_s: float) -> None:
        """Note the time of iterations that have run as plain Python."""
        here = self.log.here
        here.count += count
        here.wall_s += wall_s
        here.processor_s += processor_s

    def begin(self, variables: Mapping[str, Any]) -> None:
        """Note that the current iteration begins as plain Python."""
        log = self.log
        self._next_to_send = max(self._next_to_send, log.done + 1)
        self.assigned.clear()
        if self._has_room or log.done in log.iterations:
            cells = self._cells(variables)
            self._await_inner(log.done, cells, is_here=True)
            if self._inner == 1 or self._body is not None:
                self._watch_outcomes()
                log.iterations[log.done] = LoggedIteration(cells, started_s=self._now_s())

    def note_assigned(self, *names: str) -> None:
        """Note that the current iteration has come to an assignment."""
        self.assigned.update(names)

    def _watch_outcomes(self) -> None:
        if self._outcomes is None and self._variables is not None:
            self._outcomes = Outcomes(self._body or self._node.body, self._variables())

    def end(
        self,
        values: Sequence[Any] = (),
        *,
        is_seen: bool = True,
        stale: Collection[str] = (),
        is_replayed: bool = False,
    ) -> None:
        """Note that the current iteration has had its turn.

        Args:
            values: Its result, if the loop does not get that.
            is_seen: Whether a comprehension without a value has filtered the item. Otherwise, the cell has the value.
        """
        log = self.log
        if self._child is not None:
            self._child._end_inner()
            self._child = None
        entry = log.iterations.get(log.done)
        if entry is not None:
            entry.ended_s = self._now_s()
            if self._outcomes is not None and self._variables is not None:
                entry.results = self._outcomes.read(self._present(), stale, self.assigned)
            elif values := values or self._values:
                entry.results = cells_of("result", values[0] if len(values) == 1 else values)
            elif is_seen:
                entry.results = {}
            if log.outer is not None and self._room is not None and not self.inner_levels:
                self._room.left -= 1
                took_s = math.inf if is_replayed or entry.started_s is None else entry.ended_s - entry.started_s
                self._room.brief -= took_s < _BRIEFEST_S
        self.assigned.clear()
        log.done += self._inner if self._body is None else 1

    def withdraw(self, first: int) -> None:
        """Forget the iterations from this number on, because their results were discarded."""
        log = self.log
        log.done = first
        for number in [number for number in log.iterations if number >= first]:
            del log.iterations[number]
        if log.inner is not None:
            log.inner = {number: each for number, each in log.inner.items() if number < first}

    def continue_after(self, count: int, earlier: LoopLog) -> None:
        """Take the first iterations from the log of a failed execution."""
        log = self.log
        log.done = log.reused = self._next_to_send = count
        for number, each in earlier.iterations.items():
            if number < count:
                log.iterations[number] = LoggedIteration(each.variables, results=each.results)
        if earlier.inner is not None:
            log.inner = {number: each for number, each in earlier.inner.items() if number < count}

    def add_results(self, found: object, *, is_beginning: bool = False) -> None:
        """Take the results from the value of a comprehension. Those of its stretches were not seen before.

        Args:
            is_beginning: Whether it is known to have one result for each of the first iterations.
        """
        log = self.log
        if isinstance(found, list | dict) and (is_beginning or len(found) == log.done) and log.iterations:
            values = found.values() if isinstance(found, dict) else found
            for number, value in enumerate(islice(values, max(log.iterations) + 1)):
                if number in log.iterations:
                    log.iterations[number].results = cells_of("result", value)

    def add_combinations(self, found: object, variables: Mapping[str, Any]) -> None:
        """Find the row of each result of a comprehension that has several loops or a condition."""
        log = self.log
        node = comprehension_of(self._node, is_dict=isinstance(found, dict)) if self._node is not None else None
        if node is None or not has_combinations(node):
            return
        rows = combinations_of(node, found, variables, MOST_COMBINATIONS)
        if rows is None:
            if len(node.generators) > 1 and not self._is_flat:
                log.lacking = "the iterations of the inner loops"
            return
        cells = [(self._cells(setting), cells_of("result", value)) for setting, value in rows]
        if len(cells) != log.done or not self._is_flat:
            log.combinations = cells
            return
        for number, (setting, results) in enumerate(cells):  # The first items have run in the notebook.
            entry = log.iterations.setdefault(number, LoggedIteration(setting, ended_s=0.0))
            entry.variables, entry.results = setting, results

    # --- on nodes ---

    def begin_run(self, items_done: int, items_left: int | None, left: int | None, levels: Sequence[ast.For]) -> None:
        """Note that a parallel run begins. Of nested loops, it has more iterations `left` than the loop has items."""
        log = self.log
        if left and items_left and left > items_left and self._inner == 1:
            self._inner = left // items_left
            log.done = items_done * self._inner
            if log.inner is not None:
                count = self._inner
                log.inner = {at * count: InnerLoop(each.variables, count, each.log) for at, each in log.inner.items()}
            log.here.count *= self._inner
            log.iterations.clear()
        self._set_levels(levels)
        self._is_flat |= len(levels) > 1
        log.total = None if left is None else log.done + left
        self._next_to_send = log.done
        self._watch_outcomes()

    def sent(self, waiting: Iterable[Iteration], count: int, record: RunRecord, key: int) -> LoggedBatch:
        """Note that a step runs the next iterations. `waiting` begins with the current one."""
        log = self.log
        record.loop = log
        self._records.add(record)
        numbers = range(self._next_to_send, self._next_to_send + count)
        self._next_to_send = numbers.stop
        batch = LoggedBatch(record.table, key, numbers, (record.began_at or log.began_at) - log.began_at)
        room = max(0, self._most - len(log.iterations)) if self._has_room else 0
        for number, iteration in zip(numbers[:room], islice(waiting, numbers.start - log.done, None), strict=False):
            log.iterations[number] = LoggedIteration(self._cells(iteration.variables), batch)
            self._await_inner(number, log.iterations[number].variables, is_here=False)
        return batch

    def take_back(self, batch: LoggedBatch) -> None:
        """Note that the last batch is sent again."""
        self._next_to_send = batch.numbers.start

    def received(self, batch: LoggedBatch, result: BatchResult) -> None:
        """Note the times of a batch."""
        log = self.log
        table, key = batch.table, batch.key
        if table.status[key] == "cached":
            log.cached += len(batch.numbers)
            return
        batch.times_s = times_s = result.times_s
        log.on_nodes.count += len(times_s)
        log.on_nodes.wall_s += sum(times_s)
        log.on_nodes.processor_s += result.cpu_s
        if not log.first_on_nodes_s and not log.here.count:  # The notebook has only waited until now.
            log.start_s = batch.origin_s + (table.ended_s[key] or 0.0) - result.work_s - result.other_s
        log.first_on_nodes_s.setdefault(table.node[key] or "", times_s[0])

    def fail(self, variables: Mapping[str, Any], batch: LoggedBatch | None) -> None:
        """Give the current iteration an entry in any case."""
        self.log.iterations.setdefault(self.log.done, LoggedIteration(self._cells(variables), batch))

    def close(self, error: BaseException | None, start_s: float) -> None:
        """Note the end of a loop that has used nodes, or is a part of a sweep."""
        notices = as_notices(NoticeKind.CODE, (remarks.doubts or [])[self._earlier_doubts :])
        while self._records:
            self._records.pop().add_notices(notices)
        log = self.log
        log.took_s = self._now_s()
        log.start_s = max(log.start_s, start_s)
        if error is None or isinstance(error, GeneratorExit):
            self._end_last()  # After a `break`.
            log.status = "done"
        elif isinstance(error, KeyboardInterrupt | CancelledError):
            log.status = "cancelled"
        else:
            from mpreg_lab.engine.output import failure

            log.failure = failure(error)
            log.status = "failed"


def _names_in(target: ast.AST) -> Iterator[str]:
    if isinstance(target, ast.Name):
        yield target.id
    for part in ast.iter_child_nodes(target):
        yield from _names_in(part)


def logged_lines(node: ast.For, division: DividedLoop, file: str) -> list[LoggedLine]:
    """Return all lines of a loop, each with the parts of its statements."""
    parts: dict[int, set[LoopPart]] = {}
    reasons: dict[int, str] = {}
    for line in lines_in(division.lines):
        statements = [line.original] if line.blocks else ast.walk(line.original)
        for statement in statements:
            if isinstance(statement, ast.stmt):
                parts.setdefault(statement.lineno, set()).add(line.part)
        if line.hoisted:
            parts[line.original.lineno].add(LoopPart.WORK)
        if line.reason is not None and not division.variables.context.scope.is_comprehension:
            reasons.setdefault(line.original.lineno, line.reason.text)
    found = []
    for number in range(min(node.lineno, *parts), max(node.end_lineno or 0, *parts) + 1):
        names = ", ".join(part for part in LoopPart if part in parts.get(number, ()))
        found.append(LoggedLine(number, names, linecache.getline(file, number).rstrip(), reasons.get(number, "")))
    return found


def name_of_run(node: ast.For) -> str:
    """Return a name such as `fit for depth`. The cache compares a loop with the last one of the same name."""
    calls = [each.func for statement in node.body for each in ast.walk(statement) if isinstance(each, ast.Call)]
    names = [getattr(call, "id", "") or getattr(call, "attr", "") for call in calls]
    called = next((name for name in names if name.isidentifier() and name not in ("append", "print")), "loop")
    variables = [name.id for name in ast.walk(node.target) if isinstance(name, ast.Name)]
    return f"{called} for {', '.join(variables)}"
