"""`make bench` without its measurements: the results of all loads, and the page for given figures."""

from __future__ import annotations

import re
import shutil
from xml.etree import ElementTree

import pytest

from benchmarks.sections import replace_section
from benchmarks.speed.contenders import Memory
from benchmarks.speed.loads import LOADS, NODES
from benchmarks.speed.page import Results, write
from benchmarks.speed.worker import measure, start
from tests.environments import ROOT


def test_every_load_gives_the_right_result():
    contender = Memory()
    assert start(contender, LOADS["start"], least_s=0) > 0
    with contender.cluster(NODES):
        for name, load in LOADS.items():
            # This load imports scikit-learn, which takes longer than all the others.
            if load.prepare is not None and name != "fits":
                assert measure(contender, load._replace(size=min(load.size, 20)), least_s=0) > 0, name


def test_the_figures_replace_their_own_sections_and_nothing_else(tmp_path):
    figures = {"Memory": {"call": 50.0}, "ThreadPool": {"call": 20.0}, "Dask": {"call": 10_600.0}}
    results: Results = {"machine": "a machine", "rounds": 1, "figures": figures, "missing": {"Ray": "not found"}}
    (tmp_path / "docs" / "images").mkdir(parents=True)
    sections = {"README.md": "headline", "docs/measurements.md": "speed"}
    for name in sections:
        shutil.copy(ROOT / name, tmp_path / name)

    write(results, tmp_path)

    readme, page = ((tmp_path / name).read_text(encoding="utf-8") for name in sections)
    assert re.search(r"\| blocking call +\| +µs \| +50 \| +20 \| +\| +2.5 \|", page)
    assert "- Ray: not found" in page
    assert "| blocking call (µs) |  |  | 10,600 |" in readme
    for name, section in sections.items():
        marked = re.compile(f"<!-- measured: {section} -->.*?<!-- end -->", re.DOTALL)
        old, new = ((folder / name).read_text(encoding="utf-8") for folder in (ROOT, tmp_path))
        assert marked.split(new) == marked.split(old)
        assert "Machine: a machine." in marked.findall(new)[0]
    chart = ElementTree.parse(tmp_path / "docs" / "images" / "speed.svg")
    assert {"thread pool", "20", "Dask", "10,600"} <= {text.text for text in chart.iter()}


def test_a_page_without_the_section_is_left_as_it_is(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("<!-- measured: other -->\n1\n<!-- end -->\n")

    with pytest.raises(ValueError, match="measured: speed"):
        replace_section(page, "speed", "2")

    assert page.read_text() == "<!-- measured: other -->\n1\n<!-- end -->\n"
