"""The cells of the table, and the decorator that runs a promise in each of them."""

import inspect
import itertools
import textwrap
import warnings
from contextlib import nullcontext
from functools import cached_property
from types import FunctionType
from typing import NamedTuple

import pytest

from tests.promises.entrances import ENTRANCES, MAGICS
from tests.promises.failing import FAILING
from tests.promises.on_nodes import Starts
from tests.promises.shells import never_in_order, new_shell, run_cell
from tests.promises.ways import WAYS, forced
from tests.support.waiting import PATIENCE_S

FORMS = {
    "function": "def form(function): return function",
    "lambda": "def form(function): return lambda item: function(item)",
    "partial": "import functools\ndef form(function): return functools.partial(function)",
    "method": """
        class Job_CELL:
            def __init__(self, function): self.function = function
            def process(self, item): return self.function(item)
        def form(function): return Job_CELL(function).process
    """,
}
"""Code for `Loop.define`, because nodes treat the code of a notebook differently from that of a module."""
CLUSTERS = ("processes", "threads", "dask", "websockets")
WEEKLY_ENTRANCES = ("map", "rows")
"""These run the loops of `parallel_map` and of `values`, which each commit tests."""
IN_PROCESSES = ("processes", "dask")
NO_OPTIONS = {"joblib": "It takes no options."}
FEW_OPTIONS = NO_OPTIONS | {"parallel_cell": "Its flags are only --cache, --retries, --timeout, --rate and --seed."}
COLUMNS = (ENTRANCES, FORMS, CLUSTERS, WAYS)
PROMISES = {}
"""The cells of each promise, by its name."""
_numbers = itertools.count()


class Cell(NamedTuple):
    entrance: str
    form: str
    cluster: str
    way: str


def cells(without, clusters):
    """Yield a cell for each entrance and form, and whether it repeats a pair of an entrance and a cluster.

    The clusters take turns, and each entrance begins with another form. The ways take turns too, with another shift.
    So each pair occurs, and the ways need no further cells.
    """
    for row, entrance in enumerate(ENTRANCES):
        if entrance in without:
            continue
        for column, form in enumerate(FORMS):
            turn = (row + column) % len(FORMS)
            way = WAYS[(turn + row + row // len(WAYS)) % len(WAYS)]
            yield Cell(entrance, form, clusters[turn % len(clusters)], way), turn >= len(clusters)


def covers(where, cell):
    """Return whether an entry of `FAILING` stands for a cell. A column that it does not mention is not restricted."""
    words = set(where.split())
    return all(name in words or words.isdisjoint(column) for name, column in zip(cell, COLUMNS, strict=True))


class Loop:
    """Runs loops in the way of one cell.

    Attributes:
        number: Differs from cell to cell. Nodes remember names and results, and cells must not depend on each other.
        notebook: The global variables of the functions.
        patience_s: How long to wait for what a broken promise never brings about.
        may_stay: Whether a parallel cell may keep the promise by running its loop in order.
    """

    def __init__(self, cell, cluster, folder, capture, shell, *, is_listed):
        self.cell = cell
        self._cluster = cluster
        self.folder = folder
        self.number = next(_numbers)
        self._shell = shell
        self.notebook = {"__name__": "__main__"} if shell is None else shell.user_ns
        self.may_stay = False
        self.patience_s = 0.3 if is_listed else PATIENCE_S
        self.warnings = []
        self._capture = capture
        self._form = self.define(FORMS[cell.form], "form")

    def __call__(self, function, items, **options):
        """Return what stands for `[function(item) for item in items]`."""
        function = self._form(self._in_notebook(function))
        entrance = ENTRANCES[self.cell.entrance]
        if self.cell.entrance != "parallel_cell":
            return entrance(self._cluster, function, list(items), options)
        if "starts" in vars(self):  # The check for changes would find that the items share its file.
            options["independent"] = True
        with nullcontext() if self.may_stay else never_in_order():
            return entrance(self._cluster, function, list(items), options)

    @cached_property
    def starts(self):
        """For functions that count their calls."""
        return Starts(self.folder / "starts")

    def define(self, source, name="work"):
        """Run the code as a cell of the notebook, and return one of its functions. `CELL` stands for `number`."""
        source = textwrap.dedent(source).replace("CELL", str(self.number))
        if self._shell is None:
            exec(compile(source, f"<cell {self.number}>", "exec"), self.notebook)
        else:
            run_cell(source)
        return self.notebook[name]

    def earlier_work(self, function):
        """Call a function for some items through `map`, whatever the entrance of this cell."""
        list(self._cluster.map(self._in_notebook(function), range(20)))

    def end_earlier_calls(self):
        """End the burst of the futures of earlier cells, which a later future would otherwise join."""
        if (run := self._cluster.submitter._calls_run()) is not None:
            run.close()

    def shown(self):
        """Return the output and the warnings since the last call."""
        text = "".join(self._capture.readouterr())
        for each in self.warnings:
            text += warnings.formatwarning(each.message, each.category, each.filename, each.lineno, "")
        self.warnings.clear()
        return text

    def _in_notebook(self, function):
        """Return the function as if a notebook had defined it. Nodes would otherwise import the module of the tests."""
        for name, found in inspect.getclosurevars(function).globals.items():
            self.notebook.setdefault(name, found)
        code = function.__code__.replace(co_qualname=function.__name__)
        return FunctionType(code, self.notebook, closure=function.__closure__)


def promise(*, without=None, clusters=CLUSTERS, slow=False, in_shell=False, may_stay=False):
    """Turn a function of a `Loop` into a test for each cell.

    Args:
        without: The entrances for which released behaviour forbids this promise, each with that behaviour.
            Not those that break it.
        clusters: The kinds of cluster for which the manual makes it. Each entrance has one cell on the first kind,
            and its other cells are weekly, as are those of `WEEKLY_ENTRANCES`.
        slow: Whether each cell waits for seconds or restarts a node.
        in_shell: Whether all entrances are used in an IPython shell. The magics always are.
        may_stay: See `Loop`.
    """
    without = without or {}
    assert all(ENTRANCES.get(entrance) and behaviour for entrance, behaviour in without.items())

    def decorate(check):
        name = check.__name__.removeprefix("test_")
        repeats = dict(cells(without, clusters))
        PROMISES[name] = list(repeats)
        parameters = [
            _parameter(cell, slow, is_repeat or cell.cluster != clusters[0]) for cell, is_repeat in repeats.items()
        ]

        @pytest.mark.parametrize("cell", parameters)
        def test(cell, cluster_of_kind, tmp_path, capsys):
            is_listed = any(covers(where, cell) for where in FAILING.get(name, ()))
            cluster = cluster_of_kind(cell.cluster)
            with (
                new_shell() if in_shell or cell.entrance in MAGICS else nullcontext() as shell,
                forced(cell.way),
                warnings.catch_warnings(record=True) as caught,
            ):
                loop = Loop(cell, cluster, tmp_path, capsys, shell, is_listed=is_listed)
                loop.warnings = caught
                loop.may_stay = may_stay
                capsys.readouterr()
                warnings.simplefilter("always")
                if is_listed:
                    _expect_failure(check, loop)
                else:
                    check(loop)

        return test

    return decorate


def _parameter(cell, is_slow, is_repeat):
    marks = []
    if cell.cluster == "dask":
        marks.append(pytest.mark.dask)
    if is_repeat or cell.entrance in WEEKLY_ENTRANCES:
        marks.append(pytest.mark.weekly)
    if is_slow:
        marks.append(pytest.mark.slow)
    return pytest.param(cell, marks=marks, id="-".join(cell))


def _expect_failure(check, loop):
    try:
        check(loop)
    except Exception, pytest.fail.Exception:  # noqa: BLE001  # A broken promise can raise anything.
        return
    pytest.fail(f"the promise holds for {' '.join(loop.cell)}: take this cell out of tests/promises/failing.py")
