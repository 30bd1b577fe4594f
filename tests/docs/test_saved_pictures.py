"""The charts and the edges in the saved tutorials, which nbval does not compare."""

import base64
import math
import re
from pathlib import Path
from xml.etree import ElementTree

import pytest

from scripts.notebooks import execute, read

FOLDER = Path(__file__).parents[2] / "notebooks"
PICTURE = re.compile(r'<img (?:class="mpreg-timing" )?alt="([^"]*)" src="data:image/svg\+xml;base64,([^"]*)"')
CHART = re.compile(r"\w+: (.+ by .+|histogram of .+)\. ")


def pictures_of(notebook):
    """Return the edges of each graph, and the texts of each chart."""
    outputs = [output for cell in notebook.cells for output in cell.get("outputs", ())]
    graphs, charts = [], []
    for alt, data in PICTURE.findall("".join(each.get("data", {}).get("text/html", "") for each in outputs)):
        svg = ElementTree.fromstring(base64.b64decode(data))
        if alt.startswith("Dependency graph"):
            graphs.append(edges_of(svg))
        elif CHART.match(alt):
            charts.append([each.text for each in svg.findall(".//{*}text")])
    return graphs, charts


def edges_of(svg):
    """Return the numbers of the two boxes that each arrow touches."""
    rectangles = [group.find("{*}rect") for group in svg.findall("{*}g[{*}rect]")]
    boxes = [[float(each.get(name, 0)) for name in ("x", "y", "width", "height")] for each in rectangles]

    def box_at(x, y):
        gaps = [math.hypot(max(left - x, 0, x - left - w), max(top - y, 0, y - top - h)) for left, top, w, h in boxes]
        assert min(gaps) < 10, "an arrow ends beside all boxes"
        return gaps.index(min(gaps))

    paths = [each.get("d") for each in svg.findall(".//{*}path") if each.get("class", "").split()[:1] == ["e"]]
    return sorted((box_at(*points[0]), box_at(*points[-1])) for points in map(points_of, paths))


def points_of(path):
    points = []
    for command, text in re.findall("([A-Z])([^A-Z]*)", path):
        *others, last = map(float, re.findall(r"-?[\d.]+", text))
        if command in "HV":
            points.append((last, points[-1][1]) if command == "H" else (points[-1][0], last))
        else:
            points.append((others[-1], last))
    return points


def test_each_saved_edge_joins_two_boxes_and_each_saved_chart_has_a_caption():
    edges, captions = [], []
    for path in FOLDER.glob("*.ipynb"):
        graphs, charts = pictures_of(read(path))
        edges += [(path.name, *edge) for graph in graphs for edge in graph]
        captions += map(" ".join, charts)

    assert len(edges) > 50
    assert [name for name, source, target in edges if source == target] == []
    assert len(captions) > 5
    assert [text for text in captions if not re.search("Highest .* Lowest|are tied", text)] == []


@pytest.mark.weekly
@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [pytest.param("01_first_workflow", marks=pytest.mark.weekly), "03_dependencies_and_references"]
)
def test_a_tutorial_is_saved_with_the_edges_and_charts_that_it_draws(name):
    saved = read(FOLDER / f"{name}.ipynb")

    assert pictures_of(execute(saved, FOLDER)) == pictures_of(saved), "run `python scripts/notebooks.py --execute`"
