"""The exceptions of a run in its client."""

import pytest

from mpreg_lab.client.runs.run_errors import RunErrors
from mpreg_lab.values.payload import Payload


def with_note(error):
    error.add_note("here")
    return error


def test_only_the_requested_exception_is_loaded_and_only_once():
    errors = RunErrors()
    errors.packed = {name: Payload(ValueError(name)) for name in "ab"}

    error = errors.load("a", with_note)

    assert errors.load("a", with_note) is error
    assert (error.args, error.__notes__) == (("a",), ["here"])
    assert list(errors.packed) == ["b"]
    assert errors.load("c", with_note) is None


def test_an_exception_of_this_process_keeps_its_identity_and_its_first_traceback():
    errors = RunErrors()
    with pytest.raises(KeyError) as first:
        {}["a"]
    errors.add("a", first.value)
    errors.packed["a"] = Payload(ValueError("only its text"))

    with pytest.raises(KeyError) as second:
        raise errors.load("a", with_note)

    assert second.value is first.value
    assert errors.traceback_of(second.value) is first.tb is not second.tb
