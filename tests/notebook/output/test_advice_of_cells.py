"""What a workflow cell says after a failure, a rerun or a result from the cache fits what has happened."""

import pytest

from mpreg_lab.view.reports.state import took
from tests.notebook.magics.test_magics import run, shell  # noqa: F401
from tests.notebook.output.test_step_output import printed  # noqa: F401

CHECK = "def check(x):\n    if x % 2:\n        raise ValueError('odd')\n    return x"


@pytest.mark.parametrize(
    ("line", "name", "remedy"),
    [
        ("import math", "math", "move its import"),
        ("from math import sqrt as root", "root", "move its import"),
        ("limit = 3", "limit", 'run["limit"]'),
    ],
)
def test_the_remedy_for_a_name_of_a_workflow_cell_fits_its_kind(printed, line, name, remedy):  # noqa: F811
    printed(f"%%mpreg --no-assign -o run\n{line}\na = early(1)")

    assert remedy in printed(name).splitlines()[-1]


def test_a_failed_fan_out_says_each_fact_once(shell, printed):  # noqa: F811
    shell.run_cell(CHECK, store_history=True)

    lines = printed("%%mpreg -o run\nys = [check(x) for x in range(6)]").splitlines()

    assert sum("raise ValueError" in line for line in lines) == 1
    assert [line for line in lines if "results" in line] == ["3 of 6 steps of 'ys' have results: run.frame('ys')"]


def test_the_total_of_a_rerun_includes_the_start_of_the_first_run(shell, printed):  # noqa: F811
    printed("%%mpreg -o run\na = early(1)\nb = early(a)")
    first = shell.user_ns["run"]
    first.record.start_s = 600.0

    assert "(10 min" in took(first.rerun(from_step="b").record)


def test_a_result_without_output_blames_no_release(printed):  # noqa: F811
    printed("from mpreg_lab import Step, Workflow\ncluster.run(Workflow([Step('b', 'early', (8,), cache=True)]))")
    cell = "%%mpreg --cache\na = early(8)"

    assert printed(cell).startswith("line 2: cached with no output, so any prints and figures are missing here. To")
