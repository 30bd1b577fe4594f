"""What the program has assigned to libraries, on its way to a step and into its cache key.

An assigned value can be a secret, as in `library.api_key = ...`. Stores and failure files keep functions and arguments,
so it is sent in neither of them. It is a part of `CallerContext.settings`, which exist only in memory. Another machine
gets it only for work that uses its library. Cache keys are stored, and get only a digest: see `key_settings`.
"""

from __future__ import annotations

import sys
from base64 import b64encode
from collections.abc import Callable, Collection, Iterable
from contextvars import ContextVar
from types import FunctionType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.types import FunctionName
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, combined, only_references
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import imported, is_library, is_of_library
from mpreg_lab.values.inspection.library_users import library_of, users_of
from mpreg_lab.values.packing.pickling import pack_value
from mpreg_lab.values.payload import CannotTravelError
from mpreg_lab.workflow.model import Step, substitute
from mpreg_lab.workflow.steps.blocks import with_globals

from .library_places import ABSENT, OUTSIDE, Place, Places, value_at

ASSIGNED, USERS = "assigned", "users"
"""Entries of `CallerContext.settings`: a list of `Assigned`, and the packages that have imported the library of
each setting. Under `OWN_MODULES`, the latter also has the modules of the user that the program has imported."""
OWN_MODULES = "own modules"
MOST_BYTES = 1 << 20
"""Each message with steps has the values, so a larger one is not sent. Parallel cells send few messages."""
PRINT = "builtins.print"
"""All work uses `builtins`, but this attribute only matters to work that prints."""
_DPS, _PRECISION = ("mpmath", "mp.dps"), ("mpmath", "mp.prec")


class Assigned(NamedTuple):
    """The value of a `Place`.

    Attributes:
        digest: Empty: the value is withheld from another machine.
        pickled: The value, in Base64. Loading it can import the library. Empty: it is not sent.
        setters: See `Places`.
    """

    module: str
    path: str
    digest: str
    pickled: str
    setters: Collection[str]

    @property
    def name(self) -> str:
        return f"{self.module}.{self.path}"

    def concerns(self, libraries: Collection[str]) -> bool:
        """Return whether work with these packages may use the value."""
        return not users_of(library_of(self.module)).isdisjoint(libraries)


class OfLoop(NamedTuple):
    """The values that a parallel cell has read and checked for a loop, before it has left the notebook."""

    assigned: tuple[Assigned, ...]
    is_cached: bool


of_loop: ContextVar[OfLoop | None] = ContextVar("mpreg_settings_of_loop", default=None)
_latest: dict[Place, tuple[Any, Assigned]] = {}
_tokens: dict[Place, tuple[Any, str]] = {}


def read_values(places: Places, most_bytes: int = MOST_BYTES) -> tuple[Assigned, ...]:
    """Return the present values of the places that have one."""
    # Contexts and helpers set this too, and it changes each result.
    precision = getattr(getattr(imported("mpmath"), "mp", None), "prec", sys.float_info.mant_dig)
    if precision != sys.float_info.mant_dig:
        places = places.copy()
        places[_PRECISION] = places.pop(_DPS, frozenset()) | places.get(_PRECISION, frozenset()) or frozenset([OUTSIDE])
    found = []
    for place, setters in places.items():
        if (value := value_at(place)) is ABSENT:
            continue
        before, assigned = _latest.get(place, (ABSENT, None))
        if assigned is None or value is not before or type(value) not in CONSTANTS:
            digest = digest_at(place, value)
            if assigned is None or digest != assigned.digest or value is not before:
                assigned = Assigned(*place, digest, _pickled(value), ())
                _latest[place] = value, assigned
        pickled = assigned.pickled if len(assigned.pickled) * 3 // 4 <= most_bytes else ""
        found.append(Assigned(*place, assigned.digest, pickled, sorted(setters)))
    return tuple(found)


def digest_at(place: Place, value: Any) -> str:
    """Return the digest of a value, with all that it reaches. If that cannot be compared, no other value has it."""
    if value is ABSENT:
        return ""
    try:
        parts = Parts().add(place[1], _as_code(value))
    except Exception:  # noqa: BLE001  # It runs code of the value's class.
        return runtime.token_hex()
    digests = [*map(parts.digest, parts.found)]
    if addresses := [address for part in parts.found for address in part.fingerprint.addresses]:
        digests.append(combined(_token_of(place, value), str(addresses)))
    return combined(*digests).hex()


def _token_of(place: Place, value: Any) -> str:
    """Return a random text that stays the same while a place has this object."""
    known = _tokens.get(place)
    if known is None or known[0] is not value:
        known = _tokens[place] = value, runtime.token_hex()
    return known[1]


def _as_code(value: Any) -> Any:
    """With `functools.wraps`, a replacement has the name of the original, and would be pickled and compared as that."""
    if type(value) is FunctionType and is_of_library(value) and not is_library(value.__globals__.get("__name__")):
        return with_globals(value, value.__globals__)
    return value


def _pickled(value: Any) -> str:
    try:
        return b64encode(pack_value(_as_code(value), sys.maxsize)[0]).decode()
    except CannotTravelError:
        return ""


def libraries_in(steps: Iterable[Step], function_of: Callable[[FunctionName], object]) -> set[str]:
    """Return the packages that the functions and arguments of some steps name or import.

    `PRINT` is among them if a function names it.
    It runs code of the user's classes, which can raise anything.
    """
    calls = ((function_of(step.function), [*step.args, *step.kwargs.values()]) for step in steps)
    return libraries_of((function, substitute(values, lambda _: None)) for function, values in calls)


def libraries_of(values: Iterable[object]) -> set[str]:
    """Like `libraries_in`, for any values."""
    parts = Parts(only_references)
    for number, value in enumerate(values):
        parts.add(str(number), value)
    functions = [each for each in parts.references if type(each) is FunctionType]
    imports = [module for each in functions for _, module, _ in mentions(each.__code__).imports]
    prints = any("print" in mentions(each.__code__).names for each in functions)
    return parts.libraries.union(map(library_of, imports), [PRINT] if prints else [])
