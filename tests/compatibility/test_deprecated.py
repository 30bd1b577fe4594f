"""Deprecated names and arguments work, and warn with their replacement at the line of the caller."""

# mypy: disable-error-code="arg-type, call-overload, index"

import contextlib
import linecache
import pickle
from collections.abc import Iterator

import pytest

from mpreg_lab import (
    AsyncClient,
    CallFuture,
    Client,
    LocalCluster,
    MapResults,
    Ref,
    Run,
    RunRecord,
    Step,
    StepStatus,
    Workflow,
    validate,
)
from mpreg_lab.client.aio import RunOwner
from mpreg_lab.errors import RunTimeoutError
from mpreg_lab.transport import websocket
from mpreg_lab.view import cluster_status
from mpreg_lab.workflow import events

WORKFLOW = Workflow([Step("a", "echo", (1,)), Step("b", "echo", (Ref("a"),))])


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1, name="deprecated") as cluster:
        yield cluster


@contextlib.contextmanager
def deprecated(*, line: str, replacement: str) -> Iterator[None]:
    with pytest.warns(DeprecationWarning, match=f"Use .*{replacement}") as caught:
        yield
    [warning] = caught
    assert warning.filename == __file__
    assert line in linecache.getline(__file__, warning.lineno)


def statuses(record: RunRecord) -> list[str]:
    return [step.status for step in record.steps.values()]


def test_submit_accepts_the_workflow_by_name(cluster):
    with Client(cluster.url) as client:
        for target in (cluster, client):
            with deprecated(line="target.submit", replacement=r"submit\(workflow\)"):
                run = target.submit(workflow=WORKFLOW, timeout=60)

            assert (run.wait().results, run.timeout) == ({"b": 1}, 60)


def test_the_timeout_of_a_workflow_is_passed_by_name_without_a_warning(cluster):
    waits = Workflow([Step("a", "echo", (1,), node="absent", wait_for_s=60)])

    with pytest.raises(RunTimeoutError):
        cluster.submit(waits, timeout=0.01).wait()


def test_a_function_may_have_an_argument_called_workflow(cluster):
    assert cluster.submit(dict, workflow=1, timeout=2).result() == {"workflow": 1, "timeout": 2}


def test_submit_without_arguments_says_what_it_needs(cluster):
    with pytest.raises(TypeError, match="a workflow or a function"):
        cluster.submit()


def test_a_moved_class_is_imported_and_unpickled_from_its_old_module():
    with deprecated(line="import Belief", replacement="mpreg_lab.view.cluster_status.Belief"):
        from mpreg_lab.client.status import Belief
    with deprecated(line="pickle.loads", replacement="mpreg_lab.view.cluster_status.Life"):
        life = pickle.loads(b"cmpreg_lab.client.status\nLife\n.")

    assert (Belief, life) == (cluster_status.Belief, cluster_status.Life)


def test_a_name_that_a_module_never_had_is_an_import_error():
    with pytest.raises(ImportError, match="Unknown"):
        from mpreg_lab.client.status import Unknown  # noqa: F401


def test_a_record_is_built_from_events():
    with deprecated(line="import Finished", replacement="mpreg_lab.workflow.events.Finished"):
        from mpreg_lab.workflow.record import Finished  # type: ignore[attr-defined]
    with deprecated(line=".opened", replacement="Plan.record"):
        opened = validate(WORKFLOW).opened(["n"])
    with deprecated(line="RunRecord.of", replacement="record_of"):
        record = RunRecord.of([opened, Finished(1.0, "a", "n", started_s=0.25, ended_s=0.75)])
    with deprecated(line="record.apply", replacement="happen"):
        record.apply(events.Queued(1.5, "b"))
    with deprecated(line="record.apply", replacement="happen"):
        record.apply(event=events.Started(2.0, "b", "n"))

    assert statuses(record) == [StepStatus.DONE, StepStatus.RUNNING]
    assert (record.steps["a"].ran_s, record.steps["b"].ready_s, record.steps["b"].plan.needs) == (0.5, 1.5, ("a",))
    assert (record.nodes, record.now_s) == (("n",), 2.0)


async def test_a_run_is_created_with_a_source_and_takes_events(cluster):
    async with AsyncClient(cluster.url) as client:
        first = await client.run(WORKFLOW)
        with deprecated(line="Run(", replacement="rerun"):
            run = Run(first.id, first.plan, RunOwner(client), source=first)
        with deprecated(line="run.apply", replacement="happen"):
            run.apply([events.Reused(0.0, "a"), events.Queued(0.0, "b")])

    assert statuses(run.record) == [StepStatus.REUSED, StepStatus.QUEUED]


async def test_a_client_starts_a_run_again_with_the_results_of_some_steps(cluster):
    async with AsyncClient(cluster.url) as client:
        first = await client.start(validate(WORKFLOW))
        with deprecated(line="client.again", replacement="rerun_async"):
            again = await client.again(first, ("a",), None)
        with deprecated(line="client.start", replacement="rerun_async"):
            started = client.start(first.plan, source=first, keep=("a",))

        for run in (again, started):
            assert (await run).results == {"b": 1}
            assert statuses(run.record) == [StepStatus.REUSED, StepStatus.DONE]
        assert list(client.runs) == [again]


@pytest.mark.parametrize("by_name", [True, False])
async def test_a_client_reconnects_through_a_way(cluster, by_name):
    class Way:
        async def dial(self):
            return await websocket.connect(cluster.url, token=cluster.token)

        again = dial

        def ended(self):
            return False

    connection = await Way().dial()
    with deprecated(line="AsyncClient.over", replacement="dialer"):
        client = AsyncClient.over(connection, way=Way()) if by_name else AsyncClient.over(connection, Way())

    async with client:
        await client.describe()
        run = await client.submit(WORKFLOW)
        connection.abort()

        assert (await run).results == {"b": 1}


def test_the_hooks_of_futures_and_open_runs_add_outcomes(cluster):
    earlier, call, future = cluster.run(WORKFLOW), cluster.submit(abs, -2), CallFuture()

    with deprecated(line="future.start", replacement="cluster.submit"):
        future.start(lambda: cluster.submit(WORKFLOW), [call])
    with cluster.open_run() as run:
        with deprecated(line="run.add_call", replacement="collecting"):
            part = run.add_call(Step("abs", "abs", (-2,)), [], call)
        with deprecated(line="run.add_run", replacement="collecting"):
            run.add_run(earlier)
        with deprecated(line="run.started", replacement="collecting"):
            run.started(part, call.run)
        with deprecated(line="run.steps_of", replacement="workflow.steps"):
            assert [step.name for step in run.steps_of(part).values()] == ["abs"]

    assert (future.result(), run.results) == (1, {"abs": 2, "a": 1, "b": 1})


def test_map_results_accepts_both_released_names_of_its_parameter(cluster):
    first = cluster.map(abs, [-1, -2])
    assert list(MapResults(mapping=first._loop)) == [1, 2]

    second = cluster.map(abs, [-3])
    with deprecated(line="MapResults", replacement="mapping"):
        assert list(MapResults(loop=second._loop)) == [3]


def test_the_doubts_of_a_record_are_the_sentences_of_its_notices(cluster):
    run = cluster.run(WORKFLOW)

    with pytest.warns(DeprecationWarning, match="Run.notices"):
        assert run.record.doubts == ()
    with pytest.warns(DeprecationWarning, match="Run.notices"):
        run.record.doubts = ["line 2 may differ"]
    with pytest.warns(DeprecationWarning, match="Run.notices"):
        assert run.record.copy().doubts == [notice.text for notice in run.notices] == ["line 2 may differ"]
