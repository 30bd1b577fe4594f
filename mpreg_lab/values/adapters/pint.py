"""pint. Its pickles put each quantity into the application registry, whichever registry it came from.

A quantity keeps its registry in its own process, and wherever a variable of the same name has one. Elsewhere, the
application registry stands for it, and the quantities that return from there get their own registry back.
"""

from __future__ import annotations

import os
import sys
from typing import Any
from weakref import WeakKeyDictionary, WeakValueDictionary

from mpreg_lab.support.private_names import uses_private
from mpreg_lab.values.copies.class_rules import Rules
from mpreg_lab.values.inspection.libraries import own_variable

_Name = tuple[bytes, tuple[str, str] | None]
"""A token for a registry, and the module and the name of a variable that has it."""

_registries: WeakValueDictionary[bytes, Any] = WeakValueDictionary()
_names: WeakKeyDictionary[Any, _Name] = WeakKeyDictionary()
_stood_for: dict[bytes, _Name] = {}
"""The registries of other processes for which the application registry has stood."""


def rules_for(kind: type) -> Rules | None:
    """Return the rules for quantities, measurements and units."""
    names = {base.__name__ for base in kind.__mro__}
    return None if names.isdisjoint(("PlainQuantity", "PlainUnit")) else Rules(reduce=_reduce)


@uses_private("pint", "copies of quantities belong to the application registry", otherwise=NotImplemented)
def _reduce(value: Any) -> Any:
    make, args = value.__reduce__()
    registry, name = value._REGISTRY, None
    if registry is not _application_registry():
        name = _name_of(registry)
    elif len(_stood_for) == 1:
        (name,) = _stood_for.values()
    return NotImplemented if name is None else (in_registry, (name, make, *args))


def _name_of(registry: Any) -> _Name:
    if registry not in _names:
        variables = vars(sys.modules["__main__"]).copy().items()
        in_main = next((("__main__", key) for key, item in variables if item is registry and key[:1] != "_"), None)
        token, _ = _names.setdefault(registry, (os.urandom(16), own_variable(registry) or in_main))
        _registries[token] = registry
    return _names[registry]


def in_registry(name: _Name, make: Any, kind: Any, *args: Any) -> Any:
    """Create a quantity or a unit in the registry with this name. `make` creates it in the application registry."""
    token, place = name
    registry = _registries.get(token)
    if registry is None and place is not None:
        registry = getattr(sys.modules.get(place[0]), "__dict__", {}).get(place[1])
    if not isinstance(registry, sys.modules["pint"].facets.GenericPlainRegistry):
        _stood_for[token] = name
        return make(kind, *args)
    for unit in args[-1]:
        registry.get_name(unit)  # Units with a prefix are defined when they are first used.
    own = next(each for each in ("Measurement", "Quantity", "Unit") if kind.__name__.endswith(each))
    return getattr(registry, own)(*args)


def _application_registry() -> Any:
    return sys.modules["pint"].get_application_registry().get()
