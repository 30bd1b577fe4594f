"""Run the checks that work on all operating systems, with this Python and without `make`.

    python scripts/portable.py                  all parts
    python scripts/portable.py tests oracle     these parts
    python scripts/portable.py quick            the demo and a few of the tests

`tests/support/platforms.py` lists the tests.
"""

from __future__ import annotations

import runpy
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

__all__ = ["main"]

ROOT = Path(__file__).resolve().parents[1]
_PYTEST = ("pytest", "-q", "--runweekly", "-p", "tests.support.no_skips", "-p", "no:cacheprovider")
_NBVAL = ("-p", "tests.support.kernel_ports", "--nbval", "--nbval-sanitize-with", "notebooks/nbval_sanitize.cfg")
_TUTORIALS = ("notebooks/01_first_workflow.ipynb", "notebooks/07_processes_and_big_data.ipynb")


def main(names: Sequence[str]) -> int:
    """Run these parts, or all of them. Return 1 if one fails, and 2 if a name is unknown."""
    listed = runpy.run_path(str(ROOT / "tests" / "support" / "platforms.py"))
    parts = {
        "demo": ("mpreg_lab", "demo"),
        "tests": (*_PYTEST, *(f"tests/{name}" for name in listed["FILES"])),
        "oracle": ("tests.oracle.search", "--first", "0", "--seeds", "200", "--processes", "1"),
        "tutorials": (*_PYTEST, *_NBVAL, *_TUTORIALS),
    }
    if list(names) == ["quick"]:
        parts, names = {"demo": parts["demo"], "tests": (*_PYTEST, *(f"tests/{name}" for name in listed["QUICK"]))}, ()
    if unknown := [name for name in names if name not in parts]:
        print(f"unknown part {unknown[0]!r}. Name some of {', '.join(parts)}, or only quick", file=sys.stderr)
        return 2
    failed = [name for name in names or parts if not _passes(name, parts[name])]
    print(f"failed: {', '.join(failed)}" if failed else f"passed: {', '.join(names or parts)}")
    return 1 if failed else 0


def _passes(name: str, arguments: Sequence[str]) -> bool:
    print(f"=== {name}", flush=True)
    began_s = time.monotonic()
    status = subprocess.call([sys.executable, "-u", "-m", *arguments], cwd=ROOT)
    print(f"=== {name} {'failed' if status else 'passed'} in {time.monotonic() - began_s:.0f} s\n", flush=True)
    return status == 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
