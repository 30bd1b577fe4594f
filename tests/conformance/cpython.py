"""Runs `test.test_concurrent_futures` of the running Python with clusters as the executors.

Arguments select the tests whose names contain one of them. It needs a Python with its package `test`.
"""

from __future__ import annotations

import sys
import unittest
from collections.abc import Iterator
from concurrent import futures
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from tests.conformance import executors

_SUITE = "test.test_concurrent_futures"
_MODULES = ("test_as_completed", "test_deadlock", "test_process_pool", "test_shutdown", "test_thread_pool", "test_wait")
"""The others test the class Future alone, and `initializer`, an argument of the standard constructors."""
_CLASSES = ("ThreadPool", "ProcessPoolSpawn")
"""The beginnings of the names of test classes. The other start methods of processes would repeat the same tests."""

_THREADS = "It reads the private threads of the pool."
_PROCESSES = "It reads the private processes or threads of the pool."
_CONSTRUCTOR = "It tests an argument of the standard constructors."
_BROKEN = "It expects BrokenProcessPool, which ends the whole pool. A cluster fails the call with an error of its own."
NOT_APPLICABLE = {
    "test_context_manager_shutdown": "It reads the private threads or processes of the pool.",
    "test_del_shutdown": "It reads the private threads or processes of the pool.",
    "test_shutdown_no_wait": "It reads the private threads or processes of the pool.",
    "test_saturation": "It counts the private threads or processes of the pool.",
    "test_threads_terminate": _THREADS,
    "test_thread_names_assigned": _THREADS,
    "test_thread_names_default": _THREADS,
    "test_idle_thread_reuse": _THREADS,
    "test_processes_terminate": _PROCESSES,
    "test_killed_child": _PROCESSES,
    "test_idle_process_reuse_one": _PROCESSES,
    "test_idle_process_reuse_multiple": _PROCESSES,
    "test_shutdown_deadlock_pickle": _PROCESSES,
    "test_python_finalization_error": "It replaces the private function that starts the threads of the pool.",
    "test_gh105829_should_not_deadlock_if_wakeup_pipe_full": "It replaces private parts of the pool.",
    "test_hang_global_shutdown_lock": "It tests a private lock of the pools after a fork.",
    "test_traceback": "It expects the private class _RemoteTraceback.",
    "test_submit_after_interpreter_shutdown": "It expects the class name and wording of the pools' error message.",
    "ProcessPoolSpawnProcessPoolShutdownTest.test_hang_gh83386": "It skips itself, as the standard pool hangs.",
    "test_default_workers": _CONSTRUCTOR,
    "test_max_workers_negative": _CONSTRUCTOR,
    "test_max_workers_too_large": _CONSTRUCTOR,
    "test_max_tasks_per_child": _CONSTRUCTOR,
    "test_max_tasks_per_child_defaults_to_spawn_context": _CONSTRUCTOR,
    "test_max_tasks_early_shutdown": _CONSTRUCTOR,
    "test_exit_at_task_unpickle": _BROKEN,
    "test_error_at_task_unpickle": _BROKEN,
    "test_crash_at_task_unpickle": _BROKEN,
    "test_crash_during_func_exec_on_worker": _BROKEN,
    "test_crash_during_result_pickle_on_worker": _BROKEN,
    "test_error_during_result_unpickle_in_result_handler": _BROKEN,
    "test_exit_during_result_unpickle_in_result_handler": _BROKEN,
    "test_shutdown_deadlock": _BROKEN,
    "test_crash_big_data": _BROKEN,
}
"""Tests that use private behaviour of the standard executors, or what only they offer, and the reasons."""


def _use_clusters() -> None:
    """Replace the executors in the test modules. asyncio and the package keep the standard ones."""
    ours = {name: getattr(executors, name) for name in ("ThreadPoolExecutor", "ProcessPoolExecutor")}
    util = import_module(f"{_SUITE}.util")
    util.ThreadPoolMixin.executor_type = executors.ThreadPoolExecutor
    util.ProcessPoolSpawnMixin.executor_type = executors.ProcessPoolExecutor
    for name in _MODULES:
        module = import_module(f"{_SUITE}.{name}")
        module.futures = SimpleNamespace(**{**vars(futures), **ours})
        if hasattr(module, "assert_python_ok"):
            module.assert_python_ok = _run_program


def _run_program(option: str, program: str) -> Any:
    """Run the program of a test in a new process, with clusters as its executors."""
    path = f"import sys; sys.path.insert(0, {str(Path(__file__).parents[2])!r})\n"
    program = program.replace("from concurrent.futures import", f"from {executors.__name__} import")
    return import_module("test.support.script_helper").assert_python_ok(option, path + program)


def _tests() -> Iterator[unittest.TestCase]:
    for name in _MODULES:
        for title, found in vars(import_module(f"{_SUITE}.{name}")).items():
            if title.startswith(_CLASSES) and issubclass(found, unittest.TestCase):
                # Their modules have fixtures that clean up after the standard pools.
                own = type(title, (found,), {"__module__": __name__})
                for method in unittest.defaultTestLoader.getTestCaseNames(own):
                    if method not in NOT_APPLICABLE and f"{title}.{method}" not in NOT_APPLICABLE:
                        yield own(method)


def main() -> int:
    """Return 0 if all applicable tests pass."""
    try:
        import_module(f"{_SUITE}.util")
    except ImportError as error:
        sys.exit(f"{sys.executable} does not have CPython's tests ({error}). Use another Python")
    _use_clusters()
    chosen = [test for test in _tests() if any(text in test.id() for text in sys.argv[1:] or [""])]
    result = unittest.TextTestRunner(verbosity=2).run(unittest.TestSuite(chosen))
    return 0 if chosen and result.wasSuccessful() else 1


if __name__ == "__main__":
    sys.exit(main())
