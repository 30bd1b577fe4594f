"""Chooses the calls of a cell that use the cache, and says what has become of them.

Only the end of a call shows that it was slow, but its key needs the inputs as they were before. So each call is
watched, until its function has proved brief. It is then only timed, apart from a share of the cell's time.
"""

from __future__ import annotations

import inspect
import sys
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property, partial
from types import CodeType, FunctionType, MethodType
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime, terminal
from mpreg_lab.parallel_loops.analysis.accesses import is_own_function
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.support.frames import importing_much
from mpreg_lab.view.formats.style import counted

if TYPE_CHECKING:
    from .kept_call import CellCache, KeptCall

SLOW_S = 0.005
"""A faster call is not kept. Keeping one takes about half a millisecond, and a block of the disk."""
_MOST_IN_VAIN = 32
_MOST_IN_VAIN_S = 0.1
"""After so many watched calls of a function that were not kept, or so much time for them, its calls are only timed."""
_FEWEST_IN_VAIN = 3
"""So many are watched in any case. The first one also waits for imports."""
_SHARE_IN_VAIN = 0.03
"""Further calls are watched as long as that takes this share of the cell's time. Some of them may be slow."""
_IS_LAZY = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


@dataclass(slots=True)
class _Function:
    """The calls of one function of the user.

    Attributes:
        hits, kept: The numbers of calls that came from the cache, and that were added to it.
        in_vain, in_vain_s: The watched calls since the last of these, and the time for watching them.
        problem: Why its last slow call was not kept.
        appended: A file to which a hit had appended when it ran.
        written: See `KeptCall.written`, for all its kept calls.
    """

    code: CodeType
    name: str
    hits: int = 0
    kept: int = 0
    in_vain: int = 0
    in_vain_s: float = 0.0
    problem: str = ""
    may_be_repeated: bool = False
    has_old_replies: bool = False
    appended: str = ""
    written: dict[str, str] = field(default_factory=dict)


class KeptCalls:
    """The calls of one execution of a cell. Call `close` in any case.

    Args:
        is_in_loop: Returns whether a loop of the cell may be running.

    Attributes:
        hits, kept: The numbers of calls that came from the cache, and that were added to it.
        is_explained: Whether it has said why a call is not kept.
        is_fresh: Whether all calls run. A rerun begins in the middle of a cell, and would repeat earlier draws.
    """

    def __init__(self, options: CellOptions, notebook: dict[str, Any], is_in_loop: Callable[[], bool]) -> None:
        self._is_in_loop = is_in_loop
        self._options = options
        self._notebook = notebook
        self._thread: object = runtime.current_thread()
        self._functions: dict[int, _Function | None] = {}
        self._other_code: list[CodeType] = []
        """The code of the entries that are None, whose addresses must not be used again."""
        self._running: list[KeptCall] = []
        self._said: set[str] = set()
        self._began_s = runtime.monotonic()
        """Moves back with each hit, so that a second execution watches as many calls as the first."""
        self._in_vain_s = 0.0
        self._loops_on_nodes = 0
        self.hits = self.kept = 0
        self.is_explained = False
        self.is_fresh = False

    def around(self, called: Any, instead: Any = None) -> Any:
        """Return what to call in place of a value.

        Args:
            instead: What makes the call, such as a copy with rewritten loops. None: the value itself.
        """
        is_followed = instead is not None
        instead = instead if is_followed else called
        function = _function_in(called)
        if function is None:
            return instead
        address = id(function.__code__)
        known = self._functions[address] if address in self._functions else self._examine(function)
        if known is not None and not is_followed:
            known.may_be_repeated = True  # The cell does not follow the loop around such a call.
        return instead if known is None else partial(self._call, known, called, instead)

    def _examine(self, function: FunctionType) -> _Function | None:
        code = function.__code__
        known = None
        if is_own_function(function) and not code.co_flags & _IS_LAZY:
            name = function.__qualname__.rpartition("<locals>.")[2]
            known = _Function(code, name.removesuffix(".__init__"))
        else:
            self._other_code.append(code)
        self._functions[id(code)] = known
        return known

    def _call(self, known: _Function, called: Any, instead: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        began_s = runtime.monotonic()
        call = self._watched(known, called, args, kwargs) if self._is_worth_watching(known, began_s) else None
        if call is not None and not self.is_fresh and call.find():
            self._note_hit(known, call)
            return call.take_value()
        before = self.hits + self.kept + self._loops_on_nodes
        kept_before = self.kept
        try:
            if call is not None:
                self._running.append(call)
                call.begin()
            called_s = runtime.monotonic()
            value = instead(*args, **kwargs)
            ran_s = runtime.monotonic() - called_s
        except BaseException as error:
            if error.__traceback__ is not None:  # Plain Python has no such frame.
                BaseException.with_traceback(error, error.__traceback__.tb_next)
            raise
        finally:
            if call is not None:
                self._running.pop().end()
        if call is None:
            if ran_s >= SLOW_S and not known.problem:
                known.in_vain, known.in_vain_s = 0, 0.0
        elif _is_worth_keeping(known, call, ran_s) and self._keep(known, call, value, ran_s, before):
            known.in_vain, known.in_vain_s = 0, 0.0
            self.kept = kept_before + 1  # The next execution will not reach the calls inside it.
        else:
            lost_s = runtime.monotonic() - began_s - ran_s
            known.in_vain += 1
            known.in_vain_s += lost_s
            self._in_vain_s += lost_s
        return value

    def _is_worth_watching(self, known: _Function, now_s: float) -> bool:
        is_on_trial = known.in_vain < (_MOST_IN_VAIN if known.in_vain_s < _MOST_IN_VAIN_S else _FEWEST_IN_VAIN)
        has_time = is_on_trial or self._in_vain_s < _SHARE_IN_VAIN * (now_s - self._began_s)
        return has_time and runtime.current_thread() is self._thread

    @cached_property
    def _cache(self) -> CellCache:
        with importing_much():
            from .kept_call import CellCache  # A cell without such a call needs none of this.

        return CellCache(self._options, self._notebook)

    def _watched(self, known: _Function, called: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> KeptCall:
        call = self._cache.call(called, args, kwargs, self._running[-1] if self._running else None)
        if not (self._running or known.may_be_repeated or self._is_in_loop()):
            call.share_inner_calls()
        known.may_be_repeated = True
        return call

    def _note_hit(self, known: _Function, call: KeptCall) -> None:
        self.hits += 1
        known.hits += 1
        known.has_old_replies |= call.has_old_reply
        known.appended = known.appended or call.appended
        known.in_vain, known.in_vain_s = 0, 0.0
        self._began_s -= call.saved_s

    def _keep(self, known: _Function, call: KeptCall, value: Any, ran_s: float, before: int) -> bool:
        """Keep a slow call, or say why that is not possible. Return whether it was kept."""
        is_kept = call.keep(value, ran_s)
        known.kept += is_kept
        known.problem = "" if is_kept else call.problem
        # The call around it may be kept, and so may have been the calls and iterations inside it.
        is_loss = not self._running and before == self.hits + self.kept + self._loops_on_nodes
        if is_kept:
            self._note_files(known, call.written)
        if is_kept and call.problem:
            self._say_once("", call.problem)
        elif call.problem and is_loss:
            self._say_once(known.name, f"{known.name}() is not cached: {call.problem}")
        return is_kept

    def _note_files(self, known: _Function, written: dict[str, str]) -> None:
        """Say now, and not after a crash, that a call has spoilt the entry of an earlier one."""
        for path, state in written.items():
            if known.written.setdefault(path, state) != state:
                self._say_once(
                    known.name,
                    f"{known.name}() will run again despite the cache: each call overwrites {path}. "
                    "Give each its own file, or write that one in the loop",
                )

    def _say_once(self, name: str, text: str) -> None:
        """Say something about a function, or without a name about the store."""
        if name in self._said:
            return
        self._said.add(name)
        self.is_explained = True
        if name:
            terminal.advise(f"{text}.")
        else:
            terminal.say(f"{text}.", sys.stderr)

    def note_loop_on_nodes(self, *, has_effects: bool) -> None:
        """Note that nodes have run iterations. The calls around their loop have not seen the files of these."""
        self._loops_on_nodes += 1
        for call in self._running if has_effects else ():
            call.problem = "its loop has used files or services on the nodes"

    def close(self) -> None:
        """Say which calls came from the cache. Later calls of the cell's code, as in a generator, do not use it."""
        self._thread = None
        vars(self).pop("_cache", None)  # It refers to variables.
        hits: Counter[str] = Counter()
        calls: Counter[str] = Counter()
        functions = list(filter(None, self._functions.values()))
        for each in functions:
            hits[each.name] += each.hits
            calls[each.name] += each.hits + each.kept
        for name in +hits:
            text = f"{hits[name]:,} of {counted(calls[name], 'call')} of {name}() came from the cache"
            if path := next((each.appended for each in functions if each.name == name and each.appended), ""):
                text += f", so nothing was appended to {path} for these"
            if any(each.has_old_replies for each in functions if each.name == name):
                remedy = f"For current answers, call {name}() in a cell without the cache"
                terminal.say(f"{text}, and the requests were not sent again. {remedy}.", sys.stderr)
            else:
                terminal.advise(f"{text}.")


def _is_worth_keeping(known: _Function, call: KeptCall, ran_s: float) -> bool:
    """A brief call is kept beside slow ones if it appends. Otherwise, the next execution would repeat some rows."""
    return ran_s + call.saved_s >= SLOW_S or (bool(known.hits or known.kept) and call.has_appended)


def _function_in(called: Any) -> FunctionType | None:
    """Return the function in Python that a value calls, below its decorators. None: there is none."""
    kind: Any = type(called)
    if kind is FunctionType:
        return _function_in(called.__dict__["__wrapped__"]) if _is_decorated_by_library(called) else called
    if kind is MethodType:
        return _function_in(called.__func__)
    if kind is partial:
        return _function_in(called.func)
    owner, name = (called, "__init__") if kind is type else (kind, "__call__")
    for base in owner.__mro__:
        if name in base.__dict__:
            member = base.__dict__[name]
            return member if type(member) is FunctionType else None
    return None


def _is_decorated_by_library(function: FunctionType) -> bool:
    """Ours are left out: a function with `per_node` returns the same object each time."""
    if "__wrapped__" not in function.__dict__ or is_own_function(function):
        return False
    return not str(function.__globals__.get("__name__")).startswith("mpreg_lab.")
