"""The options of pandas. Its private tables are faster and issue no warnings. Without them, the public way is used."""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from mpreg_lab.values.inspection.libraries import PLAIN_OPTIONS, changed_options, imported

Options = Mapping[str, Any]
_NONE: Options = MappingProxyType({})
_DESCRIPTION = re.compile(r"(?ms)^([\w.]+) .*?\[default: (.*?)\] \[currently: (.*?)\]$")
_COLUMNS_IN_KERNEL = 20
_last: tuple[Options, Options] = (_NONE, _NONE)
"""A copy of all options when they were last read, and those that differed from their defaults."""


def options() -> Options:
    """Return the options of pandas that differ from their defaults, by their full names."""
    global _last  # comparing takes a tenth of the time of reading
    tree, registered = _tables()
    if tree is None or registered is None:
        return _described_options()
    before, changed = _last
    if tree != before:
        before = _copy_of(tree)
        defaults = {name: option.defval for name, option in registered.copy().items()}
        changed = changed_options({name: _at(before, name, default) for name, default in defaults.items()}, defaults)
        _last = before, changed
    return changed


def float_format() -> Any:
    """Return the option `display.float_format`. It is a function, so it is not among the `options`."""
    tree, _ = _tables()
    if tree is None:
        return sys.modules["pandas"].get_option("display.float_format")
    return tree.get("display", _NONE).get("float_format")


def all_options() -> tuple[Options, Any]:
    """Return `options` and `float_format`."""
    return options(), float_format()


def called_to_set_option() -> tuple[Any, str]:
    """Return the module and the name of a function that `set_option` calls, and `get_option` does not.

    Replacing `set_option` itself would miss the modules that have imported it.
    """
    return sys.modules.get("pandas._config.config", sys.modules["pandas"]), "_get_registered_option"


def set_an_option_again() -> None:
    """Set an option to the value that it has. This shows whether `called_to_set_option` holds for this version."""
    pandas = sys.modules["pandas"]
    pandas.set_option("display.precision", pandas.get_option("display.precision"))


def use_options(wanted: Options) -> None:
    """Set these options of pandas, and reset all others. pandas must have been imported."""
    tree, registered = _tables()
    now = options()
    if tree is None or registered is None:
        for name in now.keys() - wanted.keys():
            sys.modules["pandas"].reset_option(name)
        for name, value in wanted.items() - now.items():
            sys.modules["pandas"].set_option(name, value)
        return
    for name in now.keys() | wanted.keys():
        # `set_option` would repeat the warnings about deprecated options that the caller has seen.
        if (option := registered.get(name)) is not None:
            value = wanted.get(name, option.defval)
            if value != now.get(name, option.defval):
                group, _, key = name.rpartition(".")
                (_at(tree, group, {}) if group else tree)[key] = value
                if option.cb is not None:
                    option.cb(name)


def use_defaults(*, of_kernel: bool) -> None:
    """Take the defaults that pandas chooses in a kernel, or in a terminal, where it leaves out columns to fit.

    They become the defaults of this process, so they are not among the `options`, and in no cache key.
    """
    global _last
    tree, registered = _tables()
    option = None if tree is None or registered is None else registered.get("display.max_columns")
    default = _COLUMNS_IN_KERNEL if of_kernel else 0
    if option is None or option.defval == default:
        return
    registered[option.key] = option._replace(defval=default)
    if tree["display"]["max_columns"] == option.defval:
        tree["display"]["max_columns"] = default
    _last = _NONE, _NONE


def _tables() -> tuple[Any, Any]:
    """Return the values of the options by their groups, and their definitions. None for one that is missing."""
    config = sys.modules.get("pandas._config.config")
    return getattr(config, "_global_config", None), getattr(config, "_registered_options", None)


def _described_options() -> Options:
    """Like `options`. Only their descriptions show the defaults."""
    if (pandas := imported("pandas")) is None:
        return _NONE
    described = _DESCRIPTION.findall(pandas.describe_option("", False))
    values = {name: pandas.get_option(name) for name, default, present in described if default != present}
    return {name: value for name, value in values.items() if isinstance(value, PLAIN_OPTIONS)}


def _copy_of(tree: Options) -> dict[str, Any]:
    return {name: _copy_of(value) if type(value) is dict else value for name, value in dict(tree).items()}


def _at(tree: Options, name: str, default: Any) -> Any:
    *groups, key = name.split(".")
    for group in groups:
        tree = tree.get(group, _NONE)
    return tree.get(key, default)
