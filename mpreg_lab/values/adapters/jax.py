"""JAX. Each option has a value for the process, which `with` replaces for one thread. Its objects need no rules."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any

from mpreg_lab.values.inspection.libraries import PLAIN_OPTIONS, imported

_OPTIONS = (
    *("enable_x64", "default_matmul_precision", "default_prng_impl", "threefry_partitionable"),
    *("numpy_rank_promotion", "numpy_dtype_promotion", "debug_nans", "debug_infs", "disable_jit"),
)
"""Those that change results or exceptions."""


@cache  # A node asks for each item of a loop.
def _states_in(config: Any) -> dict[str, Any]:
    return {name: getattr(config, name) for name in _OPTIONS if hasattr(config, name)}


def options() -> dict[str, Any]:
    """Return the options of the process."""
    found = {}
    for name, state in _states_in(imported("jax._src.config")).items():
        value = state.get_global() if hasattr(state, "get_global") else state.value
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
    states = _states_in(imported("jax._src.config"))
    return {name: states[name].value for name, value in options().items() if states[name].value != value}


def use_settings(wanted: Mapping[str, Any], **_: bool) -> None:
    """Apply the result of `settings` to the current thread."""
    config = imported("jax._src.config")
    if not hasattr(config, "config_ext"):  # Earlier versions do not tell the values of threads apart.
        return
    unset = config.config_ext.unset
    for name, state in _states_in(config).items():
        if state.get_local() != (value := wanted.get(name, unset)):
            state.set_local(value)
            if (hook := getattr(state, "_update_thread_local_hook", None)) is not None:
                hook(wanted.get(name))
