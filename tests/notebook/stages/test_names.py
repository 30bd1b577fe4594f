"""Errors and views name the steps of stages with the code and the loop variables of the cell."""

import re

import pytest

from mpreg_lab.notebook.display.run_display import RunDisplay
from mpreg_lab.view.reports.results_tab import ResultsQuery
from mpreg_lab.view.reports.state import Wanted
from tests.notebook.stages.cells import SETUP, last_run, run_cell
from tests.notebook.stages.cells import notebook as notebook

SHOPS = """
from types import SimpleNamespace
files = ["bern.csv", "basel.csv", "chur.csv", "sion.csv"]
bad = ("basel.csv", "chur.csv")
def read(f):
    return {"file": f, "units": len(f)}
def clean(df):
    if df["file"] in bad:
        raise KeyError("units")
    return dict(df)
def fit(df):
    return SimpleNamespace(aic=df["units"], weights=[1, 2])
"""
LOOP = "out = []\nfor f in files:\n df = read(f)\n df = clean(df)\n model = fit(df)\n out.append(model.aic)"
FORMS = pytest.mark.parametrize("cell", [LOOP, "files = sorted(files)\n" + LOOP], ids=["known items", "later items"])
INTERNAL = re.compile(
    r".{0,60}(each (df|model)|excerpt of|Hints|Terms|running.py|get_ipython"
    r"|<(df|stages|linked|whole|draw|costs)).{0,60}"
)


def texts_in(data):
    """Yield the texts of a message, except the names by which the page and the kernel identify steps."""
    if isinstance(data, str):
        yield data
    elif isinstance(data, dict):
        for key, value in data.items():
            yield from () if key in ("key", "critical") else texts_in(value)
    elif isinstance(data, list | tuple):
        for value in data:
            yield from texts_in(value)


def panels_of(run):
    """Return the texts of all panels, and of the list in the tab Results."""
    live = RunDisplay(run)
    assert live.wait(30)
    view = live.view
    view.look("page", Wanted(steps=frozenset(range(len(view._record.table)))))
    variables = live._variables.page(view._record, ResultsQuery()).variables
    shown = [view.scene["steps"], view.detail["steps"], view.detail["failures"], [each.name for each in variables]]
    live.release()
    return "\n".join(texts_in(shown))


@FORMS
def test_an_error_names_the_code_and_the_item(notebook, cell):
    notebook.begin(SETUP + SHOPS)

    error = notebook.run(f"%%mpreg_workflow -o run\n{cell}").error
    run = last_run(notebook)
    said = "\n".join([*error._render_traceback_(), *run.exception.__notes__])

    assert "clean(df) for f=basel.csv" in said
    assert "1 more step: clean(df) for f=chur.csv" in said
    assert "run.frame('df')" in said
    assert "clean(df) for f=basel.csv" in run.to_html()
    assert not INTERNAL.search(said + panels_of(run))


@FORMS
@pytest.mark.parametrize("flags", ["--assign", "--cache"])
def test_panels_and_tables_have_no_names_of_the_translation(notebook, cell, flags):
    notebook.begin(SETUP + SHOPS + "bad = ()\ncluster.clear_cache()")
    run_cell(notebook, cell, flags)
    notebook.run("files = files[:]\ndef read(f):\n    return {'file': f, 'units': 1}")

    run = run_cell(notebook, cell, flags)

    shown = panels_of(run)
    assert "fit(df) for f=bern.csv" in shown
    assert not INTERNAL.search(shown)
    assert any(name.startswith("excerpt of") for name in run.record.steps)
    assert "excerpt of" not in run.frame().to_string() + run.to_html() + run._plain_text(*run._visible())
    assert not re.search("Hints|<stages>", repr(run._call_of("each df (2)[0]", None)))


def test_programs_find_a_stage_by_its_name_its_variable_or_its_code(notebook):
    notebook.begin(SETUP + SHOPS + "bad = ()")

    run = run_cell(notebook, LOOP)

    expected = {"file": "bern.csv", "units": 8}
    assert run["each df (2)[0]"] == run["df", "bern.csv"] == run["read(f)", "bern.csv"] == expected
    assert run.frame("clean(df)").index[0] == "each df (2)[0]"
    assert run.record.title("each df (2)[0]") == "each df (2)[0] (bern.csv)"
    for text in (run.to_dot(), run.to_svg(), run.to_trace()):
        assert "clean(df) for f=bern.csv" in text


def test_advice_without_a_variable_for_the_run_can_be_typed(notebook):
    notebook.begin(SETUP + SHOPS + "_cluster = cluster\ndel cluster")
    try:
        said = "\n".join(notebook.run(f"%%mpreg_workflow\n{LOOP}").error._render_traceback_())
        first, use = re.search(r"have results: (.*); (.*)", said).groups()

        assert notebook.run(f"{first}\nprint(len({use}))").printed == "4\n"
    finally:
        notebook.run("cluster = _cluster")
