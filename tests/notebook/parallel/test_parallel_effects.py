"""`%%mpreg_parallel` destroys nothing ahead of its turn, repeats no request, and follows shared files."""

import os
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from mpreg_lab.errors import RunError
from mpreg_lab.parallel_loops.runtime.replaying import returned

MEETING = """
import shutil, subprocess, sys, time
from pathlib import Path
from urllib.request import urlopen
HOME = {pid}
def on_node():
    return os.getpid() != HOME
def ask(path):
    with urlopen("{url}" + str(path), timeout=60) as response:
        return response.status
"""


@pytest.fixture
def service():
    """Counts its requests. `/after/X` is answered when `/X` has been asked for, and `failing` paths get a 503."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            with changed:
                server.asked[self.path] += 1
                changed.notify_all()
                changed.wait_for(lambda: server.asked[self.path.removeprefix("/after")], 30)
            self.send_response(server.failing.get(self.path, 200))
            self.end_headers()

        def log_message(self, *_):
            pass

    changed = threading.Condition()
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.asked, server.failing = Counter(), {}
        server.setup = MEETING.format(pid=os.getpid(), url=f"http://127.0.0.1:{server.server_port}/")
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


INBOX = """
import functools
from shutil import move
unlink = functools.partial(os.unlink)  # It bypasses the replaced functions.
def archive(name):
    move(name, 'done')
os.mkdir("done")
names, stored = [f"{n}.txt" for n in range(4)], {}
for name in names:
    Path(name).write_text(name)
"""
REMOVALS = ("os.remove(name)", "Path(name).unlink()", "shutil.move(name, 'done')", "Path(name).rename(name + '.old')")


def files_of(notebook):
    return sorted(str(path.relative_to(notebook.folder)) for path in notebook.folder.rglob("*"))


@pytest.mark.parametrize("flags", ["--always", "--always --threads"])
def test_after_a_failure_the_files_of_later_iterations_are_still_there(notebook, service, flags):
    twice = "os.remove(name); Path(name).write_text(''); os.remove(name)"
    for removal in (*REMOVALS, "unlink(name)", "archive(name)", twice, "os.system(f'true;rm {name}')"):
        service.asked.clear()
        function = f"""
def consume(name):
    if name == "0.txt":
        ask("after/removed")
        raise ValueError(name)
    try:
        {removal}
    finally:
        ask("removed")
"""
        notebook.begin(service.setup + INBOX + function)

        seen = notebook.run(f"%%mpreg_parallel {flags}\nfor name in names:\n  stored[name] = consume(name)")

        assert (type(seen.error), service.asked["/removed"] > 0) == (ValueError, True), removal
        assert files_of(notebook) == ["0.txt", "1.txt", "2.txt", "3.txt", "done"], removal


def test_a_loop_that_removes_its_inputs_is_parallel(notebook, service):
    own = "with tempfile.TemporaryDirectory() as d:\n    Path(d, 'a').touch()\n  del d"
    rewritten = "os.remove(name)\n  Path(name).write_text('new')"
    replaced = "Path(name + '.new').write_text('new')\n  os.replace(name + '.new', name)"
    for removal in (*REMOVALS, own, rewritten, replaced, "archive(name)", "move(src=name, dst='done')"):
        cell = f"for name in names:\n  stored[name] = slow(len(Path(name).read_text()))\n  {removal}"

        seen = notebook.compare(f"import tempfile{service.setup}{INBOX}", cell)

        assert (seen.here, seen.said, seen.error) == (0, "", None), removal


def test_an_iteration_that_would_notice_a_late_removal_runs_in_the_notebook(notebook, service):
    for body in (
        "unlink(name)\n  stored[name] = slow(1)",
        "os.remove(name)\n  stored[name] = slow(os.path.exists(name))",
        "os.remove(name)\n  stored[name] = slow(len(os.listdir()))",
        "stored[name] = slow(len(Path(shutil.move(name, 'done')).read_text()))",
    ):
        seen = notebook.compare(service.setup + INBOX, f"for name in names:\n  {body}")

        assert (seen.here, seen.error, "removes or moves" in seen.said) == (4, None, True), body


def test_a_line_in_the_notebook_finds_the_file_that_the_work_makes_and_removes(notebook, service):
    cell = """
        with zipfile.ZipFile("done/all.zip", "w") as archive:
            for i in range(3):
                Path(f"part{i}").write_text(str(slow(i)))
                archive.write(f"part{i}")
                os.remove(f"part{i}")
        names = archive.namelist()
    """

    assert notebook.compare(f"import zipfile{service.setup}{INBOX}", cell).error is None


def test_a_generator_that_removes_its_files_is_not_read_ahead(notebook, service):
    setup = service.setup + INBOX + "def inbox():\n  for name in names:\n    yield name\n    os.remove(name)"

    seen = notebook.compare(setup, "for name in inbox():\n  stored[name] = slow(1) / (name != '1.txt')")

    assert sorted(seen.files) == ["1.txt", "2.txt", "3.txt"]


@pytest.mark.parametrize(
    ("first", "raises"),
    [("getattr(seen, 'append')(i)", True), ("assert not on_node()", False), ("unlink(names[0])", False)],
)
def test_a_return_to_the_notebook_repeats_no_request_of_a_running_iteration(notebook, service, first, raises):
    function = f"""
seen = []
def f(i):
    if i:
        os.makedirs("begun", exist_ok=True)
        return ask(i), time.sleep(0.1)
    while not os.path.isdir("begun"):
        time.sleep(0.01)
    {first}
"""
    notebook.begin(service.setup + INBOX + function)

    seen = notebook.run("%%mpreg_parallel --always\nfound = [f(i) for i in range(6)]")

    assert max(service.asked.values()) == 1
    if raises:
        assert (type(seen.error), "'seen'" in str(seen.error), "found" in seen.variables) == (RunError, True, False)
        seen = notebook.run("%%mpreg_parallel --always\nfound = [f(i) for i in range(6)]")
    assert notebook.shell.user_ns["found"] == [None, *[(200, None)] * 5]
    assert raises or (len(service.asked), "in order" in seen.said) == (5, True)


def test_a_failed_iteration_that_has_made_a_request_is_not_tried_again(notebook, service):
    notebook.begin(service.setup)

    seen = notebook.run("%%mpreg_parallel --always\nfound = [ask(i) / i for i in range(2)]")

    assert (type(seen.error), service.asked["/0"]) == (ZeroDivisionError, 1)


ONLY_ON_A_NODE = {
    "a default connection": (
        "import duckdb\nduckdb.sql('create or replace table parts as select 2')",
        "v = [slow(i + duckdb.sql('from parts').fetchall()[0][0]) for i in range(3)]\nduckdb.sql('drop table parts')",
    ),
    "a name in a formula": (
        "limit, t = 1, pd.DataFrame({'x': [1, 2]})",
        "v = [slow(len(t.query(q))) for q in ['x > @li' + str.lower('MIT')] * 2]",
    ),
    "a chain of files": (
        "np.savetxt('0.txt', [1])",
        "for i in range(4):\n  np.savetxt(f'{i + 1}.txt', [slow(np.loadtxt(f'{i}.txt'))])",
    ),
    "a handler in the loop": (
        "out = []",
        "for i in range(4):\n  try:\n    out.append(slow(i) / (not on_node()))\n  except Exception:\n    out.append(0)",
    ),
    "a handler in the work": (
        "",
        "for i in range(3):\n  try:\n    y = slow(i) / (not on_node())\n  except Exception:\n    y = None",
    ),
    "a signal": (
        "import signal\ndef f(i):\n  try:\n    signal.signal(signal.SIGINT, signal.getsignal(signal.SIGINT))\n"
        "    return slow(i)\n  except Exception:\n    return None",
        "v = [f(i) for i in range(3)]",
    ),
}


def test_an_error_that_only_a_node_has_does_not_fail_the_cell(notebook, service):
    for name, (setup, cell) in ONLY_ON_A_NODE.items():
        seen = notebook.compare(service.setup + setup, cell)

        assert seen.error is None, name
        is_foreseen = any("default connection" in reason for reason in seen.reasons)  # No iteration is sent then.
        assert is_foreseen or "in order" in seen.said, name


def test_a_long_iteration_is_not_tried_again(notebook, service, monkeypatch):
    monkeypatch.setattr(returned, "_BRIEF_FAILURE_S", 0)
    notebook.begin(service.setup)

    seen = notebook.run("%%mpreg_parallel --always\nv = [slow(i) / (not on_node()) for i in range(2)]")

    assert "another process" in " ".join(seen.error.__notes__)


def test_a_file_that_the_subprocesses_of_two_iterations_write_gives_no_wrong_result(notebook, service):
    for path, is_visible in (("'model.bin'", True), ("'model' + str(0)", False)):
        function = f"""
def train(fold):
    path = {path}
    subprocess.run([sys.executable, "-Sc", f"import sys; open(sys.argv[1], 'w').write('{{fold}}')", path], check=True)
    return Path(path).read_text()
"""
        notebook.begin(service.setup + function)
        cell = "%%mpreg_parallel --always\nv = [train(fold) for fold in range(3)]"

        seen = notebook.run(cell)

        if not is_visible and seen.error is not None:
            assert (type(seen.error), "'model" in str(seen.error), "v" in seen.variables) == (RunError, True, False)
            notebook.run(cell)
        assert notebook.shell.user_ns["v"] == ["0", "1", "2"], path


def test_a_file_that_the_work_leaves_open_has_its_text(notebook):
    notebook.begin()

    cell = "for i in range(3):\n  f = open(f'{i}', 'w')\n  f.write('text')\nf.close()"

    seen = notebook.run(f"%%mpreg_parallel --always\n{cell}")

    assert seen.files == dict.fromkeys("012", b"text")


def test_the_cache_keeps_no_iteration_whose_request_has_failed(notebook, service):
    service.failing = {"/1": 503, "/2": 404}
    notebook.begin(service.setup + "def f(i):\n  try:\n    return ask(i)\n  except OSError:\n    return None")
    cell = "%%mpreg_parallel --cache\nfound = [f(i) for i in range(3)]"
    notebook.run(cell)
    del service.failing["/1"]

    notebook.run(cell)

    assert notebook.shell.user_ns["found"] == [200, 200, None]
    assert service.asked == {"/0": 1, "/1": 2, "/2": 1}


def test_the_cache_sees_the_file_that_is_the_item(notebook, service):
    notebook.begin(service.setup + INBOX)
    cell = "%%mpreg_parallel --cache\nfound = [ask(name) for name in names]"
    notebook.run(cell)
    (notebook.folder / "2.txt").write_text("changed")

    notebook.run(cell)

    assert [path for path, count in service.asked.items() if count > 1] == ["/2.txt"]


def test_an_iteration_gets_the_input_back_that_a_later_one_has_overwritten(notebook, service):
    function = """
def shift(i):
    while on_node() and not i and not os.path.isdir("done/1"):
        time.sleep(0.01)
    Path(names[i]).write_text(Path(names[i + 1]).read_text() + "+")
    os.makedirs(f"done/{i}", exist_ok=True)
"""

    seen = notebook.compare(service.setup + INBOX + function, "for i in range(2):\n  shift(i)")

    assert "'1.txt'" in seen.said


def test_an_iteration_may_write_unseen_what_it_has_found_missing(notebook, service):
    function = """
def convert(i):
    if os.path.exists(f"{i}.out"):
        return None
    subprocess.run([sys.executable, "-Sc", f"open('{i}.out', 'w')"], check=True)
    return slow(i)
"""

    seen = notebook.compare(service.setup + function, "v = [convert(i) for i in range(3)]")

    assert (seen.here, seen.said) == (0, "")


@pytest.mark.parametrize("first", ["pass", "ask(i)"], ids=["tried again", "not repeatable"])
def test_an_error_that_a_later_iteration_has_caused_is_not_raised(notebook, service, first):
    function = f"""
Path("count").write_text("1")
def work(i, name):
    {first}
    if i == 1:
        Path(name).write_text("")
        return os.makedirs("done", exist_ok=True)
    while not os.path.isdir("done"):
        time.sleep(0.01)
    return int(Path(name).read_text())
"""
    notebook.begin(service.setup + function)

    seen = notebook.run("%%mpreg_parallel --always\nout = [work(i, name) for i, name in enumerate(['count'] * 2)]")

    if first == "pass":
        assert (notebook.shell.user_ns["out"], seen.files) == ([1, None], {"count": b""})
    else:
        assert (type(seen.error), "'count'" in str(seen.error), seen.files) == (RunError, True, {"count": b"1"})
