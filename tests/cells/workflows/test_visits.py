"""Two lines that have changed one file get a warning unless their order is certain."""

import pytest

from mpreg_lab.cells.workflows.overtaking import _Visit
from mpreg_lab.effects import Effect


@pytest.mark.parametrize(
    ("node", "sent_s", "is_race"),
    [("a", 0.0, False), ("b", 0.0, True), ("b", 2.9, True), ("b", 3.0, False)],
)
def test_only_the_times_of_one_node_show_an_order(node, sent_s, is_race):
    first = _Visit({Effect.REPLACED}, started_s=1.0, ended_s=2.0, nodes={"a"}, sent_s=0.0, known_s=3.0)
    second = _Visit({Effect.REPLACED}, started_s=4.0, ended_s=5.0, nodes={node}, sent_s=sent_s, known_s=6.0)

    assert second.has_overtaken(first) == is_race
