"""The results of a run in its client."""

import gc

import numpy as np
import pytest

from mpreg_lab.client.runs.run_results import RunResults, is_modified
from mpreg_lab.values import shared_memory
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.payload import Payload


def test_the_caller_gets_one_copy_of_a_result_unless_values_are_shared():
    results = RunResults()
    original = [1]
    results.add({"copied": Payload(original), "shared": Payload(original)})

    results.own("copied", copy=True).append(2)

    assert (original, results.own("copied", copy=True)) == ([1], [1, 2])
    assert results.own("shared", copy=False) is original


def test_a_discarded_result_is_not_kept_when_it_arrives_again():
    results = RunResults()
    results.add({"a": Payload([1])})
    results.own("a", copy=True)

    results.discard("a")
    results.add({"a": Payload([1]), "b": Payload(2)})

    assert (list(results.payloads), results.values) == (["b"], {})


def test_a_mutable_result_keeps_the_digest_of_its_first_use():
    results = RunResults()
    value = [1]

    results.hand_out("list", value).append(2)
    results.hand_out("list", value)
    results.hand_out("number", 1)

    assert results.taken == {"list": fingerprint([1]).digest}


def mapped(number: int) -> Payload:
    """A result as it arrives from another process."""
    if not shared_memory.available():
        pytest.skip("this system has no shared memory")
    payload = Payload(np.full(100_000, number))
    assert payload.share()
    return Payload.packed(*payload.pack())


@pytest.mark.parametrize("change", [list.reverse, list.pop, lambda items: items[1].put(99_999, 7)])
def test_a_change_of_a_list_of_mapped_results_is_noticed(change):
    results = RunResults()
    results.add({"a": mapped(1), "b": mapped(2)})
    items = results.hand_out("both", [results.own(step, copy=True) for step in "ab"])
    assert not is_modified(items, results.taken["both"])

    change(items)

    assert is_modified(items, results.taken["both"])


def test_a_discarded_result_releases_its_shared_memory():
    gc.collect()
    before_bytes = shared_memory.held_bytes()
    results = RunResults()
    results.add({"a": mapped(1)})
    results.hand_out("a", results.own("a", copy=True))

    results.discard("a")

    assert shared_memory.held_bytes() == before_bytes
