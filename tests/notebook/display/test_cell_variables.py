"""The tab Results has each variable of a workflow cell, and leaves large values on their nodes."""

import re
import threading

import numpy as np
import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.client.runs import variables
from mpreg_lab.client.runs.variables import RunVariables
from mpreg_lab.node.entry import client_runs
from mpreg_lab.view.reports.results_tab import ResultsQuery
from tests.notebook.display.test_cell_views import cell  # noqa: F401
from tests.notebook.magics.test_magics import run, shell  # noqa: F401


def page_of(ran, **query):
    tab = RunVariables(ran)
    while (page := tab.page(ran._drawn, ResultsQuery(**query))).is_loading:
        pass
    return page


def listed(ran):
    return [(each.name, each.type_name, each.size) for each in page_of(ran).variables]


@pytest.mark.parametrize("flags", ["--no-assign", "--assign"])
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
    ran = cell("kinds = [kind(x) for x in xs]", "--no-assign")

    assert "int16" in ran.to_html()
    assert [row.texts[2] for row in page_of(ran).items.rows] == ["int8", "int16"]


def test_a_fan_out_of_figures_shows_them(cell, shell):  # noqa: F811
    run(shell, "from matplotlib.figure import Figure\ndef draw(x):\n    return Figure(figsize=(1, 1)).subplots()")
    ran = cell("plots = [draw(x) for x in xs]")
    page = page_of(ran)

    assert [figure.image[:14] for figure in page.figures] == ["data:image/png"] * 2
    assert page_of(ran, version=page.version).figures == []


def saved_html(ran):
    ran.plain = False
    return ran._bundle()["text/html"]


def saved_list(html):
    table = re.search("<th[^>]*>Variable</th>.*?</table>", html)[0]
    return [tuple(re.findall("<td[^>]*>(.*?)</td>", row)) for row in table.split("<tr>")[1:]]


@pytest.fixture
def patient(monkeypatch):
    monkeypatch.setattr(variables, "_SAVING_S", 60)


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("flags", ["--no-assign", "--assign"])
def test_saved_notebooks_and_reports_list_the_variables_without_their_values(cell, flags):  # noqa: F811
    ran = cell(
        "import numpy as np\npin = scale(4711, 3)\nkey = token()\nzeros = np.zeros((pin, len(key)))\nzeros.sum()", flags
    )
    expected = [
        ("✓ pin", "int", ""),
        ("✓ key", "str", "7 characters"),
        ("✓ zeros", "ndarray", "14,133 \N{MULTIPLICATION SIGN} 7"),
    ]

    assert saved_list(saved_html(ran))[:3] == saved_list(ran.to_html())[:3] == expected


def test_the_saved_list_has_failed_variables_and_outlives_the_cluster(cell, shell):  # noqa: F811
    ran = cell("a = scale(1)\nb = scale(None, a)\nc = scale(b)", "")
    run(shell, "%mpreg stop")

    assert [row[1] for row in saved_list(saved_html(ran))[1:]] == ["failed", "skipped"]


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("flags", ["--no-assign", "--assign"])
def test_a_sweep_is_saved_as_a_chart_whatever_the_form_of_its_cell(cell, flags):  # noqa: F811
    chart = ': result by x. Highest 6 at x=2. Lowest 3 at x=1."'
    for text in (
        "ys = [scale(x, 3) for x in xs]",
        "ys = [scale(x, 3) for x in xs]\nz = scale(ys)",
        "import math\nys = [scale(x, 3) for x in xs]\nprint(max(ys))",
        "ys = {x: scale(x, 3) for x in xs}",
        "ys = []\nfor x in xs:\n    ys.append(scale(x, 3))",
        "both = pair()\nys = [scale(x, 3) for x in both]",
        "random.seed(1)\nys = [scale(x, random.choice([3, 3])) for x in xs]",
    ):
        ran = cell(text, flags)

        assert [html.count(chart) for html in (saved_html(ran), ran.to_html())] == [1, 1], text


@pytest.mark.parametrize(("count", "is_saved"), [(20, True), (21, False)])
def test_a_brief_cell_says_if_a_chart_has_too_many_items(cell, count, is_saved, monkeypatch):  # noqa: F811
    monkeypatch.setattr(variables, "_MOST_PLOTTED", 20)
    ran = cell(f"ys = [scale(x) for x in range({count})]\nz = sum(ys)", "")
    ran.record.duration_s = 1.0
    brief = saved_html(ran)
    ran.record.duration_s = 10.0

    assert ("ys: result by x" in brief, "chart of ys would take too long" in brief) == (is_saved, not is_saved)
    assert "ys: result by x" in saved_html(ran)
    assert "ys: result by x" in ran.to_html()


@pytest.mark.parametrize(("count", "is_saved"), [(20, True), (21, False)])
def test_the_same_limit_holds_for_items_that_are_one_step(cell, count, is_saved, monkeypatch):  # noqa: F811
    monkeypatch.setattr(variables, "_MOST_PLOTTED", 20)
    ran = cell(f"random.seed(1)\nys = [scale(x, random.choice([3])) for x in range({count})]", "--assign")
    ran.record.duration_s = 1.0
    brief = saved_html(ran)

    assert ("ys: result by x" in brief, "chart of ys would take too long" in brief) == (is_saved, not is_saved)
    assert "ys: result by x" in ran.to_html()


def test_a_dict_comprehension_is_listed_once_and_a_parameter_can_be_none(cell):  # noqa: F811
    ran = cell("d = {depth: scale(1, 2 if depth else 1) for depth in (None, 2)}\nn = len(d)")

    assert listed(ran) == [("d", "fan-out", "2 items"), ("n", "int", "2")]
    assert [row.texts[1] for row in page_of(ran).items.rows] == ["None", "2"]


def test_a_fan_out_is_copied_with_its_whole_texts(cell):  # noqa: F811
    ran = cell("ys = [scale('ab', 100 * x) for x in xs]")

    copied = page_of(ran, key="ys", target="clipboard").export

    assert [row.split("\t")[2] for row in copied.text.splitlines()] == ["result", "ab" * 100, "ab" * 200]


def test_the_rows_that_were_shown_can_be_copied_after_the_cluster_has_stopped(cell, shell):  # noqa: F811
    ran = cell("ys = [scale(x, 1 / 3) for x in xs]\nz = sum(ys)", "")
    tab = RunVariables(ran)
    tab.items.table(ran._drawn, "ys", float("inf"))
    run(shell, "%mpreg stop")

    assert f"\t{2 / 3}\t" in tab.page(ran._drawn, ResultsQuery("ys", target="clipboard")).export.text


def test_a_saved_table_keeps_its_cents_and_nbval_compares_six_digits(cell):  # noqa: F811
    ran = cell("ys = [scale(x, 2275307.09) for x in xs]", "--no-assign")
    saved = saved_html(ran)

    assert ">2275307.09<" in saved
    assert "| 2.27531e+06" in str(ran._repr_mimebundle_()[1])


@pytest.mark.usefixtures("patient")
def test_nbval_ignores_the_charts_of_a_view(cell):  # noqa: F811
    ran = cell("k = scale(3)\nys = [scale(x, k) for x in xs]", "--no-assign")
    saved = saved_html(ran)
    compared = str(ran._repr_mimebundle_()[1])

    for addition in ("ys: result by x", "Histogram from 3 to 6", ">Variable<", 'timing" alt="Dependency graph'):
        assert (addition in saved, addition in compared) == (True, False), addition


@pytest.mark.parametrize("count", [200, 201])
def test_a_sweep_over_any_number_of_dates_is_a_line(cell, shell, count):  # noqa: F811
    run(
        shell, f"import pandas as pd\ndays = pd.date_range('2024-01-01', periods={count})\ndef month(d): return d.month"
    )
    ran = cell("ys = [month(date) for date in days]", "")

    assert page_of(ran).chart.kind == "line"
    assert "ys: result by date. Highest 7 at date=2024-07-01" in ran.to_html()


def grid():
    return np.arange(3_000_000).reshape(-1, 3)


@pytest.mark.weekly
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
        reply = ran._owner.fetch(ran.id, "big", (0, 10, "")).result()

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


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
def test_the_end_of_a_cell_asks_only_for_the_types_of_smaller_results(cell, shell):  # noqa: F811
    run(shell, "%mpreg stop\n%mpreg start 1 --processes")
    text = "small = bytes(scale(15_000_000))\nlarge = bytes(scale(17_000_000))\nlen(small) + len(large)"
    ran = cell(text, "--no-assign")

    assert saved_list(saved_html(ran))[:2] == [("✓ small", "bytes", "15,000,000 bytes"), ("✓ large", "", "17.0 MB")]
    assert saved_list(ran.to_html())[1] == ("✓ large", "bytes", "17,000,000 bytes")


def words():
    return [str(number) for number in range(300_000)]


@pytest.mark.weekly
@pytest.mark.slow
def test_a_store_describes_its_arrays_and_unpickles_other_large_values_only_when_they_are_chosen(tmp_path):
    steps = [Step("big", "grid"), Step("many", "words"), Step("both", "count", (Ref("big"), Ref("many")))]
    with LocalCluster(1, processes=True, store=tmp_path) as cluster:
        for name, function in {"grid": grid, "words": words, "count": lambda *values: len(values)}.items():
            cluster.register(function, name=name)
        cluster.run(Workflow(steps))
    with LocalCluster(1, store=tmp_path) as cluster:
        ran = cluster.runs[-1]

        assert [type_name for _, type_name, _ in listed(ran)] == ["ndarray", "", "int"]
        assert page_of(ran, key="big", first_row=999_999).value.preview.rows[0][-1] == "2999999"
        assert page_of(ran, key="many").value.size == "300,000 items"


def test_a_download_says_if_it_lacks_large_results(cell):  # noqa: F811
    ran = cell("small = [scale('a', x) for x in xs]\nlarge = [scale('a', 70_000 * x) for x in xs]", "")

    assert page_of(ran, key="small", target="file").export.note == "Downloaded 2 rows."
    assert "missing. For whole ones: run.frame('large')" in page_of(ran, key="large", target="file").export.note


def test_a_page_that_takes_long_is_made_once_although_its_request_is_repeated(monkeypatch):
    requests, made = [], []
    is_repeated = threading.Event()
    on_fetch, excerpt = client_runs.ClientRuns._on_fetch, client_runs._excerpt

    def counting(self, peer, message):
        on_fetch(self, peer, message)
        requests.append(message.u)
        if len(requests) == 3:
            is_repeated.set()

    def slow(value, *rows):
        made.append(is_repeated.is_set())
        assert is_repeated.wait(30)
        return excerpt(value, *rows)

    monkeypatch.setattr(client_runs.ClientRuns, "_on_fetch", counting)
    monkeypatch.setattr(client_runs, "_excerpt", slow)
    monkeypatch.setattr("mpreg_lab.transport.peer._REPEAT_S", 0.05)
    with LocalCluster(1) as cluster:
        ran = cluster.run(Workflow([Step("rows", "echo", ([1, 2],))]))
        ran._owner.fetch(ran.id, "rows", (0, 10, "")).result()

    assert False not in made[1:]  # A further request can still arrive after the page is made.
