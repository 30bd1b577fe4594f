"""A digest of a function by which two programs can tell whether they have the same one.

It is computed for each registration, so it reads no large value and runs no code of the user, unlike a fingerprint.
"""

from __future__ import annotations

import dis
import functools
import hashlib
from bisect import bisect_left
from collections.abc import Iterator
from types import BuiltinFunctionType, CellType, CodeType, FunctionType, ModuleType
from typing import Any

from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.workflow.steps.attributes import attribute_of

_LONGEST = 100
"""Of a longer container, only the length counts."""
_LONGEST_TEXT = 10_000
_DEPTH = 2
_IGNORED = frozenset(("PUSH_NULL", "EXTENDED_ARG", "NOP"))
_JUMPS = frozenset((*dis.hasjrel, *dis.hasjabs))
_DEFINITIONS = (FunctionType, BuiltinFunctionType, functools._lru_cache_wrapper)


def code_digest(function: Any) -> str:
    """Return `module:digest` of a function or class. Empty for other callables, whose state is unknown.

    It covers the code, the user's functions and classes that the code names, and small values of built-in types.
    """
    kind = type(function)
    if kind not in _DEFINITIONS and kind.__name__ != "ufunc" and not issubclass(kind, type):
        return ""
    if kind is BuiltinFunctionType and not isinstance(function.__self__, ModuleType | None):
        return ""  # It is a method.
    found = [function]
    seen = {id(function)}
    texts = []
    for definition in found:  # The list grows.
        reached: list[Any] = []
        texts.append([_text(part, reached, _DEPTH) for part in _parts(definition)])
        for other in reached:
            if id(other) not in seen:
                seen.add(id(other))
                found.append(other)
    return f"{module_of(function)}:{_hashed(texts)}"


def module_in(digest: str) -> str:
    """Return the module of the function that has a digest."""
    return digest.partition(":")[0]


def code_in(digest: str) -> str:
    """Return a digest without its module. Empty: the code is unknown."""
    return digest.partition(":")[2]


def are_unrelated(first: str, second: str) -> bool:
    """Return whether two digests are of different code in different modules, and not of versions of one function."""
    are_known = bool(first and second)
    return are_known and module_in(first) != module_in(second) and code_in(first) != code_in(second)


def _parts(definition: Any) -> Iterator[Any]:
    """Yield what determines the behaviour of a function or class. That of a library has only its name."""
    kind = type(definition)
    if kind is functools._lru_cache_wrapper:
        yield definition.__wrapped__
    elif kind is FunctionType and not is_library(definition.__globals__.get("__name__")):
        code, known = definition.__code__, definition.__globals__
        yield from (code, definition.__defaults__, definition.__kwdefaults__)
        yield from (cell.cell_contents for cell in definition.__closure__ or () if cell != CellType())
        yield from (known[name] for name in sorted(mentions(code).variables) if name in known)
    elif issubclass(kind, type) and not is_library(module_of(definition)):
        yield definition.__bases__
        for name, member in sorted(vars(definition).copy().items()):
            if type(member) is FunctionType or not name.startswith("_"):
                yield from (name, member)
    else:
        yield module_of(definition), attribute_of(definition, "__name__", "")
        yield attribute_of(definition, "__wrapped__")  # A decorator of a library can wrap a function of the user.


def _text(value: Any, reached: list[Any], depth: int) -> str:
    """Describe a value. Functions and classes are only named, and added to `reached`."""
    kind = type(value)
    if kind is CodeType:
        return _of_code(value)
    if kind in _DEFINITIONS or issubclass(kind, type):
        reached.append(value)
        return f"<{attribute_of(value, '__name__', '')}>"
    if kind is ModuleType:
        return f"<module {vars(value).get('__name__')}>"
    if kind is int:
        return hex(value)  # `repr` refuses long numbers.
    if value is None or kind in (bool, float, complex):
        return repr(value)
    if kind in (str, bytes):
        return f"{value[:_LONGEST_TEXT]!r} {len(value)}"
    if kind not in (tuple, list, dict, set, frozenset):
        return f"<a {kind.__name__}>"
    if not depth or len(value) > _LONGEST:
        return f"<a {kind.__name__} of {len(value)}>"
    if kind in (set, frozenset):  # Their order differs between processes.
        return f"{kind.__name__}{sorted([_text(item, [], depth - 1) for item in value.copy()])}"
    items = [part for pair in value.copy().items() for part in pair] if kind is dict else tuple(value)
    return f"{kind.__name__}{[_text(item, reached, depth - 1) for item in items]}"


@functools.lru_cache(256)
def _of_code(code: CodeType) -> str:
    """Python compiles `np.mean(x)` differently if the same file imports `np`, so the instructions are normalised."""
    kept = [each for each in dis.get_instructions(code) if each.opname not in _IGNORED]
    offsets = [each.offset for each in kept]
    described: list[object] = [code.co_argcount, code.co_kwonlyargcount]
    for each in kept:
        argument = bisect_left(offsets, each.argval) if each.opcode in _JUMPS else each.argval
        described.append((each.opname.replace("LOAD_METHOD", "LOAD_ATTR"), _text(argument, [], _DEPTH)))
    return _hashed(described)


def _hashed(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:16]
