"""Writes the log of a loop for its views. Only the first iterations get an entry, and the others are counted.

The log has a bounded size, however long the loop is. It keeps short descriptions of values, and not the values. Its
views may read it while the loop runs.
"""

from __future__ import annotations

import ast
import linecache
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError
from functools import cached_property
from itertools import islice
from numbers import Number
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.parallel_loops.analysis.division import DividedLoop, LoopPart, lines_in
from mpreg_lab.parallel_loops.runtime.planning.meter import Stopwatch
from mpreg_lab.support import remarks
from mpreg_lab.view.formats.cells import cells_of
from mpreg_lab.workflow.loop_log import Cells, LoggedBatch, LoggedIteration, LoggedLine, LoopLog
from mpreg_lab.workflow.steps.notices import NoticeKind, as_notices

from .outcomes import Outcomes, variables_in, variables_of_task

if TYPE_CHECKING:
    from mpreg_lab.parallel_loops.runtime.reading.prefetch import Iteration
    from mpreg_lab.parallel_loops.worker.results import BatchResult
    from mpreg_lab.workflow.record import RunRecord

MOST_ENTRIES = 2000
_BRIEFEST_S = 200e-6
"""An entry takes some microseconds. Briefer iterations in the notebook get none, because most such loops stay there."""
_DESCRIBED = 200
"""A sweep of brief iterations logs about so many if its items are data such as arrays. Describing these takes long."""


class Logbook:
    """The iterations of a loop have their turns in order, so `log.done` is the number of the current one.

    Args:
        variables: Returns those of a `for` statement. None: the loop appends its results to `values`.

    Attributes:
        is_detailed: Whether the next stretch in the notebook should have entries.
        is_sweep: Whether it should have them however brief its iterations are, because its cell shows a table of them.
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
        self.is_detailed = True
        self.is_sweep = False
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

    # --- in the notebook ---

    def begin_stretch(self) -> None:
        """Note that the cell runs the next items itself."""
        self._stretch_from = self.log.done

    def watched(self, items: Iterable[Any]) -> Iterable[Any]:
        """Return items of a stretch, whose iterations are logged as the cell asks for the next one."""
        return self._watching(items) if self.is_detailed else items

    def _watching(self, items: Iterable[Any]) -> Iterator[Any]:
        for item in items:
            with Stopwatch.all_paused():
                self.begin(variables_in(self._node.target, item))
            yield item
            with Stopwatch.all_paused():
                self.end()

    def end_stretch(self, count: int, wall_s: float, processor_s: float) -> None:
        """Note the number of items in the stretch, and their time."""
        log = self.log
        log.done = self._stretch_from + count * self._inner
        self.add_time_here(count * self._inner, wall_s, processor_s)
        if not self.is_detailed:
            self._outcomes = None  # It has missed iterations.
        is_listed = self.is_sweep and (not self._has_large_items or len(log.iterations) < _DESCRIBED)
        is_worth_it = is_listed or wall_s >= count * _BRIEFEST_S
        self.is_detailed = is_worth_it and len(log.iterations) < MOST_ENTRIES and self._inner == 1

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
        if len(log.iterations) < MOST_ENTRIES or log.done in log.iterations:
            self._watch_outcomes()
            log.iterations[log.done] = LoggedIteration(self._cells(variables), started_s=self._now_s())

    def _watch_outcomes(self) -> None:
        if self._outcomes is None and self._variables is not None:
            self._outcomes = Outcomes(self._node.body, self._variables())

    def end(self, values: Sequence[Any] = ()) -> None:
        """Note that the current iteration has had its turn. `values` has its result, if the loop does not get that."""
        log = self.log
        entry = log.iterations.get(log.done)
        if entry is not None:
            entry.ended_s = self._now_s()
            if self._outcomes is not None and self._variables is not None:
                entry.results = self._outcomes.read(self._variables())
            elif values := values or self._values:
                entry.results = cells_of("result", values[0] if len(values) == 1 else values)
        log.done += 1

    def withdraw(self, first: int) -> None:
        """Forget the iterations from this number on, because their results were discarded."""
        log = self.log
        log.done = first
        for number in [number for number in log.iterations if number >= first]:
            del log.iterations[number]

    def continue_after(self, count: int, earlier: LoopLog) -> None:
        """Take the first iterations from the log of a failed execution."""
        log = self.log
        log.done = log.reused = self._next_to_send = count
        for number, each in earlier.iterations.items():
            if number < count:
                log.iterations[number] = LoggedIteration(each.variables, results=each.results)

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

    # --- on nodes ---

    def begin_run(self, items_done: int, items_left: int | None, left: int | None) -> None:
        """Note that a parallel run begins. Of nested loops, it has more iterations `left` than the loop has items."""
        log = self.log
        if left and items_left and left > items_left and self._inner == 1:
            self._inner = left // items_left
            self.is_detailed = False
            log.done = items_done * self._inner
            log.here.count *= self._inner
            log.iterations.clear()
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
        room = max(0, MOST_ENTRIES - len(log.iterations))
        for number, iteration in zip(numbers[:room], islice(waiting, numbers.start - log.done, None), strict=False):
            log.iterations[number] = LoggedIteration(self._cells(iteration.variables), batch)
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
        """Note the end of a loop that has used nodes, or is a sweep."""
        from mpreg_lab.engine.output import failure

        notices = as_notices(NoticeKind.CODE, (remarks.doubts or [])[self._earlier_doubts :])
        while self._records:
            self._records.pop().add_notices(notices)
        log = self.log
        log.took_s = self._now_s()
        log.start_s = max(log.start_s, start_s)
        if error is None or isinstance(error, GeneratorExit):
            log.status = "done"
        elif isinstance(error, KeyboardInterrupt | CancelledError):
            log.status = "cancelled"
        else:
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
