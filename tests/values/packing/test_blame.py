"""The error about a value that cannot be sent names the part that is the cause."""

import functools
import threading
from functools import partial
from types import SimpleNamespace

import pytest

from mpreg_lab.values.payload import CannotTravelError, check_serialisable


def test_an_attribute_of_a_function_is_named():
    def fetch():
        pass

    fetch.guard = threading.Lock()

    with pytest.raises(CannotTravelError) as raised:
        check_serialisable(fetch, "fetch")

    assert (raised.value.path, raised.value.culprit) == ("fetch.guard", "a lock (_thread.lock)")


def test_what_a_partial_function_binds_is_named_by_its_parameter():
    def get(base, client, url):
        pass

    client = SimpleNamespace(lock=threading.Lock())

    for function in (partial(get, "/", client), partial(get, client=client)):
        with pytest.raises(CannotTravelError) as raised:
            check_serialisable(function, "get")
        assert raised.value.path == "get's argument 'client'.lock"


def test_the_search_enters_the_variants_of_a_function_with_singledispatch():
    data = {"guard": threading.Lock()}
    step = functools.singledispatch(lambda item: None)
    step.register(int, lambda item: len(data))

    with pytest.raises(CannotTravelError, match=r"a lock .*'data'\['guard'\]"):
        check_serialisable(step)
