"""The examples of installed libraries work as workflow cells, with and without `--assign`."""

import math
import os
import subprocess
import sys

import pytest

from tests.support.environments import ROOT

ERRORS, WRONG = 5 / 500, 2 / 500
"""The shares that may fail and differ: some examples are about the identity or the memory of their arrays."""


def check(*arguments, timeout_s):
    # The examples change settings and seeds, so they have a process of their own.
    command = [sys.executable, "-m", "tests.oracle.docstrings", *arguments]
    environment = os.environ | {"PYTHONHASHSEED": "0"}  # Many examples show the order of a set.
    done = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=timeout_s, check=False
    )
    assert done.returncode == 0, done.stderr
    *lines, last = done.stdout.splitlines()
    count = int(last.removesuffix(" examples"))
    errors = [line for line in lines if line.startswith("error ")]
    wrong = [line for line in lines if line.startswith("wrong ")]
    assert not [line for line in errors if "cannot be sent" in line or "steps failed" in line]
    assert len(errors) <= math.ceil(ERRORS * count), errors
    assert len(wrong) <= math.ceil(WRONG * count), wrong
    return count


@pytest.mark.weekly
@pytest.mark.timeout(600)
@pytest.mark.parametrize("flags", [[], ["--assign"]], ids=["bare", "assign"])
def test_a_seeded_sample_gives_the_values_of_python(flags):
    assert check("--count", "60", "--seed", str(len(flags)), *flags, timeout_s=550) == 60


@pytest.mark.weekly
@pytest.mark.timeout(3000)
@pytest.mark.parametrize("flags", [[], ["--assign"]], ids=["bare", "assign"])
def test_nearly_all_examples_give_the_values_of_python(flags):
    assert check(*flags, timeout_s=2900) > 1000
