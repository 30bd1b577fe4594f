"""With the cache, each slow call that the notebook makes itself is kept, and a hit leaves what the call would."""

import errno
import os
import random
import subprocess
import sys
import textwrap

import pytest

from mpreg_lab.parallel_loops import policy
from mpreg_lab.parallel_loops.runtime.keeping import calls

MAGICS = "%%mpreg_parallel --cache", "%%mpreg_workflow --cache"
SETUP = """
import time
N = 3
def work():
    log = os.open("calls", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(log, b".")
    os.close(log)
    time.sleep(0.01)  # At least so long, which is slow enough to be kept.
def epoch(w):
    work()
    return w + [len(w)]
"""


class Kernel:
    """Runs cells as a new kernel would, with the files and the cache of the earlier ones."""

    def __init__(self, cells):
        self.cells = cells
        self.log = cells.notebook.folder / "calls"
        self.setup = ""

    def begin(self, setup=""):
        self.setup = SETUP + textwrap.dedent(setup)
        self.cells.begin(self.setup)
        self.log.touch()
        self.cells.plain("%mpreg clear-cache\n%mpreg config view none")

    def run(self, magic, cell, before=""):
        """Return what a cell leaves, and how many calls it has made."""
        self.cells.plain(f"{self.setup}\n{before}")
        earlier = self.log.stat().st_size
        seen = self.cells.notebook.run(f"{magic}\n{textwrap.dedent(cell).lstrip()}")
        return seen, self.log.stat().st_size - earlier

    def calls(self, magic, setup, cell, before=""):
        """Return the calls of two executions, each of which must leave what plain Python does."""
        self.begin(setup)
        counts = []
        for executed in ("# plain", magic, magic):
            seen, count = self.run(executed, cell, before)
            seen.files.clear()
            if executed == "# plain":
                plain = seen
                assert plain.error is None, cell
                self.begin(setup)
            else:
                assert not seen.differences(plain), (magic, cell, seen.differences(plain), seen.said)
                counts.append(count)
        self.said = seen.said
        return counts


@pytest.fixture
def kernel(cells, monkeypatch):
    monkeypatch.setattr(calls, "SLOW_S", 0.005)
    cells.plain("%mpreg start 2")
    yield Kernel(cells)
    cells.plain("%mpreg config view live")


FORMS = [
    "w = []\nfor _ in range(N):\n    w = epoch(w)",
    "w = []\nwhile len(w) < N:\n    w = epoch(w)",
    "w = []\nwhile True:\n    w = epoch(w)\n    if len(w) == N:\n        break",
    "w = []\nfor _ in range(N):\n    try:\n        if N:\n            w = epoch(w)\n    finally:\n        pass",
    "w = []\nif N:\n    w = epoch(w)\n    w = epoch(w)\n    w = epoch(w)",
    "w = []\nfor _ in range(N):\n    t = time.time()\n    w = epoch(w)\n    print(time.time() - t > 0)\ndel t",
    "ws = []\nfor n in range(N):\n    began = time.time()\n    ws.append(epoch([n]))\n    print(began > 0)\ndel began",
    "w = []\nscores = []\nfor _ in range(N):\n    w = epoch(w)\n    scores.append(slow(len(w)))",
    "w = []\nfor n in range(N):\n    rate = slow(n)\n    w = epoch(w + [rate])",
    "w = []\nall_w = [w := epoch(w) for _ in range(N)]",
    "w = []\nfor _ in range(N):\n    w = trainer.step(w)",
    "w = []\nfor _ in range(N):\n    w = step(w=w)",
]
CALLABLES = """
import functools
class Trainer:
    def step(self, w):
        return epoch(w)
trainer = Trainer()
step = functools.partial(epoch)
"""


@pytest.mark.weekly
@pytest.mark.parametrize("magic", MAGICS)
def test_a_second_execution_makes_no_call_wherever_the_calls_stand(kernel, magic):
    for cell in FORMS:
        assert kernel.calls(magic, CALLABLES, cell) == [3, 0], cell


@pytest.mark.parametrize("magic", MAGICS)
def test_a_longer_loop_continues_after_its_kept_calls_and_counts_them(kernel, magic):
    kernel.begin()
    kernel.run(magic, FORMS[0])
    seen, count = kernel.run(f"{magic} -o run", FORMS[0], "N = 5")
    assert (kernel.cells.names["w"], count) == ([0, 1, 2, 3, 4], 2)
    assert "3 of 5 calls of epoch() came from the cache" in seen.said
    assert "5 calls (3 cached)" in kernel.cells.names["run"].record.headline


def test_a_cluster_with_the_cache_needs_no_flag(kernel):
    kernel.cells.plain("%mpreg start 2 --cache")
    for magic in MAGICS:
        assert kernel.calls(magic.removesuffix(" --cache"), "", FORMS[1]) == [3, 0], magic


def test_without_the_cache_each_call_runs(kernel):
    for magic in MAGICS:
        assert kernel.calls(magic.removesuffix(" --cache"), "", FORMS[1]) == [3, 3], magic


def test_hits_do_not_make_a_long_loop_seem_brief(kernel):
    setup = """
    def train(count):
        w = []
        for _ in range(count):
            w = epoch(w)
        return w, time.localtime().tm_year > 0
    """
    assert kernel.calls(MAGICS[0], setup, "w = train(50)") == [50, 0]


def test_a_function_that_fails_continues_after_its_finished_calls(kernel):
    kernel.begin(
        """
    def train():
        w = []
        while len(w) < 3:
            w = epoch(w)
        with open("end") as file:
            return file.read()
    """
    )
    seen, _ = kernel.run(MAGICS[0], "end = train()")
    assert isinstance(seen.error, FileNotFoundError)
    assert "keeping" not in str([each.path for each in pytest.ExceptionInfo.from_exception(seen.error).traceback])
    (kernel.log.parent / "end").write_text("done")
    assert kernel.run(MAGICS[0], "end = train()")[1] == 0
    assert kernel.cells.names["end"] == "done"


def test_equal_calls_are_separate_draws_also_inside_other_calls(kernel):
    kernel.begin("def draw():\n    work()\n    return os.urandom(8)\ndef outer():\n    return draw()")
    cell = "drawn = []\nwhile len(drawn) < N:\n    drawn.append(outer())"
    kernel.run(MAGICS[0], cell)
    first = kernel.cells.names["drawn"]
    kernel.run(MAGICS[0], cell, "N = 5")
    assert kernel.cells.names["drawn"][:3] == first
    assert len(set(kernel.cells.names["drawn"])) == 5


NOT_KEPT = {
    "def f(w):\n    w.append(1)\n    rest()": "changes its argument `w`",
    "seen = []\ndef f(w):\n    seen.append(1)\n    rest()": "changes 'seen'",
    "count = 0\ndef f(w):\n    global count\n    count += 1\n    rest()": "changes 'count'",
    "rng = np.random.default_rng(0)\ndef f(w):\n    rest()\n    return rng.random()": "changes 'rng'",
    "data = np.zeros(4)\ndef f(w):\n    data[0] += 1\n    rest()": "changes 'data'",
    "data = np.zeros(4)\ndef f(w):\n    rest()\n    return data[1:]": "shares memory",
    "def f(w):\n    rest()\n    return time.localtime().tm_year > 0": "the date",
    "def f(w):\n    rest()\n    return lambda: N": "a function or a class",
    "def f(w):\n    rest()\n    return (n for n in w)": "cannot be stored",
    "def f(w):\n    rest()\n    return w and input()": "asks for input",
    "os.environ['K'] = ''\ndef f(w):\n    rest()\n    os.environ['K'] += '1'": "it changes",
}


def test_a_call_that_a_hit_would_not_replace_runs_and_says_why(kernel, monkeypatch):
    monkeypatch.setenv("K", "")
    cell = "w = []\nout = []\nwhile len(out) < 2:\n    out.append(f(w))"
    for setup, why in NOT_KEPT.items():
        assert kernel.calls(
            MAGICS[0], "rest = [work][0]\n" + setup.replace("rest()", "[*map(lambda _: work(), [0])]"), cell
        ) == [2, 2], setup
        assert kernel.said.count("f() is not cached") == 1, (setup, kernel.said)
        assert why in kernel.said, (setup, kernel.said)


def test_a_cell_without_a_slow_call_of_the_user_says_so(kernel):
    kernel.begin()
    seen, _ = kernel.run(MAGICS[0], "n = 0\nwhile n < 3:\n    n += abs(1)")
    assert "no slow call of your own functions" in seen.said


def test_an_array_that_the_loop_changes_between_calls_gives_no_wrong_hit(kernel):
    setup = "def total(a):\n    work()\n    return float(a.sum() + data.sum())"
    cell = """
    a = np.zeros(200_000)
    totals = []
    while len(totals) < 3:
        totals.append(total(a))
        (a if len(totals) == 1 else data)[123_456] += STEP
    """
    before = "data = np.zeros(200_000)\nSTEP = "
    kernel.begin(setup)
    kernel.run(MAGICS[0], cell, before + "1")
    assert kernel.run(MAGICS[0], cell, before + "2")[1] == 2
    assert kernel.cells.names["totals"] == [0, 2, 4]


def test_a_hit_has_the_objects_of_its_inputs_that_the_result_had(kernel):
    setup = "def f(state):\n    work()\n    return {**state, 'log': state['log'] + [{'n': 1}]}"
    cell = """
    first = state = {'data': np.zeros(2), 'log': [{'n': 0}]}
    while len(state['log']) < 3:
        state = f(state)
    first['data'][0] = first['log'][0]['n'] = 7
    """
    assert kernel.calls(MAGICS[0], setup, cell) == [2, 0]


SEEDED = [
    ("random.seed(1)", "random.random()", "random.random()"),
    ("np.random.seed(1)", "np.random.rand()", "np.random.rand()"),
    ("random.setstate(random.Random(1).getstate())", "random.random()", "random.random()"),
    ("", "np.random.seed(n) or np.random.rand()", "np.random.rand()"),
    ("", "random.seed(n) or random.random()", "random.random()"),
]


def test_later_lines_get_the_random_numbers_of_plain_python(kernel):
    for seed, draw, later in SEEDED:
        cell = f"{seed}\nout = []\nwhile len(out) < 2:\n    out.append(f(len(out)))\nlast = {later}"
        assert kernel.calls(
            MAGICS[0], f"def f(n):\n    time.sleep(0.01)\n    [*map(lambda _: work(), [0])]\n    return {draw}", cell
        ) == [2, 0], cell


def test_another_seed_outdates_only_the_calls_that_draw(kernel):
    kernel.begin("def f():\n    time.sleep(0.01)\n    return np.random.rand()")
    for seed in ("", "np.random.seed(1)", "np.random.seed(2)"):
        _, count = kernel.run(MAGICS[0], f"{seed}\nx = f()\nw = epoch([])")
        assert count == (0 if seed else 1)
        if seed:
            kernel.cells.plain(f"{seed}\nassert x == np.random.rand()")


def test_a_hit_prints_again(kernel):
    setup = "def f(w):\n    print('epoch', len(w))\n    return epoch(w)"
    assert kernel.calls(MAGICS[0], setup, "w = []\nwhile len(w) < 2:\n    w = f(w)\n    print('done')") == [2, 0]


def test_a_call_is_a_hit_only_while_its_files_are_as_they_were(kernel):
    kernel.begin("""
    from pathlib import Path
    def read():
        return Path('in.txt').read_text()
    def f():
        time.sleep(0.01)
        Path('out.txt').write_text(read())
        return os.urandom(8)
    """)
    source, target = (kernel.log.parent / name for name in ("in.txt", "out.txt"))
    values = []
    for change in (lambda: source.write_text("a"), lambda: None, lambda: source.write_text("bb"), target.unlink):
        change()
        kernel.run(MAGICS[0], "x = f()")
        values.append(kernel.cells.names["x"])
        assert target.read_text() == source.read_text()
    assert values[0] == values[1]
    assert len(set(values)) == 3


def test_changed_code_and_a_cleared_cache_outdate_the_calls(kernel):
    kernel.begin()
    kernel.run(MAGICS[0], FORMS[0])
    assert kernel.run(MAGICS[0], FORMS[0], "def epoch(w):\n    time.sleep(0.01)\n    return w + [9]")[0].error is None
    assert kernel.cells.names["w"] == [9, 9, 9]
    assert kernel.run(MAGICS[0], FORMS[0])[1] == 0
    assert kernel.run(MAGICS[0], FORMS[0], "%mpreg clear-cache")[1] == 3


@pytest.mark.parametrize("magic", MAGICS)
def test_a_timed_loop_keeps_its_items(kernel, magic):
    kernel.begin("def fit(n):\n    time.sleep(0.01)\n    return os.urandom(8)")
    for timing in ("print(time.time() - t)", "stamps.append(t)"):
        cell = f"stamps, out = [], []\nfor n in range(N):\n    t = time.time()\n    out.append(fit(n))\n    {timing}"
        kernel.run(magic, cell)
        first = kernel.cells.names["out"]
        assert kernel.run(magic, cell, "N = 4")[0].error is None
        assert kernel.cells.names["out"][:3] == first, timing


def test_a_function_that_only_computes_is_not_kept_if_it_changes_its_argument(kernel):
    setup = "def f(w):\n    time.sleep(0.01)\n    w.append(len(w))\n    return len(w)"
    kernel.calls(MAGICS[0], setup, "w = []\nwhile f(w) < 3:\n    pass")
    assert "changes its argument `w`" in kernel.said


def test_a_function_that_only_computes_is_observed_if_an_argument_does_more(kernel):
    kernel.begin("from pathlib import Path\ndef f(read):\n    time.sleep(0.01)\n    return read and read[0]()")
    for text in ("a", "bb"):
        (kernel.log.parent / "in.txt").write_text(text)
        kernel.run(MAGICS[0], "zero = f(0)\ntext = f([Path('in.txt').read_text])")
        assert kernel.cells.names["text"] == text


def test_a_full_disk_loses_no_value(kernel, monkeypatch):
    def write(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    kernel.begin()
    monkeypatch.setattr("mpreg_lab.store.cache.write", write)
    seen, _ = kernel.run(MAGICS[0], FORMS[0])
    assert kernel.cells.names["w"] == [0, 1, 2]
    assert seen.said.count("No space left on device") == 1
    assert kernel.run(MAGICS[0], FORMS[0])[1] == 0


def test_a_rerun_in_the_middle_of_a_loop_repeats_no_draw(kernel):
    kernel.begin("def draw():\n    time.sleep(0.01)\n    return os.urandom(8)\nlimit = [2]")
    cell = "out = []\nfor n in range(4):\n    assert len(out) < limit[0]\n    out.append(draw())"
    assert isinstance(kernel.run(MAGICS[1], cell)[0].error, AssertionError)
    kernel.cells.plain("limit[0] = 9")
    kernel.cells.plain("%mpreg rerun --from-failed")
    assert len(set(kernel.cells.names["out"])) == 4


KILLED = """
import sys
from IPython.core.interactiveshell import InteractiveShell
shell = InteractiveShell.instance()
shell.run_cell('''
import os, random, time
%load_ext mpreg_lab
def epoch(w):
    with open("calls", "a") as log:
        log.write(str(len(w)))
    time.sleep(0.01)
    return w + [random.random()]
''').raise_error()
shell.run_cell(sys.argv[1] + '''
random.seed(1)
w = []
while len(w) < 5:
    w = epoch(w)
    if len(w) == int(os.environ["KILLED_AT"]):
        os._exit(9)
''').raise_error()
print(shell.user_ns["w"])
"""


@pytest.mark.slow
def test_a_new_kernel_continues_after_the_last_finished_call_of_one_that_has_died(tmp_path):
    def run(magic, killed_at):
        variables = os.environ | {"KILLED_AT": str(killed_at), "MPREG_PREPARE": "off", "IPYTHONDIR": str(tmp_path)}
        command = [sys.executable, "-c", KILLED, magic]
        return subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)

    assert run(MAGICS[0], 2).returncode == 9
    finished = run(MAGICS[1], 0)
    generator = random.Random(1)
    assert finished.stdout.splitlines()[-1] == str([generator.random() for _ in range(5)]), finished.stderr
    assert (tmp_path / "calls").read_text() == "01234"


@pytest.mark.parametrize("magic", MAGICS)
def test_a_function_with_more_epochs_continues_after_its_kept_calls(kernel, magic):
    kernel.begin("def train(count):\n    w = []\n    for _ in range(count):\n        w = epoch(w)\n    return w")
    counts = [kernel.run(magic, "w = train(N)", f"N = {epochs}")[1] for epochs in (3, 3, 5)]
    assert (counts, kernel.cells.names["w"]) == ([3, 0, 2], [0, 1, 2, 3, 4])


def test_a_loop_of_brief_calls_and_a_cell_with_always_stay_one_cached_step(kernel):
    kernel.begin("def add(w):\n    return w + [len(w)]")
    for flags, function in (("", "add"), ("--always", "epoch")):
        for _ in range(2):
            kernel.run(f"{MAGICS[1]} {flags} -o run", FORMS[0].replace("epoch", function))
        assert {step.status for step in kernel.cells.names["run"].record.steps.values()} == {"cached"}, function


def test_brief_calls_after_a_slow_one_do_not_append_their_rows_again(kernel):
    kernel.begin("""
    def f(n):
        time.sleep(0 if n else 0.01)
        with open('rows', 'a') as file:
            file.write(str(n))
        return n + 1
    """)
    for _ in range(2):
        kernel.run(MAGICS[0], "n = 0\nwhile n < 3:\n    n = f(n)")
    assert (kernel.log.parent / "rows").read_text() == "012"


NOT_REPLACED = {
    "a copy replaces an alias": (
        "class Net:\n    def save(self):\n        time.sleep(0.01)\n        self.best = self.w.copy()",
        "net = Net()\nnet.w = net.best = np.zeros(2)\nnet.save()\nnet.w += 1\nout = net.best.tolist()\ndel net",
    ),
    "a variable gets an equal object": (
        "rows = []\ndef reset():\n    global rows\n    time.sleep(0.01)\n    rows = []",
        "old = rows\nreset()\nrows.append(1)",
    ),
    "the result has a view of its array": (
        "def make():\n    time.sleep(0.01)\n    whole = np.zeros(4)\n    return whole, whole[:2]",
        "whole, part = make()\npart += 1",
    ),
    "the class leaves an attribute out": (
        "class Net:\n    def __init__(self):\n        time.sleep(0.01)\n        self.w, self.log = 1, [2]\n"
        "    def __getstate__(self):\n        return {'w': self.w}",
        "out = getattr(Net(), 'log', None)",
    ),
    "the cell collects warnings": (
        "import warnings\ndef fit():\n    time.sleep(0.01)\n    warnings.warn('no convergence')",
        "with warnings.catch_warnings(record=True, action='always') as seen:\n    fit()\nout = len(seen)\ndel seen",
    ),
}


@pytest.mark.parametrize("case", NOT_REPLACED)
def test_a_call_runs_again_if_equal_values_are_not_all_that_it_leaves(kernel, case):
    kernel.calls(MAGICS[0], *NOT_REPLACED[case])
    assert "() is not cached" in kernel.said


def test_parts_of_an_array_that_do_not_overlap_are_cached(kernel):
    setup = "def split():\n    time.sleep(0.01)\n    table = np.zeros((4, 3))\n    return table[:, :2], table[:, 2]"
    kernel.calls(MAGICS[0], setup, "x, y = split()")
    assert "1 of 1 call of split() came from the cache" in kernel.said


def test_inputs_that_share_an_object_differ_from_equal_ones_that_do_not(kernel):
    kernel.begin("def first(a, b):\n    time.sleep(0.01)\n    return a")
    for second in ("a", "[1]"):
        kernel.run(MAGICS[0], f"a = [1]\nb = {second}\nfirst(a, b).append(2)")
    assert (kernel.cells.names["a"], kernel.cells.names["b"]) == ([1, 2], [1])


def test_a_call_that_has_warned_raises_under_a_filter_that_makes_that_an_error(kernel):
    kernel.begin("import warnings\ndef fit():\n    time.sleep(0.01)\n    warnings.warn('no convergence')")
    cell = "with warnings.catch_warnings(action={!r}):\n    fit()"
    assert kernel.run(MAGICS[0], cell.format("ignore"))[0].error is None
    assert isinstance(kernel.run(MAGICS[0], cell.format("error"))[0].error, UserWarning)


@pytest.mark.parametrize(("path", "is_one"), [("'last.txt'", True), ("f'{len(w)}.txt'", False)])
def test_a_cell_says_if_its_calls_overwrite_one_file(kernel, path, is_one):
    setup = f"""
        def saving(w):
            work()
            with open({path}, "w") as file:
                print(w, file=file)
            return w + [1]
    """

    assert kernel.calls(MAGICS[0], setup, "w = []\nfor _ in range(N):\n    w = saving(w)") == [3, 0]  # Of work().
    assert ("each call overwrites last.txt" in str(kernel.said)) == is_one
    assert ("of saving() came from the cache" in str(kernel.said)) != is_one


@pytest.mark.parametrize(
    ("flags", "count", "is_last_cached"),
    [("--cache", 600, False), ("--cache", 60, True), ("--cache --always", 150, True)],
)
def test_only_a_long_loop_of_brief_calls_leaves_the_cache(kernel, monkeypatch, flags, count, is_last_cached):
    monkeypatch.setattr(policy, "_HIT_S", 0.05)  # On a busy machine too, these calls are briefer.
    monkeypatch.setattr(policy, "_ALWAYS_CACHED", 60)
    monkeypatch.setattr(policy, "_CACHED_SAMPLE", 20)
    monkeypatch.setattr(calls, "SLOW_S", 60)  # So a call only comes from the cache as an iteration.
    kernel.begin("def tagged(n):\n    return n, os.urandom(8).hex()")
    cell = f"pairs = [tagged(n) for n in range({count})]\nprint(sum(n for n, _ in pairs), pairs[0][1], pairs[-1][1])"

    first, second = (kernel.run(f"%%mpreg_parallel {flags}", cell)[0].printed.split() for _ in range(2))

    assert first[:2] == second[:2]
    assert int(first[0]) == sum(range(count))
    assert (first[2] == second[2]) == is_last_cached
