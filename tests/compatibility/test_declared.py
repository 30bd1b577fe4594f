"""An incompatible change passes only if breaks.toml declares it, with a step of the changelog."""

import msgspec
import pytest

from tests.compatibility import declared
from tests.support import releases

GONE = "options(retry=): is gone"


@pytest.fixture(autouse=True)
def one_declared_break(tmp_path, monkeypatch):
    monkeypatch.setattr(releases, "CHANGELOG", tmp_path / "CHANGELOG.md")
    monkeypatch.setattr(declared, "BREAKS", tmp_path / "breaks.toml")
    release = releases.last_release().version
    releases.CHANGELOG.write_text(f"## Unreleased\n### Upgrading\n- Write `retries` for `retry`.\n## {release}\n")
    declared.BREAKS.write_text(f"[[api]]\nupgrade = '`retries` for `retry`'\nchanges = [{GONE!r}]\n")


def test_only_the_declared_changes_pass():
    declared.assert_declared("api", [GONE])

    with pytest.raises(AssertionError, match=r'breaks.toml:\n"Run.frame: is gone",$'):
        declared.assert_declared("api", [GONE, "Run.frame: is gone"])
    with pytest.raises(AssertionError, match=r"\[\[messages\]\]"):
        declared.assert_declared("messages", [GONE])


def test_a_declared_change_that_the_code_lacks_fails():
    with pytest.raises(AssertionError, match="Remove them"):
        declared.assert_declared("api", [])


def test_a_declared_change_fails_without_its_upgrade_step():
    releases.CHANGELOG.write_text(releases.CHANGELOG.read_text().replace("Upgrading", "Other changes"))

    with pytest.raises(msgspec.ValidationError, match="has no step"):
        declared.assert_declared("api", [GONE])
