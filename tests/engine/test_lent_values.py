"""The copies of large values that a node keeps between calls."""

from mpreg_lab.engine import lent_values
from mpreg_lab.engine.lent_values import Copy, expect, lend, release_idle_values, take_copy


def test_a_copy_is_kept_although_idle_values_were_released_while_it_was_loaded(monkeypatch):
    monkeypatch.setattr(lent_values, "_expire_later", lambda: None)
    loads = []

    def load():
        release_idle_values()
        loads.append(Copy([[1, 2, 3]], []))
        return loads[-1]

    expect(b"model", is_compared=True)
    lend(take_copy(b"model", load), lambda: None)
    second = take_copy(b"model", load)
    release_idle_values()

    assert loads == [second]
    assert b"model" not in lent_values._pools
