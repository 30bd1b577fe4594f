"""The cache keys that 0.6.0 gave an iteration of `%%mpreg_parallel`. They are tried if its own key finds nothing.

They differ in three ways:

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

from mpreg_lab.engine.calling.guards import is_checked
from mpreg_lab.engine.calling.loop_batches import LoopBatch
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.key_settings import settings_in_earlier_key
from mpreg_lab.node.cache.call_keys import CallKey, NotComparableError, key_of, read_arguments
from mpreg_lab.protocol.messages import Call
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_importable
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.steps.blocks import with_globals

_duplicates = WeakKeyDictionary[FunctionType, FunctionType]()
"""Kept while the loop is loaded, because the variables of a new function would be read again for each iteration."""


class EarlierKey(NamedTuple):
    """A key of an earlier release.

    Attributes:
        has_other_seed: Whether its result was computed with another seed than that of the call.
    """

    key: str
    has_other_seed: bool = False


def keys_of_iteration(
    run: RunId,
    call: Call,
    function: Callable[..., Any],
    values: Mapping[StepName, Payload],
    settings: str,
    *,
    batch: LoopBatch,
    key: CallKey,
    shared: bool,
) -> Iterator[EarlierKey]:
    """Yield the keys that differ from the current `key` of a call. Most iterations have none."""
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
