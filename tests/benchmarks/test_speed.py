"""`make bench` without its measurements: the results of all loads, and the page for given figures."""

from __future__ import annotations

import re
import shutil

import pytest

from benchmarks.sections import replace_section
from benchmarks.speed.contenders import Memory
from benchmarks.speed.loads import LOADS, NODES
from benchmarks.speed.page import Results, write
from benchmarks.speed.worker import measure, start
from tests.support.environments import ROOT


def test_every_load_gives_the_right_result():
    contender = Memory()
    assert start(contender, LOADS["start"], least_s=0) > 0
    with contender.cluster(NODES):
        for name, load in LOADS.items():
            if load.prepare is not None:
                assert measure(contender, load._replace(size=min(load.size, 20)), least_s=0) > 0, name


def test_the_figures_replace_their_own_section_and_nothing_else(tmp_path):
    figures = {"Memory": {"call": 50.0}, "ThreadPool": {"call": 20.0}, "Dask": {"call": 10_600.0}}
    results: Results = {"machine": "a machine", "rounds": 1, "figures": figures, "missing": {"Ray": "not found"}}
    (tmp_path / "docs/reference").mkdir(parents=True)
    page = shutil.copy(ROOT / "docs/reference/measurements.md", tmp_path / "docs/reference/measurements.md")
    old = page.read_text(encoding="utf-8")

    write(results, tmp_path)

    new, marked = page.read_text(encoding="utf-8"), re.compile("<!-- measured: speed -->.*?<!-- end -->", re.DOTALL)
    assert marked.split(new) == marked.split(old)
    for line in ("Machine: a machine.", "| blocking call | µs | 50 | 20 | 10,600 |", "- Ray: not found"):
        assert line in marked.findall(new)[0]


def test_a_page_without_the_section_is_left_as_it_is(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("<!-- measured: other -->\n1\n<!-- end -->\n")

    with pytest.raises(ValueError, match="measured: speed"):
        replace_section(page, "speed", "2")

    assert page.read_text() == "<!-- measured: other -->\n1\n<!-- end -->\n"
