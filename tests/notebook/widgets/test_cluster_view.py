"""The Python side of the cluster widget. The browser side is tested in tests/browser."""

import re

import pytest
from ipywidgets import Widget

from mpreg_lab.notebook.widgets import script
from mpreg_lab.notebook.widgets.cluster_view import ClusterView
from mpreg_lab.view.cluster import ActionProgress, ActionRequest
from mpreg_lab.view.cluster_status import ClusterStatus, NodeState, NodeStatus


def status(running: int = 0) -> ClusterStatus:
    return ClusterStatus("lab", "LocalCluster", True, (NodeStatus("a", heard=True, running=running),))  # type: ignore[arg-type]


def test_a_view_has_the_state_of_its_cluster():
    view = ClusterView()

    view.update(status())

    assert view.scene["headline"] == "1 node: 1 up"
    assert repr(view) == "ClusterView(1 node: 1 up)"


def test_only_what_has_changed_is_sent():
    view = ClusterView()
    sent: list[str] = []
    view.update(status())
    view.observe(lambda change: sent.append(change["name"]))

    view.update(status())
    view.update(status(running=1))

    assert sent == ["load"]


def test_a_requested_action_reaches_the_callback():
    view = ClusterView()
    heard: list[ActionRequest] = []
    view.on_order(heard.append)

    view._handle(view, {"kind": "do", "verb": "add", "node": "b", "resources": ["gpu"]}, [])

    assert heard == [ActionRequest("add", "b", "", ("gpu",))]


@pytest.mark.parametrize("content", [None, 5, {}, {"kind": "x"}, {"kind": "do"}, {"kind": "do", "verb": 5}])
def test_messages_that_are_invalid_are_ignored(content: object):
    view = ClusterView()
    heard: list[ActionRequest] = []
    view.on_order(heard.append)

    view._handle(view, content, [])

    assert heard == []


def test_the_outcome_of_an_action_is_sent_to_the_page():
    view = ClusterView()

    view.tell(ActionProgress(1, "no", failed=True))

    assert view.notice == {"number": 1, "text": "no", "busy": False, "failed": True}


def test_the_page_never_gets_markup_from_a_text():
    text = script("cluster_view.js")

    for word in ("innerHTML", "outerHTML", "insertAdjacentHTML", "eval(", "http:", "https:", "import("):
        assert word not in text.replace("http://www.w3.org/2000/svg", ""), word


def test_the_look_of_a_node_sets_colours_and_nothing_else():
    rules = re.findall(rf"\.mpreg-(?:{'|'.join(NodeState)}) ?{{(.*?)}}", ClusterView._css, re.DOTALL)

    assert len(rules) == len(NodeState)
    assert all(line.strip().startswith("--") for rule in rules for line in rule.strip(" ;\n").split(";"))


def teardown_module() -> None:
    Widget.close_all()
