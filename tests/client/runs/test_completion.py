"""The callbacks at the end of a run."""

from functools import partial

from mpreg_lab.client.runs.completion import Completion


def test_waiters_are_called_at_once_and_other_callbacks_later_in_order():
    completion = Completion()
    called = []
    completion.on_end(partial(called.append, "early"))
    completion.at_end(partial(called.append, "waiter"))

    assert completion.end()
    completion.on_end(partial(called.append, "in between"))
    completion.at_end(partial(called.append, "late waiter"))
    completion.notify("run")
    completion.on_end(partial(called.append, "late"))

    assert called == ["waiter", "late waiter", "early", "in between", "late"]


def test_listeners_are_called_for_the_last_time_at_the_end():
    completion = Completion()
    seen = []
    assert [completion.on_change(seen.append), completion.on_change(len)] == [True, False]

    completion.changed("running")
    assert completion.end()
    completion.notify("ended")
    completion.changed("afterwards")

    assert seen == ["running", "ended"]


def test_a_run_without_callbacks_needs_no_event_loop():
    completion = Completion()

    assert not completion.end()

    assert completion.done.is_set()
    assert not completion.on_change(len)
