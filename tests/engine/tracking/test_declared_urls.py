"""Folders, patterns and chains in the URLs of `cache(files=...)`."""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import fsspec
import pytest

from mpreg_lab.engine.tracking.remote import FAILED
from mpreg_lab.engine.tracking.states import file_changes
from tests.engine.observing import observe
from tests.support.environments import ROOT, UV

ASKS = """
import sys
from mpreg_lab.engine.tracking.remote import remote_state

for line in sys.stdin:
    print(remote_state(line.strip()), flush=True)
"""


def test_brackets_in_a_name_are_text_and_still_work_as_a_pattern(tmp_path):
    system, root = fsspec.filesystem("memory"), f"memory://{tmp_path.name}"
    files = {
        f"{root}/sales [2024]/*.csv": f"{root}/sales [2024]/a.csv",
        f"{root}/costs[1]": f"{root}/costs[1]/a.csv",
        f"{root}/day[0-9].csv": f"{root}/day1.csv",
    }
    for url, file in files.items():
        system.pipe_file(file, b"old")
        seen = observe(abs, 1, declared=[url])
        assert (file_changes(seen.files), seen.untracked) == ([], ()), url
        system.pipe_file(file, b"new")
        assert [*map(str, file_changes(seen.files))] == [f"{url} changed"]
    system.rm(root, recursive=True)


def test_a_chain_of_file_systems_is_not_cached():
    for url in ("simplecache::memory://sales.csv", "zip://a.csv::memory://sales.zip"):
        assert f"{url} cannot be checked" in observe(abs, 1, declared=[url]).problem


@pytest.mark.weekly
def test_folders_and_patterns_over_http_are_compared_by_the_etags_of_their_files(tmp_path):
    downloads = []

    class Handler(SimpleHTTPRequestHandler):
        def end_headers(self):
            if (file := Path(self.translate_path(self.path))).is_file():
                self.send_header("ETag", hashlib.sha256(file.read_bytes()).hexdigest())
                downloads.extend([file] if self.command == "GET" else [])
            super().end_headers()

        def log_message(self, *_):
            pass

    served, libraries = tmp_path / "served", tmp_path / "libraries"
    install = [*UV, "pip", "install", "--quiet", "--python", sys.executable, "--target", str(libraries), "aiohttp"]
    subprocess.run(install, check=True)
    users = {
        "sales/a.csv": {"sales/", "sales", "sales/*.csv", "sales/**/*.csv", "s*", "sales/a.csv"},
        "sales/b.txt": {"sales/", "sales", "s*"},
        "sales/old [1]/c d.csv": {"sales/", "sales", "sales/**/*.csv", "s*", "sales/old [1]/*.csv", "sales/old [1]/"},
        "hidden/index.html": set(),
    }
    for name in users:
        (served / name).parent.mkdir(parents=True, exist_ok=True)
        (served / name).write_text("old")
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (ROOT, libraries))), "no_proxy": "127.0.0.1"}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
    with (
        ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=served)) as server,
        subprocess.Popen([sys.executable, "-c", ASKS], env=environment, **pipes) as asked,
    ):

        def state(path):
            asked.stdin.write(f"http://127.0.0.1:{server.server_port}/{path}\n")
            return asked.stdout.readline().strip()

        threading.Thread(target=server.serve_forever).start()
        try:
            paths = set().union(*users.values())
            for name, expected in users.items():
                before = {path: state(path) for path in paths}
                (served / name).write_text("new")
                assert {path for path in paths if state(path) != before[path]} == expected, (name, before)
            assert not downloads
            assert state("hidden/").startswith(FAILED)
        finally:
            server.shutdown()
