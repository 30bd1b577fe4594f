"""Runs a cell with and without `%%mpreg_parallel` in an IPython shell, and describes all that a user could see."""

import copyreg
import os
import random
import re
import shutil
import sys
import textwrap
import types
from collections.abc import Iterator
from contextlib import AbstractContextManager, chdir, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

from mpreg_lab import earlier_cells, running_clusters, terminal
from mpreg_lab.cluster.templates import discard_template
from mpreg_lab.errors import NotationError
from mpreg_lab.notebook.in_order.timings import forget_timings
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.notebook.settings import reset
from mpreg_lab.parallel_loops.reasons import UNREADABLE
from mpreg_lab.parallel_loops.runtime.loop import LoopExecution
from mpreg_lab.parallel_loops.runtime.planning.history import forget_loops

PRELUDE = """
import os, random
import numpy as np, pandas as pd
def slow(x):
    os.times()
    return (x * 37 % 11) / 7
"""
"""`slow` stands for the work. Its calls in the notebook are counted."""
_OF_LOOP = re.compile(r"^`for .*` has run [\d,]+ of its items one after another, .*\n", re.MULTILINE)
_ADDRESS = re.compile(r" at 0x\w+")


@dataclass
class Seen:
    """What a cell has left.

    Attributes:
        said: The standard error.
        here: The calls of `slow` in this process.
        reasons: Why loops have run in order. A brief one does not say so.
    """

    variables: dict
    printed: str
    value: object
    error: BaseException | None
    files: dict
    said: str = ""
    here: int = 0
    reasons: tuple[str, ...] = ()

    def differences(self, plain: Seen) -> list[str]:
        """Return how it differs from the plain cell. Variables that a message calls missing do not count."""
        told = self.said + "".join(getattr(self.error, "__notes__", ()))
        missing = re.findall(r"'(\w+)'(?=(?:, '\w+')* stayed on a node)", told)
        names = (self.variables.keys() | plain.variables.keys()) - {*missing}
        pairs = {name: (plain.variables.get(name), self.variables.get(name)) for name in names}
        pairs |= {name: (getattr(plain, name), getattr(self, name)) for name in ("printed", "value")}
        pairs["error"] = repr(plain.error), repr(self.error)
        if plain.error is None:  # Otherwise, later iterations may have written theirs.
            pairs["files"] = plain.files, self.files
        found = [f"{name}: {wanted} -> {got}" for name, (wanted, got) in sorted(pairs.items()) if wanted != got]
        return found + [reason for reason in self.reasons if UNREADABLE in reason]


def _overlap(other, array):
    return isinstance(other, np.ndarray) and other is not array and np.shares_memory(other, array)


def described(value, owners, path):
    """Return plain data that is equal for equal values. An object that occurs again is the path of its first place."""
    if isinstance(value, bytes):
        return hash(value)
    if isinstance(value, type(None) | int | float | str | range | np.generic):
        return f"{type(value).__name__} {value!r}"
    if isinstance(value, types.ModuleType | type):
        return value.__name__
    if id(value) in owners and not isinstance(value, tuple):
        return f"is {owners[id(value)][0]}"
    owners[id(value)] = path, value

    def parts(items):
        return type(value).__name__, [(key, described(part, owners, f"{path}/{key}")) for key, part in items]

    match value:
        case dict():
            return parts((_ADDRESS.sub("", repr(key)), part) for key, part in value.items())
        case list() | tuple():
            return parts(enumerate(value))
        case set():
            return sorted(map(repr, value))
        case np.ndarray() if value.dtype != object:
            wholes = [name for name, other in owners.values() if _overlap(other, value)]
            return str(value.dtype), value.tolist().__repr__(), wholes
        case pd.DataFrame() | pd.Series():
            return type(value).__name__, str(value.dtypes), value.to_csv()
        case np.random.Generator():
            return value.bit_generator.state
        case random.Random():
            return hash(value.getstate()[1])
        case types.FunctionType():
            return value.__qualname__, value.__globals__.get("In") is not None
    if type(value).__module__ == "__main__" or hasattr(value, "get_params"):
        slots = {name: getattr(value, name) for name in copyreg._slotnames(type(value)) if hasattr(value, name)}
        return parts(sorted((getattr(value, "__dict__", {}) | slots).items()))
    return _ADDRESS.sub("", repr(value))[:200] if type(value).__module__ == "_io" else type(value).__name__


class Notebook:
    """A shell with the extension, whose cells run in a folder."""

    def __init__(self, shell: InteractiveShell, folder: Path) -> None:
        self.shell = shell
        self.folder = folder
        self._own = set(shell.user_ns)
        self._set_up = frozenset()

    def run(self, cell: str) -> Seen:
        """Run a cell with the variables of the earlier ones."""
        quiet = mock.patch.object(self.shell, "showtraceback")
        staying = mock.patch.object(LoopExecution, "stay", autospec=True, side_effect=LoopExecution.stay)
        counting = mock.patch("os.times", wraps=os.times)
        with counting as calls, staying as stays, capture_output() as output, quiet, chdir(self.folder):
            done = self.shell.run_cell(textwrap.dedent(cell).lstrip("\n"), store_history=True)
        reasons = tuple(call.args[1].text for call in stays.call_args_list)
        names = {name: value for name, value in self.shell.user_ns.items() if name not in self._own and name[0] != "_"}
        owners = {}
        # What the set-up has made comes first, so that the same variable owns each object in both runs.
        order = sorted(names, key=lambda name: (name not in self._set_up, name))
        variables = {name: described(names[name], owners, name) for name in order}
        files = {path.name: path.read_bytes() for path in self.folder.iterdir() if path.is_file()}
        error = done.error_before_exec or done.error_in_exec
        value = described(done.result, owners, "_")
        printed = re.sub(r"Out\[\d+\]", "Out", output.stdout)
        return Seen(variables, printed, value, error, files, output.stderr, calls.call_count, reasons)

    def begin(self, setup: str = "") -> None:
        """Forget all earlier cells, and run these."""
        names = self.shell.user_ns
        for name in names.keys() - self._own:
            del names[name]
        del names["In"][1:]
        forget_loops()
        forget_timings()
        cell_names(names).doubted.clear()
        earlier_cells.forget()
        np.random.set_bit_generator(np.random.MT19937())
        for path in self.folder.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        seen = self.run(PRELUDE + textwrap.dedent(setup))
        if seen.error is not None:
            raise seen.error
        self._set_up = frozenset(seen.variables)

    def both(self, setup: str, cell: str, flags: str = "") -> tuple[Seen, Seen]:
        """Return what a cell does without the magic, and with it."""
        cell = textwrap.dedent(cell).lstrip("\n")
        self.begin(setup)
        plain = self.run(f"# plain\n{cell}")
        self.begin(setup)
        return plain, self.run(f"%%mpreg_parallel {flags}\n{cell}")

    def both_as_workflow(self, setup: str, cell: str) -> tuple[Seen, Seen]:
        """The same for `%%mpreg_workflow --assign`. Its messages count as standard error, and its view is left out."""
        self.begin(setup)
        plain = self.run(f"# plain\n{cell}")
        self.begin(setup)
        for cluster in running_clusters():
            cluster.runs.clear()  # An error would mention the steps of earlier cells.
        with mock.patch.object(terminal, "say", lambda text, _=None: sys.stderr.write(f"{text}\n")):
            seen = self.run(f"%%mpreg_workflow --assign\n{cell}")
        if seen.value in ("Run", "GrowingRun"):
            seen = replace(seen, value=described(None, {}, "_"), printed=seen.printed.rpartition("Out: ")[0])
        notices = "".join(_OF_LOOP.findall(seen.printed))  # They come with the output of their step.
        seen = replace(seen, printed=_OF_LOOP.sub("", seen.printed), said=seen.said + notices)
        # The error of a line that has run in the notebook is quoted.
        if isinstance(seen.error, NotationError) and f"{type(plain.error).__name__}: {plain.error}" in str(seen.error):
            seen = replace(seen, error=plain.error)
        return plain, seen

    def compare(self, setup: str, cell: str, flags: str = "--always") -> Seen:
        """Return what a cell does with the magic, which must be what it does without."""
        plain, seen = self.both(setup, cell, flags)
        assert not seen.differences(plain), (cell, seen.differences(plain), seen.said)
        return seen


def loops_as_steps() -> AbstractContextManager[object]:
    """For tests of the translation: a cell does not run in order only because a slow loop would be one step."""
    return mock.patch("mpreg_lab.notebook.workflow.paths._serial_loop", return_value=(0, ""))


@contextmanager
def open_notebook(folder: Path, start: str = "") -> Iterator[Notebook]:
    """Start a shell, and run a first cell in it."""
    shell = InteractiveShell.instance()
    try:
        with capture_output():
            shell.run_cell(f"%load_ext mpreg_lab\n{start}").raise_error()
        yield Notebook(shell, folder)
    finally:
        shell.run_cell("%unload_ext mpreg_lab")
        for cluster in running_clusters():
            cluster.stop()
        discard_template()
        reset()
        shell.history_manager.end_session()
        shell.restore_sys_module_state()
        InteractiveShell.clear_instance()
