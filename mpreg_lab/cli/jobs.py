"""`mpreg-lab run` for a notebook or with `--detach`, and `mpreg-lab jobs`. See docs/guide/jobs.md."""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

from mpreg_lab import terminal
from mpreg_lab.errors import require
from mpreg_lab.jobs import control, listing, records
from mpreg_lab.jobs.errors import InvalidJobError
from mpreg_lab.jobs.records import Job, Status
from mpreg_lab.support import files
from mpreg_lab.system import console

from .run import run_file
from .usage import ExitCode, UsageError, checked_target

_FOR_WORKFLOWS = {
    "cache": "write it on the first line of each cell that needs it, as in %%mpreg --cache",
    **dict.fromkeys(("dry_run", "check", "json"), "its cells run as they are written"),
    **dict.fromkeys(("functions", "processes"), "its cells define their functions, and start their nodes"),
    **dict.fromkeys(("dask", "worker_directory", "connect", "token_file", "ca"), "use %mpreg connect in a cell"),
}
"""The options that a notebook does not take, with the reasons."""
_CODES = {Status.DONE: ExitCode.SUCCESS, Status.PARTIAL: ExitCode.PARTIAL, Status.CANCELLED: ExitCode.TERMINATED}
ACTIONS = ("watch", "wait", "log", "cancel", "kill")


def run(options: argparse.Namespace) -> int:
    """Run `mpreg-lab run`, and return its exit code."""
    try:
        if options.detach and options.on_start is None:
            return _detach(options)
        if options.file.lower().endswith(".ipynb"):
            return _run_notebook(options)
        for flag in ("output", "kernel"):
            if vars(options)[flag] is not None:
                raise UsageError(f"--{flag} is for a notebook, whose name ends with .ipynb")
        return run_file(options)
    except InvalidJobError as error:
        raise UsageError(str(error)) from error


def _detach(options: argparse.Namespace) -> int:
    for flag in ("json", "dry_run", "check"):
        if vars(options)[flag]:
            raise UsageError(f"--{flag.replace('_', '-')} cannot be used with --detach: its answer is printed")
    if options.file == "-":
        raise UsageError("--detach needs a file, not standard input")
    try:
        job = control.start_detached(options.words)
    except KeyboardInterrupt:
        terminal.say("mpreg-lab: interrupted; the job may have begun. See: mpreg-lab jobs", sys.stderr)
        return ExitCode.INTERRUPTED
    terminal.say(f"Job {job.number} runs {listing.name_of(job)}. To follow it: mpreg-lab jobs watch {job.number}")
    return ExitCode.SUCCESS


def _run_notebook(options: argparse.Namespace) -> int:
    for flag, reason in _FOR_WORKFLOWS.items():
        if vars(options)[flag]:
            raise UsageError(f"--{flag.replace('_', '-')} cannot be used with a notebook: {reason}")
    require("notebook", "nbclient", "ipykernel", what="a notebook as a job")
    from mpreg_lab.jobs.runner import NotebookJob, Request

    output, report = (
        None if given is None else checked_target(given, what, [options.file])
        for given, what in ((options.output, "executed notebook"), (options.report, "report"))
    )
    variables = {}
    if options.store is not None:  # The kernel has another working directory.
        variables["MPREG_STORE"] = options.store and str(files.user_path(options.store).absolute())
    settings = dict(options.set or ())
    job = NotebookJob(Request(options.file, settings, output, report, options.kernel, options.timeout, variables))
    checked_target(str(job.output), "executed notebook", [options.file])
    with _calling_on_signals(job.interrupt) as received:
        status = job.run(options.on_start or (lambda _: None))
    if status is Status.CANCELLED and signal.SIGINT in received:
        return ExitCode.INTERRUPTED
    return _CODES.get(status, ExitCode.FAILURE)


@contextmanager
def _calling_on_signals(callback: Callable[[], None]) -> Iterator[list[int]]:
    """Call a function at Ctrl-C and SIGTERM, unless the program ignores them. Yield the signals so far."""
    received: list[int] = []

    def handle(number: int, _: object) -> None:
        received.append(number)
        callback()

    with ExitStack() as restore:
        for number in (signal.SIGINT, signal.SIGTERM) if threading.current_thread() is threading.main_thread() else ():
            if signal.getsignal(number) not in (signal.SIG_IGN, None):
                restore.callback(signal.signal, number, signal.signal(number, handle))
        yield received


def jobs(options: argparse.Namespace) -> int:
    """Run `mpreg-lab jobs`, and return its exit code."""
    if options.action is None:
        found = records.all_jobs()
        terminal.say(listing.table_text(found) if found else "no job has run yet. Start one: mpreg-lab run NOTEBOOK")
        return ExitCode.SUCCESS
    try:
        job = records.find_job(options.job)
    except InvalidJobError as error:
        raise UsageError(f"{error}. mpreg-lab jobs lists them") from error
    if options.action == "log":
        print(terminal.readable(records.read_log(job)), end="")
        return ExitCode.SUCCESS
    if options.action in ("cancel", "kill"):
        terminal.say(listing.state_text(control.cancel(job) if options.action == "cancel" else control.kill(job)))
        return ExitCode.SUCCESS
    try:
        job = _watch(job) if options.action == "watch" else control.wait(job)
    except KeyboardInterrupt:
        terminal.say(f"mpreg-lab: job {job.number} goes on. To end it: mpreg-lab jobs cancel {job.number}", sys.stderr)
        return ExitCode.INTERRUPTED
    if options.action == "wait":
        terminal.say(listing.state_text(job))
    return _CODES.get(job.status, ExitCode.FAILURE)


def _watch(job: Job) -> Job:
    """Redraw the graph in a terminal until the job ends. Another reader gets a line for each change."""
    is_terminal = sys.stdout.isatty() and console.enable_control_codes()
    colour = is_terminal and not os.environ.get("NO_COLOR")
    shown = ""

    def erase() -> str:
        return f"\x1b[{1 + shown.count(chr(10))}F\x1b[J" if shown and is_terminal else ""

    def show(now: Job) -> None:
        nonlocal shown
        text = listing.state_text(now)
        if is_terminal:
            size = shutil.get_terminal_size()
            first, *rest = listing.picture_text(now, min(100, size.columns - 1), colour=colour).split("\n")
            text = "\n".join([first[: size.columns - 1], *rest][: max(1, size.lines - 2)])
        if text != shown:
            print(erase() + terminal.readable(text), flush=True)
            shown = text

    job = control.wait(job, show=show)
    print(erase() + terminal.readable(listing.picture_text(job, colour=colour)))
    return job
