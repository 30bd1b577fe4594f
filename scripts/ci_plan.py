"""Choose the tests that CI runs after `make check`, and run them.

    python -m scripts.ci_plan share [NUMBER]
    python -m scripts.ci_plan touched [--base COMMIT] [--minutes N] [--without-share]

All of them together take more than an hour. So they are dealt into shares, and a run gets one share in full. It
also gets the tests of the files that it touches, as far as the time allows.
tests/ci_selection.py applies this to pytest.
"""

from __future__ import annotations

import argparse
import math
import os
import re
import shlex
import subprocess
import sys
import time
import zlib
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import NamedTuple

ROOT = Path(__file__).parents[1]

SHARES = 9
CHANGE_S = 4 * 3600
"""Without a base, the commits of this time before the last one count as the change."""


class Target(NamedTuple):
    """A check that needs an environment of its own, and therefore its own call of make."""

    arguments: tuple[str, ...]
    share: int
    minutes: int
    """How long it takes on two processors. It is not begun for a touched file if less time is left."""
    touched_by: tuple[str, ...]


WITH_LARGE_LIBRARIES = tuple(
    f"tests/cluster/copies/test_{name}.py" for name in ("torch_and_pint", "jax", "numba", "native_libraries")
)
ORACLE = "tests/oracle/test_programs.py"
TARGETS = (
    Target(("conda",), 1, 8, ("constraints.txt", "mpreg_lab/values/inspection/bytecode.py")),
    Target(("windows", "PARTS=quick"), 3, 5, ("mpreg_lab/system/", "scripts/windows.py", "scripts/portable.py")),
    Target(("oldest",), 5, 6, ("pyproject.toml", "mpreg_lab/values/adapters/")),
    Target(("check-long", f"LONG_TESTS={ORACLE}"), 7, 8, ("tests/oracle/",)),
    Target(
        ("check-long", f"LONG_TESTS={' '.join(WITH_LARGE_LIBRARIES)}"),
        9,
        3,
        (*WITH_LARGE_LIBRARIES, "mpreg_lab/values/adapters/"),
    ),
)

LONG = {
    "tests/conformance/": 2,
    "tests/browser/test_site.py": 4,
    "tests/docs/test_exercises.py": 4,
    "tests/benchmarks/": 6,
    "tests/docs/test_comparison.py": 6,
    "tests/cluster/loops/test_cost.py": 8,
    "tests/browser/test_large_loops.py": 8,
    "tests/browser/test_marimo.py": 9,
}
"""Files that take minutes, and their shares. A hash could put several of them into one."""
IN_EVERY_SHARE = ("tests/notebook/", "tests/cells/", "tests/browser/test_slow_cell.py")
"""The tests of the two magics. They depend on most of the package, so no list of touched files would select them."""
DEALT_BY_TEST = ("tests/promises/test_loops.py", "tests/test_environments.py")
"""Files that are too long for one share. The tests of other files stay together, because they share their clusters."""

_ALSO_TESTED_IN = {
    "mpreg_lab/cells/": ("tests/notebook/",),
    "mpreg_lab/cli/": ("tests/test_cli", "tests/test_job"),
    "mpreg_lab/client/": ("tests/cluster/futures/", "tests/cluster/runs/"),
    "mpreg_lab/client/loop/": ("tests/cluster/loops/", "tests/promises/"),
    "mpreg_lab/engine/": ("tests/cluster/copies/", "tests/promises/"),
    "mpreg_lab/node/": ("tests/cluster/", "tests/simulation/"),
    "mpreg_lab/node/loops/": ("tests/promises/",),
    "mpreg_lab/notebook/": ("tests/browser/", "tests/scripts/test_magics.py"),
    "mpreg_lab/parallel_loops/": ("tests/notebook/parallel/", "tests/docs/", "tests/stored/test_hits.py"),
    "mpreg_lab/store/": ("tests/stored/", "tests/cluster/cache/", "tests/cluster/runs/"),
    "mpreg_lab/system/": ("tests/cluster/processes/",),
    "mpreg_lab/values/": ("tests/cluster/copies/", "tests/cluster/sending/", "tests/cluster/cache/"),
    "mpreg_lab/view/": ("tests/browser/",),
    "mpreg_lab/workflow/": ("tests/simulation/",),
    "README.md": ("tests/docs/", "tests/scripts/test_readme.py"),
    "docs/": ("tests/scripts/test_readme.py", "tests/scripts/test_magics.py"),
    "notebooks/": ("tests/docs/test_exercises.py", "tests/scripts/test_readme.py"),
    "binder/": ("tests/test_environments.py",),
    "constraints.txt": ("tests/test_environments.py", "tests/scripts/"),
    "pyproject.toml": ("tests/test_environments.py", "tests/scripts/"),
}
"""Where tests use files without naming them, apart from the folder that mirrors theirs."""

_PYTEST = (
    *(sys.executable, "-m", "pytest", "-p", "tests.ci_selection", "-m", "slow or other_way or hypothesis"),
    *("-n", "2", "--dist", "loadfile", "--no-loadscope-reorder", "--durations=20", "--hypothesis-profile=thorough"),
)
_NO_TESTS = 5
"""The exit status of pytest if it has found nothing to run."""


def share_in_turn(repository: Path) -> int:
    """Return the share of this run of CI: by its number in CI_RUN, or else by the number of commits."""
    number = os.environ.get("CI_RUN") or _git(repository, "rev-list", "--count", "HEAD")
    return int(number) % SHARES + 1


def is_in_share(test_id: str, share: int | None) -> bool:
    """Return whether a share has a test."""
    return share is not None and (test_id.startswith(IN_EVERY_SHARE) or share_of(test_id) == share)


def share_of(test_id: str) -> int:
    """Return the share of a test. It stays the same when other tests are added, so that none misses its turn."""
    file = test_id.partition("::")[0]
    for prefix, share in LONG.items():
        if file.startswith(prefix):
            return share
    name = test_id if file in DEALT_BY_TEST else file
    return zlib.crc32(name.encode()) % SHARES + 1


def files_of(share: int, files: Iterable[str]) -> list[str]:
    """Return the files with tests of a share. Long ones come first, so that both processes end together."""
    chosen = [file for file in files if file in DEALT_BY_TEST or is_in_share(file, share)]
    return sorted(chosen, key=lambda file: (not _is_long(file), file))


def touched_files(changed: Sequence[str], sources: Mapping[str, str], share: int) -> list[str]:
    """Return the test files that a change touches, the closest first.

    Args:
        changed: The paths of the changed files.
        sources: The text of each test file.
        share: Among equally close files, those of the following shares come first. They have waited longest.
    """
    paths = [PurePosixPath(path) for path in changed]
    namesakes = {f"test_{path.stem}.py" for path in paths if path.suffix == ".py"}
    modules = {".".join(path.with_suffix("").parts) for path in paths if path.suffix == ".py"}
    folders = tuple(folder for path in paths for folder in _tested_in(path))

    distances = {}
    for file, source in sources.items():
        if file in changed:
            distances[file] = 0
        elif PurePosixPath(file).name in namesakes or modules & _imported_by(source):
            distances[file] = 1
        elif file.startswith(folders):
            distances[file] = 2
    return sorted(
        distances, key=lambda file: (distances[file], _is_long(file), (share_of(file) - share) % SHARES, file)
    )


def touched_targets(changed: Sequence[str]) -> list[Target]:
    """Return the checks with an environment of their own that a change touches, the shortest first."""
    touched = [target for target in TARGETS if any(path.startswith(target.touched_by) for path in changed)]
    return sorted(touched, key=lambda target: target.minutes)


def sources_of_tests() -> dict[str, str]:
    """Return the text of each test file, except for those that a target runs."""
    sources = {}
    for path in ROOT.glob("tests/**/test_*.py"):
        file = path.relative_to(ROOT).as_posix()
        if file not in (*WITH_LARGE_LIBRARIES, ORACLE):
            sources[file] = path.read_text(encoding="utf-8")
    return sources


def base_of_change(repository: Path, given: str = "") -> str:
    """Return the commit before the change: the given one if it exists, which it may not after a forced push."""
    if given and _git(repository, "rev-list", "-1", "--ignore-missing", given, "--"):
        return given
    before_s = _commit_time_s(repository) - CHANGE_S
    earlier = _git(repository, "rev-list", "-1", "--first-parent", f"--before=@{before_s}", "HEAD")
    # A new or shallow repository has no earlier commit. Then all files count, as changes of the empty tree.
    return earlier or _git(repository, "hash-object", "-t", "tree", "--stdin")


def changed_since(repository: Path, base: str) -> list[str]:
    """Return the files that differ from a commit, also if that is not committed yet."""
    return _git(repository, "diff", "--name-only", base, "--").splitlines()


def _is_long(file: str) -> bool:
    return file.startswith((*LONG, *DEALT_BY_TEST))


def _imported_by(source: str) -> set[str]:
    """Return the names that may be imported modules: `a.b` and `a.b.c` for `from a.b import c`."""
    names = set(re.findall(r"^\s*(?:from|import) ([\w.]+)", source, re.MULTILINE))
    for package, members in re.findall(r"^\s*from ([\w.]+) import (\([^)]*|.*)", source, re.MULTILINE):
        names.update(f"{package}.{member}" for member in re.findall(r"\w+", members))
    return names


def _tested_in(path: PurePosixPath) -> list[str]:
    """Return how the paths of the tests of a file begin."""
    folders = [folder for start, tests in _ALSO_TESTED_IN.items() if str(path).startswith(start) for folder in tests]
    top, *below = path.parts
    if top == "mpreg_lab" and len(below) > 1:
        folders.append(f"tests/{below[0]}/")
    elif top in ("benchmarks", "docs", "scripts"):
        folders.append(f"tests/{top}/")
    elif top == "tests" and len(below) > 1 and not path.name.startswith("test_"):
        folders.append(f"tests/{below[0]}/")  # a helper or a fixture
    return folders


def _git(repository: Path, *arguments: str) -> str:
    done = subprocess.run(["git", *arguments], cwd=repository, input="", stdout=subprocess.PIPE, text=True, check=True)
    return done.stdout.strip()


def _commit_time_s(repository: Path) -> int:
    return int(_git(repository, "log", "-1", "--format=%ct"))


def _run_tests(files: Sequence[str], *options: str) -> bool:
    if not files:
        return True
    status = subprocess.run([*_PYTEST, f"--files={','.join(files)}", *options], cwd=ROOT, check=False).returncode
    return status in (0, _NO_TESTS)


def _make(target: Target) -> bool:
    began_s = time.monotonic()
    # No test limits the time of a Wine that hangs.
    done = subprocess.run(["timeout", f"{4 * target.minutes}m", "make", *target.arguments], cwd=ROOT, check=False)
    print(f"{_command(target)}: {(time.monotonic() - began_s) / 60:.1f} minutes", flush=True)
    return done.returncode == 0


def _command(target: Target) -> str:
    return shlex.join(["make", *target.arguments])


def _run_share(share: int) -> bool:
    print(f"Share {share} of {SHARES}. To repeat it: make share SHARE={share}")
    print("The other shares are left out:")
    for other in range(1, SHARES + 1):
        if other != share:
            targets = [_command(target) for target in TARGETS if target.share == other]
            long = [prefix for prefix, number in LONG.items() if number == other]
            print(f"  make share SHARE={other}, with {', '.join([*targets, *long])}", flush=True)
    passed = [_run_tests(files_of(share, sources_of_tests()), f"--share={share}")]
    passed += [_make(target) for target in TARGETS if target.share == share]
    return all(passed)


def _run_touched(base: str, minutes: float, *, without_share: bool) -> bool:
    end_s = time.time() + 60 * minutes
    share = share_in_turn(ROOT)
    changed = changed_since(ROOT, base)
    print(f"{len(changed)} files have changed. To run all their tests: make touched BASE={base}", flush=True)
    options = [f"--begin-before={end_s}"]
    targets = touched_targets(changed)
    if without_share:
        options.append(f"--without-share={share}")
        targets = [target for target in targets if target.share != share]
    passed = [_run_tests(touched_files(changed, sources_of_tests(), share), *options)]
    for target in targets:
        if time.time() + 60 * target.minutes < end_s:
            passed.append(_make(target))
        else:
            print(f"Left out for lack of time: {_command(target)}", flush=True)
    return all(passed)


def main() -> int:
    """Run a part, and return the exit status."""
    parser = argparse.ArgumentParser(description="Run tests that `make check` leaves out.")
    parts = parser.add_subparsers(dest="part", required=True)
    share = parts.add_parser("share", help="one share of all tests")
    share.add_argument("number", nargs="?", type=int, choices=range(1, SHARES + 1), help="default: that of HEAD")
    touched = parts.add_parser("touched", help="the tests of changed files")
    touched.add_argument("--base", default="", help="the commit before the change")
    touched.add_argument("--minutes", type=float, default=math.inf, help="begin no test after this time")
    touched.add_argument("--without-share", action="store_true", help="the share of HEAD has run already")
    given = parser.parse_args()
    if given.part == "share":
        passed = _run_share(given.number or share_in_turn(ROOT))
    else:
        passed = _run_touched(base_of_change(ROOT, given.base), given.minutes, without_share=given.without_share)
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
