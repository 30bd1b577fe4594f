"""Pytest plugin: without the extra `dev`, the tests that need one of its libraries are skipped, and named.

Tests import what they need, and declare nothing. A file or a test is skipped if it fails, and its failure names a
module that is not installed. That also finds an import in a cell, on a node or in another program.

If all libraries of `dev` are installed, this plugin does nothing.
"""

from __future__ import annotations

import re
import sys
import tomllib
from collections.abc import Generator, Iterator
from importlib import metadata, util
from pathlib import Path

import pytest
from packaging.requirements import Requirement

_NO_MODULE = re.compile(r"(?:No module named|Missing optional dependency|`Import) \W{0,2}(\w+)")
"""The messages of Python and of pandas. The name may have a quote, which a report may show escaped."""


def pytest_configure(config: pytest.Config) -> None:
    project = tomllib.loads((config.rootpath / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    if not all(map(_is_installed, _libraries_of("dev", project))):
        config.pluginmanager.register(_Skipping())


def _libraries_of(extra: str, project: dict) -> Iterator[str]:
    for requirement in map(Requirement, project["optional-dependencies"][extra]):
        if requirement.name == project["name"]:
            for included in requirement.extras:
                yield from _libraries_of(included, project)
        elif requirement.marker is None or requirement.marker.evaluate():
            yield requirement.name


def _is_installed(library: str) -> bool:
    return any(metadata.distributions(name=library))


class _Skipping:
    # The wrappers are the innermost, so that `no_skips` sees their skips.
    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_make_collect_report(
        self, collector: pytest.Collector
    ) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        report = yield
        _skip_if_a_module_is_missing(report, collector)
        if report.skipped:
            _forget_module(collector.path)
        return report

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        _skip_if_a_module_is_missing(report, item)
        return report

    @pytest.hookimpl(wrapper=True, tryfirst=True)  # Below pytest's own list of what is skipped.
    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> Generator[None]:
        yield
        reports = [report for report in terminalreporter.stats.get("skipped", ()) if hasattr(report, "missing_module")]
        if not reports:
            return
        files = sum(report.when == "collect" for report in reports)
        modules = ", ".join(sorted({report.missing_module for report in reports}))
        terminalreporter.write_line(
            f"\nSkipped files: {files}, further tests: {len(reports) - files}. They need {modules}."
        )
        terminalreporter.write_line(f'To run them: {sys.executable} -m pip install -c constraints.txt -e ".[dev]"\n')


def _forget_module(path: Path) -> None:
    """Drop the half-imported module that pytest keeps. A file that imports from it would fail for another reason."""
    for name, module in sys.modules.copy().items():
        if name.endswith(path.stem) and getattr(module, "__file__", None) == str(path):
            del sys.modules[name]


def _skip_if_a_module_is_missing(
    report: pytest.CollectReport | pytest.TestReport, node: pytest.Collector | pytest.Item
) -> None:
    if not report.failed:
        return
    for module in _NO_MODULE.findall(report.longreprtext + report.capstdout + report.capstderr):
        if module not in sys.modules and util.find_spec(module) is None:
            report.outcome = "skipped"
            subject = f"{node.name} " if isinstance(node, pytest.Item) else ""
            report.longrepr = (str(node.path), (report.location[1] or 0) + 1, f"{subject}needs {module}")
            report.missing_module = module
            return
