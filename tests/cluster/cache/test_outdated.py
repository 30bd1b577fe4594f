"""Only outdated steps run, each says why, and a dry run predicts it."""

import asyncio
import os
import threading
from collections import Counter

import numpy as np
import pytest

from mpreg_lab import DaskCluster, Group, LocalCluster, Ref, Step, Workflow, parse_workflow
from mpreg_lab.client.loop import loop_runs
from mpreg_lab.errors import NotCachedError
from mpreg_lab.node.cache import changes
from mpreg_lab.view.summaries.reasons import cache_texts, changed_lines, reasons_line
from tests.cluster.launching import ON_DASK

DEFINITIONS = """
import os, pathlib

FACTOR = 2

def note(what):
    descriptor = os.open(LEDGER, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(descriptor, f"{what}\\n".encode())
    os.close(descriptor)

def find(folder):
    note("find")
    return sorted(str(path) for path in pathlib.Path(folder).glob("*.txt"))

def load(path):
    note("load")
    return [int(word) for word in pathlib.Path(path).read_text().split()]

def clean(rows, least=0):
    note("clean")
    kept = [row for row in rows if row >= least]
    return sum(kept) * FACTOR

def total(sums):
    note("total")
    return sum(sums)
"""
PIPELINE = """
raw = [load(path) for path in sorted(map(str, folder.glob("*.txt")))]
sums = [clean(rows, least=LEAST) for rows in raw]
result = total(sums)
"""
GROWING = """
paths = find(str(folder))
raw = [load(path) for path in paths]
sums = [clean(rows, least=LEAST) for rows in raw]
result = total(sums)
"""


class Analyst:
    """Defines functions as a notebook does, and runs a pipeline over four files."""

    def __init__(self, cluster, folder):
        self.cluster, self.folder, self._cells = cluster, folder / "data", folder
        self._ledger, self._seen = folder / "ledger", Counter()
        self.folder.mkdir()
        for number in range(1, 5):
            self.write(f"{number}0.txt", f"{number} {number * 10}")
        self.names = {"__name__": "__main__", "LEDGER": str(self._ledger), "folder": self.folder, "LEAST": 0}
        self.define(DEFINITIONS)

    def write(self, name, text):
        (self.folder / name).write_text(text)

    def define(self, text):
        cell = self._cells / f"cell{len(list(self._cells.iterdir()))}.py"
        cell.write_text(text)
        exec(compile(text, str(cell), "exec"), self.names)
        self.register()

    def register(self):
        for name in ("find", "load", "clean", "total"):
            self.cluster.register(self.names[name])

    def workflow(self, text=PIPELINE):
        return parse_workflow(text, self.names).workflow

    def run(self, text=PIPELINE):
        """Run the pipeline, and check that the dry run has called no function and has told the truth."""
        self.calls()
        self.predicted = predicted = self.cluster.outdated(self.workflow(text))
        assert self.calls() == {}
        run = self.cluster.run(self.workflow(text))
        for name, step in run.record.steps.items():
            state = predicted.states.get(name, "dependent")
            assert state in {"done": ("outdated", "dependent"), "cached": ("current", "dependent")}[step.status], name
            assert state != "outdated" or {*predicted.reasons[name].split("; ")} <= {*step.cache.why.split("; ")}
        return run

    def calls(self):
        now = Counter(self._ledger.read_text().split()) if self._ledger.exists() else Counter()
        new, self._seen = now - self._seen, now
        return dict(new)


def reasons(run):
    return {name: step.cache.why for name, step in run.record.steps.items() if step.status == "done"}


@pytest.fixture(scope="module", params=[pytest.param("threads", marks=pytest.mark.weekly), "processes", ON_DASK])
def shared_cluster(request):
    kind = DaskCluster if request.param.startswith("dask") else LocalCluster
    with kind(2, processes=request.param != "threads", slots=2, cache=True) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster):
    shared_cluster.clear_cache()
    return shared_cluster


@pytest.fixture
def analyst(cluster, tmp_path):
    return Analyst(cluster, tmp_path)


def test_all_steps_are_new_at_first_and_current_afterwards(analyst):
    first, second = analyst.run(), analyst.run()

    assert set(reasons(first).values()) == {"new"}
    assert (second["result"], analyst.calls()) == (220, {})
    assert analyst.predicted.headline == "0 of 9 steps will run"
    texts = dict(cache_texts(second.record.steps["raw[0]"]))
    assert texts.keys() >= {"Computed", "Time saved", "Files read"}
    assert "10.txt" in texts["Files read"]
    assert second.frame().loc["raw[0]", "saved_s"] == first.record.steps["raw[0]"].cache.ran_s > 0


def test_a_changed_function_is_named_with_its_lines(analyst):
    analyst.run()
    analyst.define(DEFINITIONS.replace("row >= least", "row > least + 1"))

    run = analyst.run()

    assert run["result"] == 218
    assert analyst.predicted.headline.startswith("5 of 9 steps will run, about ")
    assert reasons(run) == {**{f"sums[{i}]": "`clean` changed" for i in range(4)}, "result": "`sums[0]` changed"}
    assert changed_lines(run.record.steps["sums[2]"]).splitlines()[2:4] == [
        "-     kept = [row for row in rows if row >= least]",
        "+     kept = [row for row in rows if row > least + 1]",
    ]
    assert reasons_line(run.record).startswith("`clean` changed (4 steps)")
    assert run.frame().loc["sums[1]", "reason"] == "`clean` changed"


def test_a_reason_compares_with_the_last_run_even_if_that_was_cached(analyst):
    analyst.run()
    for edit in ("FACTOR = 3", "FACTOR = 2"):
        analyst.define(edit)
        analyst.run()
    analyst.define("FACTOR = 5")

    step = analyst.run().record.steps["sums[0]"]

    assert changed_lines(step) == "@ `FACTOR` changed\n- 2\n+ 5"


def test_steps_after_an_unchanged_result_stay_current(analyst):
    analyst.run()
    analyst.names["LEAST"] = -1

    run = analyst.run()

    assert reasons(run) == {f"sums[{i}]": "argument `least` changed" for i in range(4)}
    assert analyst.predicted.states["result"] == "dependent"


@pytest.mark.parametrize("text", [PIPELINE, GROWING], ids=["known", "growing"])
def test_a_step_after_an_outdated_one_is_outdated_if_it_has_changed_itself(analyst, text):
    analyst.run(text)
    analyst.write("20.txt", "2 25")
    analyst.define("LEAST = 2\ndef total(sums): return -sum(sums)")

    analyst.run(text)

    assert analyst.predicted.reasons["sums[1]"] == "argument `least` changed"
    assert analyst.predicted.reasons["result"] == "`total` changed"


def test_a_step_whose_change_was_undone_only_depends_on_an_outdated_one(analyst):
    text = "paths = find(str(folder)) | cache(False)\nresult = clean([len(paths)], least=LEAST)"
    analyst.cluster.register(len)
    for least, state in ((0, "dependent"), (1, "outdated"), (0, "dependent")):
        analyst.names["LEAST"] = least
        run = analyst.run(text)
        assert analyst.predicted.states["result"] == state
    assert run.record.steps["result"].status == "cached"


def test_a_step_with_more_versions_than_are_remembered_is_not_called_outdated(analyst, monkeypatch):
    monkeypatch.setattr(changes, "_MOST_FORMER", 1)
    text = "paths = find(str(folder)) | cache(False)\nresult = clean([len(paths)], least=LEAST)"
    analyst.cluster.register(len)
    for least in (0, 1, 2, 0):
        analyst.names["LEAST"] = least
        run = analyst.run(text)

    assert (analyst.predicted.states["result"], run.record.steps["result"].status) == ("dependent", "cached")


def test_a_removed_argument_is_named(analyst):
    analyst.run("result = clean([1], least=1)")

    assert reasons(analyst.run("result = clean([1])")) == {"result": "argument `least` was removed"}


def test_comments_blank_lines_and_moved_lines_change_nothing(analyst):
    half, twice = "half = result / 2", "twice = result * 2"
    analyst.run(f"{PIPELINE}{half}\n{twice}")
    analyst.define("\n\n# Moved.\n" + DEFINITIONS.replace('    note("clean")', '    # Why.\n\n    note("clean")'))

    run = analyst.run("# The report.\n\n" + "\n\n".join([*PIPELINE.splitlines(), twice, half]))

    assert (reasons(run), run["half"]) == ({}, 110)


@pytest.mark.parametrize("text", [PIPELINE, GROWING], ids=["known", "growing"])
def test_an_edited_file_runs_only_its_own_chain(analyst, text):
    analyst.run(text)
    analyst.write("20.txt", "2 25")

    run = analyst.run(text)

    assert run["result"] == 230
    assert reasons(run) == {
        "raw[1]": f"{analyst.folder / '20.txt'} changed",
        "sums[1]": "`raw[1]` changed",
        "result": "`sums[1]` changed",
    }
    assert set(analyst.predicted.will_run) == reasons(run).keys()


@pytest.mark.parametrize("text", [PIPELINE, GROWING], ids=["known", "growing"])
def test_a_new_file_that_shifts_the_others_runs_only_its_own_chain(analyst, text):
    analyst.run(text)
    analyst.write("15.txt", "100")

    run = analyst.run(text)

    found = reasons(run)
    found.pop("for path in paths", None)
    assert found.pop("paths", f"{analyst.folder / '15.txt'} was added") == f"{analyst.folder / '15.txt'} was added"
    assert (found, run["result"]) == ({"raw[1]": "new", "sums[1]": "new", "result": "`sums[1]` changed"}, 420)
    assert analyst.predicted.headline.startswith("about 11 of 11" if text == GROWING else "3 of 11 steps will run")


def test_an_old_content_that_a_function_keeps_in_a_variable_is_not_cached_for_the_new_file(analyst):
    analyst.define(
        "KEPT = {}\n"
        "def load(path):\n"
        "    if path not in KEPT:\n"
        "        KEPT[path] = pathlib.Path(path).read_text()\n"
        "    return KEPT[path]"
    )
    workflow = Workflow([Step("text", "load", (str(analyst.folder / "10.txt"),))])
    node = analyst.cluster.run(workflow).record.steps["text"].node
    analyst.write("10.txt", "new")

    run = analyst.cluster.run(Workflow([Step("text", "load", workflow.steps[0].args, node=node)]))

    assert run["text"] == "new" or "10.txt changed since an earlier call" in run.record.steps["text"].cache.problem


def test_a_node_process_clears_a_memoized_function_whose_file_has_changed(analyst):
    analyst.define(
        "import functools\n"
        "read = functools.cache(lambda path: pathlib.Path(path).read_text())\n"
        "def load(path): return read(path)"
    )
    path = str(analyst.folder / "10.txt")
    node = analyst.cluster.run(Workflow([Step("text", "load", (path,))])).record.steps["text"].node
    analyst.write("10.txt", "new")
    analyst.names["read"].cache_clear()

    assert analyst.cluster.run(Workflow([Step("text", "load", (path,), node=node)]))["text"] == "new"


def test_an_exempt_step_runs_each_time(analyst):
    text = "paths = find(str(folder)) | cache(False)\ncount = len(paths)"
    analyst.cluster.register(len)
    analyst.run(text)

    run = analyst.run(text)

    assert (reasons(run), analyst.calls()) == ({"paths": "it always runs"}, {"find": 1})


def test_a_step_that_fails_says_why_it_ran(analyst):
    analyst.run()
    analyst.define("FACTOR = None")

    run = analyst.cluster.run(analyst.workflow(), check=False)

    assert {step.cache.why for step in run.record.failed} == {"`FACTOR` changed"}


def test_calls_and_maps_of_a_caching_cluster_are_cached(analyst):
    for expected in ({"total": 4}, {}):
        assert list(analyst.cluster.map("total", [[1], [2]])) == [1, 2]
        assert analyst.cluster.submit("total", [3]).result() == 3
        assert analyst.cluster.call("total", [4]) == 4
        assert analyst.calls() == expected


def test_a_call_sees_that_a_large_variable_was_modified_after_the_last_one(analyst):
    analyst.define("import numpy\nWEIGHTS = numpy.ones(500_000)\ndef total(sums): return WEIGHTS.sum()")
    with analyst.cluster.open_run():
        found = [analyst.cluster.submit("total", 0).result() for _ in range(2)]
        analyst.names["WEIGHTS"][7] = 2
        found.append(analyst.cluster.submit("total", 0).result())

    assert found == [500_000, 500_000, 500_001]


@pytest.mark.parametrize("kind", ["def", "async def"])
def test_equal_steps_that_are_ready_together_run_once(analyst, kind):
    analyst.define(f"{kind} total(sums):\n    note('total')\n    return sum(range(sums))")
    workflow = Workflow([Step(f"s{i}", "total", (2_000_000 if i else 10,)) for i in range(9)])

    predicted, run = analyst.cluster.outdated(workflow), analyst.cluster.run(workflow)

    assert set(run.results.values()) == {45, 1_999_999_000_000}
    assert (analyst.calls(), predicted.will_run) == ({"total": 2}, ("s0", "s1"))


DRAW = "def total(sums):\n    note('total')\n    return os.urandom(8).hex()"


@pytest.mark.parametrize(
    ("kind", "cell"),
    [
        ("", "draws = [total(1) for i in range(LEAST)]"),
        ("async ", "draws = [total(1) for i in range(LEAST)]"),
        ("", "ones = echo([1] * LEAST)\ndraws = [total(one) for one in ones]"),
        ("", "ones = [clean([1], i * 0) for i in range(LEAST)]\ndraws = [total(one) for one in ones]"),
    ],
    ids=["arguments", "async", "items of a result", "equal results"],
)
def test_equal_calls_of_a_fan_out_are_separate_draws_that_later_runs_reuse(analyst, kind, cell):
    analyst.define(f"LEAST = 8\n{kind}{DRAW}")
    first = analyst.run(cell)["draws"]
    assert (len(set(first)), analyst.calls()["total"]) == (8, 8)

    assert analyst.run(cell.replace("draws", "renamed"))["renamed"] == first
    assert analyst.calls() == {}

    analyst.define("LEAST = 11")
    more = analyst.run(cell)["draws"]
    assert (len(set(more)), set(first) < set(more), analyst.calls()["total"]) == (11, True, 3)


def test_equal_calls_of_a_map_are_separate_draws_of_which_one_is_the_single_call(analyst):
    analyst.define(DRAW)
    single = analyst.cluster.call("total", 1)

    first, second = (list(analyst.cluster.map("total", [1, 2, 1, 1, 2])) for _ in range(2))
    moved = list(analyst.cluster.map("total", [3, 2, 2, 1, 1, 1]))

    assert (len(set(first)), single in first, second, set(moved[1:])) == (5, True, first, set(first))
    assert analyst.calls() == {"total": 6}


def test_draws_are_separate_in_a_map_that_needs_several_runs(analyst, monkeypatch):
    monkeypatch.setattr(loop_runs, "MOST_CALLS", 4)
    analyst.define(DRAW)

    first, second = (list(analyst.cluster.map("total", [1] * 12, buffersize=2)) for _ in range(2))

    assert (len(set(first)), second) == (12, first)


def test_draws_are_separate_in_long_maps_that_take_turns(analyst, monkeypatch):
    monkeypatch.setattr(loop_runs, "MOST_CALLS", 2)
    analyst.define(DRAW)

    # Each begins when the earlier ones are in their second run. The entry node forgets the draws of the first two.
    maps = []
    for number in range(10):
        results = analyst.cluster.map("total", [number] * 6, buffersize=1)
        maps.append((results, [next(results) for _ in range(3)]))

    assert [len({*first, *results}) for results, first in maps] == [6] * 10


def test_the_steps_of_a_group_are_separate_draws(analyst):
    analyst.define(DRAW)
    workflow = Workflow([Step(name, "total", (1,)) for name in "abc"], groups=[Group("draws", "abc")])

    assert len(set(analyst.cluster.run(workflow)["draws"])) == 3


@pytest.mark.parametrize("items", ["range(4)", "numbers"])
def test_reruns_after_restarts_do_not_repeat_the_draws_that_they_reuse(items, tmp_path):
    def gate(number):
        assert (tmp_path / str(number)).exists()

    cell = f"""
numbers = echo([0, 1, 2, 3])
opened = [gate(number) | cache(False) for number in {items}]
draws = [draw(each) for each in opened]
"""
    for opened in ("01", "2", "3"):
        for number in opened:
            (tmp_path / number).touch()
        with LocalCluster(1, store=tmp_path / "store", cache=True) as cluster:
            cluster.register(gate)
            cluster.register(lambda _: os.urandom(8).hex(), name="draw")
            if cluster.runs:
                run = cluster.runs[-1].rerun(from_failed=True, check=False)
            else:
                run = cluster.run(parse_workflow(cell, {}).workflow, check=False)
            if opened == "3":
                assert len(set(run["draws"])) == 4
                assert cluster.run(parse_workflow(cell, {}).workflow)["draws"] == run["draws"]


def test_equal_steps_that_fail_all_fail(analyst):
    run = analyst.cluster.run(Workflow([Step(f"s{i}", "total", (None,)) for i in range(5)]), check=False)

    assert [type(error) for error in run.errors.values()] == [TypeError] * 5


def test_a_retry_does_not_wait_for_its_attempt_that_hangs(cluster):
    async def hang_at_first():
        from mpreg_lab import current_step

        return current_step().attempt if current_step().attempt > 1 else await asyncio.Event().wait()

    cluster.register(hang_at_first)

    assert cluster.run(Workflow([Step("a", "hang_at_first", retries=9, timeout_s=0.2)]))["a"] > 1


def test_a_result_of_an_earlier_run_is_marked_when_its_file_has_changed(analyst):
    prepared = analyst.run()
    middle = analyst.cluster.run(Workflow([Step("again", "total", ([prepared.ref("result")],))]))
    later = Workflow([Step("end", "total", ([middle.ref("again"), prepared.ref("sums[0]")],))])
    assert analyst.cluster.outdated(later).reasons == {"end": "new"}
    analyst.write("20.txt", "7")

    predicted, run = analyst.cluster.outdated(later), analyst.cluster.run(later)

    assert (predicted.states["again"], predicted.states["sums[0]"]) == ("outdated", "current")
    for each in (run, analyst.cluster.submit(later).wait(60), asyncio.run(analyst.cluster.run_async(later))):
        assert f"`again` is outdated: {analyst.folder / '20.txt'} changed" in reasons_line(each.record)
    analyst.run()
    assert "a later run has computed another result" in analyst.cluster.outdated(later).reasons["again"]


def test_a_run_that_has_used_an_earlier_result_can_be_awaited_after_its_cluster_has_stopped():
    with LocalCluster(1, cache=True) as cluster:
        first = cluster.run(Workflow([Step("a", "echo", (1,))]))
        later, ended = cluster.submit(Workflow([Step("b", "echo", (first.ref("a"),))])), threading.Event()
        later.at_end(ended.set)
        assert ended.wait(60)

    assert later.wait()["b"] == 1


def test_a_dry_run_is_not_listed_and_retries_nothing(cluster):
    before = len(cluster.runs)

    predicted = cluster.outdated(Workflow([Step("a", "echo", (1,), retries=5, backoff_s=3600)]))

    assert (predicted.headline, len(cluster.runs)) == ("1 of 1 step will run", before)
    assert predicted.frame().loc["a", "reason"] == "new"


def test_a_step_with_only_fails_instead_of_running(cluster):
    with pytest.raises(NotCachedError, match="'a'"):
        cluster.run(Workflow([Step("a", "echo", (1,), cache=True, cache_only=True)]))


def test_the_cache_is_off_by_default():
    with LocalCluster(1) as cluster:
        workflow = Workflow([Step("a", "echo", (1,), cache=True), Step("b", "echo", (Ref("a"),))])
        cluster.run(workflow)

        assert cluster.outdated(workflow).reasons == {"b": "it does not use the cache"}
        assert [step.status for step in cluster.run(workflow).record.steps.values()] == ["cached", "done"]


def test_a_dry_run_expands_a_fan_out_over_a_result_with_cache(tmp_path):
    text = "paths = find(str(folder)) | cache()\nraw = [load(path) | cache() for path in paths]"
    with LocalCluster(1) as cluster:
        analyst = Analyst(cluster, tmp_path)
        cluster.run(analyst.workflow(text))
        analyst.write("30.txt", "0")

        assert cluster.outdated(analyst.workflow(text)).will_run == ("for path in paths", "raw[2]")


def test_a_variable_that_cannot_be_compared_is_named(tmp_path):
    with LocalCluster(1, cache=True) as cluster:
        analyst = Analyst(cluster, tmp_path)
        analyst.define("import sqlite3\nconnection = sqlite3.connect(':memory:')")
        analyst.define("def total(sums): return bool(connection)")
        analyst.run()

        assert reasons(analyst.run()) == {"result": "`connection` cannot be compared"}
        analyst.names["connection"].close()


@pytest.mark.weekly
@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_results_reasons_and_times_survive_a_restart(tmp_path, processes):
    options = {"processes": processes, "store": tmp_path / "store", "cache": True}
    with LocalCluster(2, **options) as cluster:
        analyst = Analyst(cluster, tmp_path)
        analyst.run(GROWING)
    with LocalCluster(1, **options) as analyst.cluster:
        analyst.define(DEFINITIONS.replace("FACTOR = 2", "FACTOR = 1000"))
        os.utime(analyst.folder / "10.txt")

        run = analyst.run(GROWING)

    assert analyst.predicted.headline.startswith("5 of 11 steps will run, about ")
    assert reasons(run) == {**{f"sums[{i}]": "`FACTOR` changed" for i in range(4)}, "result": "`sums` changed"}


def test_a_store_caches_results_of_more_than_64_mib(tmp_path):
    workflow = Workflow([Step("large", "zeros", (65 << 20, "u1")), Step("size", "len", (Ref("large"),))])
    for status in ("done", "cached"):
        with LocalCluster(1, store=tmp_path / "store", cache=True) as cluster:
            cluster.register(np.zeros)
            cluster.register(len)
            run = cluster.run(workflow)

            assert {step.status for step in run.record.steps.values()} == {status}
            assert run["large"].shape == (65 << 20,)
