"""Loops of joblib that run at once in one process do not wait for each other, or end each other."""

import os
from pathlib import Path

import numpy as np
import pytest
from joblib import Parallel, delayed

from mpreg_lab import LocalCluster

pytestmark = pytest.mark.slow


def held_loop(pipe):
    return Parallel(2)(delayed(Path.read_text)(path) for path in [pipe, Path(os.devnull)])


def sums(n_jobs):
    large = np.ones(200_000)  # joblib passes it through a file.
    return Parallel(n_jobs)(delayed(sum)(large) for _ in range(2))


def failing(n_jobs):
    return Parallel(n_jobs)(delayed(int)(text) for text in ["one", "two"])


def pool_of_loop(n_jobs):
    with Parallel(n_jobs) as parallel:
        return id(parallel._backend._workers)


@pytest.mark.parametrize("processes", [False, True])
def test_other_steps_end_and_fail_while_a_loop_runs(tmp_path, processes):
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    with LocalCluster(1, slots=2, processes=processes) as cluster:
        held = cluster.submit(held_loop, pipe)
        with pipe.open("w") as writer:  # This returns when a worker of the loop reads.
            assert cluster.submit(sums, 3).result() == [200_000, 200_000]
            assert cluster.submit(pool_of_loop, 3).result() == cluster.submit(pool_of_loop, 3).result()
            with pytest.raises(ValueError, match="invalid literal"):
                cluster.submit(failing, 2).result()
            writer.write("alive")

        assert held.result() == ["alive", ""]
