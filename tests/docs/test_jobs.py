"""The jobs of docs/guide/jobs.md, from a terminal, beside an open notebook, and in papermill."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import nbformat
import pytest
from nbformat.v4 import new_code_cell, new_notebook

from mpreg_lab import DaskCluster
from tests.docs.pages import ROOT, blocks

RUN, DETACH, MAGICS, STEPS, WORKFLOW, JOB = (block.text for block in blocks(ROOT / "docs/guide/jobs.md"))
DATA = "mkdir data; for shop in east north west; do printf 'amount\\n50\\n200\\n' > data/$shop.csv; done"
START = "from steps import find, revenue, save\n%load_ext mpreg_lab\n%mpreg start 2 --processes --cache"
KERNEL = {"kernelspec": {"name": "python3", "display_name": "Python", "language": "python"}}


def words(command: str) -> list[str]:
    program, *arguments = shlex.split(command, comments=True)
    return [sys.executable, "-m", program.replace("-", "_"), *arguments]


@pytest.fixture
def shops(tmp_path: Path) -> Path:
    (tmp_path / "steps.py").write_text(STEPS)
    (tmp_path / "nightly.mpreg").write_text(WORKFLOW)
    subprocess.run(["sh", "-ec", DATA], cwd=tmp_path, check=True)
    return tmp_path


def write_notebook(folder: Path, *cells: str, name: str = "shops") -> None:
    parameters = new_code_cell("MINIMUM = 0", metadata={"tags": ["parameters"]})
    notebook = new_notebook(cells=[parameters, *map(new_code_cell, cells)], metadata=KERNEL)
    nbformat.write(notebook, folder / f"{name}.ipynb")


def papermill(folder: Path, *cells: str) -> tuple[int, list[nbformat.NotebookNode]]:
    write_notebook(folder, *cells, name="open")
    program = "import tests.support.kernel_ports, papermill.cli; papermill.cli.papermill()"
    command = [sys.executable, "-c", program, "open.ipynb", "open-out.ipynb", "-p", "MINIMUM", "100"]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    ran = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert (folder / "open-out.ipynb").exists(), ran.stderr
    return ran.returncode, nbformat.read(folder / "open-out.ipynb", 4).cells


def printed(cells: list[nbformat.NotebookNode]) -> str:
    return "".join(output.get("text", "") for cell in cells for output in cell.get("outputs", ()))


@pytest.mark.slow
def test_a_notebook_runs_as_a_job_and_shares_its_cache_with_an_open_one(shops: Path, monkeypatch: pytest.MonkeyPatch):
    def run(command: str) -> str:
        return subprocess.run(words(command), cwd=shops, capture_output=True, text=True, check=True).stdout

    monkeypatch.setenv("XDG_STATE_HOME", str(shops / "state"))
    cells = "%load_ext mpreg_lab", STEPS.replace("MINIMUM = 0", ""), f"%%mpreg --cache -o run\n{WORKFLOW}", "print(run)"
    write_notebook(shops, *cells)

    assert "5 steps: 5 done" in run(RUN)
    assert "east,200" in (shops / "revenue.csv").read_text()
    assert "shops = save(rows)" in (shops / "shops.html").read_text(encoding="utf-8")

    code, in_open = papermill(shops, *cells, MAGICS, "%mpreg jobs wait")
    assert code == 0
    assert "5 steps: 5 cached" in printed(in_open)
    assert "east,250" in (shops / "revenue.csv").read_text()

    _, listed, watched = map(run, DETACH.splitlines())
    assert len(listed.splitlines()) == 4
    assert "5 steps: 5 cached" in watched


@pytest.mark.weekly
@pytest.mark.slow
def test_a_job_and_an_open_notebook_reuse_the_results_of_each_other(shops: Path):
    workflow = f"{WORKFLOW}\nmean = sum(row['revenue'] for row in rows) / shops"
    (shops / "nightly.mpreg").write_text(workflow)
    job = (
        "import pathlib, subprocess\n"
        "pathlib.Path('data/north.csv').write_text('amount\\n550\\n')\n"
        f"job = subprocess.run({words(JOB)!r}, capture_output=True, text=True)\n"
        "print(job.stdout, job.stderr, 'exit code', job.returncode)"
    )
    cell = f"%%mpreg_workflow -o run\n{workflow}"

    code, cells = papermill(shops, START, cell, job, cell, "print(run, run['mean'])")

    assert code == 0, cells[0].source
    assert "rows: 1 done, 2 cached" in printed(cells)
    assert "(data/north.csv changed)" in printed(cells)
    assert "exit code 0" in printed(cells)
    assert "(6 steps: 6 cached) 350.0" in printed(cells)
    assert "north,550" in (shops / "revenue.csv").read_text()
    assert "shops = save(rows)" in (shops / "nightly.html").read_text(encoding="utf-8")


@pytest.mark.slow
def test_papermill_passes_parameters_saves_pictures_and_stops_at_a_failure(shops: Path):
    code, cells = papermill(
        shops,
        "%load_ext mpreg_lab\n%mpreg start\ndef share(n):\n    return MINIMUM / n",
        "%%mpreg_workflow -o run\nshares = [share(n) | on_error(None) for n in (4, 0)]",
        "print(run['shares'], run.partial)",
        "%%mpreg_workflow\nnothing = share(0)",
        "print('not reached')",
    )

    partial, failed = (cell for cell in cells if cell.source.startswith("%%"))
    assert code == 1
    assert "[25.0, None] True" in printed(cells)
    assert "not reached" not in printed(cells)
    assert "image/svg+xml" in str(partial.outputs)
    assert "division by zero" in failed.outputs[-1].evalue


@pytest.mark.weekly
@pytest.mark.slow
@pytest.mark.parametrize(("argument", "expected"), [("0", 0), ("'no data'", 1)])
def test_papermill_ends_at_an_exit_as_in_a_plain_cell(shops: Path, argument: str, expected: int):
    cell = f"%%mpreg_workflow\nrows = list()\nif not rows:\n    sys.exit({argument})"

    code, cells = papermill(shops, "%load_ext mpreg_lab\nimport sys", cell, "print('not reached')")

    assert code == expected
    assert "not reached" not in printed(cells)


@pytest.mark.slow
@pytest.mark.dask
@pytest.mark.weekly
def test_the_job_runs_in_its_directory_on_workers_of_dask_that_were_started_in_another(
    shops: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
):
    elsewhere = tmp_path_factory.mktemp("workers")
    monkeypatch.chdir(elsewhere)
    with DaskCluster(1, processes=True) as workers:
        command = [*words(JOB), "--dask", workers._launcher._address]
        job = subprocess.run(command, cwd=shops, capture_output=True, text=True, check=False)

        assert job.returncode == 0, job.stdout + job.stderr
        assert (shops / "revenue.csv").read_text().split() == ["shop,revenue", "east,250", "north,250", "west,250"]
        assert not [*elsewhere.iterdir()]

        job = subprocess.run([*command, "--worker-directory"], cwd=shops, capture_output=True, text=True, check=False)

        assert job.returncode == 0, job.stdout + job.stderr
        assert [path.name for path in elsewhere.iterdir()] == ["revenue.csv"]


@pytest.mark.slow
@pytest.mark.dask
@pytest.mark.weekly
def test_workers_that_lack_the_directory_of_a_job_run_it_unless_it_uses_relative_paths(
    shops: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
):
    def run(steps: str) -> subprocess.CompletedProcess[str]:
        # All processes here see the same folders, so the job claims to be in one that does not exist.
        (shops / "steps.py").write_text(f"{steps}\n{claim}")
        options = "--functions", str(shops / "steps.py"), "--cache", "--store", str(shops / "runs")
        command = [*words("mpreg-lab run"), str(shops / "nightly.mpreg"), *options, "--dask", address]
        return subprocess.run(command, cwd=shops, capture_output=True, text=True, check=False)

    claim = "import os, sys\nif '--dask' in sys.argv:\n    os.getcwd = lambda: '/absent'\n"
    elsewhere = tmp_path_factory.mktemp("workers")
    monkeypatch.chdir(elsewhere)
    with DaskCluster(2, processes=True) as workers:
        address = workers._launcher._address
        absolute = STEPS.replace('"data"', repr(str(shops / "data")))
        job = run(absolute.replace('"revenue.csv"', repr(str(shops / "revenue.csv"))))

        assert job.returncode == 0, job.stdout + job.stderr
        assert (shops / "revenue.csv").read_text().split() == ["shop,revenue", "east,250", "north,250", "west,250"]
        assert job.stderr.count("lacks the job's directory") == 1

        for steps, path in ((STEPS, "data"), (absolute, "revenue.csv")):
            job = run(steps)

            assert job.returncode == 1, job.stdout + job.stderr
            assert f"relative path {path!r}" in job.stdout
    assert not [*elsewhere.iterdir()]
