"""The comparison for nbval ignores our notes and the division of a cell, but not what resembles them."""

import re

import pytest
from nbformat.v4 import new_output

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.testing.saved_outputs import PATTERNS, CellComparison
from mpreg_lab.testing.saved_views import Row, SavedView, is_divided_differently


@pytest.mark.parametrize(
    ("line", "is_ignored"),
    [
        ("Not assigned: a, b. The run has not finished their lines", True),
        ("Not assigned: 3 tickets", False),
        ("lines 5, 7 have used the global generator, so they do not follow the seed as in plain Python. Give", True),
        ("line 5: 3 words", False),
        ("line 2 has changed a copy of 'a'. Assign it, run the line in a plain cell, or use %%mpreg_parallel", True),
        ("line 2 has changed a copy of 'a'. Assign it, or run the line in a plain cell", True),
        ("line 2 has changed a copy of 'a', and 'b' would change too. Run the line in a plain cell", True),
        ("<workflow 59593310>:3: CopyWarning: line 3 uses the order of the set 's'. Each\n  t = list(s)", True),
        ("line 2 changes a setting, so the cell runs in the notebook up to line 2", True),
        ("line 2 uses 'engine', which cannot be sent to a node, so the notebook runs lines 2, 6 itself", True),
        ("The cluster 'main' was stopped and replaced. If you had registered functions", True),
        ("The cluster 'main' has 12 points", False),
        ("Steps call the cluster's function 'score', which may differ from the notebook's. To call the", True),
    ],
)
def test_a_note_is_ignored_on_either_side_but_a_print_is_not(line, is_ignored):
    compare = CellComparison(lambda new, saved: new == saved)
    with_line = [new_output("stream", text=f"a\n{line}\nb\n")]
    without = [new_output("stream", text="a\nb\n")]

    assert compare(with_line, without) == compare(without, with_line) == is_ignored


@pytest.mark.parametrize(
    ("saved", "new", "is_divided"),
    [
        (["a = f() …"], ["a", "b"], True),
        (["a", "b"], ["a = f() …"], True),
        (["a = f() …"], ["a = f() …", "c"], True),
        (["a = f() …"], ["a = f() …"], False),
        (["a", "b"], ["a"], False),
        (["a = f() …", "b[0]"], ["a = f() …", "b[0]", "b[1]"], False),
    ],
)
def test_only_joined_lines_explain_other_steps(saved, new, is_divided):
    views = [SavedView("text/html", "", [Row(name, "done", "") for name in names]) for names in (new, saved)]

    assert is_divided_differently(*views) == is_divided


def test_warnings_are_left_out_only_if_other_lines_run_in_the_notebook():
    def outputs(where, errors):
        note = f"line 4 uses 'con', which cannot be sent to a node, so the {where}\n"
        return [new_output("stream", name="stderr", text=note + errors)]

    compare = CellComparison(lambda new, saved: new == saved)
    old, new = "cell runs in the notebook up to line 4", "notebook runs lines 2, 4 itself"
    saved = "/tmp/ipykernel_7/17.py:13: UserWarning: careful\n  warn(text)\nown text\n"
    saved += "<cell b4d7ec71>:3: FutureWarning: two\nlines\n  n = f(df)\n"

    for errors in ("own text\n", "notebook cell:13: UserWarning: careful\n  warn(text)\nown text\n"):
        assert compare(outputs(new, errors), outputs(old, saved))
        assert not compare(outputs(new, errors), outputs(new, saved))
        assert not compare(outputs(new, errors.replace("own", "other")), outputs(old, saved))


def sanitized(text):
    for pattern, replacement in PATTERNS.items():
        text = re.sub(pattern, replacement, text)
    return text


def test_a_comparison_passes_whichever_step_has_become_slower():
    with LocalCluster(1) as cluster:
        first, second = (cluster.run(Workflow([Step(name, "echo", (1,)) for name in "abc"])) for _ in range(2))

    assert sanitized(first.compare(second)._repr_html_()) == sanitized(second.compare(first)._repr_html_())
