"""Tables, charts and warnings name the lines that matter in a step of joined lines."""

from pathlib import Path

from mpreg_lab.notebook.display.run_display import RunDisplay
from mpreg_lab.view.drawing.latency_svg import latency_svg
from mpreg_lab.view.reports.html import run_html
from tests.notebook.display import meeting
from tests.notebook.display.test_cell_views import cell  # noqa: F401
from tests.notebook.display.test_readable_graphs import texts_of
from tests.notebook.magics.test_magics import run, shell  # noqa: F401

FILES = f"""
import pathlib, scipy.io
def meet(value):
    from {meeting.__name__} import BOTH_STEPS
    BOTH_STEPS.wait(60)
    return value
def store(path, n):
    scipy.io.netcdf_file(path, "w").close()
    return n
def size(path):
    return len(pathlib.Path(path).read_bytes())
pathlib.Path("a.nc").write_text("old")
"""


def test_steps_and_latency_have_the_main_line(cell, shell):  # noqa: F811
    run(shell, "def train(rows): return sum(rows)")

    ran = cell("rows = (n for n in range(3))\nmodel = train(rows)\nrest = list(rows)", "--no-assign")

    title = "model = train(rows) …"
    assert title in texts_of(latency_svg(ran._drawn))
    html = run_html(ran._drawn, {})
    assert html.count(f">{title}</td>") == 2
    display = RunDisplay(ran)
    assert display.wait(60)
    assert [step["function"] for step in display.view.scene["steps"]] == [title]


def test_a_shared_file_is_blamed_on_no_single_line_and_the_remedy_works(cell, shell, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.chdir(tmp_path)
    run(shell, FILES)
    writer = "xs = (n for n in [1])\na = meet(store('a.nc', next(xs)))\nprint(list(xs))"
    reader = "ys = (n for n in [1])\nb = meet(size('a.nc') * next(ys))"

    cell(f"{writer}\n{reader}", "--no-assign")

    assert "lines 5, 6 are one step, which has started before lines 2, 3, 4 had ended" in cell.captured.stdout
    assert "after(xs) to line 6" in cell.captured.stdout
    Path("a.nc").write_text("old")
    ordered = cell(f"{writer}\n{reader} | after(xs)".replace("meet", "abs"), "--no-assign")
    assert ordered["b"] == Path("a.nc").stat().st_size > len("old")
