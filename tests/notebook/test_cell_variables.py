"""The tab Results has each variable of a workflow cell, and leaves large values on their nodes."""

import re
from types import SimpleNamespace

import numpy as np
import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.client.runs.variables import RunVariables
from mpreg_lab.node.entry import client_runs
from mpreg_lab.testing.plugin import pytest_collectstart
from mpreg_lab.view.reports.results_tab import ResultsQuery
from tests.notebook.test_cell_views import cell  # noqa: F401
from tests.notebook.test_magics import run, shell  # noqa: F401


def page_of(ran, **query):
    variables = RunVariables(ran)
    while (page := variables.page(ran._drawn, ResultsQuery(**query))).is_loading:
        pass
    return page


def listed(ran):
    return [(each.name, each.type_name, each.size) for each in page_of(ran).variables]


@pytest.mark.parametrize("flags", ["", "--assign"])
def test_the_variables_are_listed_once_in_the_order_of_the_cell(cell, flags):  # noqa: F811
    ran = cell(
        "import math\nz = scale(2)\nn = 3\nb, a = pair()\nz = scale(z, n)\nprint(z)\n"
        "ys = [scale(x, z + 1) for x in xs]\nd = dict(k=a)\nd['n'] = 2\nif a > 5:\n    never = 1",
        flags,
    )

    assert listed(ran) == [
        ("n", "int", "3"),
        ("b", "int", "1"),
        ("a", "int", "2"),
        ("z", "int", "6"),
        ("ys", "fan-out", "2 items"),
        ("d", "dict", "2 items"),
    ]
    assert page_of(ran).chart.title == "result by x"
    assert page_of(ran, key="d").value.preview.rows == (("k", "2"), ("n", "2"))


def test_sorting_the_results_afterwards_does_not_move_them_to_other_parameters(cell):  # noqa: F811
    ran = cell("ys = [scale(x, 3) for x in xs]", "")
    before = ran.to_html()
    ran["ys"].sort(reverse=True)

    assert ran.to_html() == before
    assert ran["ys"] == [6, 3]

    joined = cell("random.seed(1)\nys = [scale(x, 3) + 0 * random.random() for x in xs]")
    joined["ys"].sort(reverse=True)
    page = page_of(joined, key="ys")

    assert (page.chart, page.value.preview.text) == (None, "[6.0, 3.0]")


def test_a_variable_without_a_value_says_why(cell):  # noqa: F811
    ran = cell("a = scale(None)\nb = scale(a)")

    assert page_of(ran, key="b").note == "It has no value, because a has failed."


def test_a_list_that_is_one_step_has_a_table_and_a_chart(cell):  # noqa: F811
    ran = cell("random.seed(1)\nys = [scale(x, 3) + 0 * random.random() for x in xs]")

    assert [mark.text for mark in page_of(ran, key="ys").chart.marks] == ["x=1: result 3", "x=2: result 6"]


def test_a_fan_out_of_data_types_has_a_report_and_a_table(cell, shell):  # noqa: F811
    run(shell, "import numpy as np\ndef kind(x):\n    return np.dtype(f'i{x}')")
    ran = cell("kinds = [kind(x) for x in xs]", "")

    assert "int16" in ran.to_html()
    assert [row.texts[2] for row in page_of(ran).items.rows] == ["int8", "int16"]


def test_a_fan_out_of_figures_shows_them(cell, shell):  # noqa: F811
    run(shell, "from matplotlib.figure import Figure\ndef draw(x):\n    return Figure(figsize=(1, 1)).subplots()")
    ran = cell("plots = [draw(x) for x in xs]")
    page = page_of(ran)

    assert [figure.image[:14] for figure in page.figures] == ["data:image/png"] * 2
    assert page_of(ran, version=page.version).figures == []


def test_reports_and_saved_notebooks_have_the_chart_of_a_sweep_except_in_nbval(cell, monkeypatch):  # noqa: F811
    ran = cell("ys = [scale(x, 3) for x in xs]", "")

    assert 'alt="ys: result by x. Highest 6 at x=2. Lowest 3 at x=1."' in ran.to_html()
    ran.plain = False
    saved = ran._repr_mimebundle_()["text/html"]
    monkeypatch.setenv("PYTEST_CURRENT_TEST", "old.ipynb::Cell 1 (call)")
    notebook = SimpleNamespace(sanitize_patterns={})
    pytest_collectstart(notebook)
    ((pattern, replacement),) = notebook.sanitize_patterns.items()

    assert re.subn(pattern, replacement, saved) == (ran._repr_mimebundle_()["text/html"], 1)


def grid():
    return np.arange(3_000_000).reshape(-1, 3)


@pytest.mark.slow
def test_a_large_value_stays_on_its_node(monkeypatch):
    received = []
    excerpt = client_runs._excerpt
    monkeypatch.setattr(
        client_runs, "_excerpt", lambda value, *rows: received.append(value.size_bytes) or excerpt(value, *rows)
    )
    with LocalCluster(2, processes=True) as cluster:
        cluster.register(grid)
        cluster.register(len)
        ran = cluster.run(Workflow([Step("big", "grid"), Step("rows", "len", (Ref("big"),))]))
        reply = ran._owner.fetch(ran.id, "big", (0, 10)).result()

        assert listed(ran) == [("big", "ndarray", "1,000,000 \N{MULTIPLICATION SIGN} 3"), ("rows", "int", "1000000")]
        assert page_of(ran, key="big", first_row=999_999).value.preview.rows == (
            ("999999", "2999997", "2999998", "2999999"),
        )
        assert max(reply.size_bytes, *received, 0) < 10_000
        assert "big" not in ran._arrived.payloads


@pytest.mark.slow
def test_a_list_that_is_one_step_says_why_it_is_gone_after_the_cluster_has_stopped(cell, shell):  # noqa: F811
    run(shell, "%mpreg stop\n%mpreg start 1 --processes")
    ran = cell("random.seed(1)\nys = [scale(x) + random.random() for x in xs]\nz = scale(ys)", "")
    run(shell, "%mpreg stop")
    page = page_of(ran, key="ys")

    assert "before the cluster was stopped" in page.note
    assert [each.name for each in page.variables] == ["ys", "z"]
