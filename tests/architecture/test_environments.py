"""The package on Binder, and with libraries that the other tests lack."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from scripts import binder
from tests.support.environments import environment
from tests.support.limited_service import LimitedService

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(900)]  # They install libraries.


def test_errors_of_aiohttp_keep_their_class_on_processes(tmp_path: Path):
    home = environment(tmp_path / "aiohttp", "", "aiohttp")
    program = """
import sys, aiohttp, mpreg_lab

async def ask(url):
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        await session.get(url)

with mpreg_lab.LocalCluster(1, processes=True) as cluster:
    error = cluster.submit(ask, sys.argv[1]).exception()
print(type(error).__name__, error.status, error.headers["retry-after"], error.request_info.method)
"""

    with LimitedService(at_once=0, per_second=1, work_s=0) as service:
        done = subprocess.run(
            [home / "python", "-c", program, service.url], capture_output=True, text=True, check=False
        )

    assert done.stdout.split() == ["ClientResponseError", "429", "1", "GET"], done.stderr[-3000:]


def test_binder_opens_and_runs_the_first_tutorial():
    assert binder.main([]) == 0
