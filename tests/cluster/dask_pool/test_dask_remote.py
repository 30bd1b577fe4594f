"""DaskCluster with workers that share neither folders nor variables with the notebook, behind a slow link."""

from __future__ import annotations

import logging
import signal
import sys
import time
import warnings
from contextlib import chdir, contextmanager
from pathlib import Path

import distributed
import numpy as np
import pytest
from IPython.core.interactiveshell import InteractiveShell

from benchmarks.remote_workers import RemoteWorkers
from mpreg_lab import DaskCluster
from mpreg_lab.cluster.dask_pool import uploads
from mpreg_lab.errors import ClusterSpecError, ConnectError, StepTimeoutError
from tests.cluster.ledger import PATIENCE_S, Ledger, first_hangs
from tests.docs.pages import ROOT, blocks
from tests.support.waiting import until

pytestmark = [pytest.mark.dask, pytest.mark.slow, pytest.mark.filterwarnings("ignore:worker .* has no nanny")]

MB = 1_000_000
FUNCTIONS = """
import ctypes, dataclasses, logging, os, sqlite3, subprocess, tempfile, time
import numpy as np

def load(seed, size_bytes):
    return np.random.default_rng(seed).random(size_bytes // 8)

def double(values):
    return 2 * values

def total(*parts):
    return float(sum(part.sum() for part in parts))
"""


@pytest.fixture(scope="module")
def remote(tmp_path_factory):
    with RemoteWorkers(tmp_path_factory.mktemp("remote")) as workers:
        workers.start_scheduler(round_trip_s=0.01, bytes_per_s=100 * MB)
        variables = {"LAB_EQUAL": "1", "LAB_OTHER": "secret of the worker", "LAB_THERE": "1"}
        workers.start_worker("reader", "--resources", "database=1", **variables)
        workers.start_worker("other", **variables)
        with distributed.Client(workers.link.address, set_as_default=False) as client:
            client.wait_for_workers(2, timeout=4 * PATIENCE_S)
        yield workers


@pytest.fixture(scope="module")
def cluster(remote):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LAB_EQUAL", "1")
        for name in ("LAB_OTHER", "LAB_HERE", "LAB_COPIED", "LAB_EXPANDED", "LAB_SENT"):
            patch.setenv(name, "secret of the notebook")
        with DaskCluster(remote.link.address, directory="worker", environment=["LAB_SENT"]) as cluster:
            for name in cluster.nodes:  # Both are ready before bytes are counted.
                cluster.options(node=name).submit(np.ones, 1).result()
            yield cluster


@pytest.fixture
def cell(cluster, tmp_path, monkeypatch):
    """Runs a cell of a new notebook, and returns the value of an expression."""
    monkeypatch.setitem(sys.modules, "__main__", sys.modules["__main__"])  # The shell replaces it.
    shell = InteractiveShell()
    shell.user_ns.update(cluster=cluster, shared=tmp_path)

    def run(text, expression="None", **variables):
        shell.user_ns.update(variables)
        shell.run_cell(text).raise_error()
        return shell.ev(expression)

    run("%load_ext mpreg_lab" + FUNCTIONS)
    yield run
    run("%unload_ext mpreg_lab")


@pytest.fixture
def unshared(remote, tmp_path):
    """An absolute path that exists everywhere, but is another folder on each worker."""
    (tmp_path / "home").symlink_to("/proc/self/cwd")
    for name in ("reader", "other"):
        (remote.folder / name / tmp_path.name).mkdir()
    return tmp_path / "home" / tmp_path.name


@pytest.fixture(scope="module", autouse=True)
def _directory(tmp_path_factory):
    """Gives the notebook its own folder of `unshared`. Steps would follow a change after the start of the cluster."""
    with chdir(tmp_path_factory.getbasetemp()):
        yield


@contextmanager
def warnings_of(cluster):
    texts = []
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", RuntimeWarning)
        yield texts
        cluster.status()  # The loop has issued all.
    texts += [str(each.message) for each in caught if each.category is RuntimeWarning]


@pytest.mark.weekly
def test_the_cells_of_the_readme_give_the_values_of_plain_python(cluster, cell):
    texts = [block.text for block in blocks(ROOT / "README.md") if block.language == "python"]
    texts += [block.text for block in blocks(ROOT / "docs/guide/slow-cells.md")]
    # The cluster of this test takes the place of the one that the README starts. It has no `gpu`, and kills no node.
    texts = [text for text in texts if text.startswith("%") and not text.startswith(("%%mpreg_load", "%mpreg stop"))]
    texts = [text.replace("%mpreg start", "#").replace('@ "gpu"', "") for text in texts]
    plain = {}
    compared = set()
    for text in texts:
        with warnings_of(cluster) as said:
            cell(text)
        exec(text.partition("\n")[2].replace('@ "database"', ""), plain)
        for name in {"best", "grid", "top", "forecast"} & plain.keys() - compared:
            found = cell("", name) if "mpreg_parallel" in text else cluster.runs[-1][name]
            np.testing.assert_allclose(found, plain[name])
            compared.add(name)
        assert not said
    assert len(compared) == 4


# --- files, variables and logs ---

WRITERS = {
    "python": "path.write_text('new')",
    "renamed": "(part := path.with_suffix('.part')).write_text('new'); part.rename(path)",
    "numpy": "np.savetxt(path, [n])",
    "sqlite": "base = sqlite3.connect(path); base.execute('create table t (n)'); base.close()",
    "polars": "import polars; polars.DataFrame({'n': [n]}).write_csv(path)",
    "duckdb": "import duckdb; duckdb.sql(f\"copy (select 1) to '{path}'\")",
    "program": "subprocess.run(f'echo new >{path}', shell=True)",
    "native": "os.close(ctypes.CDLL(None).creat(bytes(path), 0o600))",
}


@pytest.mark.parametrize("writer", WRITERS)
@pytest.mark.weekly
def test_one_warning_says_where_files_are_unless_the_notebook_sees_them(cluster, cell, unshared, tmp_path, writer):
    cell(f"def save(n):\n    path = folder / f'{{n}}.csv'\n    {WRITERS[writer]}")
    with warnings_of(cluster) as said:
        cell("list(cluster.map(save, range(6)))", folder=tmp_path)
    assert not said
    assert len([*unshared.glob("*.csv")]) == 6  # From now on, these are outdated files of the same names.

    with warnings_of(cluster) as said:
        cell("list(cluster.map(save, range(6)))", folder=unshared)

    [text] = said
    assert str(unshared) in text
    assert "worker 'reader'" in text or "worker 'other'" in text


@pytest.mark.parametrize("magic", ["%%mpreg_workflow", "%%mpreg_workflow --cache", "%%mpreg_parallel --always"])
def test_cells_warn_once_of_files_in_many_folders(cluster, cell, unshared, magic):
    cell("def save(n):\n    time.sleep(0.1)\n    (folder / n).mkdir()\n    (folder / n / 'out').write_text(n)")
    with warnings_of(cluster) as said:
        cell(f"{magic}\nsaved = [save(n) for n in 'abcdefgh']", folder=unshared)
    assert [str(unshared) in text for text in said] == [True]


def test_files_that_steps_remove_cause_no_warning(cluster, cell, unshared):
    cell("def work(n):\n    with tempfile.NamedTemporaryFile(dir=folder):\n        time.sleep(0.2)", folder=unshared)
    with warnings_of(cluster) as said:
        cell("list(cluster.map(work, range(4)))")
    assert not said


def test_log_records_reach_the_file_of_the_notebook(remote, cell, unshared):
    handler = logging.FileHandler(unshared / "study.log")
    logging.getLogger("remote").addHandler(handler)
    try:
        cell("list(cluster.map(lambda n: logging.getLogger('remote').warning('%d', n), range(6)))")
        until(lambda: sorted((unshared / "study.log").read_text().split()) == [*"012345"])
    finally:
        logging.getLogger("remote").removeHandler(handler)
        handler.close()
    assert not [*remote.folder.glob("*/*/study.log")]


@pytest.mark.parametrize(
    ("name", "expression", "there"),
    [
        ("LAB_OTHER", "os.environ['LAB_OTHER']", "secret of the worker"),
        ("LAB_HERE", "os.getenv('lab_here'.upper())", None),
        ("LAB_THERE", "'LAB_THERE' in os.environ", True),
        ("LAB_COPIED", "dict(os.environ).get('LAB_COPIED')", None),
        ("LAB_EXPANDED", "os.path.expandvars('$LAB_EXPANDED')", "$LAB_EXPANDED"),
    ],
)
def test_a_variable_that_differs_is_named_but_neither_sent_nor_shown(cluster, cell, name, expression, there):
    with warnings_of(cluster) as said:
        assert cell("", f"list(cluster.map(lambda _: {expression}, range(6)))") == [there] * 6
    [text] = said
    assert f"environment=[{name!r}]" in text
    assert "secret" not in text


def test_variables_that_are_equal_or_sent_cause_no_warning(cluster, cell, monkeypatch):
    monkeypatch.setenv("LAB_LATER", "2")
    names = ["LAB_EQUAL", "LAB_SENT", "LAB_LATER", "LAB_NOWHERE"]
    with warnings_of(cluster) as said:
        found = cell("", f"list(cluster.map(lambda name: tempfile.gettempdir() and os.getenv(name), {names}))")
    assert found == ["1", "secret of the notebook", "2", None]
    assert not said


def test_values_in_place_of_names_are_refused_and_not_shown():
    for wrong in ({"KEY": "secret"}, ["KEY=secret"], [""], 3):
        with pytest.raises(ClusterSpecError, match="names of variables") as caught:
            DaskCluster(1, environment=wrong)
        assert "secret" not in str(caught.value)


def test_an_address_with_tls_asks_for_certificates(remote):
    with pytest.raises(ConnectError, match=r"security=distributed\.Security"):
        DaskCluster(remote.link.address.replace("tcp", "tls"))


def test_workers_need_no_ipython_for_open(cluster, cell, tmp_path):
    (tmp_path / "data").write_text("1")
    assert cell("", "cluster.submit(lambda: open(shared / 'data').read()).result()") == "1"
    assert "IPython" not in cluster._launcher._libraries


# --- bytes ---

TABLES = {
    "array": "load(1, 4_000_000)",
    "arrays": "[load(n, 20_000) for n in range(200)]",
    "bytes": "os.urandom(4_000_000)",
    "records": "[{'text': os.urandom(1000).hex()} for _ in range(2000)]",
}


@pytest.mark.parametrize("kind", TABLES)
def test_a_global_crosses_once_for_all_functions_workers_and_edits(remote, cell, kind):
    cell(f"table = {TABLES[kind]}\ndef size():\n    return len(table)")
    with remote.link.counting() as moved:
        for body in ("table[0]", "[offset, 'edited', table[offset]][-1]"):
            cell(f"offset = 1\ndef pick():\n    return {body}")
            found = cell("%%mpreg_workflow -o run\na = size()\nb = pick()", "run['a'], run['b']")
            np.testing.assert_equal(found, cell("", "size(), pick()"))
    assert 4 * MB < moved["up"] < 4.5 * MB


def test_an_array_crosses_once_for_all_entrances_until_it_changes(remote, cell):
    cell("table = load(2, 4_000_000)\ndef pick(n):\n    return table[n]")
    for _ in range(2):
        expected = cell("table += 1", "[*table[:4]]")
        with remote.link.counting() as moved:
            assert cell("", "[cluster.submit(np.take, table, n).result() for n in range(4)]") == expected
            assert cell("", "list(cluster.map(pick, range(4)))") == expected
            assert cell("", "list(cluster.map(lambda n: table[n], range(4)))") == expected
            assert cell("", "list(cluster.map(np.take, [table] * 4, range(4)))") == expected
            assert cell("%%mpreg_workflow -o run\nx = [np.take(table, n) for n in range(4)]", "run['x']") == expected
            assert cell("%%mpreg_parallel --always\ny = [pick(n) for n in range(4)]", "y") == expected
        assert 4 * MB < moved["up"] < 4.5 * MB


def test_equal_arrays_stay_separate_objects(cell):
    cell("a, b = np.zeros((2, 200_000))\ndef change(x, y):\n    x += 1\n    return x[0], y[0]")
    assert cell("", "cluster.submit(change, a.copy(), b.copy()).result()") == (1, 0)


def test_a_global_is_not_sent_again_to_the_child_after_an_interrupt(remote, cell, tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    cell("def wait(seconds):\n    start()\n    ctypes.PyDLL(None).sleep(seconds)\n    return table[0]")
    cell("table = load(3, 4_000_000)\nthere = cluster.options(node='other')", start=ledger.start)
    future = cell("", "there.submit(wait, 600)")
    until(lambda: ledger.starts)
    with remote.link.counting() as moved:
        future.run.cancel()
        assert cell("", "there.submit(wait, 0).result() == table[0]")
    assert len({*ledger.pids}) == 2
    assert moved["up"] < MB


def test_only_the_latest_arguments_stay(remote, cell, monkeypatch):
    monkeypatch.setattr(uploads, "_RECENT_BYTES", 5 * MB)
    monkeypatch.setattr(uploads, "_KEPT_S", 0)
    sent = []
    for seed in (10, 11, 10, 12, 10, 11):
        with remote.link.counting() as moved:
            assert cell(f"data = load({seed}, 2_000_000)", "cluster.submit(total, data).result() == total(data)")
        sent.append(moved["up"] > MB)
    assert sent == [True, True, False, True, False, True]


def pipeline(count, size_bytes):
    return (
        f"parts = [load(n, {size_bytes}) for n in range({count})]\n"
        "doubled = [double(part) for part in parts]\n"
        "out = [total(one, other) for one, other in zip(parts, doubled)]"
    )


@pytest.mark.parametrize(("size_bytes", "stay"), [(50_000, False), (70_000, True)])
def test_large_intermediate_results_stay_on_the_workers(remote, cell, size_bytes, stay):
    with remote.link.counting() as moved:
        found = cell("%%mpreg_workflow -o run\n" + pipeline(40, size_bytes), "run['out']")
    assert (sum(moved.values()) < 40 * size_bytes) is stay
    assert found == cell(pipeline(40, size_bytes), "out")
    assert cell("", "np.array_equal(run['doubled'], doubled)")


@pytest.mark.parametrize(
    "lines",
    [
        "one = load(40, MB)\ntwo = double(one)",
        "one, two = pair(MB)",
        "one = load(40, MB)\ntwo = one[::2]",
        "one = load(40, MB)\ntwo = double(one)\ntwo += 1",
        "one = load(40, MB)\nboth = {'a': one}\ntwo = double(both['a'])",
        "a = load(40, 200_000)\nb = double(a)\none = double(b)\ntwo = double(one)",
    ],
)
def test_the_large_variables_of_a_cell_cross_the_link_only_when_they_are_used(remote, cell, lines):
    cell("def pair(size_bytes):\n    return load(40, size_bytes), load(41, size_bytes)", MB=MB)
    lines += "\nout = total(one, two)"
    values = "out, one.tobytes(), two.tobytes(), np.shares_memory(one, two)"
    with remote.link.counting() as moved:
        cell("%%mpreg_workflow\n" + lines)
    assert sum(moved.values()) < 400_000
    assert cell(f"found = {values}", "found") == cell(lines, values)


@pytest.mark.parametrize("view", ["most(one)", "one[:end]"])
def test_a_view_of_a_large_array_that_the_cell_changes_shares_its_memory(cell, view):
    cell("def most(values):\n    return values[:-1]", MB=MB)
    lines = f"end = len(load(1, MB // 2))\none = load(40, MB)\ntwo = {view}\none += 1\nout = total(one, two)"
    cell("%%mpreg_workflow\n" + lines)
    assert cell("two[0] = -1\nfirst = one[0]", "first") == -1


def test_reads_inside_a_call_stay_in_the_notebook_if_the_workers_have_other_files(cell, unshared):
    (Path.cwd() / unshared.name).joinpath("size").write_text("notebook")
    cell("def read(path):\n    time.sleep(0.01)\n    return (path / 'size').read_text()", folder=unshared)
    assert cell("%%mpreg_workflow -o run\nout = max([read(folder) for _ in range(2)])", "out") == "notebook"
    assert cell("", "len(run.record.steps)") == 1


def test_a_small_intermediate_result_does_not_need_its_worker(cluster, cell):
    cell("%%mpreg_workflow -o run\npart = load(1, 60_000)\nout = total(part)")

    cluster.release_results()

    assert cell("", "np.array_equal(run['part'], load(1, 60_000))")


def test_a_cached_step_shows_the_lines_that_it_has_logged(cell, capsys):
    cell(
        "import sys\n"
        "log = logging.getLogger('far')\n"
        "log.handlers = [logging.StreamHandler(sys.stdout)]\n"
        "def fit(n):\n    log.warning('fitted %d', n)\n    return n"
    )
    try:
        for attempts in (1, 0):
            assert cell("%%mpreg_workflow --cache -o run\nx = fit(3)", "run.record.steps['x'].attempts") == attempts
            assert capsys.readouterr().out.splitlines().count("fitted 3") == 1
    finally:
        cell("log.handlers = []")


@pytest.mark.parametrize("size_bytes", [50_000, 2 * MB])
@pytest.mark.weekly
def test_cached_results_are_only_uploaded_for_steps_that_run(remote, cluster, cell, size_bytes):
    text = pipeline(4, size_bytes)
    expected = cell(text, "out")
    cell("del parts, doubled, out")
    cell("%%mpreg_workflow --cache\n" + text)
    cluster.release_results()  # As with a store and new workers.

    with remote.link.counting() as moved:
        cell("%%mpreg_workflow --cache --dry-run\n" + text)
        run = cell("%%mpreg_workflow --cache -o run\n" + text, "run")
        assert run["out"] == expected
        assert run["doubled"][1].sum() == cell("", f"2 * load(1, {size_bytes}).sum()")
    assert not any(run.record.table.attempts)
    assert max(moved.values()) < 150_000

    with remote.link.counting() as moved:
        for kind in ("def", "async def"):
            cell(f"{kind} total(*parts):\n    return -float(sum(part.sum() for part in parts))")
            assert cell("%%mpreg_workflow --cache -o run\n" + text, "run['out']") == [-each for each in expected]
    assert 8 * size_bytes < moved["up"] < 8 * size_bytes + 250_000


@pytest.mark.parametrize(
    ("later", "stays"),
    [
        ("out = total(one)", True),
        ("out = float(one.sum())", True),
        ("out = [total(part, one) for part in parts]", True),
        ("out = total(*parts)", True),
        ("out = 0\nwhile out < 1:\n    out += total(one, *parts)", True),
        ("out = total(one[:5])", False),
        ("out = [total(part) for part in parts if part[0] > 0]", False),
        ("one += 1\nout = total(one)", False),
        ("def peak():\n    return one.max()\nout = peak()", False),
    ],
)
def test_a_name_of_an_earlier_cell_stays_on_the_workers_unless_the_notebook_needs_it(remote, cell, later, stays):
    first = "one = load(30, 2_000_000)\nparts = [load(n, 1_000_000) for n in (31, 32)]\ns = total(one, *parts)\n"
    with remote.link.counting() as moved:
        cell("%%mpreg_workflow\n" + first)
        found = cell("%%mpreg_workflow -o run\n" + later, "run['out']")
    assert found == cell(first + later, "out")
    assert (sum(moved.values()) < MB) is stays


@pytest.mark.parametrize(
    ("head", "option", "stays"),
    [
        ("range(3)", "", True),
        ("range(3)", " | retry(len(rows))", False),
        ("range(len(rows))", " | retry(1)", False),
        ("[n for n, text in enumerate(texts) if text]", "", False),
        ("map(bool, texts)", "", True),  # The notebook does not list these items.
    ],
)
def test_the_items_and_options_of_stages_come_from_the_values_of_an_earlier_cell(remote, cell, head, option, stays):
    cell("def score(n, rows):\n    time.sleep(0.01)\n    return n + float(rows.sum())")
    cell("def table():\n    return load(34, 2_400_000).reshape(3, -1)\ndef text_of(n):\n    return os.urandom(n)")
    first = "rows = table()\ntexts = [text_of(n) for n in (0, 2_000_000)]\n"
    first += "a = total(rows)\nb = [len(text) for text in texts]\n"
    later = f"out = 0\nfor n in {head}:\n    x = score(n, rows){option}\n    out = out / 2 + x"
    cell("%%mpreg_workflow\n" + first)
    with remote.link.counting() as moved:
        found = cell("%%mpreg_workflow --no-assign -o run\n" + later, "run['out']")
    assert found == cell(first + later.replace(option, ""), "out")
    assert (sum(moved.values()) < MB) is stays


def test_a_final_result_comes_to_the_notebook_and_is_not_sent_back_for_a_later_cell(remote, cell):
    with remote.link.counting() as moved:
        cell("%%mpreg_workflow --no-assign\none = load(33, 2_000_000)")
        later = "%%mpreg_workflow --no-assign -o run\nout = total(one)"
        assert cell(later, "run['out'] == total(load(33, 2_000_000))")
    assert 2 * MB < sum(moved.values()) < 2.5 * MB


@pytest.mark.weekly
def test_cached_objects_of_the_notebook_are_not_sent_back(remote, cell):
    cell("@dataclasses.dataclass\nclass Box:\n    data: object\ndef make():\n    return Box(load(20, 2_000_000))")
    with remote.link.counting() as moved:
        for position in (0, 0, 1):
            cell(f"def take(box):\n    return box.data[{position}]")
            assert cell("%%mpreg_workflow --cache -o run\nbox = make()\nx = take(box)", "run['x'] == take(make())")
    assert moved["up"] < MB


# --- timeouts ---


def test_brief_items_with_a_timeout_share_tasks(cluster):
    numbers = cluster._launcher.pool._numbers
    before = next(numbers)
    assert list(cluster.options(timeout=60).map(abs, range(1000))) == [*range(1000)]
    assert next(numbers) - before < 200


@pytest.mark.parametrize("stuck", ["while True: pass", "time.sleep(600)", "ctypes.PyDLL(None).sleep(600)"])
@pytest.mark.weekly
def test_only_the_stuck_item_of_a_batch_times_out_and_none_runs_twice(cell, tmp_path, stuck):
    ledger = Ledger(tmp_path / "ledger")
    cell(f"def work(n):\n    start()\n    if n == 150:\n        {stuck}\n    return n", start=ledger.start)
    found = cell("", "list(cluster.options(timeout=2).map(work, range(200), chunksize=40, return_exceptions=True))")
    assert isinstance(found.pop(150), StepTimeoutError)
    assert found == [*range(150), *range(151, 200)]
    assert ledger.starts == 200


def test_a_stalled_link_neither_fails_nor_repeats_a_call(remote, cluster, tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    future = cluster.options(timeout=3, retries=1).submit(first_hangs(ledger))
    until(future.running)
    with remote.link.stalled():
        ledger.gate.touch()
        time.sleep(4)  # The stall outlasts the timeout.
    assert future.result() == ledger.starts == 1


def test_a_call_that_waits_for_a_module_during_a_stall_does_not_time_out(remote, cell, tmp_path, monkeypatch):
    ledger = Ledger(tmp_path / "ledger")
    (tmp_path / "late_module.py").write_text("ANSWER = 42")
    monkeypatch.syspath_prepend(tmp_path)
    cell("def work():\n    hang()\n    import late_module\n    return late_module.ANSWER", hang=first_hangs(ledger))
    future = cell("", "cluster.options(timeout=3).submit(work)")
    until(lambda: ledger.starts)
    with remote.link.stalled():
        ledger.gate.touch()
        time.sleep(4)
    assert future.result() == 42


def test_the_worker_ends_an_overdue_call_while_the_link_stalls(remote, cell, tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    cell("def work():\n    start()\n    ctypes.PyDLL(None).sleep(600)", start=ledger.start)
    future = cell("", "cluster.options(timeout=1).submit(work)")
    until(lambda: ledger.starts)
    with remote.link.stalled():
        until(lambda: not Path(f"/proc/{ledger.pids[0]}").exists())
    assert isinstance(future.exception(), StepTimeoutError)


def test_a_call_on_a_frozen_worker_times_out(remote, cluster, tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    future = cluster.options(timeout=2, node="other").submit(first_hangs(ledger))
    until(lambda: ledger.starts)
    remote.processes["other"].send_signal(signal.SIGSTOP)
    try:
        assert isinstance(future.exception(PATIENCE_S), StepTimeoutError)
    finally:
        remote.processes["other"].send_signal(signal.SIGCONT)
