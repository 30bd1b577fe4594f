"""What a rewritten cell calls for each of its loops: see `parallel_loops/analysis/rewriting.py`.

A `Cell` lasts for one execution of the cell, and has a `Site` for each loop in its text and in the functions that it
has rewritten. A site makes a new `LoopExecution` for each execution of its loop. It holds the state of that execution,
so it must not be entered again before it has ended.

Watching a loop takes time, so a site that has proved brief *rests*: the cell runs the loop as it was written. All rests
of inner loops end with the outermost loop. Exceptions leave a site with the traceback that plain Python would give.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import chain
from types import CodeType, FrameType, FunctionType, TracebackType
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.parallel_loops import policy
from mpreg_lab.parallel_loops.analysis.compiling import ENTRANCE, HAS_ENDED, Origin
from mpreg_lab.parallel_loops.analysis.rewriting import NAMED, WrittenLoop, assigned_by, loop_of_method
from mpreg_lab.parallel_loops.analysis.sweep_levels import Place
from mpreg_lab.parallel_loops.reasons import Reason
from mpreg_lab.parallel_loops.runtime.loop import LoopExecution, Nest
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.parallel_loops.runtime.planning import history
from mpreg_lab.parallel_loops.runtime.planning.budget import Budget
from mpreg_lab.parallel_loops.runtime.planning.meter import Stopwatch
from mpreg_lab.parallel_loops.runtime.preparing.nodes import LoopNodes
from mpreg_lab.parallel_loops.runtime.reading.items import Sources
from mpreg_lab.parallel_loops.runtime.reporting.flag_effects import FlagEffects
from mpreg_lab.parallel_loops.runtime.reporting.logbook import Logbook
from mpreg_lab.parallel_loops.scope import Scope, ScopeKind
from mpreg_lab.support.frames import is_top_level
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.workflow.loop_log import LoopLog

from . import tables
from .callees import Callees

if TYPE_CHECKING:
    from mpreg_lab.parallel_loops.runtime.keeping.calls import KeptCalls
    from mpreg_lab.parallel_loops.runtime.reporting.progress import LoopProgress
    from mpreg_lab.view.summaries.gain import Gain

    from .frames import FunctionFrame

_Comprehension = Callable[[Iterable[Any]], Any]

_TRIALS_IN_FUNCTION = 6
"""The first calls of a function are often small ones, so its loops are watched in all of these if there is a budget."""
_SLOW_ITERATION_S = 300e-6
_SLOW_STRETCH = 32
_MOST_FOLLOWED = 1000
"""Asking for a callee takes a microsecond. So only slower iterations and the first few do, and only
comprehensions with at most so many items."""
_BRIEF_S = 0.05
_REST_S = 0.1
"""Watching costs a millisecond or two. So a loop that has taken less than `_BRIEF_S` is not watched for this time."""
_TINY_ITERATION_S = 2e-6
_TINY_REST = 8
"""Even counting such iterations slows them down, so their loop rests for this multiple of its time."""
_CONSUMERS = frozenset(map(id, (sum, list, tuple, set, dict, sorted, min, max, Counter)))
_OUR_MODULES = ("mpreg_lab.parallel_loops.", "mpreg_lab.client.")
_ANNOTATIONS = 0x1000000
"""The flag of `from __future__ import annotations` in code."""


class Cell:
    """One execution of a cell.

    Args:
        add_site: Adds an object to SITES, and returns its number.

    Attributes:
        kept_calls: None: it does not use the cache.
        resting: The inner loops that have proved brief since the outermost loop began.
        nests: That of each loop that is running, the innermost last. `logbooks` has their logs.
        is_explained: Whether one of its loops has said why it runs in order.
        loop_error: The last exception that has ended one.
        gain: The sums over the loops that have used nodes. None: there is none.
        progresses: The last progress of each of these by its title.
        on_loop: Called when a loop begins, and with True when it has ended. None: the cell has no graph.
    """

    def __init__(self, options: CellOptions, notebook: dict[str, Any], add_site: Callable[[Any], int]) -> None:
        self.options = options
        self.notebook = notebook
        history.forget_failures()
        self._add_site = add_site
        self.budget = Budget(is_limited=not options.asks_for_nodes)
        self.nests: list[Nest] = []
        self.logbooks: list[Logbook] = []
        self.kept_calls: KeptCalls | None = None
        if LoopNodes(options, notebook).use_cache:
            from mpreg_lab.parallel_loops.runtime.keeping import calls

            self.kept_calls = calls.KeptCalls(options, notebook, partial(bool, self.nests))
        self.callees = Callees(options, notebook, add_site, self._make_site, self.budget, self.kept_calls)
        self.resting: set[Site] = set()
        self.flag_effects = FlagEffects(options)
        self._has_own_loop = False
        self.is_explained = False
        self.loop_error: BaseException | None = None
        self.gain: Gain | None = None
        self.progresses: dict[str, LoopProgress] = {}
        self.on_loop: Callable[[WrittenLoop, LoopExecution, bool], None] | None = None

    def register(self, loop: WrittenLoop) -> int:
        """Give a loop its site, and return the number of that."""
        self._has_own_loop |= loop.kind != "while"
        return self._add_site(self._make_site(loop))

    def _make_site(self, loop: WrittenLoop) -> Site:
        if loop.function is not None and self._has_own_loop and self.options.seed is not None:
            return Site(loop, self, self.options._replace(is_for_other_loop=True))
        if not loop.library_call:
            return Site(loop, self, self.options)
        # The flags for each item would send even the briefest tasks one by one.
        given = self.options
        options = CellOptions(
            given.jobs,
            independent=given.independent,
            always=given.always,
            cluster=given.cluster,
            keeps_effects=given.keeps_effects,
        )
        return Site(loop, self, options)

    @property
    def hits(self) -> int:
        """The number of calls so far that came from the cache."""
        return 0 if self.kept_calls is None else self.kept_calls.hits

    def look_again(self) -> None:
        """End all rests after an outermost loop. The next line may give the same functions much more work."""
        while self.resting:
            self.resting.pop().brief_until_s = 0.0
        self.callees.forget_calls()

    def count(self, log: LoopLog) -> None:
        """Note a loop that has used nodes, and has ended."""
        from mpreg_lab.view.summaries.gain import Gain  # Most cells have no such loop.

        self.gain = self.gain or Gain()
        self.gain.add(log)


class Site:
    """A loop in the text of a cell.

    Attributes:
        brief_until_s: Until this time, the cell runs the loop as it was written.
        stretch: The items that the cell runs next. `is_slow` says whether their calls ask for their callees.
        values: The variables that a function must assign first. None: it has them.
        has_ended: Whether an iteration that the cell has not run itself has left the loop.
    """

    def __init__(self, written: WrittenLoop, cell: Cell, options: CellOptions) -> None:
        self._options = options
        self._written = written
        self._cell = cell
        self.brief_until_s = 0.0
        self._sources = Sources()
        self._loop: LoopExecution | None = None
        self._began_s = 0.0
        self._stopwatch: Stopwatch | None = None
        self.stretch: Iterable[Any] = ()
        self.is_slow = True
        self.values: dict[str, Any] | None = None
        self.has_ended = False
        self._stretches: Iterator[Iterable[Any]] = iter(())
        self._is_exhausted = False
        self._frame: FunctionFrame | None = None
        self._assigned = assigned_by(written.node) if written.kind == "for" else []
        self._error: BaseException | None = None
        self._rounds = 0
        self._brief_executions = 0
        self._has_stayed = False
        self._last_log: LoopLog | None = None
        """That of the last execution, if it was inside another loop."""
        self._fed: list[Iterable[Any]] = []
        self._earlier_hits = 0

    @property
    def _has_hits(self) -> bool:
        """Whether this execution has taken calls from the cache. It may then only seem brief."""
        return self._cell.hits > self._earlier_hits

    # --- the header of a loop ---

    def source(self, items: Any) -> Any:
        """Note an iterable, and return what the loop reads instead."""
        return self._sources.add(items)

    def table(self, table: Any) -> Any:
        """Note the owner of `iterrows` or `itertuples`, and return it."""
        # In earlier versions, a row can be a view.
        has_own_rows = not getattr(imported("pandas"), "__version__", "").startswith(("1.", "2."))
        self._sources.add_table(table, has_own_rows=has_own_rows)
        return table

    def watch(self, items: Iterable[Any], place: Place) -> Iterable[Any]:
        """Return the items of an inner loop of a sweep that runs as it was written."""
        logbooks = self._cell.logbooks
        return logbooks[-1].watch_inner(items, place) if logbooks else items

    def note_assigned(self, *names: str) -> None:
        """Note that the current iteration has come to an assignment."""
        if self._loop is not None and self._loop.logbook.is_detailed:
            self._loop.logbook.note_assigned(*names)

    # --- statements ---

    def __enter__(self) -> None:
        self._sources = Sources()
        self._loop = self._begin(sys._getframe(1), self._written.node, self._sources)

    def begin(self, source: Iterable[Any]) -> None:
        """Receive the items of a `for`."""
        assert self._loop is not None
        self._is_exhausted = False
        self._stretches = self._stretches_of(self._loop, source)

    def _stretches_of(self, loop: LoopExecution, source: Iterable[Any]) -> Iterator[Iterable[Any]]:
        for stretches in loop.stretches(source):
            if stretches is not None:
                yield from stretches
            elif loop.enclosing().variables.pop(HAS_ENDED, False):
                self.has_ended = True
                loop.sources.close(is_complete=False)
                yield ()

    def advance(self) -> bool:
        """Run the iterations up to the next `stretch`. Return False at the end of the items."""
        loop, frame = self._loop, self._frame
        assert loop is not None
        if self._error is not None:
            raise self._error
        if self._is_exhausted:  # The last round has only given the function its variables.
            return False
        if frame is not None and loop.planner.prepared is not None:
            frame.scope()  # The prepared loop has this dict.
        try:
            stretch = next(self._stretches, None)
        except BaseException as error:
            if frame is None:
                raise
            self._error = error  # The handlers of the function must see its variables.
            stretch = ()
        self.values = None if frame is None else frame.take(self._assigned)
        self._is_exhausted = stretch is None
        self.stretch = () if stretch is None else stretch
        self.is_slow = loop.iteration_s > _SLOW_ITERATION_S or loop.planner.done + loop.size <= _SLOW_STRETCH
        self.is_slow |= self._has_hits or loop.logbook.awaits_rows
        return stretch is not None or self.values is not None

    def stays_slow(self) -> bool:
        """Begin an iteration of a `while`. Return False if the rest should run as it was written."""
        self._rounds += 1
        self.is_slow = (self._rounds - _SLOW_STRETCH) * _SLOW_ITERATION_S <= runtime.monotonic() - self._began_s
        self.is_slow |= self._has_hits
        return self.is_slow

    def __exit__(self, _kind: object, error: BaseException | None, _frames: TracebackType | None) -> None:
        loop, self._loop = self._loop, None
        assert loop is not None
        if self._frame is not None and loop.planner.prepared is not None:
            self._frame.scope()
        try:
            self._end(loop, error)
        finally:
            self.stretch = self._stretches = iter(())
            self.values = self._error = self._frame = None
            self.has_ended = False
            self._rounds = 0

    # --- expressions ---

    def collect(
        self, source: Iterable[Any], *versions: _Comprehension, frame: FrameType | None = None, **private: Any
    ) -> Any:
        """Return the list, set or dict of a comprehension.

        Args:
            versions: The comprehension as a function of its items, and perhaps one that asks for its callees.
            frame: The one that has the comprehension, if that is not the caller.
            private: Its further variables.
        """
        __tracebackhide__ = True
        frame = frame or sys._getframe(1)
        comprehension = self._version(versions)
        found = comprehension(())
        add = found.extend if isinstance(found, list) else found.update
        named: dict[str, Any] = {}
        with self._expression(frame, self._written.node, private | {NAMED: named}) as loop:
            if loop.logbook.is_sweep:
                add(loop.collected or ())
                loop.collected = found
            for stretches in loop.stretches(source):
                if stretches is None:
                    add(_take_values(loop, named))
                elif loop.logbook.is_sweep:  # After a failure, it has the results of the earlier stretches.
                    for stretch in stretches:
                        add(comprehension(stretch))
                elif found:
                    add(comprehension(chain.from_iterable(stretches)))
                else:
                    found = comprehension(chain.from_iterable(stretches))
                    add = found.extend if isinstance(found, list) else found.update
            if loop.has_used_nodes or loop.logbook.is_sweep:
                loop.logbook.add_results(found)
                loop.logbook.add_combinations(found, loop.enclosing().variables)
        return found

    def generate(
        self, source: Iterable[Any], *versions: _Comprehension, frame: FrameType | None = None
    ) -> Iterator[Any]:
        """The same for a generator expression whose items are all used at once."""
        generator = self._version(versions)
        named: dict[str, Any] = {}
        context = self._expression(frame or sys._getframe(1), self._written.node, {NAMED: named})

        def values() -> Iterator[Any]:
            __tracebackhide__ = True
            with context as loop:
                for part in _parts_of_values(loop, source, generator, named):
                    yield from part

        return values()

    def consume(self, function: Any, expression: tuple[Any, ...], /, *args: Any, **kwargs: Any) -> Any:
        """Call a function such as `sum` with a generator expression, which is given as for `generate`."""
        __tracebackhide__ = True
        frame = sys._getframe(1)
        if id(function) not in _CONSUMERS:  # It may need a real generator, or keep it for later.
            return self._cell.callees.callee(function)(self.generate(*expression, frame=frame), *args, **kwargs)
        generator = self._version(expression[1:])
        named: dict[str, Any] = {}
        with self._expression(frame, self._written.node, {NAMED: named}) as loop:
            # A further generator would make brief items a third slower.
            values = chain.from_iterable(_parts_of_values(loop, expression[0], generator, named))
            return function(values, *args, **kwargs)

    def _version(self, versions: tuple[_Comprehension, ...]) -> _Comprehension:
        total = self._sources.total
        return versions[-1] if total is not None and total <= _MOST_FOLLOWED else versions[0]

    def feed(self) -> Iterator[Iterable[Any]]:
        """Yield what the function of `fed` receives."""
        while True:
            yield self._fed.pop()

    def fed(self, results: Iterator[Any]) -> _Comprehension:
        """Turn a generator that runs a comprehension for each entry of `feed` into a function."""

        def comprehension(items: Iterable[Any]) -> Any:
            __tracebackhide__ = True
            self._fed.append(items)
            return next(results)

        return comprehension

    def method(self, method: Any) -> Any:
        """Return what the cell calls in place of a method named `apply` or `map`."""
        if runtime.monotonic() < self.brief_until_s or not tables.is_method_of_table(method):
            return method
        return partial(self._apply, method)

    def _apply(self, method: Any, /, *args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        if not args and "func" not in kwargs:  # pandas raises the error.
            return method(**kwargs)
        function = args[0] if args else kwargs.pop("func")
        args = args[1:]
        node = self._written.node
        call = tables.applied(method, node.func.attr, function, args, kwargs)
        if call is None:
            return method(function, *args, **kwargs)
        self._sources.lengths.append(call.total)
        self._sources.are_own = call.item != "value"
        private = tables.private_variables(function)
        with self._expression(sys._getframe(1), loop_of_method(node, call.targets, call.value), private) as loop:
            loop.logbook.log.has_own_bar = node.func.attr.startswith("progress_")
            return method(tables.in_loop(function, call, loop, private), *args, **kwargs)

    def _expression(self, frame: FrameType, node: Any, private: dict[str, Any]) -> _Running:
        sources, self._sources = self._sources, Sources()
        return _Running(self, self._begin(frame, node, sources, private))

    # --- for both ---

    def _begin(
        self, frame: FrameType, node: Any, sources: Sources, private: dict[str, Any] | None = None
    ) -> LoopExecution:
        self._began_s = runtime.monotonic()
        self._stopwatch = Stopwatch()
        self._earlier_hits = self._cell.hits
        return self._new_loop(frame, node, sources, private)

    @Stopwatch.all_paused()
    def _new_loop(self, frame: FrameType, node: Any, sources: Sources, private: dict[str, Any] | None) -> LoopExecution:
        nests = self._cell.nests
        nests.append(nests[-1] if nests else Nest(self._cell.budget))
        written = self._written
        notebook = self._cell.notebook
        flags = frame.f_code.co_flags & _ANNOTATIONS
        origin = Origin(frame.f_code.co_filename, written.line, flags, self._cell.callees.with_kept_calls)
        enclosing: Callable[[], Scope] = partial(Scope, ScopeKind.CELL, frame.f_globals, frame.f_globals, notebook)
        if written.function is not None and written.obstacle is None and written.kind != "method":
            from .frames import FunctionFrame

            function = FunctionFrame(frame, written.local_names, notebook)
            enclosing = function.present_scope
            if written.kind == "for":
                node = function.separate_attributes(node)
                enclosing = function.scope
                self._frame = function
        peek = None if self._frame is None else self._frame.peek
        loop = LoopExecution(
            node, written.title, self._options, origin, notebook, nests[-1], sources, private, enclosing, peek
        )
        is_outermost = len(nests) == 1
        loop.has_stayed_before = self._has_stayed and not is_outermost
        if not self._brief_executions:
            loop.planner.may_use_reserve = is_outermost
        elif not self._options.asks_for_nodes and (not is_outermost or self._cell.budget.is_spent):
            loop.planner.is_probably_brief = True
            loop.logbook.is_detailed = False
        loop.logbook.has_tasks = bool(written.library_call)
        loop.logbook.has_view = self._cell.on_loop is not None
        if not is_outermost:
            if self._last_log is not None:  # A view shows the last one that has used nodes.
                loop.logbook.log.lacking = "the other executions of this loop"
                if self._last_log.outer is None:
                    self._last_log.lacking = loop.logbook.log.lacking
            self._cell.logbooks[-1].adopt(loop.logbook)
        self._last_log = None if is_outermost else loop.logbook.log
        self._cell.logbooks.append(loop.logbook)
        if written.obstacle is not None:
            loop.stay(written.obstacle)
        elif not (written.function or written.library_call) and frame.f_locals is not frame.f_globals:
            loop.stay(Reason(0, "has become a part of a function"))
        if self._cell.on_loop is not None:
            self._cell.on_loop(written, loop, False)
        return loop

    def _end(self, loop: LoopExecution, error: BaseException | None) -> None:
        nest = self._cell.nests.pop()
        self._cell.logbooks.pop()
        try:
            loop.close(error)
        except BaseException as failure:  # The line and the store wait for the end of the log.
            loop.logbook.close(failure, loop.nodes.start_s)
            raise
        finally:
            if loop.has_used_nodes and self._cell.kept_calls is not None:
                self._cell.kept_calls.note_loop_on_nodes(has_effects=loop.logbook.has_effects)
            if self._cell.on_loop is not None:
                self._cell.on_loop(self._written, loop, True)
            loop.collected = None  # The execution is in a cycle.
        now_s = runtime.monotonic()
        self._cell.flag_effects.note(self._written, loop)
        self._cell.is_explained |= nest.is_explained
        if not self._cell.nests:
            self._cell.look_again()
        self._has_stayed = not loop.has_used_nodes
        if loop.has_used_nodes or self._has_hits:
            self._brief_executions = 0
        elif not self._options.always:
            self._rest_if_brief(now_s, loop)
        if error is not None:
            error.with_traceback(_as_in_python(error.__traceback__, self._written))
            self._cell.loop_error = error
        if loop.has_used_nodes or loop.logbook.is_listed or loop.logbook.log.inner:
            loop.logbook.close(error, loop.nodes.start_s)
        if loop.has_used_nodes:
            assert loop.progress is not None
            self._cell.progresses[loop.progress.name] = loop.progress
            self._cell.count(loop.logbook.log)
        if error is not None and (stop := _stop_behind(error)) is not None:
            error.__cause__ = None  # It becomes the context of its cause.
            raise stop.with_traceback(_as_in_python(stop.__traceback__, self._written)) from None

    def _rest_if_brief(self, now_s: float, loop: LoopExecution) -> None:
        """Stop watching for a while if the loop had nothing to gain. A cell can have many such, so the rests grow."""
        assert self._stopwatch is not None
        took_s = max(0.0, self._stopwatch.undelayed_s() - loop.lost_s)
        self._brief_executions += 1
        if took_s < _BRIEF_S:
            trials = 0
            if self._written.function is not None:
                trials = 1 if self._cell.budget.is_spent else _TRIALS_IN_FUNCTION
            rest_s = _REST_S * (self._brief_executions - trials)
        elif took_s < loop.planner.done * _TINY_ITERATION_S:
            rest_s = _TINY_REST * took_s * (self._brief_executions - 1)
        else:
            self._brief_executions = 0
            return
        if rest_s > 0 and self._cell.nests:
            rest_s = max(rest_s, policy.repaid_after_s(self._cell.budget.spare_s))
            self._cell.resting.add(self)
        self.brief_until_s = now_s + rest_s


def _parts_of_values(
    loop: LoopExecution, source: Iterable[Any], generator: _Comprehension, named: dict[str, Any]
) -> Iterator[Iterable[Any]]:
    for stretches in loop.stretches(source):
        yield _take_values(loop, named) if stretches is None else generator(chain.from_iterable(stretches))


def _take_values(loop: LoopExecution, named: dict[str, Any]) -> list[Any]:
    """Return what an iteration of a comprehension has appended, and assign what it has named with `:=`."""
    if named:
        loop.enclosing().variables.update(named)
        named.clear()
    values = loop.values.copy()
    loop.values.clear()
    return values


class _Running:
    """The context of a loop in an expression. `contextmanager` would restore the traceback."""

    def __init__(self, site: Site, loop: LoopExecution) -> None:
        self._site = site
        self._loop = loop

    def __enter__(self) -> LoopExecution:
        return self._loop

    def __exit__(self, _kind: object, error: BaseException | None, _frames: TracebackType | None) -> None:
        self._site._end(self._loop, error)


def _stop_behind(error: BaseException) -> StopIteration | None:
    """Return the StopIteration of an iteration, if a generator of ours has turned it into this error."""
    stop = error.__cause__
    if type(error) is not RuntimeError or not isinstance(stop, StopIteration) or stop.__traceback__ is None:
        return None
    return stop if str(stop.__traceback__.tb_frame.f_globals.get("__name__")).startswith(_OUR_MODULES) else None


def _is_part_of(function: CodeType, code: CodeType) -> bool:
    return code.co_name == "<module>" and code.co_filename == function.co_filename


def _at_line(frame: FrameType, line: int) -> TracebackType | None:
    """Return an entry of a traceback for another line of a function.

    It needs a frame of its own, because IPython in a kernel shows the line of the frame and not that of the entry.
    """
    code = frame.f_code
    text = "def stop():" + "\n" * (line - code.co_firstlineno) + " raise KeyError"
    made = next(each for each in compile(text, code.co_filename, "exec").co_consts if isinstance(each, CodeType))
    made = made.replace(co_name=code.co_name, co_qualname=code.co_qualname, co_firstlineno=code.co_firstlineno)
    try:
        FunctionType(made, {**frame.f_globals, **frame.f_locals})()  # A debugger finds the variables.
    except KeyError as error:
        return error.__traceback__ and error.__traceback__.tb_next
    return None


def _as_in_python(frames: TracebackType | None, loop: WrittenLoop) -> TracebackType | None:
    """Return a traceback without our frames. Of those that stand for the cell, only the last stays."""
    is_statement = loop.kind in ("for", "while")
    kept: list[TracebackType] = []
    while frames is not None:
        code = frames.tb_frame.f_code
        is_ours = str(frames.tb_frame.f_globals.get("__name__")).startswith(_OUR_MODULES)
        is_comprehension = code.co_varnames[:1] == ("<items>",) and code.co_name == "<lambda>"
        # The frame around a comprehension only shows its first line.
        is_further_down = loop.kind == "comprehension" and frames.tb_lineno > loop.line
        is_ours |= code.co_name == ENTRANCE or (is_comprehension and frames.tb_lineno <= code.co_firstlineno)
        is_ours |= code.co_filename == contextmanager.__code__.co_filename and len(kept) <= 1
        is_cell = is_top_level(code) and all(is_top_level(each.tb_frame.f_code) for each in kept)
        if is_cell and (is_statement or is_further_down):
            kept = [frames]
        elif is_statement and len(kept) == 1 and _is_part_of(kept[0].tb_frame.f_code, code):
            kept = [_at_line(kept[0].tb_frame, frames.tb_lineno) or kept[0]]
        elif not is_ours and not is_cell:
            kept.append(frames)
        frames = frames.tb_next
    rebuilt = None
    for each in reversed(kept):
        rebuilt = TracebackType(rebuilt, each.tb_frame, each.tb_lasti, each.tb_lineno)
    return rebuilt
