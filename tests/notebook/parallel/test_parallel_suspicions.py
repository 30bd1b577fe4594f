"""Loops whose text looks dependent, although their iterations are not."""

import matplotlib.pyplot as plt
import pytest

SETUP = """
import functools
import matplotlib.pyplot as plt
from scipy.stats import norm
out, log, grid, VERBOSE = [], [], np.zeros((3, 2)), False
def centre(x):
    return slow(x) + norm.fit([1.0, x])[0]
def traced(x, show=False, keep=None):
    if show:
        plt.plot([x])
    if VERBOSE or keep is not None:
        log.append(x)
    return slow(x)
def alarming(x):
    if x > 2:
        plt.plot([x])
    return slow(x)
def shifted(x, by):
    return slow(x + by)
by_one = functools.partial(shifted, by=1)
"""
GUARDED = """
for i in range(3):
    print(i)
    for j in range(COLUMNS):
        try:
            value = slow(i) / (i + j - 1)
            grid[i, j] = value
        except Exception:
            out.append((i, j))
    print("done")
"""
INDEPENDENT = {
    "a distribution in a function": "for i in range(4): out.append(centre(i))",
    "a distribution in the loop": "for i in range(4): out.append(slow(norm.fit([1.0, i])[0]))",
    "switches that are off": "for i in range(4): out.append(traced(i))",
    "a switch that the call turns off": "out = [traced(i, VERBOSE) for i in range(4)]",
    "a plot that no item needs": "out = [alarming(i) for i in range(3)]",
    "partial": "for i in range(4): out.append(by_one(i))",
    "a kept artist": """
        figure, axes = plt.subplots(1, 2)
        for i in range(2):
            points = np.ones((2, 2)) * slow(i)
            dots = axes[i].scatter(points[:, 0], points[:, 1])
            axes[i].legend([dots], ["a"])
            dots.set_alpha(0.5)
        out = dots.get_offsets().tolist(), dots.axes is axes[1]
    """,
    "a name that is used twice": """
        for i in range(4):
            parts = [i, 2]
            unique = sorted(parts)
            parts = np.fromiter((part % 3 for part in unique), float)
            out.append(slow(parts.sum()))
    """,
    "stores in try and except": GUARDED.replace("COLUMNS", "2"),
    "an assignment in a test": "for i in range(4):\n  if (s := slow(i)) > 0 and s < 9:\n    out.append(slow(s))",
    "an assignment in a filter": "out = [s for i in range(4) if (s := slow(i)) > 0.3]",
    "an assignment in a value": "out = sum((s := slow(i)) * s for i in range(4))",
    "an assignment in an append": "for i in range(4):\n  size = i + 1\n  out.append(s := slow(size))",
    "a comprehension inside one without calls": "out = [s + 1 for s in [slow(i) for i in range(4)] if s]",
    "axes as items": """
        figure, axes = plt.subplots(1, 3)
        for ax, k in zip(axes.flat, [1, 2, 3]):
            values = np.ones(2) * slow(k)
            ax.plot(values)
            bars = ax.bar([0, 1], values)
            ax.grid()
        out = [(each.lines[0].get_ydata().tolist(), len(each.patches)) for each in axes]
    """,
    "an annotation": "for i in range(4):\n  s: float = i / 2\n  out.append(slow(s))",
    "the number of the process": "out = [slow(i + (os.getpid() > 0)) for i in range(4)]",
}


@pytest.fixture(autouse=True)
def no_figures():
    yield
    plt.close("all")


@pytest.mark.parametrize("name", INDEPENDENT)
def test_a_loop_that_only_looks_dependent_is_parallel(notebook, name):
    seen = notebook.compare(SETUP, INDEPENDENT[name])

    # The notebook repeats one iteration that has handled an error, to see whether only nodes have it.
    repeated_calls = 2 * ("except" in name)
    assert (seen.error, seen.here, seen.said) == (None, repeated_calls, ""), seen.reasons


def test_a_switch_that_is_on_keeps_the_loop_in_order_from_the_start(notebook):
    for arguments in ("True", "show=True", "keep=i"):
        seen = notebook.compare(SETUP, f"found = [traced(i, {arguments}) for i in range(3)]")

        assert seen.here == 3
        assert "twice" not in seen.said


def test_a_plot_that_some_items_need_has_all_its_lines(notebook):
    cell = "plt.close('all')\nout = [alarming(i) for i in range(6)]\nlen(plt.get_fignums()), len(plt.gca().lines)"

    assert notebook.compare(SETUP, cell).error is None


def test_the_notebook_finishes_an_inner_loop_after_it_has_caught_its_own_error(notebook):
    assert notebook.compare(SETUP, GUARDED.replace("COLUMNS", "4")).error is None
