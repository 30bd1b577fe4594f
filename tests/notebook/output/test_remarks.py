"""In a kernel, a warning about a result stands apart and is in the saved header. Advice on speed is given once."""

import textwrap

import nbformat
import pytest

from mpreg_lab import terminal
from mpreg_lab.testing.saved_outputs import CellComparison
from mpreg_lab.view.summaries.alerts import alerts
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepTable
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind
from mpreg_lab.workflow.steps.output_codec import as_error, encode
from tests.notebook.real_kernel import WAIT_S, real_kernel

SETUP = """
%load_ext mpreg_lab
%mpreg start 2
import time, warnings
from mpreg_lab.notebook.output import cell_findings
seen = []
def nap(x):
    time.sleep(0.6)
    return x
def hashed(x): return hash(x)
"""
ALERT = "1 warning"
COPY = """%%mpreg --no-assign
import operator
def hide(items): return len(operator.iadd(items, [0]))
n = hide(seen)
print('appended')"""


@pytest.fixture(scope="module")
def outputs_of():
    with real_kernel(SETUP) as kernel:

        def outputs_of(code):
            outputs = {}

            def keep(message):
                if message["msg_type"] in ("stream", "display_data", "update_display_data", "execute_result"):
                    content = message["content"]
                    outputs[content.get("transient", {}).get("display_id", len(outputs))] = content

            reply = kernel.execute_interactive(textwrap.dedent(code), output_hook=keep, timeout=WAIT_S)
            assert reply["content"]["status"] == "ok", reply["content"]
            return list(outputs.values())

        yield outputs_of


def html(outputs):
    return "".join(output.get("data", {}).get("text/html", "") for output in outputs)


def stream(outputs, name="stdout"):
    return "".join(output["text"] for output in outputs if output.get("name") == name)


def test_a_warning_is_no_print_and_only_its_own_header_has_it(outputs_of):
    outputs = outputs_of(COPY)

    warnings = [each["data"]["text/plain"] for each in outputs if terminal.is_warning(each.get("data", {}))]
    assert any("has changed a copy of 'seen'" in text for text in warnings)
    assert stream(outputs) == "appended\n"
    assert ALERT in html(outputs)
    assert ALERT not in html(outputs_of("%%mpreg\nsize = abs(1)"))


def test_a_cell_that_captures_its_output_gets_the_text(outputs_of):
    outputs_of(f"%%capture captured\n{COPY}")

    assert "has changed a copy of 'seen'" in stream(outputs_of("print(captured.stdout)"))


def test_a_python_warning_is_in_the_header_unless_a_filter_ignores_it(outputs_of):
    outputs_of("%env PYTHONHASHSEED=random")  # With a fixed seed, `hash` would be safe.
    outputs_of("%mpreg start 1 --processes --name other --as other")
    try:
        outputs = outputs_of("%%mpreg -c other\ncode = other.submit(hashed, 'a').result()")
        assert "CopyWarning: hashed() uses hash()" in stream(outputs, "stderr")
        assert ALERT in html(outputs)
        outputs_of("warnings.filterwarnings('ignore', '.*uses hash')\ndef hashed_too(x): return hash(x)")
        assert ALERT not in html(outputs_of("%%mpreg -c other\ncode = other.submit(hashed_too, 'a').result()"))
    finally:
        outputs_of("%mpreg stop other")


@pytest.mark.parametrize(("kind", "count"), [(NoticeKind.REPEATED_DRAWS, 1), (NoticeKind.COSTLY_COPIES, 0)])
def test_only_the_notices_about_results_are_in_the_header(kind, count):
    record = RunRecord(StepTable(["a"], ["f"], [()], [()]))
    record.table.printed[0] = as_error(encode(Notice(kind, ("f",), "a sentence", category="CopyWarning")))
    record.end(RunStatus.DONE, 1.0)

    assert [alert.details for alert in alerts(record)] == ["a sentence"] * count


def test_a_workflow_cell_names_one_of_its_slow_loops_each_time(outputs_of):
    outputs_of("cell_findings.SLOW_LOOP_S = 0.0")
    loop = "{0} = 0\nfor {0}_item in range(2):\n    {0} = nap({0})\n"

    for _ in range(2):
        printed = stream(outputs_of("%%mpreg\n" + loop.format("left") + loop.format("right")))
        assert printed.count("is one step") == 1


def test_a_parallel_cell_gives_one_piece_of_advice(outputs_of):
    loop = "for _ in range(3):\n    state = nap(state)\n"

    assert html(outputs_of(f"%%mpreg_parallel --always\nstate = 0\n{loop}{loop}")).count("mpreg-advice") == 1


def test_nbval_takes_a_highlighted_warning_for_its_print(outputs_of):
    (data, *_) = [each["data"] for each in outputs_of(COPY) if terminal.is_warning(each.get("data", {}))]
    compare = CellComparison(lambda new, saved: new == saved)

    def printed(text):
        return nbformat.v4.new_output("stream", name="stdout", text=text)

    saved = [printed("a\nb\n"), nbformat.v4.new_output("display_data", data)]

    assert compare([printed(f"a\n{data['text/plain']}\nb\n")], saved)
    assert compare(saved, [printed(f"a\n{data['text/plain']}\nb\n")])
    assert compare([printed("a\nb\n")], saved)  # A later release may not need the warning.
    assert not compare([printed("a\nc\n")], saved)
    assert not compare([printed("a\nanother warning\nb\n")], saved)
