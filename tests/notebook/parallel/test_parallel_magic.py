"""The flags and messages of `%%mpreg_parallel`, and its place in IPython."""

import io
import itertools
import pdb

import pytest
from IPython.core.completer import provisionalcompleter

import mpreg_lab
from mpreg_lab.errors import MagicError, StepTimeoutError
from mpreg_lab.parallel_loops import policy

LOOP = "for i in items:\n  y = loud(i)\n  out.append(y)"
LOUD = "items, out = [1, 2, 3], []\ndef loud(i):\n  print('at', i)\n  return slow(i)"


def cluster_of(notebook):
    return notebook.shell.user_ns["cluster"]


# --- in IPython ---


def test_the_cell_has_its_last_value_its_magics_and_await(notebook):
    setup = LOUD + "\nimport asyncio"
    for ending, value in (
        ("len(out)", "int 3"),
        ("len(out);", "NoneType None"),
        ("await asyncio.sleep(0, 5)", "int 5"),
    ):
        seen = notebook.compare(setup, f"here = %pwd\n{LOOP}\n{ending}")

        assert seen.here == 0
        assert seen.value == value


def test_it_works_above_and_below_a_magic_that_measures(notebook):
    for lines in ("%%mpreg_parallel --always\n%%time", "%%time\n%%mpreg_parallel --always"):
        notebook.begin(LOUD)

        seen = notebook.run(f"{lines}\n{LOOP}")

        assert (seen.here, seen.error) == (0, None), lines
        assert seen.printed.startswith("at 1\nat 2\nat 3\nCPU times")


def test_a_program_can_call_the_magic(notebook):
    notebook.begin(LOUD)

    seen = notebook.run(f"get_ipython().run_cell_magic('mpreg_parallel', '', {LOOP!r})")

    assert (seen.printed, seen.here) == ("at 1\nat 2\nat 3\n", 0)


def test_a_wrong_flag_is_refused_before_the_cell_runs(notebook):
    notebook.begin()
    for flags, named in (
        ("--job 2", "--jobs"),
        ("--jobs 0", "--jobs"),
        ("--rate-per 60", "--rate"),
        ("-c nowhere", "nowhere"),
    ):
        seen = notebook.run(f"%%mpreg_parallel {flags}\nx = 1")

        assert isinstance(seen.error, MagicError | LookupError), flags
        assert named in str(seen.error)
        assert "x" not in seen.variables


def test_help_and_tab_list_the_flags(notebook):
    line = "%%mpreg_parallel --th"

    assert "--threads" in notebook.run("%%mpreg_parallel --help").printed
    with provisionalcompleter():
        assert [each.text for each in notebook.shell.Completer.completions(line, len(line))] == ["--threads"]


def test_a_dry_run_shows_the_parts_and_runs_nothing(notebook):
    notebook.begin()
    cell = """
        %%mpreg_parallel --dry-run
        rng = np.random.default_rng(1)
        total = 0
        for i in range(3):
            k = rng.random()
            y = slow(k)
            total += y
        for i in range(3):
            total = slow(total)
    """

    seen = notebook.run(cell)

    lines = seen.printed.splitlines()
    assert [line.split()[:2] for line in lines[1:4]] == [["5", "before,"], ["6", "work"], ["7", "after"]]
    assert lines[5].startswith("line 8: for i: in order, because line 9 needs 'total'")
    assert (seen.here, "total" in seen.variables) == (0, False)


# --- which loops use nodes ---


@pytest.mark.parametrize(("step_s", "uses_nodes"), [(60e-6, False), (200e-6, True)])
def test_many_iterations_begin_in_the_notebook_and_are_sent_if_each_is_slow_enough(notebook, clock, step_s, uses_nodes):
    clock.step_s = step_s

    seen = notebook.compare("out = []", "for i in range(5000):\n  out.append(slow(i))", "")

    assert 0 < seen.here < 500 if uses_nodes else seen.here == 5000
    assert seen.said == ""


@pytest.mark.parametrize(("total_s", "uses_nodes"), [(0.15, False), (0.3, True)])
def test_the_rest_of_a_loop_is_sent_if_it_is_long_enough(notebook, clock, total_s, uses_nodes):
    clock.step_s = total_s / 200

    seen = notebook.compare("out = []", "for i in range(200):\n  out.append(slow(i))", "")

    assert (seen.here < 200) is uses_nodes


def test_few_calls_of_a_function_travel_at_once(notebook):
    assert notebook.compare(LOUD, LOOP, "").here == 0


def test_the_first_iterations_show_a_hidden_change_without_a_repeat(notebook, clock, assume):
    assume("loops are slow")
    clock.step_s = 0.01
    setup = "seen, out = [], []\ndef f(i):\n  getattr(seen, 'append')(i)\n  return slow(i)"

    seen = notebook.compare(setup, "for i in range(200):\n  out.append(f(i))", "")

    assert seen.here == 200
    assert "'seen'" in seen.said
    assert "twice" not in seen.said


def test_a_slow_loop_in_order_says_why_once_and_a_brief_one_says_nothing(notebook, assume):
    cell = "for n in range(2):\n  for i in range(3):\n    y = i + 1\n    total = slow(total + y) + f(total)"
    setup = "total = 1\ndef f(x):\n  return slow(x)"

    brief = notebook.compare(setup, cell, "")
    assume("loops are slow")
    slow = notebook.compare(setup, cell, "")

    assert brief.said == ""
    assert len(slow.said.splitlines()) == 1
    assert "line 5 needs 'total' from the iteration before" in slow.said


def test_only_a_bounded_number_of_iterations_runs_ahead(notebook):
    notebook.begin("import itertools\nitems = itertools.count()\ndef f(i):\n  return slow(i) / (40 - i)")

    seen = notebook.run("%%mpreg_parallel --retries 0\nfor i in items:\n  f(i)")

    assert type(seen.error) is ZeroDivisionError
    slots = cluster_of(notebook)._max_workers
    assert isinstance(items := notebook.shell.user_ns["items"], itertools.count)
    assert 40 < next(items) <= 43 + slots * policy.BATCHES_PER_SLOT


@pytest.mark.parametrize(("size", "is_kept"), [(100_000, True), (20_000_000, False)])
def test_after_a_failure_only_a_large_temporary_of_the_iteration_before_is_missing(notebook, size, is_kept):
    setup = "out = []\ndef f(i):\n  return slow(i) / (2 - i)"

    seen = notebook.compare(setup, f"for i in range(4):\n  out.append(f(i))\n  big = bytes({size}), []", "")

    assert ("big" in seen.variables) is is_kept
    assert ("'big' stayed on a node" in " ".join(seen.error.__notes__)) is not is_kept


def test_tqdm_counts_the_finished_items(notebook):
    notebook.begin(LOUD + "\nimport io, tqdm\nbar = tqdm.tqdm(items, file=io.StringIO(), mininterval=0, miniters=1)")

    seen = notebook.run("%%mpreg_parallel\nfor k, i in enumerate(bar):\n  y = loud(i)\n  out.append((bar.n, y))")

    names = notebook.shell.user_ns
    assert seen.here == 0
    assert [count for count, _ in names["out"]] == [0, 1, 2]
    assert names["bar"].n == 3


# --- flags ---


def test_with_the_cache_a_new_item_computes_one_iteration_and_all_print(notebook):
    notebook.begin(LOUD)
    notebook.run(f"%%mpreg_parallel --cache\n{LOOP}")
    notebook.run("items, out = [1, 2, 3, 4], []")

    seen = notebook.run(f"%%mpreg_parallel --cache\n\n{LOOP}")

    statuses = [step.status for step in cluster_of(notebook).runs[-1].record.steps.values()]
    assert statuses == ["cached", "cached", "cached", "done"]
    assert seen.printed == "at 1\nat 2\nat 3\nat 4\n"
    assert len(notebook.shell.user_ns["out"]) == 4


def test_retries_repeat_a_failed_iteration_and_only_its_last_attempt_prints(notebook):
    notebook.begin(
        "import mpreg_lab\nout = []\ndef f(i):\n  print(i)\n  return i / (mpreg_lab.current_step().attempt - 1)"
    )

    seen = notebook.run("%%mpreg_parallel --retries 1\nfor i in range(2):\n  out.append(f(i))")

    assert (seen.error, seen.printed, notebook.shell.user_ns["out"]) == (None, "0\n1\n", [0, 1])


def test_a_seed_gives_the_numbers_of_parallel_map(notebook):
    notebook.begin("def f(i):\n  return slow(0) + np.random.rand()")

    notebook.run("%%mpreg_parallel --seed 7\nfound = [f(i) for i in range(3)]")

    names = notebook.shell.user_ns
    assert names["found"] == mpreg_lab.parallel_map(names["f"], range(3), seed=7)


def test_threads_share_a_client_that_cannot_be_sent(notebook):
    setup = """
        import threading
        class Client:
            def __init__(self):
                self.meeting = threading.Barrier(3)
            def ask(self, i):
                self.meeting.wait(20)
                print("asked", i)
                return slow(i)
        client, out = Client(), []
    """
    notebook.begin(setup)

    seen = notebook.run("%%mpreg_parallel --threads --jobs 3\nfor i in range(3):\n  out.append(client.ask(i))")

    assert (seen.error, seen.said, seen.printed) == (None, "", "asked 0\nasked 1\nasked 2\n")


def test_a_change_on_threads_is_an_error_and_not_repeated(notebook):
    notebook.begin("seen = []\ndef f(i):\n  getattr(seen, 'append')(i)\n  return slow(i)")

    seen = notebook.run("%%mpreg_parallel --threads\nfound = [f(i) for i in range(3)]")

    assert seen.here <= 3
    assert (type(seen.error).__name__, "'seen'" in str(seen.error), "found" in seen.variables) == (
        "RunError",
        True,
        False,
    )


def test_independent_leaves_out_the_check(notebook):
    notebook.begin("seen = []\ndef f(i):\n  getattr(seen, 'append')(i)\n  return slow(i)")

    seen = notebook.run("%%mpreg_parallel --independent\nfound = [f(i) for i in range(3)]")

    assert (seen.here, seen.said) == (0, "")


def test_the_debugger_gets_the_failed_iteration(notebook, monkeypatch):
    notebook.begin("def f(i):\n  secret = i * 111\n  return slow(i) / (2 - i)")
    notebook.run("%%mpreg_parallel\nfor i in range(4):\n  f(i)")
    monkeypatch.setattr("sys.stdin", io.StringIO("p secret\nq\n"))
    monkeypatch.setattr(type(notebook.shell), "debugger_cls", pdb.Pdb, raising=False)

    seen = notebook.run("%mpreg debug")

    assert "222" in seen.printed, seen


def test_a_timeout_ends_the_loop_at_its_item(notebook):
    notebook.begin("import time\nout = []")

    seen = notebook.run("%%mpreg_parallel --timeout 3\nfor i in (0, 600):\n  time.sleep(i)\n  out.append(i)")

    assert isinstance(seen.error, StepTimeoutError)
    assert [notebook.shell.user_ns[name] for name in ("out", "i")] == [[0], 600]
