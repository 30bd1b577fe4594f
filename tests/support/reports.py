"""Pytest plugin: write a JUnit report, with each test's time and failure, if `.ci/run` asks for one."""

from __future__ import annotations

import os

import pytest


@pytest.hookimpl(tryfirst=True)  # Before the plugin that writes it reads its option.
def pytest_configure(config: pytest.Config) -> None:
    # Tests start pytest too, which must not inherit the variable. A part can have several runs.
    if start := os.environ.pop("MPREG_TEST_REPORT", ""):
        config.option.xmlpath = f"{start}-{os.getpid()}.xml"
