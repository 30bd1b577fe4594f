"""The package works without the libraries that only notebooks need, and names the extra that installs them."""

import subprocess
import sys

import pytest

from mpreg_lab import DaskCluster, LocalCluster, Step, Workflow, load_ipython_extension

ONLY_FOR_NOTEBOOKS = ["anywidget", "ipykernel", "IPython", "ipywidgets", "matplotlib", "nest_asyncio2", "pandas"]

WITHOUT = f"""
import sys
sys.modules.update(dict.fromkeys({ONLY_FOR_NOTEBOOKS}))
from mpreg_lab import LocalCluster, Step, Workflow

if __name__ == "__main__":
    for processes in (False, True):
        with LocalCluster(2, processes=processes) as cluster:
            run = cluster.run(Workflow([Step("a", "echo", ([1, 2],))]))
            assert cluster.submit(len, run["a"]).result() == 2
    assert "echo" in run._repr_mimebundle_()[0]["text/html"]
    print(run)
"""


def test_clusters_work_without_the_libraries_of_notebooks(tmp_path):
    program = tmp_path / "program.py"
    program.write_text(WITHOUT)

    done = subprocess.run([sys.executable, str(program)], capture_output=True, text=True, timeout=60)

    assert (done.stdout, done.stderr) == ("Run(1 step: 1 done)\n", "")


def test_an_error_names_the_extra_that_installs_the_library(monkeypatch: pytest.MonkeyPatch):
    with LocalCluster(1) as cluster:
        run = cluster.run(Workflow([Step("a", "echo", (1,))]))
    uses = {
        "a table needs pandas, which is not installed. Install it: pip install 'mpreg-lab[notebook]'": run.frame,
        "a figure needs matplotlib, which is not installed. Install it: pip install 'mpreg-lab[notebook]'": run.graph,
        "%load_ext mpreg_lab needs anywidget, which is not installed. Install it: pip install 'mpreg-lab[notebook]'": (
            lambda: load_ipython_extension(None)  # type: ignore[arg-type]
        ),
        "a DaskCluster needs distributed, which is not installed. Install it: pip install 'mpreg-lab[dask]'": (
            lambda: DaskCluster(1)
        ),
    }
    for library in ("pandas", "matplotlib", "anywidget", "distributed"):
        monkeypatch.setitem(sys.modules, library, None)

    for message, use in uses.items():
        with pytest.raises(ImportError) as caught:
            use()
        assert str(caught.value) == message
