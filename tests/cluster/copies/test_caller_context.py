"""A step has the settings that its caller had at submission, and its own changes reach no one else."""

# ruff: noqa: B023  # the functions in loops are called in the same iteration
from __future__ import annotations

import asyncio
import decimal
import gc
import random
import sys
import threading
import warnings
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar

import numpy as np
import pandas as pd
import pytest
import sklearn
from joblib import Parallel, delayed

from mpreg_lab import AsyncClient, Client, LocalCluster, Ref, Step, Workflow
from mpreg_lab.engine.calling import shared_generators
from mpreg_lab.protocol.messages import Submit
from mpreg_lab.transport import websocket
from mpreg_lab.transport.peer import Peer
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import EACH, FanOut, GrowingWorkflow
from tests.cluster.launching import ON_DASK, WAYS, launched
from tests.support.waiting import until

tenant: ContextVar[object] = ContextVar("tenant", default="none")


def shares_print_options():
    """Before NumPy 2.1, all threads of a process have the same ones."""
    from mpreg_lab.engine.program import program  # As a variable of this module, it would be compared on the nodes.

    return program.is_here and np.lib.NumpyVersion(np.__version__) < "2.1.0"


def settings(_=None):
    return (
        str(decimal.Decimal("0.125").quantize(decimal.Decimal("0.01"))),
        decimal.getcontext().traps[decimal.Underflow],
        np.geterr()["divide"],
        str(np.array([1 / 3])),
        sklearn.get_config()["transform_output"],
    )


async def settings_async(_=None):
    await asyncio.sleep(0)
    return settings()


def change_settings(_=None):
    decimal.getcontext().rounding = decimal.ROUND_UP
    decimal.getcontext().traps[decimal.Underflow] = not decimal.getcontext().traps[decimal.Underflow]
    np.seterr(divide="ignore")
    if not shares_print_options():
        np.set_printoptions(precision=1)
    sklearn.set_config(transform_output="polars")


async def change_settings_async(_=None):
    change_settings()


def wait_for_file(path):
    until(path.exists)


@contextmanager
def unusual():
    with (
        decimal.localcontext(rounding=decimal.ROUND_HALF_UP, traps=[decimal.Underflow]),
        np.errstate(divide="raise"),
        np.printoptions(precision=3),
        sklearn.config_context(transform_output="pandas"),
    ):
        yield


USUAL = ("0.12", False, "warn", "[0.33333333]", "default")
UNUSUAL = ("0.13", True, "raise", "[0.333]", "pandas")


@pytest.fixture(scope="module", params=[*WAYS[:2], pytest.param("processes", marks=pytest.mark.slow), ON_DASK])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with launched({"a": []}, request.param) as cluster:
        for function in (settings, settings_async, change_settings, change_settings_async):
            cluster.register(function)
        yield cluster


@pytest.fixture(scope="module")
def threads() -> Iterator[LocalCluster]:
    with LocalCluster(2) as cluster:
        yield cluster


def test_each_way_to_call_passes_on_the_settings(cluster: LocalCluster):
    for name in ("settings", "settings_async"):
        workflow = Workflow([Step("x", name)])
        fan_out = FanOut(Step("each", name, [Ref("items", (EACH,))]), "items")
        growing = GrowingWorkflow((Step("items", "echo", [[1]]),), fan_outs=(fan_out,))
        earlier = cluster.run(workflow)
        ways = {
            "call": lambda: cluster.call(name),
            "call_async": lambda: asyncio.run(cluster.call_async(name)),
            "submit": lambda: cluster.submit(name).result(),
            "map": lambda: next(cluster.map(name, [1])),
            "run": lambda: cluster.run(workflow)["x"],
            "timeout": lambda: cluster.run(workflow, timeout=60)["x"],
            "run_async": lambda: asyncio.run(cluster.run_async(workflow, timeout=60))["x"],
            "rerun": lambda: earlier.rerun()["x"],
            "fan-out": lambda: cluster.run(growing)["each"][0],
            "fan-out, async": lambda: asyncio.run(cluster.run_async(growing))["each"][0],
        }
        for way, call in ways.items():
            with unusual():
                assert call() == UNUSUAL, (name, way)
            assert call() == USUAL, (name, way)


def test_all_tasks_of_joblib_have_the_settings(cluster: LocalCluster):
    with unusual():
        found = Parallel(backend="mpreg", cluster=cluster, batch_size=1)(delayed(settings)() for _ in range(20))

    assert set(found) == {UNUSUAL}


def test_other_clients_pass_on_their_settings(cluster: LocalCluster):
    async def call():
        async with AsyncClient(cluster.url) as client:
            return await client.call("settings")

    with Client(cluster.url) as client, unusual():
        assert (client.call("settings"), asyncio.run(call())) == (UNUSUAL, UNUSUAL)


def test_a_call_that_waits_has_the_settings_of_its_submission(cluster: LocalCluster, tmp_path):
    first = cluster.submit(wait_for_file, tmp_path / "go")
    with unusual():
        second = cluster.submit("settings", first)
        change_settings()
    (tmp_path / "go").touch()

    expected = UNUSUAL
    if cluster.submit(shares_print_options).result():
        expected = (*UNUSUAL[:3], *USUAL[3:4], *UNUSUAL[4:])
    assert second.result() == expected


def test_changes_of_a_step_reach_neither_the_next_step_nor_the_caller(cluster: LocalCluster):
    for kind in ("", "_async"):
        chain = Workflow([Step("x", f"change_settings{kind}"), Step("y", f"settings{kind}", [Ref("x")])])
        with unusual():
            assert (cluster.run(chain)["y"], settings()) == (UNUSUAL, UNUSUAL), kind
        assert (cluster.run(chain)["y"], settings()) == (USUAL, USUAL), kind


def test_the_settings_of_numpy_that_an_item_changes_reach_no_other_in_a_process_without_other_libraries():
    def work(_):
        numpy = __import__("numpy")
        found = numpy.geterr()["divide"], str(numpy.array([1 / 3]))
        numpy.seterr(divide="ignore")
        numpy.set_printoptions(precision=1)
        return found

    # With one slot, because old versions have one set of print options for all threads.
    with LocalCluster(1, processes=True, slots=1) as cluster:
        cluster.submit(work, 0).result()  # The import would end a range.
        assert set(cluster.map(work, range(100), chunksize=100)) == {("warn", "[0.33333333]")}


def test_steps_have_the_options_of_pandas(cluster: LocalCluster):
    def shown():
        return pd.Series([1 / 3]).to_string(index=False)

    with pd.option_context("display.precision", 2):
        assert cluster.submit(shown).result() == "0.33"
    assert cluster.submit(shown).result() == "0.333333"


def test_steps_on_threads_have_the_context_variables_of_the_program_until_they_end(threads: LocalCluster):
    class Tenant:
        name = "acme"

    token = tenant.set(Tenant())
    kept = weakref.ref(tenant.get())
    future = threads.submit(lambda: tenant.get().name)
    tenant.reset(token)

    assert future.result() == "acme"
    del token, future
    until(lambda: (gc.collect(), kept() is None)[1])


def test_steps_that_seed_a_global_generator_at_the_same_time_warn_once_in_a_run(threads: LocalCluster, monkeypatch):
    monkeypatch.setattr(shared_generators, "_warned", set())
    together = threading.Barrier(2)

    for module, remedy in [(random, "random.Random(seed)"), (np.random, "default_rng(seed)")] * 2:

        def simulate(seed, module=module, wait=together.wait):
            module.seed(seed)
            wait(60)

        threads.register(simulate)
        with warnings.catch_warnings(record=True) as warned:
            warnings.simplefilter("always")
            list(threads.map("simulate", range(4)))

        [text] = [str(warning.message) for warning in warned]
        assert "steps 'simulate[" in text
        assert remedy in text
        assert (warned[0].filename, warned[0].lineno) == (__file__, simulate.__code__.co_firstlineno)


def test_steps_that_seed_one_after_the_other_get_their_numbers_without_a_warning(threads: LocalCluster, monkeypatch):
    monkeypatch.setattr(shared_generators, "_warned", set())

    def draw(seed):
        random.seed(seed)
        np.random.seed(seed)
        return random.random(), np.random.rand()

    assert [threads.submit(draw, seed).result() for seed in range(3)] == [draw(seed) for seed in range(3)]


def test_steps_that_seed_torch_in_a_helper_warn(threads: LocalCluster, monkeypatch):
    monkeypatch.setattr(shared_generators, "_warned", set())
    together = threading.Barrier(2)

    def prepare(seed):
        with suppress(ImportError):
            import torch

            torch.manual_seed(seed)

    def train(seed, wait=together.wait):
        prepare(seed)
        wait(60)

    threads.register(train)
    with pytest.warns(RuntimeWarning, match=r"torch\.Generator"):
        list(threads.map("train", range(2)))


async def test_a_guest_cannot_send_settings():
    replies: asyncio.Queue = asyncio.Queue()
    submit = Submit("run", Workflow([Step("x", "echo")]), ((),), (Payload(((1,), {})),), settings='{"pandas": {}}')
    with LocalCluster(1, token=None) as cluster:
        peer = Peer(await websocket.connect(cluster.url), lambda _, message: replies.put_nowait(message))
        peer.post(submit)
        done = await replies.get()
        await peer.close()

    assert "`settings` needs the token" in str(done.refused.value())


def test_a_step_gets_the_configuration_of_scikit_learn_without_an_import(monkeypatch):
    """Another step may be in the middle of importing scikit-learn."""
    import sklearn

    with sklearn.config_context(assume_finite=True), LocalCluster(1) as cluster:
        monkeypatch.setitem(sys.modules, "sklearn.utils._array_api", None)
        config = cluster.submit(sklearn.get_config).result()
        monkeypatch.undo()

    assert config["assume_finite"] is True
