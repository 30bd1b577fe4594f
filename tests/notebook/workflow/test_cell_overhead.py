"""The checks of a workflow cell are not the time of its lines, and the cell names the value that made them slow."""

from IPython.utils.capture import capture_output

from mpreg_lab.client.calls import advice
from mpreg_lab.notebook.workflow import cell_clock
from mpreg_lab.view.summaries import lost_time
from tests.notebook.lineage import test_lineage

shell = test_lineage.shell
cells = test_lineage.cells

SETUP = """import time
class Heavy:
    def __getstate__(self):
        time.sleep(0.011)
        return {"size": 1}
def make(): return Heavy()
def look(value, item=0): return item"""


def test_the_check_after_a_line_or_a_stage_is_overhead(cells):
    cells.plain(SETUP)

    loop = "found = {}\nfor each in [heavy, heavy]:\n    seen = look(each)\n    found[seen] = 1"
    cells.workflow("a", "heavy = make()\nsize = look(heavy)", "-o line --assign")
    cells.workflow("b", loop, "-o loop --assign")

    for run, step in (("line", "size"), ("loop", "each seen[1]")):
        assert cells.shell.user_ns[run].record.steps[step].usage.overhead.after_s >= 0.01


def test_a_cell_that_has_lost_says_so_once(cells, monkeypatch):
    def in_no_time(record, times):
        # The own work is then all of the cell, however busy the machine is.
        return lost_time.lost_time(record, times._replace(total_s=0.01))

    monkeypatch.setenv("MPREG_PROGRESS", "on")
    monkeypatch.setattr(advice, "_said", set())
    monkeypatch.setattr(advice, "lost_time", in_no_time)
    monkeypatch.setattr(cell_clock, "WORTH_ADVICE_S", 0)
    monkeypatch.setattr(lost_time, "WORTH_ADVICE_S", 0)
    cells.plain(SETUP)

    with capture_output() as captured:
        for _ in range(2):
            cells.shell.run_cell("%%mpreg --assign\nheavy = make()", store_history=True, cell_id="c")

    assert captured.stderr.count("above all for `heavy`") == 1
