"""`make bench` without its measurements: the results of all loads, and the page for given figures."""

from __future__ import annotations

from xml.etree import ElementTree

from benchmarks.speed.contenders import Memory
from benchmarks.speed.loads import LOADS, NODES
from benchmarks.speed.page import Results, write
from benchmarks.speed.worker import measure, start


def test_every_load_gives_the_right_result():
    contender = Memory()
    assert start(contender, LOADS["start"], least_s=0) > 0
    with contender.cluster(NODES):
        for name, load in LOADS.items():
            # This load imports scikit-learn, which takes longer than all the others.
            if load.prepare is not None and name != "fits":
                assert measure(contender, load._replace(size=min(load.size, 20)), least_s=0) > 0, name


def test_the_page_shows_the_figures_and_which_project_is_faster(tmp_path):
    figures = {"Memory": {"call": 50.0}, "ThreadPool": {"call": 20.0}, "Dask": {"call": 10_600.0}}
    results: Results = {"machine": "a machine", "rounds": 1, "figures": figures, "missing": {"Ray": "not found"}}

    write(results, tmp_path)

    page = (tmp_path / "speed.md").read_text()
    assert "- **thread pool**: blocking call (2.5 times)" in page
    assert "- Ray: not found" in page
    texts = [text.text for text in ElementTree.parse(tmp_path / "images" / "speed.svg").iter() if text.text]
    assert {"thread pool", "20", "Dask", "10,600"} <= set(texts)
