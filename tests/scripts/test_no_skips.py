"""With the plugin tests.support.no_skips, skipped tests are failures."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

SKIPS = """
import pytest

def test_skips_itself():
    pytest.skip("no browser")

@pytest.mark.skip
def test_is_marked(): ...

@pytest.mark.xfail(reason="known")
def test_is_known():
    assert False

def test_passes(): ...
"""


@pytest.mark.slow
def test_every_kind_of_skip_is_a_failure_and_nothing_else_is(tmp_path: Path):
    (tmp_path / "test_skips.py").write_text(SKIPS)
    (tmp_path / "test_module.py").write_text("import pytest\npytest.importorskip('no_such_library')")
    options = [
        "-p",
        "tests.support.no_skips",
        "-p",
        "no:cacheprovider",
        "-c",
        "/dev/null",
        "--continue-on-collection-errors",
    ]

    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, tmp_path],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )

    # A skip in a test is a failure. A skip by a marker or of a whole module is an error.
    assert "1 failed, 1 passed, 1 xfailed, 2 errors" in done.stdout.splitlines()[-1]
    assert "was skipped" in done.stdout
