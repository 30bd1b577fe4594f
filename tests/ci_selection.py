"""Pytest plugin: runs the tests that scripts/ci_plan.py has chosen, and names those for which no time is left."""

from __future__ import annotations

import math
import time
from collections import Counter
from pathlib import Path

import pytest

from scripts.ci_plan import is_in_share


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--files", type=lambda text: text.split(","), help="only these files, in this order")
    parser.addoption("--share", type=int, help="only the tests of this share")
    parser.addoption("--without-share", type=int, help="no tests of this share")
    parser.addoption("--begin-before", type=float, default=math.inf, help="begin no test after this Unix time")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(_LeftOut())


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import the other files, which would take each process half a minute."""
    if not collection_path.match("test_*.py"):
        return None
    return collection_path.relative_to(config.rootpath).as_posix() not in config.option.files


@pytest.hookimpl(trylast=True)  # The marks of a test depend on its other variants: see other_ways.py.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    chosen, others = [], []
    for item in items:
        is_wanted = config.option.share is None or is_in_share(item.nodeid, config.option.share)
        if is_wanted and not is_in_share(item.nodeid, config.option.without_share):
            chosen.append(item)
        else:
            others.append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = sorted(chosen, key=lambda item: config.option.files.index(_file_of(item.nodeid)))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> bool | None:
    """Pass over a test that is too late. A skip would count as a failure: see no_skips.py."""
    if time.time() > item.config.option.begin_before:
        return True
    return None


class _LeftOut:
    """Reports the tests that were collected and never begun."""

    def __init__(self) -> None:
        self._collected: set[str] = set()
        self._begun: set[str] = set()

    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        self._collected.update(ids)

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._begun.add(nodeid)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        counts = Counter(map(_file_of, self._collected - self._begun))
        if counts:
            terminalreporter.section(f"left out for lack of time: {counts.total()} of {len(self._collected)} tests")
            for file, count in sorted(counts.items()):
                terminalreporter.line(f"{file}: {count}")


def _file_of(test_id: str) -> str:
    return test_id.partition("::")[0]
