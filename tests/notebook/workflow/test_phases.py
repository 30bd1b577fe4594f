"""Another magic can use the options, the reading and the building of a workflow cell without its other phases."""

import pytest
from IPython.core.interactiveshell import InteractiveShell

from mpreg_lab.errors import MagicError, MpregError
from mpreg_lab.notebook.clusters import Notebook
from mpreg_lab.notebook.workflow.building import BuiltWorkflow, build
from mpreg_lab.notebook.workflow.options import WorkflowOptions
from mpreg_lab.notebook.workflow.reading import WorkflowCell, read_cell
from tests.notebook.magics.test_magics import run, shell  # noqa: F401


@pytest.fixture
def with_magic(shell: InteractiveShell) -> InteractiveShell:  # noqa: F811
    """A shell with two nodes, and a magic `%%built` whose line is the name of the workflow."""

    def built(line: str, text: str) -> BuiltWorkflow | None:
        options = WorkflowOptions(Notebook(shell.user_ns), line, no_assign=True)
        read = read_cell(WorkflowCell(options, text))
        return None if read is None else build(read)

    shell.register_magic_function(built, "cell")
    run(shell, "%mpreg start 2")
    run(shell, "def double(x): return 2 * x")
    return shell


def test_a_cell_is_built_once_and_its_workflow_runs_several_times(with_magic: InteractiveShell):
    run(with_magic, "%mpreg config assign on")
    cluster = with_magic.user_ns["cluster"]

    built = run(with_magic, "%%built twice\na = double(3)\nb = double(a)")

    assert isinstance(built, BuiltWorkflow)
    assert built.cluster is cluster
    assert built.workflow.name == "twice"
    assert len(cluster.runs) == 0
    assert [cluster.run(built.workflow)["b"] for _ in range(2)] == [12, 12]
    assert with_magic.user_ns.keys().isdisjoint({"a", "b"})


def test_building_uses_the_names_of_earlier_cells_and_passes_none_on(with_magic: InteractiveShell):
    run(with_magic, "%%mpreg_workflow\na = double(1)")

    built = run(with_magic, "%%built\nb = double(a)")

    assert isinstance(built, BuiltWorkflow)
    assert with_magic.user_ns["cluster"].run(built.workflow)["b"] == 4
    with pytest.raises(MpregError, match="'b'"):
        run(with_magic, "%%mpreg_workflow\nc = double(b)")


def test_a_cell_without_statements_has_no_workflow(with_magic: InteractiveShell):
    assert run(with_magic, "%%built\n# nothing") is None


def test_options_are_checked_without_a_line():
    with pytest.raises(MagicError, match="--sample"):
        WorkflowOptions(Notebook({}), sample=3)
