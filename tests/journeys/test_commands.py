"""The commands of the README: the fixtures, the four workflows, and the first tutorial."""

import subprocess
import sys

import pytest

from tests.docs.pages import ROOT, blocks
from tests.docs.test_tutorial_outputs import assert_passes_nbval
from tests.examples.test_examples import SAYS

LONGER = ("ml-inference", "order-processing", "monitoring")


@pytest.fixture
def output_of(environment_of_user, tmp_path):
    def run(*arguments):
        command = [sys.executable, "-m", *arguments]
        done = subprocess.run(command, cwd=tmp_path, env=environment_of_user, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        # Advice on the speed of a run depends on the clock. tests/examples turns it off, and expects no text at all.
        assert "Warning" not in done.stderr
        assert "Traceback" not in done.stderr
        return done.stdout

    return run


@pytest.mark.parametrize("name", ["data-pipeline", *(pytest.param(name, marks=pytest.mark.slow) for name in LONGER)])
def test_a_real_workflow_prints_its_result(name, output_of):
    assert SAYS[name] in output_of("mpreg_lab", "demo", name)


def test_the_tests_with_async_fixtures_pass_without_a_configuration(output_of, tmp_path):
    [example] = [block.text for block in blocks(ROOT / "README.md") if "AsyncTestContext" in block.text]
    (tmp_path / "test_cluster.py").write_text(example)

    # pytest-asyncio itself warns about an option that the example does not need.
    ignored = 'ignore:The configuration option "asyncio_default_fixture_loop_scope"'

    assert " 2 passed in " in output_of("pytest", "-W", ignored, "test_cluster.py")


def test_the_first_tutorial_has_its_saved_outputs(environment_of_user):
    assert_passes_nbval("01_first_workflow.ipynb", environment_of_user)
