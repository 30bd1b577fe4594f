"""scikit-learn. Each thread has its own configuration. Its objects need no rules."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from mpreg_lab.values.inspection.libraries import imported


def settings() -> dict[str, Any]:
    """Return the settings of the current thread that differ from their defaults."""
    if (module := imported("sklearn._config")) is None or (config := module.get_config()) == module._global_config:
        return {}
    return {name: value for name, value in config.items() if value != module._global_config.get(name)}


def use_settings(wanted: Mapping[str, Any], **_: bool) -> None:
    """Apply the result of `settings` to the current thread."""
    if (module := imported("sklearn._config")) is None:
        return
    config = module._global_config
    if wanted:
        config = {name: wanted.get(name, default) for name, default in config.items()}
    if getattr(module._threadlocal, "global_config", None) != config:  # `get_config` would copy it.
        # `set_config` imports a module, which fails while another step is importing scikit-learn.
        module._threadlocal.global_config = dict(config)
