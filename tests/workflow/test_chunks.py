"""The adapter for the chunks in stored runs. The keywords are spelled out, because stores contain them."""

import asyncio

import pytest

from mpreg_lab import Step
from mpreg_lab.workflow.chunks import Caught, adapted
from mpreg_lab.workflow.plan import shape_of

PAIRS = {"arguments per call": 2}


async def divmod_async(a, b):
    return divmod(a, b)


def pack(error):
    return type(error).__name__.encode(), ()


def call(*args, **kwargs):
    return adapted(divmod, kwargs, pack)(*args, **kwargs)


def call_async(*args, **kwargs):
    return asyncio.run(adapted(divmod_async, kwargs, pack, is_async=True)(*args, **kwargs))


def test_other_steps_keep_their_function_and_their_shape():
    assert adapted(sorted, {"reverse": True}) is sorted
    assert shape_of(Step("a", "f", (1,), {"reverse": True})) == (1, ("reverse",))
    assert shape_of(Step("a", "f", (1, 2, 3, 4), PAIRS)) == (2, ())


@pytest.mark.parametrize("way", [call, call_async])
def test_a_chunk_goes_on_after_a_failure_only_if_it_returns_exceptions(way):
    results = way(1, 0, 7, 2, **PAIRS, **{"returns exceptions": True})

    assert results == [Caught(b"ZeroDivisionError", ()), (3, 1)]
    assert results.failed_calls == 1
    with pytest.raises(ZeroDivisionError):
        way(1, 0, 7, 2, **PAIRS)
