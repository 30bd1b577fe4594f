"""A real PostgreSQL server, which listens on loopback and on a Unix socket."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.ports import free_port

__all__ = ["Postgres", "running_postgres"]


@dataclass(frozen=True)
class Postgres:
    """A server that trusts the user "shop". Its Unix socket is in `folder`."""

    programs: Path
    folder: str
    port: int

    def sql(self, statement: str) -> list[str]:
        """Return the rows of a statement. It uses psql, because a loaded driver would affect the later tests."""
        command = [self.programs / "psql", "-XAtq", "-h", "127.0.0.1", "-p", str(self.port), "-U", "shop", "postgres"]
        return subprocess.run([*command, "-c", statement], check=True, capture_output=True, text=True).stdout.split()


@contextmanager
def running_postgres() -> Iterator[Postgres]:
    """Start a server with an empty database. Skip the test if PostgreSQL is not installed."""
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if found is None:
        pytest.skip("needs PostgreSQL")
    user = None if os.geteuid() else "postgres"  # It refuses to run as root.
    # Not below `tmp_path`, which that user cannot enter, and which is too long for the path of a socket.
    with tempfile.TemporaryDirectory(prefix="postgres-") as folder:
        server = Postgres(Path(found).resolve().parent, folder, free_port())
        if user:
            shutil.chown(folder, user)

        def run(program: str, *words: str) -> None:
            command = [server.programs / program, "-D", "data", *words]
            subprocess.run(command, cwd=folder, user=user, check=True, capture_output=True)

        run("initdb", "-U", "shop", "-A", "trust", "--no-sync")
        run("pg_ctl", "-l", "log", "-o", f"-p {server.port} -h 127.0.0.1 -k {folder} -F", "start")
        try:
            yield server
        finally:
            run("pg_ctl", "-m", "immediate", "stop")
