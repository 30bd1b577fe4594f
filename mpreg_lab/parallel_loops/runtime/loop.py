"""One execution of a loop: decides which of its iterations run in the notebook, and runs the others."""

from __future__ import annotations

import ast
import contextvars
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import islice
from types import FunctionType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.cells.reading.seeds import seeded_before
from mpreg_lab.client.frontend import frontend
from mpreg_lab.cluster.automatic_cluster import preparing_start
from mpreg_lab.cluster.node_start import is_template_importing
from mpreg_lab.parallel_loops.analysis.accesses import AccessReader, Cost
from mpreg_lab.parallel_loops.analysis.liveness import bound_by
from mpreg_lab.parallel_loops.analysis.rewriting import ADD, has_plain_targets, levels_of
from mpreg_lab.parallel_loops.analysis.stages import Origin, compile_expression, compile_plain, compile_unpacking
from mpreg_lab.parallel_loops.analysis.variables import LoopContext
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.scope import Scope
from mpreg_lab.values.packing.error_pickling import add_note

from . import messages
from .items import Sources, iterator_of, repeatable
from .options import CellOptions
from .parallel_run import TASKS_PER_SLOT, TOO_BRIEF, ParallelRun
from .prefetch import Prefetcher
from .preparation import Prepared, StaysError, own_code
from .progress import LoopProgress

SLOW_S = 1.0
"""A loop that runs in order for so long says why."""
_STRETCH_S = 0.01
_MOST_IN_STRETCH = 4096
"""The notebook looks at the clock after about this time, and after at most so many iterations."""
_BRIEFEST_S = 100e-6
"""Sending an iteration and replaying it takes the notebook a part of this."""
_WORTH_SENDING_S = 0.15
_WORTH_STARTING_S = 0.6
"""How long the rest of a loop must take, if there is a cluster and if one must start."""
_LONGEST_TRIAL_S = 0.2
_LONGEST_START_S = 2.0
"""For at most so long, the notebook goes on with brief iterations while the nodes start."""
_MOST_UNMEASURED = 1000
"""With options for each item, a longer loop without a slow call is measured like any other."""
_MOST_REMEMBERED = 256
UNREADABLE = "cannot be examined"
_END: Any = object()


@dataclass
class Remembered:
    """What the earlier executions of a loop with the same text, code and flags have shown.

    Attributes:
        learned: The variables that it changes, each with the reason.
        reason: Why it must run in order.
    """

    iteration_s: float | None = None
    learned: dict[str, str] = field(default_factory=dict)
    reason: Reason | None = None


_remembered: dict[object, Remembered] = {}


def forget_loops() -> None:
    """Let all loops begin without knowledge of earlier executions."""
    _remembered.clear()


@dataclass
class Nest:
    """A loop and those inside it. Only one of them says why it runs in order, and none if one of them travels."""

    is_explained: bool = False
    has_used_nodes: bool = False


class Loop:
    """One execution of a loop. Call `close` in any case.

    Args:
        node: None for a loop whose items are not known here.
        private: The further variables of a comprehension or a method. None for a `for` statement.

    Attributes:
        done: The number of items so far.
        reason: Why the rest runs in the notebook.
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
    ) -> None:
        self._node = node
        self._title = title
        self._options = options
        self._origin = origin
        self._globals = globals_
        self._nest = nest
        self.sources = sources
        self._private = private
        self.values: list[Any] = []
        """What the iterations of a comprehension have appended, as far as they did not run in the cell."""
        self.done = 0
        self.size = 1
        """The number of items in the next stretch in the notebook."""
        self.reason: Reason | None = None
        self.prepared: Prepared | None = None
        self.parallel_run: ParallelRun | None = None
        self._began_s = self._stretch_began_s = runtime.monotonic()
        self._iteration_s: float | None = None
        self._memory: Remembered | None = None
        self._is_on_trial = False
        self._is_complete = False
        self._over: runtime.Event | None = None
        self._starting = ExitStack()
        self._start_began_s: float | None = None

    # --- where iterations run ---

    @property
    def _few(self) -> int:
        """With more items than this, one of them can run in the notebook without a noticeable loss."""
        return TASKS_PER_SLOT * self._options.slots(self._globals)

    @property
    def _left(self) -> int | None:
        total = self.sources.total
        return None if total is None else total - self.done

    def _scope(self) -> Scope:
        if self._private is None:
            return Scope.of_cell(self._globals)
        return Scope.of_comprehension(self._globals, {**self._private, ADD: self.values})

    def _remembered(self) -> Remembered:
        if self._memory is None:
            names = {name.id for name in free_names(self._node)}
            key = ast.dump(self._node), own_code(names, self._scope().variables), self._options
            self._memory = _remembered[key] = _remembered.pop(key, Remembered())
            for oldest in list(_remembered)[:-_MOST_REMEMBERED]:
                del _remembered[oldest]
        return self._memory

    def travels_at_once(self) -> bool:
        """Decide before the first iteration. If the answer is yes, the loop is prepared."""
        options = self._options
        left = self._left
        if left == 0 or self.reason is not None:
            return False
        if options.always:
            return self._prepare()
        reader = AccessReader(self._scope().variables, self._globals, [self._node])
        cost = max(map(reader.cost_of, self._node.body))
        if options.for_each_item:
            is_long = left is not None and left > _MOST_UNMEASURED
            return (cost is Cost.HEAVY or (cost is Cost.SOME and not is_long)) and self._prepare()
        is_nest = len(levels_of(self._node)) > 1
        if cost is Cost.NONE or (left is not None and (left > self._few or (left == 1 and not is_nest))):
            return False
        known_s = self._remembered().iteration_s
        if known_s is not None:
            self._iteration_s = known_s
            return self._would_pay() and self._prepare()
        return (
            cost is Cost.HEAVY
            and self._prepare()
            and self.prepared is not None
            and self.prepared.needs_no_first_iteration
        )

    def travels_after_stretch(self) -> bool:
        """Decide after `size` iterations in the notebook. If the answer is yes, the loop is prepared."""
        now_s = runtime.monotonic()
        self.done += self.size
        self._iteration_s = iteration_s = (now_s - self._stretch_began_s) / self.size
        self.size = max(1, min(4 * self.size, _MOST_IN_STRETCH, int(_STRETCH_S / max(iteration_s, 1e-9))))
        travels = self.reason is None and self._decide()
        if self.reason is None and iteration_s < _BRIEFEST_S and now_s - self._began_s > SLOW_S:
            self._explain(TOO_BRIEF)
        self._stretch_began_s = runtime.monotonic()
        return travels

    def _decide(self) -> bool:
        if self._is_on_trial and self._would_wait_for_nodes():
            return False
        was_on_trial, self._is_on_trial = self._is_on_trial, False
        if not self._would_pay():
            return False
        if was_on_trial:
            assert self.prepared is not None
            reason = self.prepared.changed_here(has_run_work=True)
            if reason is None:
                return True
            self._learn(reason)
        if not self._prepare():
            return False
        assert self._iteration_s is not None
        self._begin_start()
        left = self._left
        # One more stretch shows the changes that the text does not, and nothing has to be repeated for that.
        self._is_on_trial = self._iteration_s < (_STRETCH_S if left is None else _LONGEST_TRIAL_S * (left > self._few))
        return not self._is_on_trial

    def _would_pay(self) -> bool:
        iteration_s, left = self._iteration_s, self._left
        if iteration_s is None or iteration_s < _BRIEFEST_S or (left is not None and left < 2):
            return False
        rest_s = max(4 * iteration_s, runtime.monotonic() - self._began_s) if left is None else left * iteration_s
        if rest_s < _WORTH_SENDING_S:
            return False
        return not self._needs_start() or rest_s >= _WORTH_STARTING_S

    def _needs_start(self) -> bool:
        return not self._options.threads and self._options.running_cluster(self._globals) is None

    def _begin_start(self) -> None:
        """Let the processes of a cluster begin, if there is none. `close` ends them if the loop has not travelled."""
        if self._start_began_s is not None or not self._needs_start():
            return
        self._start_began_s = runtime.monotonic()
        self._starting.enter_context(preparing_start(self._options.jobs))
        frontend().load_progress()  # Later, it would take a processor from the work.

    def _would_wait_for_nodes(self) -> bool:
        began_s = self._start_began_s
        return began_s is not None and runtime.monotonic() - began_s < _LONGEST_START_S and is_template_importing()

    def _prepare(self) -> bool:
        """Divide the loop with the present variables. Return whether it can travel."""
        memory = self._remembered()
        options = self._options
        self.prepared = None
        if memory.reason is not None:
            self.stay(memory.reason)
            return False
        levels = self._levels()
        context = LoopContext(
            self._scope(),
            seeded=() if options.seed is not None else seeded_before(self._globals),
            learned=dict(memory.learned),
            on_threads=options.runs_here(self._globals),
            has_own_items=self.sources.are_own and self.sources.number <= 1 and len(levels) == 1,
        )
        try:
            self.prepared = Prepared(levels, context, options, self._origin)
            if len(levels) > 1 and not self._has_fixed_levels(self.prepared):
                self.prepared = Prepared(levels[:1], context, options, self._origin)
        except StaysError as error:
            self.stay(error.reason)
        except Exception as error:  # noqa: BLE001  # Looking at the variables runs code of their classes.
            self.stay(Reason(0, f"{UNREADABLE} ({error!r:.200})"))
        return self.reason is None

    def _levels(self) -> list[ast.For]:
        """Return the loop and the inner loops whose iterations travel one by one, if the loop alone has too few."""
        levels = levels_of(self._node)
        left = self._left
        if not self._options.for_each_item and (left is None or left > self._few):
            return levels[:1]
        for depth, level in enumerate(levels[1:], 1):
            if not has_plain_targets(level) or repeatable(level.iter, self._globals) is not level.iter:
                return levels[:depth]
        return levels

    def _has_fixed_levels(self, prepared: Prepared) -> bool:
        """Whether the body leaves the variables of the outer levels alone, and the items of the inner ones."""
        variables = prepared.division.variables
        names = {name.id for level in prepared.levels[1:] for name in free_names(level.iter)}
        names.update(name for level in prepared.levels[:-1] for name in bound_by(level.target))
        values = [prepared.context.scope.variables.get(name) for name in names - prepared.targets]
        is_apart = prepared.leaves_alone(values) and len(prepared.targets) == sum(
            len(bound_by(level.target)) for level in prepared.levels
        )
        return is_apart and names.isdisjoint(variables.assigned | variables.changed | variables.carried.keys())

    def _learn(self, reason: Reason) -> None:
        memory = self._remembered()
        assert self.prepared is not None
        variables = self.prepared.division.variables
        is_variable = reason.variable in variables.whole.reads | variables.assigned and reason.variable.isidentifier()
        if is_variable and reason.variable not in memory.learned and reason.variable not in variables.given:
            memory.learned[reason.variable] = reason.text
        else:
            memory.reason = reason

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
        if not nest.is_explained and (has_used_nodes or not nest.has_used_nodes):
            nest.is_explained = True
            messages.say_in_order(self._origin.line, reason, self._options.for_each_item)

    # --- running ---

    def stretches(self, source: Iterable[Any]) -> Iterator[Iterator[Iterable[Any]] | None]:
        """Run the iterations that travel.

        Yields:
            The iterables with the items that the cell must run next. None after an iteration that it need not run.
        """
        items = iterator_of(source)
        travels = self.travels_at_once()
        while not self._is_complete:
            if travels:
                yield from self._travel(items)
            if not self._is_complete:
                yield self._in_notebook(items)
                travels = True

    def _in_notebook(self, items: Iterator[Any]) -> Iterator[Iterable[Any]]:
        counted = self.sources.counted
        self._stretch_began_s = runtime.monotonic()
        while (first := next(items, _END)) is not _END:
            yield counted((first,))
            del first
            if self.size > 1:
                yield counted(islice(items, self.size - 1))
            if self.travels_after_stretch():
                return
        self._is_complete = True

    def _travel(self, items: Iterator[Any]) -> Iterator[None]:
        prepared = self.prepared
        assert prepared is not None
        reason, reach = prepared.why_not_ahead(items)
        prediction = None
        if reason is None and not reach.addresses.isdisjoint(prepared.changing):
            prediction = self._prediction(prepared)
            reason = None if prediction else Reason(0, "changes what its items come from", Cause.ITEMS)
        if reason is not None:
            self.stay(reason)
            return
        unpacking = _Unpacking(prepared, items, self._globals)
        ahead = unpacking if prediction is None else _Unpacking(prepared, prediction, self._globals)
        parallel_run = self.begin_run(ahead.iterations(), is_lazy=reach.is_lazy, is_predicted=prediction is not None)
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
        self.end_run(None)
        yield from self._run_here(prepared, rest, unpacking, begun)
        if prediction is None:
            _print_again(parallel_run.reader.last_words)
            if parallel_run.reader.error is not None:
                raise parallel_run.reader.error
        self._is_complete = unpacking.has_ended
        if self._private is None:
            self._globals.update(unpacking.after_last)

    def _run_here(
        self, prepared: Prepared, rest: list[tuple[int, dict[str, Any], str]], unpacking: _Unpacking, begun: int
    ) -> Iterator[None]:
        """Run the iterations that have been read but did not travel, and the remaining ones of their outer item."""
        unpacking.stop()
        is_comprehension = self._private is not None
        parameters = [ADD, *sorted(prepared.targets)] if is_comprehension else []
        code = compile_plain(prepared.levels[-1].body, parameters, self._origin, is_comprehension=is_comprehension)
        body = FunctionType(code, self._globals)
        unread = ((position, variables, "") for position, variables in unpacking.iterations())
        for iterations in (rest, unread):
            for position, variables, printed in iterations:
                _print_again(printed)
                self.sources.count(position - begun)
                begun = position
                if is_comprehension:
                    body(self.values, *map(variables.get, parameters[1:]))
                else:
                    self._globals.update(variables)
                    body()
                yield None
        self.sources.count(unpacking.position - begun)
        self.done += unpacking.position

    def _prediction(self, prepared: Prepared) -> Iterator[Any] | None:
        """Return a second iterator over the remaining items, which can be read ahead while the loop changes them."""
        expression = repeatable(self._node.iter, self._globals)
        if expression is None or len(prepared.levels) > 1 or self._private is not None:
            return None
        if any(prepared.division.variables.is_inside(name.id) for name in free_names(expression)):
            return None
        try:
            return islice(eval(compile_expression(expression, self._origin), self._globals), self.done, None)  # noqa: S307
        except Exception:  # noqa: BLE001  # The earlier iterations have changed what it needs.
            return None

    def begin_run(
        self, iterations: Iterator[tuple[int, dict[str, Any]]], *, is_lazy: bool, is_predicted: bool
    ) -> ParallelRun:
        """Return the parallel run of the prepared loop."""
        prepared = self.prepared
        assert prepared is not None
        self._begin_start()
        is_flat = len(prepared.levels) == 1
        progress = LoopProgress(self._title, self.done * is_flat, self.sources.total if is_flat else None)
        reader = Prefetcher(prepared, iterations, is_lazy=is_lazy, is_predicted=is_predicted)
        self.parallel_run = ParallelRun(prepared, reader, progress, self._iteration_s if is_flat else None)
        self._nest.has_used_nodes = True
        return self.parallel_run

    def end_run(self, error: BaseException | None) -> None:
        """End the parallel run, if there is one, and run the rest in the notebook."""
        parallel_run = self.parallel_run
        if parallel_run is None or parallel_run.is_closed:
            return
        parallel_run.close(error)
        assert self.prepared is not None
        if len(self.prepared.levels) == 1:
            self._iteration_s = parallel_run.iteration_s
        if parallel_run.learned is not None:
            self._learn(parallel_run.learned)
        self._nest.is_explained |= parallel_run.is_explained
        self.reason = parallel_run.reason or Reason(0, "has more items than it had at first")
        if error is None and parallel_run.reason is not None and parallel_run.reason is not TOO_BRIEF:
            self._nest.has_used_nodes = False
            self.stay(parallel_run.reason)

    def close(self, error: BaseException | None) -> None:
        """End the loop."""
        try:
            self.end_run(error)
        finally:
            self._starting.close()
            if self._over is not None:
                self._over.set()
            self.sources.close(is_complete=error is None)
        if self._memory is not None and error is None:
            self._memory.iteration_s = self._iteration_s
        if self.parallel_run is not None and self._private is None and (missing := self.parallel_run.missing):
            text = f"{', '.join(map(repr, missing))} stayed on a node, and the notebook has no value for it"
            if error is None:
                messages.say(self._origin.line, f"{text}, because it cannot be sent")
            else:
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
