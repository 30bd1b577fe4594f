"""Outputs of a real run with 200 hostile strings. They contain only expected HTML elements and no terminal codes."""

from __future__ import annotations

import base64
import json
import re
import sys
import warnings
from collections.abc import Callable, Iterator
from functools import cache, partial
from html.parser import HTMLParser
from queue import SimpleQueue
from typing import Any
from xml.etree import ElementTree

import msgspec
import pandas as pd
import pytest

from mpreg_lab import LocalCluster, Run, Step, Workflow
from mpreg_lab.cluster.base_cluster import cluster_html, cluster_text
from mpreg_lab.errors import FunctionError, RunFailedError
from mpreg_lab.notebook.display.run_display import RunDisplay
from mpreg_lab.notebook.output import errors as cell_errors
from mpreg_lab.protocol.messages import FunctionInfo, Member
from mpreg_lab.view.formats.values import rendered
from mpreg_lab.view.reports.html import HIDE_WIDGET_ERRORS
from mpreg_lab.workflow.steps.text import whole
from tests.support.each import each
from tests.support.hostile import HOSTILE

ELEMENTS = {
    *("div", "span", "b", "strong", "small", "code", "pre", "details", "summary", "img"),
    *("table", "thead", "tbody", "tr", "th", "td"),
}
ATTRIBUTES = {"class", "style", "alt", "src"}
STYLES = re.compile(
    r"(?:text-align: ?(?:left|right)|margin(?:-top)?:[\d px]+|white-space:pre-wrap|word-break:normal|;)*"
)
SVG_ELEMENTS = {
    *("svg", "title", "desc", "style", "defs", "marker", "g"),
    *("path", "rect", "circle", "text", "tspan"),
}
CODES = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u202a-\u202e\u2066-\u2069\ud800-\udfff]")


class Reader(HTMLParser):
    """Collects unexpected parts of HTML, and the sources of its images."""

    def __init__(self) -> None:
        super().__init__()
        self.strange: list[str] = []
        self.pictures: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        if self.get_starttag_text() == HIDE_WIDGET_ERRORS:
            return
        if tag not in ELEMENTS:
            self.strange.append(tag)
        for name, value in attrs:
            if name not in ATTRIBUTES or (name == "style" and not STYLES.fullmatch(value or "")):
                self.strange.append(f"{tag} {name}={value}")
            if name == "src":
                self.pictures.append(value or "")

    def handle_comment(self, data: str) -> None:
        self.strange.append(f"comment {data}")

    def handle_decl(self, decl: str) -> None:
        self.strange.append(f"declaration {decl}")

    def handle_pi(self, data: str) -> None:
        self.strange.append(f"instruction {data}")


class Shown:
    """A value whose representations are the text itself."""

    def __init__(self, text: str) -> None:
        self.text = text

    def __repr__(self) -> str:
        return self.text

    def _repr_html_(self) -> str:
        return self.text


def values(text: str) -> dict[str, object]:
    """Return results that contain the text in different places."""
    return {
        "text": text,
        "list": [text, {text}],
        "dict": {text: text, "in": {text: [text]}},
        "rows": [{text: text, "n": 1}],
        "frame": pd.DataFrame([[text], ["b"]], pd.Index([text, "c"], object), pd.Index([text], object), object),
        "object": Shown(text),
        "class": type(text.replace("\0", "").encode(errors="replace").decode() or "C", (), {})(),
    }


def assert_safe(html: str) -> None:
    assert "\n" not in html
    assert not CODES.search(html)
    reader = Reader()
    reader.feed(html)
    reader.close()
    assert reader.strange == []
    for picture in reader.pictures:
        kind, _, data = picture.partition("base64,")
        assert kind == "data:image/svg+xml;"
        assert_safe_svg(base64.b64decode(data).decode())


def assert_safe_svg(svg: str) -> None:
    assert not CODES.search(svg)
    for element in ElementTree.fromstring(svg.encode()).iter():
        assert element.tag.rpartition("}")[2] in SVG_ELEMENTS
        assert not any("href" in name or name.startswith("on") for name in element.attrib)
        assert "url(" not in "".join(element.attrib.values()).replace("url(#", "")


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster({"a": [], "b": []}, name="lab") as cluster:
        yield cluster


@pytest.fixture(scope="module")
def run_of(cluster: LocalCluster) -> Callable[[str], Run]:
    """A function that returns the run for a text. Each run is executed only once."""
    return cache(partial(hostile_run, cluster))


def hostile_run(cluster: LocalCluster, text: str) -> Run:
    """Run a workflow that uses the text in names, printed output, results and errors."""
    name = f"_{text}"  # Names have at least one character.
    function = whole(name)  # Function names must not contain lone surrogates.

    def give(key: str) -> object:
        sys.stdout.write(text)
        warnings.warn(text or "empty", stacklevel=1)
        return values(text)[key]

    def fail() -> None:
        sys.stdout.write(text)
        error = ValueError(text)
        error.add_note(text)
        raise error

    cluster.register(give, name=function)
    cluster.register(fail, name=f"fail{function}")
    steps = [Step(f"{key} {text}", function, (key,)) for key in values(text)]
    steps += [Step(name, f"fail{function}"), Step(f"{name} after", "echo", (text,)), Step("other", "echo", (text,))]
    run = cluster.submit(Workflow(steps, name=text))
    run.join()
    return run


@pytest.mark.slow
@each("text", HOSTILE)
def test_the_outputs_of_a_run_are_escaped(cluster: LocalCluster, run_of: Callable[[str], Run], text: str):
    run = run_of(text)

    assert run.record.failed
    shown, _ = run._repr_mimebundle_()
    for html in (shown["text/html"], run.compare(run)._repr_html_(), cluster.runs._repr_html_()):
        assert_safe(html)
    assert_safe_svg(run.to_svg())
    run.plain = True
    error = run.exception
    assert isinstance(error, (ValueError, FunctionError, RunFailedError))
    lines = "\n".join(cell_errors.error_lines(error, text, {run.record.failed[0].name: 1}, run)).replace("\x1b[31m", "")
    lines = re.sub("\x1b\\[[01]m", "", lines)
    for said in (shown["text/plain"], run._repr_mimebundle_()[0]["text/plain"], repr(run), repr(cluster), lines):
        assert not CODES.search(said)
    json.loads(run.to_json())
    json.loads(run.to_trace())
    frames = (run.frame(), run.events(), run.compare(run).frame(), cluster.runs.frame())
    for written in (*(frame.to_csv() for frame in frames), run.to_mermaid(), run.to_dot(), run.to_python()):
        written.encode()


def test_function_names_are_escaped_in_the_output_of_a_cluster(cluster: LocalCluster, run_of: Callable[[str], Run]):
    for text in HOSTILE:
        run_of(text)

    assert_safe(cluster.view()._repr_html_())  # type: ignore[attr-defined]


@pytest.mark.weekly
@pytest.mark.slow
@each("text", HOSTILE)
def test_the_messages_to_the_live_view_can_be_encoded(run_of: Callable[[str], Run], text: str):
    run = run_of(text)
    sent: SimpleQueue[object] = SimpleQueue()
    live = RunDisplay(run)
    live.view.send = lambda content, buffers=None: sent.put(content)
    assert live.wait(30)

    told: list[object] = [live.view.scene, live.view.state, live.view.detail]
    for step in range(len(run.record.steps)):
        for what in ("result", "printed", "trace"):
            live.view._handle(live.view, {"kind": "ask", "id": 7, "what": what, "step": step}, [])
            told.append(sent.get(timeout=30))
    live.view.close()

    json.dumps(told, ensure_ascii=False).encode()


@each("text", HOSTILE)
def test_names_of_clusters_nodes_and_resources_are_escaped(text: str):
    name: Any = text
    member = Member(name, "memory://a", (name,), (FunctionInfo(name),))

    assert_safe(cluster_html("LocalCluster", text, [member]))
    assert not CODES.search(cluster_text("LocalCluster", text, [member]))
    assert not CODES.search(cluster_text("LocalCluster", text, None))


def test_the_html_of_a_value_is_sent_unchanged_because_the_page_isolates_it():
    for text in filter(None, HOSTILE):
        sent = msgspec.to_builtins(rendered(Shown(text)))

        assert sent["html"].endswith(f"</style>{text}")  # run_view.js displays it in a sandbox.
        assert not CODES.search(sent["preview"]["text"])
