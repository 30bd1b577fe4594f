"""Draws cells with loops, and compares a magic with plain Python: `python -m tests.oracle.loops [--workflow]`.

The bodies mix independent lines with accumulators, failures, aliases, files, random draws and hidden state, also
in modules, classes and the code that makes the items.
Under `%%mpreg_parallel`, two seeds in five have their loop in a function or a method.
"""

import argparse
import ast
import random
import re
import sys
import tempfile
import textwrap
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from mpreg_lab import RunError
from mpreg_lab.parallel_loops.analysis.liveness import bound_by
from tests.notebook.parallel.comparing import Notebook, open_notebook
from tests.oracle.functions import in_function
from tests.thresholds.drawing import DRAWN
from tests.thresholds.override import Override

SETUP = """
import collections, contextlib, io, itertools, types
from scipy.stats import qmc
from sklearn.linear_model import Ridge, SGDRegressor
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from tqdm import tqdm
out, other, seen, table = [], [], [], {}
total, count, best, last, text = 0.0, 0, -1.0, 1.0, ""
grid = np.arange(40.0).reshape(20, 2)
level = np.ones(21)
frame = pd.DataFrame({"x": np.arange(9.0), "k": list("abcabcabc")})
groups = collections.defaultdict(list)
records = [{"v": n} for n in range(12)]
weights = np.ones(2)
state = {"weights": weights}
alias = out
rng, dice = np.random.default_rng(3), random.Random(4)
sampler = qmc.Halton(1, seed=5)
scaler = StandardScaler()
model, pipeline, learner = Ridge(), make_pipeline(scaler, Ridge()), SGDRegressor(random_state=0)
class Box:
    def __init__(self, v):
        self.v = v
    def bump(self):
        self.v += 1
        return self.v
    def scaled(self):
        return self.v * i
box, boxes = Box(1), [Box(n) for n in range(12)]
colours = {each: n for n, each in enumerate(boxes)}
def loud(x):
    print("at", x)
    return slow(x)
def failing(x):
    if int(x) % 5 == 3:
        raise KeyError(int(x))
    return slow(x)
def noted(x):
    seen.append(x)
    return slow(x)
def counted(x):
    global count
    count += 1
    return slow(x)
def secretly(x):
    getattr(seen, "app" + "end")(x)
    return slow(x)
def bumped(target, x):
    target.__dict__.update(v=target.v + 1)
    return slow(x + target.v)
def of_global():
    return slow(i)
def of_total():
    return total
def drawing(x):
    return slow(x) + np.random.rand()
def drawing_unseen(x):
    return slow(x) + getattr(np.random, "rand")()
def seeding(x):
    np.random.seed(int(x))
    return slow(x) + np.random.rand()
def part_of(rows, x):
    return rows[int(x) % 5 :]
def same(x):
    return x
def chatty():
    for n in range(6):
        print("yields", n)
        yield n
    print("has ended")
def broken():
    yield from range(4)
    raise OSError("no more")
def fed():
    for n in range(6):
        yield n + len(out)
from tests.oracle.reservoir import reseed, reset
LIMITS, outflow, fill = reset()
class Valve:
    width = 1.0
    def passed(self, x):
        return slow(x * self.width)
valve = Valve()
def rolled(x, _seeded=reseed(7)):
    return slow(x) + random.random()
def rolled_anew(x):
    reseed(int(x))
    return rolled(x)
def stored(path, x):
    with open(path, "w") as file:
        file.write(str(x))
def loaded(path):
    with open(path) as file:
        return slow(float(file.read()))
inputs = [stored(f"{n}.in", n) or f"{n}.in" for n in range(30)]
def consumed(path):
    found = loaded(path)
    os.remove(path)
    return found
def advancing():
    for n in range(6):
        Box.bump(box)
        yield n
def branching():
    for n in range(6):
        twigs = [n]
        yield n, twigs
        if not twigs:
            return
"""

_SET_UP_STATEMENTS = [(ast.unparse(node), bound_by(node)) for node in ast.parse(SETUP).body]

_HEADERS = (
    *["for i in range({n}):"] * 6,
    "for i in [3, 1, 1, 4, 1, 5][:{n}]:",
    "for i in tqdm(range({n}), file=io.StringIO()):",
    "for i, record in enumerate(records[:{n}]):",
    "for i, record in enumerate([records[0]] * {n}):",
    "for i, item in zip(range({n}), boxes):",
    "for i, row in frame.iterrows():",
    "for i, cell in enumerate(level[:{n}]):",
    "for i, cell in enumerate(level[1:{n}]):",
    "for i, (key, group) in enumerate(frame.groupby('k')):",
    "for i, estimator in enumerate([Ridge(1), Ridge(2), make_pipeline(scaler, Ridge(3))]):",
    "for i in chatty():",
    "for i in broken():",
    "for i in fed():",
    "for i in advancing():",
    "for i, twigs in branching():",
    "for i, members in itertools.groupby([1, 1, 2, 3, 3, 3, 5]):",
    "for i in (n + count for n in range({n})):",
    "for outer in range(3):\n  for i in range(outer):",
    "for outer in (2, 0, 3, 0):\n  for i in range(outer):",
)
_OF_ITEMS = {
    "twigs": ("if i == 2:\n  twigs.clear()", "{t} = slow(len(twigs))"),
    "members": ("{t} = slow(len(list(members)))",),
    "record": ("record['w'] = {e}", "record['v'] += 1", "{t} = slow(record['v'])", "other.append(record)"),
    "item": ("{t} = slow(colours[item])", "{t} = item.bump()", "{t} = bumped(item, i)", "other.append(same(item))"),
    "row": ("frame.loc[i, 'y'] = slow(row['x'])", "row['x'] = {e}", "frame.loc[(i + 1) % 9, 'x'] = slow(row['x'])"),
    "cell": ("level[i] = slow(cell + 2)", "{t} = slow(cell)"),
    "group": ("group['z'] = {e}", "other.append(group)", "{t} = slow(group['x'].sum())", "table[key] = {e}"),
    "estimator": ("estimator.fit(grid[i:], grid[i:, 0] ** 2)", "other.append(estimator)"),
}
_WORK = ("slow({a})", "slow({a})", "slow({a}) + slow({a})", "loud({a})", "{a} * 2", "of_global()", "seeding(i)")
_RISKY = (
    *("slow(outflow({a}))", "valve.passed({a})", "rolled({a})", "rolled_anew(i)", "loaded(inputs[i])"),
    *("failing({a})", "noted({a})", "counted({a})", "secretly({a})", "drawing({a})", "drawing_unseen({a})"),
    *("slow(rng.random())", "slow(dice.random())", "slow(np.random.rand())", "slow(sampler.random(1)[0, 0])"),
    *("slow(total)", "slow(last)", "slow(count)", "slow(len(alias))", "slow(weights.sum())", "slow(of_total())"),
    *("slow(level[i])", "slow(records[i]['v'])", "bumped(box, i)", "slow(box.v)", "box.scaled()", "box.bump()"),
    *("(slow({a}) if i % 2 else total)", "slow(grid[i, 1])", "slow(table.get(i - 1, 0))", "slow(maybe)"),
)
_ORDERED = (
    *("out.append({e})", "out.append({e})", "other.append(({a}, {e}))", "table[i] = {e}", "total += {e}"),
    *("print(i, {e})", 'print(f"{{i}}: {{{e}:.2f}}", total)', "groups[i % 2].append({e})", "text += str({e})"),
    *("level[i] = {e}", "level[i + 1] = {e}", "grid[i, 0] = {e}", "records[i]['v'] = {e}", "count += 1", "last = {e}"),
    *("state['weights'] -= {e}", "box.v = {e}", "best = max(best, {e})", "total += 1 / (i - 2)", "i = i + 1"),
    "frame = pd.concat([frame, pd.DataFrame({{'x': [{e}], 'k': 'a'}})], ignore_index=True)",
    *("out.append(None)", "other.append(0)", "frame[f'c{{i}}'] = slow(frame['x'].sum() + i)"),
    *("np.random.seed(i)", "assert {a} != 4", "out.extend([{e} for j in range(2)])", "if i % 3 == 0:\n  maybe = {e}"),
)
_PASSAGES = (
    "LIMITS['rate'] = i + 1.0\n{t} = slow(outflow(2))\nLIMITS['rate'] = 1.0",
    "Valve.width = i + 1.0\n{t} = valve.passed(2)\nValve.width = 1.0",
    "count += 1\nfill(count + len(out))\n{t} = slow(outflow(2))",
    "total += 1\nstored(f'{{i}}.case', total)\n{t} = loaded(f'{{i}}.case')",
    "table[i] = consumed(inputs[i])",
    "out.append(rolled_anew(i))",
    "{t} = {e}\nif {t} > best:\n  best, winner = {t}, i",
    "entry = {{'i': i}}\nother.append(entry)\nentry['y'] = {e}",
    "values = np.ones(2) * {e}\ntotal += values.sum()\nweights += values\nvalues *= 2\nout.append(slow(values[0]))",
    "values = [{e}]\nprint(total, values)\nsame(values).append(1)",
    "values = [{e}]\ntable[i] = values\ntable[i].append(total)\nout.append(slow(len(values)))",
    "record = records[i]\nrecord['w'] = slow(record['v'])",
    "line = grid[i]\nline[0] = {e}",
    "view = part_of(grid, i)\nother.append(view)",
    "kept = same(state)\nother.append((kept, {e}))",
    "scale = lambda v: v * i\nother.append(scale)\n{t} = slow(scale(2))",
    "def shifted(v):\n  return v + i\n{t} = slow(shifted(1))",
    "big = np.full(3, {e})\n{t} = big.sum()\ndel big",
    "model.set_params(alpha=i + 1)\nmodel.fit(grid[i:], grid[i:, 0] ** 2)\n{t} = model.coef_[0]\nother.append(model)",
    "pipeline.fit(grid[i:], grid[i:, 0] ** 2)\nprint(total, scaler.mean_)",
    "learner.partial_fit(grid[:4] / 9, grid[:4, 0])\n{t} = slow(learner.coef_[0])",
    "with open(f'{{i}}.txt', 'w') as file:\n  file.write(str({e}))",
    "with open('all.txt', 'a') as file:\n  file.write(str({e}))",
    "np.savetxt('one.txt', [{e}])\n{t} = slow(float(np.loadtxt('one.txt')))",
    "{t} = slow(os.path.exists(f'{{i - 1}}.npy'))\nnp.save(f'{{i}}.npy', {t})",
)
_BLOCKS = (
    *("if {a} > 1:\n{0}", "if i % 2:\n{0}\nelse:\n{1}", "if total > 2:\n{0}", "if {e} > 0.5:\n{0}\nelif i:\n{1}"),
    *("if i % 3 == 1:\n  continue\n{-}", "if total > 3:\n  continue\n{-}", "if total > 6:\n  break\n{-}"),
    *("if i == 4:\n  break\n{-}", "{-}\ncount += 1\nif count > 3:\n  break", "{-}\nif len(out) > 2:\n  break"),
    "if i in table:\n  continue\n{-}\ntable[i] = {e}",
    *("for j in range(i % 3):\n{0}", "for j in range(3):\n{0}\n  if j == i:\n    break\nelse:\n{1}"),
    "for j in range(2):\n  if total > 4:\n    continue\n{0}",
    "turn = 0\nwhile turn < 2:\n  turn += 1\n{0}",
    *("try:\n{0}\nexcept (KeyError, ZeroDivisionError) as error:\n  print(repr(error))\n{1}",) * 2,
    *("try:\n{0}\nexcept Exception:\n  continue\nelse:\n{1}", "try:\n{0}\nfinally:\n{1}"),
    *("with np.errstate(all='ignore'):\n{0}", "with contextlib.suppress(KeyError):\n{0}"),
    "with io.StringIO() as buffer:\n{0}",
)
_EXPRESSIONS = (
    "found = [t for i in range(6) if (t := {e}) > 0.5]",
    *("found = [{e} for i in range(6)]", "found = {{i: {e} for i in range(7) if i != 2}}"),
    *("found = sum({e} for i in range(6))", "found = [({e}, j) for i in range(3) for j in range(i)]"),
    *("found = {{round({e}) for i in chatty()}}", "found = [same(each) for each in boxes[:4]]"),
    *("found = frame['x'].apply(lambda x: {x})", "found = frame.apply(lambda row: {row}, axis=1)"),
    *("found = frame[['x']].map(lambda x: {x})", "found = frame.groupby('k')[['x']].apply(lambda group: {group})"),
)
_USED_UP_GROUP = "members: _grouper -> tuple_iterator"
"""Python pickles a group of `groupby` that has no items left as `iter(())`."""
_THRESHOLDS = {name: values for name, values in DRAWN.items() if name.startswith("parallel_loops.")}


@dataclass
class DrawnCell:
    """The cell of a seed, with what comes before it."""

    seed: int
    setup: str
    text: str
    flags: str
    thresholds: dict
    magic: str = "mpreg_parallel"

    def __str__(self) -> str:
        before = f"# seed {self.seed}, {self.thresholds}\n{'np.random.seed(1)' * ('seed(1)' in self.setup)}"
        return f"{before}\n%%{self.magic} {self.flags}\n{self.text}"


class _Drawing:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.risk = self.random.choice((0, 0.1, 0.1, 0.35))
        self.known = ["i"]
        self.of_items: tuple[str, ...] = ()

    def value(self, argument: str = "") -> str:
        form = self.random.choice(_RISKY if self.random.random() < self.risk else _WORK)
        return form.replace("{a}", argument or self.random.choice(self.known))

    def filled(self, form: str) -> str:
        temporary = self.random.choice("tuv")
        text = form.format(e=self.value(), a=self.random.choice(self.known), t=temporary)
        if "{t} =" in form:
            self.known.append(temporary)
        return text

    def block(self, depth: int) -> str:
        return "\n".join(self.statement(depth) for _ in range(self.random.randint(1, 3 if depth else 4)))

    def statement(self, depth: int) -> str:
        forms = [("{t} = {e}",), _ORDERED[:9], _ORDERED, _PASSAGES, self.of_items, _BLOCKS]
        weights = [4, 3, 1 + 6 * self.risk, 2, 3 * bool(self.of_items), 3 * (depth < 2)]
        chosen = self.random.choices(forms, weights)[0]
        form = self.random.choice(chosen)
        if chosen is not _BLOCKS:
            return self.filled(form)
        text = self.filled(form.replace("{0}", "<0>").replace("{1}", "<1>").replace("{-}", "<->"))
        text = text.replace("<->", self.statement(depth + 1))
        for mark in ("<0>", "<1>"):
            known = list(self.known)
            text = text.replace(mark, textwrap.indent(self.block(depth + 1), "  "))
            if self.random.random() > self.risk:  # Otherwise, later lines may read what only some iterations assign.
                self.known = known
        return text

    def loop(self) -> str:
        header = self.random.choice(_HEADERS).format(n=self.random.choice((0, 1, 2, 5, 6, 9, 9)))
        self.of_items = next((forms for name, forms in _OF_ITEMS.items() if name in header.partition(" in ")[0]), ())
        loop = (
            f"{header}\n{textwrap.indent(self.block(0), '  ' * header.count('for ') if '(n ' not in header else '  ')}"
        )
        around = self.random.choice(
            ("", "", "", "", "if out == []:", "for round_ in range(2):", "with open('log.txt', 'w') as log:")
        )
        if "open" in around:
            loop += (
                "\n"
                + loop.rpartition("\n")[2].partition(loop.rpartition("\n")[2].lstrip())[0][:2]
                + "log.write(str(i))"
            )
        return f"{around}\n{textwrap.indent(loop, '  ')}" if around else loop

    def expression(self) -> str:
        values = {
            name: self.value(part) for name, part in (("x", "x"), ("row", "row['x']"), ("group", "group['x'].sum()"))
        }
        return "i = 1\n" + self.random.choice(_EXPRESSIONS).format(e=self.value(), **values)


def setup_for(text: str) -> str:
    """Return the statements of the set-up that a cell needs. All of them would take longer than the cell."""
    words = set(re.findall(r"\w+", text))
    needed = []
    for statement, names in reversed(_SET_UP_STATEMENTS):
        if not words.isdisjoint(names):
            needed.insert(0, statement)
            words.update(re.findall(r"\w+", statement))
    return "".join(f"\n{statement}" for statement in needed) + "\npass\n"


def _thresholds_of(seed: int) -> dict:
    """Return the constants that differ from the real ones. One seed in four has all the values that users have."""
    # Without a flag, these brief loops only reach the nodes if several constants change together.
    share = (0.0, 0.5, 0.8, 1.0)[seed % 4]
    # Each has its own generator, so that a new line of the table does not change the others.
    chances = {name: random.Random(f"{name} {seed}") for name in _THRESHOLDS}
    return {name: chance.choice(_THRESHOLDS[name]) for name, chance in chances.items() if chance.random() < share}


def generate(seed: int, *, is_workflow: bool = False) -> DrawnCell:
    """Return the cell of a seed."""
    drawing = _Drawing(seed)
    choose = drawing.random.choice
    text = drawing.expression() if seed % 7 == 0 else drawing.loop()
    thresholds = _thresholds_of(seed)
    flags = choose(("--always", "--always", "", "", "--always --jobs 2", "--always --retries 0"))
    setup = setup_for(text) + (
        "np.random.seed(1)\n" if "draw" in text or "np.random" in text or "seeding" in text else ""
    )
    if seed % 5 in (1, 3) and not is_workflow:
        text = in_function(text, bound_by(ast.parse(setup)), drawing.random, is_method=seed % 5 == 3)
    setup = f"if True:{textwrap.indent(setup, '  ')}"  # IPython compiles each statement of a cell on its own.
    after = "\nfollowing = np.random.rand()" if "seed(1)" in setup else ""
    if is_workflow:
        return DrawnCell(seed, setup, text + after, "--assign", {}, "mpreg_workflow")
    return DrawnCell(seed, setup, text + after, flags, thresholds)


_CANNOT_UNDO = re.compile(r"\.npy|advancing\(\)").search
"""Files that iterations share, and items that have been read, are the only things that cannot be taken back."""


def outcomes(notebook: Notebook, seeds: Iterable[int]) -> Iterator[tuple[DrawnCell, str, list[str]]]:
    """Yield each cell, how it has run, and its differences from plain Python."""
    for cell in map(generate, seeds):
        override = Override(cell.thresholds)
        override.start()
        try:
            plain, seen = notebook.both(cell.setup, cell.text, cell.flags)
        finally:
            override.stop()
        how = "travelled" if seen.here < plain.here else "came back" if "run twice" in seen.said else "stayed"
        differences = [text for text in seen.differences(plain) if text != _USED_UP_GROUP]
        if isinstance(seen.error, RunError) and not isinstance(plain.error, RunError) and _CANNOT_UNDO(cell.text):
            how, differences = "refused", []
        elif lost := [name for name in plain.files if name.endswith(".in") and name not in seen.files]:
            differences.append(f"removed ahead of their turn: {lost}")
        yield cell, how, differences and [*differences, seen.said]


def workflow_outcomes(notebook: Notebook, seeds: Iterable[int]) -> Iterator[tuple[DrawnCell, str, list[str]]]:
    """The same under `%%mpreg_workflow --assign`."""
    for seed in seeds:
        cell = generate(seed, is_workflow=True)
        plain, seen = notebook.both_as_workflow(cell.setup, cell.text)
        how = "travelled" if seen.here < plain.here else "stayed"
        cells = filter(None, (run.record.cell for run in notebook.shell.user_ns["cluster"].runs))
        lines = [line for each in cells for line in each.lines.values()]
        how = "split" if any(line.is_stage or line.is_temporary for line in lines) else how
        differences = [text for text in seen.differences(plain) if text != _USED_UP_GROUP]
        if plain.error is not None and "Not assigned: " in seen.said:  # A failed step returns no variables.
            names = {*plain.variables, *seen.variables}
            differences = [text for text in differences if text.partition(":")[0] not in names]
        # No code shows this change before the run, and to repeat the step would append its rows twice.
        cannot_repeat = (
            "secretly(" in cell.text and "open('all.txt', 'a')" in cell.text and "Not assigned: " in seen.said
        )
        if cannot_repeat and isinstance(seen.error, RunError) and "has changed 'seen' on its node" in str(seen.error):
            how, differences = "refused", []
        yield cell, how, differences and [*differences, seen.said]


def main() -> int:
    """Return 1 if a seed failed, otherwise 0."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, help="show the cell of one seed")
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--first", type=int, default=random.randrange(10**9))
    parser.add_argument("--workflow", action="store_true", help="use %%%%mpreg_workflow --assign")
    options = parser.parse_args()
    seeds = range(options.first, options.first + options.seeds) if options.seed is None else [options.seed]
    counts = Counter()
    with tempfile.TemporaryDirectory() as folder, open_notebook(Path(folder), "%mpreg start 2 --processes") as notebook:
        for cell, how, differences in (workflow_outcomes if options.workflow else outcomes)(notebook, seeds):
            counts["failed" if differences else how] += 1
            if differences or options.seed is not None:
                print(cell, *(text[:600] for text in differences), "", sep="\n", flush=True)
    print(f"seeds {seeds[0]} to {seeds[-1]}: {dict(counts)}")
    return bool(counts["failed"])


if __name__ == "__main__":
    sys.exit(main())
