"""Whether outputs may appear that depend on how long something takes."""

from __future__ import annotations

import os

SETTING = "MPREG_PROGRESS"


def is_wanted() -> bool:
    """Return whether outputs may appear because a wait takes long."""
    return os.environ.get(SETTING, "").strip().lower() not in ("off", "0", "false", "no")
