"""Steps in threads of one process do not share the progress bars of tqdm and the figures of pyplot."""

from __future__ import annotations

import re
import subprocess
import sys
import threading

import pytest
from tqdm import tqdm

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.types import StepName

pytestmark = pytest.mark.slow

FIRST_IMPORT = """
import sys, threading
from mpreg_lab import LocalCluster

both = threading.Barrier(2, timeout=30)

def draw(number):
    import matplotlib.pyplot as plt
    from tqdm import tqdm

    with tqdm(total=1) as bar:
        plt.plot([0, number])
        both.wait()
        position = bar.pos
        plt.title(f"figure {number}")
        both.wait()
    return plt.gca().get_title(), position

assert not {"matplotlib", "tqdm"} & set(sys.modules)
with LocalCluster(2) as cluster:
    print(list(cluster.map(draw, [1, 2])))
"""


def test_parallel_steps_show_the_last_state_of_their_own_progress_bars():
    all_steps = threading.Barrier(3, timeout=30)

    def work(name: str) -> None:
        for _ in tqdm(range(2), name, mininterval=0):
            all_steps.wait()
            for _ in tqdm(range(2), f"inner {name}", mininterval=0, leave=False):
                all_steps.wait()
            tqdm.write(f"row of {name}")
        sys.stdout.write(f"end of {name}\n")

    with LocalCluster(3) as cluster:
        cluster.register(work)
        run = cluster.run(Workflow([Step(name, "work", (name,)) for name in "abc"]))

    for name, step in run.record.steps.items():
        shown = re.sub(r"\|.*", "", step.printed)
        assert shown == f"row of {name}\nrow of {name}\n{name}: 100%\nend of {name}\n"


def test_a_progress_bar_that_a_failed_step_left_open_does_not_move_the_next_one():
    def work(fail: bool) -> None:
        bar = tqdm(total=1)
        if fail:
            raise ValueError
        bar.close()

    with LocalCluster(1) as cluster:
        cluster.register(work)
        failed = cluster.run(Workflow([Step("s", "work", (True,))]), check=False)
        run = cluster.run(Workflow([Step("s", "work", (False,))]))

    assert isinstance(failed.exception, ValueError)
    assert len(run.record.steps[StepName("s")].printed.splitlines()) == 1


def test_a_step_can_be_the_first_to_import_the_library():
    done = subprocess.run([sys.executable, "-c", FIRST_IMPORT], capture_output=True, text=True, timeout=60, check=False)

    assert done.stdout.endswith("[('figure 1', 0), ('figure 2', 0)]\n"), done.stderr
