"""What a parallel loop costs, counted in readings, copies and items, and not in seconds."""

import inspect
import os
import weakref
from unittest import mock

import pytest

from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.parallel_loops import policy
from mpreg_lab.parallel_loops.analysis.rewriting import CLOCK
from mpreg_lab.parallel_loops.runtime import loop
from mpreg_lab.parallel_loops.runtime.entry_points import callees, site
from mpreg_lab.parallel_loops.runtime.planning import planner
from mpreg_lab.parallel_loops.runtime.running import dispatch
from mpreg_lab.support.frames import without_collections
from mpreg_lab.values.comparing import snapshots

COUNTED = """
import sys
class Counted:
    def __getstate__(self):
        sys.readings = getattr(sys, "readings", 0) + 1
        return {"a": 1}
    def __setstate__(self, state):
        sys.loads = getattr(sys, "loads", 0) + 1
data = Counted()
"""
RECORDS = "records = [{'n': [n]} for n in range(100_000)]\ndef f(i):\n  return slow(len(records) + i)"


def steps_of(notebook):
    return list(notebook.shell.user_ns["cluster"].runs[-1].record.steps.values())


def test_the_variables_are_loaded_once_on_each_node_and_read_once_for_each_batch(notebook, monkeypatch):
    monkeypatch.setattr("sys.readings", 0, raising=False)
    monkeypatch.setattr(policy, "BATCHES_PER_SLOT", 1)
    notebook.begin(COUNTED + "def f(i):\n  return data and (sys.loads, sys.readings)")

    notebook.run("%%mpreg_parallel --always --retries 0\nfound = [f(i) for i in range(30)]")

    loads, readings = map(max, zip(*notebook.shell.user_ns["found"], strict=True))
    assert loads == 1
    assert readings <= 32
    assert notebook.shell.ev("sys.readings") < 15


def test_a_result_in_a_large_list_is_the_object_of_the_notebook(notebook):
    setup = "records = [{'n': [n]} for n in range(200)]\ndef f(i):\n  slow(i)\n  return records[i]['n'], [i]"

    assert notebook.compare(setup, "found = [f(i) for i in range(3)]").here == 0


@pytest.mark.parametrize(("step_s", "stays"), [(0.2, True), (20, False)])
def test_a_loop_over_costly_variables_needs_more_work_and_names_them(notebook, clock, assume, step_s, stays):
    assume("loops are slow")
    notebook.begin()
    clock.step_s = step_s

    seen = notebook.run(f"%%mpreg_parallel\n{RECORDS}\nfound = [f(i) for i in range(6)]\ndel records")

    assert seen.here == (6 if stays else 1)
    assert ("'records'" in seen.said, "per_node" in seen.said) == (stays, stays)


def test_a_loop_whose_results_cost_more_than_its_work_returns_and_stays_the_next_time(notebook, clock, monkeypatch):
    monkeypatch.setattr(dispatch, "_JUDGED_AFTER_S", 0)
    monkeypatch.setattr(policy, "BATCH_BYTES", 1)
    notebook.begin("import time\nclass Bulky:\n  def __reduce__(self):\n    time.sleep(0.1)\n    return int, ()")
    clock.step_s = 0.01
    cell = "%%mpreg_parallel\nfound = [[slow(i), Bulky()] for i in range(300)]\ndel found"

    first, second = notebook.run(cell), notebook.run(cell)

    assert 200 < first.here < 300
    assert second.here == 300


def test_an_inner_loop_that_hands_over_many_values_counts_as_a_cost(notebook, clock):
    clock.step_s = 0.004
    cell = "for i in range(200):\n  y = slow(i)\n  for k in range({}):\n    total += k * y"

    few, many = (notebook.compare("total = 0", cell.format(length), "") for length in (3, 3000))

    assert few.here < many.here == 200


@pytest.mark.parametrize(("megabytes", "is_limited"), [(0.001, False), (4, True)])
def test_few_large_items_are_read_ahead(notebook, monkeypatch, megabytes, is_limited):
    monkeypatch.setattr(policy, "AHEAD_BYTES", 8 << 20)
    notebook.begin(f"two = [1, 2]\nitems = iter([(i, np.zeros(int({megabytes} * 2**17))) for i in range(12)])")

    notebook.run("%%mpreg_parallel --always --jobs 2\nfor i, part in items:\n  y = slow(i)\n  two.pop()")

    read = 12 - len(list(notebook.shell.user_ns["items"]))
    assert read <= 6 if is_limited else read > 6


def test_the_cache_keeps_a_large_temporary_only_for_the_last_iteration(notebook):
    notebook.begin("def f(i):\n  return slow(i) + np.random.rand()")
    cell = "%%mpreg_parallel --cache --seed 1\nout = []\nfor i in range({}):\n"
    cell += "  big = [bytes([i]) * 2**22]\n  out.append(f(i))"
    names = notebook.shell.user_ns

    notebook.run(cell.format(3))
    sizes, first = [step.usage.out_bytes or 0 for step in steps_of(notebook)], names["out"]
    shorter = notebook.run(cell.format(2))

    assert [size > 2**22 for size in sizes] == [False, False, True]
    assert (names["big"][0][0], names["out"], shorter.error) == (1, first[:2], None)


@pytest.mark.parametrize(("free_mb", "nodes"), [(100, 1), (1000, 2)])
def test_a_loop_uses_as_many_nodes_as_have_room_for_its_variables(notebook, monkeypatch, free_mb, nodes):
    monkeypatch.setattr(planner, "free_memory_bytes", lambda: free_mb << 20)
    notebook.begin("data = bytes(40 << 20)\ndef f(i):\n  return slow(data[i])")

    seen = notebook.run("%%mpreg_parallel --always\nfound = [f(i) for i in range(8)]")

    assert len({step.node for step in steps_of(notebook)}) == nodes
    assert ("'data'" in seen.said and "memory" in seen.said) is (nodes == 1)


def test_no_search_enters_a_progress_bar_or_the_shell(notebook, monkeypatch):
    monkeypatch.setattr("sys.readings", 0, raising=False)
    bar = "import io, tqdm\nbar, out = tqdm.tqdm(total=3, file=io.StringIO()), []\nbar.shell = get_ipython()"
    notebook.begin(COUNTED + bar)
    body = "y = slow(i)\n  bar.set_postfix(i=i)\n  bar.update()\n  out.append(y)"

    seen = notebook.run(f"%%mpreg_parallel --always\nfor i in range(3):\n  {body}")

    assert (seen.here, *notebook.shell.ev("sys.readings, bar.n, bar.postfix")) == (0, 0, 3, "i=2")


def test_batches_of_rows_and_of_series_results_equal_those_of_pandas(notebook):
    setup = """
        table = pd.DataFrame({"a": range(60), "b": [None, "x"] * 30, "c": [np.nan, 0.5] * 30})
        def f(row):
            return pd.Series({"sum": slow(row.a) + row.c, "text": row.b}, name=row.name)
    """
    for cell in ("found = table.apply(f, axis=1)", "found = [f(row) for _, row in table.iterrows()]"):
        assert notebook.compare(setup, cell).here == 0
        assert len(steps_of(notebook)) < 30


def test_an_outer_loop_in_order_says_nothing_while_its_inner_loop_is_on_nodes(notebook, monkeypatch):
    monkeypatch.setattr(loop, "SLOW_S", 2)
    notebook.begin("import time\nout = []")

    seen = notebook.run("%%mpreg_parallel --always\nwhile not out:\n  out = [time.sleep(2.2) for _ in range(2)]")

    assert (seen.error, "in order" in seen.said) == (None, False)


def test_large_items_of_a_generator_reach_the_nodes_as_they_were_yielded(notebook):
    setup = "def scans():\n  for n in range(6):\n    yield np.full(300_000, float(n))"

    seen = notebook.compare(setup, "found = [slow(scan.sum()) for scan in scans()]")

    assert seen.here == 0


@pytest.mark.parametrize(
    "call",
    [
        "sum((slow(i) for i in range(6)), 10)",
        "max((slow(i) for i in range(6)), key=lambda x: -x)",
        "sum(1 / slow(i) for i in range(6, 14))",
        "sum(str(slow(i)) for i in range(6))",
        "list(min(slow(i) for i in range(6)))",
    ],
)
@pytest.mark.parametrize("flags", ["", "--always"])
def test_a_generator_expression_is_consumed_as_in_python(notebook, call, flags):
    notebook.compare("def min(items):\n  yield items.send(None)\n  yield from items", f"found = {call}", flags)


@pytest.mark.parametrize(("guard", "is_watched"), [("", False), ("if i < 999: continue", True)])
def test_brief_iterations_watch_only_the_inner_loops_that_some_of_them_skip(
    notebook, clock, monkeypatch, guard, is_watched
):
    monkeypatch.setattr(site, "_BRIEF_S", 0)
    seen_at = []
    begin = site.Site.begin
    monkeypatch.setattr(
        site.Site, "begin", lambda *args: seen_at.append(notebook.shell.user_ns.get("i")) or begin(*args)
    )

    notebook.compare("t = 0", f"for i in range(1000):\n  {guard}\n  for k in range(2):\n    t += k", "")

    assert (999 in seen_at) is is_watched


@pytest.mark.parametrize(("duration_s", "expected"), [(0.049, 2), (0.051, 10)])
def test_a_brief_inner_loop_is_watched_less_and_less_often(notebook, clock, monkeypatch, duration_s, expected):
    clock.step_s = duration_s
    monkeypatch.setattr(site, "runtime", clock)
    begun = []
    begin = site.Site.begin
    monkeypatch.setattr(site.Site, "begin", lambda *args: begun.append(args[1]) or begin(*args))
    notebook.begin("t = 0")
    monkeypatch.setitem(notebook.shell.user_ns, CLOCK, clock.monotonic)

    notebook.run("%%mpreg_parallel\nfor i in range(10):\n  t += 1\n  for k in [0]:\n    t = slow(t)")

    assert begun.count([0]) == expected


@pytest.mark.parametrize("length", [999, 1000])
@pytest.mark.parametrize(
    ("statement", "is_change"),
    [
        ("pass", False),
        ("rows[5] = {'n': [5]}", False),
        ("rows[5]['n'][0] = -1", True),
        ("rows[5]['n'].append(rows[6]['n'].pop())", True),
        ("rows[5]['m'] = rows[5].pop('n')", True),
        ("rows[5]['n'] = range(3)", True),
        ("rows.reverse()", True),
    ],
)
def test_repeated_checks_find_the_same_changes_in_records(length, statement, is_change):
    rows = [{"n": [n]} for n in range(length)]
    check = ChangeCheck({"rows": rows}, process=False, is_strict=True)
    check.expect_many_checks()

    exec(statement, {"rows": rows})

    assert [bool(check.changes()) for _ in range(2)] == [is_change] * 2


@pytest.mark.parametrize(("items", "expected"), [(49_000, 6), (51_000, 2)])
def test_a_long_inner_loop_of_tiny_iterations_rests_too(notebook, clock, monkeypatch, items, expected):
    clock.step_s = 0.1
    monkeypatch.setattr(site, "runtime", clock)
    begun = []
    begin = site.Site.begin
    monkeypatch.setattr(site.Site, "begin", lambda *args: begun.append(args[1]) or begin(*args))
    notebook.begin("t = 0")
    monkeypatch.setitem(notebook.shell.user_ns, CLOCK, clock.monotonic)
    inner = f"for k in range({items}):\n    if not k: t = slow(t)"

    notebook.run(f"%%mpreg_parallel\nfor i in range(6):\n  t += 1\n  {inner}")

    assert begun.count(range(items)) == expected


def test_slow_iterations_after_many_brief_ones_reach_the_nodes(notebook, clock):
    clock.step_s = 0.09

    seen = notebook.compare("", "found = [slow(i) if i >= 400 else 0 for i in range(450)]", "")

    assert seen.here < 20


@pytest.mark.parametrize(("result", "is_cut"), [("np.ones(2**20)", True), ("np.ones(2**15)", False), ("_large", False)])
def test_a_batch_ends_when_its_results_have_become_too_large(notebook, monkeypatch, result, is_cut):
    monkeypatch.setattr(dispatch.Dispatcher, "_size", lambda _: 12)
    notebook.begin(f"import time\n_large = np.ones(2**20)\ndef f(i):\n  time.sleep(0.1)\n  return slow(i), {result}")

    seen = notebook.run("%%mpreg_parallel --always\n_found = [f(i) for i in range(24)]")

    assert [number for number, _ in notebook.shell.user_ns.pop("_found")] == [i * 37 % 11 / 7 for i in range(24)]
    assert (seen.here > 0) is is_cut


@pytest.mark.parametrize(("records", "is_read_ahead"), [(1000, True), (100_000, False)])
def test_a_costly_first_item_of_a_generator_is_not_read_ahead(notebook, clock, records, is_read_ahead):
    setup = f"def pages():\n  for _ in range(2):\n    yield [[[n]] for n in range({records})]"

    with mock.patch.object(
        loop.LoopExecution, "begin_run", autospec=True, side_effect=loop.LoopExecution.begin_run
    ) as begin_run:
        notebook.compare(setup, "found = [slow(len(page)) for page in pages()]", "")

    assert begin_run.called is is_read_ahead


def test_a_costly_attribute_is_named_like_a_variable(notebook, clock, assume):
    clock.step_s = 0.03
    assume("loops are slow")
    notebook.begin("""
class Shop:
    def totals(self):
        found = []
        for i in range(40):
            found.append(slow(len(self.records) + i))
        return found
_shop = Shop()
_shop.records = [{'n': [n]} for n in range(100_000)]
""")

    seen = notebook.run("%%mpreg_parallel\n_shop.totals()")

    assert "'self.records'" in seen.said
    assert "per_node" in seen.said


def test_the_notebook_walks_records_once_to_prepare_a_loop_and_once_to_send_it(notebook):
    notebook.begin("records = [{'n': [n]} for n in range(1000)]\ndef f(i):\n  return slow(records[i]['n'][0])")
    names = notebook.shell.user_ns

    with mock.patch.object(snapshots, "_walk", wraps=snapshots._walk) as walk:
        seen = notebook.run("%%mpreg_parallel --always\nfound = [f(i) for i, _ in zip(range(4), [[]] * 4)]")

    assert (seen.here, seen.error) == (0, None)
    assert sum(call.args[0] is names["records"] for call in walk.call_args_list) == 2


def test_reading_a_function_does_not_search_all_modules(notebook):
    notebook.begin("def unread_so_far(i):\n  return slow(i)")

    with mock.patch.object(inspect, "getmodule", wraps=inspect.getmodule) as getmodule:
        seen = notebook.run("%%mpreg_parallel --always\nfound = [unread_so_far(i) for i in range(4)]")

    assert (seen.here, seen.error, getmodule.call_count) == (0, None, 0)


@pytest.mark.parametrize("flags", ["", "--always"])
def test_a_loop_that_has_ended_does_not_keep_its_variables(notebook, clock, flags):
    clock.step_s = 0.004
    notebook.begin("data = np.ones(3)\ntotal = np.ones(3)")
    cell = "for i in range(100):\n  y = slow(i) + data[0]\n  for k in range(3000 * {}):\n    total[0] += y"
    names = notebook.shell.user_ns

    with without_collections():
        notebook.run(f"%%mpreg_parallel {flags}\n" + cell.format(not flags))
        kept = [name for name in ("data", "total") if weakref.ref(names.pop(name))() is not None]

    assert kept == []


@pytest.mark.parametrize(
    ("owner", "name"),
    [
        (callees.Callees, "_rewritten"),
        (planner.Planner, "__init__"),
        (planner.Planner, "begins_in_parallel"),
        (planner.Planner, "goes_parallel"),
    ],
)
def test_the_time_for_watching_inner_loops_does_not_count_as_work(notebook, clock, monkeypatch, owner, name):
    clock.step_s = 1
    original = getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args, **more: (os.times(), original(*args, **more))[1])  # Time passes.
    notebook.begin("def f(i):\n  return sum(abs(k) for k in range(100))")

    with mock.patch.object(planner.Planner, "_prepare", return_value=False) as prepare:
        seen = notebook.run("%%mpreg_parallel\nfound = [f(i) for i in range(100)]")

    assert (seen.error, prepare.call_count) == (None, 0)


@pytest.mark.parametrize(("megabytes", "runs"), [(15, 1), (18, 0)])
def test_without_nodes_large_items_of_a_generator_wait_for_a_measurement(notebook, clock, monkeypatch, megabytes, runs):
    monkeypatch.setattr(loop.LoopNodes, "state", policy.NodeState.ABSENT)
    clock.step_s = 0.15
    notebook.begin(f"def scans():\n  for _ in range(3):\n    yield np.zeros({megabytes} * 125_000)")
    cell = "%%mpreg_parallel\nfound = [slow(len(scan)) for scan in scans()]"

    with mock.patch.object(
        loop.LoopExecution, "begin_run", autospec=True, side_effect=loop.LoopExecution.begin_run
    ) as begin_run:
        first, second = notebook.run(cell), notebook.run(cell)

    assert (first.here, second.here, begin_run.call_count) == (3, 3, runs)
