"""Errors of urllib keep their class and their answer in another process. `test_environments.py` has aiohttp."""

import io
import urllib.request
from urllib.error import HTTPError

import pytest

from mpreg_lab.values.payload import Payload
from tests.support.limited_service import LimitedService


@pytest.fixture
def refusal():
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with LimitedService(at_once=0, per_second=1, work_s=0) as service:
        with pytest.raises(HTTPError) as raised:
            opener.open(f"{service.url}/slow-down")
        with raised.value:
            yield raised.value


def sent(value):
    return Payload.packed(*Payload(value).pack()).value()


def test_an_error_arrives_with_its_answer_and_the_original_keeps_it(refusal):
    with sent(refusal) as arrived:
        assert type(arrived) is HTTPError
        assert (arrived.code, arrived.headers["Retry-After"], arrived.read()) == (429, "1", b"slow-down")
    assert refusal.read() == b"slow-down"


def test_an_error_that_was_partly_read_arrives_as_a_result_with_the_rest(refusal):
    refusal.read(5)

    with sent([refusal])[0] as arrived:
        assert arrived.read() == b"down"


def test_an_error_that_the_user_has_made_arrives():
    with HTTPError("url", 404, "Not Found", {}, io.BytesIO(b"gone")) as error, sent(error) as arrived:
        assert (arrived.code, arrived.read()) == (404, b"gone")
