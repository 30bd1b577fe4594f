"""Tells at the end of a cell where its flags did not hold, and where they have reached loops that it does not show.

It collects facts while the loops end, and speaks once for the cell. Cached requests in a function are always named.
The other messages are advice, which is left out under nbval.
"""

from __future__ import annotations

import sys

from mpreg_lab import terminal
from mpreg_lab.parallel_loops.analysis.rewriting import WrittenLoop
from mpreg_lab.parallel_loops.runtime.loop import LoopExecution
from mpreg_lab.parallel_loops.runtime.options import CellOptions

NO_CALLS = "it has made no slow call of your own functions"


class FlagEffects:
    """What the flags of one execution of a cell have done."""

    def __init__(self, options: CellOptions) -> None:
        self._options = options
        self._has_loop = False
        self._has_used_nodes = False
        self._library_calls: dict[str, None] = {}
        self._cached: dict[str, int] = {}
        """The number of iterations that came from the cache, by the function that has their loop."""
        self._with_requests: set[str] = set()

    def note(self, written: WrittenLoop, loop: LoopExecution) -> None:
        """Note a loop that has ended."""
        self._has_loop = True
        if written.library_call:
            self._library_calls[written.library_call] = None
        else:
            self._has_used_nodes |= loop.has_used_nodes
        if (count := loop.logbook.log.cached) and (function := written.line.function):
            self._cached[function] = self._cached.get(function, 0) + count
            if loop.logbook.has_cached_requests:
                self._with_requests.add(function)

    def say_cached(self) -> None:
        """Name the functions whose iterations came from the cache. The user may only have meant the cell's loop."""
        for function, count in self._cached.items():
            text = f"{count:,} iteration{'s' * (count > 1)} in {function}() came from the cache"
            if function in self._with_requests:
                remedy = f"For current answers, call {function}() in a cell without the cache"
                terminal.say(f"{text}, and the requests were not sent again. {remedy}.", sys.stderr)
            else:
                terminal.advise(f"{text}.")

    def say_unused(self, *, is_explained: bool, has_kept_calls: bool) -> None:
        """Name the flags that had no effect.

        Args:
            is_explained: Whether a loop has said that it runs in order, and without the flags.
            has_kept_calls: Whether the cache has served calls in the notebook, or has said why it does not.
        """
        flags = [flag for flag in self._options.for_each_item if flag != "--cache" or not has_kept_calls]
        if flags and self._library_calls:
            calls = " and ".join(f"{name}()" for name in self._library_calls)
            _say_without_effect(flags, f"on {calls}: flags for single iterations do not apply to scikit-learn")
        elif not self._has_used_nodes and "--cache" in flags:
            _say_without_effect(
                ["--cache"], f"in this cell, because none of its loops has run on nodes, and {NO_CALLS}"
            )
        if not (flags and self._library_calls) and not self._has_used_nodes and not is_explained:
            flags = [flag for flag in flags if flag not in ("--seed", "--cache")]  # The notebook has its own stream.
            if not self._has_loop:
                flags += self._options.for_whole_loop
            _say_without_effect(flags, "in this cell, because none of its loops has run on nodes")


def _say_without_effect(flags: list[str], where: str) -> None:
    if flags:
        terminal.advise(f"{' and '.join(flags)} had no effect {where}.")
