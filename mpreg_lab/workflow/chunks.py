"""Steps that make several calls of one function, for `map` with a `chunksize`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from .model import Step

CHUNK = "arguments per call"
"""The keyword argument that marks such a step. Its positional arguments are those of all calls, one after the other."""


def shape_of(step: Step) -> tuple[int, tuple[str, ...]]:
    """Return the number of positional arguments that the function of a step receives, and the keywords."""
    if not step.kwargs:
        return len(step.args), ()
    return (step.kwargs[CHUNK], ()) if CHUNK in step.kwargs else (len(step.args), tuple(step.kwargs))


def for_each_call(function: Callable[..., Any], shared: int = 0) -> Callable[..., list[Any]]:
    """Return a function that takes the arguments of a chunk, and returns the list of its results.

    Args:
        shared: The number of arguments at the beginning that each call receives.
    """

    def chunk(*args: Any, **kwargs: int) -> list[Any]:
        results, first = [], args[:shared]
        for own in _calls(args[shared:], kwargs[CHUNK]):
            results.append(function(*first, *own))  # a comprehension would be a frame of its own
        return results

    return chunk


async def await_each_call(function: Callable[..., Any], *args: Any, **kwargs: int) -> list[Any]:
    """Return the results of a chunk of an async function."""
    results = []
    for own in _calls(args, kwargs[CHUNK]):
        results.append(await function(*own))  # as above
    return results


def _calls(args: Sequence[Any], width: int) -> Iterator[tuple[Any, ...]]:
    return zip(*[iter(args)] * width, strict=True)
