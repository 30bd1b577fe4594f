"""The lists of tests for other operating systems."""

from tests.scripts.test_readme import ROOT
from tests.support.platforms import EXCLUDED, FILES, QUICK


def exists(name: str) -> bool:
    file, _, test = name.partition("[")[0].partition("::")
    path = ROOT / "tests" / file
    return path.exists() and (not test or f"def {test}(" in path.read_text(encoding="utf-8"))


def test_each_listed_test_exists():
    excluded = [name for reasons in EXCLUDED.values() for names in reasons.values() for name in names]

    assert [name for name in (*FILES, *QUICK, *excluded) if not exists(name)] == []
