"""`after` lets a step or a call wait for others, without receiving their results."""

import time
from pathlib import Path

import pytest

from mpreg_lab import Client, Group, LocalCluster, Ref, Step, Workflow
from mpreg_lab.errors import CycleError, InvalidStepError, UnknownStepError
from mpreg_lab.view.reports.files import from_json, mermaid
from mpreg_lab.workflow.plan import Reuse, reusable, validate
from tests.cluster.launching import ON_DASK, launched


def note(path, size=1):
    time.sleep(0.1)  # A step that does not wait overtakes it.
    with Path(path).open("a") as file:
        file.write("x")
    return bytes(size)


def notes(path, *_, after=""):
    return Path(path).read_text() + after


def note_at_second_try(path):
    note(path)
    if notes(path) == "x":
        raise ValueError("not yet")


def constant(value):
    return value


@pytest.fixture(scope="module", params=["memory", "processes", ON_DASK])
def cluster(request):
    with launched({"a": [], "b": []}, request.param) as started:
        for function in (note, notes, note_at_second_try, constant):
            started.register(function)
        yield started


@pytest.fixture
def path(tmp_path):
    return str(tmp_path / "notes")


def test_a_step_waits_for_a_fan_out_whose_results_stay_where_they_are(cluster, path):
    members = [Step(f"w[{i}]", "note", (path, 2_000_000), node="a") for i in range(2)]
    reader = Step("r", "notes", (path,), {"after": "!"}, node="b", after="w")

    run = cluster.run(Workflow([reader, *members], groups=[Group("w", ["w[0]", "w[1]"])]))

    assert run["r"] == "xx!"
    assert (run.record.steps["r"].usage.in_bytes or 0) < 10_000


def test_a_step_still_receives_an_input_that_it_also_waits_for(cluster, path):
    steps = [Step("w", "note", (path,), node="a"), Step("r", "constant", (Ref("w"),), node="b", after=[Ref("w")])]

    assert cluster.run(Workflow(steps))["r"] == b"\0"


def test_a_step_waits_for_the_last_retry(cluster, path):
    steps = [Step("w", "note_at_second_try", (path,), retries=1), Step("r", "notes", (path,), after="w")]

    assert cluster.run(Workflow(steps))["r"] == "xx"


def test_a_failure_skips_the_step_and_reruns_follow_the_wait(cluster, path):
    run = cluster.submit(Workflow([Step("w", "note_at_second_try", (path,)), Step("r", "notes", (path,), after="w")]))
    with pytest.raises(ValueError, match="not yet"):
        run.wait()
    assert (run.record.steps["r"].status, run.record.steps["r"].because) == ("skipped", "w")

    again = run.rerun(from_failed=True)

    assert again["r"] == "xx"
    assert again.rerun(from_step="r")["r"] == "xx"
    assert again.rerun(from_step="w")["r"] == "xxx"
    assert cluster.run(Workflow([Step("r", "notes", (path,), after=again.ref("w"))]))["r"] == "xxx"


def test_a_rerun_does_not_repeat_an_awaited_step_whose_result_is_gone():
    plan = validate(Workflow([Step("w", "note"), Step("r", "notes", after="w")]))

    assert reusable(plan, Reuse(frozenset([0]), {})) == {0}


def test_a_cached_step_is_outdated_when_the_awaited_step_has_run_again(cluster, path):
    def workflow(version, **options):
        writer = Step("w", "constant", ((path, version),), cache=True)
        return Workflow([writer, Step("r", "constant", ((path,),), cache=True, after="w", **options)])

    def status(version, **options):
        return cluster.run(workflow(version, **options)).record.steps["r"].status

    assert [status(1), status(1), status(2), status(2)] == ["done", "cached", "done", "cached"]
    assert cluster.outdated(workflow(2)).will_run == ()
    assert cluster.outdated(workflow(3)).will_run == ("w", "r")
    assert status(3, outdated_by_after=False) == "cached"
    assert "waits for `w`" in cluster.outdated(workflow(3)).reasons["r"]
    assert status(3) == "done"


def test_a_call_waits_for_futures_and_keeps_the_keyword_of_its_function(cluster, path):
    writers = [cluster.submit(note, path) for _ in range(2)]

    reader = cluster.options(after=writers).options(retries=1).submit(notes, path, after="!")

    assert reader.result() == "xx!"
    assert reader.run.rerun().status == "done"
    assert cluster.options(after=writers[0]).submit(constant, writers[0]).result() == b"\0"


def test_a_call_fails_with_the_future_that_it_waits_for(cluster, path):
    with pytest.raises(ValueError, match="not yet"):
        cluster.options(after=cluster.submit(note_at_second_try, path)).submit(note, path).result()

    assert notes(path) == "x"


def test_a_client_on_the_network_can_wait(path):
    with LocalCluster(2, transport="ws") as served, Client(served.url, token=served.token) as client:
        served.register(note)
        served.register(notes)

        assert client.run(Workflow([Step("w", "note", (path,)), Step("r", "notes", (path,), after="w")]))["r"] == "x"
        assert client.options(after=client.submit("note", path)).submit("notes", path).result() == "xx"


def test_a_stored_run_and_its_exports_keep_the_wait(path, tmp_path):
    with LocalCluster(2, store=tmp_path / "store") as first:
        first.register(note)
        first.register(notes)
        first.run(Workflow([Step("w", "note", (path,)), Step("r", "notes", (path,), after="w")]))

    with LocalCluster(2, store=tmp_path / "store") as second:
        second.register(note)
        second.register(notes)
        stored = second.runs[-1]

        assert "s0 -.-> s1" in mermaid(from_json(stored.to_json())[0])
        assert stored.rerun()["r"] == "xx"


def test_mistakes_are_named(cluster):
    with pytest.raises(UnknownStepError, match="'r' refers to 'w'"):
        validate(Workflow([Step("r", "notes", after="w")]))
    with pytest.raises(CycleError):
        validate(Workflow([Step("r", "notes", after="w"), Step("w", "note", (Ref("r"),))]))
    with pytest.raises(InvalidStepError, match="after must be names of steps"):
        Step("r", "notes", after=3)
    with pytest.raises(TypeError, match="takes a future"):
        cluster.options(after="w")
    with pytest.raises(TypeError, match="option of submit"):
        cluster.options(after=cluster.submit(constant, 1)).map(constant, [1])
