"""Loops that call Numba's functions are parallel. `.ci/run weekly` installs the library."""

import subprocess
import sys

import pytest

from tests.notebook.parallel.comparing import open_notebook

pytestmark = pytest.mark.weekly

LOOP = "%%mpreg_parallel --always\nout = [compiled(i) + 0 * slow(i) for i in range(4)]"


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    pytest.importorskip("numba")
    with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 1 --processes") as notebook:
        yield notebook


def test_a_compiled_function_can_call_imported_draws(notebook):
    notebook.begin("""
        from numba import njit
        from numpy.random import rand
        from random import gauss, random as uniform
        @njit
        def compiled(i):
            return rand() + gauss(0.0, 1.0) + uniform()
    """)

    seen = notebook.run(LOOP)

    assert (seen.error, seen.here, seen.said) == (None, 0, "")
    assert len(set(notebook.shell.user_ns["out"])) == 4


@pytest.mark.parametrize("decorator", ["njit", "njit('int64(int64)')", "vectorize", "vectorize(['int64(int64)'])"])
def test_a_function_can_be_defined_again(notebook, decorator):
    notebook.begin("import gc\nfrom numba import njit, vectorize")
    for offset, call in ((1, ""), (2, "compiled(0)"), (3, "compiled(0)")):
        notebook.run(f"@{decorator}\ndef compiled(i): return np.abs(i) + {offset}\n{call}\ngc.collect()")

        seen = notebook.run(LOOP)

        assert (seen.error, seen.here, seen.reasons) == (None, 0, ())
        assert notebook.shell.user_ns["out"] == list(range(offset, offset + 4))


@pytest.mark.parametrize("decorator", ["njit", "njit('int64(int64)')", "vectorize", "vectorize(['int64(int64)'])"])
def test_a_function_keeps_the_globals_and_the_functions_that_it_was_compiled_with(notebook, decorator):
    notebook.begin(f"""
        from numba import njit, vectorize
        FACTOR, OFFSET = 2, 100
        inner = njit(lambda i: i * FACTOR)
        @{decorator}
        def compiled(i):
            return inner(i) + OFFSET
        compiled(0)
        FACTOR, OFFSET = 3, 500
        inner = njit(lambda i: -i)
    """)

    seen = notebook.run(LOOP)

    assert (seen.error, seen.here, seen.reasons) == (None, 0, ())
    assert notebook.shell.user_ns["out"] == [100, 102, 104, 106]


@pytest.mark.parametrize("later", [2, 3])
def test_a_function_with_a_loop_of_prange_is_sent_with_its_globals(notebook, later):
    notebook.begin(f"""
        from numba import njit, prange
        FACTOR = 2
        @njit(parallel=True)
        def compiled(n):
            total = 0
            for _ in prange(n):
                total += FACTOR
            return total
        compiled(0)
        FACTOR = {later}
    """)

    seen = notebook.run(LOOP)

    assert (seen.error, seen.here, seen.reasons) == (None, 0, ())
    assert notebook.shell.user_ns["out"] == [0, 2, 4, 6]


SEEDING = """
import random, sys
import numba, numpy as np
from IPython.core.interactiveshell import InteractiveShell

def draws(number):
    def seeded(seed):
        np.random.seed(seed)
        random.seed(seed)
        return np.random.rand(), random.random()
    return numba.njit(seeded)(number)

found = [draws(1)] if sys.argv[1] == "before" else []
shell = InteractiveShell.instance(user_ns={"draws": draws, "found": found})
for cell in (
    f"%load_ext mpreg_lab\\n%mpreg start 1 {sys.argv[2]}",
    "%%mpreg_workflow --assign\\nfirst = draws(1)",
    "found += [first, cluster.submit(draws, 1).result(), draws(1)]",
    "%%mpreg_parallel --always\\nlast = [draws(1) for _ in range(2)]",
    "cluster.stop()\\n%unload_ext mpreg_lab\\nfound += [*last, draws(1)]",
):
    shell.run_cell(cell).raise_error()
assert set(found) == {(np.random.RandomState(1).rand(),) * 2}, found
"""


@pytest.mark.parametrize("arguments", [("before", ""), ("during", ""), ("during", "--processes")])
def test_seeds_compile_whenever_numba_first_sees_them(arguments, tmp_path):
    pytest.importorskip("numba")
    command = [sys.executable, "-c", SEEDING, *arguments]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr
