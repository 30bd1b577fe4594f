"""What cells log on processes. A notebook stops all clusters at its end, so these tests share none."""

import base64
import logging
import re
import sys

import pytest

from tests.cluster.processes.test_log_records import logger, stream_of  # noqa: F401
from tests.notebook.parallel.comparing import open_notebook
from tests.support.waiting import wait_for

# ruff: noqa: F811


NOTE = "import logging\ndef note(n):\n    logging.getLogger('a_job').info('%s', n)\n"


@pytest.mark.slow
def test_detached_runs_and_reruns_log(logger, tmp_path):
    stream = stream_of(logger)
    detached = "%%mpreg_workflow --detach -o run\ndone = [note(n) for n in range(3)]"
    with open_notebook(tmp_path, "%mpreg start 1 --processes") as notebook:
        notebook.run(NOTE)
        for cells in ([detached, "run.wait()"], ["run.rerun()"], ["%mpreg rerun run"]):
            assert [notebook.run(cell).error for cell in cells] == [None] * len(cells)
            assert stream.getvalue().split() == [*"012"], cells
            stream.seek(stream.truncate(0))

        notebook.run(NOTE + "    __import__('time').sleep(0.1)")
        notebook.run(detached)
        wait_for(lambda: "2" in stream.getvalue(), 20)
        assert stream.getvalue().split() == [*"012"]


@pytest.mark.slow
def test_a_store_keeps_nothing_that_a_filter_has_removed(logger, tmp_path, monkeypatch):
    stream = stream_of(logger)
    logger.addHandler(logging.StreamHandler(sys.__stderr__))
    monkeypatch.setattr(logger, "filters", [lambda record: "SECRET" not in record.getMessage()])
    store = tmp_path / "store"
    (tmp_path / "cells").mkdir()
    with open_notebook(tmp_path / "cells", f"%mpreg start 1 --processes --store {store.as_posix()}") as notebook:
        notebook.run(NOTE + "def work(n):\n    note('secret'.upper())\n    note(n)")
        for magic in ("%%mpreg_workflow --cache", "%%mpreg_parallel --always --cache"):
            assert notebook.run(f"{magic}\ndone = [work(n) for n in range(2)]").error is None

    stored = b"".join(path.read_bytes() for path in store.rglob("*") if path.is_file())
    marks = re.findall(rb"_4/((?:[A-Za-z0-9+/]{4})+)", stored)
    assert stream.getvalue().split() == [*"0101"]
    assert marks
    assert b"SECRET" not in stored + b"".join(map(base64.b64decode, marks))
