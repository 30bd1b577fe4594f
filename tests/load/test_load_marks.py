"""A change of a node has one mark, whether the log of faults or the status reports it first."""

import pytest

from mpreg_lab.cluster.faults import Kill, Restart, note
from mpreg_lab.load.marks import Marks
from mpreg_lab.view.cluster_status import ClusterStatus, Life, NodeStatus


def status(**lives):
    return ClusterStatus("c", "LocalCluster", True, tuple(NodeStatus(name, life, True) for name, life in lives.items()))


UP, DEAD = status(a=Life.ALIVE), status(a=Life.DEAD)


@pytest.mark.parametrize(
    ("events", "texts"),
    [
        ([DEAD, DEAD, UP], ["a died", "a is back"]),
        ([Kill("a"), UP, DEAD, Restart("a"), UP], ["a killed", "a restarted"]),
        ([Kill("a"), DEAD, UP, Restart("a")], ["a killed", "a restarted"]),
        ([status(a=Life.ALIVE, b=Life.MPREG), UP], ["b joined", "b left"]),
    ],
)
def test_each_change_has_one_mark(events, texts):
    marks = Marks(UP, on_stop=pytest.fail)

    for event in events:
        if isinstance(event, ClusterStatus):
            marks._take_status(event)
        else:
            marks._take_fault(note(event, 0))

    assert [each.text for each in marks.notes] == texts
