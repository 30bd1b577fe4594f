"""Pytest plugin: the three tiers of tests, which folders and marks select.

    pytest                the unit tests, the central integration tests, and the journeys through the README
    pytest --runslow      also the other integration tests, and the tests with the mark `slow`
    pytest --runweekly    also the tests with the mark `weekly`

The mark `weekly_except(*ids)` makes the other cases of a parametrized test weekly.

A file that is named on the command line runs whole. A named folder of integration tests needs no flag either, except
for its slow and weekly tests. No tier has the folder `models`, which needs downloads.
"""

from __future__ import annotations

from collections.abc import Generator
from pathlib import Path

import pytest

INTEGRATION = (
    *("benchmarks", "browser", "browser_tab", "client", "cluster", "conformance", "docs", "examples", "mpreg"),
    *("notebook", "oracle", "promises", "scripts", "simulation", "stored"),
)
"""The folders in `tests` whose tests get the mark `integration`. They start clusters, kernels or other programs."""
CENTRAL = (
    "client/runs/test_run.py",
    "client/test_clients.py",
    "client/test_sent_calls.py",
    "client/test_verbs.py",
    "cluster/cache/test_cache.py",
    "cluster/faults/test_faults.py",
    "cluster/futures/test_futures.py",
    "cluster/processes/test_slow_link.py",
    "cluster/runs/test_rerun.py",
    "cluster/sending/test_placement.py",
    "cluster/test_local.py",
    "docs/test_settings.py",
    "examples/test_data_pipeline.py",
    "examples/test_ml_inference.py",
    "examples/test_monitoring.py",
    "examples/test_order_processing.py",
    "notebook/display/test_run_display.py",
    "notebook/lineage/test_cell_names.py",
    "notebook/magics/test_load_cell.py",
    "notebook/magics/test_magics.py",
    "notebook/parallel/test_parallel_magic.py",
    "notebook/stages/test_items.py",
    "notebook/widgets/test_run_view.py",
    "notebook/workflow/test_placement.py",
    "notebook/workflow/test_plain_python.py",
    "simulation/test_latency.py",
    "simulation/test_load.py",
)
"""The files in those folders that count as unit tests: ordinary clients, clusters, magics and examples."""
_MOST_WORKERS = 8
"""Each worker imports all libraries, and starts nodes of its own."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--runslow", action="store_true", help="also run the integration tests and the slow tests")
    parser.addoption("--runweekly", action="store_true", help="run all tests, also the weekly ones")


@pytest.hookimpl(wrapper=True)  # Before xdist reads its options.
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, int, int]:
    _choose_workers(config)
    return (yield)


def _choose_workers(config: pytest.Config) -> None:
    """Run a whole tier in parallel, unless `-n` is given. In `addopts`, that would need xdist for users' tests too."""
    option = config.option
    if not config.pluginmanager.hasplugin("xdist") or hasattr(config, "workerinput"):
        return
    # Workers can neither print to the terminal nor stop at a breakpoint.
    is_debugging = option.keyword or option.trace or option.capture == "no"
    if option.numprocesses is None and not option.file_or_dir and not is_debugging:
        option.numprocesses = "auto"
        option.maxprocesses = option.maxprocesses or _MOST_WORKERS
    if option.numprocesses and option.dist == "no":
        # The tests of a file share their clusters, and consecutive files share a browser.
        option.dist = "loadfile"
        option.loadscopereorder = False


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not even import the integration tests, which would take longer than many unit tests."""
    # pytest does not ask about the paths of the command line, or about their parents.
    if collection_path == config.rootpath / "tests" / "models":
        return True
    if "slow" not in _marks_left_out(config) or not _is_integration(collection_path, config):
        return None
    if any(collection_path.is_relative_to(path) and _is_in_integration_folder(path, config) for path in _named(config)):
        return None
    return True


@pytest.hookimpl(tryfirst=True)  # Before `-m` reads the marks.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    named = _named(config)
    paths = {item.path for item in items}
    whole = {path for path in paths if path.resolve() in named}
    integration = {path for path in paths if _is_integration(path, config)}
    _mark_weekly_cases(items, config)
    marks = _marks_left_out(config)
    chosen, left_out = [], []
    for item in items:
        if item.path in integration:
            item.add_marker("integration")
        if item.path in whole or not any(map(item.get_closest_marker, marks)):
            chosen.append(item)
        else:
            left_out.append(item)
    items[:] = chosen
    config.hook.pytest_deselected(items=left_out)


def _mark_weekly_cases(items: list[pytest.Item], config: pytest.Config) -> None:
    wanted, found = set(), set()
    for item in items:
        if mark := item.get_closest_marker("weekly_except"):
            cases = {f"{item.nodeid.partition('[')[0]}[{case}]" for case in mark.args}
            wanted |= cases
            found.add(item.nodeid)
            if item.nodeid not in cases:
                item.add_marker("weekly")
    has_single_cases = config.getoption("lf", False) or any("[" in argument for argument in config.args)
    # After a case was renamed, the whole test would silently be weekly.
    if wanted - found and not has_single_cases:
        raise pytest.UsageError(f"weekly_except names cases that do not exist: {', '.join(sorted(wanted - found))}")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, exitstatus: int, config: pytest.Config) -> None:
    marks = _marks_left_out(config)
    if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and marks and not config.option.markexpr:
        flag = "--runslow" if "slow" in marks else "--runweekly"
        terminalreporter.write_line(f"No test was selected. {flag} adds those of the next tier.")


def _marks_left_out(config: pytest.Config) -> tuple[str, ...]:
    if config.getoption("runweekly", False):
        return ()
    if config.getoption("runslow", False):
        return ("weekly",)
    return ("slow", "weekly")


def _named(config: pytest.Config) -> set[Path]:
    return {(config.invocation_params.dir / argument.partition("::")[0]).resolve() for argument in config.args}


def _is_integration(path: Path, config: pytest.Config) -> bool:
    """Return whether a file or folder has nothing but integration tests."""
    has_central_tests = any((config.rootpath / "tests" / name).is_relative_to(path) for name in CENTRAL)
    return _is_in_integration_folder(path, config) and not has_central_tests


def _is_in_integration_folder(path: Path, config: pytest.Config) -> bool:
    return any(path.is_relative_to(config.rootpath / "tests" / folder) for folder in INTEGRATION)
