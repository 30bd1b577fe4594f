"""Only the package `system` knows the differences between operating systems."""

import re
from pathlib import Path

import pytest

from tests.architecture.imports import read_tree

ROOT = Path(__file__).parents[2] / "mpreg_lab"
SPECIFIC = re.compile(
    r"""
    \bsys\.platform\b | \bos\.name\b | \bplatform\.(system|win32_ver|mac_ver|uname)\b
    | \b(import|from)\ (fcntl|msvcrt|winreg|_winapi|resource|termios|pwd|grp|select)\b
    | \b(hasattr|getattr)\((os|signal|select),\ ["']
    | \bos\.(kill|killpg|fork|gete?uid|getpgrp|setsid|sysconf|sched_\w+|memfd_create|pread|preadv|pwrite|pwritev)\(
    | \bos\.(environb|register_at_fork)\b | \bsignal\.SIG(?!INT\b|TERM\b|_)
    | \b(start_new_session|pass_fds|creationflags)= | \.(add_signal_handler|st_uid)\b | \bctypes\.(CDLL|WinDLL|windll)\b
    | ["']/(proc|sys|dev|var|tmp)\b
    | \bsystem\.windows\b | \bsystem\ import\ .*\bwindows\b
    """,
    re.VERBOSE,
)


def test_no_other_module_depends_on_the_operating_system():
    found = [
        f"{module.path}:{number}: {line.strip()}"
        for module in read_tree(ROOT).values()
        if module.unit != "system"
        for number, line in enumerate(module.text.splitlines(), 1)
        if SPECIFIC.search(line)
    ]

    assert found == [], "add a function to mpreg_lab/system"


@pytest.mark.parametrize(
    "line",
    [
        'if sys.platform == "win32":',
        "import fcntl",
        'hasattr(os, "fork")',
        "os.kill(pid, 0)",
        "signal.SIGKILL",
        'Path("/proc/self")',
        "from mpreg_lab.system.windows import files",
    ],
)
def test_such_a_line_would_be_found(line: str):
    assert SPECIFIC.search(line)
