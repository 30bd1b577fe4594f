"""Choose the tests that CI runs after `make check`, and run them.

    python -m scripts.ci_plan core
    python -m scripts.ci_plan share [NUMBER]

All of them together take more than an hour. So each run has the same core, and one share of the rest. The shares take
turns, and one keeps its turn until it has passed. tests/ci_selection.py applies this to pytest.
"""

from __future__ import annotations

import argparse
import os
import shlex
import subprocess
import sys
import time
import zlib
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[1]

SHARES = 9
CORE = 0
"""Stands for the core where the number of a share is expected."""


class Target(NamedTuple):
    """A check that needs an environment of its own, and therefore its own call of make."""

    arguments: tuple[str, ...]
    share: int


WITH_LARGE_LIBRARIES = tuple(
    f"tests/cluster/copies/test_{name}.py" for name in ("torch_and_pint", "jax", "numba", "native_libraries")
)
ORACLE = "tests/oracle/test_programs.py"
TARGETS = (
    Target(("conda",), 1),
    Target(("windows", "PARTS=quick"), 3),
    Target(("oldest",), 5),
    Target(("check-long", f"LONG_TESTS={ORACLE}"), 7),
    Target(("check-long", f"LONG_TESTS={' '.join(WITH_LARGE_LIBRARIES)}"), 9),
)
_TARGET_LIMIT = "40m"
"""No test limits the time of a Wine that hangs. The longest target takes about ten minutes."""

IN_CORE = (
    f"{ORACLE}::test_programs_give_the_results_of_plain_python",
    "tests/browser/test_first_workflow.py",
    "tests/browser/test_slow_cell.py",
    "tests/cells/",
    "tests/notebook/",
    "tests/promises/",
    "tests/stored/",
)
"""How the ids of the tests of the core begin. `tests/notebook` has both magics, also on Dask, and the loop oracle."""
NOT_IN_CORE = (
    "tests/notebook/parallel/test_parallel_loops.py::test_drawn_loops_give_the_result_of_python[more]",
    "tests/stored/test_other_pythons.py",
    "tests/stored/test_several_programs.py",
)
"""The exceptions: long searches, and tests that need other environments."""
_PROMISES = "tests/promises/"
_ROTATING_CLUSTERS = {"dask", "websockets"}
"""The core has the promises on threads and on processes."""

LONG = {
    "tests/conformance/": 2,
    "tests/notebook/parallel/test_parallel_loops.py": 2,
    "tests/browser/test_site.py": 4,
    "tests/docs/test_exercises.py": 4,
    "tests/benchmarks/": 6,
    "tests/docs/test_comparison.py": 6,
    "tests/cluster/loops/test_cost.py": 8,
    "tests/browser/test_large_loops.py": 8,
    "tests/browser/test_marimo.py": 9,
}
"""Files that take minutes, and their shares. A hash could put several of them into one."""
DEALT_BY_TEST = ("tests/promises/test_loops.py", "tests/test_environments.py")
"""Files that are too long for one share. The tests of other files stay together, because they share their clusters."""

_PYTEST = (
    *(sys.executable, "-m", "pytest", "-p", "tests.ci_selection", "-m", "slow or other_way or hypothesis"),
    *("-n", "2", "--dist", "loadfile", "--no-loadscope-reorder", "--durations=20", "--hypothesis-profile=thorough"),
)


def share_of(test_id: str) -> int:
    """Return the share of a test, or CORE. It stays the same when other tests are added, so none misses its turn."""
    return CORE if _is_in_core(test_id) else _turn_of(test_id)


def files_of(share: int, files: Iterable[str]) -> list[str]:
    """Return the files that can have tests of a share. Long ones come first, so that both processes end together."""
    if share == CORE:
        chosen = [file for file in files if file.startswith(tuple(start.partition("::")[0] for start in IN_CORE))]
    else:
        in_targets = (*WITH_LARGE_LIBRARIES, ORACLE)
        chosen = [file for file in files if file not in in_targets]
        chosen = [file for file in chosen if file in DEALT_BY_TEST or _turn_of(file) == share]
    return sorted(chosen, key=lambda file: (not file.startswith((*LONG, *DEALT_BY_TEST, ORACLE)), file))


def all_test_files() -> list[str]:
    """Return the paths of the test files, as their ids have them."""
    return [path.relative_to(ROOT).as_posix() for path in ROOT.glob("tests/**/test_*.py")]


def run_in_turn(run: Callable[[int], bool], turn: Path, repository: Path = ROOT) -> bool:
    """Run the share whose turn it is, and return whether it has passed. Only then does the next one get its turn.

    Args:
        turn: The file with the number of that share. Without one, the number of commits decides.
    """
    text = turn.read_text(encoding="utf-8").strip() if turn.exists() else ""
    is_known = text in map(str, range(1, SHARES + 1))
    share = int(text) if is_known else _commits_in(repository) % SHARES + 1
    # Before the tests, because a run that is cut off has not passed either.
    turn.parent.mkdir(parents=True, exist_ok=True)
    turn.write_text(f"{share}\n", encoding="utf-8")
    has_passed = run(share)
    if has_passed:
        turn.write_text(f"{share % SHARES + 1}\n", encoding="utf-8")
    return has_passed


def _is_in_core(test_id: str) -> bool:
    if test_id.startswith(_PROMISES):
        parameters = test_id.partition("[")[2].removesuffix("]").split("-")
        return _ROTATING_CLUSTERS.isdisjoint(parameters)
    return test_id.startswith(IN_CORE) and not test_id.startswith(NOT_IN_CORE)


def _turn_of(test_id: str) -> int:
    file = test_id.partition("::")[0]
    for prefix, share in LONG.items():
        if file.startswith(prefix):
            return share
    name = test_id if file in DEALT_BY_TEST else file
    return zlib.crc32(name.encode()) % SHARES + 1


def _commits_in(repository: Path) -> int:
    command = ["git", "rev-list", "--count", "HEAD"]
    return int(subprocess.run(command, cwd=repository, stdout=subprocess.PIPE, check=True).stdout)


def _file_of_turn() -> Path:
    """It lies outside of the checkout, because each run of CI has a new one."""
    folder = os.environ.get("CI_STATE") or Path.home() / ".cache" / "mpreg_lab-ci"
    return Path(folder, "share")


def _run_tests(share: int) -> bool:
    files = ",".join(files_of(share, all_test_files()))
    return subprocess.run([*_PYTEST, f"--files={files}", f"--share={share}"], cwd=ROOT, check=False).returncode == 0


def _make(arguments: Sequence[str]) -> bool:
    began_s = time.monotonic()
    done = subprocess.run(["timeout", _TARGET_LIMIT, "make", *arguments], cwd=ROOT, check=False)
    print(f"{shlex.join(['make', *arguments])}: {(time.monotonic() - began_s) / 60:.1f} minutes", flush=True)
    return done.returncode == 0


def _run_share(share: int) -> bool:
    print(f"Share {share} of {SHARES}. To repeat it: make share SHARE={share}", flush=True)
    passed = [_run_tests(share)]
    passed += [_make(target.arguments) for target in TARGETS if target.share == share]
    return all(passed)


def main() -> int:
    """Run a part, and return the exit status."""
    parser = argparse.ArgumentParser(description="Run tests that `make check` leaves out.")
    parts = parser.add_subparsers(dest="part", required=True)
    parts.add_parser("core", help="those that each run of CI has")
    share = parts.add_parser("share", help="one share of the others")
    share.add_argument("number", nargs="?", type=int, choices=range(1, SHARES + 1), help="default: the next in turn")
    given = parser.parse_args()
    if given.part == "core":
        passed = _run_tests(CORE)
    elif given.number:
        passed = _run_share(given.number)
    else:
        passed = run_in_turn(_run_share, _file_of_turn())
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
