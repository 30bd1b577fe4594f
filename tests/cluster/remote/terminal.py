"""Nodes that `mpreg-lab node` runs in processes of their own."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support.environments import ROOT


@contextmanager
def terminal_node(
    folder: Path, *words: str, functions: str = "", python: str = sys.executable, path: Sequence[Path] = ()
) -> Iterator[str]:
    """Start a node with the functions of some source code, and yield its address.

    Args:
        path: Further folders that it imports from.
    """
    folder.mkdir(exist_ok=True)
    if functions:
        (folder / "tasks.py").write_text(functions)
        words += "--functions", "tasks.py"
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (ROOT, *path)))}
    command = [python, "-m", "mpreg_lab", "node", *words]
    with subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            found = re.search(r"ws://[\d.]+:\d+", line := process.stdout.readline())
            assert found, line
            yield found[0]
        finally:
            process.terminate()
