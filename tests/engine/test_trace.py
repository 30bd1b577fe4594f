"""The recorder of an iteration notices changes to what it has given to the notebook."""

from mpreg_lab.parallel_loops.worker.trace import Recorder


def test_a_value_that_cannot_be_read_counts_as_changed(monkeypatch):
    def unreadable(value):
        raise RecursionError

    for is_readable in (True, False):
        recorder = Recorder({"row": [1]}, ["row"], ["row"])
        if not is_readable:
            monkeypatch.setattr(recorder, "_fingerprints", unreadable)
        recorder.begin(None)
        recorder.send(("row",), True, "never")
        recorder.protect()
        recorder.end()

        assert recorder.changed == ([] if is_readable else ["row"])
