"""How resources and their amounts are written and matched."""

from decimal import Decimal
from fractions import Fraction

import numpy as np
import pytest

from mpreg_lab import LocalCluster, Step
from mpreg_lab.errors import ClusterSpecError, InvalidStepError
from mpreg_lab.workflow.steps.resources import common_to, covers, split


def test_only_a_positive_number_after_the_last_colon_is_an_amount():
    amounts = {"gpu:2": ("gpu", 2_000_000), "gpu:.5": ("gpu", 500_000), "zone:eu:1e3": ("zone:eu", 10**9)}
    labels = ("gpu", "zone:eu", "cuda:0", "tz:-1", "vram:16GB", "v:1.2.3", "x:nan", "x:1e99", ":2", "x:\u0662")

    assert {text: split(text) for text in amounts} == amounts
    assert [split(label) for label in labels] == [(label, 0) for label in labels]


def test_a_dict_takes_any_kind_of_number_and_none_for_a_label():
    given = {"a": 2, "b": 0.1 * 3, "c": Fraction(1, 3), "d": Decimal("1.50"), "e": np.float32(0.25), "f": 16e9}

    step = Step("s", "f", resources=given | {"ssd": None})

    assert step.resources == {"a:2", "b:0.3", "c:0.333333", "d:1.5", "e:0.25", "f:16000000000", "ssd"}


def test_an_invalid_amount_is_refused_for_steps_and_nodes():
    for amount in (0, -1, 1e-9, 10**400, float("nan"), float("inf"), True, "2", [1]):
        with pytest.raises(InvalidStepError, match=r"amount.*from 0\.000001"):
            Step("s", "f", resources={"gpu": amount})
        with pytest.raises(ClusterSpecError, match=r"node 'a'.*amount of 'gpu'.*from 0\.000001"):
            LocalCluster({"a": {"gpu": amount}})


def test_a_node_with_two_amounts_of_one_name_is_told_how_to_write_labels():
    with pytest.raises(ClusterSpecError, match=r"two amounts of 'shard'.*'shard-1'"):
        LocalCluster({"a": ["shard:1", "shard:2"]})


def test_a_node_covers_smaller_amounts_and_its_labels():
    offered = {"gpu:2", "ssd", "zone:eu"}

    assert covers(offered, ["gpu", "gpu:2.0", "gpu:0.1", "ssd:5", "zone:eu"])
    assert not any(covers(offered, [needed]) for needed in ("gpu:2.000001", "zone", "zone:us", "tpu:1"))


def test_new_nodes_get_the_smallest_amount_that_all_have():
    assert common_to([{"gpu:2", "ssd", "vram:8"}, {"gpu:1", "ssd"}]) == {"gpu:1", "ssd"}
