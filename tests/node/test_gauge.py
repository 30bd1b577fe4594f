"""The processor time and the throughput of a node over the last seconds."""

from mpreg_lab.node.gauge import WINDOW_S, Gauge


def test_rates_are_those_of_the_last_seconds():
    gauge = Gauge()
    assert gauge.rates(0.0, 7.0, 100, is_busy=True) == (None, None)
    for second in range(1, 5):
        assert gauge.rates(second, 7.0 + 2 * second, 100 + 10 * second, is_busy=True) == (2.0, 10.0)

    rates = [gauge.rates(4.0 + second, 15.0 + second / 2, 140 + second, is_busy=True) for second in range(1, 5)]

    assert rates[-1] == (0.5, 1.0)


def test_a_node_without_steps_comes_to_rest_whatever_its_process_does():
    gauge = Gauge()
    assert gauge.rates(0.0, 0.0, 0, is_busy=False) == (0, 0)
    gauge.rates(100.0, 50.0, 30, is_busy=False)

    assert gauge.rates(101.0, 50.0, 30, is_busy=False) == (0, 30)
    assert gauge.is_active
    assert gauge.rates(100.0 + WINDOW_S, 53.0, 30, is_busy=False) == (0, 0)
    assert not gauge.is_active
