"""Lets the template of the nodes import libraries before it forks, so that they are imported once for all nodes."""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Sequence
from contextlib import suppress

_SAFE_TO_FORK = ("numpy", "pandas", "scipy", "sklearn")
"""Other libraries may make a random generator or open a device when they are imported. Each node imports them."""
_ARROW_ALLOCATOR = "JE_ARROW_MALLOC_CONF"


def safe_to_fork(modules: Sequence[str]) -> list[str]:
    """Return the modules that a template may import. Their submodules follow by themselves."""
    of_libraries = [name for name in modules if name.partition(".")[0] in _SAFE_TO_FORK and name.count(".") < 2]
    return of_libraries + [name for name in modules if name.startswith("mpreg_lab.")]


def preload() -> None:
    """Import the modules that the next line of the standard input names."""
    with open(0, "rb", buffering=0, closefd=False) as lines:  # Unbuffered, because other code reads the next ones.
        modules = lines.readline().decode().split()
    # pandas imports Arrow, which starts a thread for an allocator that it does not use by default.
    is_set = _ARROW_ALLOCATOR in os.environ
    os.environ.setdefault(_ARROW_ALLOCATOR, "background_thread:false")
    for name in modules:
        with suppress(Exception):  # The step that needs the module reports the error.
            importlib.import_module(name)
    if not is_set:
        del os.environ[_ARROW_ALLOCATOR]


def reseed() -> None:
    """Give a fork its own random numbers. Python does that only for the module `random`."""
    module = sys.modules.get("numpy.random")
    if module is not None:
        module.set_state(module.RandomState().get_state())  # `seed` would look like a seed of the user.
