"""One call in the notebook that uses the cache: finds a current result, or observes the function and keeps that.

It follows the rules of `node/execution/cached_call.py`. But the function gets the user's own objects, and no copies.
So a call that changes one is not kept, and a result that contains one gets that object again at a hit.

An entry has the pickle and the buffers of the value, the pickle of a `_Left` as a tuple or nothing, and an `About`.
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from contextlib import ExitStack
from functools import partial
from types import FunctionType, MethodType
from typing import Any, NamedTuple

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.cells.reading.dropped_state import dropped_by, has_own_getstate, methods_of
from mpreg_lab.earlier_cells import known_seeds, texts_of
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.engine.settings.library_places import assigned_places
from mpreg_lab.engine.settings.library_values import read_values
from mpreg_lab.engine.settings.process_marks import ProcessMarks
from mpreg_lab.engine.tracking import FileWatch, file_changes, hooks
from mpreg_lab.engine.tracking.appends import end_of, was_rewritten
from mpreg_lab.engine.tracking.ledger import NETWORK
from mpreg_lab.engine.tracking.states import status_of
from mpreg_lab.node.cache.about import INSTALLATION, About
from mpreg_lab.node.cache.cached_results import loading_for, pack_result, unpack_result
from mpreg_lab.node.cache.call_keys import NotComparableError, PresentKey, PresentKeys
from mpreg_lab.node.cache.draws import key_of_draw
from mpreg_lab.node.cache.untracked import why_not_reused
from mpreg_lab.node.cache.whole_statements import joined
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.protocol.file_states import FileState, Observed, unescaped
from mpreg_lab.protocol.messages import Caching
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS, POLARS
from mpreg_lab.support.warning_filters import current_filters, current_log
from mpreg_lab.values.comparing.fingerprint import combined, with_objects
from mpreg_lab.values.comparing.object_parts import part_at, with_part
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.sharing import links_between
from mpreg_lab.values.inspection.distributions import changed_library, installation_of, version_of
from mpreg_lab.values.packing.pickling import pack_value
from mpreg_lab.values.payload import CannotTravelError, Payload
from mpreg_lab.values.unpickling import load_with
from mpreg_lab.workflow.steps.findings import Path

from . import generators
from .generators import Draw, GeneratorWatch
from .identities import aliases_in, has_own_view, outer_objects
from .output import Event, OutputWatch, show_again
from .results import Results
from .traits import traits_of

FORMAT = "kept call 1"
"""Part of each key. Change its number with the form of an entry."""
_BYTES_PER_S = 200 << 20
"""A call inside another one is not kept if its result grows faster than a disk can write it."""
_SETS_STATE = re.compile(r"\b(set_?state|set_rng_state|set_bit_generator)\(")


class _Left(NamedTuple):
    """What a call has left apart from its value and its files.

    Attributes:
        links: The paths in the value that lead to objects of the inputs, each with the path in `_inputs`.
    """

    output: list[Event]
    draws: list[Draw]
    links: list[tuple[Path, Path]]


class CellCache:
    """What the calls of one execution of a cell have in common.

    Attributes:
        seeded: The global generators that count as seeded although they may not show it.
        draws: The number of calls so far with each key.
        observed: The code of the functions that have done more than compute.
    """

    def __init__(self, options: CellOptions, notebook: dict[str, Any]) -> None:
        self.results = Results(options.running_cluster(notebook))
        self.keys = PresentKeys({"the format": FORMAT, "the seed": str(options.seed)})
        self.run = runtime.token_hex(8)
        self.draws: Counter[str] = Counter()
        self.observed: set[object] = set()
        self._shell = notebook["get_ipython"]() if "get_ipython" in notebook else None
        texts = texts_of(notebook)
        known_seeds(notebook)  # From now on, `observed_seeds` has those of the time before `%load_ext`.
        has_states = options.seed is not None or any(map(_SETS_STATE.search, texts))
        self.seeded = tuple(GLOBAL_GENERATORS) if has_states else ()
        self.has_polars_seed = any("set_random_seed" in text for text in texts)

    @property
    def publisher(self) -> Any:
        """IPython's display publisher, which `%%capture` replaces. None: there is none."""
        return getattr(self._shell, "display_pub", None)

    def call(self, called: Any, args: tuple[Any, ...], kwargs: dict[str, Any], outer: KeptCall | None) -> KeptCall:
        """Return a call that is about to be made, inside another one or by the cell."""
        while True:
            if type(called) is partial:
                called, args, kwargs = called.func, (*called.args, *args), called.keywords | kwargs
            elif type(called) is MethodType:
                called, args = called.__func__, (called.__self__, *args)
            elif type(called) not in (FunctionType, type):
                called, args = type(called).__call__, (called, *args)
            else:
                return KeptCall(self, called, args, kwargs, outer)


class KeptCall:
    """If `find` returns False, call the function between `begin` and `end`. If it has returned, `keep` can follow.

    Attributes:
        problem: Why it is not kept. If it is kept all the same, a warning.
        saved_s: How long the function has taken when it ran. For a miss, the sum for the hits inside it.
        has_old_reply: Whether it is a hit that has used the network.
        appended: A file to which a hit had appended. Empty: there is none.
    """

    def __init__(
        self, cache: CellCache, function: Any, args: tuple[Any, ...], kwargs: dict[str, Any], outer: KeptCall | None
    ) -> None:
        self._cache = cache
        self._function, self._args, self._kwargs = function, args, kwargs
        self._outer = outer
        self.problem = ""
        self.saved_s = 0.0
        self.has_old_reply = False
        self.appended = ""
        self._value: Any = None
        self._outputs: set[str] = set()
        """Those of an outdated result."""
        self._seen: list[Observed] = []
        """What it and the watched calls inside it have used."""
        self._of_hits: list[Observed] = []
        """The same for the hits among them. These have not touched their files."""
        self._output: list[Event] = []
        self._watches = ExitStack()
        self._key: PresentKey | None = None
        self._cache_key = ""
        self._context: CallerContext | None = None
        """None: it only computes, and is not observed."""
        self._objects: list[Any] = []
        """The outer ones of its inputs, before the call."""
        self._warnings = _collected_warnings()
        try:
            key = self._first_key()
            self._objects = outer_objects(self._inputs(key.parts))
            self._key = key
        except NotComparableError as error:
            self.problem = str(error)
        except Exception as error:  # noqa: BLE001  # It runs code of the values' classes.
            self.problem = f"its inputs cannot be read: {error!r:.200}"
        # A hit skips the calls inside it, so later ones must not continue with the numbers of their draws.
        self._inner_scope: str = "" if outer is None else outer._inner_scope
        if self._key is not None:
            beside = aliases_in(self._objects) + ("" if self._context is None else _use_of_warnings())
            text = combined(self._inner_scope + beside, self._key.key).hex()
            self._inner_scope = self._cache_key = key_of_draw(text, cache.draws[text])
            cache.draws[text] += 1

    def share_inner_calls(self) -> None:
        """Let the calls inside it be hits even if its own inputs differ, as the number of epochs does.

        This is only for a call outside of loops. In a loop, two calls could get the same draw in that way.
        """
        self._inner_scope = self._function.__qualname__

    def _first_key(self) -> PresentKey:
        cache, function = self._cache, self._function
        code = getattr(function, "__code__", function)
        if code not in cache.observed and not read_values(assigned_places()):
            key = cache.keys.key(function, self._args, self._kwargs, "")
            if traits_of(key.parts).only_computes:
                return key
            cache.observed.add(code)
        self._context = CallerContext()
        key = cache.keys.key(function, self._args, self._kwargs, self._context.settings)
        if traits_of(key.parts).only_computes and not self._context.assigned:  # It has other arguments this time.
            self._context = None
            return cache.keys.key(function, self._args, self._kwargs, "")
        return key

    def _inputs(self, parts: Parts) -> list[Any]:
        """Return the objects of the caller that the function can reach, in the same order for equal calls."""
        named = [self._kwargs[name] for name in sorted(self._kwargs)]
        return [*self._args, *named, *(part.value for part in parts.found if part.owner is not None)]

    # --- before the function is called ---

    def find(self) -> bool:
        """Look for a current result. If there is one, do what the call would have done, and return True."""
        if self._key is None or (packed := self._cache.results.read(self._cache_key)) is None:
            return False
        parts = self._key.parts
        try:
            head, (*buffers, rest, text) = packed
            about = About.decoded(text)
            if not self._is_current(about):
                self._outputs = {unescaped(each.path) for each in about.files if each.is_output}
                return False
            left = _Left(*load_with(bytes(rest), ())) if rest else _Left([], [], [])
            if not generators.are_repeatable(left.draws, self._cache.seeded):
                return False
            with loading_for(parts.references):
                value = unpack_result(Payload.packed(head, tuple(buffers))).take()
            inputs = self._inputs(parts) if left.links else []
            for path, source in left.links:
                value = with_part(value, path, part_at(inputs, source))
        except Exception:  # noqa: BLE001  # The entry is damaged, or a class of the user cannot load it.
            return False
        generators.repeat(left.draws)
        show_again(left.output, self._cache.publisher)
        self._value = value
        self.saved_s = about.ran_s
        self.has_old_reply = NETWORK in about.untracked
        seen = Observed(about.files, about.untracked)
        self.appended = seen.appended[0] if about.files and seen.appended else ""
        self._of_hits.append(seen)
        self._tell_outer()
        return True

    def _is_current(self, about: About) -> bool:
        versions = about.libraries.copy()
        if file_changes(about.files) or changed_library(versions.pop(INSTALLATION, "")):
            return False
        appended = [each for each in about.files if each.aspect == "appended"]
        run = self._cache.run
        return not any(was_rewritten(unescaped(each.path), end_of(each), about.computed_at, run) for each in appended)

    def take_value(self) -> Any:
        """Return the value that `find` has found, and release it."""
        value, self._value = self._value, None
        return value

    def _tell_outer(self) -> None:
        if (outer := self._outer) is not None:
            outer._seen += [each for each in self._seen if each.files or each.untracked or each.problem]
            outer._of_hits += [each for each in self._of_hits if each.files or each.untracked]
            outer.saved_s += self.saved_s

    # --- around the call ---

    def begin(self) -> None:
        """Begin to observe the function. Without a key, its files count for the call around it."""
        if self._key is None or self._context is None:
            return
        cache, watches = self._cache, self._watches
        self._marks = ProcessMarks(generators=())
        self._generators = GeneratorWatch(cache.seeded)
        watches.callback(self._generators.stop)
        files = FileWatch(
            self._key.parts, self._args, self._kwargs, (), (cache.run, 0), self._outputs, are_current=True
        )
        watches.callback(lambda: self._add_own(files.result()))
        watches.enter_context(hooks.nested(files.start))
        output = OutputWatch(cache.publisher)
        watches.callback(lambda: self._output.extend(output.stop()))

    def _add_own(self, own: Observed) -> None:
        """Add what it was seen to use. Of the calls inside it, only the files count that these have hidden from it."""
        paths = {each.path for each in own.files}

        def counts(state: FileState) -> bool:
            is_gone = state.value and state.aspect == "content" and status_of(unescaped(state.path)) is None
            return not is_gone and state.path not in paths

        self._seen = [replace(each, files=tuple(filter(counts, each.files))) for each in self._seen]
        self._seen.append(own)

    def end(self) -> None:
        """Stop observing, whatever the outcome."""
        try:
            self._watches.close()
        except Exception as error:  # noqa: BLE001  # The value of the function is worth more than its entry.
            self._seen.append(Observed((), (), f"its files could not be observed: {error!r:.200}"))
        self._tell_outer()

    @property
    def has_appended(self) -> bool:
        """Whether the function has appended to a file, after `end`."""
        return any(each.appended for each in self._seen)

    @property
    def written(self) -> dict[str, str]:
        """The state of each file that the function has written as a whole, by its path, after `end`."""
        files = (file for each in self._seen for file in each.files)
        return {file.path: file.value for file in files if file.is_output and file.aspect == "content" and file.value}

    def keep(self, value: Any, ran_s: float) -> bool:
        """Cache the result of the function. Return False and set `problem` if that is not possible."""
        if self._key is None or self.problem:
            return False
        try:
            self.problem = self._why_not_repeatable(self._key) or self._store(self._key.parts, value, ran_s)
        except CannotTravelError as error:
            self.problem = f"{error.culprit} at {error.path} cannot be stored"
        except Exception as error:  # noqa: BLE001  # It runs code of the values' classes, and can run out of memory.
            self.problem = f"its result cannot be stored: {error!r:.200}"
        if self.problem:
            return False
        self.problem = self._cache.results.warning
        return True

    def _why_not_repeatable(self, key: PresentKey) -> str:
        """Return why a hit would not leave the notebook as this call has. Empty: it would."""
        context = None if self._context is None else CallerContext()
        later = self._cache.keys.key(self._function, self._args, self._kwargs, context.settings if context else "")
        if name := key.changed_in(later):
            return f"it changes {name}, which a cached result would not do. Return a new value instead"
        if list(map(id, outer_objects(self._inputs(later.parts)))) != list(map(id, self._objects)):
            return "it puts other objects into its inputs, which a cached result would not do. Return them instead"
        if context is None or self._context is None:
            return ""
        if _collected_warnings() != self._warnings:
            return "the cell collects its warnings, and a cached result would have none"
        traits = traits_of(key.parts)
        changes = [name for name, _ in self._marks.changes(traits.names)]
        changes += [each.name for each in context.assigned if each not in self._context.assigned]
        if changes:
            return "it draws in a figure that stays open" if changes[0] == "figure" else f"it changes {changes[0]}"
        if problem := next((each.problem for each in self._seen if each.problem), ""):
            return problem
        if why := why_not_reused(joined([*self._seen, *self._of_hits]).untracked, Caching(), key.parts):
            return why.rpartition(". ")[0]  # Its remedies are options of steps.
        if self._cache.has_polars_seed and POLARS in key.parts.libraries:
            return "it may draw from the global generator of polars, which has a seed"
        if "torch" in key.parts.libraries and self._generators.may_have_drawn_on_gpu():
            return "it may draw from the generator of a GPU, which has a seed"
        return traits.untracked

    def _store(self, parts: Parts, value: Any, ran_s: float) -> str:
        """Add the entry to the cache. Return why that is not possible, or an empty text."""
        result = Payload(value)
        made = result.fingerprint()
        ran_s += self.saved_s
        if self._outer is not None and made.size_bytes > ran_s * _BYTES_PER_S:
            return "its result takes longer to store than to compute"
        known = set(map(id, parts.references))
        if any(id(each) not in known for each in made.references):
            return "its result has a function or a class that the call has made"
        for kind in filter(has_own_getstate, parts.references):
            if dropped := dropped_by(methods_of(kind)):
                return (
                    f"the __getstate__ of {kind.__name__} leaves out {min(dropped)!r}, so the cache does not see that"
                )
        if "numpy" in made.libraries and has_own_view(value):
            return "arrays in its result share memory, and cached ones would not. Return copies"
        inputs = self._inputs(parts)
        if "torch" in made.libraries | parts.libraries and _has_graph([value, inputs]):
            return "gradients flow through its inputs or its result, and would not flow through a cached one"
        links = links_between(value, inputs)
        if links is None:
            return "its result shares memory or objects with an input, and a cached one would not. Return a copy"
        libraries = {name: version_of(name) for name in made.libraries}
        if installation := installation_of(parts.libraries):
            libraries[INSTALLATION] = installation
        seen = joined([*self._seen, *self._of_hits])
        about = About(runtime.time(), ran_s, made.digest.hex(), libraries, seen.files, seen.untracked)
        draws = [] if self._context is None else list(map(tuple, self._generators.draws()))
        left = self._output, draws, links
        rest = pack_value(left, sys.maxsize)[0] if any(left) else b""
        head, buffers = pack_result(result, parts.references)
        return self._cache.results.put(self._cache_key, (head, (*buffers, rest, about.encoded())))


def _collected_warnings() -> int | None:
    """Return the number of warnings that an open `catch_warnings(record=True)` has. None: there is no such block."""
    log = current_log()
    return len(log) if isinstance(log, list) else None


def _use_of_warnings() -> str:
    """Return the filters that make a warning more than a text on the screen, for a key. Empty: there are none."""
    filters = current_filters()
    is_collected = _collected_warnings() is not None
    decisive = filters[:1] if is_collected else []
    # IPython has such a filter for itself, and a job without it shares the cache.
    decisive += [each for each in filters if each[0] == "error" and not each[2].__module__.startswith("IPython.")]
    return f"{is_collected} {decisive}" if decisive or is_collected else ""


def _has_graph(value: Any) -> bool:
    """Whether a value has a tensor that was computed from others which require gradients."""
    _, tensors = with_objects(value, lambda kind: hasattr(kind, "grad_fn"))
    return any(tensor.grad_fn is not None for tensor in tensors)
