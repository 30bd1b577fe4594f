"""In each entrance, a result with an input that the cache cannot track is computed again, or marked."""

import random
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from IPython.utils.capture import capture_output

from tests.notebook.magics.test_magics import run, shell  # noqa: F401

SETUP = """
from mpreg_lab import LocalCluster
cluster = LocalCluster(2)
import datetime, subprocess, sys, time, urllib.request, uuid
import duckdb
def by_program(n):
    return int(subprocess.check_output([sys.executable, "-S", "-c", "print(open('n' + '.csv').read()[2:])"]))
def by_query(n):
    return duckdb.connect().sql("select x from read_csv('n' || '.csv')").fetchall()[0][0]
def stamp(n):
    return datetime.datetime.now().isoformat()
def timed(n):
    began = time.time()
    return uuid.uuid4().hex, time.time() - began
def fetch(n):
    with urllib.request.urlopen(url) as reply:
        return reply.read()
"""
ENTRANCES = {
    "workflow": "%%mpreg_workflow --cache --plain\nys = [CALL(n) for n in range(2)]",
    "parallel": "%%mpreg_parallel --cache --always\nys = []\nfor n in range(2):\n    ys.append(CALL(n))",
    "map": "ys = list(cluster.options(cache=True).map(CALL, range(2)))",
    "futures": "ys = [cluster.options(cache=True).submit(CALL, n).result() for n in range(2)]",
}


@pytest.fixture
def execute(shell, tmp_path, monkeypatch):  # noqa: F811
    """Run a cell, and return its `ys` and all that it has shown."""
    monkeypatch.chdir(tmp_path)
    run(shell, SETUP)

    def execute(cell, call=""):
        with capture_output() as shown:
            shell.run_cell(cell.replace("CALL", call)).raise_error()
        return shell.user_ns["ys"], shown.stdout + shown.stderr + "".join(str(each.data) for each in shown.outputs)

    return execute


class Counter(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.count += 1
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"%d" % self.server.count)

    def log_message(self, *_):
        pass


@pytest.fixture
def url():
    with HTTPServer(("127.0.0.1", 0), Counter) as server:
        server.count = 0
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


@pytest.mark.parametrize("cell", ENTRANCES.values(), ids=ENTRANCES)
def test_a_call_with_unseen_files_runs_again_and_says_why(execute, cell):
    for call, cause in {"by_program": "subprocess", "by_query": "query"}.items():
        Path("n.csv").write_text("x\n1")
        _, said = execute(cell, call)
        Path("n.csv").write_text("x\n5")

        assert execute(cell, call)[0] == [5, 5]
        assert [word in said for word in ("not cached", cause, "files=")] == [True] * 3, said


@pytest.mark.parametrize("cell", ENTRANCES.values(), ids=ENTRANCES)
def test_the_time_is_no_hit_but_a_duration_is(execute, cell):
    first, said = execute(cell, "stamp")

    assert min(execute(cell, "stamp")[0]) > max(first)
    assert "the date or the time" in said
    assert execute(cell, "timed")[0] == execute(cell, "timed")[0]


@pytest.mark.parametrize("cell", ENTRANCES.values(), ids=ENTRANCES)
def test_a_reply_from_the_network_is_a_marked_hit(execute, shell, url, cell):  # noqa: F811
    shell.user_ns["url"] = url
    first, _ = execute(cell, "fetch")

    second, said = execute(cell, "fetch")

    assert second == first
    assert "not tracked (the network)" in said


def test_a_loop_that_times_its_own_lines_is_a_hit(execute):
    loop = "ys = []\nfor n in range(2):\n    t = time.time()\n    y = timed(n)[0]\n    ys.append((y, time.time() - t))"
    for magic in ("%%mpreg_parallel --cache --always", "%%mpreg_workflow --cache --plain"):
        first, second = ([y for y, _ in execute(f"{magic}\n{loop}")[0]] for _ in range(2))

        assert first == second, magic


def test_a_limit_on_the_age_or_named_files_allow_a_hit(execute):
    Path("n.csv").write_text("x\n1")
    cell = "ys = list(cluster.options(cache=True, {}).map(CALL, range(2)))".format

    for option, call in {"ttl=600": "stamp", "files='n.csv'": "lambda n: (by_program(n), uuid.uuid4())"}.items():
        assert execute(cell(option), call)[0] == execute(cell(option), call)[0], call
    expiring = execute(cell("ttl=600"), "stamp")[0]
    assert execute(cell(""), "stamp")[0] != expiring


def test_a_cached_call_on_a_thread_follows_a_new_seed(execute):
    cell = "import random\nrandom.seed({})\nys = [cluster.options(cache=True).submit(CALL).result()]".format

    for seed in (1, 2):
        assert execute(cell(seed), "lambda: random.random()")[0] == [random.Random(seed).random()]
    own_seed = "lambda: (random.seed(0), random.random(), uuid.uuid4())"
    assert execute(cell(1), own_seed)[0] == execute(cell(2), own_seed)[0]
