"""What the picture of a run has is also in the pixels of its figure."""

import re

import numpy as np
import pytest

from mpreg_lab.view.drawing.latency_svg import latency_svg
from mpreg_lab.view.reports import figures
from tests.view import runs


@pytest.mark.parametrize("dpi", [72, 100, 192])
def test_the_latency_figure_has_a_dot_for_each_call(dpi):
    record = runs.fan(24)
    dots = re.findall(r"M([\d.]+) ([\d.]+)h0", latency_svg(record))
    figure = figures.latency(record)
    figure.set_dpi(dpi)

    figure.canvas.draw()

    opacity = np.asarray(figure.canvas.buffer_rgba())[::-1, :, 3]
    # Above its centre, because a line runs through all dots.
    places = figure.axes[0].transData.transform([(float(x), float(y) - 2.5) for x, y in dots]).astype(int)
    assert len(dots) == len(record.steps)
    assert [(x, y) for x, y in places if opacity[y, x] < 120] == []


def test_a_narrow_graph_has_room_for_its_first_line():
    figure = figures.RunFigure(
        "graph", '<svg viewBox="0 0 100 50"/>', "41 steps: 41 done; node c lost, 2 steps retried"
    )

    (heading,) = figure.axes[0].texts

    assert heading.get_window_extent().x1 < figure.bbox.x1
