"""Runs one session of many programs in IPython: first in plain Python, before mpreg_lab is imported, then on clusters.

`search.py` starts this module in a process of its own, as part of an installed package `oracle`. Otherwise mpreg_lab
would treat it as code of the user.
"""

from __future__ import annotations

import decimal
import difflib
import faulthandler
import functools
import gc
import importlib
import itertools
import json
import multiprocessing
import os
import re
import sys
import time
import traceback
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from operator import itemgetter
from pathlib import Path
from typing import Any, TextIO

from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output
from traitlets.config import Config

from .describe import describe
from .placed import calls_in_notebook
from .reruns import BrokenPromiseError, check_plan
from .service import start_service

_HANGS_S = 180  # A pipeline on Dask can take a minute on a busy machine, and so can one import in Wine.
_MESSAGE = re.compile(
    r"^(?:line \d+[: ]|The arguments took |The notebook keeps its old |\w+\(\) needs the ).*\n", re.MULTILINE
)
_MISPLACED = re.compile(r"(\w+)\(\) needs the ")
_ALARM = re.compile(r"^line \d+ has changed .*", re.MULTILINE)


def expect_cached(run: Any) -> None:
    steps = run.record.steps.items()
    if computed := [name for name, step in steps if name.startswith("step") and step.status != "cached"]:
        printed = run.record.steps[computed[0]].printed
        raise BrokenPromiseError(f"nothing has changed, but {computed} ran again. {printed or ''}")


def expect_computed(run: Any, name: str) -> None:
    if (status := run.record.steps[name].status) != "done":
        raise BrokenPromiseError(f"{name} should run again, but is {status}")


def predicted_run(cluster: Any, workflow: Any) -> Any:
    """Run a workflow, and check that the dry run has predicted which steps are computed."""
    plan = cluster.outdated(workflow)
    run = cluster.run(workflow)
    check_plan(run, plan)
    return run


@functools.cache
def manager() -> Any:
    return multiprocessing.get_context("spawn").Manager()


@dataclass
class Outcome:
    """What a cell has done."""

    observed: list[str]
    error: BaseException | None
    warned: list[str]
    printed: str = ""
    placed_here: frozenset[str] = frozenset()
    """The placed functions that it has called in the notebook."""


class Notebook:
    """An IPython shell, whose namespace is `__main__`."""

    def __init__(self) -> None:
        self.shell = InteractiveShell.instance(config=Config({"HistoryManager": {"enabled": False}}))
        self.shell.showtraceback = lambda *_, **__: None  # type: ignore[method-assign]
        self.shell.run_line_magic("xmode", "Minimal")  # IPython formats each error for its history.
        self.shell.ast_node_interactivity = "none"
        self.names = self.shell.user_ns
        self.names.update(observe=self._observe, manager=manager)
        self.names.update(expect_cached=expect_cached, expect_computed=expect_computed, predicted_run=predicted_run)
        self._observed: list[str] = []

    def _observe(self, *values: Any) -> None:
        self._observed += [describe(value, in_notebook=True) for value in values]

    def run(self, source: str) -> Outcome:
        self._observed = []
        calls_in_notebook.clear()
        with capture_output() as output, warnings.catch_warnings(record=True) as warned:
            warnings.simplefilter("always")
            result = self.shell.run_cell(source, store_history=True)
        error = result.error_before_exec or result.error_in_exec
        texts = [str(warning.message) for warning in warned] + _MESSAGE.findall(output.stdout)
        return Outcome(self._observed, error, texts, output.stdout, frozenset(calls_in_notebook))

    def require(self, source: str) -> None:
        if error := self.run(source).error:
            raise error

    @contextmanager
    def folder(self, path: Path, backend: str) -> Iterator[None]:
        os.chdir(path)
        os.environ.update(ORACLE_FOLDER=str(path), ORACLE_BACKEND=backend)
        sys.path.insert(0, str(path))
        importlib.invalidate_caches()
        yield
        sys.path.remove(str(path))

    @contextmanager
    def program(self, seed: int) -> Iterator[None]:
        """End the process if a program hangs, and remove what the program leaves behind."""
        faulthandler.dump_traceback_later(_HANGS_S, exit=True)
        folder, names, modules = Path.cwd(), set(self.names), set(sys.modules)
        yield
        os.chdir(folder)
        os.environ.pop(f"RATE_{seed}", None)
        decimal.getcontext().prec = decimal.DefaultContext.prec
        if "numpy" in sys.modules:
            sys.modules["numpy"].set_printoptions(precision=8)
        for name in self.names.keys() - names:
            del self.names[name]
        for name in sys.modules.keys() - modules:
            if name.partition(".")[0].endswith(f"_{seed}") and repr(str(folder))[1:-1] in repr(sys.modules[name]):
                del sys.modules[name]
        faulthandler.cancel_dump_traceback_later()


def difference(cell: dict[str, Any], expected: Outcome, got: Outcome) -> str:
    """Return how the outcome of a cell differs from that of plain Python. Empty: it is right."""
    if expected.error is not None:
        return f"the program is invalid: {_error_text(expected.error)}"
    said = [] if got.error is None or isinstance(got.error, BrokenPromiseError) else [str(_first(got.error))]
    for number, (right, found) in enumerate(zip(expected.observed, got.observed, strict=False), 1):
        if right != found:
            lines = difflib.unified_diff(right.split("\n"), found.split("\n"), n=0, lineterm="")
            shown = [line for line in itertools.islice(lines, 2, 14) if not line.startswith("@@")]
            return "\n".join([f"value {number} is wrong (- plain Python, + cluster)", *shown])
    if got.error is not None:
        return "" if _has_words(cell["error_words"], said) else _error_text(got.error)
    if (
        cell.get("source", "").startswith("%%mpreg_")
        and (named := {*_MISPLACED.findall(got.printed)}) != got.placed_here
    ):
        return f"it has called {sorted(got.placed_here)} in the notebook, but warns of {sorted(named)}"
    if cell.get("compares_output") and (alarm := _ALARM.search(got.printed)):
        return f"it warns, although the translation follows all changes of these cells: {alarm[0]}"
    if cell.get("compares_output") and _MESSAGE.sub("", got.printed) != expected.printed:
        return f"it prints {got.printed!r} instead of {expected.printed!r}"
    return "" if len(got.observed) == len(expected.observed) else "the number of results is wrong"


def _has_words(words: list[str], messages: list[str]) -> bool:
    return bool(words) and any(all(re.search(word, message) for word in words) for message in messages)


def _first(error: BaseException) -> BaseException:
    """Return the error of the first step, if several have failed."""
    # A workflow cell replaces the group, and shows its errors as text.
    if type(error).__name__ == "RunError" and error.run is not None:
        error = error.run.exception
    return error.exceptions[0] if isinstance(error, BaseExceptionGroup) else error


def _error_text(error: BaseException) -> str:
    error = _first(error)
    frames = traceback.format_tb(error.__traceback__)[-3:] if not isinstance(error, BrokenPromiseError) else []
    return f"{type(error).__name__}: {str(error)[:600]}\n{''.join(frames)}".strip()


def main(folder: Path) -> None:
    """Run the programs in `programs.json`. Add a line to `results` before each program, and one after it."""
    from .override import overridden  # `search` copies it here.

    programs = json.loads((folder / "programs.json").read_text())
    del os.environ["PYTHONHASHSEED"]  # Users do not set it, so nodes must not inherit it.
    os.environ.update(ORACLE_SERVICE=start_service(), no_proxy="127.0.0.1")
    notebook = Notebook()
    expected = {}
    with notebook.folder(folder / "plain", "sequential"):
        for program in programs:
            with notebook.program(program["seed"]):
                expected[program["seed"]] = [notebook.run(cell["plain"]) for cell in program["cells"]]

    with notebook.folder(folder / "cluster", "mpreg"), (folder / "results").open("w", buffering=1) as results:
        notebook.require("%load_ext mpreg_lab\n%mpreg config view none\nfrom mpreg_lab import *")
        results.write(json.dumps({"package": sys.modules["mpreg_lab"].__path__[0]}) + "\n")
        gc.freeze()  # Garbage collections need not examine the libraries.
        for (launch, thresholds), group in itertools.groupby(programs, itemgetter("launch", "thresholds")):
            with overridden(thresholds):
                notebook.require(f"cluster = {launch}")
                for program in group:
                    _compare(notebook, program, expected.pop(program["seed"]), results)
                notebook.require("cluster.stop()")


def _compare(notebook: Notebook, program: dict[str, Any], expected: list[Outcome], results: TextIO) -> None:
    seed = program["seed"]
    began_s = time.monotonic()
    results.write(json.dumps({"seed": seed}) + "\n")
    with notebook.program(seed):
        found = _first_difference(notebook, program["cells"], expected)
        _unregister(notebook.names["cluster"], seed)
    results.write(json.dumps({"seed": seed, "difference": found, "took_s": time.monotonic() - began_s}) + "\n")


def _first_difference(notebook: Notebook, cells: list[dict[str, Any]], expected: list[Outcome]) -> str:
    for number, (cell, right) in enumerate(zip(cells, expected, strict=True), 1):
        got = notebook.run(cell["source"])
        if found := difference(cell, right, got):
            return "\n".join([f"cell {number}: {found}", *got.warned[:3]])
        if got.error is not None and number == 1:
            break  # The step was refused when it was registered.
    return ""


def _unregister(cluster: Any, seed: int) -> None:
    """Remove the functions of a program, which would slow down all later ones."""
    for name in {function.name for node in cluster.nodes.values() for function in node.functions}:
        if f"_{seed}" in name:
            cluster.unregister(name)
