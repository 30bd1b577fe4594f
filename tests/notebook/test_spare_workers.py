"""The result of `n_jobs=-1` in a lone step is the one that it has beside other steps, where no workers start."""

import warnings

import pytest

from tests.notebook.test_processors import _no_limits, notebook  # noqa: F401

# ruff: noqa: F811

pytestmark = pytest.mark.slow

SETUP = """
import dataclasses, decimal, logging, re, sqlite3, warnings
import numpy as np, pandas as pd
def each(function, *args, **options):
    return list(Parallel(-1, **options)(delayed(function)(n, *args) for n in range(9)))
"""
NINE = list(range(9))
NEED_THE_STEP = {
    "rows = []\neach(rows.append)\nreturn rows": NINE,
    "rows = []\neach(lambda n: time.sleep(0.05 * (n == 0)) or rows.append(n), prefer='threads')\nreturn rows": NINE,
    "def put(n, out): out[n] = n\nout = np.zeros(200_000)\neach(put, out)\nreturn out[:9].tolist()": NINE,
    "total = 0\ndef add(n):\n    nonlocal total\n    total += n\neach(add)\nreturn total": 36,
    "rng = np.random.default_rng(0)\nreturn len(set(each(lambda n: rng.random())))": 9,
    "with decimal.localcontext(prec=2):\n    return each(lambda n: str(decimal.Decimal(n) / 3))[1]": "0.33",
    "def options(shared):\n    for shared['n'] in range(9): yield shared\n"
    "return Parallel(-1)(delayed(lambda given: given['n'])(given) for given in options({}))": NINE,
    "marker = object()\nreturn each(lambda n: marker)[0] is marker": True,
    "rows = sqlite3.connect('').execute('values' + ','.join(['(-1)'] * 40))\n"
    "return sum(Parallel(-1)(delayed(abs)(n) for [n] in rows))": 40,
    "return each(lambda n: time.sleep(0.05 * (n == 0)) or n, return_as='generator_unordered')": NINE,
    "class Bad(Exception):\n    def __init__(self, n): super().__init__(f'bad {n}')\n"
    "def fail(n): raise Bad(n)\ntry: each(fail)\nexcept Bad as error: return str(error)": "bad 0",
}
RUN_AGAIN = {
    "return [int(match[0]) for match in each(lambda n: re.match('.', str(n)))]": NINE,
    "total = np.zeros(1)\neach(lambda n: np.subtract(total, n, total)[0])\nreturn total[0]": -36,
    "return each(lambda n, total: np.subtract(total, n, total)[0], np.zeros(200_000))[-1]": -36,
}
KEEP_WORKERS = (
    "def work(n):\n    rows = []\n    rows.append(n)\n    n += 1\n    return os.getpid()\npids = each(work)",
    "table = pd.DataFrame({'a': [1.0], 'b': 'x'})\n"
    "pids = each(lambda n, x: (table.groupby('b').a.sum() + np.mean(x)).size * os.getpid(), np.ones(200_000))",
    "import json\ntry: each(lambda n: json.loads(f'[{os.getpid()}'))\n"
    "except ValueError as error: pids = [int(error.doc[1:])]",
    "@dataclasses.dataclass\nclass Row:\n    pid: int\npids = [row.pid for row in each(lambda n: Row(os.getpid()))]",
    "from sklearn import linear_model, model_selection\nx = np.eye(10)\n"
    "def work(n):\n    model = linear_model.Ridge(1 + n)\n    model.fit(x, x[0])\n    return os.getpid()\n"
    "pids = each(work)\nwith pd.option_context('display.max_rows', 7):\n"
    "    pids += [*model_selection.cross_val_score(linear_model.Ridge(), x, x[0], scoring=process, n_jobs=-1)]",
)


@pytest.fixture
def in_step(notebook):
    notebook(SETUP)

    def call(body):
        notebook("def loop():\n    " + body.replace("\n", "\n    "))
        with warnings.catch_warnings():
            warnings.simplefilter("always", RuntimeWarning)
            return notebook.workflow("found = loop()")

    return call


def notices(notebook):
    return "".join(map(str, notebook.shell.user_ns["run"].notices))


def test_tasks_that_need_their_step_run_there_once(notebook, in_step):
    for body, expected in NEED_THE_STEP.items():
        assert in_step(body) == expected, body
        assert not notices(notebook), body


def test_tasks_that_turn_out_to_need_their_step_run_again_with_a_warning(notebook, in_step):
    for body, expected in RUN_AGAIN.items():
        assert in_step(body) == expected, body
        assert "n_jobs=1" in notices(notebook), body


def test_tasks_that_only_compute_keep_their_processes(notebook, in_step):
    for body in KEEP_WORKERS:
        assert in_step(f"{body}\nreturn os.getpid() not in pids"), body
        assert not notices(notebook), body


def test_tasks_see_what_the_notebook_has_assigned_in_a_module(notebook, in_step, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "task_fees.py").write_text("FEE = 1\ndef fee(n): return FEE")
    notebook("import task_fees\ntask_fees.FEE = 5")

    assert in_step("return each(task_fees.fee)") == [5] * 9
    assert in_step("return each(lambda n: task_fees.FEE)") == [5] * 9
    assert in_step("def fee(n):\n    from task_fees import FEE\n    return FEE\nreturn each(fee)") == [5] * 9


def test_tasks_follow_filters_and_log_levels_and_print_in_order(notebook, in_step, caplog):
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "dated")
        in_step("each(lambda n: time.sleep(0.05 * (n == 0)) or warnings.warn('dated') or print(n))")
    assert notebook.shell.user_ns["run"].record.steps["found"].printed.split() == list("012345678")

    with caplog.at_level("INFO", "tasks"):
        in_step("log = logging.getLogger('tasks')\neach(lambda n: log.info(n))")
    assert caplog.messages == list("012345678")
