"""Create the classes that are received as code. Each starts without attributes, because these can refer to it.

The code that ran when the class was defined, such as `__init_subclass__`, does not run again. It would find an empty
class, and its effects are part of the attributes anyway.
"""

from __future__ import annotations

import types
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager, suppress
from enum import Enum
from typing import Any

import msgspec

from mpreg_lab.values.copies.reducers import attributes_of, content_of, set_attributes

Namespace = dict[str, Any]


def empty_class(as_code: Container[type], meta: Any, name: str, bases: tuple[Any, ...], namespace: Namespace) -> type:
    """Create a class without its attributes.

    Args:
        as_code: The classes that were sent or received as code.
    """
    return _new_class(as_code, meta, name, bases, {}, lambda body: body.update(namespace))


def empty_struct(
    as_code: Container[type],
    meta: Any,
    name: str,
    bases: tuple[Any, ...],
    namespace: Namespace,
    fields: dict[str, Namespace],
    options: Namespace,
    has_post_init: bool,
) -> type:
    """Create a subclass of `msgspec.Struct` with what cannot be added later. The types of its fields can."""
    members = {field: msgspec.field(**arguments) for field, arguments in fields.items()}
    members["__annotations__"] = dict.fromkeys(fields, Any)
    if has_post_init:
        members["__post_init__"] = lambda self: self.__post_init__()  # msgspec keeps the function that it finds now.
    made = _new_class(as_code, meta, name, bases, options, lambda body: body.update(namespace | members))
    for placeholder in members.keys() - fields:
        delattr(made, placeholder)
    return made


def _new_class(
    as_code: Container[type],
    meta: Any,
    name: str,
    bases: tuple[Any, ...],
    options: Namespace,
    fill: Callable[[Namespace], object],
) -> type:
    known = next(base for base in meta.__mro__ if base not in as_code and issubclass(base, type))
    with _without_subclass_hooks(as_code, name, types.resolve_bases(bases)):
        if known is meta:
            return types.new_class(name, bases, {"metaclass": meta, **options}, fill)
        resolved = types.resolve_bases(bases)
        body = known.__prepare__(name, resolved, **options)
        fill(body)
        if resolved is not bases:
            body["__orig_bases__"] = bases
        made: type = known.__new__(meta, name, resolved, body, **options)
        return made


@contextmanager
def _without_subclass_hooks(as_code: Container[type], name: str, bases: tuple[type, ...]) -> Iterator[None]:
    owners = {owner for base in bases for owner in base.__mro__ if owner in as_code}
    hooks = {owner: vars(owner)["__init_subclass__"] for owner in owners if "__init_subclass__" in vars(owner)}
    for owner, hook in hooks.items():

        def skip(kind: type, hook: Any = hook, /, **options: Any) -> None:
            if kind.__name__ != name:  # A step on another thread defines a class.
                hook.__get__(None, kind)(**options)

        type.__setattr__(owner, "__init_subclass__", classmethod(skip))
    try:
        yield
    finally:
        for owner, hook in hooks.items():
            type.__setattr__(owner, "__init_subclass__", hook)


def ordered_attributes(kind: type, attributes: Namespace) -> Namespace:
    """Restore the order of class attributes, which cloudpickle sorts, and those that equal an inherited one."""
    return {
        name: attributes.get(name, value)
        for name, value in vars(kind).copy().items()
        if name in attributes
        or (not name.startswith("_") and any(vars(base).get(name, base) is value for base in kind.__bases__))
    } | attributes


# --- enums --------------------------------------------------------------------------------------------------------
# cloudpickle creates the members from their values. That omits their attributes, aliases and flags with several bits,
# and fails if the class has a `__new__` of its own.

_Member = tuple[str, Any, tuple[Any, ...]]
"""The name and the value of a member, and the arguments for the constructor of its data type."""


def members_of(kind: Any) -> tuple[Any, list[_Member]]:
    """Return the built-in data type of an enum, and its members."""
    native = next(base for base in kind._member_type_.__mro__ if not _is_python_class(base))
    return native, [(name, member._value_, content_of(native, member)) for name, member in kind.__members__.items()]


def _is_python_class(kind: type) -> bool:
    return not isinstance(vars(kind).get("__new__"), types.BuiltinFunctionType)


def empty_enum(
    as_code: Container[type],
    meta: Any,
    name: str,
    bases: tuple[Any, ...],
    namespace: Namespace,
    native: Any,
    members: list[_Member],
) -> type:
    """Create an enum whose members have only their names and values."""
    todo = iter(members)

    def new(kind: type, *_given: Any) -> Any:
        value, args = next(todo)[1:]
        member = native.__new__(kind, *args)
        object.__setattr__(member, "_value_", value)
        return member

    def fill(body: Namespace) -> None:
        for key, item in {**namespace, "__new__": new, "__init__": lambda *_: None}.items():
            body[key] = item
        for key, value, _ in members:
            body[key] = value if isinstance(value, int) else None

    made = _new_class(as_code, meta, name, bases, {}, fill)
    for key in ("__init__", "__new_member__", "_new_member_"):
        with suppress(AttributeError):
            type.__delattr__(made, key)
    return made


def enum_state(kind: Any, set_state: Callable[[type, Any], object], state: tuple[Namespace, Any]) -> tuple[Any, ...]:
    """Add the attributes of the members to the state that cloudpickle has found."""
    attributes = {name: value for name, value in state[0].items() if name not in kind.__members__}
    members = [(member, attributes_of(member)) for member in kind.__members__.values()]
    # A constructor can register further values for its member.
    values = [pair for pair in kind._value2member_map_.items() if kind.__members__.get(pair[1]._name_) is pair[1]]
    return set_state, (attributes, state[1]), members, values


def set_enum_state(kind: type[Enum], state: tuple[Any, ...]) -> None:
    """Restore the attributes of an enum and of its members."""
    set_state, attributes, members, values = state
    set_state(kind, attributes)
    for member, own in members:
        set_attributes(member, own)
    kind._value2member_map_.update(values)
