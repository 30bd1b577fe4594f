"""matplotlib figures of runs."""

from statistics import fmean

import pytest
from matplotlib.colors import to_rgb

from mpreg_lab.view.reports import figures
from mpreg_lab.workflow.record import RunRecord
from tests.support.events import Opened, record_of
from tests.view import runs

KINDS = [figures.graph, figures.timeline, figures.latency]


@pytest.mark.slow
@pytest.mark.parametrize("draw", KINDS)
@pytest.mark.parametrize(
    "record",
    [
        RunRecord(),
        record_of([Opened(0.0, (runs.plan("$\\frac{1}{0}$ 名前🚀", "$x"),))]),
        runs.pipeline(),
        runs.failed(),
        runs.running(),
        runs.faulty(),
        runs.fan(60),
    ],
)
def test_every_run_can_be_drawn(draw, record):
    png, size = draw(record)._repr_png_()

    assert png.startswith(b"\x89PNG")
    assert size["width"] <= 1200


def test_a_figure_says_what_it_shows():
    assert repr(figures.graph(runs.pipeline())) == "RunFigure(graph, 4 steps: 4 done)"


def test_figures_have_the_texts_of_the_saved_output():
    (axes,) = figures.timeline(runs.pipeline()).axes

    texts = {text.get_text() for text in axes.texts}

    assert {"Timeline", "ingest", "rows", "0", "20 ms"} <= texts


def test_the_texts_in_the_light_boxes_of_a_graph_are_dark():
    (axes,) = figures.graph(runs.pipeline()).axes

    brightness = {text.get_text(): fmean(to_rgb(text.get_color())) for text in axes.texts}

    assert brightness["rows"] < 0.3


def test_shapes_that_look_alike_are_drawn_as_one_however_many_there_are():
    (axes,) = figures.timeline(runs.fan(1000)).axes

    assert len(axes.patches) < 20


def test_matplotlib_does_not_compute_the_limits_of_each_shape():
    (axes,) = figures.timeline(runs.fan(10)).axes

    assert axes.dataLim.width < 0  # The limits of an empty plot. Others take milliseconds for each shape.


def test_pyplot_is_left_alone():
    import matplotlib.pyplot as plt

    figures.graph(runs.pipeline())
    assert plt.get_fignums() == []
