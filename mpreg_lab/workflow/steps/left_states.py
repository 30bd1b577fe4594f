"""The states in which a step has left the global generators, as part of its findings.

They are plain data and no pickle, because a step can print any text, including that of findings.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterable
from contextlib import suppress

import msgspec

from mpreg_lab.support.global_generators import GLOBAL_GENERATORS


def present_states(modules: Iterable[str]) -> tuple[tuple[str, bytes], ...]:
    """Return the states of some generators, each after the name of its module."""
    found = []
    for name in sorted(modules):
        state = GLOBAL_GENERATORS[name].state(sys.modules[name])
        with suppress(OverflowError):  # Another bit generator of NumPy has larger numbers. The cell then warns.
            found.append((name, msgspec.msgpack.encode(state, enc_hook=lambda array: array.tolist())))
    return tuple(found)


def restore_state(name: str, state: bytes) -> None:
    """Give a generator of this process one of these states."""
    module = importlib.import_module(name)
    generator = GLOBAL_GENERATORS[name]
    generator.restore(module, generator.from_lists(module, msgspec.msgpack.decode(state)))
