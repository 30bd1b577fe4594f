"""`%mpreg job` and `%mpreg jobs`. The modules of jobs are imported on first use, because a browser tab has no jobs."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from mpreg_lab.client.frontend import frontend
from mpreg_lab.errors import MagicError
from mpreg_lab.notebook.clusters import Notebook
from mpreg_lab.notebook.command_line import Command, Parameter
from mpreg_lab.notebook.kernel import job as own_job
from mpreg_lab.system import IN_BROWSER

if TYPE_CHECKING:
    from mpreg_lab.jobs.records import Job

ACTIONS = ("watch", "wait", "log", "cancel", "kill")


def job_commands(table: Callable[[list[tuple[str, ...]], list[str]], Any]) -> dict[str, Command]:
    """Return the commands by their names. `table` makes a DataFrame of rows and columns."""

    def jobs(notebook: Notebook, action: str | None = None, job: str | None = None) -> object:
        """List the jobs with their progress, or act on one.

        Args:
            action: What to do with one job
            job: Its number, or its notebook. Default: the latest job
        """
        _check_platform("jobs")
        from mpreg_lab.jobs import listing, records

        if action is not None:
            _act(notebook, action, job)
        elif found := records.all_jobs():
            return table([listing.row_of(each) for each in found], [*listing.COLUMNS]).set_index("job")
        else:
            notebook.say("no job has run yet. Start one: %mpreg job analysis.ipynb")
        return None

    return {
        "job": Command(
            "%mpreg job",
            _job,
            file=Parameter("NOTEBOOK"),
            set=Parameter("NAME=VALUE", repeats=True),
            output=Parameter("FILE"),
            report=Parameter("FILE"),
            kernel=Parameter("NAME"),
            examples={"%mpreg job analysis.ipynb --set N=26": "the job goes on after this kernel"},
        ),
        "jobs": Command(
            "%mpreg jobs",
            jobs,
            action=Parameter("ACTION", choices=ACTIONS),
            job=Parameter("JOB"),
            examples={
                "%mpreg jobs watch": "the live graph of the latest job",
                "%mpreg jobs wait analysis.ipynb": "raises an error unless it succeeds",
                "%mpreg jobs cancel 3": "it saves its outputs first. kill does not",
            },
        ),
    }


def _job(
    notebook: Notebook,
    file: str,
    *,
    set: list[str] | None = None,
    output: str | None = None,
    report: str | None = None,
    kernel: str | None = None,
    timeout: float | None = None,
    store: str | None = None,
) -> None:
    """Run a saved notebook in the background, in a kernel of its own.

    Args:
        file: The notebook, which stays as it is
        set: Replace a parameter or a constant. Can be repeated
        output: The file for the executed notebook. Default: NAME.out.ipynb
        report: Write a report as HTML, or as JSON if FILE ends with .json
        kernel: The kernel. Default: that of the notebook
        timeout: Cancel the job if it takes longer
        store: Keep runs and cached results in this folder
    """
    _check_platform("job")
    from mpreg_lab.jobs import control, listing, records
    from mpreg_lab.jobs.errors import JobError
    from mpreg_lab.support import files

    own = None if own_job.current is None else records.read_job(own_job.current.number)
    if own is not None and records.is_same_path(own.file, records.text_of(files.user_path(file).absolute())):
        notebook.say(f"This is job {own.number}, which does not start itself again.")
        return
    options = {"output": output, "report": report, "kernel": kernel, "timeout": timeout, "store": store}
    words = [f"--{name}={value}" for name, value in options.items() if value is not None]
    try:
        started = control.start_detached(["run", *words, *(f"--set={each}" for each in set or ()), "--", file])
    except JobError as error:
        raise MagicError(f"%mpreg job: {error}") from None
    notebook.say(
        f"Job {started.number} runs the saved version of {listing.name_of(started)}. "
        f"To follow it: %mpreg jobs watch {started.number}"
    )


def _act(notebook: Notebook, action: str, word: str | None) -> None:
    from mpreg_lab.jobs import control, listing, records
    from mpreg_lab.jobs.errors import JobError

    try:
        job = records.find_job(word)
        if own_job.current is not None and job.number == own_job.current.number:
            notebook.say(f"This is job {job.number}, which skips commands for itself.")
        elif action == "watch":
            _watch(notebook, job)
        elif action == "log":
            notebook.say(records.read_log(job).rstrip("\n"))
        else:
            job = {"wait": control.wait, "cancel": control.cancel, "kill": control.kill}[action](job)
            if action == "wait" and job.status not in (records.Status.DONE, records.Status.PARTIAL):
                raise JobError(listing.state_text(job))
            notebook.say(listing.state_text(job))
    except JobError as error:
        raise MagicError(f"%mpreg jobs {action}: {error}") from None


def _watch(notebook: Notebook, job: Job) -> None:
    from mpreg_lab.jobs import listing

    if notebook.plain or not frontend().has_widgets():
        notebook.say(listing.picture_text(job))
        return
    from mpreg_lab.notebook.display.job_display import JobDisplay

    JobDisplay(job).display()


def _check_platform(command: str) -> None:
    if IN_BROWSER:
        raise MagicError(f"%mpreg {command}: a job needs a process of its own, which a browser tab cannot start")
