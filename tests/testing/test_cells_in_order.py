"""nbval passes a workflow cell that runs in order however it was saved, and still compares its prints and its value."""

import re

import nbformat
import pytest
from nbformat.v4 import new_code_cell, new_notebook

from scripts.notebooks import execute
from tests.testing.projects import OURS, run_pytest

pytestmark = pytest.mark.slow

SETUP = "%load_ext mpreg_lab\ndef double(n):\n    return 2 * n"
IN_ORDER = "%%mpreg_workflow\na = double(1)\nprint('a is', a)\nb = double(a)\nb"
AS_STEPS = IN_ORDER.replace("\n", " --always\n", 1)
ASSIGNS = "%%mpreg_workflow\na = double(1)\nb = double(a)"
CALLS = "%%mpreg_workflow\nc = double(1)\ndouble(c)"
ONLY_IN_VIEW = "saved as steps, with the value only in the view"

CASES = {
    # the cell that is saved, the cell that nbval runs
    "saved as steps": (AS_STEPS, IN_ORDER),
    "saved as steps, without a value": (ASSIGNS.replace("\n", " --always\n", 1), ASSIGNS),
    ONLY_IN_VIEW: (CALLS.replace("\n", " --no-assign\n", 1), CALLS),
    "saved as steps, with another print": (AS_STEPS, IN_ORDER.replace("a is", "a was")),
    "saved as steps, with another value": (AS_STEPS, f"{IN_ORDER} + 1"),
    "unchanged": (IN_ORDER, IN_ORDER),
    "another print": (IN_ORDER, IN_ORDER.replace("a is", "a was")),
    "another value": (IN_ORDER, f"{IN_ORDER} + 1"),
}


@pytest.fixture(scope="module")
def outcomes(tmp_path_factory):
    """What nbval reports for each case."""
    folder = tmp_path_factory.mktemp("in_order")
    sources = [SETUP, *(saved for saved, _ in CASES.values())]
    notebook = execute(new_notebook(cells=list(map(new_code_cell, sources))), folder)
    for cell, (name, (_, source)) in zip(notebook.cells[1:], CASES.items(), strict=True):
        cell.source = source
        if name == ONLY_IN_VIEW:
            [value] = [output for output in cell.outputs if output.get("data") == {"text/plain": "4"}]
            cell.outputs.remove(value)
    nbformat.write(notebook, folder / "cells.ipynb")

    plugins = (OURS, "nbval.plugin", "tests.support.kernel_ports")
    text = run_pytest(folder, "--nbval", "--nbval-current-env", "-Wdefault", plugins=plugins).text

    found = {int(number): word for word, number in re.findall(r"(?m)^(PASSED|FAILED) \S+::Cell (\d+)", text)}
    assert len(found) == len(sources), text
    return {name: found[number] for number, name in enumerate(CASES, start=1)}


@pytest.mark.parametrize("case", [name for name in CASES if "another" not in name])
def test_a_cell_that_computes_the_same_passes(outcomes, case):
    assert outcomes[case] == "PASSED"


@pytest.mark.parametrize("case", [name for name in CASES if "another" in name])
def test_a_changed_print_or_value_fails(outcomes, case):
    assert outcomes[case] == "FAILED"
