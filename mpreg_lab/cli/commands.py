"""Run notebooks, workflow files, examples, cluster nodes and JupyterLab from a terminal."""

from __future__ import annotations

import argparse
import asyncio
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from types import ModuleType
from typing import NoReturn
from unicodedata import normalize

from mpreg_lab import __version__, terminal, tutorials
from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.cluster.base_cluster import status_text
from mpreg_lab.cluster.local import LocalCluster
from mpreg_lab.cluster.spec import default_slots, memory_limit_bytes, resource_names
from mpreg_lab.cluster.standalone import StandaloneNode, run_node
from mpreg_lab.engine.calling.fresh_generators import keeping_seeds
from mpreg_lab.engine.calling.usage import measure_process, stop_measuring_process
from mpreg_lab.engine.program import program
from mpreg_lab.errors import MpregError, require
from mpreg_lab.examples import EXAMPLES, load, offer
from mpreg_lab.jobs.control import DETACHED, run_detached
from mpreg_lab.jobs.records import Job
from mpreg_lab.protocol.messages import Described
from mpreg_lab.store import Store, make_private
from mpreg_lab.store.database import store_errors
from mpreg_lab.store.default import current_store, describe
from mpreg_lab.support import files
from mpreg_lab.system import loops
from mpreg_lab.system.machine import tune_memory_for_steps
from mpreg_lab.system.processes import is_root
from mpreg_lab.transport.tls import Tls
from mpreg_lab.transport.websocket import url_of
from mpreg_lab.types import Secret
from mpreg_lab.workflow.plan import DEFINE
from mpreg_lab.workflow.steps.text import plain as plain_text

from . import jobs
from .functions import load_offered
from .run import show
from .usage import ExitCode, Terminated, UsageError, complain, ignore_closed_pipe, tls_of, token_of

_ROOT_OPTION = re.compile(r"--(notebook-dir|\w+\.(root|notebook)_dir)\b")
_URL_OPTION = re.compile(r"--\w+\.default_url\b")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a command, and return its exit code. See ExitCode."""
    terminal.never_fail_to_encode()
    words = list(sys.argv[1:] if arguments is None else arguments)
    return run_detached(_run_command) if words == [DETACHED] else _run_command(words)


def _run_command(words: Sequence[str], on_start: Callable[[Job], None] | None = None) -> int:
    """Run a command. A detached job calls `on_start` when it has begun."""
    try:
        options, rest = _parser().parse_known_args(words)
        options.words, options.on_start = words, on_start
        _refuse_token_argument(words, options)
        if options.act is _lab:
            options.words = words[words.index("lab") + 1 :]
        elif rest:
            raise UsageError(
                f"unrecognized arguments: {' '.join(rest)}. mpreg-lab {options.command} --help lists the options"
            )
        outcome = int(options.act(options))
        print(end="", flush=True)
        return outcome
    except UsageError as error:
        complain(str(error))
        return ExitCode.USAGE.value
    except MpregError as error:
        complain(str(error).replace(DEFINE, "Define it in a module, and pass that with --functions"))
        return ExitCode.FAILURE.value
    except KeyboardInterrupt as error:
        code = ExitCode.TERMINATED if isinstance(error, Terminated) else ExitCode.INTERRUPTED
        complain(f"{code.name.lower()}; the run was cancelled")
        return code.value
    except OSError as error:
        ignore_closed_pipe(error)
        return 0


def _refuse_token_argument(arguments: Sequence[str], options: argparse.Namespace) -> None:
    """Refuse `--token TOKEN`. argparse reads it as `--token-file`, so errors would show the token as a file name."""
    file = getattr(options, "token_file", None)
    if file and any(word.partition("=")[0] == "--token" for word in arguments) and not files.user_path(file).exists():
        raise UsageError("a token cannot be an argument, which other users can see. Use --token-file or MPREG_TOKEN")


# --- commands -----------------------------------------------------------------------------------------------------


def _demo(options: argparse.Namespace) -> int:
    if options.list:
        print("\n".join(f"{name:17} {example.summary}" for name, example in EXAMPLES.items()))
        return 0
    example = _example(options.name)
    if EXAMPLES[options.name].tells:
        example.main()
        return 0
    with LocalCluster(example.nodes(), name="demo", processes=EXAMPLES[options.name].processes) as cluster:
        offer(cluster, example.FUNCTIONS)
        return show(cluster.submit(example.workflow()))


def _node(options: argparse.Namespace) -> int:
    token, token_file = _node_token(options)
    tls = Tls(options.cert, options.key, options.ca) if options.cert or options.ca else None
    with keeping_seeds():
        functions = load_offered(options.functions).functions if options.functions else {}
    wanted = StandaloneNode(
        url=url_of(options.host, options.port, encrypted=bool(options.cert)),
        slots=options.slots,
        name=options.name,
        resources=resource_names(filter(None, map(str.strip, options.resources.split(","))), "the node"),
        functions=functions,
        join=options.join,
        token=token,
        token_file=token_file,
        tls=tls,
        memory_limit_bytes=memory_limit_bytes(options.memory_limit),
        store=_node_store(),
    )
    tune_memory_for_steps()
    loops.run(_until_interrupted(wanted))
    return 0


async def _until_interrupted(wanted: StandaloneNode) -> None:
    leave = asyncio.Event()
    loops.on_request_to_end(leave.set)
    program.is_here = False
    measure_process()
    try:
        await run_node(wanted, lambda line: print(plain_text(line), flush=True), leave)
    finally:
        # A program that has called `main` goes on, and needs its warnings about shared values.
        program.is_here = True
        stop_measuring_process()


def _status(options: argparse.Namespace) -> int:
    width = min(120, shutil.get_terminal_size((80, 24)).columns)

    async def described() -> Described:
        async with AsyncClient(options.url, token=token_of(options), tls=tls_of(options)) as client:
            return await client.describe()

    print(status_text(asyncio.run(described()), width))
    return 0


def _store(options: argparse.Namespace) -> int:
    store = current_store(options.folder)
    if options.clear:
        store.clear()
    terminal.say(describe(store), sys.stdout)
    return 0


def _lab(options: argparse.Namespace) -> int:
    require("lab", "jupyterlab", what="mpreg-lab lab")
    name, jupyter = _lab_arguments(options.directory, options.words)
    if is_root() and "--allow-root" not in jupyter:
        raise UsageError("JupyterLab should not run as root. In a container of your own: mpreg-lab lab --allow-root")
    if name is None:
        name = "." if tutorials.first_tutorial(Path()) else tutorials.DEFAULT_FOLDER
    folder = files.user_path(name).absolute()
    try:
        notebook, copied = tutorials.provide(folder)
    except OSError as exc:
        reason = os.strerror(exc.errno) if exc.errno else exc
        raise UsageError(f"cannot copy the tutorials to {name}: {reason}. Pass another directory") from exc
    if copied:
        terminal.say(f"Copied the tutorials to {folder}. Existing files were kept.", sys.stdout)
    if not any(_ROOT_OPTION.match(word) for word in jupyter):
        # By default, JupyterLab only sees the folder of the notebook, and its links to ../docs lead nowhere.
        defaults = [f"--ServerApp.root_dir={folder}"]
        if not any(_URL_OPTION.match(word) for word in jupyter):
            # JupyterLab only gives the notebook to a browser that it opens. The URL that it prints needs it too.
            defaults.append(f"--LabApp.default_url=/lab/tree/{notebook.relative_to(folder).as_posix()}")
        jupyter = defaults + jupyter
    return subprocess.call([sys.executable, "-m", "jupyterlab", str(notebook), *jupyter])


def _lab_arguments(directory: str, words: Sequence[str]) -> tuple[str | None, list[str]]:
    """Return the directory, if one was given, and the arguments for JupyterLab.

    argparse takes the 9999 of `--port 9999` for the directory. So only the first word can name a new one.
    """
    jupyter = list(words)
    if directory not in words or (words[0] != directory and not tutorials.first_tutorial(files.user_path(directory))):
        return None, jupyter
    jupyter.remove(directory)
    return directory, jupyter


# --- helpers ------------------------------------------------------------------------------------------------------


def _example(name: str) -> ModuleType:
    if name not in EXAMPLES:
        raise UsageError(f"unknown example {name!r}. Examples: {', '.join(EXAMPLES)}")
    require("examples", *EXAMPLES[name].needs, what=name)
    return load(name)


def _node_store() -> Store | None:
    """Return the store in MPREG_STORE. Raises StoreError if it cannot be used: a node would not say so later."""
    if not (folder := os.environ.get("MPREG_STORE")):
        return None
    store = Store(folder)
    with store_errors(store.folder):
        make_private(store.folder)
    return store


def _node_token(options: argparse.Namespace) -> tuple[Secret | None, Path | None]:
    """Return the token of the node's cluster, or None and the file for the token of a new cluster."""
    path = files.user_path(options.token_file) if options.token_file else None
    if path is not None and options.join is None and not path.exists():
        return None, path
    return token_of(options), None


def _seconds(text: str) -> float:
    try:
        seconds = float(text)
    except ValueError:
        seconds = -1.0
    if not 0 < seconds < float("inf"):
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive number of seconds")
    return seconds


def _slots(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive number of slots")
    return int(text)


def _setting(text: str) -> tuple[str, str]:
    name, sign, value = text.partition("=")
    if not sign or not name.isidentifier():
        raise argparse.ArgumentTypeError(f"expected NAME=VALUE, such as DAY=2026-01-31, not {text!r:.60}")
    return normalize("NFKC", name), value


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise UsageError(f"{message}. {self.prog} --help lists the options")


def _parser() -> argparse.ArgumentParser:
    parser = _Parser(prog="mpreg-lab", description=__doc__, allow_abbrev=False)
    commands = parser.add_subparsers(
        title="commands", required=True, metavar="COMMAND", parser_class=_Parser, dest="command"
    )
    parser.add_argument("--version", action="version", version=f"mpreg-lab {__version__}")
    demo = commands.add_parser("demo", help="run an example")
    demo.add_argument("name", nargs="?", default="bootstrap", metavar="NAME", help="default: %(default)s")
    demo.add_argument("--list", action="store_true", help="list the examples")
    demo.set_defaults(act=_demo)
    run = commands.add_parser(
        "run",
        help="run a notebook, or a workflow from a file",
        epilog="Exit codes: 0 success, 1 failure, 2 invalid command or workflow, 3 partial results.",
    )
    run.add_argument("file", metavar="FILE", help="a notebook (.ipynb) or a workflow; - reads standard input")
    run.add_argument("--detach", action="store_true", help="run it in the background. See the command jobs")
    run.add_argument("--output", metavar="FILE", help="the file for the executed notebook (default: NAME.out.ipynb)")
    run.add_argument("--kernel", metavar="NAME", help="the kernel for a notebook (default: the one that it names)")
    run.add_argument("--json", action="store_true", help="only print the results, as JSON")
    run.add_argument("--functions", metavar="MODULE", help="a module or .py file with the functions, nodes() and data")
    run.add_argument(
        "--set", action="append", type=_setting, metavar="NAME=VALUE", help="set a variable; can be repeated"
    )
    run.add_argument("--processes", action="store_true", help="run the nodes in processes, one per processor")
    run.add_argument("--dask", metavar="ADDRESS", help="run it on Dask: the address of the scheduler")
    run.add_argument("--worker-directory", action="store_true", help="with --dask: steps begin where workers run")
    run.add_argument("--connect", metavar="URL", help="run it on an existing cluster: the URL of any node")
    run.add_argument("--timeout", type=_seconds, metavar="SECONDS", help="cancel the run after this time")
    run.add_argument(
        "--store", metavar="FOLDER", help="keep runs and cached results there (default: see the command store)"
    )
    run.add_argument("--cache", action="store_true", help="run only the steps that are outdated")
    run.add_argument("--dry-run", action="store_true", help="only say which steps would run, and why")
    run.add_argument("--check", action="store_true", help="compute the cached steps again; fail if a result differs")
    run.add_argument("--report", metavar="FILE", help="write a report as HTML, or as JSON if FILE ends with .json")
    _add_secrets(run)
    run.set_defaults(act=jobs.run)
    listed = commands.add_parser("jobs", help="list the jobs with their progress, or watch or cancel one")
    listed.add_argument("action", nargs="?", choices=jobs.ACTIONS, help="watch and wait exit with the job's code")
    listed.add_argument("job", nargs="?", metavar="JOB", help="its number, or its file (default: the latest job)")
    listed.set_defaults(act=jobs.jobs)
    node = commands.add_parser("node", help="start a node, which joins a cluster or starts a new one")
    node.add_argument("--join", metavar="URL", help="join this cluster: the URL of any node, which may start later")
    node.add_argument("--resources", metavar="A,B", default="", help="the resources that the node holds")
    node.add_argument("--functions", metavar="MODULE[:OBJECT]", help="a module or .py file with the functions")
    node.add_argument("--name", help="the name of the node (default: machine and process)")
    node.add_argument(
        "--slots", type=_slots, metavar="N", default=default_slots(), help="number of functions that run at once"
    )
    node.add_argument(
        "--memory-limit", metavar="SIZE", help="near it, results move to disk: 600MB (default: that of the machine)"
    )
    node.add_argument("--host", default="127.0.0.1", help="the host name that clients use (default: %(default)s)")
    node.add_argument("--port", type=int, metavar="N", default=0, help="default: any free port")
    node.add_argument(
        "--cert", metavar="FILE", help="the certificate of this machine, to accept connections from others"
    )
    node.add_argument("--key", metavar="FILE", help="the private key, if it is not in the certificate file")
    _add_secrets(node)
    node.set_defaults(act=_node)
    status = commands.add_parser("status", help="list the nodes of a cluster")
    status.add_argument("url", metavar="URL", help="the URL of any node")
    _add_secrets(status)
    status.set_defaults(act=_status)
    store = commands.add_parser("store", help="show where the cache and the saved runs are, and their size")
    store.add_argument(
        "folder", nargs="?", metavar="FOLDER", help="default: MPREG_STORE, or the store of the working directory"
    )
    store.add_argument("--clear", action="store_true", help="remove the cached results, and the runs that have ended")
    store.set_defaults(act=_store)
    lab = commands.add_parser(
        "lab",
        help="open JupyterLab on the first tutorial",
        description="Open JupyterLab on the first tutorial. Further options are passed to JupyterLab.",
    )
    lab.add_argument(
        "directory",
        nargs="?",
        default=".",
        help=f"a checkout, or a folder for copies (default: the current checkout, or {tutorials.DEFAULT_FOLDER})",
    )
    lab.set_defaults(act=_lab)
    return parser


def _add_secrets(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "--token-file",
        metavar="FILE",
        help="a file with the token of the cluster (mode 600). Default: MPREG_TOKEN, or the token of your own cluster",
    )
    command.add_argument("--ca", metavar="FILE", help="the certificates of trusted authorities, for wss://")
