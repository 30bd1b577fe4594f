"""A loop warns if it changes its copy of an object of a library, but not if it only uses the object."""

import re
import warnings
from types import SimpleNamespace

import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.engine.calling.library_objects import watch_objects

NOTEBOOK = """
import difflib, functools, io, logging, types
import xml.etree.ElementTree as ET
import networkx as nx, requests, snowballstemmer
from matplotlib.backends.backend_pdf import PdfPages
from matplotlib.figure import Figure
from matplotlib.ticker import MaxNLocator
from PIL import Image, ImageDraw
from sklearn.linear_model import Ridge, SGDRegressor

class Report:
    def __init__(self): self.text = io.StringIO()
    def note(self, n): print(n, file=self.text)
def link(target, n): target.add_edge(n, n + 1)
X, y = [[0.0], [1.0]], [0.0, 1.0]
"""
CHANGES = {
    "pages": ("PdfPages(folder / 'all.pdf')", "return n < 3 and pages.savefig(Figure())"),
    "graph": ("nx.Graph()", "if n == 37: link(graph, n)"),
    "large": ("nx.path_graph(5000)", "large.add_edge(-1, n)"),
    "canvas": ("Image.new('L', (50, 1))", "pen = ImageDraw.Draw(canvas); pen.point((n, 0), 9)"),
    "axes": ("Figure().subplots()", "line, = axes.plot([n, 1])"),
    "labelled": ("nx.path_graph(50)", "nx.set_node_attributes(labelled, {n: 1}, 'seen'); return nx.density(labelled)"),
    "pair": ("difflib.SequenceMatcher()", "pair.set_seq1(str(n))"),
    "root": ("ET.Element('all')", "child = ET.SubElement(root, 'one')"),
    "totals": ("types.SimpleNamespace(by_item={})", "table = totals.by_item; table[n] = 1"),
    "learner": ("SGDRegressor()", "learner.partial_fit(X, y)"),
    "model": ("Ridge()", "model.fit(X, y)"),
    "report.text": ("Report()", "report.note(n)"),
}
USES = {
    "fitted": ("Ridge().fit(X, y)", "fitted.predict(X)"),
    "scratch": ("Ridge()", "scratch.set_params(alpha=n + 1); scratch.fit(X, y); return scratch.score(X, y)"),
    "refitted": ("Ridge()", "refitted.fit(X, y); rows = []; rows.append(refitted.coef_[0])"),
    "helped": ("Ridge()\ndef rate(): return helped.score(X, y)", "helped.fit(X, y); return rate()"),
    "returned": ("Ridge()", "return returned.fit(X, y)"),
    "session": ("requests.Session()", "session.cookies.set('visit', str(n))"),
    "log": ("logging.getLogger('study')", "log.debug('item %s', n)"),
    "stemmer": ("snowballstemmer.stemmer('english')", "out = []; out.append(stemmer.stemWord(f'{n}running'))"),
    "roads": ("nx.path_graph(50)", "nx.write_edgelist(roads, io.BytesIO()); return roads.degree[n]"),
    "pad": ("nx.Graph()", "pad.clear(); pad.add_edge(n, 0); return len(pad)"),
    "matcher": ("difflib.SequenceMatcher(b='12')", "matcher.set_seq1(str(n)); return matcher.ratio()"),
    "ticks": ("MaxNLocator(3)", "if n < 2: Figure().subplots().xaxis.set_major_locator(ticks)"),
    "photo": ("Image.new('L', (5, 5))", "photo.save(io.BytesIO(), 'png')"),
    "chart": ("Figure().subplots().figure", "if n < 2: chart.savefig(io.BytesIO())"),
}


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, processes=True, slots=1) as cluster:
        yield cluster


@pytest.fixture
def names(tmp_path):
    names = {"__name__": "__main__", "folder": tmp_path}
    exec(NOTEBOOK, names)
    return names


@pytest.fixture
def changed_by(cluster, capfd):
    def changed_by(function):
        with warnings.catch_warnings(record=True, action="always") as warned:
            list(cluster.map(function, range(40)))
        said = "".join(capfd.readouterr()) + "".join(str(each.message) for each in warned)
        return re.findall(r"'([\w.]+)' has changed while", said)

    return changed_by


def work_with(names, name, value, body):
    variable = name.partition(".")[0]
    exec(f"{variable} = {value}\ndef use_{variable}(n):\n    {body}", names)
    return names[f"use_{variable}"]


@pytest.mark.weekly
def test_a_lost_change_gets_one_warning_with_the_name_of_the_object(changed_by, names):
    found = {name: changed_by(work_with(names, name, *code)) for name, code in CHANGES.items()}

    assert found == {name: [name] for name in CHANGES}


def test_an_object_that_the_function_binds_counts_too(changed_by, names):
    assert changed_by(eval("functools.partial(link, nx.Graph())", names)) == ["target"]
    assert changed_by(names["Report"]().note) == ["self.text"]


@pytest.mark.weekly
def test_an_object_that_is_only_used_gets_no_warning(changed_by, names):
    assert [name for name, code in USES.items() if changed_by(work_with(names, name, *code))] == []


def test_an_object_without_a_fingerprint_is_compared_by_its_parts():
    chain = last = SimpleNamespace(rows=[])
    for _ in range(2000):
        chain = SimpleNamespace(following=chain)
    changed = watch_objects({"chain": chain}, "a run with a long chain")

    assert changed() == []
    last.rows.append(1)
    assert changed() == ["chain"]
