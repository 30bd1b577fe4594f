"""scikit-learn. Each thread has its own configuration. Its trees of neighbours count their queries."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from functools import cache, partial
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
    local = getattr(sys.modules.get("sklearn._config"), "_threadlocal", None)
    if getattr(local, "__dict__", None) == {}:  # The thread has not used its configuration: see `setter_of`.
        return {}
    if (sklearn := imported("sklearn")) is None:
        return {}
    defaults = _defaults(sklearn)
    return {name: value for name, value in sklearn.get_config().items() if value != defaults.get(name)}


def setter_of(wanted: Mapping[str, Any], **_: bool) -> Callable[[], object]:
    """Return a function that applies the result of `settings` to the current thread."""
    local = getattr(imported("sklearn._config"), "_threadlocal", None)
    if wanted or not hasattr(local, "__dict__"):
        return partial(use_settings, wanted)
    # A thread without a configuration gets the default one. Comparing it would take longer than a brief item.
    of_thread: dict[str, Any] = vars(local)
    return of_thread.clear


def use_settings(wanted: Mapping[str, Any]) -> None:
    """Apply the result of `settings` to the current thread."""
    if (sklearn := imported("sklearn")) is None:
        return
    present = sklearn.get_config()
    config = {**present, **_defaults(sklearn), **wanted}
    if present != config:
        sklearn.set_config(**{name: config[name] for name, value in present.items() if value != config[name]})


@cache
def _defaults(sklearn: Any) -> dict[str, Any]:
    """Return the table beside `get_config` that has the defaults. Without one, all settings count as changed."""
    names = sklearn.get_config().keys()
    variables = getattr(sklearn.get_config, "__globals__", {})
    return next((each for each in variables.values() if type(each) is dict and each.keys() == names), {})
