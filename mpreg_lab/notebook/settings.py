"""The defaults of magics, which `%mpreg config` changes until the kernel is restarted."""

from __future__ import annotations

import argparse
from types import SimpleNamespace

from mpreg_lab.errors import MagicError

from .command_line import Parameter, delay, identifier, seconds, whole

NONE = "none"
"""The word for no value, in settings whose default is no value."""

SETTINGS = {
    "cluster": Parameter("lab", "the cluster, by name or variable. none: the newest"),
    "timeout": Parameter("60", "seconds after which runs are cancelled", read=seconds),
    "retries": Parameter("2", "for steps without retries(n)", read=whole, default=0),
    "backoff": Parameter("0.5", "seconds before the first of these retries", read=delay, default=0.0),
    "view": Parameter(
        "plain", "how a cell shows its run: live, plain or none", choices=("live", "plain", "none"), default="live"
    ),
    "finished": Parameter(
        "folded", "the view of a finished run: open or folded", choices=("open", "folded"), default="open"
    ),
    "variable": Parameter("run", "the variable for runs of cells without -o", read=identifier),
    "assign": Parameter("off", "whether cells assign their variables: on or off", choices=("on", "off"), default="on"),
    "graph": Parameter("on", "whether parallel cells have --graph: on or off", choices=("on", "off"), default="off"),
    "mask": Parameter("off", "whether views and reports hide secrets: on or off", choices=("on", "off"), default="on"),
    "prepare": Parameter(
        "off", "whether the first nodes are prepared in the background: on or off", choices=("on", "off"), default="on"
    ),
}
"""The settings. The placeholder of each is an example."""

current = SimpleNamespace(**{key: setting.default for key, setting in SETTINGS.items()})
"""The value of each setting."""


def change(key: str, word: str) -> None:
    """Change one setting."""
    setting = setting_of(key)
    try:
        value = None if setting.default is None and word.lower() == NONE else setting.convert(word)
    except argparse.ArgumentTypeError as exc:
        example = f"%mpreg config {key} {setting.placeholder}"
        raise MagicError(f"%mpreg config {key}: {exc}. Write, for example: {example}") from exc
    _set(key, value)


def reset(key: str | None = None) -> None:
    """Reset one setting, or all, to the default."""
    for name in SETTINGS if key is None else (key,):
        _set(name, setting_of(name).default)


def _set(key: str, value: object) -> None:
    if key == "mask" and value != current.mask:
        from mpreg_lab.workflow.steps import masking  # `%load_ext` needs no workflows.

        masking.is_on = value == "on"
    setattr(current, key, value)


def setting_of(key: str) -> Parameter:
    """The setting of that name."""
    if key not in SETTINGS:
        from mpreg_lab.workflow.plan import did_you_mean  # `%load_ext` needs no workflows.

        raise MagicError(f"there is no setting {key!r}. {did_you_mean(key, SETTINGS, 'Settings: ')}")
    return SETTINGS[key]


def word(value: object) -> str:
    """The word that gives a setting this value."""
    return NONE if value is None else f"{value:g}" if isinstance(value, float) else str(value)
