"""Measure the memory of a Jupyter server with all its kernels and nodes, on an imitated host. It needs Linux.

    python scripts/host_memory.py hub       the README's cells, with 64 processors and 2 GiB
    python scripts/host_memory.py binder    all tutorials without closing one, on one processor with Binder's settings

The limit of the memory is announced as by JupyterHub, and not enforced. Pages that processes share count once. Mapped
files do not count, because the system drops them when memory is short.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
from jupyter_client.blocking.client import BlockingKernelClient

ROOT = Path(__file__).parents[1]
LIMIT_BYTES = 2 << 30
MANY_PROCESSORS = "import os\nos.sched_getaffinity = lambda _: set(range(64))\nos.cpu_count = lambda: 64\n"
_LOOK_S = 0.25
_WAIT_S = 600


class Server:
    """A running Jupyter server.

    Attributes:
        peak_bytes: The most memory that its processes have had together since this was last set.
    """

    def __init__(self, process: subprocess.Popen[bytes], runtime: Path, token: str) -> None:
        self._process = psutil.Process(process.pid)
        self._runtime = runtime
        self._token = token
        self.peak_bytes = 0
        while True:
            if process.poll() is not None:
                raise RuntimeError("the Jupyter server does not start")
            time.sleep(_LOOK_S)
            with suppress(OSError, ValueError):  # The file exists before it has a content, and before the port is open.
                self._url = json.loads((runtime / f"jpserver-{process.pid}.json").read_text("utf-8"))["url"]
                self.request("status")
                break

    def request(self, path: str, body: object = None) -> Any:
        """Return the answer of the server's API."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{self._url}api/{path}", data, {"Authorization": f"token {self._token}"})
        with urllib.request.urlopen(request, timeout=_WAIT_S) as answer:
            return json.load(answer)

    @contextmanager
    def notebook(self, name: str) -> Iterator[BlockingKernelClient]:
        """Open a notebook, and yield a client of its kernel. The kernel stays."""
        kernel = self.request("sessions", {"path": name, "type": "notebook", "kernel": {"name": "python3"}})["kernel"]
        client = BlockingKernelClient()
        client.load_connection_file(str(self._runtime / f"kernel-{kernel['id']}.json"))
        client.start_channels(hb=False)  # A kernel that is starting has no heartbeat yet.
        try:
            client.wait_for_ready(_WAIT_S)
            yield client
        finally:
            client.stop_channels()

    def measure(self) -> tuple[int, int]:
        """Return the number of its processes, and their memory in bytes."""
        family = [self._process, *self._process.children(recursive=True)]
        size_kb = 0
        for process in family:
            with suppress(OSError):  # It has ended.
                text = Path(f"/proc/{process.pid}/smaps_rollup").read_text("ascii")
                size_kb += sum(map(int, re.findall(r"Pss_(?:Anon|Shmem): +(\d+)", text)))
        self.peak_bytes = max(self.peak_bytes, 1024 * size_kb)
        return len(family), 1024 * size_kb


@contextmanager
def serving(folder: Path, variables: Mapping[str, str], *, config: Path | None = None) -> Iterator[Server]:
    """Run a server on loopback for the notebooks in a folder, with the file of some settings."""
    with tempfile.TemporaryDirectory() as name:
        home, token = Path(name), secrets.token_hex(16)
        if config is not None:
            shutil.copy(config, home)
        environment = {**os.environ, **variables, "JUPYTER_TOKEN": token}
        environment |= {"JUPYTER_RUNTIME_DIR": str(home / "runtime"), "JUPYTER_CONFIG_DIR": name}
        flags = ["--no-browser", "--ip=127.0.0.1", "--port=0", "--allow-root", "--log-level=ERROR"]
        with subprocess.Popen([sys.executable, "-m", "jupyter_server", *flags], cwd=folder, env=environment) as process:
            try:
                yield Server(process, home / "runtime", token)
            finally:
                process.terminate()


def execute(client: BlockingKernelClient, code: str) -> str:
    """Run a cell with live views, as a page does. Return the name of its exception, or an empty text."""
    reply = client.execute_interactive(code, output_hook=lambda _: None, allow_stdin=True, timeout=_WAIT_S)
    return str(reply["content"].get("ename", ""))


@contextmanager
def _sampling(server: Server) -> Iterator[None]:
    ended = threading.Event()

    def sample() -> None:
        while not ended.wait(_LOOK_S):
            server.measure()

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def _report(server: Server, subject: str, errors: Sequence[str]) -> None:
    processes, size_bytes = server.measure()
    figures = f"{processes:3} processes, {size_bytes >> 20:5,} MiB, peak {server.peak_bytes >> 20:5,} MiB"
    print(f"{subject:42} {figures} {' '.join(errors)}", flush=True)
    server.peak_bytes = 0


def measure_hub(folder: Path) -> None:
    """Print the memory after each cell of the README."""
    (folder / "site").mkdir()
    (folder / "site/sitecustomize.py").write_text(MANY_PROCESSORS, "utf-8")
    path = os.pathsep.join(filter(None, (str(folder / "site"), os.environ.get("PYTHONPATH"))))
    cells = re.findall(r"^```python\n(.*?)^```", (ROOT / "README.md").read_text("utf-8"), re.DOTALL | re.MULTILINE)
    variables = {"PYTHONPATH": path, "MEM_LIMIT": str(LIMIT_BYTES)}
    with serving(folder, variables) as server, _sampling(server), server.notebook("readme.ipynb") as client:
        for cell in cells:
            _report(server, cell.partition("\n")[0][:40], [execute(client, cell)])


def measure_binder(folder: Path) -> None:
    """Print the memory after each tutorial, and the exceptions that it does not announce."""
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
    shutil.copytree(ROOT / "notebooks", folder, dirs_exist_ok=True)
    variables = {"MEM_LIMIT": str(LIMIT_BYTES), "CPU_LIMIT": "1"}
    with serving(folder, variables, config=ROOT / "binder/jupyter_server_config.py") as server, _sampling(server):
        for path in sorted(folder.glob("*.ipynb")):
            errors = []
            with server.notebook(path.name) as client:
                for cell in json.loads(path.read_text("utf-8"))["cells"]:
                    error = execute(client, "".join(cell["source"])) if cell["cell_type"] == "code" else ""
                    if error and "raises-exception" not in cell["metadata"].get("tags", ()):
                        errors.append(error)
            _report(server, path.stem, errors)


def main() -> None:
    """Measure the host that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("host", choices=("hub", "binder"))
    measure = measure_hub if parser.parse_args().host == "hub" else measure_binder
    with tempfile.TemporaryDirectory() as folder:
        measure(Path(folder))


if __name__ == "__main__":
    main()
