"""The output of a re-run from the view goes to the cell of that view, whatever another cell does meanwhile."""

import pytest

from tests.notebook.real_kernel import WAIT_S, real_kernel

SETUP = """
%load_ext mpreg_lab
%mpreg start 2
import contextlib, io, os, time
from mpreg_lab.notebook.display import run_display
def until(condition):
    while not condition():
        time.sleep(0.01)
class Chart:
    def _ipython_display_(self):
        display("the chart")
written = []
write = run_display.RunDisplay._write_output
run_display.RunDisplay._write_output = lambda *args: (write(*args), written.append(1))
"""
CELL = """%%mpreg_workflow
price = parse(text)
print("costs", price)
display({"shown": price})
"""
REPAIR = """
def parse(text):
    until(lambda: os.path.exists(go))
    print("parsed")
    return float(text.replace(",", "."))
go = os.path.join(folder, str(len(cluster.runs)))
[live] = [each for each in run_display._displayed if each._run is cluster.runs[-1]]
written.clear()
live._rerun_failed()
"""
GO = "open(go, 'w').close()"


@pytest.fixture(scope="module")
def kernel(tmp_path_factory):
    with real_kernel(f"{SETUP}folder = {str(tmp_path_factory.mktemp('repair'))!r}") as client:
        yield client


def texts_by_cell(kernel, cells):
    """Run cells, and return the text that each has received by the end of the last."""
    requests = [kernel.execute(cell, stop_on_error=False) for cell in cells]
    texts = dict.fromkeys(requests, "")
    while True:
        message = kernel.get_iopub_msg(timeout=WAIT_S)
        request, content = message["parent_header"].get("msg_id"), message["content"]
        if request in texts and message["msg_type"] in ("stream", "display_data"):
            texts[request] += content.get("text") or content["data"].get("text/plain", "")
        if request == requests[-1] and content.get("execution_state") == "idle":
            return list(texts.values())


@pytest.mark.parametrize(
    "other",
    [
        f"%%capture caught\n{GO}\nuntil(lambda: written)",
        f"with contextlib.redirect_stdout(io.StringIO()) as caught:\n {GO}\n until(lambda: written)",
    ],
)
def test_a_capture_in_another_cell_does_not_get_it(kernel, other):
    broken = "text = '2,5'\ndef parse(text):\n    return float(text)"
    check = "print(repr(getattr(caught, 'stdout', '') or getattr(caught, 'outputs', 0) == [] or caught.getvalue()))"

    _, own, _, others, caught = texts_by_cell(kernel, [broken, CELL + "[price, 'last']", REPAIR, other, check])

    assert own.endswith("parsed\ncosts 2.5\n{'shown': 2.5}[2.5, 'last']")
    assert others == ""
    assert caught in ("True\n", "''\n")


def test_a_value_that_displays_itself_comes_after_the_capture(kernel):
    broken = "text = '2,5'\ndef parse(text):\n    return float(text)\ndef chart(price):\n    return Chart()"
    waits = "any('wait_for' in str(frame) for frame in sys._current_frames().values())"
    other = f"%%capture\nimport sys\n{GO}\nuntil(lambda: {waits} and live._run.done)"

    own = texts_by_cell(kernel, [broken, CELL + "chart(price)", REPAIR, other, "until(lambda: written)"])[1]

    assert own.endswith("'the chart'")
