"""The keys under which results are cached. Calls have the same key if all parts of them are equal.

A function may change a variable itself, such as a counter. That is observed, not read from its code: such a variable
counts as unchanged if it is as the function found it, or as its run left it.
"""

from __future__ import annotations

import functools
import inspect
import sys
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from types import FunctionType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.program import program
from mpreg_lab.protocol.fingerprint import Fingerprint, ReadOnce, combined, fingerprint
from mpreg_lab.protocol.indirect_parts import add_indirect
from mpreg_lab.protocol.libraries import version_of
from mpreg_lab.protocol.messages import Call
from mpreg_lab.protocol.parts import CODE, DEFAULTS, NAMES, Part, Parts
from mpreg_lab.protocol.payload import Payload
from mpreg_lab.types import RunId, StepName
from mpreg_lab.workflow.model import Ref, follow, substitute
from mpreg_lab.workflow.plan import SENT_FUNCTION

_VERSION = "keys 2"
"""Part of each key. Results under the keys of other versions are never used."""
_MOST_VARIABLES = 10_000
_LONGEST_TEXT_BYTES = 10_000
_MOST_READINGS = 64


class NotComparableError(TypeError):
    """A call cannot be compared with others, so its result is not cached. The message names the part."""


@dataclass
class _Variable:
    """A variable of a function that is running or has changed it.

    Attributes:
        found: Its digest before the function has changed it.
        left: Its digests after the last step of the function, and after the run of that step.
        running: The number of steps of the function that are in progress, all of them in `run`.
    """

    found: bytes
    run: RunId
    left: tuple[bytes, ...] = ()
    running: int = 0


@dataclass
class _Reading:
    """The large values that a function has read in a run. It reads each of them once, not for each step."""

    read: ReadOnce = field(default_factory=ReadOnce)
    is_checked: bool = False
    """Whether they were read again after a step."""
    lock: runtime.RLock = field(default_factory=runtime.RLock)


_Slot = tuple[bytes, int, str]
"""The code of a function, and the owner and the name of one of its variables."""
_lock = runtime.Lock()
_variables: OrderedDict[_Slot, _Variable] = OrderedDict()
_readings: OrderedDict[tuple[RunId, tuple[int, ...]], _Reading] = OrderedDict()
_changed: dict[_Slot, Part] = {}
"""The variables that functions change themselves, of the runs for which the program is waiting."""


class CallKey:
    """The key of one call. After a miss, enclose the call in `begin` and `end`.

    Args:
        arguments: The fingerprints of the arguments, by their names in messages.
        values: The arguments, as far as they can contain formulas and queries.
        apart: Further words that are part of the key.

    Raises:
        NotComparableError: If a part of the call has no digest.
    """

    def __init__(
        self,
        run: RunId,
        function: Callable[..., Any],
        arguments: Mapping[str, Fingerprint],
        values: Sequence[Any] = (),
        apart: Iterable[str] = (),
    ) -> None:
        self._run, self._turn = run, program.turn()
        callees = [each for found in arguments.values() for each in found.references if type(each) is FunctionType]
        self._reading = _reading(run, (id(function), *[id(each.__code__) for each in callees]))
        with self._reading.lock:
            imported = None
            while imported != len(sys.modules):  # An import adds to packages that have already been read.
                imported = len(sys.modules)
                parts = self._parts = Parts(self._reading.read, for_cache=True).add("the function", function)
                for name, found in arguments.items():
                    parts.add(name, None, found)
                add_indirect(parts, values)
            known = self._reading.read.known
            for address in known.keys() - {id(part.value) for part in parts.found}:
                del known[address]  # Functions that come with their calls have new copies each time.
        if unknown := next((part for part in parts.found if part.fingerprint.unknown), None):
            raise NotComparableError(_not_comparable(unknown))
        code = combined(*[part.fingerprint.digest for part in parts.found if part.attribute == CODE])
        self._changeable = {_slot(code, part, function): part for part in parts.found if _can_change(part)}
        with _lock:
            self._found = {slot: self._as_found(slot, part) for slot, part in self._changeable.items()}
        found_as = {id(self._changeable[slot]): digest for slot, digest in self._found.items()}
        digests = [parts.digest(part, found_as.get(id(part))) for part in parts.found]
        libraries = [f"{name} {version_of(name)}" for name in sorted(parts.libraries)]
        self.references = parts.references
        self._is_running = False
        self.key = combined(_VERSION, combined(*apart), *digests, *libraries).hex()

    def begin(self) -> None:
        """Note that the function is called."""
        self._is_running = True
        with _lock:
            for slot, digest in self._found.items():
                variable = _variables.get(slot)
                if variable is None or (variable.found != digest and not variable.running):
                    variable = _variables[slot] = _Variable(digest, self._run)
                if not variable.running:
                    variable.run = self._run
                variable.running += 1

    def end(self) -> str | None:
        """Note that the call has ended. Return why its result must not be cached, or None."""
        if not self._is_running:
            return None
        self._is_running = False
        is_alone = self._turn is not None and self._turn == program.turn()
        reading, problem = self._reading, None
        with reading.lock:
            for slot, part in self._changeable.items():
                variable, value = _variables[slot], part.current()
                if not (reading.is_checked and is_alone) or variable.left:
                    reading.read.known.pop(id(value), None)
                digest, references, *_ = reading.read(value)
                is_own = is_alone or (id(part.owner), part.attribute) in self._parts.assigned
                with _lock:
                    variable.running -= 1
                    is_changed = digest not in (self._found[slot], *variable.left)
                    is_changed |= not is_own and [*map(id, references)] != [*map(id, part.fingerprint.references)]
                    if is_changed and is_own and variable.found == self._found[slot]:
                        variable.left = (digest,)
                        self._settle_later(slot, part)
                    elif is_changed:
                        problem = f"{part.name!r} has changed while the step ran, possibly by the notebook"
                    if not variable.left and not variable.running:
                        del _variables[slot]
            reading.is_checked = True
        with _lock:
            for slot in [*_variables][:-_MOST_VARIABLES] if len(_variables) > 2 * _MOST_VARIABLES else ():
                if not _variables[slot].running:
                    del _variables[slot]
        return problem

    def _as_found(self, slot: _Slot, part: Part) -> bytes:
        """Return the digest of a variable before the changes that the function has made itself."""
        digest, variable = part.fingerprint.digest, _variables.get(slot)
        if variable is None:
            return digest
        if digest in variable.left or (variable.running and variable.run == self._run):
            self._settle_later(slot, part)
            return variable.found
        return digest

    def _settle_later(self, slot: _Slot, part: Part) -> None:
        if self._turn is not None and program.is_here and _variables[slot].left:
            _changed[slot] = part


def key_of(
    run: RunId,
    call: Call,
    function: Callable[..., Any],
    results: Mapping[StepName, Payload],
    settings: str,
    *,
    shared: bool,
) -> CallKey:
    """Return the key of a call. Results that are its arguments are not loaded if they have their fingerprints.

    Args:
        settings: The settings of libraries that the step gets from its caller, as JSON.
        shared: Whether steps receive results without copies, so that these can change.

    Raises:
        NotComparableError: If a part of the call has no digest.
    """
    args, kwargs = call.arguments.value()
    first = 0 if call.function == SENT_FUNCTION else 1
    named = {f"argument {i}" if i else "the sent function": value for i, value in enumerate(args, first)}
    sees_order = type(function) is not FunctionType or function.__code__.co_flags & inspect.CO_VARKEYWORDS
    named |= {f"argument {name!r}": kwargs[name] for name in (kwargs if sees_order else sorted(kwargs))}
    found, values = {}, []
    for name, value in named.items():
        if call.refers and type(value) is Ref and not value.path and not shared:
            result = results[value.step]
            found[name] = result.fingerprint()
            value = result.value() if result.packed_bytes < _LONGEST_TEXT_BYTES else None
        else:
            libraries: set[str] = set()
            if call.refers:
                value = substitute(value, functools.partial(_stand_in, results, libraries, shared=shared))
            known = fingerprint(value)
            found[name] = known._replace(libraries=known.libraries | libraries)
        values.append(value)
    resources = () if call.caching is None else call.caching.resources
    return CallKey(run, function, found, values, (settings, *resources))


def _stand_in(results: Mapping[StepName, Payload], libraries: set[str], ref: Ref, *, shared: bool) -> Any:
    """Return what represents a result within an argument: its digest if it has one, otherwise its value."""
    result = results[ref.step]
    found = None if ref.path or shared else result.fingerprint()
    if found is None or found.unknown:
        return follow(result.value(), ref)
    libraries |= found.libraries
    return Ref, found.digest, *found.references


def forget_run(run: RunId) -> None:
    """Release the values that were read for a run."""
    if _readings:
        with _lock:
            for key in [key for key in _readings if key[0] == run]:
                del _readings[key]


def _settle() -> None:
    """Note how the runs have left the variables. Other steps may have counted in them too."""
    if not _changed and not _readings:
        return
    with _lock:
        changed = [(_variables.get(slot), part) for slot, part in _changed.items()]
        _changed.clear()
        _readings.clear()
    for variable, part in changed:
        if variable is not None and variable.left:
            variable.left = variable.left[0], fingerprint(part.current()).digest


program.on_resume.append(_settle)


def _reading(run: RunId, functions: tuple[int, ...]) -> _Reading:
    with _lock:
        found = _readings.get((run, functions))
        if found is None:
            found = _readings[run, functions] = _Reading()
            if len(_readings) > _MOST_READINGS:
                _readings.popitem(last=False)
        return found


def _can_change(part: Part) -> bool:
    """Whether a part is data that the function or the program can replace or modify."""
    if part.owner is None:  # Arguments are copies.
        return part.name == "the function" and type(part.value) is not FunctionType
    return part.attribute == DEFAULTS or part.is_variable


def _slot(code: bytes, part: Part, function: object) -> _Slot:
    return code, id(function if part.owner is None else part.owner), part.attribute


def _not_comparable(part: Part) -> str:
    unknown = part.fingerprint.unknown
    if part.attribute == NAMES:
        return f"{part.name} can use {unknown}"
    name = part.name if part.owner is None or part.attribute == DEFAULTS else repr(part.name)
    return f"{name} cannot be compared, because of a value of type {unknown}"
