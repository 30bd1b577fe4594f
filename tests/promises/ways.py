"""The ways in which an item reaches its node. Unless one is forced, the clock decides which of them a test covers."""

from contextlib import contextmanager

import pytest

from mpreg_lab.client.calls.submitter import Submitter
from mpreg_lab.workflow.scheduling.batch_sizes import BatchSizes

WAYS = ("measured", "batched", "singly", "own_rows")


@contextmanager
def forced(way):
    """Let the items of the clusters in this process take one way, as far as their options allow it."""
    with pytest.MonkeyPatch.context() as patch:
        if way == "batched":
            patch.setattr(BatchSizes, "size", lambda *_, **__: 16)
        elif way == "singly":
            patch.setattr(BatchSizes, "size", lambda *_, **__: 1)
        elif way == "own_rows":
            patch.setattr(Submitter, "pack_items", lambda *_, **__: None)
        yield
