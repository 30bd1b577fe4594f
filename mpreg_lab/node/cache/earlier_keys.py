"""The cache keys that earlier releases gave a call. `earlier_keys` yields them if today's key finds nothing.

For 1.3.0, the traces of use count. 1.0.0 read the settings in another way. For 0.5.0, all cookies count; for 0.4.0, the
unused labels of a group; and for 0.2.0, lazy attributes.

The keys of 0.6.0 for an iteration of `%%mpreg_parallel` differ in three ways:

- All settings count, and so does the place of a counter in its cell.
- On a node process, the methods of the notebook's classes had other copies of the notebook's functions than the loop
  had. A key shows whether two functions are one object.
- Each loop of a cell had the seed of `--seed` itself. Such a result is only right if its iteration has drawn nothing.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from types import FunctionType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from mpreg_lab.engine.calling.loop_batches import LoopBatch, is_checked
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.key_settings import settings_in_earlier_key
from mpreg_lab.protocol.messages import Caching, Call
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.comparing.fingerprint import Fingerprint, fingerprint
from mpreg_lab.values.comparing.http_clients import counting_all_cookies, were_cookies_left_out
from mpreg_lab.values.comparing.kept_readings import ignoring_kept_readings
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.traces_of_use import WITH_TRACES, counting_traces, were_traces_left_out
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.lazy_attributes import keeping_lazy_attributes, were_left_out
from mpreg_lab.values.inspection.libraries import is_importable
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.steps.blocks import with_globals

from .call_keys import CallKey, NotComparableError, key_of, read_arguments, shared_arguments_of
from .draws import key_of_draw, number_of_draw

_duplicates = WeakKeyDictionary[FunctionType, FunctionType]()
"""Kept while the loop is loaded, because the variables of a new function would be read again for each iteration."""
_with_traces = WeakKeyDictionary[Payload, Fingerprint]()


class EarlierKey(NamedTuple):
    """A key of an earlier release.

    Attributes:
        has_other_seed: Whether its result was computed with another seed than that of the call.
        is_only_stored: Whether only a store can have it, so that the other nodes need not be asked.
    """

    key: str
    has_other_seed: bool = False
    is_only_stored: bool = False


class KeyInputs(NamedTuple):
    """What the key of a call is made from. See `key_of`."""

    run: RunId
    call: Call
    function: Callable[..., Any]
    values: Mapping[StepName, Payload]
    settings: str
    shared: bool


def earlier_keys(
    inputs: KeyInputs, key: CallKey, key_in_cache: str, *, batch: LoopBatch | None, is_narrowed: bool
) -> Iterator[EarlierKey]:
    """Yield the keys of earlier releases that differ from today's. Most calls have none.

    Args:
        key_in_cache: Today's key, or that of its draw if a fan-out has several equal calls.
        is_narrowed: See `ReadArguments`.
    """
    is_unnumbered = key_in_cache == key_of_draw(key.key, inputs.call.step)
    if not is_unnumbered and (found := _key_with_traces(inputs, key.key)):
        is_draw = key.key != key_in_cache
        found = key_of_draw(found, number_of_draw(key.key, key_in_cache)) if is_draw else found
        yield EarlierKey(found, is_only_stored=True)
    if key.earlier_key and not is_unnumbered:
        yield EarlierKey(key_of_draw(key.earlier_key, number_of_draw(key.key, key_in_cache)), is_only_stored=True)
    if key.key != key_in_cache:
        return
    if batch is not None:
        yield from _keys_of_iteration(inputs, batch, key)
    elif found := _key_of_call(inputs, key.key, is_narrowed=is_narrowed):
        yield EarlierKey(found)


def _key_with_traces(inputs: KeyInputs, today: str) -> str:
    """Return the key of 1.3.0 for a call that has a pipeline or a tokenizer. Empty: it is today's."""
    if not were_traces_left_out():
        return ""
    with counting_traces(), suppress(NotComparableError):
        key = _key_by_rules_of("1.3.0", inputs._replace(values=_ReadAgain(inputs.values)))
        return "" if key == today else key
    return ""


class _ReadAgain(dict[StepName, Payload]):
    """Inputs with the fingerprints of 1.3.0. Each is read once, for all calls that have it."""

    def __init__(self, values: Mapping[StepName, Payload]) -> None:
        self._values = values

    def __missing__(self, step: StepName) -> Payload:
        payload = self._values[step]
        if payload.fingerprint().libraries.isdisjoint(WITH_TRACES):
            return payload
        if payload not in _with_traces:
            _with_traces[payload] = fingerprint(payload.value() if payload.is_loaded else payload.copy())
        packed = payload.pack() if payload.has_pickle else None
        again = Payload.packed(*packed) if packed and not payload.is_loaded else Payload(payload.value(), packed)
        return again.with_fingerprint(_with_traces[payload])


def _key_of_call(inputs: KeyInputs, today: str, *, is_narrowed: bool) -> str:
    """Return the key of 0.5.0 or earlier for a call that is no iteration. Empty: it is today's."""
    run, call, function, values, settings, shared = inputs
    if is_narrowed:
        read = read_arguments(call, function, values, shared=shared, narrows=False)
        with suppress(NotComparableError):
            return key_of(run, call, function, values, settings, shared=shared, arguments=read).key
    if were_cookies_left_out():
        with counting_all_cookies(), suppress(NotComparableError):
            if (key := _key_by_rules_of("0.5.0", inputs)) != today:
                return key
    if were_left_out():
        with keeping_lazy_attributes(), suppress(NotComparableError):
            if (key := _key_by_rules_of("0.2.0", inputs)) != today:
                return key
    return ""


def _key_by_rules_of(release: str, inputs: KeyInputs) -> str:
    """Return the key by the rules of a release, which the caller has set. Shared values are read once for it."""
    _, call, function, values, settings, shared = inputs
    run = RunId(f"{inputs.run}/{release}")
    is_in_loop = shared and call.loop is not None
    of_loop = shared_arguments_of(run, (call.caching or Caching()).batch) if is_in_loop else None
    with ignoring_kept_readings():
        read = read_arguments(call, function, values, shared=shared, of_loop=of_loop)
        return key_of(run, call, function, values, settings, shared=shared, arguments=read).key


def _keys_of_iteration(inputs: KeyInputs, batch: LoopBatch, key: CallKey) -> Iterator[EarlierKey]:
    run, call, function, values, settings, shared = inputs
    earlier_settings, assigned = settings_in_earlier_key(settings)
    work = next(filter(is_checked, key.references), None)
    if work is None:
        return
    works = [work]
    if not program.is_here and any(map(_is_class_of_notebook, key.references)):
        works.append(_duplicate_of(work))
    calls = [call]
    seed = batch.earlier_seed(work)
    if call.seed is not None and seed not in (None, call.seed[0]) and not _may_use_own_seed(key.parts):
        calls.append(replace(call, seed=(seed, call.seed[1])))

    for number, (each_call, each_work) in enumerate([(each, other) for each in calls for other in works]):
        arguments = batch.earlier_call(each_work, assigned)
        is_unchanged = number == 0 and earlier_settings == settings
        if arguments is None and (assigned or is_unchanged):
            continue
        read = read_arguments(each_call, function, values, shared=shared)
        read.found.update(zip(list(read.found), map(fingerprint, arguments or (each_work,)), strict=False))
        # What a run has in common is prepared once for each id.
        variant = RunId(f"{run}/0.6.0/{number}")
        with suppress(NotComparableError):
            found = key_of(variant, each_call, function, values, earlier_settings, shared=shared, arguments=read).key
            if found != key.key:
                yield EarlierKey(found, has_other_seed=each_call is not call)


def _is_class_of_notebook(reference: object) -> bool:
    return isinstance(reference, type) and not is_importable(reference)


def _is_of_module(function: FunctionType) -> bool:
    """Whether a function was imported, and not sent as code."""
    module = sys.modules.get(function.__globals__.get("__name__", ""))
    return getattr(module, "__dict__", None) is function.__globals__


def _duplicate_of(work: FunctionType) -> FunctionType:
    """Return the work with copies of the functions that it reaches through variables. Classes and data are shared."""
    if work in _duplicates:
        return _duplicates[work]
    namespaces: dict[int, dict[str, Any]] = {}
    functions: dict[FunctionType, FunctionType] = {}
    unfilled: list[dict[str, Any]] = []

    def duplicate(value: Any) -> Any:
        if type(value) is not FunctionType or _is_of_module(value):
            return value
        if id(value.__globals__) not in namespaces:
            namespaces[id(value.__globals__)] = value.__globals__.copy()
            unfilled.append(namespaces[id(value.__globals__)])
        if value not in functions:
            functions[value] = with_globals(value, namespaces[id(value.__globals__)])
            functions[value].__qualname__ = value.__qualname__
        return functions[value]

    made: FunctionType = duplicate(work)
    while unfilled:
        variables = unfilled.pop()
        variables.update({name: duplicate(value) for name, value in variables.items()})
    _duplicates[work] = made
    return made


def _may_use_own_seed(parts: Parts) -> bool:
    """Whether the work can reach its seed in a way that leaves no trace in the global generators that are observed.

    It needs this package for that, as in `current_step().seed` or an inner loop, or the generator of OpenCV.
    """
    functions = [each for each in parts.references if type(each) is FunctionType]
    imported = {module.partition(".")[0] for each in functions for _, module, _ in mentions(each.__code__).imports}
    variables = [part for part in parts.found if part.is_variable]
    used = {library for part in variables for library in part.fingerprint.libraries}
    return "cv2" in parts.libraries or "mpreg_lab" in imported | used
