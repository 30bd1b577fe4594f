"""What steps log on Dask workers reaches the handlers of the program."""

import logging
import os

import pytest

from mpreg_lab import DaskCluster
from tests.cluster.processes.test_log_records import logger, stream_of  # noqa: F401

pytestmark = pytest.mark.dask


@pytest.mark.slow
@pytest.mark.skipif(os.name == "nt", reason="it renames the folder of an open file")
def test_records_arrive_once_also_for_a_file_that_the_worker_cannot_reach(logger, tmp_path):  # noqa: F811
    stream = stream_of(logger)
    (tmp_path / "gone").mkdir()
    logger.addHandler(logging.FileHandler(tmp_path / "gone" / "log"))
    logger.addHandler(logging.FileHandler(tmp_path / "shared"))
    (tmp_path / "gone").rename(tmp_path / "only_here")

    with DaskCluster(1, processes=True) as cluster:
        list(cluster.map(lambda n: logging.getLogger("a_job").info("%s", n), range(4)))

    assert stream.getvalue().split() == (tmp_path / "only_here" / "log").read_text().split() == [*"0123"]
    assert sorted((tmp_path / "shared").read_text().split()) == [*"0123"]
