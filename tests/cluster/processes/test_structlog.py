"""Nodes follow `structlog.configure`, or say that they cannot."""

import io

import pytest
import structlog

from mpreg_lab import LocalCluster
from tests.cluster.processes.test_log_records import logger, stream_of  # noqa: F401

# ruff: noqa: F811


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, processes=True) as cluster:
        yield cluster
    structlog.reset_defaults()


def test_nodes_follow_each_configuration(cluster, logger):
    stream = stream_of(logger)
    log = structlog.get_logger()
    for renderer in (structlog.processors.JSONRenderer(), lambda _logger, _method, event: event["event"].upper()):
        structlog.configure(processors=[renderer], logger_factory=lambda: logger)
        cluster.submit(lambda: log.info("fitted", loss=1)).result()
    structlog.reset_defaults()

    assert stream.getvalue().splitlines() == ['{"loss": 1, "event": "fitted"}', "FITTED"]
    assert cluster.submit(structlog.is_configured).result() is False


def test_a_step_that_logs_warns_of_a_configuration_that_cannot_be_copied(cluster, capsys):
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(io.StringIO()))
    assert cluster.submit(structlog.is_configured).result() is False
    assert "structlog" not in capsys.readouterr().err

    cluster.submit(lambda: structlog.get_logger().info("fitted")).result()
    assert "lacks your configuration of structlog" in "".join(capsys.readouterr())
