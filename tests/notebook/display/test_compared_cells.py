"""The comparison of two workflow cells names their changed results."""

from tests.notebook.display.test_cell_views import cell  # noqa: F401
from tests.notebook.magics.test_magics import run, shell  # noqa: F401


def test_the_values_that_a_cell_only_assigns_are_named_but_withheld(cell, shell):  # noqa: F811
    run(shell, "def times(n, by): return n * by")
    code = "kept = times(1111, {0})\nparts = [times(n, {0}) for n in (0, 2121)]\nsame = times(1, 1)\nparts"

    before, after = cell(code.format(2)), cell(code.format(3))

    found = after.compare(before)
    assert found.changed_results == {"kept": ("", 2222, 3333), "parts": ("[1]", 4242, 6363)}
    html = found._repr_html_()
    assert [f">{text}<" in html for text in ("kept", "3333", "parts[1]", "6363")] == [True, False, True, True]
