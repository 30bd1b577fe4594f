"""Finds the shell of the notebook in which this program runs, without importing IPython elsewhere."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell


def notebook_shell() -> InteractiveShell | None:
    """Return the shell of a notebook, whose outputs can be updated. None in a terminal or a script."""
    if "IPython" not in sys.modules:
        return None
    from IPython.core.getipython import get_ipython

    shell = get_ipython()
    return None if getattr(shell, "kernel", None) is None else shell
