"""The gate: runs ordinary programs in real kernels, and fails if one does worse than on the last release.

    python -m tests.gate check [NAME...]     the programs of each commit. With --weekly, all
    python -m tests.gate record [NAME...]    let the release run the programs that its record lacks
    python -m tests.gate show NAME...        print programs, with the numbers of their cells

A NAME is a part of a program's name, such as `loops/` or `nested_grid`.
"""

from __future__ import annotations

import argparse
import math
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from jupyter_core.utils import ensure_event_loop

from tests.gate.checking import Checker, Verdict, all_programs
from tests.gate.comparison import faults_in
from tests.gate.programs import Program
from tests.gate.records import Record, read_failing, read_reasons
from tests.support.environments import ROOT
from tests.support.releases import last_release

_MOST_REPEATS = 10
"""With more failed programs than this, a busy machine is not the cause, and new kernels would take too long."""
_MOST_IN_BATCH = 44
"""Each batch starts its own kernels, which takes as long as several programs."""
_BATCHES_OF_FEW = 3
"""A few programs are divided into up to this many batches, so that they run in parallel too."""
_printing = threading.Lock()


def main() -> int:
    options = _parse_arguments()
    programs = all_programs()
    if options.names:
        programs = [program for program in programs if any(name in program.name for name in options.names)]
    elif options.command == "check" and not options.weekly:
        programs = [program for program in programs if not program.is_weekly]
    if options.parallel:
        programs = [program for program in programs if "%%mpreg_parallel" in program.text]
    if options.eager:
        programs = [program for program in programs if "%%mpreg_workflow" in program.text]
    if not programs:
        sys.exit(f"No program has {' or '.join(options.names)} in its name.")
    return {"check": check, "record": record, "show": show}[options.command](programs, options)


def check(programs: list[Program], options: argparse.Namespace) -> int:
    released = Record(last_release().version)
    reasons = read_reasons()
    failing = read_failing()
    verdicts: dict[str, Verdict] = {}
    batches = in_batches(programs)
    batch_of = {program.name: number for number, batch in enumerate(batches, 1) for program in batch}
    if options.batch is not None:
        if not 1 <= options.batch <= len(batches):
            sys.exit(f"These programs have the batches 1 to {len(batches)}.")
        programs = batches[options.batch - 1]
        batches = [programs]

    def check_one(checker: Checker, program: Program) -> None:
        started_s = time.monotonic()
        if options.eager:
            verdict = checker.check_eagerly(program, released, reasons, failing)
        else:
            verdict = checker.check(program, released, reasons, failing=failing, draws_all=options.weekly)
        verdicts[program.name] = verdict
        if options.verbose:
            _say(f"{time.monotonic() - started_s:5.1f} s  {program.name}")
        for finding in verdict.findings:
            _say(str(finding))

    def check_alone(checker: Checker, program: Program) -> None:
        first = verdicts[program.name]
        check_one(checker, program)
        if not verdicts[program.name].findings:
            hint = f"Look for a race, or with --batch {batch_of[program.name]} for state that stays."
            _say(f"UNSTEADY {program.name}: it passes in new kernels. {hint}")
            if first.has_wrong_result:  # Users get the wrong result of a race too.
                verdicts[program.name] = first

    with _package(options.commit) as package:
        sys.path.insert(0, str(package))  # For its nbval plugin.
        _for_each(batches, check_one, package, options.jobs)
        failed = [program for program in programs if verdicts[program.name].findings]
        if 0 < len(failed) <= _MOST_REPEATS < len(programs):
            _say("Running the programs above again, each in new kernels.")
            _for_each([[program] for program in failed], check_alone, package, options.jobs)
    if options.weekly and not (options.names or options.parallel or options.eager or options.batch):
        for reason in set(reasons).difference(*(verdict.reasons for verdict in verdicts.values())):
            if not getattr(reason, "in_order", False):  # Those are for `--eager`.
                _say(f"No program needs this reason: {reason}")
    worse = [program.name for program in programs if verdicts[program.name].findings]
    for name in worse:
        _say(f"WORSE in batch {batch_of[name]}: {verdicts[name].findings[0]}")
    _say(f"{len(worse)} of {len(programs)} programs are worse.")
    return 1 if worse else 0


def record(programs: list[Program], options: argparse.Namespace) -> int:
    release = last_release()
    released = Record(release.version)
    missing = [program for program in programs if options.again or released.facts_of(program) is None]
    failed = []

    def record_one(checker: Checker, program: Program) -> None:
        outcomes = checker.observe(program)
        if faults := faults_in(program, outcomes):
            failed.append(program)
            _say(f"Not recorded: {faults[0]}")
            return
        released.add(program, [outcome.facts for outcome in outcomes])
        # A cell that fails by a mistake in the program would guard nothing.
        for number, outcome in enumerate(outcomes, 1):
            place = f"{program.name}, cell {number}, on {release.version}"
            if outcome.seen.error:
                _say(f"{place}: it raises {outcome.seen.error}: {outcome.seen.error_text[:200]!r}")
            for part, difference in outcome.differences.items() if options.verbose else ():
                _say(f"{place}: {part}: {difference[:200]}")

    try:
        if missing:
            with _package(release.commit) as package:
                _for_each(in_batches(missing), record_one, package, options.jobs)
    finally:
        released.write(all_programs())
    _say(f"{release.version}: recorded {len(missing) - len(failed)} programs.")
    return 1 if failed else 0


def show(programs: list[Program], options: argparse.Namespace) -> int:
    for program in programs:
        _say(f"#### {program.name}")
        for number, code in enumerate([cell.code for cell in program.cells if cell.code is not None], 1):
            _say(f"--- cell {number}\n{code.strip()}")
    return 0


def in_batches(programs: list[Program]) -> list[list[Program]]:
    """Return the programs that share kernels.

    Programs leave state behind. So neither timing nor the number of jobs may decide which ones a kernel has run.
    """
    size = min(_MOST_IN_BATCH, math.ceil(len(programs) / _BATCHES_OF_FEW))
    return [programs[start : start + size] for start in range(0, len(programs), size)]


def _for_each(batches: list[list[Program]], act: Callable[[Checker, Program], None], package: Path, jobs: int) -> None:
    has_ended = threading.Event()

    def work(batch: list[Program]) -> None:
        # The clients of kernels use an event loop for each thread, and do not close it.
        with closing(ensure_event_loop()), closing(Checker(package)) as checker:
            for program in batch:
                if has_ended.is_set():
                    return
                act(checker, program)

    with ThreadPoolExecutor(jobs) as pool, ExitStack() as cleanup:
        cleanup.callback(has_ended.set)  # Ends the workers after an error or an interrupt.
        for future in [pool.submit(work, batch) for batch in batches]:
            future.result()


@contextmanager
def _package(commit: str | None) -> Iterator[Path]:
    """Provide a folder with the `mpreg_lab` of a commit. None: that of this checkout."""
    if commit is None:
        yield ROOT
        return
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name).resolve()
        subprocess.run(
            ["git", "archive", "--output", folder / "package.zip", commit, "mpreg_lab"], cwd=ROOT, check=True
        )
        shutil.unpack_archive(folder / "package.zip", folder)
        yield folder


def _say(text: str) -> None:
    with _printing:
        print(text, flush=True)  # noqa: T201


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("command", choices=["check", "record", "show"])
    parser.add_argument("names", nargs="*", metavar="NAME")
    parser.add_argument("--weekly", action="store_true", help="also check the weekly programs and crossings")
    parser.add_argument("--parallel", action="store_true", help="only the programs with a parallel cell")
    parser.add_argument("--eager", action="store_true", help="let cells in order use nodes however brief they are")
    parser.add_argument("--batch", type=int, help="check only this batch of the programs that share kernels")
    parser.add_argument("--commit", help="check the package of this commit")
    parser.add_argument("--again", action="store_true", help="also record the programs that the record has")
    # Programs also wait, so there is one job more than processors.
    parser.add_argument("-j", "--jobs", type=int, default=min((os.cpu_count() or 1) + 1, 8))
    parser.add_argument("-v", "--verbose", action="store_true", help="also print times, or differences from Python")
    options = parser.parse_args()
    if options.command == "record" and options.commit:
        parser.error("record runs the commit in releases.toml, so it takes no --commit")
    return options


if __name__ == "__main__":
    sys.exit(main())
