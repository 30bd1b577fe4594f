"""Describe the conditions of a measurement, for the line beside its table."""

from __future__ import annotations

import os
import platform

import mpreg_lab
from mpreg_lab.engine.settings.thread_pools import VARIABLES


def describe_machine() -> str:
    """Return the processors, the versions, and any limit on threads that the tools inherit."""
    versions = [f"Python {platform.python_version()}", f"mpreg_lab {mpreg_lab.__version__}"]
    limits = [f"`{name}={os.environ[name]}`" for name in VARIABLES if name in os.environ]
    return ", ".join([f"{os.cpu_count()} processors", *versions, *limits])
