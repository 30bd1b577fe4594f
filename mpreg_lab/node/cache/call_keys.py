"""The keys under which results are cached. Calls have the same key if all parts of them are equal.

A function may change a variable itself, such as a counter. That is observed, not read from its code: see
`values/comparing/variables.py`.
"""

from __future__ import annotations

import functools
import inspect
import sys
from collections import OrderedDict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from types import FunctionType, MappingProxyType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from mpreg_lab import runtime
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.assignments import assignments
from mpreg_lab.engine.settings.key_settings import settings_in_key
from mpreg_lab.engine.settings.seeds import seed_of
from mpreg_lab.engine.tracking import Inputs
from mpreg_lab.protocol.lookups import KeyArgument, KeyPart
from mpreg_lab.protocol.messages import Caching, Call
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.adapters.pandas_groups import Sight, sight_of, visible_part
from mpreg_lab.values.comparing.backend_settings import LIBRARY
from mpreg_lab.values.comparing.fingerprint import Fingerprint, ReadOnce, combined, fingerprint, pieces_of
from mpreg_lab.values.comparing.hashing import digest_of
from mpreg_lab.values.comparing.indirect_parts import add_indirect, names_in_arguments
from mpreg_lab.values.comparing.parts import CODE, DEFAULTS, NAMES, Part, Parts
from mpreg_lab.values.comparing.variables import Variable
from mpreg_lab.values.inspection.distributions import version_of
from mpreg_lab.values.packing import arriving_classes
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Ref, follow, substitute
from mpreg_lab.workflow.plan import SENT_FUNCTION
from mpreg_lab.workflow.steps.blocks import AFTER, ALIASES, PASSED_ON, STANDS_FOR, UNLESS_SEEDED, WHOLE
from mpreg_lab.workflow.steps.text import whole
from mpreg_lab.workflow.steps.wrappers import parameter_names

from .key_parts import SETTINGS, key_argument, key_parts, name_of
from .shared_arguments import SharedArguments
from .unchanged_parts import UnchangedParts

_VERSION = "keys 3"
"""Part of each key. Results under the keys of other versions are never used."""
_SENT = "the sent function"
_CREATE_IT = "Create it in the function, or in a helper with @per_node, or with @per_thread for a database connection"
_MOST_VARIABLES = 10_000
_LONGEST_TEXT_BYTES = 10_000
_MOST_READINGS = 64
_MOST_PASSES = 20
_ARRIVAL_S = 1.0
"""A class that has not arrived after this time belongs to a value that could not be unpickled."""


class NotComparableError(TypeError):
    """A call cannot be compared with others, so its result is not cached. The message names the part.

    Attributes:
        reason: A shorter text, for the record.
    """

    def __init__(self, message: str, reason: str = "") -> None:
        super().__init__(message)
        self.reason = reason or message


class _Used(Variable[bytes]):
    """A variable of a function that is running or has changed it.

    Attributes:
        running: The number of steps of the function that are in progress, all of them in `run`.
        files: The inputs of the steps that have changed it. It may hold their contents.
    """

    def __init__(self, found: bytes, run: RunId) -> None:
        super().__init__(found)
        self.run, self.running = run, 0
        self.files: Inputs = {}


@dataclass
class _Reading:
    """The large values that a function has read in a run. It reads each of them once, not for each step."""

    read: ReadOnce = field(default_factory=functools.partial(ReadOnce, gives_up=True))
    is_checked: bool = False
    """Whether they were read again after a step."""
    described: set[tuple[object, ...]] = field(default_factory=set)
    """The lines of the workflow and the digests of their parts that were reported to the entry node."""
    prepared: _Prepared | None = None
    """That of the latest call."""
    lock: runtime.RLock = field(default_factory=runtime.RLock)
    arguments: SharedArguments = field(default_factory=SharedArguments)


_Slot = tuple[bytes, int, str]
"""The code of a function, and the owner and the name of one of its variables."""
_lock = runtime.Lock()
_variables: OrderedDict[_Slot, _Used] = OrderedDict()
_readings: OrderedDict[tuple[RunId, tuple[int, ...]], _Reading] = OrderedDict()
_sights = WeakKeyDictionary[Payload, Sight]()
_changed: dict[_Slot, Part] = {}
"""The variables that functions change themselves, of the runs for which the program is waiting."""


class _SharedDigests:
    """The digests of the parts of calls that differ only in the data of their arguments.

    Args:
        found: The digests of the variables, before the changes that the function has made itself.

    Attributes:
        identity: The same for equal parts, apart from the arguments.
    """

    def __init__(self, prepared: _Prepared, found: dict[_Slot, bytes]) -> None:
        parts = prepared.parts
        found_as = {id(prepared.changeable[slot]): digest for slot, digest in found.items()}
        of_arguments = {place for place, _ in prepared.of_arguments}
        self.found = found
        digests = [parts.digest(part, found_as.get(id(part))) for part in parts.found]
        self._pieces = pieces_of(_VERSION, *digests, *chain.from_iterable(prepared.apart.items()))
        earlier = prepared.earlier_apart
        self._earlier_pieces = earlier and pieces_of(_VERSION, *digests, *chain.from_iterable(earlier.items()))
        self._parts = parts
        self._of_arguments = prepared.of_arguments
        self._apart = prepared.apart
        self._own = [
            (part, found_as.get(id(part), part.fingerprint.digest))
            for place, part in enumerate(parts.found)
            if place not in of_arguments
        ]
        self.identity = combined(*[digest for _, digest in self._own], *self._apart.values())

    def key_for(self, arguments: Mapping[str, Fingerprint]) -> str:
        """Return the key of the call that has these arguments."""
        return self._key_from(self._pieces.copy(), arguments)

    def earlier_key_for(self, arguments: Mapping[str, Fingerprint]) -> str:
        """Return the key of a call with the settings that counted for 1.0.0. Empty: it equals today's key."""
        return self._key_from(self._earlier_pieces.copy(), arguments) if self._earlier_pieces else ""

    def _key_from(self, pieces: list[bytes], arguments: Mapping[str, Fingerprint]) -> str:
        for place, part in self._of_arguments:
            (pieces[1 + place],) = pieces_of(self._parts.digest(part, arguments[part.name].digest))
        return digest_of(b"".join(pieces)).hex()

    @functools.cached_property
    def described(self) -> tuple[KeyPart, ...]:
        """The parts for reasons, except the arguments."""
        return key_parts(self._own, self._apart.items())


class _Prepared:
    """What the keys of a loop have in common. It is prepared for one call, and checked for each of the following.

    Attributes:
        form: See `_form_of`.
        of_arguments: The parts that stand for arguments, with their positions. Their digests are those of one call.
        earlier_apart: `apart` with the settings that counted for 1.0.0. None: they are the same.
    """

    def __init__(
        self,
        form: object,
        parts: Parts,
        function: Callable[..., Any],
        arguments: Collection[str],
        apart: Mapping[str, str],
    ) -> None:
        code = combined(*[part.fingerprint.digest for part in parts.found if part.attribute == CODE])
        self.form = form
        self.parts = parts
        self.changeable = {_slot(code, part, function): part for part in parts.found if _can_change(part)}
        # The variables of libraries are no parts, but `--set` can change those of an installed module.
        versions = {name: version_of(name) + assignments.text_for(name) for name in sorted(parts.libraries)}
        self.apart = {**apart, **{f"the version of {name}": version for name, version in versions.items()}}
        self.earlier_apart: dict[str, str] | None = None
        if self.apart.get(SETTINGS):
            self.apart[SETTINGS], earlier = settings_in_key(self.apart[SETTINGS], parts)
            if earlier != self.apart[SETTINGS]:
                self.earlier_apart = self.apart | {SETTINGS: earlier}
        self.of_arguments = [
            (place, part)
            for place, part in enumerate(parts.found)
            if part.owner is None and part.name in arguments and part.name != _SENT
        ]
        self._unchanged = UnchangedParts(parts)
        self._imports = _imports()
        self._latest: _SharedDigests | None = None

    def is_current(self, read: ReadOnce) -> bool:
        """Return whether a call of the same form has the same parts now."""
        return self._imports == _imports() and self._unchanged.are_current(read)

    def digests_with(self, found: dict[_Slot, bytes]) -> _SharedDigests:
        """Return the digests of the parts, with these for the variables."""
        latest = self._latest
        if latest is None or latest.found != found:
            latest = self._latest = _SharedDigests(self, found)
        return latest


class CallKey:
    """The key of one call. After a miss, enclose the call in `begin` and `end`.

    Args:
        run: Identifies the steps that were submitted together. The program does not modify variables between them.
        arguments: The fingerprints of the arguments, by their names in messages.
        values: The arguments, as far as they can contain formulas and queries.
        apart: Further texts that are part of the key, by their names in reasons.
        described: The arguments for reasons, in the same order.
        is_guess: Whether it may assume that the function is as an earlier call found it. Never use it for a result.

    Attributes:
        parts: The parts of the function and of its arguments.
        arguments: See `described`.
        filled: After `end`, see `FileWatch.result`.
        reused: Likewise.

    Raises:
        NotComparableError: If a part of the call has no digest.
    """

    def __init__(
        self,
        run: RunId,
        function: Callable[..., Any],
        arguments: Mapping[str, Fingerprint],
        values: Sequence[Any] = (),
        apart: Mapping[str, str] = MappingProxyType({}),
        described: tuple[KeyArgument, ...] = (),
        *,
        is_guess: bool = False,
    ) -> None:
        self._run, self._turn = run, program.turn()
        callees = [each for found in arguments.values() for each in found.references if type(each) is FunctionType]
        self._reading = _reading(run, (id(function), *[id(each.__code__) for each in callees]))
        with self._reading.lock:
            prepared = self._reading.prepared
            form = _form_of(function, arguments, values, apart)
            if prepared is None or prepared.form != form or not (is_guess or prepared.is_current(self._reading.read)):
                self._reading.prepared = None  # If this call cannot be compared, a guess must not use the old parts.
                parts = _read_parts(function, arguments, values, self._reading.read)
                _check_comparable(parts, arguments, described)
                prepared = self._reading.prepared = _Prepared(form, parts, function, arguments, apart)
        self.parts = prepared.parts
        self.references = prepared.parts.references
        self._changeable = prepared.changeable
        with _lock:
            self._found = {slot: self._as_found(slot, part) for slot, part in self._changeable.items()}
        self._shared = prepared.digests_with(self._found)
        self.arguments = tuple([each for name, each in zip(arguments, described, strict=False) if name != _SENT])
        self._is_running = False
        self.filled: list[Inputs] = []
        self.reused: list[Inputs] = []
        self.key = self._shared.key_for(arguments)
        self.earlier_key = self._shared.earlier_key_for(arguments)

    @property
    def is_pending(self) -> bool:
        """Whether an argument stands for a result that is not known yet, in a dry run."""
        return any(each.is_pending for each in self.arguments)

    def described(self, line: str, *, again: bool) -> tuple[KeyPart, ...]:
        """Return the parts except the arguments. Empty if they were returned for this line and run, unless `again`."""
        if not again:  # The entry node keeps only the parts of calls that succeed.
            same = line, self._shared.identity
            if same in self._reading.described:
                return ()
            self._reading.described.add(same)
        return self._shared.described

    def begin(self) -> None:
        """Note that the function is called."""
        self._is_running = True
        with _lock:
            for slot, digest in self._found.items():
                variable = _variables.get(slot)
                if variable is None or (variable.found != digest and not variable.running):
                    variable = _variables[slot] = _Used(digest, self._run)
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
                is_own = is_alone or (id(part.owner), part.attribute) in self.parts.assigned
                with _lock:
                    variable.running -= 1
                    is_shared = variable.found == self._found[slot]  # Otherwise, steps of another run have noted it.
                    is_changed = not variable.is_unchanged(digest) if is_shared else digest != self._found[slot]
                    is_changed |= not is_own and [*map(id, references)] != [*map(id, part.fingerprint.references)]
                    if is_changed and is_own and is_shared:
                        variable.leave(digest)
                        self._settle_later(slot, part)
                    elif is_changed:
                        problem = f"{part.name!r} has changed while the step ran, possibly by the notebook"
                    if variable.left and digest != self._found[slot]:
                        (self.reused if digest == part.fingerprint.digest else self.filled).append(variable.files)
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
        is_as_left = digest != variable.found and variable.is_unchanged(digest)
        if is_as_left or (variable.running and variable.run == self._run):
            self._settle_later(slot, part)
            return variable.found
        return digest

    def _settle_later(self, slot: _Slot, part: Part) -> None:
        if self._turn is not None and program.is_here and _variables[slot].left:
            _changed[slot] = part


class PresentKey(NamedTuple):
    """The key of a call with its inputs as they are at one moment.

    Attributes:
        arguments: The digests of the arguments, by their names in messages.
    """

    key: str
    parts: Parts
    arguments: dict[str, bytes]

    def changed_in(self, later: PresentKey) -> str:
        """Return the name of an argument or a variable that differs in a later key of the call. Empty: none does."""
        if later.key == self.key:
            return ""
        if name := next((name for name, found in self.arguments.items() if later.arguments[name] != found), ""):
            return f"its {name}"
        before, after = ({(part.name, part.fingerprint.digest) for part in each.parts.found} for each in (self, later))
        names = sorted(name for name, _ in before ^ after if not name.startswith("argument "))
        return repr(names[0]) if names else "a setting of a library"


class PresentKeys:
    """Makes keys for calls between which any code may run. Unlike `CallKey`, it reads all values for each.

    Args:
        apart: See `CallKey`.
    """

    def __init__(self, apart: Mapping[str, str]) -> None:
        self._apart = apart
        self._prepared: dict[object, _Prepared] = {}

    def key(self, function: Any, args: Sequence[Any], kwargs: Mapping[str, Any], settings: str) -> PresentKey:
        """Return the key of a call of a function or a class. Raises NotComparableError if a part has no digest."""
        named = {f"argument {number}": value for number, value in enumerate(args, 1)}
        named |= {f"argument {name!r}": value for name, value in kwargs.items()}
        shown = [*parameter_names(function, len(args)), *(f"argument `{name}`" for name in kwargs)]
        read = ReadOnce(gives_up=True)
        arguments = {name: read(value) for name, value in named.items()}
        values = list(named.values())
        apart = {SETTINGS: settings, **self._apart}
        form = _form_of(function, arguments, values, apart)
        code = getattr(function, "__code__", function)  # A loop can make a new function for each call.
        prepared = self._prepared.get(code)
        if prepared is None or prepared.form != form or not prepared.is_current(read):
            parts = _read_parts(function, arguments, values, read)
            _check_comparable(parts, arguments, [KeyArgument(name, "") for name in shown])
            prepared = self._prepared[code] = _Prepared(form, parts, function, arguments, apart)
        digests = {name: found.digest for name, found in zip(shown, arguments.values(), strict=True)}
        return PresentKey(prepared.digests_with({}).key_for(arguments), prepared.parts, digests)


class ReadArguments(NamedTuple):
    """The arguments of a call in the forms that `CallKey` needs."""

    found: dict[str, Fingerprint]
    values: list[Any]
    described: tuple[KeyArgument, ...]
    is_narrowed: bool
    """Whether a group of `apply` counts without the labels of other groups."""


def key_of(
    run: RunId,
    call: Call,
    function: Callable[..., Any],
    results: Mapping[StepName, Payload],
    settings: str,
    *,
    shared: bool,
    arguments: ReadArguments | None = None,
    is_guess: bool = False,
) -> CallKey:
    """Return the key of a call.

    Args:
        settings: The settings of libraries that the step gets from its caller, as JSON.
        shared: Whether steps receive results without copies, so that these can change.
        arguments: None: they have not been read yet.
        is_guess: See `CallKey`.

    Raises:
        NotComparableError: If a part of the call has no digest.
    """
    found, values, described, _ = arguments or read_arguments(call, function, results, shared=shared)
    caching = call.caching or Caching()
    apart = {
        SETTINGS: settings,
        "the list of resources": repr(tuple(caching.resources)),
        "the list of files": repr(tuple(caching.files)),
    }
    return CallKey(RunId(f"{run}/{caching.batch}"), function, found, values, apart, described, is_guess=is_guess)


def shared_arguments_of(run: RunId, batch: int) -> SharedArguments:
    """Return what is known about the arguments of the calls of a loop that were submitted together."""
    return _reading(RunId(f"{run}/{batch}"), ()).arguments


def read_arguments(
    call: Call,
    function: Callable[..., Any],
    results: Mapping[StepName, Payload],
    *,
    shared: bool,
    narrows: bool = True,
    of_loop: SharedArguments | None = None,
) -> ReadArguments:
    """Read the arguments of a call for its key. Results among them are not loaded if they have their fingerprints.

    Args:
        narrows: False: a group counts with the labels of all groups, as in the keys of 0.4.0.
        of_loop: None: each argument is read.
    """
    args, kwargs = call.arguments.value()
    is_narrowed = False
    if narrows and call.function == SENT_FUNCTION and len(args) == 3:
        sent, group, label = args
        args = sent, visible_part(group, functools.partial(_sight_of, sent, results)), label
        is_narrowed = args[1] is not group
    first = 0 if call.function == SENT_FUNCTION else 1
    named = {f"argument {i}" if i else _SENT: value for i, value in enumerate(args, first)}
    shown = parameter_names(function, len(args)) if first else [_SENT, *parameter_names(args[0], len(args) - 1)]
    sees_order = type(function) is not FunctionType or function.__code__.co_flags & inspect.CO_VARKEYWORDS
    for name in kwargs if sees_order else sorted(kwargs):
        if name in (AFTER, PASSED_ON, UNLESS_SEEDED, WHOLE):
            continue
        named[f"argument {name!r}"] = kwargs[name]
        shown.append(f"argument `{name}`")
    if call.seed is not None:  # Like an argument, it differs between the items of a loop.
        named["the seed"] = tuple(seed_of(*call.seed, call.step))
        shown.append("the seed")
    found, values, described = {}, [], []
    for (name, given), title in zip(named.items(), shown, strict=True):
        inputs: list[tuple[StepName, Fingerprint]] = []
        if call.refers and type(given) is Ref and not given.path and not shared:
            result = results[given.step]
            found[name] = result.fingerprint()
            inputs.append((given.step, found[name]))
            value = result.value() if result.packed_bytes < _LONGEST_TEXT_BYTES else None
        else:
            value = given
            if call.refers and (name == _SENT or call.loop is None or not call.loop.are_items):
                value = substitute(given, functools.partial(_stand_in, results, inputs, shared=shared))
            known = found[name] = fingerprint(value, gives_up=True) if of_loop is None else of_loop.fingerprint(value)
            if inputs:
                found[name] = known._replace(libraries=known.libraries.union(*[each.libraries for _, each in inputs]))
        # A result that is not loaded can still be searched for tokenizers.
        is_unloaded = value is None and type(given) is Ref and LIBRARY in found[name].libraries
        values.append(results[given.step] if is_unloaded else value)
        digests = [(step, each.digest) for step, each in inputs]
        if name == f"argument {ALIASES!r}" and type(value) is dict:
            # They are one argument of the key, but a reason names the variable that has changed.
            digests = [(key, combined(key, fingerprint(part, gives_up=True).digest)) for key, part in value.items()]
        described.append(key_argument(title, given, value, found[name].digest, digests))
    return ReadArguments(found, values, tuple(described), is_narrowed)


def _sight_of(function: Any, results: Mapping[StepName, Payload]) -> Sight:
    if type(function) is not Ref:
        return sight_of(function)
    payload = results[function.step]
    if payload not in _sights:
        # Not the value that the payload would keep: calls would then share its variables.
        _sights[payload] = sight_of(payload.value() if payload.is_loaded else payload.copy())
    return _sights[payload]


def _form_of(
    function: object, arguments: Mapping[str, Fingerprint], values: Sequence[Any], apart: Mapping[str, str]
) -> object:
    """Return all of a call that decides which parts it has. Addresses are valid while these parts are kept."""
    form: list[object] = [id(function), apart, names_in_arguments(values)]
    for name, found in arguments.items():
        form += name, found.libraries, found.unknown, list(map(id, found.references))
    if _SENT in arguments:
        form.append(arguments[_SENT].digest)
    return form


def _read_parts(
    function: Callable[..., Any], arguments: Mapping[str, Fingerprint], values: Sequence[Any], read: ReadOnce
) -> Parts:
    for _ in range(_MOST_PASSES):
        before = _imports()
        parts = Parts(read, for_cache=True).add("the function", function)
        for name, found in arguments.items():
            parts.add(name, None, found)
        add_indirect(parts, values)
        # An import adds to packages that have already been read.
        if before == _imports():
            break
    if parts.uses_backend():
        given = [value.value() if type(value) is Payload else value for value in values]
        parts.add_part("the truncation or padding of a tokenizer", LIBRARY, "<backend>", parts.backend_settings(given))
    for address in read.known.keys() - {id(part.value) for part in parts.found}:
        del read.known[address]  # Functions that come with their calls have new copies each time.
    return parts


def _check_comparable(parts: Parts, arguments: Collection[str], described: Sequence[KeyArgument]) -> None:
    if unknown := next((part for part in parts.found if part.fingerprint.unknown), None):
        names = {name: argument.name for name, argument in zip(arguments, described, strict=False)}
        name = names.get(unknown.name) or name_of(unknown)
        reason = "" if unknown.attribute == NAMES else f"{name} cannot be compared"
        raise NotComparableError(whole(_not_comparable(unknown)), reason)


def _imports() -> object:
    """Return a value that changes when this process imports a module or receives a class."""
    return len(sys.modules), _await_classes()


def _await_classes() -> object:
    """Wait for the classes that other threads are unpickling. Return a value that changes when another one begins."""
    latest, until_s = arriving_classes.latest[0], runtime.monotonic() + _ARRIVAL_S
    while arriving_classes.addresses:
        runtime.sleep(0.001)
        if runtime.monotonic() > until_s:
            arriving_classes.addresses.clear()
    return latest


def _stand_in(
    results: Mapping[StepName, Payload], inputs: list[tuple[StepName, Fingerprint]], ref: Ref, *, shared: bool
) -> Any:
    """Return what represents a result within an argument: its digest if it has one, otherwise its value."""
    result = results[ref.step]
    found = None if ref.path or shared else result.fingerprint()
    if found is None or found.unknown:
        return follow(result.value(), ref)
    inputs.append((ref.step, found))
    return Ref, found.digest, *found.references


def forget_run(run: RunId) -> None:
    """Release the values that were read for a run."""
    if _readings:
        with _lock:
            for key in [key for key in _readings if key[0].startswith(run)]:
                del _readings[key]


def forget_all_runs() -> None:
    """Release all values that were read. Runs that are in progress read theirs again."""
    with _lock:
        _readings.clear()


def _settle() -> None:
    """Note how the runs have left the variables. Other steps may have counted in them too."""
    if not _changed and not _readings:
        return
    with _lock:
        changed = [(_variables.get(slot), part) for slot, part in _changed.items()]
        _changed.clear()
        _readings.clear()
    for variable, part in changed:
        if variable is not None:
            variable.settle(fingerprint(part.current()).digest)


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
    return part.attribute == DEFAULTS or (part.is_variable and not part.is_summarised)


def _slot(code: bytes, part: Part, function: object) -> _Slot:
    owner: Any = function if part.owner is None else part.owner
    if type(owner) is dict and STANDS_FOR in owner:  # Its functions can have the notebook's own variable too.
        return code, owner[STANDS_FOR], f"{part.attribute} of a loop"
    return code, id(owner), part.attribute


def _not_comparable(part: Part) -> str:
    unknown = part.fingerprint.unknown
    if part.attribute == NAMES:
        return f"{part.name} can use {unknown}"
    name = part.name if part.owner is None or part.attribute == DEFAULTS else repr(part.name)
    is_argument = part.owner is None and part.name.startswith("argument")
    advice = "Pass what it is made from" if is_argument else _CREATE_IT
    return f"{name} cannot be compared, because of a value of type {unknown}. {advice}"
