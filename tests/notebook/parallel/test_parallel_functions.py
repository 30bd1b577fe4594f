"""Loops in the functions, methods and modules that a `%%mpreg_parallel` cell calls."""

import sys
import textwrap
import traceback

import pytest

from mpreg_lab.parallel_loops.runtime.entry_points import callees
from mpreg_lab.parallel_loops.runtime.planning.planner import Planner

SETUP = """
import functools
i, scale, calls = 100, 3, 0
def scaled(x):
    return slow(x * scale + i)
def count():
    global calls
    calls += 1
def total_of(n, *, scale=2):
    total = 0
    for i in range(n):
        part = scaled(i) * scale
        total += part
    else:
        print("done")
    return total, i, part
def logged(function):
    @functools.wraps(function)
    def wrapper(*args):
        print("calls", function.__name__)
        return function(*args)
    return wrapper
class Base:
    def score(self, k):
        return slow(k + self.k)
class Study(Base):
    def __init__(self, n=0):
        self.k, self.__shift, self.total = 2, 1, 0
        self.results = [slow(x) for x in range(n)]
    def __call__(self, n):
        for k in range(n):
            self.results.append(self.score(k) + slow(self.k + self.__shift))
            self.total += slow(k)
        return self
    def inherited(self):
        for k in range(3):
            print(super().score(k))
    def next_score(self):
        return slow(len(self.results))
    def chained(self):
        for _ in range(3):
            self.results.append(self.next_score())
    def through(self, alias):
        for k in range(4):
            self.results.append(self.score(k))
            alias.k += 1
study = Study()
"""
PARALLEL = {
    "local variables that hide global ones": "found = total_of(4)",
    "several calls deep": "def f(n):\n  return logged(functools.partial(total_of).func)(n)\nprint(f'{f(3)}')",
    "attributes and methods": "same = study(4)",
    "a constructor": "other = Study(3)",
    "super": "study.inherited()",
    "inside while": "while calls < 2:\n  count()\n  print(total_of(2))",
    "a closure": "def f(a):\n  def g():\n    return sum(slow(a + x) for x in range(3))\n  return g()\nf(2)",
    "apply": "def f(a):\n  return pd.Series([1, 2]).apply(lambda x: slow(x + a))\nf(2)",
    "a rebound global": "def f():\n  for x in range(3):\n    y = slow(x)\n    count()\n    print(calls, y)\nf()",
    "return on the item": """
        def f(items):
            for x in items:
                y = slow(x)
                if x == 2:
                    return y, next(items)
        f(iter(range(9)))
    """,
    "a handler around the loop": """
        def f():
            total = 0
            try:
                for x in range(4):
                    total = (total + slow(x)) / (x - 2)
            except ZeroDivisionError:
                return total, x
        f()
    """,
    "a deleted variable": "def f(y):\n  for x in range(2):\n    y = slow(x)\n    del y\n  return dir()\nf(1)",
    "a global variable with the name of a comprehension's": """
        def f():
            sizes = [i + 1 for i in range(3)]
            for size in sizes:
                print(slow(size + i), i)
        f()
    """,
    "a property and super in the methods that it calls": """
        class Child(Study):
            @property
            def twice(self):
                return 2 * self.k
            def score(self, k):
                return super().score(k) + 1
            def run(self):
                for k in range(3):
                    self.results.append(self.score(k + self.twice))
        child = Child()
        child.run()
    """,
    "the constructor of an abstract base class": "import abc\nclass Child(Study, abc.ABC): pass\nchild = Child(3)",
    "functions that end with their iteration": """
        def f(out):
            for k in range(3):
                def loss(t):
                    return slow(t + k)
                shifted = lambda t: loss(t) + k
                out.append(min(range(3), key=shifted))
            return out
        f([])
    """,
    "functions of an iteration in a line that runs in order": """
        def f(total, scale):
            for i in range(3):
                def shifted(t):
                    return t + i * scale
                halved = lambda t: shifted(t) / 2
                y = slow(shifted(1))
                total = halved(total) + y
            return total
        f(0, 5)
    """,
    "a lambda without variables": "def f():\n  return [slow(*map(lambda v: abs(v), [k])) for k in range(3)]\nf()",
    "a closure below the loop": """
        def f(total):
            for k in range(3):
                total += slow(k)
            return lambda: total
        f(0)()
    """,
}
ONLY_EQUAL = {
    "a method that reads the results": "study.chained()",
    "an attribute with another name": "study.through(study)",
    "a closure over the item": "def f():\n  g = lambda: slow(x)\n  for x in range(3):\n    print(g())\nf()",
    "kept closures": "def f(out):\n  for x in range(3):\n    out.append(lambda: x)\n  x = 7\n  return out[0]()\nf([])",
    "closures that leave their iteration": """
        def f(out):
            for k in range(3):
                def kept():
                    return slow(k)
                out.append(kept)
            k = 7
            return out[0]()
        def g(out):
            for k in range(3):
                def lazy():
                    yield slow(k)
                out.append(lazy())
            k = 7
            return next(out[0])
        def h():
            for k in range(3):
                last = lambda: slow(k)
                print(last())
            k = 7
            return last()
        f([]), g([]), h()
    """,
    "methods that are kept": """
        class Child(Study):
            def later(self, k):
                return functools.partial(super().score, slow(k))
            def run(self, out):
                for k in range(2):
                    out.append(functools.partial(self.score, slow(k)))
                for k in range(2):
                    out.append(self.later(k))
                self.k = 5
                return list(map(functools.partial.__call__, out))
        Child().run([])
    """,
    "an object that a pattern replaces": """
        def f(study, other):
            other.k = 5
            for _ in range(3):
                print(slow(study.k))
                match other:
                    case study: pass
        f(Study(), Study())
    """,
    "a closure from the round before": """
        def f(read):
            for _ in range(2):
                for k in range(3):
                    print(slow(read()))
                read = lambda: k
        f(int)
    """,
    "a property and super that read what changes": """
        class Child(Study):
            @property
            def size(self):
                return len(self.results) + self.k
            def next_score(self):
                return super().next_score()
            def run(self, alias):
                for _ in range(3):
                    self.results.append(slow(self.size))
                for _ in range(3):
                    print(slow(self.size))
                    alias.k += 1
        child = Child()
        child.run(child), child.chained()
    """,
    "global": "def f():\n  global i\n  for i in range(3):\n    print(scaled(1))\nf()",
    "nonlocal": """
        def f(n):
            def bump():
                nonlocal n
                n += 1
            for x in range(3):
                bump()
                print(slow(n))
        f(1)
    """,
    "sets in attributes, closures and hidden variables": """
        class Words:
            def joined(self, x):
                return "".join(self.words), slow(x)
            def run(self, words):
                def inner():
                    return "".join(words)
                for x in range(2):
                    print(slow(x), "".join(self.words))
                for x in range(2):
                    print(self.joined(x))
                for x in range(2):
                    print(inner())
                for x in range(2):
                    print(outer(), len(words))
        def outer():
            return "".join(words)
        owner, words = Words(), set("stuvwxyz")
        owner.words = set("abcdefgh")
        owner.run(set("ijklmnop"))
    """,
    "a seed above the loop": """
        class Walk:
            def step(self):
                return random.random() + np.random.rand()
            def run(self):
                random.seed(1), np.random.seed(1)
                for x in range(3):
                    print(self.step())
        Walk().run()
    """,
    "items that grow": """
        def f(xs):
            for x in iter(xs):
                if slow(x) < 1:
                    xs.append(x + 1)
            return xs
        f([0])
    """,
    "global variables as arguments": """
        out, rng = [], np.random.default_rng(0)
        def growing():
            for x in range(3):
                yield len(out)
        def noise():
            return rng.random()
        def length():
            return slow(len(out))
        def f(out, rng, functions):
            for x in growing():
                out.append(slow(x))
            for x in range(3):
                y = slow(rng.random())
                if y >= 0:
                    print(y, noise())
            for function in functions:
                out.append(function())
        f(out, rng, [length] * 3)
    """,
    "a generator that assigns an attribute": """
        class Sweep:
            def steps(self):
                for self.k in range(4):
                    yield 1
            def run(self):
                self.k = 0
                for x in self.steps():
                    print(slow(x + self.k))
        Sweep().run()
    """,
    "return on a result": "def f():\n  for x in range(9):\n    if slow(x) > 1:\n      return x\nf()",
    "recursion": "def f(n, t=0):\n  for x in range(n):\n    t = f(n - 1, t) + 1\n  return t\nf(3)",
    "a generator": "def f():\n  for x in range(3):\n    yield slow(x)\nlist(f())",
    "locals": "def f():\n  known = locals()\n  for x in range(2):\n    slow(x)\n  return sorted(known)\nf()",
    "deep nests": "".join(f"{' ' * n}for x in [1]:\n" for n in range(10)) + " " * 10 + "scale = slow(scale)",
}
MODULE = """
import os
OFFSET = 1
def place(x):
    return x + OFFSET, os.getpid()
def places(n):
    found = []
    for x in range(n):
        found.append(place(x))
    return found
"""


@pytest.mark.parametrize("name", PARALLEL)
def test_a_loop_in_a_function_is_parallel(notebook, name):
    seen = notebook.compare(SETUP, PARALLEL[name])

    assert (seen.error, seen.here) == (None, 0), (seen.reasons, seen.said)


@pytest.mark.parametrize("name", ONLY_EQUAL)
def test_a_function_whose_iterations_are_linked_has_the_result_of_python(notebook, name):
    assert notebook.compare(SETUP, ONLY_EQUAL[name]).error is None


CONSTRUCTED = """
import sys, warnings
class Base:
    def __init__(self):
        self.caller = sys._getframe(1).f_code.co_name
class Formula(Base):
    def __init__(this, name, n=2):
        assert super().__init__() is None
        caller = sys._getframe(1)
        this.found = caller.f_locals.get(name), caller.f_globals.get(name), caller.f_lineno, (lambda: this)() is this
        warnings.warn("old", stacklevel=2)
        for x in range(3):
            if x == n:
                return
            print(slow(x))
def make(rate):
    return Formula("rate", 3)
rate = 3
"""


def test_a_constructor_sees_its_own_caller(notebook):
    cell = """
        with warnings.catch_warnings(record=True, action="always") as log:
            direct = Formula("rate", 0)
        lines = [each.lineno for each in log if str(each.message) == "old"]
        del log
        with warnings.catch_warnings(action="ignore"):
            inner = make(5)
    """

    seen = notebook.compare(CONSTRUCTED, cell)

    assert (seen.error, seen.here) == (None, 0)
    assert notebook.shell.user_ns["inner"].found[:2] == (5, 3)


def test_a_constructor_that_passes_its_call_on_has_parallel_loops(notebook):
    setup = """
        import sys
        class Base:
            def __init__(self, n):
                self.values = [slow(x) for x in range(n)]
        class Child(Base):
            def __init__(self, n):
                self.caller = sys._getframe(1).f_globals["__name__"]
                return super().__init__(n)
        def passed_on(function):
            def wrapper(*args, **options):
                args[0].caller = sys._getframe(1).f_globals["__name__"]
                return function(*args, **options)
            return wrapper
        class Decorated:
            __init__ = passed_on(Base.__init__)
    """

    for kind in ("Child", "Decorated"):
        seen = notebook.compare(setup, f"found = vars({kind}(3))")

        assert (seen.error, seen.here) == (None, 0), kind


def test_an_unusual_constructor_behaves_as_in_python(notebook):
    for definition in (
        "def __init__(self): return 1",
        "def __init__(self): return None",
        "def __init__(self): self.a = 1; self = None",
        "def __init__(self): self.a = 1; del self",
        "def __init__(*args): args[0].a = 1",
        "def __init__(self, needed): pass",
    ):
        notebook.compare(f"class Odd:\n  {definition}", "odd = Odd()")


def test_a_function_is_unchanged_outside_of_the_cell(notebook):
    notebook.begin(SETUP + "code = total_of.__code__")
    notebook.run("%%mpreg_parallel --always\ntotal_of(3)\ndef later():\n  return total_of(3)")

    seen = notebook.run("later()\nassert total_of.__code__ is code")

    assert (seen.error, seen.here) == (None, 3)


def test_a_module_is_parallel_until_its_file_differs_from_its_code(notebook, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    file = tmp_path / "survey_places.py"
    file.write_text(MODULE)
    notebook.begin("import survey_places")
    cell = "%%mpreg_parallel --always\nprint([(x, pid == here) for x, pid in survey_places.places(2)])"
    notebook.run("here = os.getpid()")
    try:
        first = notebook.run(cell)
        file.write_text(MODULE.replace("place(x))", "place(10 * x))"))
        edited = notebook.run(cell)
    finally:
        del sys.modules["survey_places"]

    assert first.printed == "[(1, False), (2, False)]\n", first
    assert edited.printed == "[(1, True), (2, True)]\n"


def test_a_traceback_has_the_functions_and_lines_of_python(notebook):
    for line in ("y = slow(None)", "total += None"):
        setup = f"def f(total):\n  for x in range(3):\n    slow(x)\n    {line}\n    print(x)"

        errors = [seen.error for seen in notebook.both(setup, "f(0)", "--always")]

        plain, parallel = ([(f.name, f.lineno) for f in traceback.extract_tb(e.__traceback__)] for e in errors)
        assert parallel == plain
        frames = [frame for frame, _ in traceback.walk_tb(errors[1].__traceback__) if frame.f_code.co_name == "f"]
        assert [frame.f_lineno for frame in frames] == [dict(plain)["f"]]  # A kernel shows this line.


@pytest.mark.parametrize("flags", ["", "--always"])
def test_a_traceback_has_the_failing_line_of_a_long_expression(notebook, flags):
    for value in (
        "[\n slow(x)\n + 1 / x\n for x in (1, 0)\n]",
        "[1 / slow(x)\n for x in (1, 0)]",
        "('a'\n .upper()\n .index('b')\n .bit_length())",
        "(pd.Series(['a'])\n .apply(int)\n .sum())",
    ):
        lines = []
        for seen in notebook.both(f"def f():\n  return {value}", "f()", flags):
            entries = traceback.extract_tb(seen.error.__traceback__)
            file = next(entry.filename for entry in entries if entry.name == "f")
            lines.append([entry.lineno for entry in entries if entry.filename == file][-1])

        assert lines[1] == lines[0], value


@pytest.mark.parametrize("flags", ["", "--always"])
def test_a_query_in_a_comprehension_finds_the_variable_that_python_finds(notebook, flags):
    # Since Python 3.12, that is the local one.
    setup = """
        limit, table = 9, pd.DataFrame({"a": [1, 2, 3]})
        def f(limit):
            text = "a < @limit"
            print([slow(len(table.query("a < @limit")) + k) for k in range(2)])
            print([slow(len(table.query(text)) + k) for k in range(2)])
            print(sum(slow(len(table.query("a < @limit")) + k) for k in range(2)))
        def g(limit, texts):
            print([slow(len(table.query(text))) for text in texts])
    """

    assert notebook.compare(setup, "f(3), g(3, ['a < @limit', 'a <= @limit'])", flags).error is None


def test_a_loop_ends_that_is_prepared_but_stays_in_the_notebook(notebook, monkeypatch):
    monkeypatch.setattr(Planner, "begins_in_parallel", lambda self: self._prepare() and False)

    assert notebook.compare(SETUP, "total_of(1)", "").here == 1


def test_a_message_names_the_function(notebook, assume):
    assume("loops are slow")

    seen = notebook.compare("", "def f(y):\n  for x in range(3):\n    y = slow(y)\nf(1)")

    assert "line 3 of f()" in seen.said


def test_brief_iterations_and_recursion_ask_for_few_callees(notebook, monkeypatch):
    asked = []
    callee = callees.Callees.callee
    monkeypatch.setattr(callees.Callees, "callee", lambda self, called: asked.append(1) or callee(self, called))
    cell = """
        def fib(n):
            return n if n < 2 else fib(n - 1) + fib(n - 2)
        n = fib(20)
        for x in range(50_000):
            n += fib(1)
        while n:
            n -= fib(1)
        n = len([fib(1) for x in range(50_000)])
    """

    notebook.compare("", textwrap.dedent(cell), "")

    assert len(asked) < 10_000
