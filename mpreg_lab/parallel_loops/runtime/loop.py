"""One execution of a loop: gives the cell the items that run in the notebook, and runs the others.

A loop alternates between *stretches* and parallel runs. A stretch is a group of consecutive items that the cell's own
body gets, so these iterations are plain Python. The clock is read once for each stretch, and `Planner` is asked after
it.

At most one parallel run of a loop is open. The items that it has read but not replayed run in the notebook before any
further item is read, so none is lost or changes its place. Once a loop has a `reason`, it stays in the notebook. Code
for nodes is imported only when a loop needs it.
"""

from __future__ import annotations

import ast
import contextvars
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache, partial
from itertools import chain, islice
from types import FunctionType
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.parallel_loops.analysis.compiling import Origin, compile_expression, compile_plain, compile_unpacking
from mpreg_lab.parallel_loops.analysis.rewriting import ADD, noting_assignments
from mpreg_lab.parallel_loops.analysis.sweep_levels import with_watched_levels
from mpreg_lab.parallel_loops.reasons import Cause, Reason, unreadable
from mpreg_lab.parallel_loops.runtime.planning.budget import Budget
from mpreg_lab.parallel_loops.runtime.planning.meter import Meter, Stopwatch
from mpreg_lab.parallel_loops.runtime.planning.planner import Planner
from mpreg_lab.parallel_loops.runtime.preparing.nodes import LoopNodes
from mpreg_lab.parallel_loops.runtime.reading.items import Sources, iterator_of, repeatable
from mpreg_lab.parallel_loops.runtime.reporting import messages
from mpreg_lab.parallel_loops.runtime.reporting.logbook import Logbook
from mpreg_lab.parallel_loops.scope import Scope
from mpreg_lab.support.remarks import WORTH_ADVICE_S

from .options import CellOptions

if TYPE_CHECKING:
    from mpreg_lab.parallel_loops.runtime.preparing.preparation import Prepared
    from mpreg_lab.parallel_loops.runtime.reading.lazy_items import LazySource
    from mpreg_lab.parallel_loops.runtime.replaying.early_prints import EarlyPrints
    from mpreg_lab.parallel_loops.runtime.reporting.progress import LoopProgress
    from mpreg_lab.parallel_loops.runtime.running.parallel_run import ParallelRun

SLOW_S = 1.0
"""A loop that runs in order for so long says why."""
_STRETCH_S = 0.01
_MOST_IN_STRETCH = 4096
"""The notebook looks at the clock after about this time, and after at most so many iterations."""
_SHARE_IN_STRETCH = 0.1
"""A stretch can also have this share of the items and the time so far. Tiny iterations would notice the clock."""
_LONGEST_STRETCH_S = 0.05
"""A loop that has stayed for long looks less often. A look and its decision take 0.3 ms with cold processor caches."""
_FEWEST_STRETCHES = 32
"""Slow iterations can follow brief ones, as in a loop that skips what an earlier execution has finished."""
_MOST_LOGGED_IN_VAIN = 200
"""Only a loop that uses nodes shows its log. One that is not prepared after so many brief iterations rarely does."""
_END: Any = object()
_WATCH, _NOTE = "<watch>", "<note>"


@dataclass
class Nest:
    """A loop and those inside it. Only one of them says why it runs in order, and none if one of them uses nodes."""

    budget: Budget
    is_explained: bool = False
    has_used_nodes: bool = False
    runs: int = 0
    """The number of their parallel runs that have not ended."""


class LoopExecution:
    """One execution of a loop. Call `close` in any case.

    Args:
        node: None for a loop whose items are not known here.
        private: The further variables of a comprehension or a method. None for a `for` statement.
        enclosing: Returns the present variables around the loop. None: they are those of the cell.
        peek: The same for the log, which also looks at them in the middle of a stretch.

    Attributes:
        reason: Why the rest runs in the notebook.
        told_reason: Why it is slow in the notebook, if it has said that. It may still move to the nodes.
        has_stayed_before: Whether it is an inner loop whose last execution used no nodes.
        lost_s: The time that its parallel runs have taken beyond that of their iterations.
    """

    def __init__(
        self,
        node: Any,
        title: str,
        options: CellOptions,
        origin: Origin,
        globals_: dict[str, Any],
        nest: Nest,
        sources: Sources,
        private: dict[str, Any] | None = None,
        enclosing: Callable[[], Scope] | None = None,
        peek: Callable[[], Mapping[str, Any]] | None = None,
    ) -> None:
        self._node = node
        self._options = options
        self._origin = origin
        self.enclosing = enclosing or partial(Scope.of_cell, globals_)
        self._nest = nest
        self.sources = sources
        self._private = private
        self.values: list[Any] = []
        """What the iterations of a comprehension have appended, as far as they did not run in the cell."""
        peek = peek or (lambda: self._variables)
        self.logbook = Logbook(title, node, peek if private is None else None, self.values)
        self.collected: Any = None
        """The list, set or dict of a comprehension so far, if it is a sweep."""
        self.progress: LoopProgress | None = None
        self.size = 1
        """The number of items in the next stretch in the notebook."""
        self.iteration_s = 0.0
        """The mean time of an iteration in the last stretch."""
        self.reason: Reason | None = None
        self.told_reason: Reason | None = None
        self.nodes = LoopNodes(options, globals_)
        self.planner = Planner(node, options, origin, sources, self._scope, self.nodes, nest.budget)
        self.parallel_run: ParallelRun | None = None
        self.has_used_nodes = False
        self.has_stayed_before = False
        self._missing: list[str] = []
        self._began_s = runtime.monotonic()
        self._stopwatch = Stopwatch()
        """That of the current stretch or parallel run."""
        self.lost_s = 0.0
        self._earlier_work_s = 0.0
        self._next_explanation_s = self._began_s + SLOW_S
        self._is_complete = False
        self._over: runtime.Event | None = None

    # --- where iterations run ---

    @property
    def _variables(self) -> dict[str, Any]:
        return self.enclosing().variables

    def _scope(self) -> Scope:
        if self._private is None:
            return self.enclosing()
        return self.enclosing().for_comprehension({**self._private, ADD: self.values})

    @Stopwatch.all_paused()
    def begins_in_parallel(self) -> bool:
        """Decide before the first iteration. If the answer is yes, a parallel run can begin."""
        return self._follow(self.reason is None and self.planner.begins_in_parallel())

    def begin_stretch(self) -> None:
        """Begin to measure the next `size` iterations in the notebook."""
        self.logbook.begin_stretch()
        is_sweep = self.logbook.is_listed
        may_use_nodes = self.reason is None or self.has_used_nodes or bool(self.logbook.inner_levels)
        self.logbook.is_detailed &= is_sweep or may_use_nodes
        if self.logbook.is_detailed and self.iteration_s < _STRETCH_S and not is_sweep:
            is_in_vain = self.has_stayed_before or self.planner.done > _MOST_LOGGED_IN_VAIN
            will_stay = self.planner.prepared is None and is_in_vain
            self.logbook.is_detailed = not will_stay and not self._nest.budget.is_spent
        self._stopwatch = Stopwatch()

    @Stopwatch.all_paused()
    def goes_parallel_after_stretch(self, item: Any) -> bool:
        """Decide after these iterations, of which this is an item. If the answer is yes, a parallel run can begin."""
        planner = self.planner
        wall_s, processor_s = self._stopwatch.read()
        duration_s = self._stopwatch.undelayed_s()
        count = min(self.size, planner.left or self.size)
        planner.done += count
        self.logbook.end_stretch(count, wall_s, processor_s)
        planner.meter.add_in_notebook(count, duration_s, processor_s)
        most = max(_MOST_IN_STRETCH, int(_SHARE_IN_STRETCH * planner.done))
        most = min(most, (self.sources.total or sys.maxsize) // _FEWEST_STRETCHES)
        self.iteration_s = duration_s / count
        self.size = max(1, min(4 * count, most, int(self._stretch_s() / max(self.iteration_s, 1e-12))))
        if self._follow(self.reason is None and planner.goes_parallel(item)):
            return True
        if self.reason is None and (now_s := runtime.monotonic()) >= self._next_explanation_s:
            self._next_explanation_s = now_s + SLOW_S
            if planner.meter.has_evidence and (reason := planner.why_no_gain()) is not None:
                self._explain(reason)
        return False

    def _stretch_s(self) -> float:
        """Return how long the next stretch should take."""
        if self.planner.prepared is not None and self.reason is None:  # Its nodes may be ready at any moment.
            return _STRETCH_S
        share_s = _SHARE_IN_STRETCH * self.planner.meter.in_notebook_s
        return min(max(_STRETCH_S, share_s), _LONGEST_STRETCH_S)

    def _follow(self, is_parallel: bool) -> bool:
        if self.reason is None and self.planner.reason is not None:
            self.stay(self.planner.reason)
        return is_parallel

    # --- saying why ---

    def stay(self, reason: Reason) -> None:
        """Run the rest in the notebook, and say why if that takes long."""
        self.reason = reason
        if self._nest.is_explained or self._nest.has_used_nodes:
            return
        wait_s = self._began_s + SLOW_S - runtime.monotonic()
        if wait_s <= 0:
            self._explain(reason)
            return
        over = self._over = runtime.Event()

        def explain_if_slow() -> None:
            if not over.wait(wait_s):
                self._explain(reason)

        # The context identifies the cell for the kernel.
        here = contextvars.copy_context().run
        runtime.Thread(target=here, args=(explain_if_slow,), name="mpreg-slow-loop", daemon=True).start()

    def _explain(self, reason: Reason, *, has_used_nodes: bool = False) -> None:
        nest = self._nest
        if not nest.is_explained and (has_used_nodes or not (nest.has_used_nodes or nest.runs)):
            nest.is_explained = True
            self.told_reason = reason
            messages.say_in_order(self._origin.line, reason, self._options, is_long=self._may_take_long())

    def _may_take_long(self) -> bool:
        left = self.planner.left
        if left is None:
            return True
        elapsed_s = runtime.monotonic() - self._began_s
        return elapsed_s + left * max(self.iteration_s, elapsed_s / (self.planner.done + 1)) >= WORTH_ADVICE_S

    # --- running ---

    def stretches(self, source: Iterable[Any]) -> Iterator[Iterator[Iterable[Any]] | None]:
        """Run the iterations that the cell does not.

        Yields:
            The iterables with the items that the cell must run next. None after an iteration that it need not run.
        """
        items = iterator_of(source)
        if reused := self.logbook.log.reused:
            next(islice(self.sources.counted(items), reused - 1, None), None)
            self.planner.done = reused
        is_parallel = self.begins_in_parallel()
        while not self._is_complete:
            if is_parallel:
                yield from self._in_parallel(items)
            if not self._is_complete:
                yield self._in_notebook(items)
                is_parallel = True

    def _in_notebook(self, items: Iterator[Any]) -> Iterator[Iterable[Any]]:
        counted = self.sources.counted
        while (first := next(items, _END)) is not _END:
            self.begin_stretch()  # Not before: nodes would not save the time of a slow generator.
            yield self.logbook.watched(counted((first,)))
            if self.size > 1:
                yield self.logbook.watched(counted(islice(items, self.size - 1)))
            if self.goes_parallel_after_stretch(first):
                return
            del first
        self._is_complete = True

    def _first_in_notebook(self, items: Iterator[Any]) -> Iterator[Iterable[Any]]:
        first = list(islice(items, 1))
        self.logbook.begin_stretch()
        stopwatch = Stopwatch()
        yield self.logbook.watched(self.sources.counted(first))
        self.logbook.end_stretch(len(first), *stopwatch.read())
        self.planner.done += 1

    def _in_parallel(self, items: Iterator[Any]) -> Iterator[Iterator[Iterable[Any]] | None]:
        from mpreg_lab.parallel_loops.runtime.reading.lazy_items import LazySource  # Most loops never need it.

        prepared = self.planner.prepared
        assert prepared is not None
        try:
            reason, reach = prepared.why_not_ahead(items)
        except Exception as error:  # noqa: BLE001  # Looking at the items runs code of their classes.
            self.stay(unreadable(error))
            return
        prediction = None
        if reason is None and not reach.addresses.isdisjoint(prepared.changing):
            prediction = self._prediction(prepared)
            reason = None if prediction else Reason(0, "changes the collection that it iterates over", Cause.ITEMS)
        is_lazy = reach.is_lazy and reason is None
        source = LazySource(items, reach, prepared, self.sources.streams) if is_lazy else None
        if source is not None:
            reason = source.obstacle
            is_untried = not self.planner.done and prediction is None and not self._options.for_each_item
            if reason is None and source.needs_trial and is_untried:
                # The second item shows whether reading changes what the loop uses. No iteration may be waiting then.
                yield self._first_in_notebook(items)
                reason = prepared.changed_here(has_run_work=True)
            elif reason is None and is_untried and not self._options.always:
                source.begin()  # A change that is only noticed at the second item comes too late for the first.
                first = list(islice(items, 1))
                is_costly = not self.planner.can_afford(first)
                items = chain(iter(first), items)
                del first
                if is_costly:
                    yield self._in_notebook(items)
                    return
        if reason is not None:
            self.stay(reason)
            return
        unpacking = _Unpacking(prepared, items, self._variables)
        ahead = unpacking if prediction is None else _Unpacking(prepared, prediction, self._variables)
        parallel_run = self.begin_run(ahead.iterations(), source=source, is_predicted=prediction is not None)
        begun = 0
        if prediction is None:
            while (iteration := parallel_run.peek()) is not None:
                self.sources.count(iteration.position - begun)
                begun = iteration.position
                if not parallel_run.replay():
                    break
                if (slow := parallel_run.slow_in_order()) is not None and runtime.monotonic() - self._began_s > SLOW_S:
                    self._explain(slow, has_used_nodes=True)
                yield None
            rest = [(each.position, each.variables, each.printed) for each in parallel_run.waiting]
        else:
            rest = []
            for begun, variables in unpacking.iterations():
                self.sources.count(1)
                if parallel_run.peek() is None or not parallel_run.replay(variables):
                    rest = [(begun, variables, "")]
                    break
                yield None
        self.end_run(None, begun)
        yield from self._run_here(prepared, rest, unpacking, begun, parallel_run.early_prints)
        if prediction is None:
            _print_again(parallel_run.reader.last_words)
            if parallel_run.reader.error is not None:
                raise parallel_run.reader.error
        self._is_complete = unpacking.has_ended
        if self._private is None:
            self._variables.update(unpacking.after_last)

    def _run_here(
        self,
        prepared: Prepared,
        rest: list[tuple[int, dict[str, Any], str]],
        unpacking: _Unpacking,
        begun: int,
        early_prints: EarlyPrints,
    ) -> Iterator[None]:
        """Run the iterations that have been read but not sent, and the remaining ones of their outer item."""
        unpacking.stop()
        body = self._plain_body(prepared)
        unread = ((position, variables, "") for position, variables in unpacking.iterations())
        for iterations in (rest, unread):
            for position, variables, printed in iterations:
                _print_again(printed)
                self.sources.count(position - begun)
                begun = position
                self.logbook.begin(variables)
                stopwatch = Stopwatch()
                with early_prints.turn(self.logbook.log.done):
                    body(variables)()
                self.logbook.add_time_here(1, *stopwatch.read())
                self.logbook.end()
                yield None
        self.sources.count(unpacking.position - begun)
        self.planner.done += unpacking.position

    def _plain_body(self, prepared: Prepared) -> Callable[[Mapping[str, Any]], Callable[[], object]]:
        """See `Course.body`."""
        private = None if self._private is None else {**self._private, ADD: self.values}
        parameters = [] if private is None else sorted({*private, *prepared.targets})

        @cache
        def function() -> FunctionType:
            statements = prepared.levels[-1].body
            if private is not None:
                return FunctionType(
                    compile_plain(statements, parameters, self._origin, is_comprehension=True), self._variables
                )
            if levels := self.logbook.inner_levels:
                statements = with_watched_levels(statements, levels, partial(ast.Name, _WATCH, ast.Load()))
            statements = noting_assignments(statements, partial(ast.Name, _NOTE, ast.Load()))
            code = compile_plain(statements, [_WATCH, _NOTE], self._origin, is_comprehension=False)
            return FunctionType(code, self._variables, argdefs=(self.logbook.watch_inner, self.logbook.note_assigned))

        def body(variables: Mapping[str, Any]) -> Callable[[], object]:
            if private is not None:
                return partial(function(), *map({**private, **variables}.get, parameters))
            self._variables.update(variables)
            return function()

        return body

    def _prediction(self, prepared: Prepared) -> Iterator[Any] | None:
        """Return a second iterator over the remaining items, which can be read ahead while the loop changes them."""
        expression = repeatable(self._node.iter, self._variables)
        if expression is None or len(prepared.levels) > 1 or self._private is not None:
            return None
        if any(prepared.division.variables.is_inside(name.id) for name in free_names(expression)):
            return None
        try:
            return islice(eval(compile_expression(expression, self._origin), self._variables), self.planner.done, None)  # noqa: S307
        except Exception:  # noqa: BLE001  # The earlier iterations have changed what it needs.
            return None

    def begin_run(
        self, iterations: Iterator[tuple[int, dict[str, Any]]], *, source: LazySource | None, is_predicted: bool
    ) -> ParallelRun:
        """Return the parallel run of the prepared loop."""
        # Most loops never need these.
        from mpreg_lab.parallel_loops.runtime.reading.prefetch import Prefetcher
        from mpreg_lab.parallel_loops.runtime.running.parallel_run import Course, ParallelRun

        planner = self.planner
        prepared = planner.prepared
        assert prepared is not None
        self._stopwatch = Stopwatch()
        if self.nodes.slots < self.nodes.all_slots and not self.has_used_nodes:
            used = f"the loop uses {self.nodes.slots} of {self.nodes.all_slots} processes"
            messages.say(
                self._origin.line, f"{used}, because more copies of {planner.heaviest!r} would not fit in memory"
            )
        meter = planner.meter
        course = Course(self.logbook, self._plain_body(prepared), planner.sends_at_once)
        if len(prepared.levels) > 1:  # The run counts other iterations than the loop does.
            meter = Meter(busy=meter.busy, variables_pass_s=meter.variables_pass_s, is_prepared=True)
        expected = planner.iterations_left(prepared.levels)
        self.logbook.begin_run(planner.done, planner.left, expected, prepared.levels)
        self.logbook.log.has_own_bar |= self.sources.has_bar
        reader = Prefetcher(prepared, iterations, source=source, is_predicted=is_predicted, expected=expected)
        self.parallel_run = ParallelRun(prepared, reader, self.nodes, meter, course)
        self._earlier_work_s = self._work_s(meter)
        self._nest.runs += 1
        return self.parallel_run

    def _work_s(self, meter: Meter) -> float:
        """Return the time of the user's code so far, wherever it has run."""
        log = self.logbook.log
        return meter.in_notebook_s + log.on_nodes.wall_s + log.in_order_s

    def _settle(self, meter: Meter) -> None:
        """Add the gain or the loss of a parallel run to the budget of the cell."""
        gained_s = self._work_s(meter) - self._earlier_work_s - self._stopwatch.undelayed_s()
        self.lost_s += max(0.0, -gained_s)
        if gained_s > 0 or not self._stopwatch.has_imports:  # Later runs will not have that cost.
            self._nest.budget.add(gained_s)

    def end_run(self, error: BaseException | None, items: int = 1) -> None:
        """End the parallel run, if there is one, after so many items. The loop goes on in the notebook."""
        parallel_run, self.parallel_run = self.parallel_run, None
        if parallel_run is None:
            return
        try:
            parallel_run.close(error)
        finally:
            self._nest.runs -= 1
        self._settle(parallel_run.meter)
        planner = self.planner
        if parallel_run.meter is not planner.meter:
            planner.meter.add_inner(parallel_run.meter, items)
        learned = parallel_run.learned
        if learned is not None and parallel_run.dispatcher is None and planner.forgives(learned):
            parallel_run.reason = parallel_run.reader.reason
        elif learned is not None:
            planner.learn(learned)
        planner.discard()
        self._missing += parallel_run.missing
        self._nest.is_explained |= parallel_run.is_explained
        dispatcher = parallel_run.dispatcher
        if dispatcher is not None:
            self.progress = dispatcher.progress
        self.has_used_nodes |= dispatcher is not None
        self._nest.has_used_nodes |= dispatcher is not None and not dispatcher.is_loss
        if error is None and parallel_run.reason is not None:
            self._nest.has_used_nodes = False
            self.stay(parallel_run.reason)
        if parallel_run.has_withdrawn:
            self.collected = None
        if parallel_run.late_error is not None:
            raise parallel_run.late_error

    def close(self, error: BaseException | None) -> None:
        """End the loop."""
        try:
            self.end_run(error)
        finally:
            self.nodes.close()
            if self._over is not None:
                self._over.set()
            self.sources.close(is_complete=error is None)
        if error is None:
            self.planner.close()
        self.planner.discard()  # This object is in a cycle, and would keep the variables until a garbage collection.
        if self._missing and self._private is None and (missing := sorted({*self._missing} - self._variables.keys())):
            text = f"{', '.join(map(repr, missing))} stayed on a node, and the notebook has no value for it"
            if error is None:
                messages.say(self._origin.line, f"{text}, because it cannot be sent")
            else:
                from mpreg_lab.values.packing.error_pickling import add_note

                add_note(error, text)


def _print_again(printed: str) -> None:
    if printed:
        sys.stdout.write(printed)


class _Unpacking:
    """Turns the items of a loop into the variables of its iterations.

    Attributes:
        position: The number of items that have been read.
        after_last: The variables of the outer levels, which have gone on if their last inner loops were empty.
    """

    def __init__(self, prepared: Prepared, items: Iterator[Any], globals_: dict[str, Any]) -> None:
        self._items = items
        self.position = 0
        self.has_ended = False
        self._is_stopped = False
        self.after_last: dict[str, Any] = {}
        unpack: Callable[..., Iterator[dict[str, Any]]]
        unpack = FunctionType(compile_unpacking(prepared.levels, prepared.origin), globals_)
        self._variables = unpack(self._read(), self.after_last)

    def _read(self) -> Iterator[Any]:
        while not self._is_stopped:
            item = next(self._items, _END)
            if item is _END:
                self.has_ended = True
                return
            self.position += 1
            yield item

    def stop(self) -> None:
        """Read no further item."""
        self._is_stopped = True

    def iterations(self) -> Iterator[tuple[int, dict[str, Any]]]:
        """Yield the remaining iterations, each with the position of its item."""
        for variables in self._variables:
            yield self.position, variables
