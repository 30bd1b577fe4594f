"""Start a job in the background, wait for it, and stop it, from any program."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from mpreg_lab.system import children, processes
from mpreg_lab.system.bare_children import without_debugger

from .errors import InvalidJobError, JobError
from .records import Job, read_job, request_cancel

DETACHED = "--detached-runner"
"""The only argument of a detached runner. It reads the others from its input, because any user can list arguments."""
POLL_S = 0.1
_STOP_S = 60.0
_STARTED, _REFUSED = "\0started ", "\0refused "
_LAUNCHER = (
    "import subprocess, sys; subprocess.Popen(sys.argv[1:], stdin=sys.stdin, stdout=sys.stdout, stderr=sys.stdout)"
)
"""It ends at once, so the runner is no descendant of the caller. Editors end all descendants of a kernel."""
_INVALID = 2


def start_detached(arguments: Sequence[str]) -> Job:
    """Run `mpreg-lab` with these arguments in the background. Return its job as soon as that has begun.

    Raises:
        JobError: If it ends before that.
    """
    runner = [sys.executable, "-P", "-m", "mpreg_lab", DETACHED]
    with without_debugger():
        launcher = subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", _LAUNCHER, *runner],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            **children.without_interrupts(),
        )
    with launcher:
        output = launcher.communicate(json.dumps(arguments).encode())[0].decode(errors="replace")
    if _STARTED in output and (job := read_job(int(output.rpartition(_STARTED)[2].split()[0]))) is not None:
        return job
    text, _, code = output.partition(_REFUSED)
    kind = InvalidJobError if code.split()[:1] == [str(_INVALID)] else JobError
    raise kind(text.strip().removeprefix("mpreg-lab: ") or "the job has ended before it began")


def run_detached(main: Callable[[Sequence[str], Callable[[Job], None]], int]) -> int:
    """Be the process that `start_detached` has started.

    Args:
        main: Takes the arguments and a function to call when the job has begun. Returns the exit code.
    """
    arguments = json.load(sys.stdin)
    begun: list[Job] = []

    def on_start(job: Job) -> None:
        begun.append(job)
        _leave_caller(job)

    code = main(arguments, on_start)
    if not begun:
        _tell(f"{_REFUSED}{code}")
    return code


def _leave_caller(job: Job) -> None:
    _tell(f"{_STARTED}{job.number}")
    with Path(os.devnull).open("r+b") as nothing:
        for descriptor in (0, 1, 2):
            os.dup2(nothing.fileno(), descriptor)
    with suppress(OSError), (job.folder / "log.txt").open("ab") as log:
        for descriptor in (2,) if job.output else (1, 2):  # The runner of a notebook writes that file itself.
            os.dup2(log.fileno(), descriptor)


def _tell(text: str) -> None:
    with suppress(OSError):  # The caller has gone, which must not end the job.
        sys.stdout.flush()
        os.write(1, f"{text}\n".encode())


def wait(job: Job, timeout_s: float | None = None, show: Callable[[Job], object] = lambda _: None) -> Job:
    """Return the state of a job when it has ended, or when the time is up.

    Args:
        show: Called with each state before that.
    """
    began_s = time.monotonic()
    while job.is_running and (timeout_s is None or time.monotonic() - began_s < timeout_s):
        show(job)
        time.sleep(POLL_S)
        job = refreshed(job)
    return job


def refreshed(job: Job) -> Job:
    """Return the present state of a job. Raises JobError if its record has gone."""
    found = read_job(job.number)
    if found is None:
        raise JobError(f"the record of job {job.number} was deleted")
    return found


def cancel(job: Job) -> Job:
    """Interrupt the current cell of a job, and wait until the job has saved its outputs. Raises JobError."""
    if job.is_running:
        try:
            request_cancel(job)
        except OSError as error:
            raise JobError(f"cannot cancel job {job.number}: {error.strerror}. Kill it instead") from error
    return _ended(job)


def kill(job: Job) -> Job:
    """End a job at once, as a power failure would. Raises JobError."""
    if (job := refreshed(job)).is_running:  # The runner holds its lock, so the id is still its own.
        if job.id_space != processes.id_space():
            raise JobError(f"job {job.number} runs on another machine or in a container. Cancel it instead")
        processes.kill(job.pid)
    return _ended(job)


def _ended(job: Job) -> Job:
    if (job := wait(job, _STOP_S)).is_running:
        raise JobError(f"job {job.number} does not answer. Kill it, or wait")
    return job
