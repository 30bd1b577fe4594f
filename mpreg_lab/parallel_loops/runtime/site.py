"""What a rewritten cell calls for each of its loops: see `parallel_loops/analysis/rewriting.py`."""

from __future__ import annotations

import ast
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from itertools import chain
from types import CodeType, FrameType, TracebackType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.parallel_loops.analysis.accesses import is_own_function
from mpreg_lab.parallel_loops.analysis.rewriting import WrittenLoop, loop_of_method
from mpreg_lab.parallel_loops.analysis.stages import ENTRANCE, Origin
from mpreg_lab.parallel_loops.reasons import Reason
from mpreg_lab.values.inspection.bytecode import instructions, with_inner
from mpreg_lab.values.inspection.libraries import imported

from . import loop as loops
from . import messages, tables
from .items import Sources
from .loop import Loop, Nest
from .options import CellOptions

_BRIEF_S = 0.01
_REST_S = 0.1
"""A loop that has taken less than `_BRIEF_S` is not watched if it begins again within this time."""
_OUR_MODULES = ("mpreg_lab.parallel_loops.", "mpreg_lab.client.")
_OTHER_LOOPS = ("map", "filter", "transform", "agg", "aggregate", "apply_along_axis")
_ANNOTATIONS = 0x1000000
"""The flag of `from __future__ import annotations` in code."""


class Cell:
    """One execution of a cell.

    Attributes:
        nests: That of each loop that is running, the innermost last.
        has_slow_loop: Whether one of its loops has travelled, or has said why it does not.
    """

    def __init__(self, options: CellOptions, tree: ast.Module) -> None:
        self.options = options
        self.nests: list[Nest] = []
        self.has_slow_loop = False
        self._began_s = runtime.monotonic()
        calls = [node for node in ast.walk(tree) if isinstance(node, ast.Call)]
        self._called = {call.func.id: call.lineno for call in calls if isinstance(call.func, ast.Name)}
        self._other_loops = [call for call in calls if call.args and _name_of(call) in _OTHER_LOOPS]

    def end(self, namespace: Mapping[str, Any]) -> None:
        """Say so if the time may have gone into a loop of a function or a library, which the magic cannot reach."""
        if self.has_slow_loop or runtime.monotonic() - self._began_s < 2 * loops.SLOW_S:
            return
        for name, line in self._called.items():
            function: Any = namespace.get(name)
            if is_own_function(function) and _has_loop(function.__code__):
                remedy = "Move its loop into the cell, or use mpreg_lab.parallel_map there"
                messages.say(
                    line, f"{name}() has run in order, because only loops outside of functions travel. {remedy}"
                )
                return
        for call in self._other_loops:
            given = call.args[0]
            if isinstance(given, ast.Lambda) or is_own_function(namespace.get(getattr(given, "id", ""))):
                remedy = "If that is slow, write a for loop or a comprehension, or use apply of a table or its groups"
                messages.say(call.lineno, f"{_name_of(call)}() calls its function in order. {remedy}")
                return


def _name_of(call: ast.Call) -> str:
    """Return the name of a function, or of a method other than the `map` of a table."""
    name: str = getattr(call.func, "id", "") or getattr(call.func, "attr", "")
    return "" if name == "map" and isinstance(call.func, ast.Attribute) else name


def _has_loop(code: CodeType) -> bool:
    return any(each.opname == "FOR_ITER" for inner in with_inner(code) for each in instructions(inner))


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
        self._cell.nests.pop()
        loop.close(error)
        now_s = runtime.monotonic()
        options = self._cell.options
        self._cell.has_slow_loop |= loop.has_used_nodes or now_s - self._began_s >= loops.SLOW_S
        if now_s - self._began_s < _BRIEF_S and not loop.has_used_nodes and not options.always:
            self.brief_until_s = now_s + _REST_S
        if error is not None:
            is_statement = self._written.kind in ("for", "while")
            error.with_traceback(_as_in_python(error.__traceback__, is_statement=is_statement))
            if (stop := _stop_behind(error)) is not None:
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
