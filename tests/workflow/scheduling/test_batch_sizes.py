"""How many brief steps are sent together."""

from mpreg_lab.workflow.scheduling.batch_sizes import BATCH_S, BatchSizes

MANY = 10**6


def measured(*reports):
    sizes = BatchSizes()
    for total_s, count in reports:
        sizes.measured("f", total_s, count)
    return sizes


def test_a_slow_first_call_is_forgotten_after_a_few_batches():
    sizes = measured((0.3, 1), *[(0.02, 20)] * 8)

    assert sizes.size("f", MANY) > 0.9 * BATCH_S / 0.001


def test_one_brief_call_does_not_outweigh_slow_ones():
    assert measured((0.3, 1), (0.001, 1)).size("f", MANY) == 1


def test_idle_slots_share_few_brief_steps_and_busy_ones_take_them_at_once():
    sizes = measured((0.01, 1000))

    assert sizes.size("f", 10) == 10
    assert sizes.size("f", 10, is_ahead=True) >= 1000


def test_batches_shrink_at_the_end_also_for_busy_slots():
    assert measured((0.1, 100)).size("f", 100, is_ahead=True) == 50
