"""The adapter for chunks: steps that make several calls of one function.

Only the stored runs of `map` of 0.3.0 and earlier have them, and these can still be run again and debugged. No other
module knows how a chunk is marked or called. Stored results name this module.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

_CHUNK = "arguments per call"
"""The keyword argument that marks such a step. Its positional arguments are those of all calls, one after the other."""
_CATCH = "returns exceptions"
"""A further keyword argument of a chunk that goes on after a failed call. Its result then contains a Caught."""

Pack = Callable[[Exception], tuple[Any, Sequence[Any]]]
"""Pickles an exception, as a head and buffers."""


@dataclass(frozen=True)
class Caught:
    """The pickled exception of a call in a chunk."""

    head: bytes
    buffers: tuple[bytes, ...]


class WithCaught(list[Any]):
    """The results of a chunk in which calls have failed."""

    @property
    def failed_calls(self) -> int:
        """The number of these calls."""
        return sum(type(result) is Caught for result in self)


def arguments_per_call(kwargs: Mapping[str, Any]) -> int | None:
    """Return how many arguments each call of a step with these keywords has. None: the step is no chunk."""
    return kwargs.get(_CHUNK)


def adapted(
    function: Callable[..., Any],
    kwargs: Mapping[str, Any],
    pack: Pack | None = None,
    shared: int = 0,
    *,
    is_async: bool = False,
) -> Callable[..., Any]:
    """Return what to call for a step with these keywords. That is its function, unless the step is a chunk.

    Args:
        pack: For a chunk that returns its exceptions. None: they are raised in any case.
        shared: The number of arguments at the beginning that each call receives.
    """
    if _CHUNK not in kwargs:
        return function
    if _CATCH not in kwargs:
        pack = None
    if is_async:
        return partial(_await_each, function, pack)

    def chunk(*args: Any, **kwargs: int) -> list[Any]:
        results: list[Any] = []
        first = args[:shared]
        for own in _calls(args[shared:], kwargs[_CHUNK]):
            try:
                results.append(function(*first, *own))
            except Exception as error:
                if pack is None:
                    raise
                results = _with_caught(results, *pack(error))
        return results

    return chunk


async def _await_each(function: Callable[..., Any], pack: Pack | None, *args: Any, **kwargs: int) -> list[Any]:
    """Return the results of a chunk of an async function."""
    results: list[Any] = []
    for own in _calls(args, kwargs[_CHUNK]):
        try:
            results.append(await function(*own))
        except Exception as error:
            if pack is None:
                raise
            results = _with_caught(results, *pack(error))
    return results


def _with_caught(results: list[Any], head: Any, buffers: Sequence[Any]) -> list[Any]:
    results.append(Caught(bytes(head), tuple(map(bytes, buffers))))
    return results if type(results) is WithCaught else WithCaught(results)


def _calls(args: Sequence[Any], width: int) -> Iterator[tuple[Any, ...]]:
    return zip(*[iter(args)] * width, strict=True)
