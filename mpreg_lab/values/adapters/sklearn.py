"""scikit-learn. Each thread has its own configuration. Its trees of neighbours count their queries."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from mpreg_lab.values.copies.class_rules import Rules
from mpreg_lab.values.inspection.libraries import imported


def rules_for(kind: type) -> Rules | None:
    """Return the rules for `KDTree` and `BallTree`."""
    is_tree = kind.__module__.startswith("sklearn.neighbors.") and hasattr(kind, "get_n_calls")
    return Rules(lasting=lambda tree: tuple(tree.get_arrays())) if is_tree else None


def starts_anew(model: Any) -> bool:
    """Whether a value is a model whose next fit does not depend on the last one."""
    if not hasattr(type(model), "fit") or hasattr(model, "partial_fit"):
        return False
    return not any(value for name, value in model.get_params().items() if name.endswith("warm_start"))


def settings() -> dict[str, Any]:
    """Return the settings of the current thread that differ from their defaults."""
    if (module := imported("sklearn._config")) is None or (config := module.get_config()) == module._global_config:
        return {}
    return {name: value for name, value in config.items() if value != module._global_config.get(name)}


def setter_of(wanted: Mapping[str, Any], **_: bool) -> Callable[[], object]:
    """Return a function that applies the result of `settings` to the current thread."""
    if wanted or (module := imported("sklearn._config")) is None:
        return partial(use_settings, wanted)
    # A thread without a configuration gets the default one. Comparing it would take longer than a brief item.
    of_thread: dict[str, Any] = vars(module._threadlocal)
    return of_thread.clear


def use_settings(wanted: Mapping[str, Any]) -> None:
    """Apply the result of `settings` to the current thread."""
    if (module := imported("sklearn._config")) is None:
        return
    config = module._global_config
    if wanted:
        config = {name: wanted.get(name, default) for name, default in config.items()}
    if getattr(module._threadlocal, "global_config", None) != config:  # `get_config` would copy it.
        # `set_config` imports a module, which fails while another step is importing scikit-learn.
        module._threadlocal.global_config = dict(config)
