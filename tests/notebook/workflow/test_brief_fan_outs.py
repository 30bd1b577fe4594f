"""Fan-outs of many brief items whose arguments are more than plain data. Their node watches them batch by batch."""

import numpy as np
import pytest
from IPython.utils.capture import capture_output

from tests.notebook.magics import test_magics
from tests.notebook.magics.test_magics import run

shell = test_magics.shell

COUNT = 400
NOTEBOOK = f"""
import numpy as np
N = {COUNT}
data = np.arange(6.0)
seen = []
class Probe:
    def __reduce__(self):
        with open(LOG, "a") as log:
            log.write("read\\n")
        return Probe, ()
probes = [Probe()]
def total(values, offset=0):
    return float(values.sum()) + offset + len(probes)
def spoil_late(values, n):
    spoil = getattr(values, "fi" + "ll")
    return spoil(0) if n == N - 7 else values[1]
def note_late(values, n):
    note = getattr(seen, "app" + "end")
    return note(n) if n == N - 7 else values[1]
def inverse(values, n):
    return float(values[1]) / (n - 333)
"""
CELLS = [
    "out = [total(data * n) for n in range(N)]",
    "out = [total(data, offset=n) for n in range(N)]",
    "out = [np.median(data + n) * 2 for n in range(N)]",
    "first = np.sum(data)\nout = []\nfor n in range(N):\n    out.append(np.cumsum(data)[n % 6] + first)",
    "out = [f(data) for f in [np.min, np.max, total, lambda values: values[2]] * (N // 4)]",
    "rows = [np.add(data, n) for n in range(N)]\nout = [total(row, offset=1) for row in rows]",
]


@pytest.fixture(params=["", "--processes"])
def log(request, shell, tmp_path, assume):
    # On a busy machine, the items would not count as brief, and would form no batches.
    assume("items are batched", "batches stay whole")
    log = tmp_path / "reads"
    run(shell, f"%mpreg start 1 {request.param}\nLOG = {str(log)!r}\n{NOTEBOOK}")
    return log


def said(shell, cell):
    with capture_output() as output:
        result = shell.run_cell(f"%%mpreg_workflow --assign -o done\n{cell}", store_history=True)
    return result, output.stdout + output.stderr


@pytest.mark.weekly
@pytest.mark.slow
def test_the_results_are_those_of_python(shell, log):
    for cell in CELLS:
        run(shell, cell)
        expected = shell.user_ns.pop("out")

        result, text = said(shell, cell)

        assert result.success, cell
        assert shell.ev("out") == expected, cell
        assert list(map(type, shell.ev("out"))) == list(map(type, expected)), cell
        assert "changed" not in text, cell


@pytest.mark.slow
def test_the_variables_of_the_function_are_not_read_for_each_item(shell, log):
    log.write_text("")

    said(shell, CELLS[0])

    assert shell.ev("out") == [15.0 * n + 1 for n in range(COUNT)]
    assert len(log.read_text().splitlines()) < COUNT


@pytest.mark.weekly
@pytest.mark.slow
def test_a_late_item_that_changes_something_or_fails_is_noticed(shell, log):
    _, text = said(shell, "out = [spoil_late(data, n) for n in range(N)]")
    assert "'data'" in text
    assert shell.ev("out") == [1.0] * (COUNT - 7) + [None] + [0.0] * 6
    assert not shell.ev("data").any()
    shell.user_ns["data"] = np.arange(6.0)

    _, text = said(shell, "out = [note_late(data, n) for n in range(N)]")
    assert "'seen'" in text or shell.ev("seen") == [COUNT - 7]

    result, _ = said(shell, "out = [inverse(data, n) for n in range(N)]")
    assert not result.success
    assert list(shell.ev("done.errors")) == ["out[333]"]
    assert shell.ev("done['out[334]']") == 1.0
