"""Steps that make several calls of one function. Only the stored runs of `map` of 0.3.0 and earlier have them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from .model import Step

CHUNK = "arguments per call"
"""The keyword argument that marks such a step. Its positional arguments are those of all calls, one after the other."""
CATCH = "returns exceptions"
"""A further keyword argument of a chunk that goes on after a failed call. Its result then contains a Caught."""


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


def shape_of(step: Step) -> tuple[int, tuple[str, ...]]:
    """Return the number of positional arguments that the function of a step receives, and the keywords."""
    if not step.kwargs:
        return len(step.args), ()
    return (step.kwargs[CHUNK], ()) if CHUNK in step.kwargs else (len(step.args), tuple(step.kwargs))


def for_each_call(
    function: Callable[..., Any], caught: Callable[[Exception], Caught] | None = None, shared: int = 0
) -> Callable[..., list[Any]]:
    """Return a function that takes the arguments of a chunk, and returns the list of its results.

    Args:
        caught: Converts an exception, if the chunk returns them. None: it is raised in any case.
        shared: The number of arguments at the beginning that each call receives.
    """

    def chunk(*args: Any, **kwargs: int) -> list[Any]:
        results: list[Any] = []
        first = args[:shared]
        for own in _calls(args[shared:], kwargs[CHUNK]):
            try:
                results.append(function(*first, *own))
            except Exception as error:
                if caught is None or CATCH not in kwargs:
                    raise
                results = _with(results, caught(error))
        return results

    return chunk


async def await_each_call(
    function: Callable[..., Any], caught: Callable[[Exception], Caught], *args: Any, **kwargs: int
) -> list[Any]:
    """Return the results of a chunk of an async function."""
    results: list[Any] = []
    for own in _calls(args, kwargs[CHUNK]):
        try:
            results.append(await function(*own))
        except Exception as error:
            if CATCH not in kwargs:
                raise
            results = _with(results, caught(error))
    return results


def _with(results: list[Any], caught: Caught) -> list[Any]:
    results.append(caught)
    return results if type(results) is WithCaught else WithCaught(results)


def _calls(args: Sequence[Any], width: int) -> Iterator[tuple[Any, ...]]:
    return zip(*[iter(args)] * width, strict=True)
