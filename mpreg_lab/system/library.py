"""Load psutil on first use. It is installed with this package, except on Linux and in a browser tab."""

from __future__ import annotations

import functools
from typing import Any

from mpreg_lab.errors import MissingLibraryError


@functools.cache
def psutil(needed_for: str = "") -> Any:
    """Return the module, or None if it is missing.

    Args:
        needed_for: What cannot do without it. MissingLibraryError is then raised instead.
    """
    try:
        import psutil
    except ImportError:
        if needed_for:
            raise MissingLibraryError(f"{needed_for} needs psutil here. Install it: pip install psutil") from None
        return None
    return psutil
