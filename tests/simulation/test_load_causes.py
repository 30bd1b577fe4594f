"""The verdict of a load test names a planted cause, and its remedy helps."""

from dataclasses import replace

import pytest

from .planted import drawn, is_planted, measured, relieved


def mean_latency_s(load):
    return load.requests()["latency_s"].mean()


def helps(service, found, load):
    """The network delays some messages tenfold, which can hide a gain among 20 requests. More of them then decide."""
    if mean_latency_s(measured(relieved(service, found))) <= 0.9 * mean_latency_s(load):
        return True
    longer = replace(service, load=service.load | {"seconds": 10 * service.load["seconds"]})
    return mean_latency_s(measured(relieved(longer, found))) <= 0.9 * mean_latency_s(measured(longer))


@pytest.mark.weekly
@pytest.mark.timeout(1200)  # The weekly one takes four minutes on an idle machine.
@pytest.mark.parametrize(
    ("count", "relieves"),
    [pytest.param(32, 8, marks=pytest.mark.slow), pytest.param(200, 200, marks=pytest.mark.weekly)],
)
def test_the_verdict_names_the_planted_cause_and_relieving_it_helps(count, relieves):
    unnamed, wrong, unhelped = {}, {}, {}
    for seed in range(count):
        service = drawn(seed)
        load = measured(service)
        found = load.bottleneck
        if not is_planted(service, found):
            (unnamed if found.cause == "none" else wrong)[seed] = f"{service.kind}: {found.text}"
        elif seed < relieves and not helps(service, found, load):
            unhelped[seed] = found.text

    assert len(wrong) <= 0.01 * count, wrong
    assert len(wrong) + len(unnamed) <= 0.05 * count, unnamed
    assert unhelped == {}
