"""The files that leave a variable or the working directory changed fail, and no others, in any order."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.environments import ROOT

CONFTEST = """
import pytest

@pytest.fixture(scope="session")
def of_session():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MPREG_OF_SESSION", "1")
        yield

@pytest.fixture(scope="module", autouse=True)
def of_module():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MPREG_OF_MODULE", "1")
        yield
"""
FILE = """
import os

def test_earlier_files_have_left_nothing():
    assert os.path.exists("conftest.py")
    assert [os.getenv(name) for name in ("ADDED", "MPREG_ADDED", "GIVEN", "OMP_NUM_THREADS")] == [None, None, "1", "7"]

def test_change(monkeypatch, of_session):
    {}
    import library
    assert os.getenv("OF_LIBRARY") == os.getenv("MPREG_OF_SESSION") == "1"
"""
CHANGES = {
    "monkeypatch.chdir('..'); monkeypatch.setenv('GIVEN', '2'); os.environ['GIVEN'] = '3'": None,
    "os.environ['ADDED'] = '1'": "ADDED",
    "os.environ.update(GIVEN='2')": "GIVEN",
    "del os.environ['GIVEN']": "GIVEN",
    "os.environ['MPREG_' + 'ADDED'] = '1'": "MPREG_ADDED",
    "os.chdir('..')": "the working directory",
    "os.environ['OMP_NUM_THREADS'] = '1'": None,
}


@pytest.mark.slow
@pytest.mark.parametrize("order", [list, reversed])
def test_only_the_file_that_leaves_a_change_fails(tmp_path, order):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "library.py").write_text("import os\nos.environ['OF_LIBRARY'] = '1'")
    expected = []
    for number, change in enumerate(order(CHANGES)):
        (tmp_path / f"test_{number}.py").write_text(FILE.format(change))
        if CHANGES[change]:
            expected.append((str(number), CHANGES[change]))
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    environment |= {"GIVEN": "1", "OMP_NUM_THREADS": "7", "COLUMNS": "200"}
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.surroundings", "--color=no"]

    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    assert re.findall(r"ERROR test_(\d).*has changed (.*)\. Use", ran.stdout) == expected, ran.stdout
    assert f"{2 * len(CHANGES)} passed" in ran.stdout
