import pytest

from mpreg_lab import LocalCluster, Run, RunFailedError
from mpreg_lab.examples import offer
from mpreg_lab.examples.data_pipeline import penguins_text
from mpreg_lab.examples.error_handling import FUNCTIONS, answer, nodes, workflow


def run_on(text: str | None = None, *, processes: bool = False) -> Run:
    with LocalCluster(nodes(), processes=processes) as cluster:
        offer(cluster, FUNCTIONS)
        return cluster.run(workflow(text), check=False)


@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.weekly)])
def test_each_branch_ends_in_its_own_way(processes: bool):
    run = run_on(processes=processes)
    found = run.frame()

    assert {name: (step["status"], step["attempts"]) for name, step in found.iterrows()} == {
        "rows": ("done", 1),
        "exact": ("failed", 1),
        "exact_text": ("skipped", 0),
        "clean": ("done", 1),
        "unsteady_mass": ("done", 3),
        "unsteady": ("done", 1),
        "search": ("failed", 1),
        "searched": ("skipped", 0),
        "mass": ("done", 1),
        "cleaned": ("done", 1),
    }
    assert found["error"]["exact"] == "ValueError: row 4: Body Mass (g) is 'NA', not a number"
    assert found["error"]["search"].startswith("StepTimeoutError: step 'search' (most_typical_group) on node ")
    assert isinstance(run.exception, RunFailedError)


def test_the_answer_is_the_best_available_result():
    run = run_on()

    assert answer(run) == "unsteady"
    assert run["unsteady"] == "4202 g"


def test_with_good_data_the_first_choice_answers():
    lines = penguins_text().splitlines(keepends=True)
    complete = "".join(line for line in lines if "Adult not sampled" not in line and ",NA,NA,NA,NA," not in line)

    assert answer(run_on(complete)) == "exact_text"


def test_without_any_data_there_is_no_answer():
    run = run_on("not,the,columns\n1,2,3\n")

    assert answer(run) is None
    assert run.errors["exact"].args == ("Body Mass (g)",)
