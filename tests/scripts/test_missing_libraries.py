"""Without the extra `dev`, the plugin tests.support.missing_libraries skips the tests that need it, and no others."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.environments import ROOT

PROJECT = """
[project]
name = "shop"
optional-dependencies = {{ docs = [{library!r}], dev = ["pytest>=8", "shop[docs]"] }}
"""
TESTS = """
import subprocess, sys
import pytest

@pytest.fixture
def library():
    import absent_in_fixture

def test_imports(): import absent_in_test.part
def test_has_fixture(library): ...
def test_starts_program(): subprocess.run([sys.executable, "-m", "absent_program"], check=True)
def test_writes_parquet(): raise ImportError("`Import absent_engine` failed.")
def test_imports_wrong_part(): import email.absent
def test_is_wrong(): assert 1 == 2
def test_expects_error():
    with pytest.raises(ImportError) as error:
        import absent_on_purpose
    print(error.value)
"""


def run_pytest(folder, library, *arguments):
    """Run the tests of a project whose extra `dev` includes this library."""
    (folder / "pyproject.toml").write_text(PROJECT.format(library=library))
    (folder / "test_calls.py").write_text(TESTS)
    (folder / "test_file.py").write_text("import absent_in_file\nSIZE = 1")
    (folder / "test_other_file.py").write_text("from test_file import SIZE")
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    command = [sys.executable, "-m", "pytest", *arguments, "-p", "tests.support.missing_libraries", "-ra"]
    command += ["--import-mode=importlib", "--continue-on-collection-errors"]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False).stdout


def test_the_tests_that_lack_a_library_are_skipped_and_named_with_the_remedy(tmp_path):
    output = run_pytest(tmp_path, "absent-library")

    assert " 2 failed, 1 passed, 6 skipped in " in output
    assert re.findall(r"FAILED \S+::(\w+)", output) == ["test_imports_wrong_part", "test_is_wrong"]
    assert re.search(r"test_file.py\S* needs absent_in_file", output)
    assert re.search(r"test_calls.py\S* test_starts_program needs absent_program", output)
    assert "absent_engine, absent_in_file, absent_in_fixture, absent_in_test, absent_program" in output
    assert 'pip install -c constraints.txt -e ".[dev]"' in output


@pytest.mark.parametrize(
    ("library", "arguments"),
    [("packaging", []), ("absent-library; python_version < '3'", []), ("absent", ["-p", "tests.support.no_skips"])],
    ids=["all installed", "not for this Python", "in CI"],
)
def test_nothing_is_skipped_with_all_libraries_or_in_ci(library, arguments, tmp_path):
    output = run_pytest(tmp_path, library, *arguments)

    assert " 5 failed, 1 passed, 3 errors in " in output
