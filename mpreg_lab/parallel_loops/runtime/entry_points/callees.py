"""What a rewritten cell calls in place of a function of the user: a copy whose loops and calls are rewritten too.

The copy exists for one call. Variables, nodes and cache keys only ever see the original.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from types import CodeType, FrameType, FunctionType, MethodType
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.parallel_loops.analysis.accesses import is_own_function
from mpreg_lab.parallel_loops.analysis.rewriting import WrittenLoop, with_kept_calls
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.parallel_loops.runtime.planning.budget import Budget
from mpreg_lab.parallel_loops.runtime.planning.history import own_code
from mpreg_lab.parallel_loops.runtime.planning.meter import Stopwatch
from mpreg_lab.support.frames import is_top_level
from mpreg_lab.values.inspection.bytecode import mentions

if TYPE_CHECKING:
    from mpreg_lab.parallel_loops.runtime.keeping.calls import KeptCalls

_MOST_CALLS = 20
_PERIOD_S = 0.1
"""A function that is called more often in this time is brief, and runs as it is for the rest of that time."""


@dataclass(slots=True)
class _Known:
    """What a cell knows of some code. `original` keeps its address from being used again."""

    original: CodeType
    rewritten: CodeType | None = None
    has_tasks: bool = False
    calls: int = 0
    until_s: float = 0.0


class Callees:
    """The functions that one execution of a cell calls.

    Args:
        add_site: Adds an object to SITES, and returns its number.
        make_site: Returns the `Site` for a loop.
        kept_calls: None: the cell does not use the cache.

    Attributes:
        number: Its own in SITES.
        refused: Why some functions run as they are.
    """

    def __init__(
        self,
        options: CellOptions,
        notebook: dict[str, Any],
        add_site: Callable[[Any], int],
        make_site: Callable[[WrittenLoop], Any],
        budget: Budget,
        kept_calls: KeptCalls | None,
    ) -> None:
        self._kept_calls = kept_calls
        self._options = options
        self._notebook = notebook
        self._add_site = add_site
        self._make_site = make_site
        self.number = add_site(self)
        self.refused: dict[CodeType, str] = {}
        self._brief_calls: dict[tuple[int, int], int] = {}
        self._known: dict[int, _Known] = {}
        self._constructors: dict[int, _Known] = {}
        self._budget = budget

    def callee(self, called: Any) -> Any:
        """Return what to call instead. For most values, that is the value itself."""
        instead = self._with_loops(called)
        return instead if self._kept_calls is None else self._kept_calls.around(called, instead)

    def kept(self, called: Any) -> Any:
        """Return what calls a function through the cache, and leaves its loops as they are."""
        assert self._kept_calls is not None
        return self._kept_calls.around(called)

    def with_kept_calls[T](self, code: T) -> T:
        """Return some statements of the cell whose calls use the cache, if the cell does."""
        rewritten: T = code if self._kept_calls is None else with_kept_calls(code, self.number)
        return rewritten

    def _with_loops(self, called: Any) -> Any:
        kind: Any = type(called)
        if kind is FunctionType:
            return self._copy_of(called) or called
        if kind is MethodType:
            copy = self._copy_of(called.__func__)
            return called if copy is None else MethodType(copy, called.__self__)
        if kind is partial:
            copy = self._copy_of(called.func)
            return called if copy is None else partial(copy, *called.args, **called.keywords)
        call = _member(kind, "__call__")
        if call is type.__call__:
            if called.__new__ is not object.__new__:
                return called
            copy = self._copy_of(_member(called, "__init__"), constructs=True)
            return called if copy is None else MethodType(copy, called)
        copy = self._copy_of(call)
        return called if copy is None else MethodType(copy, called)

    @staticmethod
    def is_plain_map(mapper: object, function: object) -> bool:
        """Whether `mapper(function, items)` is a loop over all items. Python's `map` ends at a StopIteration."""
        names = {name for code in own_code(["function"], {"function": function}) for name in mentions(code).names}
        return mapper is map and function is not next and names.isdisjoint(("next", "__next__", "StopIteration"))

    @staticmethod
    def initialised(made: Any, returned: object) -> Any:
        """Return the object of a rewritten `__init__`, whose `return` has this value."""
        __tracebackhide__ = True
        if returned is not None:
            raise TypeError(f"__init__() should return None, not {type(returned).__name__!r}")
        return made

    def _copy_of(self, function: Any, *, constructs: bool = False) -> Callable[..., Any] | None:
        if type(function) is not FunctionType:
            return None
        examined = self._constructors if constructs else self._known
        known = examined.get(id(function.__code__)) or self._examine(function, constructs=constructs)
        if (known.rewritten is None and not known.has_tasks) or self._is_brief(known):
            return None
        placements = self._options.placements(self._notebook)
        if placements is not None and placements.is_placed(function):  # Its loops would run on any node.
            return None
        if known.rewritten is None:
            from .estimators import CallingCell, with_parallel_tasks

            return with_parallel_tasks(
                function, CallingCell(self._options, self._notebook, self._make_site, self._brief_calls)
            )
        if _is_running(known.rewritten):  # Its loops have the state of that call, and recursion must stay fast.
            return None
        copy = FunctionType(known.rewritten, function.__globals__, None, function.__defaults__, function.__closure__)
        copy.__kwdefaults__ = function.__kwdefaults__
        copy.__qualname__ = function.__qualname__
        return copy

    def _is_brief(self, known: _Known) -> bool:
        now_s = runtime.monotonic()
        if now_s >= known.until_s:
            known.calls = 0
            known.until_s = now_s + _PERIOD_S
        known.calls += 1
        return known.calls > _MOST_CALLS and not self._options.asks_for_nodes

    def forget_calls(self) -> None:
        """Let no function count as brief any more."""
        for known in (*self._known.values(), *self._constructors.values()):
            known.calls = 0

    @Stopwatch.all_paused()
    def _examine(self, function: FunctionType, *, constructs: bool) -> _Known:
        code = function.__code__
        known = _Known(code)
        if is_own_function(function):
            # A large package could take seconds, but the text of a cell calls few functions.
            if self._budget.with_reserve_s <= 0 and not _is_called_by_cell():
                return known
            stopwatch = Stopwatch()
            known.rewritten = self._rewritten(code, constructs=constructs)
            if not stopwatch.has_imports:
                self._budget.draw(stopwatch.undelayed_s())
        else:
            known.has_tasks = str(function.__globals__.get("__name__")).startswith("sklearn.")
        examined = self._constructors if constructs else self._known
        examined[id(code)] = known
        return known

    def _rewritten(self, code: CodeType, *, constructs: bool) -> CodeType | None:
        from mpreg_lab.parallel_loops.analysis.functions import NotRewrittenError, rewritten_code

        self.refused.pop(code, None)
        try:
            return rewritten_code(
                code, lambda loop: self._add_site(self._make_site(loop)), self.number, constructs=constructs
            )
        except NotRewrittenError as error:
            self.refused[code] = str(error)
        except RecursionError:
            self.refused[code] = "is nested too deeply"
        return None


def _member(kind: type, name: str) -> Any:
    for base in kind.__mro__:
        if name in base.__dict__:
            return base.__dict__[name]
    return None


def _is_called_by_cell() -> bool:
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code is not Callees.callee.__code__:
        frame = frame.f_back
    return frame is not None and frame.f_back is not None and is_top_level(frame.f_back.f_code)


def _is_running(code: CodeType) -> bool:
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code is not code:
        frame = frame.f_back
    return frame is not None
