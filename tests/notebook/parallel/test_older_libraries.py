"""What depends on the versions of pandas and IPython."""

import traceback

import pytest


@pytest.mark.parametrize("zero", [4, 9])
def test_an_option_that_pandas_sets_during_apply_is_no_change(notebook, zero):
    cell = f"found = table.apply(lambda row: slow(1) / int(row.a - {zero}), axis=1)"

    seen = notebook.compare("table = pd.DataFrame({'a': range(6)})", cell)

    assert seen.said == ""


def test_a_traceback_has_the_cell_once(notebook):
    seen = notebook.compare("out = []", "for i in range(4):\n  y = 1\n  out.append(slow(i) / (2 - i))")

    assert [frame.lineno for frame in traceback.extract_tb(seen.error.__traceback__)[1:]] == [4]
