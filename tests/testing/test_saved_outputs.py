"""The comparison for nbval reads the metadata of views, and ignores our notes but not what resembles them."""

import json
import re
from html import unescape

import pytest
from nbformat.v4 import new_output

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.testing.saved_outputs import PATTERNS, CellComparison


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


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1) as cluster:
        yield cluster


def view_of(cluster, value, *, plain=False, name="a"):
    run = cluster.run(Workflow([Step(name, "echo", (value,))]))
    run.plain = plain
    data, metadata = run._repr_mimebundle_()
    return new_output("display_data", data, metadata=metadata)


def passes(new, saved):
    return CellComparison(lambda new, saved: new == saved)(new, saved)


@pytest.mark.parametrize("plain", [False, True])
def test_the_data_of_a_view_is_compared_to_six_digits_and_its_markup_is_not(cluster, plain):
    saved = view_of(cluster, {"mean": 1.23456789}, plain=plain)
    saved.data = {kind: f"another layout of {text}" for kind, text in saved.data.items()}

    assert passes([view_of(cluster, {"mean": 1.23456788}, plain=plain)], [saved])
    assert not passes([view_of(cluster, {"mean": 1.2346}, plain=plain)], [saved])
    assert not passes([], [saved])


@pytest.mark.parametrize("plain", [False, True])
def test_a_view_without_data_is_not_compared_but_the_prints_of_its_cell_are(cluster, plain):
    saved = [new_output("stream", text="a\n"), new_output("display_data", view_of(cluster, 1, plain=plain).data)]
    view = view_of(cluster, 2, plain=plain)

    assert passes([new_output("stream", text="a\n"), view], saved)
    assert not passes([new_output("stream", text="b\n"), view], saved)


@pytest.mark.parametrize("plain", [False, True])
def test_the_metadata_has_nothing_that_the_view_masks_or_cuts_off(cluster, plain):
    hidden = "hush-4711"
    values = {
        "settings": {"password": hidden, "size": 3},
        "api_key": hidden,
        "long": "x" * 3000 + hidden,
        "wide": "x " * 100 + hidden,
        "lines": "x\n" * 30 + hidden,
        "rows": [{"n": n, "text": hidden if n > 20 else "x"} for n in range(30)],
    }
    for name, value in values.items():
        view = view_of(cluster, value, plain=plain, name=name)
        is_shown = hidden in unescape("".join(view.data.values()))

        assert view.metadata["mpreg_lab"]["results"], name
        assert (hidden in json.dumps(view.metadata)) == is_shown == (name in ("wide", "lines") and not plain), name


def test_warnings_are_left_out_only_if_the_cell_may_have_run_in_another_way(cluster):
    view = view_of(cluster, 1)
    warning = "<cell b4d7ec71>:3: FutureWarning: two\nlines\n  n = f(df)\n"
    new = [new_output("stream", name="stderr", text="own text\n"), view]
    saved = new_output("stream", name="stderr", text=f"{warning}own text\n")

    assert passes(new, [saved, new_output("display_data", view.data)])
    assert not passes(new, [saved, view])


def sanitized(text):
    for pattern, replacement in PATTERNS.items():
        text = re.sub(pattern, replacement, text)
    return text


def test_a_comparison_passes_whichever_step_has_become_slower(cluster):
    first, second = (cluster.run(Workflow([Step(name, "echo", (1,)) for name in "abc"])) for _ in range(2))

    assert sanitized(first.compare(second)._repr_html_()) == sanitized(second.compare(first)._repr_html_())
