"""Run the tests of waiting cells with each supported release of ipykernel.

    python scripts/kernels.py             all of them
    python scripts/kernels.py 7.0 7.4     these

Each release is installed into its own directory in build/kernels, which comes first on the import path. The rest of the
environment is not changed.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

__all__ = ["main"]

ROOT = Path(__file__).parents[1]
RELEASES = ("7.0", "7.1", "7.2", "7.3", "7.4")
"""Older ones have no subshells, which the tests use. `test_environments.py` runs tutorials with ipykernel 6."""
_TESTS = "tests/notebook/kernel/test_waiting.py"


def main(releases: list[str]) -> int:
    """Run the tests with these releases. Return 1 if a test fails, and 2 if a release is unknown."""
    if unknown := sorted(set(releases) - set(RELEASES)):
        print(f"not supported: {', '.join(unknown)}. There are {', '.join(RELEASES)}", file=sys.stderr)
        return 2
    failed = [release for release in releases or RELEASES if not _passes(release)]
    print(f"failed with ipykernel {', '.join(failed)}" if failed else "passed with all")
    return 1 if failed else 0


def _passes(release: str) -> bool:
    path = os.pathsep.join(filter(None, [str(_installed(release)), os.environ.get("PYTHONPATH")]))
    environment = os.environ | {"PYTHONPATH": path}
    version = [sys.executable, "-c", "import ipykernel; print('ipykernel', ipykernel.__version__, flush=True)"]
    subprocess.run(version, env=environment, check=True)
    tests = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", _TESTS]
    return subprocess.run(tests, env=environment, cwd=ROOT, check=False).returncode == 0


def _installed(release: str) -> Path:
    """Return a directory that contains only this release. Install it if necessary."""
    folder = ROOT / "build" / "kernels" / release
    if not (folder / "ipykernel").exists():
        install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", str(folder)]
        subprocess.run([*install, f"ipykernel=={release}.*"], check=True)
    return folder


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
