"""joblib's own tests of `Parallel` pass with the backend "mpreg". See joblib_plugin.py for those that are left out."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest

from tests.support.environments import ROOT


@pytest.mark.weekly
def test_the_tests_of_the_installed_joblib_pass_on_node_processes():
    command = [sys.executable, "-m", "tests.conformance.joblib_plugin", "--nodes", "processes"]
    # Which tests joblib skips depends on its version and on the platform.
    environment = {**os.environ, "PYTEST_ADDOPTS": ""}

    ran = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)

    assert ran.returncode == 0, ran.stdout[-20_000:] + ran.stderr[-2_000:]
    assert int(re.findall(r"(\d+) passed", ran.stdout)[-1]) > 200
