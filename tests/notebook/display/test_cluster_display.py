"""The saved and printed output for a cluster, without a browser."""

from __future__ import annotations

import msgspec
import pytest
from IPython.core.interactiveshell import InteractiveShell

from mpreg_lab import LocalCluster
from mpreg_lab.notebook.display.cluster_display import ClusterOutput


def test_a_terminal_shows_the_text_of_a_cluster(capsys: pytest.CaptureFixture[str]):
    shell = InteractiveShell.instance()
    try:
        with LocalCluster({"a": ["gpu"]}, name="lab") as cluster:
            shell.user_ns["cluster"] = cluster
            shell.run_cell("cluster")
            shell.run_cell("cluster.view()")
    finally:
        InteractiveShell.clear_instance()

    shown = "LocalCluster('lab', 1 node)\n  a  resources: gpu  functions: -\n"
    assert capsys.readouterr().out.count(shown) == 2


def test_the_text_of_a_view_is_the_same_whatever_the_ports():
    cluster = LocalCluster({"a": [], "b": []}, name="lab")
    view = cluster.view()
    cluster.kill("b")

    assert repr(view) == "LocalCluster 'lab', 2 nodes: 1 up, 1 dead"
    assert "1 up, 1 dead" in view._repr_html_()  # type: ignore[attr-defined]
    cluster.stop()
    assert repr(view) == "LocalCluster 'lab', stopped"


@pytest.fixture
def saved(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The texts that replace the saved output after it has been displayed."""
    updates: list[str] = []

    class Handle:
        def update(self, bundle: dict[str, str], *, raw: bool) -> None:
            updates.append(bundle["text/plain"])

    monkeypatch.setattr("mpreg_lab.notebook.display.run_display.display", lambda *_, **__: Handle())
    return updates


def test_the_saved_output_changes_with_the_cluster(saved: list[str]):
    with LocalCluster({"a": [], "b": []}, name="lab") as cluster:
        view = ClusterOutput(cluster.status())
        cluster.kill("b")

        view.update(cluster.status())
        view.update(cluster.status())

    assert saved == ["LocalCluster 'lab', 2 nodes: 1 up, 1 dead"]


def test_a_status_without_reports_from_nodes_does_not_replace_the_saved_output(saved: list[str]):
    with LocalCluster({"a": [], "b": []}, name="lab") as cluster:
        known = cluster.status()
        unheard = [msgspec.structs.replace(node, heard=False) for node in known.nodes]
        view = ClusterOutput(known)

        view.update(msgspec.structs.replace(known, nodes=tuple(unheard)))

    assert saved == []
