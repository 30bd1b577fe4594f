"""Run examples, workflow files, cluster nodes and JupyterLab from a terminal."""

from __future__ import annotations

import argparse
import asyncio
import importlib
import importlib.util
import linecache
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple, NoReturn
from unicodedata import normalize

from mpreg_lab import __version__, files, terminal, tutorials
from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.client.run import Run
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.base_cluster import status_text
from mpreg_lab.cluster.local import LocalCluster
from mpreg_lab.cluster.spec import default_slots, memory_limit_bytes, resource_names
from mpreg_lab.cluster.standalone import StandaloneNode, read_token, run_node
from mpreg_lab.engine.program import program
from mpreg_lab.engine.usage import measure_process
from mpreg_lab.errors import MpregError, NotationError, require
from mpreg_lab.examples import EXAMPLES, Functions, load, offer
from mpreg_lab.protocol.messages import Described
from mpreg_lab.protocol.mpreg import plain
from mpreg_lab.system import console, loops
from mpreg_lab.system.machine import tune_memory_for_steps
from mpreg_lab.system.processes import is_root
from mpreg_lab.transport.tls import Tls
from mpreg_lab.transport.tokens import trimmed, without_tokens
from mpreg_lab.transport.websocket import url_of
from mpreg_lab.types import Secret
from mpreg_lab.workflow.text import plain as plain_text

_ROOT_OPTION = re.compile(r"--(notebook-dir|\w+\.(root|notebook)_dir)\b")


class UsageError(Exception):
    """The command line is invalid. Prints one line and exits with code 2."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a command. Return 0 on success, 1 if a workflow failed, and 2 if the command line is invalid."""
    terminal.never_fail_to_encode()
    try:
        words = list(sys.argv[1:] if arguments is None else arguments)
        options, rest = _parser().parse_known_args(words)
        _refuse_token_argument(words, options)
        if options.act is _lab:
            options.words = words[words.index("lab") + 1 :]
        elif rest:
            raise UsageError(
                f"unrecognized arguments: {' '.join(rest)}. mpreg-lab {options.command} --help lists the options"
            )
        code: int = options.act(options)
        print(end="", flush=True)
        return code
    except UsageError as error:
        _complain(str(error))
        return 2
    except MpregError as error:
        _complain(str(error))
        return 1
    except KeyboardInterrupt:
        _complain("interrupted; the run was cancelled")
        return 130
    except OSError as error:
        if not console.is_broken_pipe(error):
            raise
        # The program that reads our output (head, less) has closed the pipe. Python would report an error at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0


def _complain(message: str) -> None:
    terminal.say(f"mpreg-lab: {without_tokens(message, _token_of_environment())}", sys.stderr)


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
        return _show(cluster.submit(example.workflow()))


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


def _run(options: argparse.Namespace) -> int:
    text = _text_of(options.file)
    offered = load_offered(options.functions) if options.functions else None
    workflow = _parsed(text, options.file, vars(offered.module) if offered else {})
    show = _print_json if options.json else _show
    if options.connect:
        if offered is not None:
            raise UsageError("--functions cannot be used with --connect: that cluster has its own functions")
        with Client(options.connect, token=_token(options), tls=_tls(options)) as client:
            return show(client.submit(workflow, timeout=options.timeout))
    if options.token_file or options.ca:
        raise UsageError("--token-file and --ca require --connect")
    with LocalCluster(_nodes(offered), name="run") as cluster:
        if offered is not None:
            offer(cluster, offered.functions)
        return show(cluster.submit(workflow, timeout=options.timeout))


def _node(options: argparse.Namespace) -> int:
    token, token_file = _node_token(options)
    tls = Tls(options.cert, options.key, options.ca) if options.cert or options.ca else None
    wanted = StandaloneNode(
        url=url_of(options.host, options.port, encrypted=bool(options.cert)),
        slots=options.slots,
        name=options.name,
        resources=resource_names(filter(None, map(str.strip, options.resources.split(","))), "the node"),
        functions=load_offered(options.functions).functions if options.functions else {},
        join=options.join,
        token=token,
        token_file=token_file,
        tls=tls,
        memory_limit_bytes=memory_limit_bytes(options.memory_limit),
    )
    measure_process()
    tune_memory_for_steps()
    loops.run(_until_interrupted(wanted))
    return 0


async def _until_interrupted(wanted: StandaloneNode) -> None:
    leave = asyncio.Event()
    loops.on_request_to_end(leave.set)
    program.is_here = False
    try:
        await run_node(wanted, lambda line: print(plain_text(line), flush=True), leave)
    finally:
        program.is_here = True


def _status(options: argparse.Namespace) -> int:
    width = min(120, shutil.get_terminal_size((80, 24)).columns)

    async def described() -> Described:
        async with AsyncClient(options.url, token=_token(options), tls=_tls(options)) as client:
            return await client.describe()

    print(status_text(asyncio.run(described()), width))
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
        jupyter.insert(0, f"--ServerApp.root_dir={folder}")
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


# --- functions -----------------------------------------------------------------------------------------------------


class Offered(NamedTuple):
    """A module and its functions, by the resource that a node must hold, or "" for any node."""

    module: ModuleType
    functions: Functions


def load_offered(name: str) -> Offered:
    """Import a module or run a Python file, and return its functions.

    The name can be followed by a colon and an object: a function, a list of functions, or a mapping from resources to
    functions. By default, it is the module's FUNCTIONS or, if missing, all public functions that the module defines.

    Raises:
        UsageError: If the module cannot be imported, or has no such functions.
    """
    drive, rest = os.path.splitdrive(name)
    module_name, _, wanted = rest.partition(":")
    module_name, wanted = drive + module_name, normalize("NFKC", wanted)
    module = _load(module_name)
    if not wanted and not hasattr(module, "FUNCTIONS"):
        return Offered(module, {"": _public(module)})
    found = getattr(module, wanted or "FUNCTIONS", None)
    given = found if isinstance(found, Mapping) else {"": found}
    offered = {str(resource): tuple(f) if isinstance(f, Iterable) else (f,) for resource, f in given.items()}
    functions = [function for group in offered.values() for function in group]
    if not functions or not all(map(callable, functions)):
        raise UsageError(
            f"{name!r} offers no functions: {wanted or 'FUNCTIONS'} must be a function, a list of functions, or a "
            f"mapping from resources to functions, not {found!r:.40}"
        )
    return Offered(module, offered)


def _load(name: str) -> ModuleType:
    try:
        return _run_file(files.user_path(name)) if name.lower().endswith(".py") else _import(name)
    except (ImportError, OSError, SyntaxError, ValueError) as exc:
        raise UsageError(f"cannot load functions from {name!r}: {exc}") from exc


def _import(name: str) -> ModuleType:
    if "" not in sys.path and str(Path.cwd()) not in sys.path:
        sys.path.insert(0, "")  # Installed commands do not import from the current directory by default.
    return importlib.import_module(name)


def _run_file(path: Path) -> ModuleType:
    """Run a file as a module. As with `python FILE`, it can import the modules in its folder."""
    source, file = files.read_python(path), str(path.absolute())
    if (folder := str(path.resolve().parent)) not in sys.path:
        sys.path.insert(0, folder)
    # Tracebacks cannot read UTF-16. Without a modification time, linecache does not look for the file.
    linecache.cache[file] = (len(source), None, [f"{line}\n" for line in source.split("\n")], file)
    spec = importlib.util.spec_from_file_location(path.stem, file, loader=SourceFileLoader(path.stem, file))
    assert spec is not None
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    exec(compile(source, file, "exec", dont_inherit=True), vars(module))  # noqa: S102  # the user's own file
    return module


def _public(module: ModuleType) -> tuple[Callable[..., Any], ...]:
    own = (value for name, value in vars(module).copy().items() if not name.startswith("_") and name != "nodes")
    return tuple(value for value in own if callable(value) and getattr(value, "__module__", "") == module.__name__)


# --- helpers ------------------------------------------------------------------------------------------------------


def _show(run: Run) -> int:
    from mpreg_lab.view.text import progress_text, run_text

    width = min(100, shutil.get_terminal_size((80, 24)).columns)
    colour = not os.environ.get("NO_COLOR") and console.enable_control_codes()
    if colour:
        erase = ""
        while not run.join(0.1):
            text = terminal.readable(progress_text(run.record, width))
            print(f"{erase}{text}", flush=True)
            erase = f"\x1b[{1 + text.count(chr(10))}F\x1b[J"
        print(end=erase)
    run.join()
    if run.exception is not None and not run.record.failed:
        raise run.exception
    print(terminal.readable(run_text(run.record, run.results, width=width, colour=colour)))
    return 0 if run.exception is None else 1


def _print_json(run: Run) -> int:
    run.join()
    if run.exception is not None and not run.record.failed:
        raise run.exception
    for step in run.record.failed:
        assert step.failure is not None
        _complain(f"step {step.name!r}: {step.failure.type_name}: {step.failure.message}")
    if run.exception is not None:
        return 1
    terminal.write_json(plain(run.results))
    return 0


def _example(name: str) -> ModuleType:
    if name not in EXAMPLES:
        raise UsageError(f"unknown example {name!r}. Examples: {', '.join(EXAMPLES)}")
    require("examples", *EXAMPLES[name].needs, what=name)
    return load(name)


def _parsed(text: str, file: str, namespace: Mapping[str, object]) -> Any:
    from mpreg_lab.workflow.notation import format_error, parse_workflow

    try:
        return parse_workflow(text, namespace).workflow
    except NotationError as error:
        raise UsageError(f"{file}: {format_error(error)}") from error


def _token(options: argparse.Namespace) -> Secret | None:
    """Return the token of a cluster. It is never an argument, because all users of the machine can list those."""
    if options.token_file:
        return read_token(Path(options.token_file))
    return _token_of_environment()


def _token_of_environment() -> Secret | None:
    return trimmed(os.environ.get("MPREG_TOKEN", "")) or None


def _tls(options: argparse.Namespace) -> Tls | None:
    return Tls(ca=options.ca) if options.ca else None


def _node_token(options: argparse.Namespace) -> tuple[Secret | None, Path | None]:
    """Return the token of the node's cluster, or None and the file for the token of a new cluster."""
    path = files.user_path(options.token_file) if options.token_file else None
    if path is not None and options.join is None and not path.exists():
        return None, path
    return _token(options), None


def _nodes(offered: Offered | None) -> Any:
    nodes = getattr(offered.module, "nodes", None) if offered else None
    return nodes() if callable(nodes) else 3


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
    run = commands.add_parser("run", help="run a workflow from a file")
    run.add_argument("file", metavar="FILE", help="a workflow with one line per step; - reads standard input")
    run.add_argument("--json", action="store_true", help="only print the results, as JSON")
    run.add_argument("--functions", metavar="MODULE", help="a module or .py file with the functions, nodes() and data")
    run.add_argument("--connect", metavar="URL", help="run it on an existing cluster: the URL of any node")
    run.add_argument("--timeout", type=_seconds, metavar="SECONDS", help="cancel the run after this time")
    _add_secrets(run)
    run.set_defaults(act=_run)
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
