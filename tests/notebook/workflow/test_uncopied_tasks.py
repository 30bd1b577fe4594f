"""`n_jobs=-1` in a step that may start no processes, where plain Python gives the tasks of joblib copies."""

import pytest

from mpreg_lab.system.machine import usable_processors
from tests.notebook.parallel.comparing import open_notebook

ALL = usable_processors()
TASKS = """
from joblib import Parallel, delayed
def draw(rng):
    return rng.random()
def with_argument(n_jobs=-1, **options):
    rng = np.random.default_rng(0)
    return len(set(Parallel(n_jobs, **options)(delayed(draw)(rng) for _ in range(3))))
def with_closure():
    rows = []
    Parallel(-1)(delayed(lambda n: rows.append(n))(n) for n in range(3))
    return len(rows)
def with_own_items():
    rows = [[], [], []]
    Parallel(-1)(delayed(extend)(row=row) for row in rows)
    return sum(map(len, rows))
def extend(row):
    row.append(1)
def with_new_generators():
    return len(set(Parallel(-1)(delayed(draw)(np.random.default_rng(n)) for n in range(3))))
def only_reading():
    values = np.arange(9)
    return len(Parallel(-1)(delayed(lambda n: values[n])(n) for n in range(3)))
"""


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("LOKY_MAX_CPU_COUNT", raising=False)
        # The share of each node is then one processor.
        with open_notebook(tmp_path_factory.mktemp("tasks"), f"%mpreg start {ALL} --processes") as opened:
            yield opened


@pytest.mark.skipif(ALL == 1, reason="plain Python has no workers either")
@pytest.mark.parametrize(
    ("call", "changed"),
    [
        ("with_argument()", "rng"),
        ("with_closure()", "rows"),
        ("with_own_items()", "row"),
        ("with_argument(1)", ""),
        ("with_argument(prefer='threads')", ""),
        ("with_new_generators()", ""),
        ("only_reading()", ""),
    ],
)
def test_tasks_that_get_no_copies_in_a_cached_step_run_again_if_they_change_something(notebook, call, changed):
    notebook.begin(TASKS)

    seen = notebook.run(f"%%mpreg_workflow --assign --cache -o run\nfound = {call}")

    assert notebook.shell.user_ns["found"] == notebook.shell.ev(call)
    assert ("the tasks of joblib have shared an object" in seen.printed + seen.said) == bool(changed)


@pytest.mark.skipif(ALL == 1, reason="plain Python has no workers either")
def test_a_line_with_an_option_warns_of_such_tasks_also_as_a_hit(notebook):
    notebook.begin(TASKS)
    call = "with_argument(backend='multiprocessing')"  # In a notebook, these workers could not import the function.

    for _ in range(2):
        notebook.run(f"%%mpreg_workflow --cache -o run\nfound = {call} | retries(1)")

        texts = [notice.text for notice in notebook.shell.user_ns["run"].notices if "joblib" in notice.text]
        assert ["changed 'rng'" in text for text in texts] == [True]
