"""The manual's table of loop forms says what the magics do."""

import pytest

from tests.docs.loop_forms import PAGE, TABLE, table_of_forms


@pytest.mark.weekly
def test_the_table_says_what_both_magics_do_with_each_form(tmp_path):
    [on_page] = TABLE.findall(PAGE.read_text(encoding="utf-8"))

    found = table_of_forms(tmp_path)

    assert found.splitlines() == on_page.splitlines(), "if that is intended, run: python -m tests.docs.loop_forms"
