"""Real cells of both magics have graphs that name their slowest line, their fit, and the scores of their loops."""

import base64
import re
from xml.etree import ElementTree

from IPython.utils.capture import capture_output

from mpreg_lab.notebook.display.run_display import RunDisplay
from mpreg_lab.view.drawing.graph import page_scene
from tests.notebook.display.test_cell_views import cell  # noqa: F401
from tests.notebook.magics.test_magics import run, shell  # noqa: F401

SETUP = """
import time
def score(x):
    time.sleep(0.01)
    return 1 / x
def train(table):
    time.sleep(0.5)
    return len(table)
"""
LONG = "table = dict(a=scale(1))\n" + "".join(f"table[{n}] = {n}\n" for n in range(14)) + "model = train(table)\n"


def graph_in(html):
    return base64.b64decode(re.search(r'alt="Dependency graph[^"]*" src="[^,]*,([^"]*)', html)[1])


def texts_of(picture):
    return [text.text for text in ElementTree.fromstring(picture).iterfind(".//{*}text")]


def test_the_file_of_a_long_cell_is_condensed_with_either_magic(cell, shell, monkeypatch):  # noqa: F811
    # On a busy machine, a print can take long enough to get a box of its own.
    monkeypatch.setattr("mpreg_lab.view.summaries.long_cells._NOTICED_S", 0.49)
    run(shell, SETUP)
    for magic in ("%%mpreg_workflow --assign", "%%mpreg_parallel --graph"):
        with capture_output():
            shell.run_cell(f"{magic} -o run\n{LONG}print(1)\nprint(2)").raise_error()
        ran = shell.user_ns["run"]
        texts = texts_of(ran.to_svg())

        assert any(text.startswith("table: ") for text in texts), magic
        assert texts[-1].endswith("in line 17: model = train(table)"), magic
        assert any(text.startswith("2 lines") for text in texts), magic
        assert ran["model"] == 15
        assert len(ran.frame()) >= 16


def test_joined_lines_are_named_after_their_fit_except_where_nbval_compares_them(cell, shell):  # noqa: F811
    run(shell, "from sklearn.pipeline import make_pipeline\nfrom sklearn.preprocessing import StandardScaler")

    ran = cell(
        "X = scale([[1], [2]])\ns = StandardScaler(copy=bool(X))\nmodel = make_pipeline(s)\nmodel.fit(X)\ns.mean_"
    )

    assert "model.fit(X)" in texts_of(ran.to_svg())
    assert "model.fit(X) …" in [node.name for node in page_scene(ran._drawn, page_px=800).nodes]
    assert not any("fit" in text for node in page_scene(ran._drawn).nodes for text in node.label)


def test_the_table_of_a_loop_has_numbers_where_they_fit_but_no_texts_or_secrets(cell, shell):  # noqa: F811
    run(shell, SETUP + "score_of_the_fitted_model = score\ndef name_of_the_fitted_model(x): return str(score(x))")
    expected = {
        ("value", "score_of_the_fitted_model"): ["0.5", "0.3333"],
        ("value", "score"): ["", ""],
        ("value", "name_of_the_fitted_model"): ["", ""],
        ("password", "score_of_the_fitted_model"): ["", ""],
    }
    for (variable, function), results in expected.items():
        ran = cell(f"for x in [2, 3]:\n    {variable} = {function}(x)\n    print(x, bool({variable}))")
        display = RunDisplay(ran)
        assert display.wait(30)
        (table,) = display.view.state["tables"].values()

        assert [row["results"][0] for row in table["rows"]] == results, (variable, function)
        assert ("0.3333" in texts_of(graph_in(ran.to_html()))) == any(results)


def test_the_table_of_a_parallel_loop_has_its_scores(cell, shell):  # noqa: F811
    run(shell, "def score_of_the_fitted_model(x): return 1 / x")
    loop = "scores = []\nfor x in range(1, 9):\n    scores.append(score_of_the_fitted_model(x))"

    with capture_output():
        shell.run_cell(f"%%mpreg_parallel --graph --always -o run\n{loop}").raise_error()

    assert "0.3333</text>" in shell.user_ns["run"].to_html()
