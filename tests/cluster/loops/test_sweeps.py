"""The steps of a fan-out are known by their parameters."""

import pickle
from collections.abc import Iterator

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import Group, LocalCluster, Ref, Run, Step, Workflow
from mpreg_lab.errors import UnknownStepError
from mpreg_lab.workflow.notation import parse_workflow

GRID = """\
scores = [score(model, C) for model in ("svc", "tree") for C in (1, 10)]
details = [describe(s) for s in scores]
best = best(scores)
"""


def score(model: str, cost: int) -> float:
    if cost < 0:
        raise ValueError("the cost must be positive")
    return len(model) * cost / 2


def describe(score: float) -> dict[str, float]:
    return {"score": score, "loss": 1 - score}


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(2) as started:
        started.register(score)
        started.register(describe)
        started.register(max, name="best")
        yield started


@pytest.fixture(scope="module")
def run(cluster: LocalCluster) -> Run:
    return cluster.run(parse_workflow(GRID, {}).workflow)


def test_a_result_is_found_by_the_values_of_the_parameters(run):
    assert run["scores", "tree", 10] == run["scores[3]"] == 20
    assert run["details", "svc", 1]["score"] == 1.5
    with pytest.raises(
        UnknownStepError, match=r"no step with model='tree', C=2\. Its parameters: model \('svc', 'tree'\)"
    ):
        run["scores", "tree", 2]
    with pytest.raises(UnknownStepError, match="'best' is a single step, not a fan-out"):
        run["best", 1]


def test_a_fan_out_over_a_result_has_parameters(cluster):
    sales = pd.DataFrame({"shop": list("abab"), "sold": range(4)})
    text = """\
table = echo(sales)
sums = [echo(int(part.sold.sum())) for shop, part in table.groupby("shop")]
doubles = [echo(total * 2) for total in sums]
plain = [echo(part) for part in [part for _, part in table.groupby("shop")]]
"""
    run = cluster.run(parse_workflow(text, {"sales": sales}).workflow)

    assert (run["sums", "b"], run["doubles", "b"]) == (4, 8)
    assert run.frame("sums")["shop"].tolist() == ["a", "b"]
    assert run.record.title("doubles[1]") == "doubles[1] (b)"
    assert run.record.title("plain[1]") == "plain[1]"


def test_the_results_of_a_fan_out_are_a_plain_list(run):
    scores = run["scores"]

    assert type(scores) is list
    assert pickle.loads(pickle.dumps(scores)) == scores == [1.5, 15, 2, 20]


def test_the_table_of_a_run_has_the_parameters(run, cluster):
    table = run.frame()
    single = cluster.run(parse_workflow(GRID.splitlines()[0], {}).workflow).frame()

    assert list(table.columns[:3]) == ["model", "C", "function"]
    assert table.groupby("model").size().to_dict() == {"svc": 4, "tree": 4}
    assert table.loc["best", ["model", "C"]].isna().all()
    # The run has returned the scores.
    assert single.pivot_table("result", "model", "C").to_dict() == {
        1: {"svc": 1.5, "tree": 2},
        10: {"svc": 15, "tree": 20},
    }


def test_the_table_of_a_fan_out_has_all_its_results(run):
    scores, details = run.frame("scores"), run.frame("details")

    assert scores[["model", "C", "result"]].values.tolist() == [
        ["svc", 1, 1.5],
        ["svc", 10, 15],
        ["tree", 1, 2],
        ["tree", 10, 20],
    ]
    assert list(details.columns[:5]) == ["model", "C", "score", "loss", "function"]
    assert details.pivot_table("loss", "model", "C").loc["tree", 1] == -1
    with pytest.raises(UnknownStepError, match=r"has no step 'score'\. Did you mean 'scores'"):
        run.frame("score")


def test_a_parameter_may_have_the_name_of_another_column(cluster):
    run = cluster.run(parse_workflow("x = [echo(node) for node in ('a', 'b')]", {}).workflow)

    assert run.frame("x")["node_"].tolist() == ["a", "b"]


def test_a_saved_run_keeps_the_parameters(run):
    saved = Run.from_json(run.to_json())

    assert saved["details", "tree", 10] == run["details", "tree", 10]
    pd.testing.assert_frame_equal(saved.frame(), run.frame())
    assert saved.frame("scores")["C"].tolist() == [1, 10, 1, 10]
    for text in (run.to_html(), run.to_dot(), run.to_mermaid(), run.to_trace()):
        assert "scores[3] (tree C=10)" in text
    assert ">tree C=10</text>" in run.to_svg()


def test_an_error_names_the_parameters(cluster):
    run = cluster.run(parse_workflow("x = [score('svc', C) for C in (1, -1)]", {}).workflow, check=False)

    assert run.exception.__notes__[:1] == [
        f"in step 'x[1]' (score, C=-1) on node {run.record.steps['x[1]'].node!r}, attempt 1"
    ]
    assert run.frame("x")["result"].isna().tolist() == [False, True]


def test_a_fan_out_in_python_has_the_arguments_as_parameters(cluster):
    steps = [Step(f"s{i}", "score", ("svc",), {"cost": i}) for i in (1, 2)]
    written = Workflow([*steps, Step("all", "echo", ([Ref("s1"), Ref("s2")],))], groups=[Group("scores", ["s1", "s2"])])

    assert cluster.run(written)["scores", 2] == 3
    assert list(cluster.map(score, ["a", "b"], [1, 1])) == [0.5, 0.5]
    assert cluster.runs[-1]["score", "b"] == 0.5
    assert list(cluster.map(lambda x, k: x * k, [1, 2], [3, 4])) == [3, 8]
    assert cluster.runs[-1].frame()[["x", "k"]].values.tolist() == [[1, 3], [2, 4]]


@pytest.mark.parametrize(
    ("count", "kind", "has_parameters"), [(1000, int, True), (1001, int, False), (1001, np.int64, True)]
)
def test_a_map_describes_its_items_unless_they_are_many_and_plain(cluster, count, kind, has_parameters):
    list(cluster.map(lambda depth: depth, map(kind, range(count))))

    assert ("depth" in cluster.runs[-1].frame()) == has_parameters


@pytest.mark.parametrize("options", [{"timeout": 60}, {"on_error": None, "max_failures": 5}, {"cache": False}])
def test_a_long_map_with_options_for_single_calls_describes_its_items(cluster, options):
    list(cluster.options(**options).map(lambda depth: -depth, range(1001)))

    assert cluster.runs[-1].frame()["depth"].tolist() == list(range(1001))


def test_a_growing_run_keeps_the_fan_outs_of_its_workflows(cluster):
    with cluster.open_run("grid") as run:
        cluster.run(parse_workflow(GRID, {}).workflow)
        assert list(cluster.map(score, ["a", "b"], [1, 2])) == [0.5, 1]
        cluster.run(parse_workflow(GRID, {}).workflow)

    assert run["scores", "tree", 10] == run["scores 2", "tree", 10] == 20
    assert run["score"] == [0.5, 1]
    assert run.frame("score")["cost"].tolist() == [1, 2]
    assert run.record.title("scores[3] 2") == "scores[3] 2 (tree C=10)"
    again = run.rerun(from_step="scores")
    assert again["scores", "svc", 1] == 1.5
    assert again.record.summary == "20 steps: 9 done, 11 reused"
