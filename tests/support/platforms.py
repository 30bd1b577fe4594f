"""Which tests run on Windows and macOS, and why the others in their files do not. `scripts/portable.py` runs them.

Names are relative to `tests`. A name without brackets stands for all parameters of a test.
"""

from __future__ import annotations

import ctypes
import signal
import sys
from collections.abc import Mapping
from pathlib import Path

__all__ = ["EXCLUDED", "FILES", "KILLED", "QUICK", "is_excluded", "open_to_all"]

KILLED = signal.SIGTERM if sys.platform == "win32" else -signal.SIGKILL
"""The return code of a process after `mpreg_lab.system.processes.kill`."""

FILES = (
    "cluster/processes/test_processes.py",
    "cluster/futures/test_futures.py",
    "cluster/futures/test_executor.py",
    "cluster/runs/test_store.py",
    "cluster/memory/test_memory_limit.py",
    "cluster/processes/test_standalone.py",
    "stored",
    "system",
    "transport/test_websocket.py",
    "input/test_terminal.py",
    "cli/test_cli.py",
)

QUICK = (
    "system",
    "cluster/processes/test_processes.py::test_a_lost_step_names_its_node_and_a_retry_runs_on_another_one",
    "cluster/processes/test_processes.py::test_when_the_parent_ends_no_node_is_left[SIGKILL-True]",
    "stored/test_formats.py",
)
"""The part that CI runs with Wine."""

_GLIBC = (
    "cluster/processes/test_processes.py::test_nodes_return_free_memory_to_the_system",
    "cluster/processes/test_processes.py::"
    "test_a_step_that_holds_the_gil_delays_neither_new_functions_nor_the_restart_of_other_nodes",
)
_TEMPLATE = ("system/test_forks.py::test_the_first_parallel_map_starts_the_template_before_it_imports_the_cluster",)
_OF_LINUX = (
    "system/test_directory.py::test_a_path_that_is_longer_than_the_buffer_is_whole",
    "system/test_directory.py::test_a_removed_directory_raises",
    "system/test_directory.py::test_it_does_not_call_getcwd_which_releases_the_gil",
    "system/test_machine.py::test_empty_files_of_a_process_are_no_error",
    "system/test_machine.py::test_statistics_without_a_limit_or_a_number_change_nothing",
    "system/test_machine.py::test_the_limit_of_a_hidden_parent_counts_in_version_1",
    "system/test_machine.py::test_the_peak_is_found_after_any_number_of_groups",
    "system/test_machine.py::test_the_peak_is_unknown_if_a_file_is_refused_or_lacks_it",
)

EXCLUDED: Mapping[str, Mapping[str, tuple[str, ...]]] = {
    "Windows": {
        "It has no pseudo-terminals": (
            "cli/test_cli.py::test_a_terminal_shows_the_progress_of_each_node_until_the_end",
        ),
        "It has no forks": (
            "cluster/processes/test_processes.py::test_a_forked_child_ends_with_its_function",
            "cluster/processes/test_processes.py::test_nodes_exit_with_their_parent_even_if_a_fork_of_it_survives",
        ),
        "It has no limit on the size of files, no modes and no /dev/fd": (
            "input/test_failed_writes.py::test_no_export_destroys_a_file_on_a_full_disk",
            "input/test_failed_writes.py::test_a_replaced_file_keeps_its_links_and_its_mode",
            "input/test_failed_writes.py::test_a_pipe_receives_the_text",
        ),
        "It has no sessions": (
            "cluster/processes/test_processes.py::test_an_interrupt_from_the_terminal_does_not_reach_nodes",
        ),
        "It has no glibc": _GLIBC,
        "It has neither /proc nor the getcwd of Linux": _OF_LINUX,
        "Its nodes start without a template": _TEMPLATE,
    },
    "Wine": {
        "It does not report that a process is suspended": (
            "cluster/processes/test_processes.py::test_a_paused_node_continues_after_resume",
        ),
        "Its file operations are slow, so they take minutes": (
            "stored/test_several_programs.py::test_many_programs_write_read_and_die_at_the_same_time",
            "stored/test_several_programs.py::test_many_large_results_are_saved_and_loaded_with_few_open_files",
        ),
        "It reports the processor time of the caller for every process, so a paused node seems to be busy": (
            "cluster/processes/test_processes.py::test_a_node_that_was_lost_during_a_pause_can_be_used_as_soon_as_it_is_resumed",
        ),
    },
    "macOS": {
        "It has neither /proc nor the getcwd of Linux": _OF_LINUX,
        "It has no glibc": _GLIBC,
        "Its nodes start without a template": _TEMPLATE,
        "It has no shared memory for values": (
            "cluster/processes/test_processes.py::test_a_node_keeps_a_received_result_only_if_several_steps_need_it",
            "system/test_sections.py::test_shared_memory_outlives_its_writer_and_is_copied_only_on_write",
            "system/test_sections.py::test_a_large_result_reaches_another_node_and_the_client_in_shared_memory",
        ),
        "psutil lists no mapped files there": (
            "stored/test_several_programs.py::test_loaded_results_keep_no_files_open",
        ),
    },
}
"""For each system, the reasons and their tests. Those of Windows also apply to Wine."""


def open_to_all(path: Path) -> None:
    """Let all users read and write a file or folder."""
    if sys.platform == "win32":
        descriptor, api = ctypes.c_void_p(), ctypes.WinDLL("advapi32")
        assert api.ConvertStringSecurityDescriptorToSecurityDescriptorW(
            "D:(A;OICI;FA;;;WD)", 1, ctypes.byref(descriptor), None
        )
        assert api.SetFileSecurityW(str(path), 4, descriptor)
    else:
        path.chmod(0o777)


def _systems() -> tuple[str, ...]:
    if sys.platform == "win32":
        return ("Windows", "Wine") if hasattr(ctypes.WinDLL("ntdll"), "wine_get_version") else ("Windows",)
    return ("macOS",) if sys.platform == "darwin" else ()


_HERE = {f"tests/{name}" for system in _systems() for names in EXCLUDED[system].values() for name in names}


def is_excluded(test: str) -> bool:
    """Return whether the test with this id of pytest cannot run on this system."""
    return test in _HERE or test.partition("[")[0] in _HERE
