"""Records and saved runs that users have pickled with a release can be copied and shown."""

import pickle

import pytest

from mpreg_lab.client.history import SavedRun
from mpreg_lab.notebook.display.run_display import WorkflowPreview
from tests.stored.copies import FIXTURES


@pytest.mark.parametrize(
    "release",
    ["8728cc5a", "1be54e67", "ef127d35", "1.0.0", "1.1.0", "1.2.0", "1.3.0", "1.4.0", "1.5.0", "fa53dd61", "2.0.0"],
)
def test_the_pickled_runs_of_a_release_have_all_attributes_and_views(release):
    pairs = pickle.loads((FIXTURES / f"{release}-pickles" / "runs.pickle").read_bytes())

    for (record, saved), steps in zip(pairs, (3, 1), strict=True):
        for run in (saved, SavedRun(record), SavedRun(record.copy())):
            new = SavedRun.from_json(run.to_json())
            for old, current in ((run, new), (run.record, new.record), (run.record.table, new.record.table)):
                assert [name for name in vars(current) if not hasattr(old, name)] == []
            assert list(run.frame()["status"]) == ["done"] * steps
            assert "square" in run._repr_mimebundle_()[0]["text/html"]
    assert pairs[1][1]["a"] == 16


def test_the_module_that_a_pickled_dry_run_of_1_3_0_names_has_its_class():
    assert pickle.loads(b"cmpreg_lab.notebook.run_display\nWorkflowPreview\n.") is WorkflowPreview
