"""A workflow cell shows what its steps print, warn and draw."""

import re

import pytest
from IPython.utils.capture import capture_output

from mpreg_lab.notebook.output import step_output
from tests.notebook.magics.test_magics import run, shell  # noqa: F401
from tests.notebook.real_kernel import WAIT_S, real_kernel

SETUP = """
import sys, threading, warnings
go = threading.Event()
def late(x):
    assert go.wait(30)
    print("late", x)
def early(x):
    print("early", x)
    go.set()
def fit(x):
    warnings.warn("no convergence")
%load_ext mpreg_lab
%mpreg start 2
"""


@pytest.fixture
def printed(shell):  # noqa: F811
    def printed(cell):
        with capture_output() as captured:
            shell.run_cell(cell)
        return captured.stdout

    run(shell, SETUP + "%mpreg config view none")
    return printed


def test_prints_follow_the_lines_whichever_step_ends_first(printed):
    cell = "%%mpreg\nxs = sorted([2, 1])\na = [late(x) for x in xs]\nb = early(3)"

    assert printed(cell) == printed("%mpreg rerun") == "late 1\nlate 2\nearly 3\n"


def test_a_cell_that_fails_shows_the_prints_before_the_error(printed):
    assert re.match("early 1\n.*TypeError", printed("%%mpreg --no-assign\na = early(1)\nb = abs(a)"))


def test_a_detached_run_prints_in_the_cell_that_waits_for_it(printed):
    assert printed("%%mpreg --detach\na = early(1)") == ""
    assert printed("%mpreg wait;") == "early 1\n"


def test_text_beyond_the_limit_is_replaced_by_one_note(printed, monkeypatch):
    monkeypatch.setattr(step_output, "MOST_CHARACTERS", 16)

    assert printed("%%mpreg\na = [early(x) for x in range(2)]") == "early 0\nearly 1\n"
    cut = printed("%%mpreg\na = [early(x) for x in range(9)]")
    assert re.fullmatch(r"early 0\nearly 1\n\n.* 16 characters.*print_output.*\n", cut)


def test_a_print_appears_while_later_lines_run(printed):
    printed("import time\ndef after(_):\n    while not sys.stdout.getvalue(): time.sleep(0.01)\n    print('seen')")

    assert printed("%%mpreg --timeout 30\na = early(1)\nb = after(a)") == "early 1\nseen\n"


def test_views_leave_out_the_none_of_a_print(shell, printed):  # noqa: F811
    printed("%%mpreg -o run\na = early(1)\nprint(2)")

    assert shell.user_ns["run"].results == {"a": None, "print(2)": None}
    assert shell.user_ns["run"].shown_results() == {"a": None}


@pytest.mark.weekly
@pytest.mark.slow
@pytest.mark.parametrize("start", ["", "%mpreg start 2 --processes"])
def test_a_kernel_shows_warnings_between_the_prints_and_open_figures_last(start):
    def shown(cell):
        outputs = []
        reply = kernel.execute_interactive(cell, output_hook=lambda m: outputs.append(m["content"]), timeout=WAIT_S * 3)
        assert reply["content"]["status"] == "ok", reply["content"]
        return "".join("<figure>" if "image/png" in each.get("data", ()) else each.get("text", "") for each in outputs)

    draw = "import matplotlib.pyplot as plt\ndef draw(): return plt.plot([1, 2])[0].axes"
    with real_kernel(f"{SETUP}{start}\n{draw}") as kernel:
        text = shown("%%mpreg -o run\nprint(1)\nfits = [fit(x) for x in range(4)]\nax = draw()\nprint(2);")
        assert re.fullmatch("1\n.*UserWarning: no convergence\n(  .*\n)?2\n<figure>", text)  # as in Python
        marks = shown("from mpreg_lab.view.drawing.graph import *\nprint(svg(page_scene(run.record), run.record))")
        assert set(re.findall(r"<title>(\w+)[^<]* has warned", marks)) == {"fits"}
        assert shown("%%mpreg -o run\nax = draw()").count("<figure>") == 1
        assert shown("%%mpreg --plain\nax = draw()").count("<figure>") == 1
        saving = "%%mpreg --assign -o run\nimport io\nax = draw()\nax.figure.savefig(io.BytesIO())"
        assert shown(saving).count("<figure>") == 1
        assert shown("print(run.shown_results())") == "{}\n"


def test_a_last_value_that_needs_no_step_is_shown(printed):
    assert printed("%%mpreg\nk = 4\nearly(k)\nk / 2") == "early 4\n2.0\n"
    assert printed("%%mpreg\nk = 4\nearly(k)\nk / 2;") == "early 4\n"


def test_a_cached_line_prints_again_and_a_cached_loop_does_not(shell, printed):  # noqa: F811
    cell = "%%mpreg --cache -o run\ntotal = 0\nfor x in range(2):\n    total += x\n    print(x)\n"
    cell += "a = [early(x) for x in range(200)]"
    expected = "0\n1\n" + "".join(f"early {x}\n" for x in range(200))
    loop = "import mpreg_lab\nfound = mpreg_lab.parallel_map(early, [-1], cache=True, threads=True)"

    assert printed(cell) == printed(cell) == expected
    assert {step.status for step in shell.user_ns["run"].record.steps.values()} == {"cached"}
    assert (printed(loop), printed(loop)) == ("early -1\n", "")


def test_a_result_that_was_cached_without_output_says_how_to_get_it(printed):
    printed("from mpreg_lab import Step, Workflow\ncluster.run(Workflow([Step('b', 'early', (7,), cache=True)]))")
    cell = "%%mpreg --cache\na = early(7)"

    note = re.fullmatch("line 2: cached with no output.*: (%mpreg .*)\n", printed(cell))

    assert printed(note[1]) == printed(cell) == "early 7\n"


@pytest.mark.parametrize("last", ["report", "Report()", "[report, size]"])
def test_the_last_value_is_shown_after_the_variables_are_assigned(shell, printed, last):  # noqa: F811
    run(shell, "class Report:\n    __repr__ = lambda self: f\"size {eval('size')}\"\nreport, size = Report(), 0")

    assert "size 2" in printed(f"%%mpreg --assign\ndef two():\n    return 2\nearly(1)\nsize = two()\n{last}")
    run(shell, "size = 0")
    assert "size 2" in printed("%mpreg rerun")
