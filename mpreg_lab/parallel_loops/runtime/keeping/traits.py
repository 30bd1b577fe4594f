"""What the code and the variables of a call show before it runs. The calls of a loop share it with their parts."""

from __future__ import annotations

import builtins
import re
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import NamedTuple
from weakref import WeakKeyDictionary

from mpreg_lab.engine.tracking.watch import uses_of
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.bytecode import mentions

_ASKS_USER = frozenset(("input", "getpass", "stdin", "breakpoint"))
_USES_NODES = re.compile(r"mpreg_lab\..*(parallel_|Cluster|Client|load_test|connect)")
_COMPUTES = re.compile(r"(math|cmath|itertools|heapq|bisect)\.\w+|time\.sleep")
_COMPUTING_BUILTINS = frozenset(
    (
        *("abs", "all", "any", "bool", "chr", "complex", "dict", "divmod", "enumerate", "filter", "float", "int"),
        *("isinstance", "len", "list", "map", "max", "min", "ord", "pow", "range", "reversed", "round", "set"),
        *("sorted", "str", "sum", "tuple", "zip", "AssertionError", "KeyError", "ValueError"),
    )
)


class Traits(NamedTuple):
    """Those of one function with its variables and arguments.

    Attributes:
        only_computes: Whether it has only plain data and arithmetic. No watch could then find anything, no setting
            matters, and the watches would cost more than all the rest.
        untracked: Why it has an input that the cache cannot track, and that no watch finds. Empty: it has none.
        names: The names of variables and attributes in its code.
    """

    only_computes: bool
    untracked: str
    names: frozenset[str]


_traits: WeakKeyDictionary[Parts, Traits] = WeakKeyDictionary()


def traits_of(parts: Parts) -> Traits:
    """Return the traits of a call."""
    if (traits := _traits.get(parts)) is None:
        traits = _traits[parts] = _read(parts)
    return traits


def _read(parts: Parts) -> Traits:
    functions = [each for each in parts.references if type(each) is FunctionType]
    codes = [mentions(each.__code__) for each in functions]
    names = frozenset(name for code in codes for name in code.names)
    built_in = {
        name
        for each, code in zip(functions, codes, strict=True)
        for name in code.variables
        if name not in each.__globals__ and name not in each.__code__.co_freevars
    }
    uses = [use.name for use in uses_of(parts)]
    untracked = ""
    if not _ASKS_USER.isdisjoint(built_in.union(name.rpartition(".")[2] for name in uses)):
        untracked = "it asks for input"
    elif any(map(_USES_NODES.match, uses)):
        untracked = "the cache cannot track the work that it sends to nodes. Pass cache=True there"
    named = CodeType, ModuleType, BuiltinFunctionType  # `uses` has what the code does with these.
    only_computes = (
        len(functions) == len(parts.references)
        and all(name in _COMPUTING_BUILTINS or not hasattr(builtins, name) for name in built_in)
        and all(map(_COMPUTES.fullmatch, uses))
        and all(type(part.value) in named or not part.fingerprint.libraries for part in parts.found)
        and not any(code.imports or code.computes_names for code in codes)
        and not any(name.startswith("__") for name in names)
    )
    return Traits(only_computes, untracked, names)
