"""`mpreg-lab run`: a workflow from a file, as a job. See docs/guide/jobs.md."""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, nullcontext, redirect_stdout, suppress
from types import ModuleType
from typing import Literal, NoReturn

from mpreg_lab import terminal
from mpreg_lab.cells.workflows.notation import format_error
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.base_cluster import use_default_store
from mpreg_lab.cluster.dask import DaskCluster
from mpreg_lab.cluster.local import LocalCluster
from mpreg_lab.engine.settings.assignments import AssignmentError, assignments, value_of
from mpreg_lab.errors import NotationError
from mpreg_lab.examples import offer
from mpreg_lab.jobs.workflow_job import recorded
from mpreg_lab.protocol.mpreg import plain
from mpreg_lab.stages.parsing import names_needed_by, parse_workflow
from mpreg_lab.support import files
from mpreg_lab.support.user_warnings import UserLine, started_at
from mpreg_lab.system import console
from mpreg_lab.view.formats.style import line
from mpreg_lab.view.reports.log import RunLog
from mpreg_lab.view.reports.state import headline, took
from mpreg_lab.view.reports.text import closing_text, progress_text, run_text
from mpreg_lab.workflow.cache_options import every_step, with_cache
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.plan import did_you_mean
from mpreg_lab.workflow.steps.notices import NoticeKind

from .functions import Offered, load_offered, loading
from .usage import ExitCode, Terminated, UsageError, checked_target, complain, discard_output, tls_of, token_of

_Target = Client | DaskCluster | LocalCluster

_CANCEL_S = 30.0
"""How long an interrupted job waits for the end of its run, so that its report is complete."""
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
        workflow = _parsed(text, options.file, variables, settings)
        workflow = with_cache(workflow) if options.cache else workflow
        with _target(options, offered) as target:
            if options.check or any(step.cache for step in every_step(workflow)):
                use_default_store(target.submitter)
            if offered is not None and not isinstance(target, Client):
                offer(target, offered.functions)
            if options.dry_run:
                terminal.say(repr(target.outdated(workflow)))
                return ExitCode.SUCCESS
            if options.check:
                check = target.check_cache(workflow, timeout=options.timeout)
                terminal.say(repr(check))
                return ExitCode.FAILURE if check.different else ExitCode.SUCCESS if check.same else ExitCode.PARTIAL
            run = target.submit(workflow, timeout=options.timeout)
            run.cell = text, {}
            with recorded(run, path, tuple(settings), options.on_start) if options.on_start else nullcontext():
                return _follow(run, options, answers)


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


def _parsed(text: str, file: str, variables: dict[str, object], settings: Mapping[str, str]) -> Workflow:
    """Return the workflow. Settings that the module has not taken are added to the variables."""
    if text.lstrip().startswith("%%"):
        raise UsageError(f"{file}: remove the line of the magic, and pass options such as --cache to this command")
    try:
        for name in [name for name in settings if name not in variables]:
            if name not in (used := names_needed_by(text, variables)):
                known = sorted({*used, *(other for other in variables if not other.startswith("_"))})
                hint = f". {did_you_mean(name, known, 'Variables: ')}" if known else ""
                raise UsageError(f"--set {name}: neither the workflow nor its module has such a variable{hint}")
            variables[name] = value_of(name, settings[name])
        workflow = parse_workflow(text, variables).workflow
    except AssignmentError as error:
        raise UsageError(str(error)) from error
    except NotationError as error:
        raise UsageError(f"{file}: {format_error(error)}") from error
    if workflow.watch is not None and workflow.watch.review is not None:
        workflow.watch.review.is_displayed = True  # A filter for warnings must not change the exit code.
    return workflow


def _target(options: argparse.Namespace, offered: Offered | None) -> _Target:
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
    log, began_s = RunLog(), time.monotonic()

    def write(lines: Iterable[str]) -> None:
        now = time.strftime("%Y-%m-%d %H:%M:%S")
        _write("".join(f"{now} {text}\n" for text in lines))

    write([f"started {'standard input' if file == '-' else line(file, 500)}"])
    try:
        while not run.join(0.5):
            write(log.news(run.record.copy(), time.monotonic() - began_s))
    except KeyboardInterrupt:
        run.cancel()
        run.join(_CANCEL_S)
        raise
    finally:
        record = run.record.copy()
        write(log.news(record, time.monotonic() - began_s))
        if closing := closing_text(record, run.shown_results()):
            _write(f"\n{closing}\n\n")
        write([f"ended after {took(record)}, {headline(record)}" if run.done else f"ended, {headline(record)}"])
    return _exit_code(run)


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
    for step in run.record.failed:
        assert step.failure is not None
        complain(f"step {step.name!r}: {step.failure.type_name}: {step.failure.message}")
    if code is not ExitCode.FAILURE:
        answers.append(plain(run.results))
    return code


def _exit_code(run: Run) -> ExitCode:
    """Wait for a run. Raise its exception if that is not one of a step, which the output has."""
    run.join()
    if run.exception is None:
        return ExitCode.PARTIAL if run.partial else ExitCode.SUCCESS
    if all(step.fallback is not None for step in run.record.failed):
        raise run.exception
    return ExitCode.FAILURE


def _report(run: Run, path: os.PathLike[str]) -> bool:
    run.join(_CANCEL_S)
    try:
        (run.to_json if os.fspath(path).lower().endswith(".json") else run.to_html)(path)
    except OSError as error:
        complain(f"cannot write the report {path}: {error.strerror}")
        return False
    return True
