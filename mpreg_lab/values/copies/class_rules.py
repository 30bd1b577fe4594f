"""How objects are sent, copied, compared and measured if their pickle is not their value, or there is a faster way.

The rules for libraries are in `adapters`, and users add their own with `register_class`.
"""

from __future__ import annotations

import functools
import importlib
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

from mpreg_lab.values.inspection.libraries import is_importable, is_of_library, module_of
from mpreg_lab.workflow.steps.notices import NoticeKind

from .step_warnings import warn_of_step

_T = TypeVar("_T")
_ADAPTED = frozenset(
    (
        *("matplotlib", "numba", "numpy", "pandas", "pint", "polars", "pyarrow", "rdkit", "scipy", "sklearn"),
        *("dask", "distributed", "sentence_transformers", "statsmodels", "torch", "transformers"),
    )
)
_NEVER_REDUCED = (type(None), bool, int, float, str, bytes, bytearray, list, tuple, dict, set, frozenset, object, type)


def _no(_: Any) -> bool:
    return False


class Outline(NamedTuple):
    """All that can change in an object, in a form that is quick to compare: see `object_snapshots.py`.

    Attributes:
        state: Plain data.
        parts: The objects that it refers to.
        memory: The addresses of its items.
        read: Returns the bytes of these items.
    """

    state: object
    parts: Sequence[Any] = ()
    memory: range = range(0)
    read: Callable[[], Any] = bytes

    @classmethod
    def of_attributes(cls, value: Any, *, without: Collection[str]) -> Outline:
        """Return the outline of an object that has all its state in its dict."""
        attributes = {name: part for name, part in vars(value).copy().items() if name not in without}
        return cls((type(value), *attributes), tuple(attributes.values()))


@dataclass(frozen=True, slots=True)
class Rules:
    """The rules for a class. Without one, its objects are treated as pickle does.

    Attributes:
        reduce: Returns what `__reduce__` returns, or NotImplemented. Copies use it too, unless there is `copy`.
        copy: Copies an object, with a memo of `copying`.
        is_sole_owner: Whether nothing else can reach the parts of an object, so that a result needs no copy.
        contents: Returns the arrays and other values by which an object is compared, or None.
        lasting: Returns the values that tell whether an object has changed, if reading it changes its pickle.
        size: Estimates the bytes of an object, with a function that does so for a collection. May return None.
        is_flat: Whether an object consists of a few buffers, and can certainly be pickled.
        has_no_code: Whether an object certainly holds no functions, classes or objects of the user.
        is_container: Whether its objects are arrays, tables or columns.
        is_constant: Whether its objects never change, so that it does not matter which values share them.
        attributes: Returns what the program has set on a table. `reduce`, `copy` and `contents` include that.
        loses_attributes: Whether `__reduce_ex__` omits attributes that `reduce` keeps.
        is_reliable: Whether an object can be unpickled if it can be pickled.
        modifications: Returns a small value that changes when an object is modified, without reading its data.
        hides_modifications: Whether some code may modify an object without an effect on that value.
        outline: Returns the `Outline` of an object. None: only its fingerprint shows a change.
        as_unused: Receives the attributes of an object, and returns them without the traces of calls, if it has any.
        is_mapped: Whether the nodes of a machine share the memory of an array, instead of each loading a copy.
        generator_state: Returns the state of a random generator as plain data. None: the class is not one.
        has_mutable_cells: Whether much of a table seems to be objects that a copy must visit, other than sets.
        take_apart: For a table that can have these, returns an object whose `put_together` hands it over.
        all_cells: Returns the Python objects in the cells of a table. None: it may have mutable objects elsewhere.
    """

    reduce: Callable[[Any], Any] | None = None
    copy: Callable[[Any, Any], Any] | None = None
    is_sole_owner: Callable[[Any], bool] | None = None
    contents: Callable[[Any], tuple[Any, ...] | None] | None = None
    lasting: Callable[[Any], tuple[Any, ...]] | None = None
    size: Callable[[Any, Callable[[Collection[Any]], int]], int | None] | None = None
    is_flat: Callable[[Any], bool] = _no
    has_no_code: Callable[[Any], bool] = _no
    is_container: bool = False
    is_constant: bool = False
    attributes: Callable[[Any], dict[str, Any]] = lambda _: {}
    loses_attributes: bool = False
    is_reliable: bool = False
    modifications: Callable[[Any], object] | None = None
    hides_modifications: Callable[[Any], bool] = _no
    outline: Callable[[Any], Outline | None] | None = None
    as_unused: Callable[[dict[str, Any]], dict[str, Any]] | None = None
    is_mapped: Callable[[Any], bool] = _no
    generator_state: Callable[[Any], object] | None = None
    has_mutable_cells: Callable[[Any], bool] = _no
    take_apart: Callable[[Any], Any] | None = None
    all_cells: Callable[[Any], list[Any] | None] = lambda _: None


_NO_RULES = Rules()
_rules: WeakKeyDictionary[type, Rules] = WeakKeyDictionary()
derived: list[WeakKeyDictionary[type, Any]] = [_rules]
"""The tables that depend on the rules. They are emptied when a class is registered."""


def rules_of(kind: type) -> Rules:
    """Return the rules for objects of a class."""
    found = _rules.get(kind)
    if found is None:
        found = _rules[kind] = _find_rules(kind)
    return found


def _find_rules(kind: type) -> Rules:
    if (registration := registration_of(kind)) is not None:
        return Rules(registration.reduce and registration.reduced, contents=registration.contents, is_container=True)
    for package in dict.fromkeys(package_of(base) for base in kind.__mro__ if _is_adapted(base)):
        if (found := adapter(package).rules_for(kind)) is not None:
            return found  # type: ignore[no-any-return]
    return _NO_RULES


def _is_adapted(kind: type) -> bool:
    """Whether a library with an adapter defines a class. That library has then been imported.

    The class of the rows of `itertuples()` names pandas as its module, but it travels as code, and needs no rules.
    """
    return package_of(kind) in _ADAPTED and (is_of_library(kind) or is_importable(kind))


@functools.cache  # A node asks for each item of a loop.
def adapter(package: str) -> Any:
    """Return the module of `adapters` for a library."""
    return importlib.import_module(f"mpreg_lab.values.adapters.{package}")


def package_of(kind: type) -> str:
    """Return the name of the package that defines a class."""
    return module_of(kind).partition(".")[0]


# --- classes of users ---------------------------------------------------------------------------------------------


def register_class(
    cls: type[_T],
    *,
    reduce: Callable[[_T], tuple[Any, ...]] | None = None,
    compare: Callable[[_T], object] | None = None,
) -> None:
    """Say how the objects of a class and its subclasses are sent and compared, if their pickle is not their value.

    Call it before you submit work that creates such objects. It replaces an earlier call for the same class.

    Args:
        cls: The class, usually that of a library. Your own classes can define `__reduce__` instead.
        reduce: Returns a function that makes an equal object, and a tuple of its arguments, as `__reduce__` does.
            Steps, results, stores and the cache use it. None: objects are pickled as usual.
        compare: Returns the data of an object. For the cache and for changed variables, objects with equal data are
            equal. None: the result of `reduce` is compared.

    Raises:
        TypeError: If `cls` is no class or a basic one such as `list`, or if there is no function.
    """
    if not isinstance(cls, type) or cls in _NEVER_REDUCED:
        raise TypeError(f"register_class() needs a class other than the basic ones of Python, not {cls!r:.60}")
    for name, function in (("reduce", reduce), ("compare", compare)):
        if function is not None and not callable(function):
            raise TypeError(f"{name} must be a function that takes a {cls.__name__}, not {function!r:.60}")
    if reduce is None and compare is None:
        raise TypeError(f"register_class({cls.__name__}) needs a function as reduce=, as compare=, or both")
    _install(Registration(cls, reduce, compare, next(_versions), is_own=True))


@dataclass(frozen=True, slots=True)
class Registration:
    """A call of `register_class`. It travels with its objects and with code, and applies where it is unpickled."""

    kind: type
    reduce: Callable[[Any], Any] | None
    compare: Callable[[Any], object] | None
    version: int
    is_own: bool = False

    def reduced(self, value: Any) -> tuple[Any, ...]:
        """Return what `__reduce__` returns."""
        make, args, *rest = self._parts(value)
        if type(value) is not self.kind:
            return _made_for_subclass, (self, type(value).__name__, make, *args), *rest
        return _made, (self, make, *args), *rest

    def contents(self, value: Any) -> tuple[Any, ...]:
        """Return the values by which an object is compared."""
        if self.compare is not None:
            return (self.compare(value),)
        make, args, state, items, pairs = (*self._parts(value), None, None, None)[:5]
        return make, args, state, items and list(items), pairs and list(pairs)

    def _parts(self, value: Any) -> tuple[Any, ...]:
        parts = self.reduce and self.reduce(value)
        if type(parts) is not tuple or len(parts) < 2 or not callable(parts[0]) or type(parts[1]) is not tuple:
            raise TypeError(
                f"reduce= of register_class({self.kind.__name__}) must return a function and a tuple of its "
                f"arguments, not {parts!r:.60}"
            )
        return parts

    def __reduce__(self) -> tuple[Any, ...]:
        # As its state, because its functions can refer to objects of the class.
        return _Received, (), (self.kind, self.reduce, self.compare, self.version)


class _Received:
    def __setstate__(self, state: tuple[Any, ...]) -> None:
        received, known = Registration(*state), registrations.get(state[0])
        if known is None or (not known.is_own and known.version < received.version):
            _install(received)


registrations: dict[type, Registration] = {}
_versions = count()


def registration_of(kind: type) -> Registration | None:
    """Return the registration of a class or of its nearest base."""
    return next((registrations[base] for base in kind.__mro__ if base in registrations), None)


def _install(registration: Registration) -> None:
    registrations[registration.kind] = registration
    for table in derived:
        table.clear()


def _made(_: object, make: Callable[..., Any], *args: Any) -> Any:
    return make(*args)


def _made_for_subclass(_: object, name: str, make: Callable[..., Any], *args: Any) -> Any:
    made = make(*args)
    if type(made).__name__ != name:
        warn_of_step(
            NoticeKind.INCOMPLETE_COPY,
            (name,),
            f"the copy of a {name} is a {type(made).__name__}, because that is what reduce= of register_class() for "
            f"its base class makes. Use type(value) there, or register {name} too",
            RuntimeWarning,
        )
    return made
