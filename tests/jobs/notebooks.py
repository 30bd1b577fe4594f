"""Notebooks for jobs, and the processes of these."""

import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import nbformat
import psutil
from nbformat.v4 import new_code_cell, new_markdown_cell, new_notebook

from mpreg_lab.jobs import records

COMMAND = [sys.executable, "-m", "mpreg_lab"]
GATE = """
import os, time
def wait_for(file):
    os.close(os.open("waiting", os.O_CREAT))
    while not os.path.exists(file):
        time.sleep(0.01)
    return file
"""


def write(name: str, *sources: str, kernel: str = "python3", language: str = "python") -> Path:
    """Write a notebook. A cell that begins with `# parameters` gets that tag."""
    cells = [
        new_code_cell(source, metadata={"tags": ["parameters"] if source.startswith("# parameters") else []})
        for source in sources
    ]
    spec = {"name": kernel, "display_name": kernel, "language": language}
    path = Path(name)
    path.parent.mkdir(exist_ok=True)
    nbformat.write(new_notebook(cells=[new_markdown_cell("# Title"), *cells], metadata={"kernelspec": spec}), path)
    return path


def outputs(name: str) -> list[list[nbformat.NotebookNode]]:
    """Return the outputs of each code cell of a valid notebook."""
    notebook = nbformat.read(name, 4)
    nbformat.validate(notebook)
    return [cell.outputs for cell in notebook.cells if cell.cell_type == "code"]


def printed(name: str) -> str:
    return "".join(output.get("text", "") for of_cell in outputs(name) for output in of_cell)


def start(*words: str) -> subprocess.Popen[str]:
    return subprocess.Popen([*COMMAND, *words], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def latest() -> records.Job:
    return records.find_job(None)


def family(pid: int) -> list[psutil.Process]:
    """Return a process with its descendants."""
    process = psutil.Process(pid)
    return [process, *process.children(recursive=True)]


def alive(processes: list[psutil.Process]) -> list[psutil.Process]:
    found = []
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            if process.is_running() and process.status() != psutil.STATUS_ZOMBIE:
                found.append(process)
    return found
