"""The results of a run in its client."""

from mpreg_lab.client.runs.run_results import RunResults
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
