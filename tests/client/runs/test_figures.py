"""Figures that items draw reach the notebook, in the order of the items."""

import base64
import builtins
import struct
import threading
from types import SimpleNamespace

import matplotlib.pyplot as plt
import pandas as pd
import pytest
from IPython.core.formatters import DisplayFormatter

from mpreg_lab import LocalCluster, parse_workflow
from mpreg_lab.workflow.steps.output_codec import Display, encode
from mpreg_lab.workflow.steps.text import MOST_FIGURES

LATER_TASK_ENDED = threading.Event()


def draw(item):
    plt.figure(figsize=(item / 10, 0.1), dpi=100).add_axes((0, 0, 1, 1)).set_axis_off()


def tell_and_show(item):
    print("before", item)  # noqa: T201
    draw(item)
    plt.show()
    print("after", item)  # noqa: T201


def draw_and_close(item):
    draw(item)
    plt.close()


def draw_nonsense(item):
    plt.title(r"$\nonsense$")
    return item


@pytest.fixture
def notebook(monkeypatch):
    """Print the width of each displayed image, as the item that has drawn it."""
    plt.get_backend()  # When pyplot first chooses one, it needs more of a shell than this one has.

    def display(bundle, raw):
        (width,) = struct.unpack(">I", base64.b64decode(bundle["image/png"])[16:20])
        print("image", round(width / 10) - 2)  # noqa: T201  # There is a margin.

    import IPython

    shell = SimpleNamespace(kernel=object(), display_formatter=DisplayFormatter(), config={})
    monkeypatch.setattr(IPython, "get_ipython", lambda: shell)
    monkeypatch.setattr(builtins, "display", display, raising=False)


@pytest.fixture
def cluster():
    plt.switch_backend("agg")
    with LocalCluster(2) as cluster:
        yield cluster


def fan_out(cluster, function, items):
    cluster.register(function, name="work")
    cluster.run(parse_workflow("drawn = [work(item) for item in items]", {"items": items}).workflow)


def submit(cluster, function, items):
    for future in [cluster.submit(function, item) for item in items]:
        future.result()


ENTRANCES = {
    "map": lambda cluster, function, items: list(cluster.map(function, items, chunksize=4)),
    "apply": lambda cluster, function, items: cluster.apply(pd.Series(items), function),
    "submit": submit,
    "fan_out": fan_out,
}


@pytest.mark.parametrize("entrance", ENTRANCES)
def test_figures_appear_in_the_order_of_the_items(cluster, notebook, capsys, entrance):
    items = [9, 1, 5, 2, 7, 3]

    ENTRANCES[entrance](cluster, draw, items)

    assert capsys.readouterr().out.splitlines() == [f"image {item}" for item in items]
    assert plt.get_fignums() == []


@pytest.mark.parametrize("entrance", ENTRANCES)
def test_a_script_gets_one_message(cluster, capsys, entrance):
    ENTRANCES[entrance](cluster, draw, [1, 2, 3])

    assert capsys.readouterr().err.count("only shown in a notebook") == 1


def test_a_shown_figure_has_its_place_among_the_printed_lines(cluster, notebook, capsys):
    list(cluster.map(tell_and_show, [2, 1]))

    assert capsys.readouterr().out == "before 2\nimage 2\nafter 2\nbefore 1\nimage 1\nafter 1\n"


@pytest.mark.weekly
@pytest.mark.parametrize(("count", "messages"), [(MOST_FIGURES, 0), (MOST_FIGURES + 20, 1)])
def test_only_the_first_figures_are_shown(cluster, notebook, capsys, count, messages):
    items = [1 + position % 7 for position in range(count)]

    list(cluster.map(draw, items, chunksize=30))

    shown = capsys.readouterr()
    assert shown.out.splitlines() == [f"image {item}" for item in items[:MOST_FIGURES]]
    assert shown.err.count(f"only the first {MOST_FIGURES} figures") == messages


def test_a_closed_figure_is_not_mentioned(cluster, capsys):
    list(cluster.map(draw_and_close, [1, 2, 3]))

    assert "figure" not in "".join(capsys.readouterr())


def test_a_figure_that_cannot_be_drawn_does_not_fail_its_item(cluster, notebook, capsys):
    assert list(cluster.map(draw_nonsense, [1])) == [1]
    assert "a figure cannot be drawn: ValueError" in capsys.readouterr().out


@pytest.mark.parametrize("is_one_function", [True, False])
def test_joblib_shows_figures_in_the_order_of_its_tasks(cluster, notebook, capsys, is_one_function):
    import joblib

    def work(item):
        draw(item)
        if item == 1:
            assert LATER_TASK_ENDED.wait(30)

    LATER_TASK_ENDED.clear()
    tasks = [joblib.delayed(work if is_one_function else lambda item: work(item))(item) for item in (1, 2, 3)]
    for _ in joblib.Parallel(backend="mpreg", batch_size=1, return_as="generator_unordered")(tasks):
        LATER_TASK_ENDED.set()

    assert capsys.readouterr().out == "image 1\nimage 2\nimage 3\n"


def test_values_that_a_process_displays_appear_between_its_prints(notebook, monkeypatch, capsys):
    def work(count):
        import IPython.display

        print(encode(Display.of({"text/html": "<b>"}, "data", "0" * 32)), end="")  # noqa: T201
        builtins.display(pd.DataFrame({"km": [7]}), [1])
        for _ in range(count):
            IPython.display.display(IPython.display.HTML("<hr>"))

    monkeypatch.setattr(builtins, "display", lambda bundle, raw: print(bundle["text/html"]))  # noqa: T201
    table = pd.DataFrame({"km": [7]})
    with LocalCluster(1, processes=True) as cluster:
        cluster.submit(work, MOST_FIGURES).result()

    rest = "<hr>\n" * (MOST_FIGURES - 1) + "<IPython.core.display.HTML object>\n"
    assert capsys.readouterr().out == f"data\n{table._repr_html_()}\n[1]\n{rest}"
