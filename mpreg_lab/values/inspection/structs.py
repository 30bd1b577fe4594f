"""What a subclass of `msgspec.Struct` keeps in native memory instead of in its attributes."""

from __future__ import annotations

from typing import Any

from msgspec import NODEFAULT, Struct, defstruct

from .annotations import annotations_of

_FACTORY = type(defstruct("Probe", [("items", list, [])]).__struct_defaults__[0])
"""It stands for a `default_factory`. `msgspec.structs.fields` tells that too, but fails at an undefined name."""


def struct_fields(kind: type[Struct]) -> dict[str, dict[str, Any]]:
    """Return the fields that a class defines itself, each with the arguments of `msgspec.field`."""
    names = kind.__struct_fields__
    defaults = dict(zip(reversed(names), reversed(kind.__struct_defaults__), strict=False))
    own = annotations_of(kind)
    found = {}
    for name, encoded in zip(names, kind.__struct_encode_fields__, strict=True):
        arguments: dict[str, Any] = {} if encoded == name else {"name": encoded}
        default = defaults.get(name, NODEFAULT)
        if type(default) is _FACTORY:
            arguments["default_factory"] = default.factory
        elif default is not NODEFAULT:
            arguments["default"] = default
        if name in own:
            found[name] = arguments
    return found


def struct_options(kind: type[Struct]) -> dict[str, Any]:
    """Return the keywords of its class statement. What `rename` has done is part of its fields."""
    config = kind.__struct_config__
    inherited = [base.__struct_config__ for base in kind.__bases__ if issubclass(base, Struct)]
    options = {}
    for name in dir(config):
        value = getattr(config, name)
        if not name.startswith("_") and any(getattr(each, name) != value for each in inherited):
            options[name] = value
    if config.tag is not None:
        options["tag"] = True if config.tag == kind.__qualname__ else config.tag
    elif "tag" in options:
        options["tag"] = False
    if struct_fields(kind).keys() - kind.__match_args__:
        options["kw_only"] = True
    return options
