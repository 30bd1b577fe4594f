"""A plugin for mypy that checks the fields in `msgspec.structs.replace(struct, field=value)`.

Neither msgspec nor its type hints check them. mypy itself checks `dataclasses.replace` and `_replace` of named tuples.
"""

from __future__ import annotations

from collections.abc import Callable

from mypy.expandtype import expand_type_by_instance
from mypy.maptype import map_instance_to_supertype
from mypy.meet import meet_types
from mypy.nodes import ARG_NAMED_OPT, ARG_POS
from mypy.plugin import FunctionSigContext, Plugin
from mypy.types import CallableType, FunctionLike, Instance, Type, TypeVarType, UnionType, get_proper_type


class StructPlugin(Plugin):
    """Gives `replace` a keyword parameter for each field of its struct."""

    def get_function_signature_hook(self, fullname: str) -> Callable[[FunctionSigContext], FunctionLike] | None:
        return _signature if fullname == "msgspec.structs.replace" else None


def plugin(_version: str) -> type[Plugin]:
    """Return the class of the plugin. mypy calls this."""
    return StructPlugin


def _signature(context: FunctionSigContext) -> FunctionLike:
    default = context.default_signature
    if len(context.args[0]) != 1:
        return default
    fields = _fields(context.api.get_expression_type(context.args[0][0]))
    if fields is None:
        return default
    return default.copy_modified(
        arg_names=[None, *fields],
        arg_kinds=[ARG_POS, *[ARG_NAMED_OPT] * len(fields)],
        arg_types=[default.arg_types[0], *fields.values()],
    )


def _fields(struct: Type) -> dict[str, Type] | None:
    """Return the types of the fields by name. For a union, those that all members accept. None: they are unknown."""
    struct = get_proper_type(struct)
    if isinstance(struct, TypeVarType):
        return _fields(struct.upper_bound)
    if isinstance(struct, UnionType):
        common, *others = map(_fields, struct.relevant_items())
        for other in others:
            if common is None or other is None:
                return None
            common = {name: meet_types(field, other[name]) for name, field in common.items() if name in other}
        return common
    init = struct.type.get_method("__init__") if isinstance(struct, Instance) else None
    if not isinstance(struct, Instance) or init is None or not isinstance(init.type, CallableType):
        return None
    expanded = expand_type_by_instance(init.type, map_instance_to_supertype(struct, init.info))
    parameters = zip(expanded.arg_names[1:], expanded.arg_types[1:], strict=True)
    return {name: field for name, field in parameters if name is not None}
