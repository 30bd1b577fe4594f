"""Random workflows and random faults on simulated clusters: see "The simulator" in tests/README.md."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

PATIENCE_S = 600.0
pytestmark = pytest.mark.timeout(2 * PATIENCE_S)  # A hundred seeds compute for minutes on a busy machine.
ALL_ARE_BRIEF = ("--thresholds", '{"node.execution.dispatcher.BRIEF_S": 10.0}')


def hunt(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.simulation.hunt", *arguments]
    environment = {**os.environ, "PYTHONHASHSEED": "0"}
    return subprocess.run(command, capture_output=True, text=True, check=False, env=environment, timeout=PATIENCE_S)


@pytest.mark.parametrize(("first", "count"), [("0", "15"), pytest.param("15", "85", marks=pytest.mark.weekly)])
def test_a_hundred_seeds_violate_no_guarantee(first, count):
    found = hunt("--first", first, "--seeds", count, "--processes", "1")

    assert found.returncode == 0, found.stdout + found.stderr


@pytest.mark.weekly
def test_a_seed_gives_the_same_history_in_every_process():
    one, other = (hunt("--seed", "0", "--frames") for _ in range(2))

    assert one.stdout == other.stdout
    assert "w0 is submitted" in one.stdout, one.stderr
    assert "p0 does Submit" in one.stdout


@pytest.mark.weekly
def test_a_deleted_future_keeps_its_result_for_a_workflow_whose_steps_overtake_the_start_of_their_run():
    found = hunt("--seed", "5064", *ALL_ARE_BRIEF)

    assert found.returncode == 0, found.stdout + found.stderr


def test_a_result_that_is_read_while_its_node_leaves_comes_from_the_copy():
    found = hunt("--seed", "6612261512", *ALL_ARE_BRIEF)

    assert found.returncode == 0, found.stdout + found.stderr


def test_a_skipped_call_raises_the_exception_of_its_input_after_a_reconnection():
    found = hunt("--seed", "9100595")

    assert found.returncode == 0, found.stdout + found.stderr


def test_a_link_opens_although_a_part_of_a_large_welcome_is_dropped():
    small = '{"transport.peer._COPIED_BYTES": 4000, "values.shared_memory._PIECE_BYTES": 4096}'

    found = hunt("--seed", "5300693", "--thresholds", small)

    assert found.returncode == 0, found.stdout + found.stderr
