"""Find the attributes that a subclass has, and that the pickling methods of its base class do not know.

A `requests.Session` pickles a fixed list of attributes, so an object of a subclass would lose all others.
"""

from __future__ import annotations

import dis
import inspect
from collections import OrderedDict, deque
from collections.abc import Iterator
from functools import cached_property, lru_cache
from types import CodeType, FunctionType, SimpleNamespace

from msgspec import Struct

from .libraries import is_library, module_of

_TAKING_APART = ("__reduce_ex__", "__reduce__", "__getstate__")
_KEEP_ALL = (OrderedDict, deque, set, frozenset, bytearray, SimpleNamespace, BaseException)
"""Built-in classes whose pickles have all attributes."""


def may_drop_attributes(kind: type) -> bool:
    """Whether a class inherits a way of pickling that does not look at all attributes of an object.

    Of the classes of libraries, only tables count, such as a GeoDataFrame: users set attributes on these.
    """
    base = _pickling_base(kind)
    if base is None or base is kind or base in _KEEP_ALL:
        return False
    if is_library(module_of(kind)) and not _extends_table(kind, base):
        return False
    if issubclass(kind, Struct) and not kind.__dictoffset__:
        return False  # Its base knows the fields.
    codes = [code for name in _TAKING_APART for code in _codes(vars(base).get(name))]
    # A method that reads all attributes leaves some out on purpose.
    return not any("__dict__" in code.co_names or "vars" in code.co_names for code in codes) and not (
        any("super" in code.co_names for code in codes) and _pickling_base(base, skip=1) is None
    )


@lru_cache(1024)
def is_unknown_to_base(kind: type, name: str) -> bool:
    """Whether no code of the base class sets an attribute. Otherwise, it restores it or does without it."""
    base = _pickling_base(kind) or object
    for owner in kind.__mro__:
        if owner in base.__mro__ or is_library(module_of(owner)):
            members = vars(owner).copy()
            if name in members and hasattr(type(members[name]), "__get__"):
                return False
            if any(_sets(code, name) for member in members.values() for code in _codes(member)):
                return False
    return True


def _extends_table(kind: type, base: type) -> bool:
    return module_of(base) == "pandas.core.generic" and module_of(kind).partition(".")[0] != "pandas"


def _pickling_base(kind: type, skip: int = 0) -> type | None:
    return next((base for base in kind.__mro__[skip:-1] if not vars(base).keys().isdisjoint(_TAKING_APART)), None)


def _sets(code: CodeType, name: str) -> bool:
    if name in [constant for constant in code.co_consts if type(constant) is str]:  # As for `setattr`.
        return True
    steps = dis.get_instructions(code) if name in code.co_names else ()
    return any(step.opname == "STORE_ATTR" and step.argval == name for step in steps)


def _codes(member: object) -> Iterator[CodeType]:
    if isinstance(member, property):
        yield from (*_codes(member.fget), *_codes(member.fset))
    elif isinstance(member, classmethod | staticmethod):
        yield from _codes(member.__func__)
    elif isinstance(member, cached_property):
        yield from _codes(member.func)
    elif type(member) is FunctionType:
        yield getattr(inspect.unwrap(member), "__code__", member.__code__)
