"""An error or a warning about a result is a notice of its run, in programs, jobs, stores and exports."""

import pickle
import subprocess
import sys

import pytest

from mpreg_lab import LocalCluster, Run, RunError, parse_workflow
from mpreg_lab.client.calls.starter import Starter

# The reader of cells cannot see what `operator` does.
FUNCTIONS = """
import operator
from pathlib import Path
def load(): return [3, 1, 2]
def hide(items): return len(operator.iadd(items, [0]))
def count(items): return len(items)
def wrap(items): return operator.itemgetter(slice(1))([items])
def save(name): return Path(name).write_text("text")
def unseen_save(name): return operator.methodcaller("write_text", "text")(Path(name))
"""
LOSES = "rows = load()\nn = hide(rows)\nm = count(rows)"
LOST = "line 2 has changed a copy of 'rows'"
SAVES = "sizes = []\nfor name in {}:\n    sizes.append(save(name))"


@pytest.fixture
def variables(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    found = {"__name__": "__main__"}
    exec(FUNCTIONS, found)
    return found


@pytest.fixture
def cluster(variables, tmp_path):
    with LocalCluster(2, store=tmp_path / "store") as cluster:
        for name in ("load", "hide", "count", "wrap", "save", "unseen_save"):
            cluster.register(variables[name])
        yield cluster


@pytest.mark.parametrize(
    ("text", "kind", "words"),
    [
        (LOSES, "lost change", "has changed a copy"),
        (LOSES + "\nsizes = [count([x]) for x in rows]", "lost change", "has changed a copy"),
        ("rows = load()\nbox = wrap(rows)\nn = hide(rows)\nm = count(box)", "lost change", "has changed a copy"),
        (SAVES.format(["same.txt"] * 2).replace("save(", "unseen_save("), "shared file", "same.txt"),
    ],
)
def test_a_program_gets_an_error_and_the_store_and_exports_keep_the_notice(cluster, variables, text, kind, words):
    last = "m" if "m =" in text else "sizes"

    with pytest.raises(RunError, match=words) as raised:
        cluster.run(parse_workflow(text, variables).workflow)

    run = raised.value.run
    assert last not in run.results
    assert [notice.kind for notice in run.notices] == [kind]
    assert Run.from_json(run.to_json()).notices == run.notices
    assert words in run.to_html().partition("</header>")[0]
    assert words in run.to_python().partition("__main__")[2]
    cluster.stop()
    with LocalCluster(1, store="store") as later:
        assert later.runs[-1].notices == run.notices
        with pytest.raises(RunError, match=words):
            later.runs[-1][last]


def test_harmless_lines_have_no_notices(cluster, variables):
    for text in (LOSES.replace("hide", "count"), SAVES.format(["a.txt", "b.txt"])):
        assert cluster.run(parse_workflow(text, variables).workflow).notices == (), text


def test_a_rerun_keeps_a_notice_only_while_it_reuses_results(cluster, variables):
    run = cluster.submit(parse_workflow(LOSES, variables).workflow)
    with pytest.raises(RunError, match=LOST):
        run.wait()

    again = run.rerun(from_step="m")
    assert again.notices == run.notices
    again.join()
    with pytest.raises(RunError, match=LOST):
        again["m"]
    cluster.register(variables["count"], name="hide")
    assert run.rerun().notices == ()


@pytest.mark.parametrize("size", [1, 100_000])
def test_a_changed_variable_is_noticed_in_each_run_beside_a_table_of_any_size(cluster, variables, size):
    variables |= {"table": {key: [key] for key in range(size)}, "seen": []}
    exec(f"def note(x): return hide(seen) + table[{size - 1}][0]", variables)
    cluster.register(variables["note"])
    workflow = parse_workflow("sizes = [note(x) for x in range(2)]", variables).workflow

    for _ in range(2):
        with pytest.raises(RunError, match="has changed 'seen'"):
            cluster.run(workflow)


def test_a_parsed_workflow_equals_its_pickle(variables):
    workflow = parse_workflow(LOSES, variables).workflow

    assert pickle.loads(pickle.dumps(workflow)) == workflow


@pytest.mark.weekly
@pytest.mark.slow
def test_a_job_fails_also_with_cached_results(tmp_path):
    (tmp_path / "steps.py").write_text(FUNCTIONS)
    (tmp_path / "job.mpreg").write_text(LOSES)
    command = [sys.executable, "-W", "error::RuntimeWarning", "-m", "mpreg_lab", "run", "job.mpreg"]
    command += ["--functions", "steps.py", "--cache", "--store", "store"]

    for flags in ["--json"], []:
        job = subprocess.run(command + flags, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)

        assert (job.returncode, job.stderr.count(LOST)) == (1, 1)
        assert '"m": 3' not in job.stdout


@pytest.mark.parametrize(("failures", "words"), [(1, LOST), (2, "cannot be checked")])
def test_a_check_that_fails_is_repeated_or_raises(cluster, variables, failures, words):
    workflow = parse_workflow(LOSES, variables).workflow
    review = workflow.watch.review
    checks = iter([lambda _: 1 / 0] * failures)
    judge = review.judge
    review.judge = lambda run: next(checks, judge)(run) if failures == 1 else 1 / 0

    with pytest.raises(RunError, match=words):
        cluster.run(workflow)


@pytest.mark.parametrize(
    ("change", "kinds"),
    [
        ("table.iloc[-1, 0] = 5", ["lost change"]),
        ("table.iloc[-1, 1] = 'c'", ["lost change"]),
        ("table.index.name = 'row'", ["lost change"]),
        ("table['n'] = table['n'] + 0", []),
    ],
)
def test_a_late_item_that_changes_a_shared_table_is_noticed(cluster, variables, change, kinds):
    exec("import pandas as pd\nshared = pd.DataFrame({'n': [1, 2], 'word': ['a', 'b']})", variables)
    exec(f"def touch(table, k):\n    if k == 8: exec({change!r}, {{'table': table}})", variables)
    cluster.register(variables["touch"])

    run = cluster.submit(parse_workflow("out = [touch(shared, k) for k in range(10)]", variables).workflow)
    run.join()

    assert [notice.kind for notice in run.notices] == kinds
    assert isinstance(run.exception, RunError) == bool(kinds)


def test_the_reuse_of_an_outdated_result_is_a_notice(cluster, variables):
    run = cluster.run(parse_workflow("rows = load()\nm = count(rows)", variables).workflow)
    exec("def load(): return [1]", variables)
    cluster.register(variables["load"])

    with pytest.warns(UserWarning, match="load"):
        mixed = run.rerun(from_step="m").wait()

    assert [(notice.kind, "`load` changed" in notice.text) for notice in mixed.notices] == [("outdated", True)]
    assert Run.from_json(mixed.to_json()).notices == mixed.notices
    assert mixed.rerun(from_outdated=True).wait().notices == ()


def test_a_warning_at_the_submission_is_a_notice(cluster, variables):
    import scipy.special

    exec("import scipy.special\ndef gamma(k): return scipy.special.gamma(k)", variables)
    cluster.register(variables["gamma"])
    workflow = parse_workflow("g = gamma(3)", variables).workflow

    with pytest.warns(RuntimeWarning, match="errstate") as warned, scipy.special.errstate(all="raise"):
        run = cluster.run(workflow)

    assert [notice.text for notice in run.notices] == [str(warned[0].message)]
    assert cluster.run(workflow).notices == ()


def test_a_run_that_ends_during_its_submission_has_the_notice_by_then(cluster, variables, monkeypatch):
    import scipy.special

    exec("import scipy.special\ndef beta(k): return scipy.special.beta(k, k)", variables)
    cluster.register(variables["beta"])
    start, at_end = Starter._start, []

    def start_slowly(*args):
        run = start(*args).wait()
        at_end.extend(notice.text for notice in run.notices)
        return run

    monkeypatch.setattr(Starter, "_start", start_slowly)
    with pytest.warns(RuntimeWarning, match="errstate") as warned, scipy.special.errstate(all="raise"):
        cluster.submit(parse_workflow("b = beta(3)", variables).workflow)

    assert at_end == [str(warned[0].message)]
