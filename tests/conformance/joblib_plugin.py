"""Pytest plugin: the tests of the installed joblib use the backend "mpreg" wherever they would use "loky".

`python -m tests.conformance.joblib_plugin` runs them. It takes `--nodes threads` and the options of pytest.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator

import joblib
import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.cluster.joblib_backend import MpregBackend

_OF_LOKY = "It tests loky itself, which it names in its code."
_MEMORY_MAPS = "It expects the temporary files of joblib's processes. A cluster passes large arrays as read-only views."
_NESTED_THREADS = "It expects threads for a Parallel call inside a task. A cluster runs it sequentially."
_INITIALIZER = "`initializer` is an option of joblib's process pools. The backend says that it does not call it."
NOT_APPLICABLE = {
    "test_auto_memmap_on_arrays_from_generator": _MEMORY_MAPS,
    "test_memmapping_leaks": _MEMORY_MAPS,
    "test_nested_backend_context_manager": _NESTED_THREADS,
    "test_nested_parallelism_limit": _NESTED_THREADS,
    "test_initializer_context": _INITIALIZER,
    "test_initializer_parallel": _INITIALIZER,
    "test_initializer_reused": _OF_LOKY,
    "test_initializer_not_reused": _OF_LOKY,
    "test_loky_reuse_workers": _OF_LOKY,
    "test_threadpool_limitation_in_child_context": _OF_LOKY,
    "test_threadpool_limitation_in_child_override": _OF_LOKY,
    "test_threadpool_limitation_in_child_loky": "It expects the numbers of native threads that loky computes.",
    "test_backend_hinting_and_constraints": "It expects that the default backend is loky.",
    "test_effective_n_jobs_None": "It expects one job by default. A cluster uses all slots, as Dask's backend does.",
    "test_error_capture": "It reads the private pool of a backend, and expects that an error replaces it.",
    "test_multiple_generator_call_separated_gc": "It expects that loky's shared pool ends with an unfinished call.",
    "test_nested_parallel_warnings": "It expects the warnings of joblib's process pools about their own limits.",
    "test_nested_loop[back_compat_backend-loky]": "The inner call runs in a process of loky, without this package.",
    "test_parallel_thread_limit": "It needs an extension that the wheel of joblib does not contain.",
    "test_dask_backend_when_dask_not_installed": "It needs an environment without Dask.",
    "test_backend_no_multiprocessing": "It needs a Python without multiprocessing.",
}
"""Tests that use private behaviour of joblib's own backends, or that cannot run, and the reasons."""

_SCRIPTS = ("UNPICKLABLE_CALLABLE_SCRIPT_TEMPLATE_NO_MAIN", "UNPICKLABLE_CALLABLE_SCRIPT_TEMPLATE_MAIN")
"""The variables of the test module with the programs that it runs in new processes."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--nodes", choices=("threads", "processes"), default="processes")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    kept = [
        item
        for item in items
        if NOT_APPLICABLE.keys().isdisjoint((item.name, item.originalname)) and _use_our_backend(item)
    ]
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = kept


def _use_our_backend(item: pytest.Item) -> bool:
    """Replace "loky" in the parameters of a test. Return False if the test is only about other backends."""
    parameters = _parameters(item)
    backends = {name: value for name, value in parameters.items() if name.endswith("backend")}
    if "mpreg" in backends.values():
        return False  # The same test exists with "loky".
    parameters.update({name: "mpreg" for name, value in backends.items() if value == "loky"})
    return not backends or any(value in ("loky", None) or type(value) is MpregBackend for value in backends.values())


@pytest.fixture(scope="session", autouse=True)
def _cluster(request: pytest.FixtureRequest) -> Iterator[None]:
    # Tests compare the type of a backend with what is registered, which is otherwise a function.
    joblib.register_parallel_backend("mpreg", MpregBackend)
    with LocalCluster(2, slots=2, processes=request.config.option.nodes == "processes", store=""):
        yield


@pytest.fixture(autouse=True)
def _our_backend(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the backend the default of tests that name none, and give a cluster to the programs of tests."""
    if "mpreg" not in _parameters(request.node).values():
        monkeypatch.setattr(joblib.parallel, "DEFAULT_BACKEND", "mpreg")
    processes = request.config.option.nodes == "processes"
    launch = f"import mpreg_lab\ncluster = mpreg_lab.LocalCluster(1, slots=2, processes={processes}, store='')\n"
    for name in _SCRIPTS:
        monkeypatch.setattr(request.module, name, launch + getattr(request.module, name))


def _parameters(item: pytest.Item) -> dict[str, object]:
    return item.callspec.params if hasattr(item, "callspec") else {}


if __name__ == "__main__":
    # The settings of this project do not apply to the tests of another one.
    options = ["-q", "-c", os.devnull, "-p", "no:cacheprovider", "--timeout=60", "--disable-warnings", "--tb=short"]
    options += ["-o", "asyncio_default_fixture_loop_scope=function"]
    suite = ["-p", "tests.conformance.joblib_plugin", "--pyargs", "joblib.test.test_parallel"]
    sys.exit(pytest.main([*options, *suite, *sys.argv[1:]]))
