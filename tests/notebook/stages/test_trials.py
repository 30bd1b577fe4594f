"""Trying the rest of a slow loop on its first item finds mistakes, and changes nothing."""

import pytest

from mpreg_lab.notebook.output import cell_stages
from tests.notebook.parallel.comparing import open_notebook
from tests.notebook.stages.cells import fan_outs, last_run, run_cell

SETUP = """
import collections, dataclasses, time, types
def one(n):
    time.sleep(0.05)
    return 1
mapped = np.lib.format.open_memmap("sums.npy", "w+", int, (2,))
holder = types.SimpleNamespace(part=mapped[:1])
@dataclasses.dataclass
class Row:
    score: int = 0
"""


@pytest.fixture(scope="module", params=["--processes", "--share-values"])
def notebook(request, tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("trials"), f"%mpreg start 2 --slots 1 {request.param}") as opened:
        yield opened


@pytest.fixture(autouse=True)
def early_trials(monkeypatch):
    monkeypatch.setattr(cell_stages, "_SLOW_S", 0.01)


@pytest.mark.parametrize(
    ("above", "line", "count"),
    [
        ("", "mapped += v", "np.load('sums.npy')[0]"),
        ("", "holder.part[0] += v", "np.load('sums.npy')[0]"),
        ("counts = collections.Counter()", "counts['all'] += v", "counts['all']"),
        ("rows = [Row()]", "rows[0].score += v", "rows[0].score"),
    ],
)
def test_the_first_item_counts_once(notebook, above, line, count):
    notebook.begin(SETUP + above)

    run = run_cell(notebook, f"for n in range(12):\n v = one(n)\n {line}", "--assign")

    assert (fan_outs(run), notebook.run(f"print({count})").printed) == ({"each v": 12}, "12\n")


@pytest.mark.parametrize("result", ["Row()", "np.ones(2)", "pd.DataFrame({'score': [1], 'name': ['a']})"])
def test_a_mistake_with_plain_data_is_found_early_although_a_stage_reads_a_memory_map(notebook, result):
    notebook.begin(SETUP + f"def measure(n, data):\n    time.sleep(0.2)\n    return {result}")
    cell = "out = 0\nfor n in range(60):\n row = measure(n, mapped)\n out = np.add(out, row.scroe)"

    seen = notebook.run(f"%%mpreg_workflow\n{cell}")

    assert type(seen.error) is AttributeError
    assert last_run(notebook).record.steps["each row[59]"].attempts == 0
