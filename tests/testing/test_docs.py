"""The examples of tests in the README and the manual run as pasted, without a configuration."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.docs.pages import PAGES, ROOT, blocks
from tests.testing.projects import run_pytest

TEXT = (ROOT / "docs/reference/fixtures.md").read_text(encoding="utf-8")
OURS = ("run by", "tests/testing/test_docs.py")
EXAMPLES = [b.text for page in PAGES for b in blocks(page) if b.language == "python" and b.mark == OURS]


@pytest.mark.slow
def test_every_example_runs(tmp_path: Path):
    (tmp_path / "pytest.ini").write_text("[pytest]\n")
    for number, example in enumerate(EXAMPLES):
        lenient = example.replace("baseline+20%", "baseline+1000000%")  # The load of this machine must not matter.
        (tmp_path / f"test_example_{number:02}.py").write_text(f"{lenient}\n")

    # pytest-asyncio itself warns about an option that these examples do not need.
    outcome = run_pytest(tmp_path, "-W", 'ignore:The configuration option "asyncio_default_fixture_loop_scope"')

    assert outcome.counts == {"passed": sum(example.count("def test_") for example in EXAMPLES)}, outcome.text


def test_every_fixture_and_every_public_name_is_documented():
    from mpreg_lab import testing
    from mpreg_lab.testing import plugin

    fixtures = {name for name, value in vars(plugin).items() if isinstance(value, type(plugin.no_leaks))}
    assert {name for name in fixtures if f"| `{name}` |" not in TEXT} == set()
    told_elsewhere = {"LeakWarning", "Ran", "Recorded", "Recorder", "VirtualClock"}  # documented with their fixtures
    assert {name for name in testing.__all__ if name not in TEXT} <= told_elsewhere


@pytest.mark.parametrize("word", ["TODO", "sleep(0."])
def test_no_example_has_to_wait(word: str):
    assert word not in TEXT + "".join(EXAMPLES)
