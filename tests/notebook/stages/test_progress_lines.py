"""The progress lines of several steps overwrite each other, as in plain Python."""

import pytest
from IPython.utils.capture import capture_output

from tests.notebook.magics.test_magics import run
from tests.notebook.output import test_cell_findings

shell = test_cell_findings.shell
notebook = test_cell_findings.notebook


@pytest.mark.parametrize("form", ["at {:<3}\r", "\rat {:<3}"])
def test_stages_and_fan_outs_keep_the_carriage_returns_at_the_ends_of_their_output(notebook, form):
    run(notebook, f"def show(n): print({form!r}.format(n), end='')")
    loop = "size = 0\nfor n in (100, 5):\n    k = count([n])\n    size += k\n    show(n)"

    for cell in (loop, "done = [show(n) for n in (100, 5)]"):
        with capture_output() as captured:
            notebook.run_cell(f"%%mpreg -o run --assign\n{cell}").raise_error()

        assert captured.stdout == form.format(100) + form.format(5), cell
        steps = notebook.user_ns["run"].record.steps.values()
        assert [step.printed for step in steps if step.printed] == ["at 100", "at 5"], cell
