"""Settings for the tests of the magics."""

import pytest


@pytest.fixture(autouse=True, scope="module")
def _brief_lines():
    """Keep advice on slow lines out of the output of cells on a busy machine. A test of it sets its own threshold."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("mpreg_lab.notebook.output.cell_findings.SLOW_LOOP_S", 3600)
        patch.setattr("mpreg_lab.notebook.workflow.building._SLOW_S", 3600)
        # Otherwise, a busy machine would decide which calls of the notebook are cached.
        patch.setattr("mpreg_lab.parallel_loops.runtime.keeping.calls.SLOW_S", 3600)
        yield
