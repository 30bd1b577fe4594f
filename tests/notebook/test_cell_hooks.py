"""A workflow cell notices what the hooks of an argument change."""

from types import SimpleNamespace

from mpreg_lab.engine.calling.step_watch import _code_in
from tests.notebook import test_cell_findings
from tests.notebook.test_cell_findings import on_processes, said
from tests.notebook.test_magics import run

shell = test_cell_findings.shell
notebook = test_cell_findings.notebook

SETUP = """
def build():
    return types.SimpleNamespace(hook=lambda: hide(old))
def fire(model):
    return model.hook()
"""


@on_processes
def test_the_hook_of_an_argument_that_no_later_line_reads_is_watched(notebook):
    run(notebook, SETUP)

    assert "'old'" in " ".join(said(notebook, "n = fire(build())"))


def test_a_part_that_cannot_be_read_does_not_hide_a_hook():
    def hook():
        pass

    with memoryview(b"") as released:
        model = SimpleNamespace(buffer=released, hooks=[hook])

    assert hook in _code_in(model)
