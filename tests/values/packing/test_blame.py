"""The error about a value that cannot be sent names the part that is the cause."""

import threading

import pytest

from mpreg_lab.values.payload import CannotTravelError, check_serialisable


def test_an_attribute_of_a_function_is_named():
    def fetch():
        pass

    fetch.guard = threading.Lock()

    with pytest.raises(CannotTravelError) as raised:
        check_serialisable(fetch, "fetch")

    assert (raised.value.path, raised.value.culprit) == ("fetch.guard", "a lock (_thread.lock)")
