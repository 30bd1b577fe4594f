"""`mpreg-lab run`: a workflow from a file, as a job. See docs/guide/jobs.md."""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import threading
import time
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, redirect_stdout, suppress
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Literal, NoReturn

from mpreg_lab import terminal
from mpreg_lab.cells.workflows.export import with_needs_first
from mpreg_lab.cells.workflows.notation import format_error
from mpreg_lab.client.cache.cache_check import CacheCheck
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.base_cluster import use_default_store
from mpreg_lab.cluster.dask import DaskCluster
from mpreg_lab.cluster.local import LocalCluster
from mpreg_lab.engine.settings.assignments import AssignmentError, assignments, value_of
from mpreg_lab.engine.tracking.ledger import NETWORK
from mpreg_lab.errors import MpregError, NotationError, require
from mpreg_lab.examples import offer
from mpreg_lab.jobs.workflow_job import recorded
from mpreg_lab.protocol.mpreg import plain
from mpreg_lab.stages.parsing import names_needed_by, parse_workflow
from mpreg_lab.support import files
from mpreg_lab.support.user_warnings import UserLine, started_at
from mpreg_lab.system import console
from mpreg_lab.system.interrupts import interrupt_main_thread
from mpreg_lab.view.formats.style import line
from mpreg_lab.view.reports.log import RunLog
from mpreg_lab.view.reports.state import headline, took
from mpreg_lab.view.reports.text import closing_text, progress_text, run_text
from mpreg_lab.workflow.cache_options import every_step, with_cache
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.plan import did_you_mean
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.steps.notices import NoticeKind

from .cell_job import CellJob, has_loops
from .functions import Offered, load_offered, loading
from .usage import ExitCode, Terminated, UsageError, checked_target, complain, discard_output, tls_of, token_of

if TYPE_CHECKING:
    from mpreg_lab.notebook.in_order.cell_run import CellRun

_Target = Client | DaskCluster | LocalCluster

_CANCEL_S = 30.0
"""How long an interrupted job waits for the end of its run, so that its report is complete."""
_LOG_S = 0.5
_CONFLICTS = (
    ("functions", "connect", "that cluster has its own functions"),
    *((flag, "connect", "that cluster is already set up") for flag in ("processes", "dask", "store")),
    ("processes", "dask", "Dask has its own workers"),
    ("check", "dry-run", "a check runs the functions, and a dry run does not"),
    *((flag, other, "it has no results") for flag in ("json", "report") for other in ("dry-run", "check")),
)


def run_file(options: argparse.Namespace) -> int:
    """Run the command, and return its exit code."""
    _check_options(options)
    answers: list[object] = []
    with ExitStack() as cleanup:
        cleanup.callback(assignments.use, {})
        cleanup.callback(started_at.reset, started_at.set(UserLine(options.file, 0, {})))
        if options.json:
            cleanup.enter_context(_output_to_stderr())
        code = _run(options, answers)
    for answer in answers:
        terminal.write_json(answer)
    return code


def _run(options: argparse.Namespace, answers: list[object]) -> int:
    """Run the job, and return its exit code. With `--json`, add its results to `answers`."""
    text, settings = _text_of(options.file), dict(options.set or ())
    path = files.user_path(options.file).absolute()  # The module can change the directory.
    offered = load_offered(options.functions, settings, for_job=True) if options.functions else None
    for note in dict.fromkeys(assignments.notes):
        complain(note)
    with _as_program(offered) as variables, _terminating_like_ctrl_c():
        with _as_usage_errors(options.file):
            _set_variables(text, options.file, variables, settings)
            is_cell = has_loops(ordered := with_needs_first(text, variables), variables)
        if is_cell:
            with _target(options, offered) as target:
                return _run_cell(ordered, path, variables, target, options, answers)
        workflow = _parsed(text, options.file, variables)
        workflow = with_cache(workflow) if options.cache else workflow
        with _target(options, offered) as target:
            if options.check or any(step.cache for step in every_step(workflow)):
                use_default_store(target.submitter)
            if options.dry_run:
                return _say_finding(target.outdated(workflow))
            if options.check:
                return _say_finding(target.check_cache(workflow, timeout=options.timeout))
            run = target.submit(workflow, timeout=options.timeout)
            run.cell = text, {}
            with _if_detached(lambda: run.record.copy(), run.cancel, path, options):
                code = _follow(run, options, answers)
            _say_lost_replies(run.record, target)
            return code


def _run_cell(
    text: str,
    path: Path,
    variables: dict[str, object],
    target: _Target,
    options: argparse.Namespace,
    answers: list[object],
) -> int:
    """Like the rest of `_run`, for a file with loops. The cell waits and prints by itself."""
    if sys.version_info < (3, 15):  # It has no lazy imports.
        require("notebook", "IPython", what="a loop in a job")
    flags = {name: vars(options)[name] for name in ("cache", "dry_run", "check", "timeout")}
    job = CellJob(text, options.file, variables, target, **flags)
    if options.dry_run or options.check:
        with _as_usage_errors(options.file):
            found = job.execute()
        return _say_finding(found)
    code = ExitCode.SUCCESS
    try:
        with (
            _interruptible() if options.timeout or options.on_start else nullcontext(),
            _if_detached(job.record, interrupt_main_thread, path, options),
            nullcontext() if options.json else _logging(job, options.file),
        ):
            job.execute()
    except (Exception, SystemExit) as error:  # noqa: BLE001  # the code of the user can raise anything
        code = _explain(error, job.run, options)
    finally:
        if (run := job.run) is not None and options.report is not None and not _report(run, options.report):
            code = ExitCode.FAILURE
        if run is not None:
            _say_lost_replies(run.record, target)
    if run is None or code is ExitCode.FAILURE:
        return code
    if options.json:
        _say_failures(run.record)
        answers.append(plain(run.results))
    return ExitCode.PARTIAL if run.partial else code


def _if_detached(
    state: Callable[[], RunRecord | None], cancel: Callable[[], object], path: Path, options: argparse.Namespace
) -> AbstractContextManager[None]:
    if not options.on_start:
        return nullcontext()
    return recorded(state, cancel, path, tuple(dict(options.set or ())), options.on_start)


@contextmanager
def _interruptible() -> Iterator[None]:
    """Let SIGINT stop a line that runs in order. A shell makes the programs that it starts with `&` ignore it."""
    with ExitStack() as undo:
        if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
            undo.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        yield


def _explain(error: BaseException, run: Run | CellRun | None, options: argparse.Namespace) -> ExitCode:
    """Report the exception of a cell, unless the log has it. Raise those that are not of the user's code."""
    if run is not None and any(step.fallback is None for step in run.record.failed):
        if options.json:
            _say_failures(run.record)
    elif isinstance(error, NotationError):
        if run is None:
            raise UsageError(f"{options.file}: {format_error(error)}") from error
        complain(f"{options.file}: {format_error(error)}")
    elif isinstance(error, MpregError):
        raise error
    else:
        complain("".join(traceback.format_exception_only(error)).strip())
    return ExitCode.FAILURE


def _say_finding(found: object) -> ExitCode:
    """Print the result of `--dry-run` or `--check`, and return the exit code."""
    terminal.say(repr(found))
    if not isinstance(found, CacheCheck):
        return ExitCode.SUCCESS
    return ExitCode.FAILURE if found.different else ExitCode.SUCCESS if found.same else ExitCode.PARTIAL


def _check_options(options: argparse.Namespace) -> None:
    for flag, other, reason in _CONFLICTS:
        if vars(options)[flag] and vars(options)[other.replace("-", "_")]:
            raise UsageError(f"--{flag} cannot be used with --{other}: {reason}")
    if (options.token_file or options.ca) and not options.connect:
        raise UsageError("--token-file and --ca require --connect")
    if options.worker_directory and options.dask is None:
        raise UsageError("--worker-directory requires --dask")
    if options.report is not None:
        options.report = checked_target(options.report, "report", filter(None, (options.file, options.functions)))


def _text_of(file: str) -> str:
    path = files.user_path(file)
    try:
        if file != "-" and (not path.exists() or path.is_dir()):
            raise UsageError(f"cannot run {file}: it {'is a directory' if path.is_dir() else 'does not exist'}")
        return files.read_stdin() if file == "-" else files.read_text(path)
    except OSError as exc:
        raise UsageError(f"cannot run {file}: {exc.strerror}") from exc
    except files.NotTextError as exc:
        raise UsageError(f"{file} is not a text file: {exc}") from exc


@contextmanager
def _as_program(offered: Offered | None) -> Iterator[dict[str, object]]:
    """Give the workflow a `__main__` like that of a notebook after `from MODULE import *`, and yield its variables.

    Steps then find functions such as `pd.read_csv`, and expressions have the same cache keys as in a cell.
    """
    own, program = sys.modules["__main__"], ModuleType("__main__")
    if offered is not None:
        variables = vars(offered.module).items()
        vars(program).update({name: value for name, value in variables if name not in vars(program)})
    sys.modules["__main__"] = program
    try:
        yield vars(program)
    finally:
        sys.modules["__main__"] = own


@contextmanager
def _terminating_like_ctrl_c() -> Iterator[None]:
    """Let SIGTERM, which `timeout`, systemd and batch systems send, cancel and save the run."""

    def terminate(*_: object) -> NoReturn:
        raise Terminated

    is_free = (
        threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
    )
    if is_free:
        signal.signal(signal.SIGTERM, terminate)
    try:
        yield
    finally:
        if is_free:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)


@contextmanager
def _as_usage_errors(file: str) -> Iterator[None]:
    try:
        yield
    except AssignmentError as error:
        raise UsageError(str(error)) from error
    except NotationError as error:
        raise UsageError(f"{file}: {format_error(error)}") from error


def _set_variables(text: str, file: str, variables: dict[str, object], settings: Mapping[str, str]) -> None:
    """Add the settings that the module has not taken to the variables."""
    if text.lstrip().startswith("%%"):
        raise UsageError(f"{file}: remove the line of the magic, and pass options such as --cache to this command")
    for name in [name for name in settings if name not in variables]:
        if name not in (used := names_needed_by(text, variables)):
            known = sorted({*used, *(other for other in variables if not other.startswith("_"))})
            hint = f". {did_you_mean(name, known, 'Variables: ')}" if known else ""
            raise UsageError(f"--set {name}: neither the workflow nor its module has such a variable{hint}")
        variables[name] = value_of(name, settings[name])


def _parsed(text: str, file: str, variables: dict[str, object]) -> Workflow:
    with _as_usage_errors(file):
        workflow = parse_workflow(text, variables).workflow
    if workflow.watch is not None and workflow.watch.review is not None:
        workflow.watch.review.is_displayed = True  # A filter for warnings must not change the exit code.
    return workflow


@contextmanager
def _target(options: argparse.Namespace, offered: Offered | None) -> Iterator[_Target]:
    """Start the cluster, and give it the functions of the module."""
    with _cluster(options, offered) as target:
        if offered is not None and not isinstance(target, Client):
            offer(target, offered.functions)
        yield target


def _cluster(options: argparse.Namespace, offered: Offered | None) -> _Target:
    if options.connect:
        return Client(options.connect, token=token_of(options), tls=tls_of(options))
    if options.dask is not None:
        directory: Literal["job", "worker"] = "worker" if options.worker_directory else "job"
        return DaskCluster(options.dask, name="run", store=options.store, directory=directory)
    given = getattr(offered.module, "nodes", None) if offered else None
    nodes = -1 if options.processes else 3
    if callable(given):
        with loading(options.functions):
            nodes = given()
    return LocalCluster(nodes, name="run", processes=options.processes, store=options.store)


# --- output -------------------------------------------------------------------------------------------------------


@contextmanager
def _output_to_stderr() -> Iterator[None]:
    """Keep standard output free of what the module prints, and of the output of programs and native code in steps."""
    print(end="", flush=True)
    with ExitStack() as restore:
        with suppress(OSError):  # One of the streams is closed.
            own = os.dup(1)
            restore.callback(os.close, own)
            os.dup2(2, 1)
            restore.callback(os.dup2, own, 1)
        restore.enter_context(redirect_stdout(sys.stderr))
        yield


def _follow(run: Run, options: argparse.Namespace, answers: list[object]) -> int:
    """Wait for a run and print it. Write the report, however the run ends."""
    try:
        code = _answer(run, answers) if options.json else show(run) if sys.stdout.isatty() else _log(run, options.file)
    finally:
        run.cancel()
        is_reported = options.report is None or _report(run, options.report)
        _say_notices(run, has_output=not options.json)
    return code if is_reported else ExitCode.FAILURE


def _say_lost_replies(record: RunRecord, target: _Target) -> None:
    """Users who cache requests do not expect that the next job pays for them again."""
    if target.runs._default is not None and any(NETWORK in note.untracked for note in record.table.cache.values()):
        with suppress(OSError):  # The reader of the log has gone.
            complain("the next job can reuse a reply from the network only with --store FOLDER, or with cache(ttl=...)")


def _say_notices(run: Run, *, has_output: bool) -> None:
    """Write the notices to standard error, except those that the parser or the output of the steps has shown."""
    notices = run._take_notices() if has_output else [each for each in run.notices if each.kind != NoticeKind.CODE]
    with suppress(OSError):  # The reader of the log has gone, which is no failure of the job.
        for notice in [each for each in notices if each.text != str(run._verdict)]:
            complain(f"warning: {notice.text}")


def show(run: Run) -> int:
    """Show a run for a terminal, and return the exit code."""
    width = min(100, shutil.get_terminal_size((80, 24)).columns)
    colour = not os.environ.get("NO_COLOR") and console.enable_control_codes()
    if colour:
        erase = ""
        while not run.join(0.1):
            text = terminal.readable(progress_text(run.record, width))
            print(f"{erase}{text}", flush=True)
            erase = f"\x1b[{1 + text.count(chr(10))}F\x1b[J"
        print(end=erase)
    code = _exit_code(run)
    print(terminal.readable(run_text(run.record, run.results, width=width, colour=colour)))
    return code


def _log(run: Run, file: str) -> int:
    log = _Log(file, with_output=True)
    try:
        while not run.join(_LOG_S):
            log.write_news(run)
    except KeyboardInterrupt:
        run.cancel()
        run.join(_CANCEL_S)
        raise
    finally:
        log.end(run)
    return _exit_code(run)


@contextmanager
def _logging(job: CellJob, file: str) -> Iterator[None]:
    """Write the log of a cell that runs in this context."""
    log, has_ended = _Log(file, with_output=False), threading.Event()

    def follow() -> None:
        while not has_ended.wait(_LOG_S):
            if isinstance(run := job.run, Run) and not run.done:
                log.write_news(run)

    thread = threading.Thread(target=follow, name="mpreg-log", daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()
        if (run := job.run) is not None:
            run.join(_CANCEL_S)
            log.end(run)


class _Log:
    """The dated lines of a job. A later run can take the place of the first, if the job continues in another way."""

    def __init__(self, file: str, *, with_output: bool) -> None:
        self._logs: dict[Run | CellRun, RunLog] = defaultdict(lambda: RunLog(with_output=with_output))
        self._began_s = time.monotonic()
        self._write([f"started {'standard input' if file == '-' else line(file, 500)}"])

    def write_news(self, run: Run | CellRun) -> RunRecord:
        """Write what has happened since the last time. Return the state that this describes."""
        record = run.record.copy() if isinstance(run, Run) else run.record
        self._write(self._logs[run].news(record, time.monotonic() - self._began_s))
        return record

    def end(self, run: Run | CellRun) -> None:
        record = self.write_news(run)
        results = run.shown_results() if isinstance(run, Run) else run._requested_results()
        if closing := closing_text(record, results):
            _write(f"\n{closing}\n\n")
        self._write([f"ended after {took(record)}, {headline(record)}" if run.done else f"ended, {headline(record)}"])

    def _write(self, lines: Iterable[str]) -> None:
        now = time.strftime("%Y-%m-%d %H:%M:%S")
        _write("".join(f"{now} {text}\n" for text in lines))


def _write(text: str) -> None:
    try:
        print(terminal.readable(text), end="", flush=True)
    except OSError as error:
        discard_output()
        if not console.is_broken_pipe(error):
            with suppress(OSError):  # It can be the same file.
                complain(f"cannot write the log: {error.strerror}. The job goes on without it")


def _answer(run: Run, answers: list[object]) -> int:
    code = _exit_code(run)
    _say_failures(run.record)
    if code is not ExitCode.FAILURE:
        answers.append(plain(run.results))
    return code


def _say_failures(record: RunRecord) -> None:
    for step in record.failed:
        assert step.failure is not None
        complain(f"step {step.name!r}: {step.failure.type_name}: {step.failure.message}")


def _exit_code(run: Run) -> ExitCode:
    """Wait for a run. Raise its exception if that is not one of a step, which the output has."""
    run.join()
    if run.exception is None:
        return ExitCode.PARTIAL if run.partial else ExitCode.SUCCESS
    if all(step.fallback is not None for step in run.record.failed):
        raise run.exception
    return ExitCode.FAILURE


def _report(run: Run | CellRun, path: os.PathLike[str]) -> bool:
    run.join(_CANCEL_S)
    try:
        (run.to_json if os.fspath(path).lower().endswith(".json") else run.to_html)(path)
    except OSError as error:
        complain(f"cannot write the report {path}: {error.strerror}")
        return False
    return True
