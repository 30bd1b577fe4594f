"""The workflows and load tests that releases have written to files open whole. See program.py."""

from __future__ import annotations

import ast
import pickle
import runpy
import sys

import pytest

from mpreg_lab import LoadResult, LocalCluster, parse_workflow
from tests.stored.copies import FIXTURES
from tests.stored.program import EXPORTED

pytestmark = pytest.mark.parametrize(
    "folder", [FIXTURES / "fa53dd61-exports", FIXTURES / "2.0.0-exports"], ids=lambda folder: folder.name
)

OPTIONS = {
    "a": {
        "retries": 2,
        "backoff_s": 0.5,
        "jitter": 0.25,
        "retry_on": ("ValueError",),
        "timeout_s": 30,
        "wait_for_s": 5,
        "node": "n",
        "resources": frozenset({"gpu"}),
    },
    "b": {"limit": 2, "limit_per_node": True, "limit_key": "db", "rate": 600, "rate_per_s": 60, "rate_key": "api"},
    "c": {"cache": True, "cache_ttl_s": 3600, "cache_files": ("words.txt",), "seed": 7, "seed_position": 1},
    "d": {"always_run": True, "after": ("c",)},
    "e[1]": {"on_error": -1, "max_failures": 1},
}
RESULTS = {
    "steps": {"d": 8, "e": [11, -1]},
    "expression": {"c": 5},
    "statements": {"rows.append(3)": None, "total": 10},
}


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster({"n": ["gpu"]}, processes=True, transport="ws") as cluster:
        cluster.register(lambda a, b: a + b, name="add")
        yield cluster


@pytest.fixture(autouse=True)
def cached_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "words.txt").write_text("ash elm")


def workflow_in(path):
    if path.suffix == ".py":
        return runpy.run_path(str(path))["workflow"]
    return parse_workflow(path.read_text(encoding="utf-8"), {}).workflow


@pytest.mark.parametrize("file", ["steps.mpreg", "steps.py"])
def test_an_exported_workflow_has_all_its_options(folder, file):
    steps = {step.name: step for step in workflow_in(folder / file).steps}

    assert {name: {field: getattr(steps[name], field) for field in OPTIONS[name]} for name in OPTIONS} == OPTIONS


def test_an_exported_step_still_refuses_to_compute(folder):
    [step] = workflow_in(folder / "only_cached.mpreg").steps

    assert (step.cache, step.cache_only) == (True, True)


@pytest.mark.parametrize("name", EXPORTED)
def test_exported_notation_runs(folder, name, cluster):
    assert cluster.run(workflow_in(folder / f"{name}.mpreg")).results == RESULTS[name]


@pytest.mark.parametrize("name", EXPORTED)
def test_an_exported_script_runs(folder, name, cluster, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", [f"{name}.py", cluster.url])

    runpy.run_path(str(folder / f"{name}.py"), run_name="__main__")

    assert ast.literal_eval(capsys.readouterr().out) == RESULTS[name]


@pytest.mark.parametrize(("file", "read"), [("load.json", LoadResult.from_json), ("load.pickle", pickle.loads)])
def test_a_saved_load_test_has_its_levels_requests_and_runs(folder, file, read):
    load = read((folder / file).read_bytes())

    assert load.frame()[["callers", "calls", "errors"]].to_numpy().tolist() == [[1, 10, 2], [2, 10, 2]]
    outcomes = load.requests().sort_values("number")["outcome"]
    assert list(outcomes) == ["ok", "ok", "ok", "ok", "ValueError"] * 4
    assert (load.status, load.errors, load.slowest.status) == ("done", {"ValueError": 4}, "done")
    [failed] = load.first_errors["ValueError"].record.steps.values()
    assert failed.failure.message == "refused"
    assert "refuse_each_fifth" in load.to_html()
    assert repr(LoadResult.from_json(load.to_json())) == repr(load)
