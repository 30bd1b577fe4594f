"""How the flags of a cell apply to the loops of the functions that it calls, and what it says if they do not apply."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

DRAWING = """
def draw():
    return slow(0) + random.random()
def directly(n):
    return [random.random() + slow(0) for _ in range(n)]
def through_function(n):
    return [draw() for _ in range(n)]
def hidden(n):
    return [getattr(random, "ran" + "dom")() + slow(0) for _ in range(n)]
def with_numpy(n):
    found = []
    for _ in range(n):
        found.append(np.random.rand() + slow(0))
    return found
def self_seeded(n):
    random.seed(4)
    return [draw() for _ in range(n)]
"""
OWN_LOOP = "own = [draw() for _ in range(3)]"


def values(notebook, cell, flags="--seed 0", setup=""):
    notebook.begin(DRAWING + setup)
    seen = notebook.run(f"%%mpreg_parallel {flags}\n{cell}" if flags else cell)
    assert seen.error is None
    return dict(notebook.shell.user_ns), seen


@pytest.mark.parametrize("flags", ["--seed 0", "--seed 0 --always"])
def test_beside_a_loop_of_the_cell_a_function_follows_the_seed_of_the_user(notebook, flags):
    first_stream = values(notebook, OWN_LOOP, flags)[0]["own"]
    for setup, cell in (
        ("", "random.seed(1); data = directly(3)"),
        ("random.seed(1)", "data = through_function(3)"),
        ("random.seed(1)", "data = hidden(3)"),
        ("", "np.random.seed(1); data = with_numpy(3)"),
        ("", "data = self_seeded(3)"),
    ):
        plain, _ = values(notebook, cell, "", setup)

        found, _ = values(notebook, f"{cell}\n{OWN_LOOP}", flags, setup)

        assert (found["data"], found["own"]) == (plain["data"], first_stream), cell


def test_the_loop_of_the_cell_keeps_the_first_stream_and_a_function_gets_another(notebook):
    first_stream = values(notebook, OWN_LOOP)[0]["own"]

    before, seen = values(notebook, f"data = through_function(3)\n{OWN_LOOP}")
    after, _ = values(notebook, f"{OWN_LOOP}\ndata = through_function(3)")

    assert before["own"] == after["own"] == first_stream
    assert before["data"] == after["data"] != first_stream
    assert seen.here == 0


def test_without_a_loop_of_the_cell_the_seed_is_for_the_function(notebook):
    first_stream = values(notebook, OWN_LOOP)[0]["own"]

    found, seen = values(notebook, "random.seed(1)\ndata = through_function(3)")

    assert (found["data"], seen.here) == (first_stream, 0)


@pytest.fixture
def address():
    class Answering(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()

        def log_message(self, *args):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Answering) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


def test_a_cell_names_the_functions_whose_iterations_came_from_the_cache(notebook, address):
    notebook.begin(f"""
        import urllib.request
        def status(name):
            with urllib.request.urlopen({address!r} + name) as answer:
                return answer.status
        def statuses():
            return [status(name) for name in "abc"]
        def computed():
            return [slow(x + 0.125) for x in range(2)]
    """)
    cell = "%%mpreg_parallel --cache\nstatuses(), computed(), computed(), [status(name) for name in 'de']"
    first = notebook.run(cell.replace("computed(), ", "", 1))

    second = notebook.run(cell)

    assert first.said == ""
    *marks, asking, computing = second.said.splitlines()
    assert ["not tracked (the network)" in mark for mark in marks] == [True, True]  # One for each loop that asks.
    assert "not sent again" in asking
    assert "3 iterations in statuses()" in asking
    assert computing == "4 iterations in computed() came from the cache."


SEARCH = """
from sklearn.linear_model import Ridge
from sklearn.model_selection import GridSearchCV
X = np.arange(12.0).reshape(6, 2)
def search(**options):
    return GridSearchCV(Ridge(), {"alpha": [1, 2]}, cv=2, **options).fit(X, X[:, 0]).best_score_
"""


@pytest.mark.weekly
def test_a_flag_without_effect_says_so(notebook):
    for flags, cell, said in (
        ("--cache", "search()", "--cache had no effect on fit()"),
        ("--seed 0 --always", "search(), [slow(x) for x in range(2)]", "--seed had no effect on fit()"),
        ("--cache", "search(n_jobs=1)", "--cache had no effect in this cell"),
        ("--threads", "search()", "--threads had no effect in this cell"),
        ("--timeout 5 --retries 1", "slow(1)", "--retries and --timeout had no effect"),
        ("--rate 5", "y = 0\nfor x in range(2): y = slow(y)", "--rate had no effect"),
        ("--retries 1", "[slow(x) for x in range(2)]", ""),
        ("--seed 0", "random.random()", ""),
        ("--jobs 2", "search()", ""),
        ("--cache", "1 / 0", ""),
    ):
        notebook.begin(SEARCH)

        seen = notebook.run(f"%%mpreg_parallel {flags}\n{cell}")

        assert said in seen.said, (flags, cell)
        assert seen.said.count("no effect") == bool(said), (flags, cell)
