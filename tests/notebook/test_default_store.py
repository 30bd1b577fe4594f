"""The cache of cells and jobs survives a restart without any set-up."""

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from mpreg_lab.store.default import default_store
from tests.support.environments import ROOT

pytestmark = pytest.mark.slow

STEPS = """
import os
import urllib.request

def note(text):
    log = os.open("calls.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    os.write(log, f"{text}\\n".encode())
    os.close(log)

def fit(n):
    note(f"fit {n}")
    return 10 * n

def check(n):
    note(f"check {n}")
    return open("ready").read() * n

def draw(n):
    return os.urandom(8).hex()

def fetch(url):
    return urllib.request.urlopen(url).read().decode()
"""
KERNEL = """
import sys
from IPython.core.interactiveshell import InteractiveShell
shell = InteractiveShell.instance(colors="nocolor")
for cell in sys.argv[1:]:
    shell.run_cell(cell, store_history=True)
"""
ON_THREADS = "%mpreg start 1"


def python(*words: str) -> str:
    environment = os.environ | {"PYTHONPATH": str(ROOT), "IPYTHONDIR": str(Path("ipython").absolute()), "no_proxy": "*"}
    command = [sys.executable, *words]
    return subprocess.run(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=True
    ).stdout


def kernel(*cells: str) -> str:
    """Run cells in a new process, and return their output."""
    return python("-c", KERNEL, "%load_ext mpreg_lab\nfrom steps import *", *cells)


def new_calls() -> list[str]:
    """Return the calls since the last time. Emptying the log would outdate the steps that have appended to it."""
    with Path("calls.log").open("a+") as log:
        log.seek(0)
        found = log.read().rpartition("seen\n")[2]
        log.write("seen\n")
    return sorted(found.splitlines())


@pytest.fixture(autouse=True)
def _project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("MPREG_STORE", raising=False)
    (tmp_path / "steps.py").write_text(STEPS)


@pytest.fixture
def url() -> Iterator[str]:
    """That of a service whose replies count its requests."""

    class Handler(BaseHTTPRequestHandler):
        count = 0

        def do_GET(self) -> None:
            Handler.count += 1
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"reply %d" % Handler.count)

        def log_message(self, *_: object) -> None: ...

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


@pytest.mark.weekly
def test_both_magics_find_their_results_in_a_new_kernel_even_if_the_nodes_were_running_before():
    cells = (
        "%%mpreg_workflow --always\nfirst = fit(0)",
        "%%mpreg_workflow --cache\na = fit(1)",
        "%%mpreg_workflow --cache --threads\nb = fit(2)",
        "%%mpreg_parallel --cache --always\nc = [draw(n) for n in (3, 4)]",
        "print('got', a, b, c)",
    )
    (got,) = [line for line in kernel(*cells).splitlines() if line.startswith("got 10 20 [")]
    assert new_calls() == ["fit 0", "fit 1", "fit 2"]

    assert got in kernel(*cells)
    assert new_calls() == ["fit 0"]
    assert len(default_store().runs) == 6
    assert sys.platform == "win32" or default_store().folder.stat().st_mode & 0o077 == 0


@pytest.mark.weekly
def test_a_job_and_a_cluster_with_the_cache_share_the_store_of_their_directory(monkeypatch: pytest.MonkeyPatch):
    Path("job.mpreg").write_text("a = fit(1)")
    job = "-m", "mpreg_lab", "run", "job.mpreg", "--functions", "steps.py", "--cache", "--json"
    assert python(*job) == '{"a": 10}\n'
    assert new_calls() == ["fit 1"]

    Path("other").mkdir()
    cell = "%%mpreg_workflow\na = fit(1)"
    assert "got 10" in kernel("%mpreg start 1 --cache", cell, "print('got', a)")
    assert new_calls() == []

    here = default_store().folder
    monkeypatch.chdir("other")
    assert default_store().folder != here


def test_nothing_is_written_for_those_who_do_not_ask_for_the_cache_or_refuse_a_store():
    cached = "%%mpreg_workflow --cache\na = fit(1)"
    uncached = "%%mpreg_workflow\na = fit(1)", "%%mpreg_parallel --always\nc = [fit(n) for n in (3, 4)]"

    out = kernel(ON_THREADS, *uncached, "%mpreg runs", "%mpreg store", "%mpreg start 1 --store ''", cached, cached)

    assert "nothing has been saved there" in out
    assert new_calls() == ["fit 1", "fit 1", "fit 3", "fit 4"]
    assert not list(Path(os.environ["MPREG_CACHE_HOME"]).iterdir())


@pytest.mark.weekly_except("automatic")
@pytest.mark.parametrize(
    "start",
    ["", "from mpreg_lab import DaskCluster\ndask = DaskCluster(1, processes=False)"],
    ids=["automatic", "dask"],
)
def test_a_download_only_outlives_its_kernel_with_ttl(url: str, start: str):
    def fetched(option: str = "", path: str = "") -> tuple[str, str]:
        return f"%%mpreg_workflow --cache --plain\nreply = fetch('{url}{path}') {option}", "print('got', reply)"

    def replies(*cells: str) -> list[str]:
        return [line[-1] for line in kernel(start, *cells).splitlines() if line.startswith("got")]

    assert replies(*fetched(), *fetched(), *fetched("| cache(ttl=3600)", "b")) == ["1", "1", "2"]
    assert not default_store().values(default_store().runs[0].id, [0])
    assert replies(*fetched(), *fetched("| cache(ttl=3600)", "b"), *fetched("", "b")) == ["3", "2", "4"]


def test_clearing_the_cache_without_a_cluster_drops_the_downloads_that_the_notebook_has_kept(url: str):
    slow = "import time\ndef fetch_slowly(url):\n    time.sleep(0.15)\n    return fetch(url)"
    cell = f"%%mpreg_parallel --cache\nprint('got', fetch_slowly('{url}'))"

    out = kernel(slow, cell, cell, "%mpreg clear-cache", cell)

    assert [line[-1] for line in out.splitlines() if line.startswith("got")] == ["1", "1", "2"], out


@pytest.mark.weekly
def test_a_named_store_keeps_a_download(url: str):
    cells = "%mpreg start 1 --store runs", f"%%mpreg_workflow --cache\nreply = fetch('{url}')", "print('got', reply)"

    assert "got reply 1" in kernel(*cells)
    assert "got reply 1" in kernel(*cells)


@pytest.mark.weekly_except("")
@pytest.mark.parametrize("named", ["", "runs"])
def test_the_commands_work_in_a_new_kernel_before_any_cluster_runs(named: str, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("MPREG_STORE", named)
    folder = Path(named).absolute() if named else default_store().folder
    cell = "%%mpreg_workflow nightly --cache\na = fit(1)\nb = check(a)"
    assert "FileNotFoundError" in kernel(ON_THREADS, cell)
    assert new_calls() == ["check 10", "fit 1"]
    Path("ready").write_text("x")

    out = kernel("%mpreg runs", "%mpreg store", "%mpreg status", "%mpreg rerun --from-failed -o r", "print(r['b'])")
    assert all(part in out for part in ("nightly", str(folder), "and 1 run.", "no cluster is running", "x" * 10)), out
    assert new_calls() == ["check 10"]

    kernel(ON_THREADS, cell, "%mpreg stop", "%mpreg clear-cache", ON_THREADS, cell)
    assert new_calls() == ["check 10", "fit 1"]
    assert "and 0 runs." in python("-m", "mpreg_lab", "store", "--clear")


@pytest.mark.weekly
def test_a_cache_folder_that_cannot_be_written_is_named_and_costs_no_value(monkeypatch: pytest.MonkeyPatch):
    Path("file").touch()
    monkeypatch.setenv("MPREG_CACHE_HOME", str(Path("file").absolute()))
    cell = "%%mpreg_workflow --cache\na = fit(1)"

    out = kernel(cell, cell, "print('got', a)")

    assert all(part in out for part in ("got 10", "cannot be written", "MPREG_CACHE_HOME")), out
    assert new_calls() == ["fit 1"]


@pytest.mark.weekly
def test_a_node_keeps_its_cache_in_the_store_of_the_environment(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("MPREG_STORE", "runs")
    Path("job.mpreg").write_text("a = fit(1)")
    command = [sys.executable, "-m", "mpreg_lab", "node", "--functions", "steps.py"]

    for expected in (["fit 1"], []):
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, text=True, env=os.environ | {"PYTHONPATH": str(ROOT)}
        ) as node:
            try:
                address = node.stdout.readline().partition(" at ")[2].partition(". ")[0]
                assert (
                    python("-m", "mpreg_lab", "run", "job.mpreg", "--connect", address, "--cache", "--json")
                    == '{"a": 10}\n'
                )
            finally:
                node.terminate()
        assert new_calls() == expected
