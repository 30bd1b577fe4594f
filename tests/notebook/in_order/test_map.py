"""A call of `map` whose items are all used is a loop like any other."""

import pytest

from tests.support.fast_nodes import send_all_loops

PARALLEL = {
    "list": ("", "out = list(map(slow, range(6)))"),
    "sum": ("item = 'mine'", "sum(map(slow, range(6)), 10)"),
    "lambda": ("k = 3", "out = sorted(map(lambda x: slow(k * x), range(6)), reverse=True)"),
    "method": (
        "class Box:\n    def of(self, x): return slow(x)\nbox = Box()",
        "out = pd.Series(map(box.of, range(6)))",
    ),
    "function of the cell": ("", "def twice(x): return 2 * slow(x)\nout = list(map(twice, range(6)))"),
}
AS_IN_PYTHON = {
    "stop": ("def first(xs): return slow(next(iter(xs)))", "out = list(map(first, [[1], [], [3]]))"),
    "alias of next": ("step = next", "out = list(map(step, [iter([1]), iter([]), iter([3])]))"),
    "another map": ("def map(f, xs): return [f(xs[0])]", "out = list(map(slow, [1, 2, 3]))"),
    "function named item": ("item = slow", "out = list(map(item, [1, 2, 3]))"),
    "default of a lambda": ("", "out = list(map(lambda x, seen=[]: len(seen.append(x) or seen), 'abc'))"),
    "lazy": ("", "out = map(slow, range(3))\nfirst = next(out)\nout = list(out)"),
    "error": ("def inverse(x): return 1 / slow(x)", "out = list(map(inverse, [1, 0, 2]))"),
    "no items": ("", "out = list(map(slow, 5))"),
}


@pytest.fixture(autouse=True)
def _all_loops(monkeypatch):
    send_all_loops(monkeypatch.setattr)


@pytest.mark.parametrize(("setup", "cell"), PARALLEL.values(), ids=PARALLEL)
def test_nodes_make_the_calls(cells, setup, cell):
    assert cells.compare(setup, cell).here == 6


@pytest.mark.parametrize(("setup", "cell"), AS_IN_PYTHON.values(), ids=AS_IN_PYTHON)
def test_map_does_what_it_does_in_python(cells, setup, cell):
    cells.compare(setup, cell)
