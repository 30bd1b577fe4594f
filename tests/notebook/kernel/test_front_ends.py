"""What a real kernel learns from the requests of front ends, with and without cell ids."""

import pytest

from tests.notebook.real_kernel import WAIT_S, real_kernel, run_cell

pytestmark = pytest.mark.slow

SETUP = """%load_ext mpreg_lab
%mpreg start 1
import gc, time, weakref
def read(n): return list(range(n))"""


@pytest.fixture(scope="module")
def kernel():
    with real_kernel(SETUP) as client:
        yield client


def send(kernel, code, **metadata):
    content = {"code": code, "silent": False, "allow_stdin": True}
    kernel.shell_channel.send(kernel.session.msg("execute_request", content, metadata=metadata))


def run_in_lab(kernel, code, cell, deleted=()):
    send(kernel, code, cellId=cell, deletedCells=list(deleted))
    reply = kernel.get_shell_msg(timeout=WAIT_S)["content"]
    assert reply["status"] == "ok", reply


@pytest.mark.parametrize(("argument", "is_released"), [("3", True), ("1{n}", False)])
def test_without_ids_repeated_cells_release_their_runs_and_similar_ones_keep_them(kernel, argument, is_released):
    run_cell(kernel, "seen = []")
    for n in range(7):
        run_cell(kernel, f"%%mpreg -o run\nrows = read({argument.format(n=n)})")
        run_cell(kernel, "seen.append(weakref.ref(run))")

    run_cell(kernel, f"gc.collect()\nassert [each() is None for each in seen] == [{is_released}] * 3 + [False] * 4")


def test_a_variable_with_an_underscore_keeps_the_run_of_a_repeated_cell(kernel):
    cell = "%%mpreg -o run\nkept = read(2)"
    run_in_lab(kernel, cell, "repeated")
    run_cell(kernel, "_baseline = run")
    run_in_lab(kernel, cell, "repeated")

    run_cell(kernel, "assert _baseline['kept'] == [0, 1]")


def test_cells_that_are_sent_together_are_no_edits_of_each_other(kernel):
    # The first cell lasts until the others have arrived, as it does after Run All.
    notebook = [
        "time.sleep(1)",
        "df = read(2)",
        "%%mpreg -o first\na = sum(df)",
        "df = read(3)",
        "%%mpreg\nb = sum(df)",
    ]
    for _ in range(2):
        for code in notebook:
            send(kernel, code)
        run_cell(kernel, "assert not first.record.outdated")

    run_cell(kernel, "df = read(2)")
    run_cell(kernel, "%mpreg graph\nassert first.record.outdated")


def test_a_copy_replaces_a_cell_only_if_jupyterlab_has_reported_its_deletion(kernel):
    load = "%%mpreg\nraw = read(4)"
    run_in_lab(kernel, load, "original")
    run_in_lab(kernel, "%%mpreg -o user\ntotal = sum(raw)", "user")

    run_in_lab(kernel, load, "copy")
    run_cell(kernel, "assert not user.record.outdated")
    run_in_lab(kernel, load, "pasted", deleted=["original"])
    run_cell(kernel, "assert user.record.outdated")


@pytest.mark.weekly
def test_without_ids_only_large_runs_of_an_equal_text_leave_the_output_history(kernel):
    run_cell(kernel, "from mpreg_lab import LocalCluster\napart = LocalCluster(1, processes=True)\nnumbers = []")
    try:
        for size in (900_000, 1_100_000, 1_200_000, 1_200_000, 1_200_000, 1):
            run_cell(kernel, f"size = {size}\ndef zeros(n): return bytes(n)")
            run_cell(kernel, "%%mpreg --cluster apart\ndata = zeros(size)")
            run_cell(kernel, "numbers.append(max(Out))")

        run_cell(kernel, "assert [len(Out[n]['data']) for n in numbers if n in Out] == [900_000, *[1_200_000] * 3, 1]")
        heard = []
        kernel.execute_interactive("Out[numbers[1]]", output_hook=heard.append, stop_on_error=False, timeout=WAIT_S)
        assert "was released" in "".join(message["content"].get("text", "") for message in heard)
    finally:
        run_cell(kernel, "apart.stop()")
