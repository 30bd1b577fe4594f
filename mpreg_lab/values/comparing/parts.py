"""The named parts of a function: its code, and the variables, functions, classes and modules that it can reach.

Sending functions, detecting their changes and cache keys all use these parts. In doubt, something is a part. Functions
and classes of libraries have no parts: they count by their names.
"""

from __future__ import annotations

import functools
import importlib.util
import sys
from collections.abc import Callable, Iterable, Iterator
from types import CellType, CodeType, FunctionType, MappingProxyType, ModuleType
from typing import Any, NamedTuple, get_args

from msgspec import Struct

from mpreg_lab.values.inspection.annotations import (
    comparable_annotations,
    quoted_variables,
)
from mpreg_lab.values.inspection.bytecode import Path, mentions
from mpreg_lab.values.inspection.lazy_imports import LAZY_IMPORT, resolved
from mpreg_lab.values.inspection.libraries import (
    is_always_code,
    is_importable,
    is_library,
    module_of,
    module_with,
    would_be_library,
)
from mpreg_lab.values.inspection.structs import struct_fields, struct_options
from mpreg_lab.values.inspection.texts import names_in, texts_in
from mpreg_lab.values.stand_in import StandIn

from .backend_settings import LIBRARY, backend_settings, names_backend
from .fingerprint import Fingerprint, combined, fingerprint

CODE, DEFAULTS = "<code>", "<defaults>"
"""The `attribute` of the parts that are not variables. DEFAULTS includes the attributes of the function."""
NAMES = "<names>"
_WITH_TEXTS = (str, list, tuple, dict)
_DERIVED = frozenset(
    (
        *("__dict__", "__weakref__", "__module__", "__firstlineno__", "__static_attributes__", "__slotnames__"),
        *("__annotate_func__", "__annotate__", "__annotations_cache__", "__annotations__", "__doc__", "__signature__"),
        *("_abc_impl", "_value2member_map_", "_hashable_values_", "_unhashable_values_", "_unhashable_values_map_"),
        *("__pydantic_core_schema__", "__pydantic_validator__", "__pydantic_serializer__"),
        *("__pydantic_parent_namespace__", "__pydantic_setattr_handlers__", "__msgspec_cache__"),
    )
)
"""Attributes that Python and pydantic derive from the rest of a class. They contain addresses, or are caches."""


class Part(NamedTuple):
    """One thing that the result of a function can depend on.

    Attributes:
        name: Its name for users: "clean", "config.FEATURES", "Model.rate".
        owner: What holds it: the dict of global variables, a cell, a class, or the function itself.
        attribute: Its name in the owner.
    """

    name: str
    owner: Any
    attribute: str
    value: Any
    fingerprint: Fingerprint

    def current(self) -> Any:
        """Return what the owner holds now, if the part is a variable or an attribute. Otherwise, `value`."""
        if type(self.owner) is CellType:
            return _MISSING if self.owner == CellType() else self.owner.cell_contents
        if not self.is_variable:
            return self.value
        return (self.owner if type(self.owner) is dict else vars(self.owner)).get(self.attribute, _MISSING)

    @property
    def is_variable(self) -> bool:
        """Whether it is a global or free variable, or an attribute of a class."""
        is_named = type(self.owner) in (dict, CellType) or isinstance(self.owner, type)
        return is_named and not self.attribute.startswith("<")

    @property
    def is_summarised(self) -> bool:
        """Whether its fingerprint has only some of its value, so that reading the value again would give another."""
        return self.attribute in _OF_PYDANTIC


State = tuple[Any, ...]


class Parts:
    """The parts that can be reached from some values, in an order that is the same in every process.

    Args:
        read: Returns the fingerprint of a value.
        for_cache: Whether to include the modules and libraries that a function will import. The modules are imported.
        in_modules: Whether to follow the variables and the classes of modules that other processes can import.

    Attributes:
        found: The parts so far.
        references: The functions, classes, modules and markers that were reached.
        libraries: The packages that the parts use.
        assigned: The variables that the code assigns, by the address of their owner and their name.
        only_read: By the address of each reference, whether it occurs only as `Config.rate`, in functions
            that are not methods.
    """

    def __init__(
        self, read: Callable[[Any], Fingerprint] = fingerprint, *, for_cache: bool = False, in_modules: bool = True
    ) -> None:
        self.found: list[Part] = []
        self.references: list[Any] = []
        self.libraries: set[str] = set()
        self.assigned: set[tuple[int, str]] = set()
        self.only_read: dict[int, bool] = {}
        self._read, self._for_cache, self._in_modules = read, for_cache, in_modules
        self._numbers: dict[int, int] = {}
        self._places: dict[tuple[int, str], Part] = {}
        self._followed = 0
        self._user: int | None = None
        """The address of the reference whose parts are being added. 0: they are attributes of a module."""
        self._used: dict[int | None, list[Part]] = {}
        self._state: tuple[int, State] = -1, ()

    def follow(self, *references: Any) -> Parts:
        """Add the parts of functions, classes and modules, and of all that these refer to."""
        for reference in references:
            self._refer(reference)
        while self._followed < len(self.references):
            value = self.references[self._followed]
            self._followed += 1
            self._user = 0 if isinstance(value, ModuleType) else id(value)
            if type(value) is FunctionType:
                self._function(value)
            elif isinstance(value, type) and (self._in_modules or not is_importable(value)):
                self._class(value)
            elif isinstance(value, ModuleType) and self._in_modules:
                self._module(value)
        self._user = None
        return self

    def reached_from(self, references: Iterable[Any]) -> list[Part]:
        """Return the parts of some references, those that are attributes of modules, and all that these refer to."""
        todo = [0, *map(id, references)]
        seen, found = set(todo), {}
        for user in todo:
            for part in self._used.get(user, ()):
                found[id(part)] = part
                new = [address for address in map(id, part.fingerprint.references) if address not in seen]
                seen.update(new)
                todo += new
        return [*found.values()]

    def add(self, name: str, value: Any, known: Fingerprint | None = None) -> Parts:
        """Add a value that has no owner, such as a callable object or an argument, and all that it refers to."""
        self.add_part(name, None, name, value, known)
        return self.follow()

    def add_member(self, kind: type, name: str, value: Any) -> Parts:
        """Add an attribute of a class, without following it."""
        known = self._read(_OF_PYDANTIC[name](value)) if name in _OF_PYDANTIC else None
        self.add_part(f"{kind.__qualname__}.{name}", kind, name, value, known)
        return self

    def quoted(self, kind: type) -> dict[str, Any]:
        """Return the variables that the annotations of a class name in texts, unless the texts say all."""
        variables = {}
        for name, value in quoted_variables(kind).items():
            is_counted = id(value) in self._numbers or (is_library(module_of(value)) and not get_args(value))
            if is_counted and getattr(value, "__name__", "") == name:
                continue  # The text says all, and stored keys have nothing else.
            if type(value) is not ModuleType:  # It would bring all its variables.
                variables[name] = value
        return variables

    def add_variable(self, known: dict[str, Any], name: str) -> None:
        """Add a global variable, without following it."""
        self._variable(known, name, ((),))

    def digest(self, part: Part, data: bytes | None = None) -> bytes:
        """Return the digest of a part, including which of the references it has.

        Args:
            data: Replaces the digest of its fingerprint.
        """
        numbers = [str(self._numbers[id(reference)]) for reference in part.fingerprint.references]
        return _combined(part.name, data or part.fingerprint.digest, *numbers)

    def state(self) -> State:
        """Return a value that is equal to an earlier one if no part has changed. It keeps no data alive."""
        if self._state[0] != len(self.found):
            self._state = len(self.found), self._read_state()
        return self._state[1]

    def _read_state(self) -> State:
        found = [(part.name, part.fingerprint.digest, part.fingerprint.addresses) for part in self.found]
        numbers = [self._numbers[id(each)] for part in self.found for each in part.fingerprint.references]
        # Equal classes are not interchangeable, and tracebacks show the lines of the latest definition.
        defined = [
            (each.__code__.co_filename, each.__code__.co_firstlineno) if type(each) is FunctionType else id(each)
            for each in self.references
        ]
        return *found, *numbers, *defined, *(self.backend_settings() if self.uses_backend() else ())

    def uses_backend(self) -> bool:
        """Whether the code uses the native part of a tokenizer, so that `backend_settings` matter to it."""
        return LIBRARY in self.libraries and names_backend(self.references)

    def backend_settings(self, arguments: Iterable[Any] = ()) -> list[str]:
        """Return the truncation and padding of the tokenizers in the parts, and in some further values."""
        values = [part.value for part in self.found if LIBRARY in part.fingerprint.libraries]
        return backend_settings([*values, *arguments])

    def _refer(self, reference: Any, *, only_read: bool = False) -> None:
        address = id(reference)
        self.only_read[address] = only_read and self.only_read.get(address, True)
        if address not in self._numbers:
            self._numbers[address] = len(self.references)
            self.references.append(reference)

    def add_part(
        self, name: str, owner: Any, attribute: str, value: Any, known: Fingerprint | None = None, *, read: bool = False
    ) -> None:
        """Add a part unless it is known, without following it."""
        part = self._places.get((id(owner), attribute))
        if part is None:
            part = self._places[id(owner), attribute] = Part(name, owner, attribute, value, known or self._read(value))
            self.found.append(part)
            self.libraries |= part.fingerprint.libraries
        self._used.setdefault(self._user, []).append(part)
        for reference in part.fingerprint.references:
            self._refer(reference, only_read=read and reference is value)

    def _function(self, function: FunctionType) -> None:
        code, known, label = function.__code__, function.__globals__, function.__qualname__
        self.add_part(label, function, CODE, code, _of_code(code))
        attributes = vars(function)
        if type(registry := attributes.get("registry")) is MappingProxyType and "dispatch" in attributes:
            # The rest of a function with `functools.singledispatch` is a cache.
            self.add_part(f"the variants of {label}", function, DEFAULTS, registry)
            return
        if function.__defaults__ or function.__kwdefaults__ or attributes:
            defaults = function.__defaults__, function.__kwdefaults__, attributes
            self.add_part(f"the defaults of {label}", function, DEFAULTS, defaults)
        names = mentions(code)
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            if name in names.assigned:
                self.assigned.add((id(cell), name))
            if cell != CellType():  # Otherwise it is empty, and reading it raises an error.
                self._value(name, cell, name, cell.cell_contents, names.variables.get(name, ((),)))
        if _is_wrapper(function):
            self.libraries.add(known["__name__"].partition(".")[0])
            return
        if not self._in_modules and module_with(known) is not None:
            return
        is_method = "." in code.co_qualname.rpartition("<locals>.")[2]
        for name in global_names(function):
            paths = names.variables.get(name, ((),))
            self._variable(known, name, paths, read=not is_method and () not in paths)
        self.assigned.update((id(known), name) for name in names.assigned)
        for level, module, taken in names.imports:
            self._import(known, level, module, taken)

    def _variable(self, known: dict[str, Any], name: str, paths: Iterable[Path], *, read: bool = False) -> None:
        value = known.get(name, _MISSING)
        if type(value) is LAZY_IMPORT:
            value = resolved(known, name, paths)
        if value is not _MISSING:
            module = known.get("__name__")
            self._value(name if module == "__main__" else f"{module}.{name}", known, name, value, paths, read=read)

    def _value(
        self, name: str, owner: Any, attribute: str, value: Any, paths: Iterable[Path], *, read: bool = False
    ) -> None:
        """Add a variable. Of a module whose attributes are only read by name, the others cannot be reached."""
        if not isinstance(value, ModuleType) or is_library(value.__name__):
            self.add_part(name, owner, attribute, value, read=read)
            return
        self.add_part(name, owner, attribute, value, Fingerprint(combined("module", value.__name__)))
        self._attributes(value, paths)

    def _attributes(self, module: ModuleType, paths: Iterable[Path]) -> None:
        known, user, self._user = vars(module), self._user, 0
        for path in paths if self._in_modules else ():
            if path and not path[0].startswith("__") and (path[0] in known or "__getattr__" not in known):
                self._variable(known, path[0], (path[1:],))
            else:
                self._refer(module)
        self._user = user

    def _import(self, known: dict[str, Any], level: int, name: str, taken: tuple[str, ...]) -> None:
        try:
            name = importlib.util.resolve_name("." * level + name, known.get("__package__"))
            if self._for_cache and would_be_library(name):
                self.libraries.add(name.partition(".")[0])
                return
            if self._for_cache:  # Otherwise, the key would differ after the function has imported it.
                __import__(name, fromlist=taken)
        except Exception:  # noqa: BLE001 - runs code of the user; the function gets the same error if it imports it
            return
        # `import shop.prices` makes the whole package available.
        module = sys.modules.get(name if taken else name.partition(".")[0])
        if module is not None and not is_library(name):
            self._attributes(module, [(each,) for each in taken] or [()])

    def _module(self, module: ModuleType) -> None:
        known = vars(module)
        if module.__name__ == "__main__":
            self.add_part("__main__", known, NAMES, None, Fingerprint(b"", unknown="all variables of the program"))
            return
        for name in sorted(known):
            if not name.startswith("__") or name in ("__getattr__", "__version__"):
                self._variable(known, name, ((),))

    def _class(self, kind: type) -> None:
        members = dict(vars(kind))
        self.add_part(kind.__qualname__, kind, CODE, definition_of(kind, as_stored=self._for_cache))
        for name in [name for name in members_of(kind) if name in members]:
            self.add_member(kind, name, members[name])
        # They are sent. For keys, see `add_indirect`.
        if not self._for_cache and is_always_code(module_of(kind)) and (variables := self.quoted(kind)):
            self.add_part(f"the annotations of {kind.__qualname__}", kind, "<annotations>", variables)


_MISSING: Any = object()
_combined = functools.lru_cache(4096)(combined)
"""The steps of a fan-out have mostly the same parts."""


@functools.lru_cache(4096)
def _of_code(code: CodeType) -> Fingerprint:
    return fingerprint(code)


def _is_wrapper(function: FunctionType) -> bool:
    """Whether a library has created the function, as decorators do. Its global variables are those of the library."""
    return is_library(function.__globals__.get("__name__"))


def _of_validators(decorators: Any) -> list[Any]:
    """Return the options of the validators of a pydantic model, without the address of the model."""
    kinds = [getattr(decorators, field) for field in decorators.__dataclass_fields__]
    return [{name: (decorator.func, decorator.info) for name, decorator in kind.items()} for kind in kinds]


def _of_private(attributes: Any) -> dict[str, Any]:
    """Return the defaults of the private attributes of a pydantic model, without what it notes on first use."""
    return {name: (each.default, each.default_factory) for name, each in attributes.items()}


_OF_PYDANTIC = {"__pydantic_decorators__": _of_validators, "__private_attributes__": _of_private}


def parts_of(function: Any, read: Callable[[Any], Fingerprint] = fingerprint) -> Parts:
    """Return the parts of any callable that are sent with it."""
    if type(function) is FunctionType and function.__module__ == "__main__":
        return Parts(read).follow(function)  # A shortcut, because this is done for each call.
    return Parts(read).add("the function", function)


def members_of(kind: type) -> list[str]:
    """Return the names of the attributes that a class defines itself."""
    return sorted(vars(kind).keys() - _DERIVED)


def definition_of(kind: type, *, as_stored: bool = False) -> tuple[Any, ...]:
    """Return what a class consists of apart from its attributes."""
    # The docstring that is generated for a dataclass can contain addresses.
    text = vars(kind).get("__doc__")
    text = None if type(text) is str and text.startswith(f"{kind.__name__}(") else text
    definition = type(kind), kind.__bases__, comparable_annotations(kind, as_stored=as_stored), text
    if issubclass(kind, Struct):
        fields, options = struct_fields(kind), struct_options(kind)
        if options or any(fields.values()):
            return *definition, fields, options
    return definition


def global_names(function: FunctionType) -> list[str]:
    """Return the names of the global variables that a function uses, including those that its texts name."""
    names, known = mentions(function.__code__), function.__globals__
    used = [name for name in names.variables if name in known and name not in ("__builtins__", "__file__")]
    if LAZY_IMPORT is not None:
        for name in used:
            resolved(known, name, names.variables[name])
    values = [known[name] for name in used if type(known[name]) in _WITH_TEXTS]
    if function.__defaults__ or function.__kwdefaults__:
        values += function.__defaults__, function.__kwdefaults__
    if not values and not names.in_texts:
        return used
    texts = [text for value in values for text in texts_in(value)]
    return list(dict.fromkeys((*used, *_existing(names.in_texts, known), *named_in(texts, known))))


def named_in(texts: Iterable[str], known: dict[str, Any]) -> list[str]:
    """Return the variables that are named in those texts that are formulas or queries."""
    return _existing([name for text in texts for name in names_in(text)], known)


def _existing(names: Iterable[str], known: dict[str, Any]) -> list[str]:
    return [name for name in names if name in known and not _is_of_cluster(type(known[name]))]


def _is_of_cluster(kind: type) -> bool:
    """Whether a variable of this type is not meant by a word in a text. A column can be called "cluster" or "run"."""
    # A stand-in takes the place of a large value of the user.
    return module_of(kind).startswith("mpreg_lab.") and not issubclass(kind, StandIn)


def variables_of(function: FunctionType) -> Iterator[tuple[str, Any]]:
    """Yield the names and values of the outer variables that a function itself uses."""
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        if cell != CellType():
            yield name, cell.cell_contents
    yield from [(name, function.__globals__[name]) for name in global_names(function)]
