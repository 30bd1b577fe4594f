"""The list of costly tests stays true when tests are renamed or deleted."""

from tests.environments import ROOT
from tests.other_ways import COSTLY


def test_each_entry_is_a_test():
    for entry in COSTLY:
        file, _, name = entry.partition("::")

        assert f"def {name}(" in (ROOT / file).read_text(encoding="utf-8"), entry
