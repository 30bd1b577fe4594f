"""JAX. Each option has a value for the process, which `with` replaces for one thread. Its objects need no rules."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import Any

from mpreg_lab.values.inspection.libraries import PLAIN_OPTIONS, changed_options, imported

_DEFAULTS = {
    "enable_x64": False,
    "default_matmul_precision": None,
    "default_prng_impl": "threefry2x32",
    "threefry_partitionable": True,
    "numpy_rank_promotion": "allow",
    "numpy_dtype_promotion": "standard",
    "debug_nans": False,
    "debug_infs": False,
    "disable_jit": False,
}
"""The options that change results or exceptions."""
_DEFAULTS_BEFORE_0_5 = _DEFAULTS | {"threefry_partitionable": False}


@cache  # A node asks for each item of a loop.
def _states_in(config: Any) -> dict[str, Any]:
    return {name: getattr(config, name) for name in _DEFAULTS if hasattr(config, name)}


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
    """Return the settings of the current thread that differ from those of the process.

    The changed options of the process follow under other names, only for cache keys. As settings of a thread, they
    would outrank a `jax.config.update` in the step.
    """
    states = _states_in(imported("jax._src.config"))
    of_process = options()
    of_thread = {name: states[name].value for name, value in of_process.items() if states[name].value != value}
    is_old = getattr(imported("jax"), "__version_info__", (0, 5)) < (0, 5)
    changed = changed_options(of_process, _DEFAULTS_BEFORE_0_5 if is_old else _DEFAULTS)
    return of_thread | {f"jax_{name}": value for name, value in changed.items()}


def setter_of(wanted: Mapping[str, Any], **_: bool) -> Callable[[], object]:
    """Return a function that applies the result of `settings` to the current thread."""
    return partial(use_settings, wanted)


def use_settings(wanted: Mapping[str, Any]) -> None:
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
