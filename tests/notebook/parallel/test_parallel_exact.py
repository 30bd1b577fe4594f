"""`%%mpreg_parallel` gives Python's result with seeds, modules, classes, lazy items, sets and identities."""

import itertools
import sys
import textwrap

import pytest

from mpreg_lab.errors import RunError
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.runtime.reporting.messages import remedy_for

_numbers = itertools.count()


@pytest.fixture
def module(tmp_path, monkeypatch):
    """Writes a module of the user, and returns its name."""
    names = []

    def write(text):
        names.append(f"helpers_of_loop_{next(_numbers)}")
        (tmp_path / f"{names[-1]}.py").write_text(textwrap.dedent(text))
        monkeypatch.syspath_prepend(tmp_path)
        return names[-1]

    yield write
    for name in names:
        sys.modules.pop(name, None)


# --- seeds ---


@pytest.mark.parametrize("library", ["random", "np.random"])
def test_a_seed_is_observed_wherever_it_was_set(notebook, library):
    draw = f"def f(i):\n  return slow(i) + {library}.random()\n"
    hidden = f"getattr({library}, 'se' + 'ed')"
    for setup, cell, is_parallel in (
        (f"{hidden}(3)", "v = [f(i) for i in range(3)]", False),
        ("", f"v = [(i or {hidden}(3), f(i)) for i in range(3)]", False),
        ("", f"v = [({hidden}(i), f(i)) for i in range(3)]", True),
    ):
        seen = notebook.compare(draw + setup, f"{cell}\nfollowing = {library}.random()", "--always --jobs 1")

        assert (seen.here == 0) is is_parallel, cell


def test_nodes_draw_different_numbers_after_a_seed_in_an_import(notebook, module):
    for setup, flags in (
        ("from {} import draw", "--independent"),
        ("def draw():\n  import {} as m\n  return m.draw()", ""),
    ):
        name = module("import numpy as np\nnp.random.seed(1)\ndef draw():\n  return np.random.rand()")
        notebook.begin(setup.format(name))

        notebook.run(f"%%mpreg_parallel --always {flags}\nfound = {{draw() for _ in range(8)}}")

        assert len(notebook.shell.user_ns["found"]) == 8, setup


def test_the_flag_gives_each_loop_each_pass_and_the_notebook_a_reproducible_stream(notebook):
    cell = """
        %%mpreg_parallel --seed 1
        found = [random.random(), np.random.rand()]
        while len(found) < 8:
            found += [f() for _ in range(3)]
        found += [f() for _ in range(3)]
    """
    notebook.begin("def f():\n  return slow(0) + random.random()")
    names = notebook.shell.user_ns
    rounds = []
    for _ in range(2):
        notebook.run(cell)
        later = notebook.run(
            "%%mpreg_parallel --always\nlater = random.random()\nv = [f() + np.random.rand() for _ in 'ab']"
        )
        rounds.append((names["found"], names["later"]))

    assert rounds[0][0] == rounds[1][0]
    assert len(set(names["found"])) == 11
    assert (rounds[0][1] != rounds[1][1], later.here) == (True, 0)


def test_the_numbers_of_the_flag_do_not_depend_on_the_time_of_the_iterations(notebook, clock):
    found = []
    for step_s in (0.0, 0.01):
        clock.step_s = step_s
        notebook.begin()
        notebook.run("%%mpreg_parallel --seed 1\nv = [os.times() and np.random.rand() for _ in range(1001)]")
        found.append(notebook.shell.user_ns["v"])

    assert found[0] == found[1]


# --- lines above the work ---

TANK = """
LIMITS = {"rate": 1}
level = 0
class Pump:
    power = 1
    def run(self):
        return self.power
def flow():
    return LIMITS["rate"] + level
def fill(to):
    globals().update(level=to)
"""


def test_work_does_not_overtake_a_line_that_it_depends_on(notebook, module):
    setup = f"""
        from {module(TANK)} import LIMITS, Pump, fill, flow
        import json, pathlib
        pump, out, config = Pump(), [], {{}}
        for i in range(4):
            pathlib.Path(f"{{i}}.json").write_text('{{"i": 9}}')
    """
    read = "out.append(slow(json.loads(pathlib.Path(f'{i}.json').read_text())['i']))"
    for body in (
        "LIMITS['rate'] = i\n  out.append(slow(flow()))\n  LIMITS['rate'] = 1",
        "Pump.power = i\n  out.append(slow(pump.run()))\n  Pump.power = 1",
        "fill(len(out))\n  out.append(slow(flow()))\n  fill(0 * len(out))",
        f"config['i'] = i\n  pathlib.Path(f'{{i}}.json').write_text(json.dumps(config))\n  {read}",
        f"config['i'] = i\n  getattr(pathlib.Path, 'write_text')(pathlib.Path(f'{{i}}.json'), json.dumps(config))\n"
        f"  {read}",
    ):
        seen = notebook.compare(setup, f"for i in range(1, 4):\n  {body}")

        assert (seen.error, "warning" in seen.said) == (None, False), body


def test_a_loop_that_cannot_take_back_its_work_raises_and_keeps_no_result(notebook, module):
    notebook.begin(f"from {module(TANK)} import fill, flow\nout = []")
    body = "if i:\n    fill(len(out) + 1)\n    out.append(slow(flow()))"

    seen = notebook.run(f"%%mpreg_parallel --always\nfor i in range(3):\n  {body}")

    assert (type(seen.error), notebook.shell.user_ns["out"], "runs in order" in seen.said) == (RunError, [], False)


# --- items and copies ---

WORLD = """
import itertools
class World:
    time = 0
    def step(self):
        self.time += 1
    def __iter__(self):
        for day in range(4):
            yield day
            self.step()
def days():
    for day in range(4):
        World.step(world)
        yield day
def reading():
    for day in range(4):
        yield day + world.time
world, out = World(), []
table = pd.DataFrame({"k": list("aab"), "x": [1, 2, 3]})
def mark(part):
    getattr(part, "__setitem__")("x", 0)
    return slow(1)
letters = "abcdefghijkl"
"""
IN_ORDER = {
    "extend that reads its list": "out.extend(slow(len(out)) for _ in range(3))",
    "groupby": "for k, members in itertools.groupby('aabccc'):\n  out.append(slow(len(list(members))))",
    "a pruned walk": "os.makedirs('a/b/c')\nfor top, folders, _ in os.walk('a'):\n  folders[:] = []\n"
    "  out.append(slow(len(top)))",
    "a generator that advances": "for day in days():\n  out.append(slow(world.time))",
    "an object that advances": "for day in world:\n  out.append(slow(world.time))",
    "a changed group": "for k, part in table.groupby('k'):\n  mark(part)\n  out.append(part)",
    "a changed row": "for k, part in table.iterrows():\n  mark(part)\n  out.append(part)",
    "a set in an attribute": "world.s = set(letters)\nv = [(slow(i), ''.join(world.s)) for i in range(2)]",
    "a set in a dict": "d = {0: set(letters)}\nv = [(slow(i), [*d[0] - {'a'}]) for i in range(2)]",
    "a set as an argument": "s = set(letters)\ndef f(words):\n  return slow(1), list(words)\nv = [f(s) for _ in 'ab']",
    "sets as items": "v = [(slow(1), list(s)) for s in [set(letters), set(letters[1:])]]",
    "members by identity": "all_ = [World(), World()]\nsick = {all_[0]}\nv = [slow(w in sick) for w in all_]\ndel sick",
    "StopIteration": "for i in range(3):\n  out.append(slow(i))\n  next(iter(range(1 - i)))",
}
IN_PARALLEL = {
    "the name of a table": "table.name = 'x'\nv = [(slow(1), getattr(table, 'name', 0)) for _ in 'ab']",
    "the unit of a column": "c = table.iloc[0]\nc.unit = 'kg'\nv = [(slow(1), hasattr(c, 'unit')) for _ in 'ab']",
    "the names of items": "table.name = 'x'\nv = [(slow(1), getattr(t, 'name', 0)) for t in (table[:1], table)]",
    "names of results": "for i in range(2):\n  t = table.copy()\n  t.name = slow(i)\n  out.append(t)\nv = out[0].name",
    "units of results": "for i in range(2):\n  c = table.iloc[0]\n  c.unit = slow(i)\n  out.append(c)\nv = out[0].unit",
    "a variable named eval": "for i in range(2):\n  eval = slow(i)\n  out.append(eval)",
    "a function as a keyword": "v = table['x'].apply(func=slow)",
    "extend": "out.extend(slow(i) for i in range(3))",
    "two first errors": "for i in range(4):\n  try:\n    y = slow(i) / (i > 1)\n  except Exception:\n    y = 0",
    "match": "for i in range(3):\n  match i:\n    case 1:\n      y = slow(i)\n    case n:\n      y = slow(-n)\n"
    "  out.append(y)",
    "a generator that only reads": "for day in reading():\n  out.append(slow(world.time + day))",
    "a changed group that is dropped": "for k, part in table.groupby('k'):\n  out.append(mark(part))",
    "sets without their order": "world.s = set(letters)\nv = [slow(len(s & world.s)) for s in [set('ab'), set('az')]]",
    "new records": "def read():\n  for n in range(3):\n    yield {'n': n}\nfor r in read():\n  r['y'] = slow(r['n'])",
}


def test_items_and_copies_are_those_of_python(notebook):
    for name, cell in IN_ORDER.items():
        seen = notebook.compare(WORLD, cell)

        assert "warning" not in seen.said, name
        assert seen.error is None or name == "StopIteration"


def test_similar_loops_stay_parallel(notebook):
    for name, cell in IN_PARALLEL.items():
        seen = notebook.compare(WORLD, cell)

        assert (seen.here, seen.said, seen.error) == ("reading" in cell or "except Exception" in cell, "", None), name


def test_a_generator_that_changes_a_variable_only_later_is_an_error(notebook):
    notebook.begin(WORLD + "def late():\n  yield from range(3)\n  World.step(world)\n  yield 3")

    seen = notebook.run("%%mpreg_parallel --always\nfor day in late():\n  out.append(slow(world.time))")

    assert (type(seen.error), "'world'" in str(seen.error), notebook.shell.user_ns["out"]) == (RunError, True, [0])


@pytest.mark.weekly
def test_a_model_whose_fit_is_private_is_seen_to_change(notebook):
    setup = "from sklearn.linear_model import Ridge\nmodel = Ridge()\n"
    setup += "def f(i):\n  vars(model).update(_booster=i)\n  return slow(i)"

    assert "'model'" in notebook.compare(setup, "v = [f(i) for i in range(3)]").said


def test_no_remedy_for_an_unknown_object_advises_threads():
    reasons = [Reason(0, "uses 'source', which cannot be sent", cause, "source") for cause in Cause]

    assert not any("--threads" in remedy_for(reason) for reason in reasons)
