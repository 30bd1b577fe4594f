"""A rerun never mixes versions in silence."""

import asyncio
import linecache
import sys
import types

import pytest

from mpreg_lab import LocalCluster, parse_workflow
from mpreg_lab.view.summaries.reasons import reasons_line

FIRST = """
import pathlib
calls = []
SCALE, WEIGHTS = 1, {"all": 1}
def helper(values): return values
def clean(values):
    values = helper(values)
    return SCALE * WEIGHTS["all"] * sum(values) / len(values) + int(pathlib.Path(PATH).read_text())
def columns(): return [[4, 0, 8], [6, 0], [2]]
def last(means):
    calls.append(1)
    if not pathlib.Path(PATH + ".go").exists(): raise OSError("busy")
    return sum(means)
"""
FAN_OUT = "means = [clean(values) for values in [[4, 0, 8], [6, 0], [2]]]\ntotal = last(means)"
GROWING = "lists = columns()\nmeans = [clean(values) for values in lists]\ntotal = last(means)"
EXPRESSION = "lists = columns()\nmeans = [*map(clean, lists)]\ntotal = last(means)"
EDITS = {
    "`clean` changed": "def clean(values): return max(values)",
    "`helper` changed": "def helper(values): return [value for value in values if value]",
    "`SCALE` changed": "SCALE = 2",
    "`WEIGHTS` changed": 'WEIGHTS = {"all": 3}',
}


class Notebook:
    """A main program whose step `last` fails until `repair`."""

    def __init__(self, folder):
        self.module, self.path = types.ModuleType("__main__"), folder / "offset"
        self.names = vars(self.module)
        self.names["PATH"] = str(self.path)

    def cell(self, text):
        # Like IPython, keep the source. Without it, `append` in `last` would seem to change its argument.
        file = f"<cell {hash(text)}>"
        linecache.cache[file] = len(text), None, text.splitlines(keepends=True), file
        exec(compile(text, file, "exec"), self.names)

    def failed_run(self, cluster, text=FAN_OUT):
        self.path.write_text("0")
        self.path.with_suffix(".go").unlink(missing_ok=True)
        self.cell(FIRST)
        run = cluster.run(parse_workflow(text, self.names).workflow, check=False)
        assert list(run.errors) == ["total"]
        self.path.with_suffix(".go").touch()
        return run

    def in_plain_python(self):
        return sum(map(self.names["clean"], self.names["columns"]()))


@pytest.fixture
def notebook(tmp_path, monkeypatch):
    notebook = Notebook(tmp_path)
    monkeypatch.setitem(sys.modules, "__main__", notebook.module)
    return notebook


def reused(run):
    return [name for name, step in run.record.steps.items() if step.status == "reused"]


@pytest.mark.weekly
@pytest.mark.parametrize("transport", ["memory", "ws"])
def test_outdated_steps_with_the_cache_run_again(notebook, transport):
    with LocalCluster(2, cache=True, transport=transport) as cluster:
        for text in (FAN_OUT, GROWING, EXPRESSION):
            for edit in (*EDITS.values(), "WEIGHTS['all'] = 5", "pathlib.Path(PATH).write_text('10')"):
                failed = notebook.failed_run(cluster, text)
                notebook.cell(edit)

                again = failed.rerun(from_failed=True)

                assert again["total"] == notebook.in_plain_python() != 9, (text, edit)
                assert list(cluster.runs[-2:]) == [failed, again]
                cluster.clear_cache()


def test_a_file_that_was_missing_is_an_input_too(notebook):
    with LocalCluster(1, cache=True) as cluster:
        notebook.failed_run(cluster)
        notebook.cell("def helper(values): return values[:1] if pathlib.Path(PATH + '.first').exists() else values")
        run = cluster.run(parse_workflow(FAN_OUT, {}).workflow)
        notebook.path.with_suffix(".first").touch()

        assert run.rerun(from_step="total")["total"] == 12


def test_current_steps_with_the_cache_are_reused(notebook):
    with LocalCluster(2, cache=True) as cluster:
        failed = notebook.failed_run(cluster, GROWING)
        notebook.cell(FIRST)

        again = failed.rerun(from_failed=True)
        third = asyncio.run(again.rerun_async(from_step="total"))
        notebook.cell(EDITS["`clean` changed"])
        fourth = asyncio.run(third.rerun_async(from_step="total"))

        assert reused(again) == reused(third) == [name for name in failed.record.steps if name != "total"]
        assert (third["total"], fourth["total"], "lists" in reused(fourth)) == (9, 16, True)


def test_a_changed_function_that_the_cache_cannot_compare_runs_again(notebook):
    source = "import threading\nlock = threading.Lock()\ndef helper(values):\n    with lock: return values[:{}]"
    with LocalCluster(1, cache=True) as cluster:
        notebook.failed_run(cluster)
        notebook.cell(source.format(3))
        run = cluster.run(parse_workflow(FAN_OUT, {}).workflow)
        assert len(reused(run.rerun(from_step="total"))) == 3

        notebook.cell(source.format(1))

        assert run.rerun(from_step="total")["total"] == 12


@pytest.mark.parametrize("transport", ["memory", "ws"])
def test_outdated_steps_without_the_cache_are_named_and_can_run(notebook, transport):
    with LocalCluster(2, transport=transport) as cluster:
        for text in (FAN_OUT, GROWING, EXPRESSION):
            for why, edit in EDITS.items():
                failed = notebook.failed_run(cluster, text)
                notebook.cell(edit)

                with pytest.warns(UserWarning, match=f"outdated results of means.*{why}.*from_outdated=True") as said:
                    mixed = failed.rerun(from_failed=True)
                with pytest.warns(UserWarning, match=why):
                    still = mixed.rerun(from_step="total")

                assert (mixed["total"], said[0].filename) == (9, __file__)
                assert f"is outdated: {why}" in reasons_line(mixed.record)
                assert still.rerun(from_outdated=True)["total"] == notebook.in_plain_python(), (text, why)


@pytest.mark.parametrize(
    ("first", "use", "edit", "why"),
    [
        ("K = {'a': 1}", "K['a']", "K['a'] = 2", "`K` changed"),
        ("K = {'a': {'b': 1}}", "K['a']['b']", "K = {'a': {'b': 2}}", "`K` changed"),
        ("class C: pass\nK = C(); K.a = 1", "K.a", "K.a = 2", "`K` changed"),
        ("class K: a = 1", "K.a", "K.a = 2", "`K.a` changed"),
        ("from datetime import date\nK = date(2020, 1, 1)", "K.day", "K = date(2020, 1, 2)", "`K` changed"),
        ("import numpy\nK = numpy.int64(1)", "K", "K = K + 1", "`K` changed"),
        ("import numpy\nK = numpy.ones(3)", "K[0]", "K = K + 1", "`K` was assigned again"),
    ],
)
def test_changed_data_is_named_without_the_cache(notebook, first, use, edit, why):
    with LocalCluster(1) as cluster:
        notebook.cell(f"{first}\ndef value(): return {use}\ndef last(x): return x / ZERO\nZERO = 0")
        failed = cluster.run(parse_workflow("a = value()\nb = last(a)", notebook.names).workflow, check=False)
        notebook.cell("ZERO = 1")
        assert failed.rerun(from_failed=True)["b"] == 1
        notebook.cell(edit)

        with pytest.warns(UserWarning, match=f"outdated results of a: {why}"):
            failed.rerun(from_failed=True)
        assert failed.rerun(from_outdated=True)["b"] == 2


def test_a_function_that_cannot_be_read_is_named_without_the_cache(notebook):
    with LocalCluster(1) as cluster:
        notebook.cell("class Meta(type):\n    def __getattr__(cls, name): return {}[name]")
        notebook.cell("class Odd(metaclass=Meta): a = 1\nK = Odd()")
        notebook.cell("def value(): return K.a\ndef last(x): return x / ZERO\nZERO = 0")
        failed = cluster.run(parse_workflow("a = value()\nb = last(a)", notebook.names).workflow, check=False)
        assert list(failed.errors) == ["b"]
        notebook.cell("ZERO = 1\ndef value(): return 2 * K.a")

        with pytest.warns(UserWarning, match="outdated results of a: `value` may have changed.*KeyError"):
            failed.rerun(from_failed=True)
        assert failed.rerun(from_outdated=True)["b"] == 2


def test_equal_definitions_and_what_steps_modify_are_no_changes(notebook):
    counting = """
count = 0
class Model:
    uses = 0
def helper(values):
    global count
    count += 1
    Model.uses += 1
    calls.append(1)
    return values
"""
    with LocalCluster(1) as cluster:
        failed = notebook.failed_run(cluster)
        notebook.cell("\n\n" + FIRST)
        assert len(reused(failed.rerun(from_failed=True))) == 3

        notebook.cell(counting)
        with pytest.warns(RuntimeWarning, match="its items do not wait for each other"):
            run = cluster.run(parse_workflow(FAN_OUT, {}).workflow)

        assert len(reused(run.rerun(from_step="total"))) == 3


def test_the_runs_of_map_and_of_a_block_are_compared_too(notebook):
    with LocalCluster(1) as cluster:
        notebook.failed_run(cluster)
        for count in (2, 100):
            list(cluster.map(notebook.names["clean"], [*[[1]] * count, []], return_exceptions=True))
        runs = list(cluster.runs[-2:])
        with cluster.open_run() as block:
            cluster.submit(notebook.names["clean"], [1])
        notebook.cell("def helper(values): return values or [0]")

        for run in (runs[-1], block):
            with pytest.warns(UserWarning, match="`helper` changed"):
                run.rerun(from_failed=True)


@pytest.mark.parametrize("cache", [False, True])
def test_a_run_from_a_store_is_compared_with_the_functions_of_the_new_program(notebook, tmp_path, cache):
    with LocalCluster(1, store=tmp_path / "runs", cache=cache) as cluster:
        notebook.failed_run(cluster)
    notebook.cell(FIRST)
    with LocalCluster(1, store=tmp_path / "runs", cache=cache) as cluster:
        again = cluster.runs[-1].rerun(from_failed=True)
        assert len(reused(again)) == 3
    notebook.cell(EDITS["`clean` changed"])
    with LocalCluster(1, store=tmp_path / "runs", cache=cache) as cluster:
        last = cluster.runs[-1]
        if not cache:
            with pytest.warns(UserWarning, match="`clean` changed"):
                last.rerun(from_step="total")

        assert last.rerun(from_step="total", from_outdated=not cache)["total"] == 16


def test_the_header_names_each_outdated_fan_out_once_with_its_cause(notebook):
    text = "cleaned = [clean([x]) for x in range(12)]\nhelped = [columns() for x in range(3)]\ntotal = last(cleaned)"
    with LocalCluster(2) as cluster:
        failed = notebook.failed_run(cluster, text)
        notebook.cell("SCALE = 2\ndef columns(): return []")
        with pytest.warns(UserWarning, match="outdated results"):
            mixed = failed.rerun(from_failed=True)

    assert reasons_line(mixed.record).split("; ") == [
        "`cleaned` (12 steps) is outdated: `SCALE` changed",
        "`helped` (3 steps) is outdated: `columns` changed",
    ]
