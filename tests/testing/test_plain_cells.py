"""The plugin leaves the comparison to nbval in other notebooks, and in the cells that run nothing on a cluster."""

from types import SimpleNamespace

import pytest
from nbformat.v4 import new_code_cell, new_notebook, new_output

from mpreg_lab import terminal
from mpreg_lab.testing import plugin

LOAD = "%load_ext mpreg_lab"
PRINT = "print(name)"


def collected(*sources):
    """Return what the plugin makes of nbval's test of the last cell."""
    cells = list(map(new_code_cell, sources))
    parent = SimpleNamespace(sanitize_patterns={}, nb=new_notebook(cells=cells), setup=lambda: None)
    item = SimpleNamespace(parent=parent, cell=cells[-1], compare_outputs=equal)
    plugin.pytest_collectstart(parent)
    plugin.pytest_itemcollected(item)
    return item


def equal(new, saved):
    return new == saved


def printed(text):
    return [new_output("stream", text=text)]


def warning(text):
    return [new_output("display_data", {"text/plain": text, "text/html": terminal._WARNING.format(text)})]


def test_a_notebook_without_the_package_gets_no_rule():
    item = collected("import pandas", "table.x.map(print)")

    note = printed("The cluster 'a' was stopped and replaced.\n")
    assert not item.compare_outputs(note, [])
    assert item.compare_outputs(note, note)
    assert item.parent.sanitize_patterns == {}
    assert collected(LOAD, "1").parent.sanitize_patterns


def test_only_magics_and_imports_of_the_package_turn_the_rules_on():
    mentions = [
        "impregnated = wood.dropna()",
        "# Try %%mpreg_workflow after `import mpreg_lab`",
        "print('%%mpreg_workflow is a magic of mpreg_lab')",
        "table = read_csv('mpreg.csv')\nshare = total %mpreg_count * 2",
        "from mpreg_labels import names",
    ]
    uses = [
        "%%mpreg_workflow --assign\nx = f()",
        "%%time\n%%mpreg_parallel\nx = f()",
        "cluster = %mpreg start 2",
        "import os\n%reload_ext mpreg_lab",
        "import os, mpreg_lab as lab",
        "try:\n    from mpreg_lab.examples import load\nexcept ImportError:\n    pass",
        "get_ipython().run_line_magic('load_ext', 'mpreg_lab')",
        "!mpreg-lab demo",
    ]

    assert [each for each in (*mentions, *uses) if collected(each).parent.sanitize_patterns] == uses


@pytest.mark.parametrize(
    ("new", "saved"),
    [
        ("a\n", "a\nNot assigned: ann, bob. The next run is at noon\n"),
        ("a\n", "a\nline 3: the items are equal, so they are one step\n"),
    ],
)
def test_the_prints_of_a_plain_cell_are_compared_as_they_are(new, saved):
    def passes(*sources):
        return collected(LOAD, *sources).compare_outputs(printed(new), printed(saved))

    assert not passes(PRINT)
    assert not passes("%%mpreg\nx = f()", PRINT)
    assert passes(f"%%mpreg\n{PRINT}")
    assert passes(f"def show(name):\n    {PRINT}\ndef show_all():\n    parallel_map(show, names)", "show_all()")


def test_the_notes_that_follow_any_cell_are_ignored_in_a_plain_one():
    stopped = printed("The cluster 'a' was stopped: no variable holds it any more.\n")
    unassigned = printed("Not assigned: x. The run has not finished their lines\n")

    assert collected(LOAD, "del cluster").compare_outputs(stopped, [])
    assert collected(LOAD, "%%mpreg --detach --assign\nx = f()", "pass").compare_outputs([], unassigned)


def test_a_new_warning_fails_unless_a_release_has_printed_it_in_its_own_words():
    compare = collected("%%mpreg\nx = f()").compare_outputs
    new = warning("line 2 has changed a copy of 'rows'")

    assert not compare(new, [])
    assert compare(new, new)
    assert compare(new, printed("lines 2, 3 has changed a copy of 'rows'\n"))
