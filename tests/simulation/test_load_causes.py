"""The verdict of a load test names a planted cause, and its remedy helps."""

import pytest

from .planted import drawn, is_planted, measured, relieved


def mean_latency_s(load):
    return load.requests()["latency_s"].mean()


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
        elif seed < relieves and mean_latency_s(measured(relieved(service, found))) > 0.9 * mean_latency_s(load):
            unhelped[seed] = found.text

    assert len(wrong) <= 0.01 * count, wrong
    assert len(wrong) + len(unnamed) <= 0.05 * count, unnamed
    assert unhelped == {}
