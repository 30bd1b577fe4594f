"""Passes the line of each magic to its code, and has `%%mpreg_functions`. `extension.py` registers the magics."""

from __future__ import annotations

import ast
import contextlib
import io
import tokenize
import traceback
from collections.abc import Iterator, Sequence
from itertools import chain
from types import CodeType
from typing import TYPE_CHECKING, Any, NamedTuple

from mpreg_lab import terminal
from mpreg_lab.engine.output import failure
from mpreg_lab.errors import MagicError, MpregError
from mpreg_lab.notebook import settings
from mpreg_lab.notebook.clusters import Notebook
from mpreg_lab.notebook.command_line import PARAMETERS, Command, Parameter, in_columns, signed, typed_line
from mpreg_lab.notebook.kernel.shell import notebook_shell
from mpreg_lab.notebook.output import kept_output
from mpreg_lab.notebook.output.errors import displayed_as, error_lines, interrupt_lines
from mpreg_lab.notebook.parallel.magic import PARALLEL, run_as_magic
from mpreg_lab.notebook.workflow.magic import run_cell
from mpreg_lab.notebook.workflow.options import WorkflowOptions
from mpreg_lab.notebook.workflow.reading import WorkflowCell
from mpreg_lab.support.remarks import noting_doubts
from mpreg_lab.workflow.steps.resources import covers
from mpreg_lab.workflow.steps.step_options import CELL_OPTIONS, signature
from mpreg_lab.workflow.steps.text import plain as plain_text

from .load_cell import LOAD, LoadCell

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell


class FunctionsCell(NamedTuple):
    """A cell with functions, without its first line."""

    notebook: Notebook
    text: str
    shell: InteractiveShell

    def register(self, *nodes: str, resources: Sequence[str] = (), cluster: str | None = None) -> None:
        """Define the functions in the cell, and register them on nodes.

        Functions whose names begin with _ stay in the notebook. Run the cell again to replace the functions.

        Args:
            nodes: Only these nodes, which are added if they do not exist. Default: all nodes
            resources: Only nodes with these resources, separated by commas. Added nodes have them
        """
        target, shell = self.notebook.local_cluster(cluster), self.shell
        code, names = self._read()
        there = target.nodes
        for node in nodes:
            missing = [each for each in resources if node in there and not covers(there[node].resources, (each,))]
            if missing:
                raise MagicError(
                    f"node {node!r} already exists and does not hold {', '.join(sorted(missing))}. "
                    "Omit --resources, or use the name of a new node"
                )
        try:
            # This executes the user's own cell in their own notebook.
            exec(code, shell.user_global_ns, shell.user_ns)  # noqa: S102
        except BaseException as error:  # noqa: BLE001  # a user's cell, which may raise anything, SystemExit too
            error = error.with_traceback(error.__traceback__.tb_next if error.__traceback__ else None)
            raise displayed_as(
                error, [plain_text(failure(error).traceback).rstrip("\n"), "", "Nothing was registered."]
            ) from None
        added = [node for node in dict.fromkeys(nodes) if node not in there]
        for node in added:
            target.add(node, resources)
        lines = [f"added node {', '.join(added)}"] if added else []
        for name in names:
            target.register(shell.user_ns[name], name=name, resources=resources, nodes=nodes or None)
            infos = {m.name: info for m in target.nodes.values() for info in m.functions if info.name == name}
            signature = next(iter(infos.values())).signature if infos else "(...)"
            lines.append(f"{name}{signature} on {', '.join(infos)}")
        self.notebook.say("\n".join(lines))

    def _read(self) -> tuple[CodeType, list[str]]:
        """Compile the cell, and return its code and the names of its public functions."""
        shell, cell = self.shell, self.text
        text: str = shell.transform_cell(cell)  # type: ignore[no-untyped-call]  # IPython has no hints here
        # Line numbers start at the magic. IPython removes empty lines at the top, so add them again.
        source = "\n" * (1 + len(cell) - len(cell.lstrip("\n"))) + text
        filename = shell.compile.cache(source, shell.execution_count, raw_code=source)
        try:
            tree = ast.parse(source, filename)
            code = compile(tree, filename, "exec")
        except SyntaxError as error:
            place = f"line {error.lineno}:" if error.lineno else ""
            lines = plain_text("".join(traceback.format_exception_only(error))).rstrip("\n").split("\n")[1:]
            raise displayed_as(error, [place, *lines, "", "Nothing was registered."]) from None
        defined = (node.name for node in tree.body if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)))
        names = list(dict.fromkeys(name for name in defined if not name.startswith("_")))
        if not names:
            raise MagicError("the cell defines no function. Write at least one: def double(x): return 2 * x")
        return code, names


# --- in IPython -------------------------------------------------------------------------------------------------------


def _notation_help() -> str:
    options = (in_columns(f"| {signature(name)}", option.summary) for name, option in CELL_OPTIONS.items())
    return _NOTATION.replace("OPTIONS", "\n".join(chain.from_iterable(options)))


_NOTATION = """A workflow cell, also written %%mpreg, is Python, and assigns its variables.
The notebook runs its lines in order. Meanwhile, nodes make later calls that
only compute or read, and share the items of loops:

  north  = forecast(load("north"))
  south  = forecast(load("south"))
  scores = [score(k, north, south) for k in ks]
  max(scores)

The last line is the value of the cell. A ; at the end hides it and the view.

All lines are steps on nodes with --always, on your own cluster, with the
cache, and if a line has resources or options:

  rows    = parse_csv(text)                 @ "csv-parser"
  clean   = clean_rows(rows, drop=["id"])   @ "clean" | retries(3, backoff=0.2)
  scores  = [score(c, clean) @ "gpu" for c in chunks]

  name = function(...)    A step. %mpreg functions lists the functions
  [f(x) for x in xs]      One step for each x: scores[0], scores[1], ...
  @ "gpu"  @ ("a", "b")   The node must have these resources
  @ {"gpu": 0.5}          The step holds this amount while it runs
OPTIONS

Afterwards, with -o run:

  run.results  run["step"]  run.frame()  run.graph()  run.timeline()
  run.latency()  run["scores", "svc", 10]  run.frame("scores")"""


WORKFLOW = Command(
    "%%mpreg_workflow", WorkflowOptions, more=_notation_help, jobs=Parameter("N", read=signed, flags=("-j",))
)
FUNCTIONS = Command(
    "%%mpreg_functions",
    FunctionsCell.register,
    nodes=PARAMETERS["nodes"]._replace(nargs="*"),
    examples={
        "%%mpreg_functions": "on all nodes",
        "%%mpreg_functions -r gpu,model": "on all nodes with both resources",
        "%%mpreg_functions worker -r gpu": "on the node `worker`, which has the resource gpu",
    },
)
CELL_MAGICS = {magic.magic: magic for magic in (WORKFLOW, PARALLEL, FUNCTIONS, LOAD)} | {"%%mpreg": WORKFLOW}


def run_workflow(shell: InteractiveShell, line: str, cell: str) -> Any:
    """Run `%%mpreg_workflow`."""
    if kept_output.current is not None:
        kept_output.current.record()  # A re-run from the view writes the cell again.
    with _without_traceback():
        options: WorkflowOptions | None = _run(WORKFLOW, line, _notebook(shell, cell))
        if options is None:  # The line has asked for help.
            return None
        workflow = WorkflowCell(options, cell)
        with noting_doubts(workflow.doubts):
            return run_cell(workflow)


def run_parallel(shell: InteractiveShell, line: str, cell: str) -> Any:
    """Run `%%mpreg_parallel`, in the rare cases in which IPython calls it."""
    with _without_traceback():
        return run_as_magic(shell, line, cell)


def run_functions(shell: InteractiveShell, line: str, cell: str) -> None:
    """Run `%%mpreg_functions`."""
    with _without_traceback():
        _run(FUNCTIONS, line, FunctionsCell(_notebook(shell, cell), cell, shell))


def run_load(shell: InteractiveShell, line: str, cell: str) -> None:
    """Run `%%mpreg_load`."""
    with _without_traceback():
        _run(LOAD, line, LoadCell(_notebook(shell, cell), cell))


def run_command(shell: InteractiveShell, line: str) -> Any:
    """Run `%mpreg`."""
    from .commands import command, overview  # A first workflow cell need not wait for this import.

    with _without_traceback():
        line = typed_line("%mpreg", line)
        name, rest, *_ = *line.strip().removesuffix(";").strip().split(maxsplit=1), "", ""
        if name in ("", "--help"):
            print(overview())
            return None
        return _run(command(name), rest, _notebook(shell, line))


def help_of(magic: str) -> str:
    """Return the help of a magic, such as "%%mpreg_workflow"."""
    from .commands import overview

    return overview() if magic == "%mpreg" else CELL_MAGICS[magic].help()


def _notebook(shell: InteractiveShell, text: str) -> Notebook:
    """Return the notebook, which shows nothing if the text ends with a semicolon."""
    view = settings.current.view
    plain, silent = view == "plain" or notebook_shell() is None, view == "none" or _ends_with_semicolon(text)
    return Notebook(shell.user_ns, terminal.say, plain, silent)


def _ends_with_semicolon(text: str) -> bool:
    """Whether the last sign before any comments is a semicolon, as IPython decides it."""
    if ";" not in text:
        return False
    try:
        tokens = list(tokenize.generate_tokens(io.StringIO(text).readline))
    except tokenize.TokenError, SyntaxError:  # The line of a command is not Python.
        return text.rstrip().endswith(";")
    code = [token.string for token in tokens if token.type != tokenize.COMMENT and token.string.strip()]
    return code[-1:] == [";"]


def _run(magic: Command, line: str, target: Notebook | FunctionsCell | LoadCell) -> Any:
    words = magic.words(line)
    if "--help" in words:
        print(magic.commands.get(words[0], magic).help())
        return None
    return magic.call(target, words)


@contextlib.contextmanager
def _without_traceback() -> Iterator[None]:
    """Show errors of mpreg_lab and interrupts without a traceback."""
    try:
        yield
    except (MpregError, KeyboardInterrupt) as error:
        if "_render_traceback_" in vars(error):
            raise
        if isinstance(error, KeyboardInterrupt):
            raise displayed_as(error, interrupt_lines(error)) from None
        raise displayed_as(error, error_lines(error)) from None
