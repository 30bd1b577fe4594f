"""Runs the work of some iterations, and checks that it has changed nothing but its own temporaries."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from functools import partial
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.effects import Effects
from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.engine.calling.loop_batches import LoopBatch
from mpreg_lab.engine.calling.notebook_needs import forget_debugger, is_end_of_debugger
from mpreg_lab.engine.output import current_output
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.library_follower import in_earlier_plan
from mpreg_lab.engine.settings.library_values import Assigned
from mpreg_lab.engine.settings.process_marks import ProcessMarks
from mpreg_lab.engine.tracking.hooks import current_ledgers, unreported
from mpreg_lab.engine.tracking.services import Reach, ServiceWatch, reach_of
from mpreg_lab.values.comparing.object_parts import Path, part_at
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.comparing.sharing import cells_of
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.packing.error_pickling import message_of, notes_of
from mpreg_lab.values.stand_in import StandIn
from mpreg_lab.view.formats.values import item_text
from mpreg_lab.workflow.steps.blocks import with_globals
from mpreg_lab.workflow.steps.masking import Mask

from .checkpoints import Checkpoints
from .claims import Claims
from .handlers import MOST_EVENTS, handled_errors, has_handler, missing_names
from .journal import Use
from .late_state import LateState
from .loaded import LoadedWork, running
from .native_calls import reporting_paths
from .own_items import OwnItems
from .places import Places, is_constant, is_same_state, shallow_state
from .reading_only import ReadingObserver
from .removals import GuardingObserver, NeedsNotebook, under_imported_names
from .results import BatchResult, Packed, Packer, note_with
from .rows import Row
from .running_prints import PrintReporter
from .seeding import BatchSeeds
from .trace import Event, Recorder, Trace

_MOST_RESULT_BYTES = 32 << 20
"""A batch ends when its results are this large. The notebook then runs the iterations that are missing."""
_WEIGHING_REST = 100
_LONGEST_REST_S = 0.02
"""Results are weighed again after this multiple of the time that it takes. The first time can include an import."""
_SMALL_BYTES = 1 << 20
_BYTES_PER_S = 20 << 20
"""Temporaries that only a later failure would need are sent up to `_SMALL_BYTES`, and this for each second of work."""


class Plan(NamedTuple):
    """What a node must know about a loop besides its code. Cache keys contain the name of this class.

    Attributes:
        temporaries: The variables that the work may assign. `certain` has those that each iteration assigns.
        own_items: The inputs that the work may change, except for the objects in their cells.
        private: The variables of a comprehension.
        seeds: The modules whose global generators each iteration seeds.
        is_checked: False if the work uses the notebook's own objects, or the user has said that it is independent.
        of_libraries: Always empty. Cache keys contain this field, and stored runs of 0.6.0 have values in it.
    """

    temporaries: tuple[str, ...]
    certain: tuple[str, ...]
    own_items: tuple[str, ...]
    private: tuple[str, ...]
    seeds: tuple[str, ...]
    is_checked: bool
    of_libraries: tuple[tuple[Any, str, Any], ...] = ()


@dataclass(frozen=True)
class InVariables:
    """Stands for an input that is a part of the variables which the work reads, and must stay the same object."""

    path: Path


class Hints(NamedTuple):
    """What a node must know about a batch, but what must not change the key of a cached iteration.

    Attributes:
        is_last: Whether the loop ends with it, so that the notebook needs all temporaries of its last iteration.
        earlier_names: The inputs that release 0.6.0 named differently, each with that name.
        seed_of_cell: The number after `--seed`, which 0.6.0 gave to each loop of the cell.
        has_timeout: Whether a batch can be cancelled although the notebook needs it.
        is_independent: Whether the cell has `--independent`.
        only_reads, may_query: For a call ahead of its line. See `ReadingObserver`.
        journal: The folder of the run's `Journal`. Empty: it has none.
        first: The number of its first iteration in the loop.
        shared_uses: See `Claims`.
    """

    is_last: bool = False
    earlier_names: tuple[tuple[str, str], ...] = ()
    seed_of_cell: int | None = None
    has_timeout: bool = False
    is_independent: bool = False
    only_reads: bool = False
    may_query: bool = False
    journal: str = ""
    first: int = 0
    shared_uses: tuple[str, ...] = ()


@dataclass(frozen=True)
class Batch(LoopBatch):
    """Consecutive iterations.

    Attributes:
        inputs: The variables of the `for` in each, and the values that the notebook has computed ahead.
        wants_temporaries: True if the result is for the cache, which keeps only small temporaries unless the loop ends
            here. If it ends at such a result later, the iteration is sent with False. Cache keys contain this name.
    """

    inputs: list[dict[str, Any]]
    wants_temporaries: bool
    mpreg_hints: Hints = Hints()  # noqa: RUF009  # It is a tuple.

    def arguments(self) -> list[Any]:
        return [value for inputs in self.inputs for value in inputs.values()]

    def earlier_call(self, function: FunctionType, assigned: list[Assigned]) -> tuple[FunctionType, Batch] | None:
        names = dict(self.mpreg_hints.earlier_names)
        of_libraries = in_earlier_plan(assigned)
        if of_libraries is None or not (names or of_libraries):
            return None
        variables = function.__globals__.copy()
        for name, value in variables.items():
            if type(value) is Plan:
                variables[name] = value._replace(of_libraries=of_libraries)
        earlier = FunctionType(_renamed(function.__code__, names), variables, function.__name__)
        vars(earlier).update(vars(function))
        inputs = [{names.get(name, name): value for name, value in each.items()} for each in self.inputs]
        return earlier, Batch(inputs, self.wants_temporaries)

    def earlier_seed(self, function: FunctionType) -> int | None:
        is_observed = any(type(value) is Plan and value.is_checked for value in function.__globals__.copy().values())
        return self.mpreg_hints.seed_of_cell if is_observed else None

    def may_have_drawn(self, result: Any) -> bool:
        return not isinstance(result, BatchResult) or bool(result.changed)

    def __repr__(self) -> str:
        shown = {name: value for name, value in self.inputs[0].items() if name.isidentifier()}
        shown |= {name: value.series() for name, value in shown.items() if type(value) is Row}
        text = ", ".join(f"{name}={item_text(Mask()(value, name))}" for name, value in shown.items())
        return text if len(self.inputs) == 1 else f"{text}, and the next {len(self.inputs) - 1}"


def _renamed(code: CodeType, names: Mapping[str, str]) -> CodeType:
    constants = [_renamed(each, names) if type(each) is CodeType else each for each in code.co_consts]
    return code.replace(co_names=tuple(names.get(name, name) for name in code.co_names), co_consts=tuple(constants))


def run(work: FunctionType, plan: Plan, batch: Batch) -> BatchResult:
    """Run a batch. If an iteration fails, raise its exception, with the result in a note."""
    __tracebackhide__ = True
    if isinstance(batch, StandIn):  # The debugger calls the work with the notebook's own argument.
        batch = batch.load()
    with running(work) as loaded:
        started = _Running(work, plan, loaded, batch.mpreg_hints)
        error = started.run(batch)
        result = started.result(batch, error)
    if not isinstance(error, Exception):
        return result
    BaseException.__setattr__(error, "__notes__", [*notes_of(error), note_with("", result)])
    try:
        raise error
    finally:
        error = None  # The traceback has this frame.


def with_name(group: Any, name: Any) -> Any:
    """Return a group of a table with the name that pandas gives it, which is a variable of its own."""
    object.__setattr__(group, "name", name)
    return group


class _Running:
    def __init__(self, work: FunctionType, plan: Plan, loaded: LoadedWork, hints: Hints) -> None:
        if plan.is_checked and loaded.check is None:
            with loaded.walks.in_use():
                loaded.check = ChangeCheck({"the loop": work}, process=False, is_strict=True)
                loaded.check.expect_many_checks()
        if loaded.parts is None and not hints.is_independent:
            loaded.parts = Parts(only_code).follow(work) if loaded.check is None else loaded.check.parts
        if loaded.check is not None and loaded.late_state is None:
            loaded.late_state = LateState(loaded.check)
        self._loaded = loaded
        self._plan = plan
        self._original = work.__globals__
        # Each batch has its own variables. The functions that read those of the loop are given them too.
        self._scope = dict(self._original)
        for name, value in self._original.items():
            if type(value) is FunctionType and value.__globals__ is self._original:
                self._scope[name] = with_globals(value, self._scope)
        self._outer = {name: value for name, value in self._scope.items() if not name.startswith(("<", "__"))}
        self._work = FunctionType(work.__code__, self._scope)
        self._process = ProcessMarks(generators=()) if plan.is_checked else None
        self._recorder = Recorder(self._scope, plan.temporaries, plan.certain)
        self._own_items = OwnItems()
        self._reach_of_inputs = Reach.NONE
        self._seeds = BatchSeeds(plan.seeds)
        self._places: dict[int, Places] = {}
        self._traces: list[Trace] = []
        self._effects: list[Effects | None] = []
        self._optional: list[int] = []
        self._changed: list[tuple[str, str]] = []
        self._handled: list[str] = []
        self._missing: dict[tuple[str, str], int] = {}
        """The first iteration that has handled each kind of error for a missing name, with the missing module."""
        self._work_s = 0.0
        self._cpu_s = 0.0
        self._times_s: list[float] = []
        self._of_failed: dict[str, Any] = {}
        self._check_s = 0.0
        self._result_bytes = 0
        self._weighed = 0
        self._next_weighing_s = 0.0
        self._began_s = runtime.monotonic()

    def run(self, batch: Batch) -> BaseException | None:
        """Run the iterations up to the first that fails, and return its exception."""
        all_inputs = [self._resolved(inputs) for inputs in batch.inputs]
        changes_of_inputs = self._watch_inputs(all_inputs, batch)
        services = ServiceWatch(max(self._loaded.reach, self._reach_of_inputs))
        services.look()
        recorder, hints = self._recorder, batch.mpreg_hints
        claims = checkpoints = None
        if hints.journal and current_output() is not None:  # Otherwise, a debugger has called the function.
            with unreported(None):
                claims = Claims(hints.journal, hints.first, list(map(Use, hints.shared_uses)))
            if len(all_inputs) > 1:
                checkpoints = Checkpoints(hints.journal, hints.first, partial(self._first_results, changes_of_inputs))
        ledger = ReadingObserver(recorder, hints.may_query) if hints.only_reads else GuardingObserver(recorder, claims)
        ledger.may_have_used_driver = services.may_have_used_driver
        error = None
        with (
            self._recording(ledger, hints, checkpoints),
            ledger.watching(),
            under_imported_names(self._own_namespaces()),
        ):
            began_s = runtime.monotonic()
            cpu_before_s = runtime.thread_time()
            for position, inputs in enumerate(all_inputs):
                iterate = self._iteration if self._loaded.has_begun else self._first_iteration
                error = iterate(inputs, self._places.get(position))
                ledger.end_of_call()
                trace, optional = recorder.end()
                is_last = error is not None or inputs is all_inputs[-1]
                services.note(ledger, is_last=is_last)
                self._effects.append(ledger.take())
                if self._traces and error is None:
                    recorder.trim(self._traces[-1], self._optional)
                self._traces.append(trace)
                self._optional = optional
                if ledger.refused:
                    self._changed.append((ledger.refused, ledger.kind_of_refusal))
                    trace.clear()
                    optional.clear()
                    error = None
                    break
                if error is not None or self._has_too_much():
                    break
            self._work_s = runtime.monotonic() - began_s
            self._cpu_s = runtime.thread_time() - cpu_before_s
        self._scope.update(self._of_failed)  # The recorder has removed the temporaries, which a debugger needs.
        check = self._loaded.check
        if check is not None and self._process is not None:
            began_s = runtime.monotonic()
            self._changed += [(change.name, change.kind) for change in check.changes()]
            if self._loaded.late_state is not None:
                self._changed += self._loaded.late_state.changes()
            self._loaded.is_spoiled = bool(self._changed)
            self._changed += self._process.changes(check.names)
            self._check_s = runtime.monotonic() - began_s
            self._changed += self._seeds.changes()
            self._changed += [(name, "sent") for name in recorder.changed]
        self._changed += [(name, "handled") for name in self._handled[-1:]]
        self._changed += [(f"{at} {kind} {module}", "missing") for (kind, module), at in self._missing.items()]
        self._changed += [(name, "input") for name in changes_of_inputs()]
        for name in sorted(self._own_items.changed()):
            self._changed.append((name, "own item"))
            if batch.mpreg_hints.is_last and not self._plan.private:  # The variable keeps it after the loop.
                self._traces[-1].append((Event.OTHERS.value, {name: self._scope[name]}))
        return error

    def _first_results(self, changes_of_inputs: Callable[[], list[str]], count: int) -> BatchResult | None:
        """Return the result of the iterations that have ended, while another one runs. None: it may be wrong."""
        check = self._loaded.check
        if self._changed or self._recorder.changed or self._recorder.has_figures or changes_of_inputs():
            return None
        if check is not None and self._process is not None and (check.changes() or self._process.changes(check.names)):
            return None
        packer = self._packer()
        traces, _ = _tried([trace.copy() for trace in self._traces[:count]], packer)
        if traces is None or packer.bound:
            return None
        times_s = self._times_s[:count]
        changed = list(self._seeds.changes()) if check is not None else []
        return BatchResult(traces, changed, self._effects[:count], False, None, sum(times_s), 0.0, times_s=times_s)

    def _has_too_much(self) -> bool:
        """Whether the batch must end early. Its length was chosen for the size of earlier results."""
        complete = len(self._traces) - 1  # The last trace still has its temporaries.
        now_s = runtime.monotonic()
        if not complete or now_s < self._next_weighing_s:
            return False
        self._result_bytes += (complete - self._weighed) * estimated_bytes([value for _, value in self._traces[-2]])
        self._weighed = complete
        self._next_weighing_s = now_s + min(_LONGEST_REST_S, _WEIGHING_REST * (runtime.monotonic() - now_s))
        if self._result_bytes <= _MOST_RESULT_BYTES:
            return False
        # The estimate includes the variables that results refer to, and these are not sent.
        self._next_weighing_s = math.inf
        packed, _ = _tried(self._traces[:-1], self._packer())
        return packed is not None and packed.size_bytes > _MOST_RESULT_BYTES // 2

    def _packer(self) -> Packer:
        has_rows = len(self._traces) > 1
        return Packer(self._places, self._loaded.places, self._scope, self._plan.private, has_rows=has_rows)

    def _own_namespaces(self) -> list[dict[str, Any]]:
        """Return the copies of the notebook's variables, which no other thread uses."""
        check = self._loaded.check
        owners = {id(part.owner): part.owner for part in (() if check is None else check.parts.found)}
        copies = [owner for owner in owners.values() if type(owner) is dict and owner.get("__name__") == "__main__"]
        return [self._scope, *copies]

    def _resolved(self, inputs: dict[str, Any]) -> dict[str, Any]:
        resolved = inputs
        for name, value in inputs.items():
            if type(value) is InVariables:
                resolved = resolved | {name: part_at(self._outer, value.path)}
            elif type(value) is Row:
                resolved = resolved | {name: value.series()}
        return resolved

    def _first_iteration(self, inputs: dict[str, Any], places: Places | None) -> BaseException | None:
        __tracebackhide__ = True
        self._loaded.has_begun = True
        if sys.gettrace() is not None or not self._may_hide_errors():
            return self._iteration(inputs, places)
        with handled_errors(MOST_EVENTS) as self._handled:
            return self._iteration(inputs, places)

    def _may_hide_errors(self) -> bool:
        check = self._loaded.check
        codes = [] if check is None else [function.__code__ for function in check.own_functions]
        # A cached iteration cannot be tried again in the notebook, and the loop's own handlers are in the trace.
        return not current_ledgers() and any(has_handler(code) for code in codes if code is not self._work.__code__)

    def _note_missing(self, error: BaseException) -> None:
        module = error.name if type(error) is ModuleNotFoundError else ""
        self._missing.setdefault((type(error).__name__, module or ""), len(self._traces))

    def _iteration(self, inputs: dict[str, Any], places: Places | None) -> BaseException | None:
        __tracebackhide__ = True
        recorder = self._recorder
        self._scope.update(inputs)
        recorder.begin(places)
        began_s = runtime.monotonic()
        try:
            self._work(recorder)
        except (Exception, SystemExit, NeedsNotebook) as error:  # noqa: BLE001  # The notebook raises it when its turn has come.
            self._of_failed = dict(self._scope)
            if is_end_of_debugger(error):
                forget_debugger()
            return error
        finally:
            self._times_s.append(runtime.monotonic() - began_s)
            if self._seeds.active:
                recorder.trace.append((Event.GENERATORS.value, self._seeds.end_iteration()))
        return None

    @contextmanager
    def _recording(self, ledger: GuardingObserver, hints: Hints, checkpoints: Checkpoints | None) -> Iterator[None]:
        printed = current_output()
        with ExitStack() as stack:
            stack.enter_context(self._seeds.watching())
            if not program.is_here and self._may_hide_errors():
                stack.enter_context(missing_names(self._note_missing))
            if checkpoints is not None:
                stack.callback(checkpoints.close)
            if self._loaded.check is not None and self._loaded.late_state is not None:
                stack.enter_context(self._loaded.late_state.watching())
                stack.enter_context(reporting_paths(self._loaded.check, ledger))
            if printed is not None:  # Otherwise, a debugger has called the function.
                stack.enter_context(redirect_stdout(self._recorder.stdout))
                stack.enter_context(redirect_stderr(self._recorder.stderr))
                printed.recorder = self._recorder
                printed.step_log.is_ahead = not hints.has_timeout
                stack.callback(setattr, printed, "recorder", None)
                printed.reporter = PrintReporter(self._recorder, self._traces, checkpoints)
                stack.callback(setattr, printed, "reporter", None)
            yield

    def _watch_inputs(self, all_inputs: list[dict[str, Any]], batch: Batch) -> Callable[[], list[str]]:
        """Note the places and the state of the inputs. Return what names those that have changed, except for models."""
        watched: dict[str, list[Any]] = {}
        containers: list[tuple[str, Any, Any]] = []
        for position, inputs in enumerate(all_inputs):
            objects = {name: value for name, value in inputs.items() if not is_constant(value)}
            for name in objects.keys() & self._plan.own_items:
                if type(batch.inputs[position][name]) is Row:  # Its cells are constants.
                    del objects[name]
                elif (cells := cells_of(objects[name])) is not None:
                    watched.setdefault(name, []).extend(cell for cell in cells if not is_constant(cell))
                    del objects[name]
                if name not in objects and name not in self._plan.temporaries:
                    self._own_items.add(name, inputs[name])
            if not objects:
                continue
            self._places[position] = all_places = Places(objects)
            has_models = any(is_in_model for _, is_in_model in all_places.wholes)
            for name, value in objects.items():
                if not has_models:
                    watched.setdefault(name, []).append(value)
                    continue
                places = Places({name: value})
                watched.setdefault(name, []).extend([*places.leaves, *{type(whole) for whole, _ in places.wholes}])
                others = [whole for whole, is_in_model in places.wholes if not is_in_model]
                containers += [(name, whole, shallow_state(whole)) for whole in others]
        if not any(watched.values()) and not containers:
            return list
        check = ChangeCheck(watched, process=False, is_strict=True)
        self._reach_of_inputs = reach_of(check.parts)

        def changes() -> list[str]:
            names = [name for name, whole, state in containers if not is_same_state(shallow_state(whole), state)]
            return [*names, *(change.name for change in check.changes())]

        return changes

    # --- the result ---

    def result(self, batch: Batch, error: BaseException | None) -> BatchResult:
        """Pickle the traces."""
        last = self._traces[-1]
        is_trimmed = False
        if not batch.mpreg_hints.is_last and error is None:
            size_bytes = max((estimated_bytes(last[position][1]) for position in self._optional), default=0)
            allowed_s = 0.0 if batch.wants_temporaries else self._work_s
            if size_bytes > _SMALL_BYTES + allowed_s * _BYTES_PER_S:
                self._recorder.trim(last, self._optional)
                is_trimmed = any(last[position][0] == Event.MISSING for position in self._optional[-1:])
        began_s = runtime.monotonic()
        packer = self._packer()
        self._began_s += runtime.monotonic() - began_s  # Only the first batch pays for the places of the variables.
        packer.error = error if isinstance(error, Exception) else None
        if self._loaded.late_state is not None:
            packer.cached_objects = self._loaded.late_state.cached_objects
        traces, unsendable = _packed(self._traces, packer)
        if traces is not None and packer.bound and (problem := self._note_bound(packer)):
            traces, unsendable = None, ("", problem)
        # The functions in the scope refer to it, and the node uses its variables again only when they are free.
        if error is None:  # Otherwise, a debugger may want them.
            self._scope.clear()
        other_s = runtime.monotonic() - self._began_s - self._work_s - self._check_s
        has_figures = self._recorder.has_figures
        return BatchResult(
            traces,
            self._changed,
            self._effects,
            has_figures,
            unsendable,
            self._work_s,
            other_s,
            self._check_s,
            is_trimmed,
            times_s=self._times_s,
            cpu_s=self._cpu_s,
        )

    def _note_bound(self, packer: Packer) -> str:
        """Report the results whose copies are not equivalent. Return why the notebook must make them itself."""
        finalized = packer.bound.get("finalizer")
        # A temporary variable often has a cached model, or an object whose `__del__` has nothing left to do.
        needed = [entry for trace in self._traces for entry in trace if entry[0] not in (Event.OTHERS, Event.MISSING)]
        _tried(needed, packer, allows_gradients=True)
        if name := packer.bound.get("cached object"):
            self._changed.append((name, "cached object"))
        finalized = finalized or packer.bound.get("destructor")
        if not finalized:
            return ""
        if program.is_here or any(each and each.irreversible for each in self._effects):
            self._changed.append((finalized, "finalizer"))
            return ""
        for trace in self._traces:  # They must be cleaned up before the notebook makes the same files again.
            trace.clear()
        return f"a {finalized} is cleaned up when its process no longer uses it"


def _packed(traces: list[Trace], packer: Packer) -> tuple[Packed | None, tuple[str, str] | None]:
    """Return the pickle of some traces, or else the variable that prevents it and the reason."""
    packed, problem = _tried(traces, packer)
    if packed is not None:
        return packed, None
    for trace in traces:
        for position, (event, value) in enumerate(trace):
            if event in (Event.OTHERS, Event.MISSING):
                trace[position] = _without_unsendable(event, value, packer)
            elif event not in (Event.STDOUT, Event.STDERR):
                for name, part in value.items() if event == Event.NEEDED else [("", value)]:
                    if not is_constant(part) and (problem := _tried(part, packer)[1]):
                        return None, (name, problem)
    packed, problem = _tried(traces, packer, allows_gradients=True)
    return packed, None if packed is not None else ("", problem)


def _without_unsendable(event: int, value: Any, packer: Packer) -> tuple[int, Any]:
    values: Mapping[str, Any]
    values, missing = value if event == Event.MISSING else (value, ())
    kept = {name: part for name, part in values.items() if _tried(part, packer, allows_gradients=True)[0] is not None}
    return Event.MISSING.value, (kept, (*missing, *(values.keys() - kept.keys())))


def _tried(value: Any, packer: Packer, *, allows_gradients: bool = False) -> tuple[Packed | None, str]:
    try:
        return packer.pack(value, allows_gradients=allows_gradients), ""
    except Exception as error:  # noqa: BLE001  # It runs code of the value's class.
        return None, message_of(error.__cause__ or error)
