"""Whether outputs may appear that depend on how long something takes."""

from __future__ import annotations

import os

SETTING = "MPREG_PROGRESS"


def is_wanted() -> bool:
    """Return whether outputs may appear because a wait takes long."""
    if setting := os.environ.get(SETTING, "").strip().lower():
        return setting not in ("off", "0", "false", "no")
    return not _is_in_nbval()


def _is_in_nbval() -> bool:
    """Return whether nbval runs this kernel, which inherits the name of the test from pytest.

    It fails a cell that has one output more than the saved notebook, and its sanitize file cannot remove outputs.
    """
    return ".ipynb::Cell " in os.environ.get("PYTEST_CURRENT_TEST", "")
