"""The view of a workflow cell has its lines and its words, and no value that the cell only assigns."""

import json
import re
import signal

import pytest
from IPython.utils.capture import capture_output

from mpreg_lab.notebook.display.run_display import RunDisplay
from mpreg_lab.view.drawing.graph import page_scene
from mpreg_lab.view.reports.state import Wanted
from mpreg_lab.view.summaries import cell_lines
from tests.notebook.magics.test_magics import run, shell  # noqa: F401

SETUP = """
%mpreg start 2
import random
def scale(x, factor=1):
    return x * factor
def pair():
    return 1, 2
def token():
    return "".join(["hush", "-", "42"])
K, xs, seen, more = 1, [1, 2], [], []
"""
LOOP = "total = 0\nfor x in xs:\n    y = scale(x + 0 * total, K)\n    total += y\n"
"""It is one step, because each call reads the sum."""


@pytest.fixture
def cell(shell):  # noqa: F811
    """Run a workflow cell, and return its run."""

    def cell(text, flags="--assign", cell_id=None):
        with capture_output() as cell.captured:
            shell.run_cell(f"%%mpreg -o run {flags}\n{text}", cell_id=cell_id)
        return shell.user_ns["run"]

    run(shell, SETUP)
    return cell


def boxes_of(ran):
    return [(" ".join(box.label), *box.below) for box in page_scene(ran._drawn).nodes]


def reasons_of(ran):
    return [step.cache.why for step in ran._drawn.steps.values() if step.cache and step.cache.why]


def test_a_box_is_a_line_or_an_item_and_has_its_code(cell):
    expected = {
        "d = dict(pair=pair)\nd['n'] = 2\nd = dict(d)\nprint(len(d))": [
            ("d", "dict(pair=pair)"),
            ("d['n']", "2"),
            ("d", "dict(d)"),
            ("print(len(d))",),
        ],
        LOOP + "total + 1": [("for x in xs:", "lines 3\N{EN DASH}5", "one step: 'total'…"), ("total + 1",)],
        "a, b = pair()\nc = a + b": [("a, b", "pair()"), ("c", "a + b")],
        "out = []\nfor k in range(20):\n    out.append(scale(k))": [("out", "20 \N{MULTIPLICATION SIGN} scale")],
        "d = {k: scale(k) for k in range(20)}": [("d", "20 \N{MULTIPLICATION SIGN} scale")],
        "a = pair()\nb = [scale(k + 1) for k in a]": [("a", "pair()"), ("k=1", "b[0]: scale"), ("k=2", "b[1]: scale")],
        # A function of the user can run at the same time as other arguments.
        "a = scale(1)\nb = max(scale(a), 2)": [("a", "scale(1)"), ("scale(a)",), ("b", "max(scale(a), 2)")],
    }
    for text, boxes in expected.items():
        assert boxes_of(cell(text)) == boxes, text


def test_helper_steps_are_in_no_view_but_keep_their_names(cell, shell):  # noqa: F811
    ran = cell(LOOP + "twice = scale(total, 2)")

    assert repr(ran) == "Run(2 steps: 2 done)"
    assert "2 steps: 2 done" in repr(run(shell, "%mpreg runs"))
    assert ran._drawn.table.needs == [(), (0,)]
    assert "variable" not in ran.to_svg() + ran.to_mermaid() + ran.to_trace() + ran._repr_mimebundle_()[0]["text/plain"]
    assert set(ran.events().step.dropna()) == {"(for x in xs: …)", "twice"}
    assert (ran["y"], ran["total"]) == (2, 3)
    assert {"x", "y", "total"} < set(ran.frame().index)
    assert cell(LOOP + "scale(total)", "--cache --dry-run").headline.startswith("2 of 2 steps will run")


def test_a_helper_step_that_fails_has_a_box(cell):
    ran = cell("a = scale(0)\nb = scale(1 / a)")

    assert repr(ran) == "Run(3 steps: 1 done, 1 failed, 1 skipped)"
    assert boxes_of(ran)[1] == ("1 / a",)


@pytest.mark.parametrize(("most", "needs"), [(3, 3), (2, 1)])
def test_a_line_after_a_helper_needs_the_items_before_it(cell, monkeypatch, most, needs):
    monkeypatch.setattr(cell_lines, "_MOST_NEEDS", most)

    drawn = cell("d = {k: scale(k) for k in range(3)}\nn = len(d)")._drawn

    assert len(drawn.steps["n"].plan.needs) == needs


def test_the_variables_of_a_statement_cost_the_cache_nothing_and_count_as_cached(cell):
    first, second = cell(LOOP, "--cache --assign"), cell(LOOP, "--cache --assign")

    assert [name for name, step in first.record.steps.items() if step.cache] == ["(for x in xs: …)"]
    assert {step.status for step in second.record.steps.values()} == {"cached"}


def test_a_variable_of_a_statement_is_not_copied_and_later_lines_do_not_change_it(cell, shell):  # noqa: F811
    counted = (
        "class Box(list):\n    def __reduce_ex__(self, _):\n        copies.append(1)\n        return Box, ([*self],)"
    )
    run(
        shell,
        f"copies = []\n{counted}\ndef grown(box):\n    box.append(2)\n    return len(box)\ncluster.register(grown)",
    )
    block = "for x in xs:\n    box = Box([1])\n{}"

    def copies_for(statements):
        run(shell, "copies.clear()\n%mpreg config view none")
        cell(block.format(statements) + "x", "")
        return len(shell.user_ns["copies"])

    assert copies_for("") == copies_for("    a = b = c = box\n")
    run(shell, "del Box.__reduce_ex__")  # Its count would be a race between the lines below.
    ran = cell(block.format("n = grown([*box])\nbox.append(3)\nm = len(box)"), "")
    assert (ran["box (1)"], ran["box"], ran["n"]) == ([1], [1, 3], 2)


@pytest.mark.parametrize(
    ("text", "flags"),
    [
        ("key = token()\nn = len(key)", "--assign"),
        ("key = token()", "--assign"),
        ("keys = [token() for _ in xs]\nprint(1)", "--assign"),
        ("import os\nkey = token()", ""),
        ("for _ in xs:\n    key = token()\nscale(1)", ""),
        ("n = len(known)", "--assign"),
        ("key = os.environ['SERVICE_KEY']", ""),
        ("keys = os.environ['SERVICE_KEY'].split(',')\nsizes = [len(key) for key in keys]", "--assign"),
        ("urls = [a + os.environ['SERVICE_KEY'] for a in 'ab']\nsizes = [len(url) for url in urls]", "--assign"),
    ],
)
def test_a_value_that_is_only_assigned_is_in_no_output(cell, shell, text, flags, monkeypatch):  # noqa: F811
    monkeypatch.setenv("SERVICE_KEY", "hush-42abc,hush-42def")
    run(shell, "import os\nknown = token()")
    ran = cell(text, flags)
    live = RunDisplay(ran)
    assert live.wait(30)

    shown = [cell.captured.stdout, [output.data for output in cell.captured.outputs], live.view.get_state()]
    ran.plain = False
    live.release()

    assert "hush-42" not in json.dumps([*shown, ran._repr_mimebundle_()])


@pytest.mark.parametrize(
    "text",
    [
        "%%mpreg\nsizes = [len(key) for key in keys]",
        "%%mpreg --assign\nsizes = [len(key) for key in keys]\nsizes",
        "import mpreg_lab\nsizes = mpreg_lab.parallel_map(len, keys)",
        "import mpreg_lab\nsizes = mpreg_lab.parallel_map(len, keys * 600)",
    ],
)
def test_a_key_from_the_environment_is_masked_in_the_table_and_the_chart_of_a_fan_out(shell, text, monkeypatch):  # noqa: F811
    monkeypatch.setenv("FIRST_KEY", "hush-42abc")
    monkeypatch.setenv("SECOND_KEY", "hush-42defg")
    run(shell, SETUP + "import os\nkeys = [os.environ['FIRST_KEY'], os.environ['SECOND_KEY']]")
    with capture_output() as captured:
        shell.run_cell(text).raise_error()
    ran = run(shell, "%mpreg run")
    ran.plain = False
    report = ran.to_html()

    shown = [captured.stdout, [output.data for output in captured.outputs], ran._repr_mimebundle_(), report]

    assert "hush-42" not in json.dumps(shown)
    assert "SECOND_KEY" in report


def test_a_click_shows_a_value_that_is_only_assigned(cell):
    ran = cell("key = token()")
    live = RunDisplay(ran)
    assert live.wait(30)

    for wanted in (Wanted(parts=frozenset(["Results"])), Wanted(steps=frozenset([0]))):
        live.view.look("page", wanted)
        assert "hush-42" in json.dumps(live.view.detail)
        live.view.look("page", Wanted())
        assert "hush-42" not in json.dumps(live.view.detail)
    live.release()
    assert ran.results == {"key": "hush-42"}


def test_a_number_that_has_changed_is_only_sent_after_a_click(cell, shell):  # noqa: F811
    for pin in (4711004711, 4712004712):
        run(shell, f"K = {pin}")
        ran = cell("a = scale(0, K)", "--assign --cache")
    live = RunDisplay(ran)
    assert live.wait(30)

    assert "4712004712" not in json.dumps(live.view.get_state())
    live.view.look("page", Wanted(steps=frozenset([0])))
    assert live.view.detail["steps"]["0"]["changes"].endswith("+ 4712004712")
    live.release()


def test_a_cell_of_steps_shows_its_result_once(cell):
    def shown():
        return cell.captured.stdout + "".join(output.data["text/plain"] for output in cell.captured.outputs)

    for text in ("key = token()", "key = token()\nkey", "token()", "key = token()\nn = len(key)\nkey, n"):
        cell(text, "--no-assign")
        assert shown().count("hush-42") == 1, text


def test_the_saved_view_has_one_closed_section_or_only_its_first_line(cell, shell):  # noqa: F811
    def before_section(ran):
        ran.plain = False
        html = ran._repr_mimebundle_()[0]["text/html"]
        assert re.findall("<details[^>]*>", html) == ["<details>"]
        return html.partition("</summary>")[0]

    assert "<img" in before_section(cell("a = scale(1)\nprint(a)"))
    run(shell, "%mpreg config finished folded")
    first_line = before_section(cell("a = scale(1)\nprint(a)"))
    assert "2 steps: 2 done" in first_line
    assert "<img" not in first_line


def test_reasons_name_variables_and_lines(cell, shell):  # noqa: F811
    lines = "lines 3\N{EN DASH}5"
    cases = [
        ("a = scale(2, K)", "K += 1", None, ["`K` changed"]),
        ("b = scale(2, factor=K)", "K += 1", None, ["`K` changed"]),
        ("c = scale(2, 70)", "", ("70", "71"), ["argument `factor` changed"]),
        ("d = scale(3)\nd = d + K\nd = scale(d, -1)", "K += 1", None, ["`K` changed", "`d` changed"]),
        ("e = scale(3)\nf = e + 70", "", ("+", "-"), ["line 3 changed"]),
        (LOOP, "", ("+=", "-="), [f"{lines} changed"]),
        ("for g in xs:\n    seen.append(K)\n    more.append(g)", "K += 1; seen, more = [], []", None, ["`K` changed"]),
    ]
    for text, change, edit, expected in cases:
        cell(text, "--cache --assign")
        run(shell, change)
        ran = cell(text.replace(*edit) if edit else text, "--cache --assign")

        assert reasons_of(ran) == expected, text
        assert boxes_of(ran)[-1][-1] == expected[-1].replace("`", ""), text


def test_a_step_is_only_compared_with_its_own_cell(cell):
    def reasons(text, cell_id=None, name=""):
        return reasons_of(cell(text, f"{name} --cache", cell_id))

    edited = ["argument `x` changed"]
    assert reasons("a = scale(1)", "first") == reasons("a = scale(2)", "second") == ["new"]
    assert reasons("a = scale(3)", "first") == edited
    # Without ids, as in nbconvert.
    assert reasons("b = scale(4)\nc = scale(5)") == reasons("b = scale(6)\nd = scale(7)") == ["new", "new"]
    assert reasons("b = scale(8)\nc = scale(5)") == edited
    assert reasons("e = scale(9)", "third", "sums") == ["new"]
    assert reasons("e = scale(10)", "fourth", "sums") == edited


def test_a_copy_of_a_cell_continues_from_the_original(cell, shell):  # noqa: F811
    cell("a = scale(1, K)", "--cache", "original")
    run(shell, "K = 2")

    assert reasons_of(cell("a = scale(1, K)", "--cache", "copy")) == ["`K` changed"]


def test_an_interrupt_outside_of_the_run_shows_no_frames(cell, shell):  # noqa: F811
    class Stops:
        def __repr__(self):
            signal.raise_signal(signal.SIGINT)

    shell.user_ns["stops"] = Stops()

    cell("a = scale(1)\nstops")

    assert "KeyboardInterrupt" in cell.captured.stdout
    assert "mpreg_lab" not in cell.captured.stdout
