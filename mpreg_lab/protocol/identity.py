"""Function identities and cache keys. Calls are equal if the code and the values of the arguments are equal.

The identity of a function includes its code and defaults, and the variables, functions and classes that it uses, except
variables that it changes itself. Of libraries, only the names count.

This module pickles values but never unpickles them.
"""

from __future__ import annotations

import dis
import functools
import hashlib
import os
import pickle
import re
import sys
import sysconfig
import weakref
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from operator import itemgetter
from types import BuiltinFunctionType, CellType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Generic, NamedTuple, TypeVar

Function = Callable[..., Any]
T = TypeVar("T")

CONSTANTS = frozenset((type(None), bool, int, float, complex, str, bytes))
_AFTER_AT = re.compile(r"@([^\W\d]\w*)")

_STORES_ITEM = frozenset(("STORE_SUBSCR", "DELETE_SUBSCR", "COPY"))
"""The second instruction after a variable was loaded, if one of its items is assigned, deleted, or changed by `+=`."""
_CHANGES = frozenset(("add", "append", "clear", "discard", "extend", "insert", "pop", "remove", "setdefault", "update"))
"""Methods that change a list, set or dict."""
_SMALL_BYTES = 1 << 16
_SAMPLED = 1000
"""About how many items of a large array or table are compared to notice changes within a cell."""
_STANDARD_LIBRARY = sysconfig.get_path("stdlib") + os.sep


class UnstableValueError(TypeError):
    """A value has no stable digest."""


def call_key(function: Function, args: tuple[Any, ...], kwargs: Mapping[str, Any], apart: Iterable[str] = ()) -> str:
    """Return a key that is the same for equal calls and different for all others.

    Args:
        apart: Additional strings that are part of the key.

    Raises:
        UnstableValueError: If an argument has no stable digest. The message names it.
    """
    found = hashlib.blake2b(function_identity(function).encode(), digest_size=20)
    for word in apart:
        found.update(f"{len(word)}:{word}".encode(errors="surrogatepass"))
    named = [*((f"argument {i}", value) for i, value in enumerate(args, 1)), *sorted(kwargs.items())]
    for name, value in named:
        found.update(f"|{name}=".encode(errors="surrogatepass"))
        found.update(_value(value, name))
    return found.hexdigest()


def function_identity(function: Function) -> str:
    """Return a string that depends only on the code of a function, not on its location or on the process."""
    return _Identity(getattr(function, "__module__", None)).of(function)


# --- functions ----------------------------------------------------------------------------------------------------


class _Identity:
    """Collects a function and the objects that it uses, except those of libraries."""

    def __init__(self, module: str | None) -> None:
        self._module = module
        self._hash = hashlib.blake2b(digest_size=20)
        self._seen: dict[int, int] = {}
        self._alive: list[Any] = []  # Keep references to visited objects, so that their ids are not reused.

    def of(self, value: Any) -> str:
        self._add(value)
        return self._hash.hexdigest()

    def _note(self, *words: object) -> None:
        for word in words:
            text = word if isinstance(word, bytes) else str(word).encode(errors="surrogatepass")
            self._hash.update(b"%d:" % len(text))
            self._hash.update(text)

    def _add(self, value: Any) -> None:
        if id(value) in self._seen:
            self._note("again", self._seen[id(value)])
            return
        if type(value) not in CONSTANTS:
            self._seen[id(value)] = len(self._seen)
            self._alive.append(value)
        match value:
            case FunctionType():
                self._function(value)
            case MethodType():
                self._note("method")
                self._add(value.__self__)
                self._add(value.__func__)
            case functools._lru_cache_wrapper():
                self._add(value.__wrapped__)
            case functools.partial():
                self._note("partial", len(value.args), *value.keywords)
                for part in (value.func, *value.args, *value.keywords.values()):
                    self._add(part)
            case type():
                self._class(value)
            case ModuleType():
                self._module_content(value)
            case CodeType():
                self._code(value)
            case tuple() if type(value) is tuple:
                self._note("tuple", len(value))
                for item in value:
                    self._add(item)
            case frozenset() if type(value) is frozenset:
                self._note("frozenset", *sorted(map(repr, value)))
            case BuiltinFunctionType():
                self._note("builtin", value.__module__, value.__qualname__)
            case _:
                self._other(value)

    def _other(self, value: Any) -> None:
        kind = type(value)
        if kind in CONSTANTS:
            self._note(kind.__name__, repr(value))
        elif kind is set:
            self._note("set", *sorted(map(repr, value)))
        else:
            self._note("object")
            self._add(kind)
            if not kind.__module__.startswith("mpreg_lab."):
                digest, parts = _digests.of(value)
                self._note(digest)
                for part in parts:
                    self._add(part)

    def _function(self, function: FunctionType) -> None:
        if self._is_foreign(function.__module__):
            self._note("function", function.__module__, function.__qualname__)
            return
        self._note("function")
        code = function.__code__
        self._code(code)
        for default in (*(function.__defaults__ or ()), *sorted((function.__kwdefaults__ or {}).items())):
            self._add(default)
        changed = variable_uses(code).changed
        for name, value in variables_of(function):
            if name not in changed and not name.startswith("__"):
                self._note(name)
                self._add(value)
        if hasattr(function, "__wrapped__"):
            self._add(function.__wrapped__)

    def _class(self, kind: type) -> None:
        self._note("class", kind.__module__, kind.__qualname__)
        if not self._is_foreign(kind.__module__):
            for name, value in sorted(members_of(kind), key=itemgetter(0)):
                self._note(name)
                self._add(value)
            for base in kind.__bases__:
                self._add(base)

    def _module_content(self, module: ModuleType) -> None:
        self._note("module", module.__name__)
        if not self._is_foreign(module.__name__):
            for name, value in sorted(vars(module).items()):
                if not name.startswith("__") and isinstance(value, (FunctionType, type, *CONSTANTS)):
                    self._note(name)
                    self._add(value)

    def _is_foreign(self, module: str | None) -> bool:
        """Whether a module is part of a library."""
        return module != self._module and is_library(module)

    def _code(self, code: CodeType) -> None:
        self._note("code", code.co_code, code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars)
        self._note(code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags)
        self._note(getattr(code, "co_exceptiontable", b""))
        for constant in code.co_consts:
            self._add(constant)


# --- what functions consist of -------------------------------------------------------------------------------------


def variables_of(function: FunctionType) -> Iterator[tuple[str, Any]]:
    """Yield the names and values of the outer variables that a function and its nested functions use."""
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        if cell != CellType():  # Otherwise it is empty, and reading it raises an error.
            yield name, cell.cell_contents
    known = function.__globals__
    yield from [(name, known[name]) for name in names_in(function.__code__) if name in known]


def members_of(kind: type) -> Iterator[tuple[str, Any]]:
    """Yield the names and values of the functions and data that a class defines itself, except private data."""
    for name, value in tuple(vars(kind).items()):
        match value:
            case staticmethod() | classmethod():
                value = value.__func__
            case property():
                value = value.fget
            case functools.cached_property():
                value = value.func
        constant = type(value) in CONSTANTS and not name.startswith("__")
        is_data = not name.startswith("_") and not hasattr(type(value), "__get__")
        if constant or is_data or isinstance(value, (FunctionType, functools._lru_cache_wrapper)):
            yield name, value


@functools.lru_cache(maxsize=1000)
def names_in(code: CodeType) -> tuple[str, ...]:
    """Return the names of variables and attributes that are not local, also of nested functions."""
    inner = [name for constant in code.co_consts if isinstance(constant, CodeType) for name in names_in(constant)]
    return tuple(dict.fromkeys((*code.co_names, *inner, *names_in_texts(code))))


def names_in_texts(code: CodeType) -> list[str]:
    """Return the names after @ in the texts of a function. pandas looks them up: `table.query("price > @LIMIT")`."""
    return [name for text in code.co_consts if isinstance(text, str) for name in _AFTER_AT.findall(text)]


@functools.cache
def is_library(module: str | None) -> bool:
    """Return whether a module belongs to Python or an installed library, and not to the program of the user."""
    if module == "__main__":
        return False  # It has no file in a notebook.
    path = getattr(sys.modules.get(module or ""), "__file__", None)
    if path is None or (module or "").partition(".")[0] == __name__.partition(".")[0]:
        return True
    return "site-packages" in path or "dist-packages" in path or path.startswith(_STANDARD_LIBRARY)


def _instructions(code: CodeType) -> Iterator[tuple[dis.Instruction, dis.Instruction, dis.Instruction]]:
    """Yield each instruction of a function and the functions inside it, together with the next two."""
    found = list(dis.get_instructions(code))
    found += 2 * found[-1:]
    yield from zip(found, found[1:], found[2:], strict=False)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _instructions(constant)


def _changes(second: dis.Instruction, third: dis.Instruction) -> bool:
    """Whether the instructions after the one that loads a variable change its items."""
    if second.opname in ("LOAD_ATTR", "LOAD_METHOD"):
        return second.argval in _CHANGES
    return second.opname.count("LOAD_") == 1 and third.opname in _STORES_ITEM


class VariableUses(NamedTuple):
    """How a function and the functions inside it use outer variables.

    Attributes:
        global_names: The global variables that they use.
        changed: The variables that they assign, or whose items they change.
        read: The global variables that they only use to read attributes, as in `Settings.rate`.
    """

    global_names: frozenset[str]
    changed: frozenset[str]
    read: frozenset[str]


@functools.lru_cache(1024)  # Analysing bytecode is slow.
def variable_uses(code: CodeType) -> VariableUses:
    """Return how a function uses outer variables."""
    global_names, changed, whole = set[str](), set[str](), set[str]()
    for one, second, third in _instructions(code):
        action, _, scope = one.opname.partition("_")
        if scope not in ("GLOBAL", "DEREF"):
            continue
        name = str(one.argval)
        if action != "LOAD" or _changes(second, third):
            changed.add(name)
        if scope == "GLOBAL":
            global_names.add(name)
            if action != "LOAD" or second.opname not in ("LOAD_ATTR", "LOAD_METHOD"):
                whole.add(name)
    return VariableUses(frozenset(global_names), frozenset(changed), frozenset(global_names - whole))


# --- values -------------------------------------------------------------------------------------------------------


class _Sink:
    """A file object that computes the digest of the written data."""

    def __init__(self) -> None:
        self.hash = hashlib.blake2b(digest_size=20)
        self.size_bytes = 0

    def write(self, chunk: Any) -> int:
        self.hash.update(chunk)
        self.size_bytes += len(chunk)
        return len(chunk)


class _Hasher(pickle.Pickler):
    """A pickler whose output is only hashed. It represents arrays by their bytes, and functions by their code.

    Args:
        parts: Collects functions and classes, whose code is then not hashed. None: their code is hashed.
    """

    def __init__(self, sink: _Sink, parts: list[Any] | None = None) -> None:
        super().__init__(sink, 5)
        self._sink, self._parts = sink, parts
        # Disable the memo, so that equal values have equal digests even if they contain an object several times.
        self.fast = True

    def reducer_override(self, value: Any) -> Any:
        if self._parts is not None and isinstance(value, (FunctionType, type)) and value.__module__ != "builtins":
            self._parts.append(value)
            return tuple, ((value.__module__, value.__qualname__),)
        if isinstance(value, FunctionType):
            return tuple, (("function", function_identity(value)),)
        if isinstance(value, type) and value.__module__ != "builtins":
            # Classes from libraries are pickled by reference, so their name is sufficient.
            module = "__main__" if value.__module__ == "__main__" else None
            return tuple, (("class", _Identity(module).of(value)),)
        if type(value).__module__ == "numpy" and type(value).__name__ == "ndarray" and not value.dtype.hasobject:
            data = hashlib.blake2b(value.tobytes(), digest_size=20).digest()
            self._sink.size_bytes += value.nbytes
            return tuple, (("array", value.dtype.str, value.dtype.descr, value.shape, data),)
        return NotImplemented


def _value(value: Any, name: str) -> bytes:
    sink = _Sink()
    try:
        _Hasher(sink).dump(value)
    except Exception as exc:
        raise UnstableValueError(f"{name} is a value of type {type(value).__qualname__}, which has no digest") from exc
    return sink.hash.digest()


def _variable(value: Any) -> tuple[tuple[bytes, tuple[Any, ...]], int]:
    """Return the digest of a variable, the functions and classes in it, and its size. Empty if it has no digest."""
    sink, parts = _Sink(), list[Any]()
    try:
        _Hasher(sink, parts).dump(value)
    except Exception:  # noqa: BLE001 - pickling runs code of others
        return (b"", ()), 0
    return (sink.hash.digest(), tuple(parts)), sink.size_bytes


class Digests(Generic[T]):
    """Digests of variables.

    Hashing takes a second per GB, so a large object is hashed once per notebook cell. An array or table is hashed again
    if a sample of its items has changed.

    Args:
        compute: Returns the digest of a value, and its size in bytes.
        holds: Whether to do this also for lists and dicts, which are then kept alive until the next cell.
    """

    def __init__(self, compute: Callable[[Any], tuple[T, int]], *, holds: bool = False) -> None:
        self._compute = compute
        self._holds = holds
        self._large: dict[int, tuple[tuple[int, int], T, Callable[[], Any]]] = {}

    def of(self, value: Any) -> T:
        key, before = id(value), self._large.get(id(value))
        # IPython keeps the source of all cells in the variable In.
        cell = len(getattr(sys.modules["__main__"], "In", ()))
        if before is not None and before[0] == (cell, _sample(value)):
            return before[1]
        found, size_bytes = self._compute(value)
        if size_bytes > _SMALL_BYTES:
            state = cell, _sample(value)
            try:
                self._large[key] = state, found, weakref.ref(value, lambda _: self._large.pop(key, None))
            except TypeError:  # Lists and dicts have no weak references.
                if self._holds:
                    self._large = {k: old for k, old in self._large.items() if old[0][0] == cell}
                    self._large[key] = state, found, lambda: value
        return found


def _sample(value: Any) -> int:
    """Return a checksum of some items of an array or table, which are spread over all of it. 0 for other objects."""
    if hasattr(value, "iloc"):
        columns = value.size // max(1, len(value))
        return checksum(value.iloc[:: len(value) // max(10, _SAMPLED // max(1, columns)) + 1])[0]
    if type(value).__name__ == "ndarray":
        return checksum(value.flat[:: value.size // _SAMPLED + 1])[0]
    return len(value) if isinstance(value, (list, dict)) else 0


_digests = Digests(_variable)


def checksum(value: Any) -> tuple[int, int]:
    """Return a checksum of a value of this process, and its size in bytes. Zeros if it cannot be pickled.

    Unlike the digest of an argument, it may differ for equal values, and is fast enough for gigabytes.
    """
    written = _Written()
    try:
        pickle.Pickler(written, 5, buffer_callback=written.write_buffer).dump(value)
    except Exception:  # noqa: BLE001 - pickling runs code of others
        return 0, 0
    return written.checksum, written.size_bytes


class _Written:
    """A file object that only keeps a checksum of the written data."""

    def __init__(self) -> None:
        self.checksum = self.size_bytes = 0

    def write(self, data: Any) -> int:
        size_bytes = memoryview(data).nbytes
        self.checksum = zlib.crc32(data, self.checksum)
        self.size_bytes += size_bytes
        return size_bytes

    def write_buffer(self, buffer: pickle.PickleBuffer) -> None:
        self.write(buffer.raw())
