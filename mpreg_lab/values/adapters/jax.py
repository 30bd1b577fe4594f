"""JAX. Each option has a value for the process, which `with` replaces for one thread. Its objects need no rules."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.values.inspection.libraries import PLAIN_OPTIONS, imported

_OPTIONS = (
    *("enable_x64", "default_matmul_precision", "default_prng_impl", "threefry_partitionable"),
    *("numpy_rank_promotion", "numpy_dtype_promotion", "debug_nans", "debug_infs", "disable_jit"),
)
"""Those that change results or exceptions."""
_thread = runtime.local()


def _states() -> dict[str, Any]:
    config = imported("jax._src.config")
    return {name: getattr(config, name) for name in _OPTIONS if hasattr(config, name)}


def options() -> dict[str, Any]:
    """Return the options of the process."""
    found = {}
    for name, state in _states().items():
        value = state.get_global() if hasattr(state, "get_global") else state.value  # Before JAX 0.4.36
        if isinstance(value, PLAIN_OPTIONS):
            found[name] = value
    return found


def use_options(jax: Any, wanted: Mapping[str, Any], before: Mapping[str, Any]) -> None:
    """Apply those of the `options` that differ from earlier ones. Others stay as steps have left them."""
    for name, value in wanted.items():
        if name in before and value != before[name]:
            jax.config.update(f"jax_{name}", value)


def settings() -> dict[str, Any]:
    """Return the settings of the current thread that differ from those of the process."""
    states = _states()
    return {name: states[name].value for name, value in options().items() if states[name].value != value}


def use_settings(wanted: Mapping[str, Any], **_: bool) -> None:
    """Apply the result of `settings` to the current thread."""
    if (entered := vars(_thread).pop("entered", None)) is not None:
        entered.close()
    if wanted:
        _thread.entered = ExitStack()
        for name, state in _states().items():
            if name in wanted:
                _thread.entered.enter_context(state(wanted[name]))
