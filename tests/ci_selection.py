"""Pytest plugin: runs the tests that scripts/ci_plan.py has chosen."""

from __future__ import annotations

from pathlib import Path

import pytest

from scripts.ci_plan import share_of


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--files", type=lambda text: text.split(","), help="only these files, in this order")
    parser.addoption("--share", type=int, help="only the tests of this share, or with 0 those of the core")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import the other files, which would take each process half a minute."""
    if not collection_path.match("test_*.py"):
        return None
    return collection_path.relative_to(config.rootpath).as_posix() not in config.option.files


@pytest.hookimpl(trylast=True)  # The marks of a test depend on its other variants: see other_ways.py.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    chosen, others = [], []
    for item in items:
        if config.option.share in (None, share_of(item.nodeid)):
            chosen.append(item)
        else:
            others.append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = sorted(chosen, key=lambda item: config.option.files.index(item.nodeid.partition("::")[0]))
