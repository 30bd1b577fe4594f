"""When copies are worth a notice, and which value it names."""

from functools import partial

import pytest

from mpreg_lab.node.loops.copy_costs import CopyCosts, notice_of_copies


@pytest.mark.parametrize(
    ("copies_s", "call_s", "notices"),
    [([0.01] * 310, 0.029, 1), ([0.01] * 310, 0.031, 0), ([0.01] * 290, 0, 0), ([5, 0.001, 5, 0.001], 0, 0)],
    ids=["over a quarter", "under a quarter", "a short loop", "an import and one pause"],
)
def test_copies_are_worth_one_notice_if_they_take_a_quarter_of_the_time(copies_s, call_s, notices):
    costs = CopyCosts()
    now_s = found = 0
    for copy_s in copies_s:
        found += costs.add(now_s, now_s + copy_s, copy_s)
        now_s += copy_s + call_s

    assert found == notices


class Model:
    def __call__(self, table, item, small=None):
        return table, item, small


def test_the_notice_names_the_largest_value():
    large = list(range(1000))
    named = {
        "Model 'self'": (Model(), [1]),
        "list 'table'": (partial(Model().__call__, large, small=[]), []),
        "list 'small'": (partial(Model(), [], small=large), []),
        "list in its arguments": (Model().__call__, [large]),
    }

    for name, (function, arguments) in named.items():
        assert name in notice_of_copies(function, arguments).text
