"""Asks other nodes about the next cached calls of a batch together, because each question takes longer than a call.

The keys of these calls are guesses. A call computes its own key when its turn has come, and uses an answer only if it
is about that key. Otherwise, it asks for itself, as calls outside of batches do.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

from mpreg_lab import runtime
from mpreg_lab.node.cache.cache import Answer, Cache
from mpreg_lab.node.cache.call_keys import CallKey, ReadArguments
from mpreg_lab.protocol.messages import Caching, Call, ClaimMany
from mpreg_lab.types import NodeName, RunId

FEWEST_AHEAD = 64
"""If the calls turn out to be slow, the batch is split, and the answers are lost. So the number grows step by step."""
MOST_AHEAD = 256

Guess = Callable[[Call], tuple[ReadArguments, CallKey]]


class LookAhead:
    """The answers for one batch, while one thread makes its calls.

    Args:
        following: Returns those of so many calls after the current one that have the options `caching`, and whose
            arguments are plain or already loaded. A crash while loading others would be blamed on the current call.
    """

    def __init__(
        self, run: RunId, entry: NodeName | None, caching: Caching, following: Callable[[int], Iterable[Call]]
    ) -> None:
        self._run = run
        self._entry = entry
        self._caching = caching
        self._following = following
        self._count = FEWEST_AHEAD
        self._arguments: dict[int, ReadArguments] = {}
        self._answers: dict[int, tuple[str, Answer | None]] = {}
        """The guessed key of each call that has not begun, and the answer about it."""

    def take_arguments(self, call: Call) -> ReadArguments | None:
        """Return the arguments of a call, if they were read for a guess."""
        return self._arguments.pop(call.key, None)

    def take_answer(self, cache: Cache, call: Call, key: CallKey, guess: Guess) -> Answer | None:
        """Return the answer for the current call. None: it must ask for itself."""
        if call.key not in self._answers and call.caching == self._caching and not key.is_pending:
            self._ask(cache, call, key, guess)
        guessed, answer = self._answers.pop(call.key, ("", None))
        return answer if guessed == key.key else None

    def _ask(self, cache: Cache, current: Call, key: CallKey, guess: Guess) -> None:
        calls = [current]
        cache_keys = [key.key]
        for call in self._following(self._count):
            if call.key in self._answers:
                continue
            with suppress(Exception):  # It is raised again when the turn of this call has come.
                self._arguments[call.key], guessed = guess(call)
                if not guessed.is_pending:
                    calls.append(call)
                    cache_keys.append(guessed.key)
        if len(calls) == 1:
            return
        self._count = min(4 * self._count, MOST_AHEAD)
        caching = self._caching
        claims = ClaimMany(
            runtime.token_hex(8),
            self._run,
            keys=[call.key for call in calls],
            steps=[call.step for call in calls],
            cache_keys=cache_keys,
            fan_out=caching.fan_out,
            only_draws=caching.fresh or caching.only,
        )
        answers = cache.ask_ahead(self._entry, claims, caching)
        self._answers.update(zip(claims.keys, zip(cache_keys, answers, strict=True), strict=True))
