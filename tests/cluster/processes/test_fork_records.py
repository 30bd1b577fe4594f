"""A fork never waits forever for its node to take a log record. test_log_records.py has real forks."""

import socket
import threading
import time

import pytest

from mpreg_lab.engine.fork_records import ForkRecords
from mpreg_lab.system import HAS_FORKS

pytestmark = pytest.mark.skipif(not HAS_FORKS, reason="only systems with forks can pass on descriptors")


def test_a_default_timeout_of_sockets_loses_no_record():
    posted = []

    def post_slowly(mark):
        time.sleep(0.1)
        posted.append(mark)

    socket.setdefaulttimeout(0.01)
    try:
        records = ForkRecords(post_slowly)
        time.sleep(0.1)
        with records._of_forks:
            records.send("record")
    finally:
        socket.setdefaulttimeout(None)

    assert posted == ["record"]


@pytest.mark.parametrize("error", [BrokenPipeError, RuntimeError])
def test_the_sender_learns_of_each_record_that_was_not_posted(monkeypatch, error):
    receivers, reported = [], []

    def post(_):
        receivers.append(threading.current_thread())
        raise error

    monkeypatch.setattr(threading, "excepthook", lambda failure: reported.append(failure.exc_type))
    records = ForkRecords(post)

    with records._of_forks:  # On a node, the end of the process closes it.
        for _ in range(2):
            with pytest.raises(ConnectionError):
                records.send("record")

    receivers[0].join()  # It reports its exception after the sender has gone on.
    assert reported == ([RuntimeError] if error is RuntimeError else [])
