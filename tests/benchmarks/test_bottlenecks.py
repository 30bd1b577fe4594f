"""The benchmark of planted bottlenecks meets its aims in virtual time."""

import pytest

from benchmarks.bottlenecks import PARTS, RIGHT, WRONG, judged, misses, outcomes_of
from benchmarks.plants import Plant


@pytest.mark.weekly
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("part", [part for part in PARTS if part.startswith("simulated")])
def test_the_simulated_plants_are_named(part):
    assert list(misses(each for seed in (1, 2, 3) for each in outcomes_of(part, seed))) == []


def test_a_further_cause_is_wrong_and_a_missing_one_is_not_right():
    (plant,) = (each for each in PARTS["simulated-causes"](1) if each.name == "two equal limits")
    load = plant.run()

    answers = [plant.causes, plant.causes[:1], (*plant.causes, "lock x")]

    assert [judged(Plant("", plant.run, each), load)[0] for each in answers] == [RIGHT, WRONG, "cannot tell"]
