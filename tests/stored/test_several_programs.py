"""A store loses nothing if several programs use it, if they are killed, or if few files can be open."""

from __future__ import annotations

import logging
import os
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress

import psutil
import pytest
from msgspec.structs import replace

from mpreg_lab import LocalCluster, Run, Step, Store, Workflow
from mpreg_lab.client.stored_runs import saving
from mpreg_lab.cluster import base_cluster
from mpreg_lab.errors import StoreError
from mpreg_lab.protocol.codec import CHUNK_BYTES
from mpreg_lab.store import KnownSteps, SavedChanges, StoreWriter, runs, writer
from mpreg_lab.types import RunId
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.plan import validate
from mpreg_lab.workflow.record import RunStatus, StepState, StepStatus
from tests.stored.programs import expected, saved_results
from tests.support.platforms import KILLED

LARGE = bytes(range(256)) * 300
NEW = RunId("0123456789abcdef" * 2)
ECHO = Workflow([Step("data", "echo", (LARGE,))])


def started(role, store, seed, count):
    command = [sys.executable, "-m", "tests.stored.programs", role, str(store.folder), str(seed), str(count)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def confirmed_by(program, exit_code=0):
    """Wait for the end of a program. Return the runs that it has saved."""
    output, errors = program.communicate()
    assert (program.returncode, errors) == (exit_code, ""), program.args
    return output.split()


def stress(store, seed, roles, deaths, count):
    with ExitStack() as stack:
        reader, *writers = (
            stack.enter_context(started(role, store, f"{seed}-{i}", count)) for i, role in enumerate(["read", *roles])
        )
        finished = store.folder.with_suffix(".finished")
        stack.callback(finished.touch)  # The reader also ends if this test fails.
        confirmed = []
        for death in range(deaths):
            confirmed += confirmed_by(started("die", store, f"{seed}-{death}", count), KILLED)
        for program in writers:
            confirmed += confirmed_by(program)
        finished.touch()
        confirmed_by(reader)
    with LocalCluster(1, store=store) as cluster:  # It removes the remains of the others.
        cluster.run(Workflow([Step("said", "echo", (1,))]))

    entries = {run.id: run for run in store.runs}
    assert len(confirmed) > count
    for run in confirmed:
        assert (entries[run].status, saved_results(store, run)) == ("done", expected(entries[run].name))
    with closing(store.connect(1)) as db:
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        files = db.execute("SELECT id, step FROM value JOIN run ON run = number WHERE content IS NULL").fetchall()
    assert {(file.parent.name, file.name) for file in store.folder.glob("values/*/*")} == {
        (run, str(key)) for run, key in files
    }
    assert list(store.folder.glob("*.lock")) == []
    store.clear()
    assert [file for file in store.folder.glob("*/**/*") if file.is_file()] == []


def test_programs_write_read_and_die_at_the_same_time(tmp_path):
    stress(Store(tmp_path / "store"), 0, ["write", "write_in_threads"], deaths=1, count=20)


@pytest.mark.weekly
@pytest.mark.parametrize("seed", [1, 2])
def test_many_programs_write_read_and_die_at_the_same_time(seed, tmp_path):
    stress(Store(tmp_path / "store"), seed, ["write", "write", "write_in_threads"], deaths=8, count=150)


# --- single races -------------------------------------------------------------------------------------------------


def changes(name, values, *, ended=True):
    record = validate(ECHO).record()
    if ended:
        record.end(RunStatus.DONE, 1.0)
    return SavedChanges(RunId(name), KnownSteps.of(record), record.changes(0), values, None, ended)


def save(store, name, **options):
    """Save a run with a large result, and return its writer."""
    saving = StoreWriter(store)
    saving.save([changes(name, [(0, Payload(LARGE).pack())], **options)])
    return saving


def before_call(monkeypatch, name, action):
    """Do something once, before the module `runs` calls this function."""
    function = getattr(runs, name)

    def interrupted(*args):
        monkeypatch.setattr(runs, name, function)
        action()
        return function(*args)

    monkeypatch.setattr(runs, name, interrupted)


@pytest.fixture
def store(tmp_path):
    return Store(tmp_path / "store")


def test_a_look_at_the_store_keeps_the_locks_of_a_writer_in_the_same_process(store):
    with closing(save(store, "mine", ended=False)):
        assert len(Store(store.folder).runs) == 1
        look = f"import sqlite3; sqlite3.connect({str(store.folder / 'runs.sqlite3')!r}).execute('SELECT * FROM run')"
        subprocess.run([sys.executable, "-c", f"{look}.connection.close()"], check=True)
        assert (store.folder / "runs.sqlite3-wal").exists()


def test_writers_can_create_a_store_at_the_same_time(tmp_path):
    for attempt in range(10):
        store, start = Store(tmp_path / str(attempt)), threading.Barrier(4)

        def create(name, store=store, start=start):
            start.wait()
            save(store, name).close()

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(create, "abcd"))
        assert sorted(run.id for run in store.runs) == list("abcd")


def test_files_are_not_removed_before_their_run_is_in_the_database(store):
    def values():
        yield 0, Payload(LARGE).pack()
        save(store, "other").close()
        store.clear()

    with closing(StoreWriter(store)) as saving:
        saving.save([changes(NEW, values())])
    assert store.value(NEW, 0).value() == LARGE


@pytest.mark.parametrize("function", ["files_in", "writers", "remove_dead_writers"])
def test_a_writer_that_begins_during_a_clean_up_is_not_affected(function, store, monkeypatch):
    save(store, "first").close()
    (store.folder / f"{NEW[:16]}.lock").touch()
    with ExitStack() as stack:
        before_call(monkeypatch, function, lambda: stack.enter_context(closing(save(store, NEW, ended=False))))
        save(store, "cleaning").close()
        assert {run.id: run.status for run in store.runs} == {"first": "done", NEW: "running", "cleaning": "done"}
        assert store.value(NEW, 0).value() == LARGE


def test_a_run_that_ends_during_a_look_at_the_store_is_not_interrupted(store, monkeypatch):
    saving = save(store, "mine", ended=False)
    before_call(monkeypatch, "is_alive", lambda: (saving.save([changes("mine", [])]), saving.close()))
    assert [run.status for run in store.runs] == ["done"]


def test_a_run_keeps_its_values_if_it_cannot_be_removed(store, monkeypatch):
    monkeypatch.setattr(runs, "_WAIT_S", 0.01)
    save(store, "mine").close()
    with closing(store.connect(1)) as other:
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(StoreError, match="locked"):
            store.remove(store.runs[0])
    assert store.value("mine", 0).value() == LARGE


def test_a_store_of_a_newer_format_is_not_deleted_while_it_is_in_use(store):
    with closing(save(store, "mine", ended=False)), closing(sqlite3.connect(store.folder / "runs.sqlite3")) as db:
        db.execute("PRAGMA user_version = 99")
        with pytest.raises(StoreError, match="while a program saves runs"):
            store.clear()
        assert db.execute("SELECT id FROM run").fetchall() == [("mine",)]


def test_a_clean_up_removes_only_files_of_the_store(store):
    store.folder.mkdir(0o700)
    names = ["uv.lock", "values/2024/sales.csv", f"{NEW[:16]}.lock", f"values/{NEW}/0"]
    for name in names:
        (store.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (store.folder / name).touch()
    save(store, "mine").close()
    assert [(store.folder / name).exists() for name in names] == [True, True, False, False]


def test_a_run_that_fills_the_store_is_kept(store):
    store.max_bytes = Payload(LARGE).size_bytes
    save(store, "mine").close()
    assert store.value("mine", 0).value() == LARGE


def test_rows_that_are_saved_again_do_not_displace_other_runs(store):
    store.max_bytes = 2 * len(LARGE)
    running = changes("mine", [], ended=False)
    row = StepState(status=StepStatus.RUNNING, printed="." * 10_000)
    with closing(save(store, "other")) as saving:
        for _ in range(20):
            saving.save([running._replace(changes=replace(running.changes, rows={0: row}))])
    assert [run.id for run in store.runs] == ["other", "mine"]
    assert 10_000 < store.runs[1].size_bytes < 11_000


def test_a_loaded_value_outlives_its_run(store):
    save(store, "mine").close()
    payload = store.value("mine", 0)
    store.clear()
    assert payload.value() == LARGE


def test_a_run_that_is_removed_while_it_is_loaded_leaves_its_record(store, monkeypatch, caplog):
    with LocalCluster(1, store=store) as cluster:
        cluster.run(ECHO)
    load = Store.load

    def load_and_remove(self, run):
        loaded = load(self, run)
        self.clear()
        return loaded

    monkeypatch.setattr(Store, "load", load_and_remove)
    with LocalCluster(1, store=store) as cluster:
        [run] = cluster.runs

    assert not isinstance(run, Run)
    assert run.record.steps["data"].status is StepStatus.DONE
    assert caplog.text == ""


def test_the_results_of_a_loop_that_is_removed_while_they_are_read_are_whole(store, monkeypatch):
    with LocalCluster(1, store=store) as cluster:
        assert list(cluster.map(abs, range(20), chunksize=10)) == [*range(20)]
    [run], connect, statements = store.runs, store.connect, []

    def remove_after_range(statement):
        if any("min(step)" in earlier for earlier in statements):
            Store(store.folder).remove(run)
        statements.append(statement)

    def traced(timeout_s):
        db = connect(timeout_s)
        db.set_trace_callback(remove_after_range)
        return db

    monkeypatch.setattr(store, "connect", traced)
    found = store.values(run.id, range(20))

    assert [payload.value() for payload in found.values()] == [*range(20)]
    assert store.runs == ()


def test_an_incomplete_file_is_reported(store, caplog):
    save(store, "mine").close()
    os.truncate(store.folder / "values" / "mine" / "0", 70_000)
    assert store.value("mine", 0) is None
    assert "missing or incomplete" in caplog.text


# --- stores that are not available for a while --------------------------------------------------------------------


@pytest.fixture
def warned(monkeypatch):
    """An event that is set when saving has a problem."""
    monkeypatch.setattr(writer, "_WAIT_S", 0.01)
    monkeypatch.setattr(saving, "_BUSY_S", 0.01)
    event = threading.Event()
    logger = logging.getLogger(saving.__package__)
    monkeypatch.setattr(logger, "filters", [lambda record: event.set() or True])
    return event


@contextmanager
def locked(store):
    with closing(store.connect(1)) as other:
        other.execute("BEGIN IMMEDIATE")
        yield


@contextmanager
def open_files(limit):
    """Allow this many files in addition to those that the libraries of earlier tests keep open."""
    if sys.platform == "win32":  # Its limit is fixed.
        yield
        return
    import resource

    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (psutil.Process().num_fds() + limit, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


@contextmanager
def without_free_descriptors(store):
    with open_files(256), ExitStack() as stack:
        with suppress(OSError):
            while True:
                stack.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        yield


@pytest.mark.parametrize("obstacle", [locked, without_free_descriptors])
def test_a_run_that_has_ended_is_saved_when_the_store_is_available_again(obstacle, store, warned):
    with LocalCluster(1, store=store) as cluster:
        assert cluster.run(ECHO).flush(60)
        with obstacle(store):
            run = cluster.run(ECHO)
            warned.wait()
        assert run.flush(60)
    assert store.value(run.id, 0).value() == LARGE


def test_flush_does_not_confirm_a_run_that_was_discarded(store, warned, monkeypatch, caplog):
    monkeypatch.setattr(saving, "_PATIENCE_S", 0)
    with LocalCluster(1, store=store) as cluster:
        with locked(store):
            discarded = cluster.run(ECHO)
            assert not discarded.flush(60)
        saved = cluster.run(ECHO)
        assert (saved.flush(60), discarded.flush(60)) == (True, False)
    assert [run.id for run in store.runs] == [saved.id]
    assert "are not saved" in caplog.text


def test_stopping_says_that_runs_are_not_saved_yet(store, warned, monkeypatch, caplog):
    monkeypatch.setattr(base_cluster, "_SAVE_S", 0.05)
    with locked(store), LocalCluster(1, store=store) as cluster:
        run = cluster.run(ECHO)
    assert "the last changes of 1 run are not in the store" in caplog.text
    assert run.flush(60)


def test_a_run_that_cannot_be_saved_does_not_affect_others(store, warned):
    with LocalCluster(1, store=store) as cluster:
        with locked(store):
            blocked, other = cluster.run(ECHO), cluster.run(ECHO)
            (store.folder / "values").mkdir(exist_ok=True)
            (store.folder / "values" / blocked.id / "0" / "in the way").mkdir(parents=True)
        other.flush(60)
    assert store.value(other.id, 0).value() == LARGE


# --- many results -------------------------------------------------------------------------------------------------


def test_loaded_results_keep_no_files_open(store):
    with closing(StoreWriter(store)) as saving:
        saving.save([changes("mine", [(key, Payload([key, LARGE]).pack()) for key in range(300)])])
    for key in range(300):
        store.cache.put(str(key), Payload([key, LARGE]).pack())
    with open_files(256):
        payloads = [*store.values("mine", range(300)).values(), *(store.cache.get(str(k), None) for k in range(300))]
    assert [payload.value() for payload in payloads] == [[key, LARGE] for key in range(300)] * 2
    del payloads
    assert not [each.path for each in psutil.Process().memory_maps() if str(store.folder) in each.path]


@pytest.mark.weekly
@pytest.mark.parametrize(("processes", "count", "size"), [(False, 3000, 70_000), (True, 140, CHUNK_BYTES + 1)])
def test_many_large_results_are_saved_and_loaded_with_few_open_files(processes, count, size, store, caplog):
    workflow = Workflow([Step(f"part {i}", "part", (i,)) for i in range(count)])
    with open_files(256):
        with LocalCluster(2, store=store, processes=processes) as cluster:
            cluster.register(lambda i: bytes([i % 256]) * size, name="part")
            cluster.run(workflow)
        with LocalCluster(2, store=store) as cluster:
            (run,) = cluster.runs
            assert isinstance(run, Run)
            assert [(part[0], len(part)) for part in run.results.values()] == [(i % 256, size) for i in range(count)]
    assert caplog.messages == []
    store.clear()
