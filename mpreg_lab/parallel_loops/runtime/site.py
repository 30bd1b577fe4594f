"""What a rewritten cell calls for each of its loops: see `parallel_loops/analysis/rewriting.py`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import chain
from types import CodeType, FrameType, TracebackType
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.parallel_loops.analysis.rewriting import WrittenLoop, loop_of_method
from mpreg_lab.parallel_loops.analysis.stages import ENTRANCE, Origin
from mpreg_lab.parallel_loops.reasons import Reason
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.workflow.loop_log import LoopLog

from . import tables
from .items import Sources
from .loop import Loop, Nest
from .options import CellOptions

if TYPE_CHECKING:
    from mpreg_lab.view.summaries.gain import Gain

    from .progress import LoopProgress

_BRIEF_S = 0.01
_REST_S = 0.1
"""A loop that has taken less than `_BRIEF_S` is not watched if it begins again within this time."""
_OUR_MODULES = ("mpreg_lab.parallel_loops.", "mpreg_lab.client.")
_ANNOTATIONS = 0x1000000
"""The flag of `from __future__ import annotations` in code."""


class Cell:
    """One execution of a cell.

    Attributes:
        nests: That of each loop that is running, the innermost last.
        has_slow_loop: Whether one of its loops has used nodes, or has said why it does not.
        is_explained: Whether one has said why it runs in order.
        refused: Why the loops of some functions were left as they are, such as "is a generator".
        gain: The sums over the loops that have used nodes. None: there is none.
        last_progress, slowest_line: The progress of the last of these, and the line of the slowest.
    """

    def __init__(self, options: CellOptions) -> None:
        self.options = options
        self.nests: list[Nest] = []
        self.has_slow_loop = False
        self.is_explained = False
        self.refused: dict[CodeType, str] = {}
        self.gain: Gain | None = None
        self.last_progress: LoopProgress | None = None
        self.slowest_line = 0
        self._slowest_s = 0.0

    def count(self, log: LoopLog, line: int) -> None:
        """Note a loop that has used nodes, and has ended."""
        from mpreg_lab.view.summaries.gain import Gain  # Most cells have no such loop.

        self.gain = self.gain or Gain()
        self.gain.add(log)
        self._slowest_s, self.slowest_line = max((self._slowest_s, self.slowest_line), (log.took_s or 0.0, line))


class Site:
    """A loop in the text of a cell.

    Attributes:
        brief_until_s: Until this time, the cell runs the loop as it was written.
    """

    def __init__(self, written: WrittenLoop, cell: Cell) -> None:
        self._written = written
        self._cell = cell
        self.brief_until_s = 0.0
        self._sources = Sources()
        self._loop: Loop | None = None
        self._began_s = 0.0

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

    # --- statements ---

    def __enter__(self) -> None:
        self._sources = Sources()
        self._loop = self._begin(sys._getframe(1), self._written.node, self._sources)

    def items(self, source: Iterable[Any]) -> Iterable[Any]:
        """Return the items whose iterations the cell must run. The others run while it asks for the next one."""
        assert self._loop is not None
        return chain.from_iterable(chain.from_iterable(filter(None, self._loop.stretches(source))))

    def __exit__(self, _kind: object, error: BaseException | None, _frames: TracebackType | None) -> None:
        loop, self._loop = self._loop, None
        assert loop is not None
        self._end(loop, error)

    # --- expressions ---

    def collect(self, source: Iterable[Any], comprehension: Callable[[Iterable[Any]], Any]) -> Any:
        """Return the list, set or dict of a comprehension, which is given as a function of its items."""
        __tracebackhide__ = True
        found = comprehension(())
        add = found.extend if isinstance(found, list) else found.update
        with self._expression(sys._getframe(1), self._written.node, {}) as loop:
            for stretches in loop.stretches(source):
                if stretches is None:
                    add(loop.values)
                    loop.values.clear()
                elif found:
                    add(comprehension(chain.from_iterable(stretches)))
                else:
                    found = comprehension(chain.from_iterable(stretches))
                    add = found.extend if isinstance(found, list) else found.update
            if loop.has_used_nodes:
                loop.logbook.add_results(found)
        return found

    def generate(self, source: Iterable[Any], generator: Callable[[Iterable[Any]], Any]) -> Iterator[Any]:
        """The same for a generator expression whose items are all used at once."""
        return self._generate(self._expression(sys._getframe(1), self._written.node, {}), source, generator)

    def _generate(
        self, context: _Running, source: Iterable[Any], generator: Callable[[Iterable[Any]], Any]
    ) -> Iterator[Any]:
        __tracebackhide__ = True
        with context as loop:
            for stretches in loop.stretches(source):
                yield from loop.values if stretches is None else generator(chain.from_iterable(stretches))
                loop.values.clear()

    def method(self, method: Any) -> Any:
        """Return what the cell calls in place of a method named `apply` or `map`."""
        if runtime.monotonic() < self.brief_until_s or not tables.is_method_of_table(method):
            return method
        return partial(self._apply, method)

    def _apply(self, method: Any, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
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

    def _begin(self, frame: FrameType, node: Any, sources: Sources, private: dict[str, Any] | None = None) -> Loop:
        self._began_s = runtime.monotonic()
        nests = self._cell.nests
        nests.append(nests[-1] if nests else Nest())
        origin = Origin(frame.f_code.co_filename, node.lineno, frame.f_code.co_flags & _ANNOTATIONS)
        written = self._written
        loop = Loop(node, written.title, self._cell.options, origin, frame.f_globals, nests[-1], sources, private)
        if written.obstacle is not None:
            loop.stay(written.obstacle)
        elif frame.f_locals is not frame.f_globals:  # As below `%%timeit`.
            loop.stay(Reason(0, "has become a part of a function"))
        return loop

    def _end(self, loop: Loop, error: BaseException | None) -> None:
        nest = self._cell.nests.pop()
        loop.close(error)
        now_s = runtime.monotonic()
        options = self._cell.options
        self._cell.is_explained |= nest.is_explained
        self._cell.has_slow_loop |= loop.has_used_nodes or nest.is_explained
        if now_s - self._began_s < _BRIEF_S and not loop.has_used_nodes and not options.always:
            self.brief_until_s = now_s + _REST_S
        is_statement = self._written.kind in ("for", "while")
        if error is not None:
            error.with_traceback(_as_in_python(error.__traceback__, is_statement=is_statement))
        if loop.has_used_nodes:
            loop.logbook.close(error, loop.nodes.start_s)
            self._cell.last_progress = loop.progress
            self._cell.count(loop.logbook.log, self._written.node.lineno)
        if error is not None and (stop := _stop_behind(error)) is not None:
            error.__cause__ = None  # It becomes the context of its cause.
            raise stop.with_traceback(_as_in_python(stop.__traceback__, is_statement=is_statement)) from None


class _Running:
    """The context of a loop in an expression. `contextmanager` would restore the traceback."""

    def __init__(self, site: Site, loop: Loop) -> None:
        self._site = site
        self._loop = loop

    def __enter__(self) -> Loop:
        return self._loop

    def __exit__(self, _kind: object, error: BaseException | None, _frames: TracebackType | None) -> None:
        self._site._end(self._loop, error)


def _stop_behind(error: BaseException) -> StopIteration | None:
    """Return the StopIteration of an iteration, if a generator of ours has turned it into this error."""
    stop = error.__cause__
    if type(error) is not RuntimeError or not isinstance(stop, StopIteration) or stop.__traceback__ is None:
        return None
    return stop if str(stop.__traceback__.tb_frame.f_globals.get("__name__")).startswith(_OUR_MODULES) else None


def _as_in_python(frames: TracebackType | None, *, is_statement: bool) -> TracebackType | None:
    """Return a traceback without our frames. Of those that stand for the cell, only the last stays."""
    kept: list[TracebackType] = []
    while frames is not None:
        code = frames.tb_frame.f_code
        is_ours = str(frames.tb_frame.f_globals.get("__name__")).startswith(_OUR_MODULES)
        is_ours |= code.co_name == ENTRANCE or (code.co_varnames[:1] == ("<items>",) and code.co_name == "<lambda>")
        is_ours |= code.co_filename == contextmanager.__code__.co_filename and len(kept) <= 1
        is_cell = code.co_name == "<module>" and all(each.tb_frame.f_code.co_name == "<module>" for each in kept)
        if is_cell and is_statement:
            kept = [frames]
        elif not is_ours and not is_cell:
            kept.append(frames)
        frames = frames.tb_next
    rebuilt = None
    for each in reversed(kept):
        rebuilt = TracebackType(rebuilt, each.tb_frame, each.tb_lasti, each.tb_lineno)
    return rebuilt
