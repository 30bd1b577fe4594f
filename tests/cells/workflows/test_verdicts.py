"""What becomes of each form of loop in a workflow cell, and why. Nothing here runs a loop."""

import ast
import linecache
import sys

import pytest

from mpreg_lab.cells.loop_reasons import Cause
from mpreg_lab.cells.workflows.loops.verdicts import verdicts_of
from mpreg_lab.cells.workflows.notation import parse
from mpreg_lab.errors import NotationError

NOTEBOOK = """
import contextlib, logging, math, os, platform, random, sqlite3, time
from pathlib import Path
import matplotlib.pyplot as plt, numpy as np
xs, seen, count, grid = [1, 2, 3], [], 0, np.zeros(2)
rows = [{"n": x} for x in xs]
def f(x, y=1): return x + y
def g(x): return 2 * x
def noted(x): seen.append(x)
def counted(x):
    global count
    count += x
def of_global(): return 2 * x
def saved(x): return Path(f"{x}.txt").write_text("done")
def loaded(x): return Path(f"{x}.txt").read_text()
def advanced(x): return Path("count.txt").write_text(Path("count.txt").read_text() + "+")
def queried(x): return sqlite3.connect("shop.db").execute("select 1").fetchall()
def of_system(x): return platform.system() * x
def posted(x, session): return session.post(x)
def wrapped(row): return [row]
def row_at(x): return rows[x]
def first(items): return next(iter(items))
def mean(items): return first(items)
def remembered(x, known=[]): known.append(x)
def drawn(x): return x * random.random()
def plotted(x): plt.plot([x])
def quiet(x): np.seterr(all="ignore")
def patched(x): math.tau = x
def same(a, b): return a is b
def of_all(x): return globals()["xs"]
def lazy(x): yield x
def numbers(): return [1, 2]
def tally():
    total = 0
    def add(x):
        nonlocal total
        total += x
    return add
add = tally()
class Counter:
    def add(self, x): type(self).last = x
counter = Counter()
async def fetched(values): return values
exec("def unread(x): return x")
def sent(x): return rows.sendall(x)
def grown(x): x.append(1)
def logged(x): logging.info(x)
def stamp(x): return time.time()
"""
LIST = "out = []\nfor x in xs:\n "
SUM = "out = 0\nfor x in xs:\n "
FAN_OUTS = [
    LIST + "out.append(f(x))",
    LIST + "out.append(f(g(x)))",
    LIST + "out.append(f(x)) | retries(2)",
    LIST + "if x > 1:\n  out.append(f(x))",
    LIST + "for y in xs:\n  out.append(f(x, y))",
    LIST + "out.append(saved(x))",
    LIST + "out.append(queried(x))",
    LIST + "out.append(drawn(x))",
    LIST + "out.append(advanced(x)) | retries(1)",
    LIST + "out.append(f(x))\nlast = of_global()",
    "for x in xs:\n seen.append(f(x))",
    "out = []\nfor x in Path().glob('*'):\n out.append(f(x))",
    "out = [f(x) for x in xs]",
    "out = {x: f(x) for x in xs}",
    "out = [f(abs(x)) for x in xs]",
    "out = [f(g(x), lazy(x)) for x in xs]",
    LIST + "out.append(noted(x)) | retries(1)",
    "out = [noted(x) | retries(1) for x in xs]",
    "out = []\nfor x in os.listdir():\n out.append(f(x))",
    "out = [f(g(x), stamp(x)) for x in xs]",
]
STAGES = {
    "out = [f(g(x)) for x in xs]": ["g(x)"],
    LIST + "y = f(x)\n out.append(y)": ["y"],
    LIST + "y = f(x)\n out.append(g(y))": ["y", "g(y)"],
    LIST + "out.append(f(x) + len(out))": ["f(x)"],
    SUM + "out += f(x)": ["f(x)"],
    SUM + "out += f(g(x))": ["g(x)", "f(g(x))"],
    "out = {}\nfor x in xs:\n out[x] = f(x)": ["f(x)"],
    SUM + "for y in xs:\n  out += f(x, y)": ["f(x, y)"],
    SUM + "if x == 2:\n  continue\n out += f(x)": ["f(x)"],
    SUM + "if x > 1:\n  y = f(x)\n else:\n  y = g(x)\n out += y": ["y"],
    SUM + "y = saved(x) | retries(1)\n out += y": ["y"],
    SUM + "out += len(loaded(x))": ["len(loaded(x))"],
    SUM + "out += drawn(x)": ["drawn(x)"],
    SUM + "x = x + 1\n out += f(x)": ["f(x)"],
    SUM + "y = f(x)\n out += y.real": ["y", "excerpt of y"],
    "out = sum(f(x) for x in xs)": ["f(x)"],
    "out = list(map(f, xs))": ["f(item)"],
    "out = first([f(x) for x in xs])": ["f(x)"],
    "out = f([f(x) for x in xs], [g(x) for x in xs])": ["f(x)", "g(x)"],
    "out = []\nfor x in range(10**7):\n out.append(f(x))": ["f(x)"],
    "for x in xs:\n y = [x]\n y.append(f(x)) \n (z := g(x))": ["f(x)", "g(x)"],
    "for x in xs:\n y: int = f(x)": ["y"],
    "for x in xs:\n y = logged(x)": ["y"],
}
WHOLE = {
    LIST + "out.append(noted(x))": "its iterations may change 'seen'",
    LIST + "out.append(counted(x))": "a function assigns 'count'",
    LIST + "out.append(of_global())": "a function reads 'x'. Pass it as an argument",
    LIST + "out.append(advanced(x))": "it writes files",
    LIST + "out.append(x + 1)": "",
    "out = []\nfor x in lazy(1):\n out.append(f(x))": "a call makes its items. Put them into a list first",
    "random.seed(1)\n" + LIST + "out.append(drawn(x))": "",
    SUM + "out += x": "",
    SUM + "out += np.linalg.det(np.eye(x))": "none of its calls is known to be slow",
    SUM + "out = f(x, out)": "'out' depends on earlier lines or iterations",
    SUM + "out += noted(x)": "its iterations may change 'seen'",
    SUM + "out += counted(x)": "a function assigns 'count'",
    SUM + "out += add(x)": "a function assigns 'total'",
    SUM + "out += counter.add(x)": "a function assigns 'last' of a class",
    SUM + "out += of_global()": "a function reads 'x'. Pass it as an argument",
    SUM + "out += saved(x)": "it writes files",
    SUM + "out += queried(x)": "it uses a database",
    SUM + "out += of_system(x)": "it uses platform, which may have side effects",
    SUM + "out += posted(x, rows)": "it uses a service",
    SUM + "out += unread(x)": "the source code of unread is unknown",
    SUM + "out += remembered(x)": "its calls may change an object that they share",
    SUM + "out += plotted(x)": "it draws a figure",
    SUM + "out += quiet(x)": "it changes a setting",
    SUM + "out += patched(x)": "it changes math",
    SUM + "out += same(x, rows)": "it compares objects with `is`",
    SUM + "out += of_all(x)": "it needs the notebook's own variables",
    SUM + "out += f(x)\n time.sleep(1)": "it pauses between its calls",
    SUM + "out += f(x) + time.time()": "it reads the clock",
    SUM + "out += f(x)\n break": "it has `break`",
    SUM + "assert f(x)": "it has `assert`",
    SUM + "try:\n  out += f(x)\n except ValueError:\n  pass": "it has `try`",
    SUM + "if out:\n  continue\n out += f(x)": "a condition decides which calls it makes",
    SUM + "with contextlib.suppress():\n  out += f(x)": "'out' depends on earlier lines or iterations",
    SUM + "out = lazy(x)": "its results cannot be sent from a node",
    SUM + "for x in xs:\n  out += f(x)": "it assigns 'x' twice",
    SUM + "y = 2\n x = x + y\n out += f(x)": "it assigns 'x' twice",
    SUM + "y = saved(x) | retries(1)\n saved(0)": "it writes files in a line without options",
    SUM + "for y in xs:\n  f(y)\n z = g(x) | retries(1)": "its calls are in several loops or branches",
    SUM + "y = f(x) | retries(1)\n break": "it has `break`",
    SUM + "y = [x]\n z = wrapped(y)\n y.append(out)": "it changes an object that has several names",
    "out = 0\nfor x in numbers():\n out += f(x)": "a call makes its items. Put them into a list first",
    "for row in rows:\n y = noted(row.pop('n'))": "its iterations may change 'rows'",
    "out = []\nfor row in rows:\n y = wrapped(row)\n out.append(y)\nrows[0]['n'] = 9": (
        "its results share objects that line 5 may change"
    ),
    "y = f(1) | on_error('skip')\n" + SUM + "out += f(x, y)": "results that it uses may be left out",
    "random.seed(1)\ny = drawn(1)\nfor x in xs:\n z = drawn(x)": "it uses a global random generator with a seed",
    "y = lazy(1)\n" + SUM + "out += f(x, y)": "",
    "y = lazy(1)\n" + SUM + "out += f(x, y)\ndel y": "its iterations may change 'y'",
    "y = lazy(saved(1))\n" + SUM + "out += f(x)\n z = y": "",
    "y = lazy(saved(1))\n" + SUM + "out += f(x)\n z = y\ndel y, z": "it is one step with line 1",
    "out = 0\nwhile out < 3:\n out = f(out)": "it is a `while` loop",
    "if xs:\n for x in xs:\n  f(x)": "its loop is inside `if`",
    "for x in xs:\n f(x)\nnp.seterr(all='ignore')": "",
    "out = sum([f(x) for x in xs]) | retries(1)": "",
    "out = sum([y := f(x) for x in xs])": "it assigns a variable with :=",
    "out = sum([saved(x) for x in xs])": "it writes files",
    "out = mean(f(x) for x in xs)": "",
    "out = sum([f(x) for x in range(of_global())])": "a function reads 'x'",
    "for x in xs:\n y = f(x)\n print(x) | retries(1)": "its calls are inside another statement",
    "for x in xs:\n y = np.ones(x)\n seen[f(x)] = len(y)": "its calls are in several loops or branches",
    "out = list(map(f, *rows))": "",
    "out = tuple([row_at(x) for x in range(2)])": "its results may be parts of a variable",
    "out = f([f(x) for x in xs], g(1))": "the call around it has other work. Give the comprehension a line of its own",
    "out = fetched([f(x) for x in xs])": "only the cluster can make the call around it",
    "out = sum([f(x) for x in xs if g(x)])": "a condition decides which calls it makes",
    "out = f(seen.pop(), [g(x) for x in xs])": "its calls may change an object that they share",
    "out = saved(1) + len([loaded(x) for x in xs])": "it writes files",
    "out = sum([of_global() for x in xs])": "a function reads 'x'. Pass it as an argument",
    SUM + "print(f(x), end='\\r')\n print(x)": "it overwrites what it has printed",
    "for x in xs:\n with contextlib.suppress():\n  y = f(x)": "its calls are inside another statement",
    "for x in xs:\n y = sent(x)": "sendall() may have side effects",
    "for x in [[1], [2]]:\n y = grown(x)": "it may change 'x'",
    "logging.basicConfig(filename='a')\nfor x in xs:\n y = logged(x)": (
        "its functions log to a file, whose lines keep their order"
    ),
    "y = lazy(1)\nout = sum([g(x) for x in xs], first(y)) | retries(1)": "its options apply to the whole step",
    "y = lazy(1) | retries(1)\nfor x in xs:\n z = f(x), y": "its options apply to the whole step",
}
ADVICE = {
    LIST + "out.append(noted(x))": "may change 'seen'",
    LIST + "out.append(counted(x))": "may change 'count'",
    LIST + "out.append(of_global())": "call a function that reads the loop variable 'x' as a global variable",
    LIST + "out.append(advanced(x))": "read and write 'count.txt'",
    "out = []\nfor x in lazy(1):\n out.append(f(x))": "write `all_items = list(lazy(1))`, and loop over that",
    "random.seed(1)\n" + LIST + "out.append(drawn(x))": "draw from one seeded generator",
}
REFUSED = {
    LIST + "out.append(of_global()) | retries(1)": "its items depend on other lines",
    LIST + "out.append(x) | retries(1)": "it has no work for each item, or items that cannot be steps",
    "out = []\nfor x in lazy(1):\n out.append(f(x)) | retries(1)": "it must also assign its last item",
    "for row in rows:\n seen.append(f(row.pop('n'))) | retries(1)": "its items may change 'rows'",
}
ELSEWHERE = """
WRITES_BELOW_CHECK
NO_ITEMS ITEMS_CHANGE ITEMS_DEPEND REPEATS_CALL LAST_ITEM SOME_ARGUMENTS CHANGES_ARGUMENT MANY_FUNCTIONS
LOSES_OUTPUT LOCAL_FILES LOCAL_VARIABLE MAY_DRAW HAS_STATE LISTING UNDEFINED
"""
"""The causes that WHOLE lacks. The first line has other tests here, and the second needs values and a cluster."""


@pytest.fixture
def notebook(monkeypatch):
    monkeypatch.setitem(linecache.cache, "<loops>", (len(NOTEBOOK), None, NOTEBOOK.splitlines(True), "<loops>"))
    # The file to which pytest logs would keep loops whole that log.
    monkeypatch.setattr("logging.root.handlers", [])
    names = {"__name__": "__main__"}
    exec(compile(NOTEBOOK, "<loops>", "exec"), names)
    return names


def verdict_of(text, names, *, assigns=True):
    cell = parse(text, names, assigns=assigns, has_stages=True).translation()[1]
    [verdict] = verdicts_of(cell.flow, names, cell.groups, cell.lines.values())
    return verdict


def judged(text, names):
    """Return what becomes of the only loop of a cell, with the names of its stages or the text of its reason."""
    verdict = verdict_of(text, names)
    assert verdict.reason is not None or verdict.way != "whole"
    stages = [title_of(stage) for loop in verdict.loops for stage in loop.division.stages]
    return verdict.way, stages or verdict.why_whole


def title_of(stage):
    return ast.unparse(stage.expression) if stage.expression else ", ".join(stage.outputs)


def test_loops_that_only_collect_are_fan_outs(notebook):
    assert {text: judged(text, notebook)[0] for text in FAN_OUTS} == dict.fromkeys(FAN_OUTS, "fan-out")


def test_calls_that_need_no_earlier_iteration_are_stages(notebook):
    assert {text: judged(text, notebook) for text in STAGES} == {text: ("stages", STAGES[text]) for text in STAGES}


def test_other_loops_stay_whole_for_a_reason(notebook):
    assert {text: judged(text, notebook) for text in WHOLE} == {text: ("whole", WHOLE[text]) for text in WHOLE}


def test_the_table_has_each_cause_that_the_code_of_a_cell_shows(notebook):
    causes = {verdict_of(text, notebook).reason.cause for text in WHOLE}

    assert {cause.name for cause in Cause if cause not in causes} == {*ELSEWHERE.split()}


def test_a_loop_stays_whole_if_it_calls_more_functions_than_are_read(notebook, tmp_path, monkeypatch):
    parts = "".join(f"def part_{n}(x): return x\n" for n in range(150))
    calls = ", ".join(f"part_{n}(x)" for n in range(150))
    (tmp_path / "many_parts.py").write_text(f"{parts}def wide(x): return [{calls}]\n")
    monkeypatch.syspath_prepend(tmp_path)
    try:
        exec("from many_parts import wide", notebook)

        assert judged(SUM + "out += wide(x)", notebook) == ("whole", "it calls more functions than can be examined")
    finally:
        sys.modules.pop("many_parts", None)


def test_a_generator_is_no_loop_if_the_call_around_it_may_not_read_all_items(notebook):
    cell = parse("out = any(f(x) for x in xs)", notebook, has_stages=True).translation()[1]

    assert verdicts_of(cell.flow, notebook, cell.groups, cell.lines.values()) == []


@pytest.mark.parametrize("text", ADVICE)
def test_a_loop_that_only_collects_says_why_it_is_no_fan_out(notebook, text):
    [advice] = parse(text, notebook, assigns=True, has_stages=True).doubts

    assert ADVICE[text] in advice


@pytest.mark.parametrize("text", REFUSED)
def test_options_are_refused_if_the_loop_is_no_fan_out(notebook, text):
    with pytest.raises(NotationError, match=f"this loop is one step, because {REFUSED[text]}"):
        parse(text, notebook, assigns=True, has_stages=True)


def test_a_change_in_the_arguments_of_a_later_line_keeps_a_comprehension_whole(notebook):
    text = "out = sum([g(x) for x in xs])\ny = f(xs.pop()) | retries(1)"

    assert verdict_of(text, notebook, assigns=False).why_whole == "a line changes a value in its arguments"
