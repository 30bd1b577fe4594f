"""One call that a node makes before its turn, and the checks by which the notebook accepts its result.

The call is the work of a loop with one iteration, so it has the checks of `%%mpreg_parallel`:

    for b, in [(<the result of the call above>,)]:
        mpreg_value = refine(b, settings)

The variables that are final, such as `settings`, are packed when the offer is made. The others are the item, which is
sent when it is known. At the call's turn, both must equal what the notebook has.

The node ends the call before it writes a file, starts a program or opens a connection that its code does not show. So
the notebook can always repeat it, unless native code has reached something unseen.
"""

from __future__ import annotations

import ast
import builtins
import os
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from types import FunctionType
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.cells.reading.set_search import sets_in
from mpreg_lab.cells.reading.trees import assignment, at, copied_tree, target_of
from mpreg_lab.client.blocking import wait
from mpreg_lab.client.calls.progress import Progress
from mpreg_lab.client.loop.stream import Stream, StreamedCall
from mpreg_lab.client.loop.waiting import AwaitedStep
from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.errors import RunError
from mpreg_lab.parallel_loops.analysis.compiling import Origin, compile_replay
from mpreg_lab.parallel_loops.analysis.division import LoopPart
from mpreg_lab.parallel_loops.analysis.variables import LoopContext
from mpreg_lab.parallel_loops.reasons import Reason
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.parallel_loops.runtime.preparing.library_settings import LibrarySettings
from mpreg_lab.parallel_loops.runtime.preparing.preparation import Prepared, StaysError
from mpreg_lab.parallel_loops.runtime.preparing.seed_streams import followed_seeds
from mpreg_lab.parallel_loops.runtime.reading.prefetch import Iteration
from mpreg_lab.parallel_loops.runtime.replaying.conflicts import Conflicts
from mpreg_lab.parallel_loops.runtime.replaying.replay import Player
from mpreg_lab.parallel_loops.runtime.replaying.returned import Returned, iterations_of
from mpreg_lab.parallel_loops.runtime.replaying.shared_files import outdated_reads
from mpreg_lab.parallel_loops.scope import Scope, ScopeKind
from mpreg_lab.parallel_loops.worker.claims import short
from mpreg_lab.parallel_loops.worker.results import BatchNote, BatchResult
from mpreg_lab.parallel_loops.worker.trace import Event
from mpreg_lab.parallel_loops.worker.work import Batch, Hints
from mpreg_lab.system import regional
from mpreg_lab.values.packing.error_pickling import message_of, notes_of
from mpreg_lab.view.formats.style import line
from mpreg_lab.workflow.record import StepRecord, StepState, StepStatus
from mpreg_lab.workflow.steps.masking import Mask

from .calls import Call

if TYPE_CHECKING:
    from mpreg_lab.client.options import CallOptions

_VALUE = "mpreg_value"
_ABSENT: Any = object()


class Offer:
    """A call with a snapshot of its final variables. Raises StaysError if it cannot leave. Call `close` in any case.

    Args:
        inputs: The variables whose values are given to `send`.

    Attributes:
        step: The call on its node. None: it has not been sent.
        result: What the node has returned, after `receive`. None: it has returned nothing.
        copy_s: What that result has cost on the node and in the notebook.
    """

    def __init__(
        self, call: Call, inputs: frozenset[str], variables: dict[str, Any], options: CellOptions, origin: Origin
    ) -> None:
        self.call = call
        self.inputs = inputs
        self._variables = variables
        self._options = options
        self._scope = Scope(ScopeKind.CELL, dict(variables), variables, variables)
        self._prepared = prepared = self._prepare(origin)
        self._conflicts = Conflicts(prepared)
        self._context, self._settings = self._read_settings(prepared.library_settings)
        self._environment = dict(os.environ)
        self._shadowed = variables.keys() & vars(builtins).keys()
        self._began_ns = runtime.time_ns()
        self._check_of_inputs = ChangeCheck({}, process=False)
        self._given: dict[str, Any] = {}
        self._stream: Stream | None = None
        self._results: Iterator[Any] | None = None
        self._awaited = AwaitedStep(bool)  # An interrupt ends the cell, which closes its offers.
        self._failure = ""
        self._accepted: Returned | None = None
        self.step: StreamedCall | None = None
        self.result: BatchResult | None = None
        self.copy_s = 0.0

    def _prepare(self, origin: Origin) -> Prepared:
        node = self.call.node
        body: list[ast.stmt] = [assignment(_VALUE, copied_tree(node))]
        loop = at(node, ast.For(target_of(sorted(self.inputs) or ["mpreg_item"]), ast.Tuple([], ast.Load()), body, []))
        context = LoopContext(self._scope, seeded=followed_seeds(self._options, self._variables))
        prepared = Prepared(
            [ast.fix_missing_locations(loop)], context, self._options._replace(always=True), origin, is_one_call=True
        )
        if [each.part for each in prepared.division.lines] != [LoopPart.WORK]:
            raise StaysError(Reason(0, "has a part that needs the notebook"))
        if prepared.has_memoized_functions:  # Python would return the same object again, and fill the cache here.
            raise StaysError(Reason(0, "calls a function that remembers its results"))
        if self.inputs and prepared.compares_identities:
            raise StaysError(Reason(0, "compares objects with `is`"))
        if prepared.sent_work is None:
            raise StaysError(Reason(0, "uses a value that cannot be sent"))
        # The other variables would stay alive although the lines above replace them.
        for name in self._scope.variables.keys() - prepared.outer.keys():
            del self._scope.variables[name]
        return prepared

    def _read_settings(self, of_libraries: LibrarySettings) -> tuple[CallerContext, object]:
        with of_libraries.sending(is_cached=False):
            context = CallerContext()
        return context, (context.options, context.assigned, regional.changes(), context.open_contexts.keys())

    @property
    def libraries(self) -> frozenset[str]:
        """The packages that its node must import."""
        return self._prepared.libraries

    @property
    def code(self) -> str:
        """Its text as one short line, without secrets."""
        return line(Mask()(ast.unparse(self.call.node)), 200)

    # --- on any thread ---

    def send(self, executor: CallOptions, given: dict[str, Any], calls: int, on_end: Callable[[], object]) -> bool:
        """Start the call, unless the notebook has changed what it needs. Raises any exception if it cannot be sent.

        Args:
            given: The values of `inputs`.
            calls: How many calls share the processors.
        """
        prepared = self._prepared
        self._context.enter_thread()
        check = self._check_of_inputs = ChangeCheck(given, process=False, is_strict=True)
        # Classes, modules and the environment are sent as they are now, in the middle of a line.
        if check.incomparable or sets_in(given.values()) or self._changed_in_notebook():
            return False
        self._given = given
        stream = self._stream = executor._mapping(
            Stream,
            prepared.function,
            [],
            calls,
            buffersize=1,
            name=self.code,
            packed=prepared.sent_work,
            progress=Progress(is_shown=False),
            context=self._context,
            while_waiting=bool,
        )
        stream.expect(calls, self._options.jobs)
        self._results = stream.start()
        hints = Hints(is_last=True, only_reads=True, may_query=self.call.may_query)
        (self.step,) = stream.add([Batch([given], False, hints)])
        self.step.run.queue.listen(self.step.key, partial(_tell, self._awaited, on_end))
        if name := self._changed_in_notebook() or next((each.name for each in check.changes()), ""):
            self._failure = f"{name} has changed while it was sent"
        return True

    def _changed_in_notebook(self) -> str:
        """Return what differs from the moment at which the offer was made. Empty: nothing."""
        for name, value in self._prepared.outer.items():
            if self._variables.get(name, _ABSENT) is not value:
                return repr(name)
        if shadowed := (self._variables.keys() & vars(builtins).keys()) - self._shadowed:
            return repr(min(shadowed))
        if os.environ != self._environment:
            return "os.environ"
        reason = self._prepared.changed_here(has_run_work=False)
        return "" if reason is None else reason.text.removeprefix("changes ")

    @property
    def is_running(self) -> bool:
        """Whether it has been sent, and has not ended."""
        return self.step is not None and not self.step.has_ended

    def state(self) -> tuple[StepState, float] | None:
        """Return the state of its step, and when the clock of that began. None: it has not been sent."""
        if (sent := self.step) is None or sent.run.record.began_at is None:
            return None
        step = StepRecord(sent.run.table, sent.key)
        times = {name: getattr(step, name) for name in ("ready_s", "sent_s", "started_s", "ended_s", "known_s")}
        state = StepState(status=step.status, node=step.node, attempts=step.attempts, usage=step.usage, **times)
        return state, sent.run.record.began_at

    def receive(self) -> None:
        """Take the outcome of a call that has ended. Only one thread may call it at a time."""
        if (results := self._results) is None:
            return
        self._results = None
        try:
            outcome = next(results)
            next(results, None)  # It ends its run.
        except Exception as error:  # noqa: BLE001  # A result can be impossible to load.
            outcome = error
        if isinstance(outcome, BaseException):
            self._failure = f"it has raised {type(outcome).__name__} on a node: {line(message_of(outcome), 120)}"
            self.result = next((note.result for note in notes_of(outcome) if isinstance(note, BatchNote)), None)
        else:
            self.result = outcome

    def outputs(self) -> dict[str, Any] | None:
        """Return copies of the variables that its line will assign. None: they are not known."""
        self.receive()
        if self._failure or self.result is None or self.call.target is None:
            return None
        if any(kind not in ("seed", "generator") for _, kind in self.result.changed):
            return None
        value = _value_in(self._load(self._given))
        return None if value is _ABSENT else _unpacked(self.call.target, value)

    def _load(self, given: dict[str, Any]) -> Returned:
        assert self.result is not None
        began_s = runtime.thread_time()
        (returned,) = iterations_of(self.result, None, [given], self._prepared, needs_temporaries=True)
        self.copy_s = self.result.other_s + runtime.thread_time() - began_s
        return returned

    # --- at its turn, on the thread of the cell ---

    def why_outdated(self) -> str:
        """Return why the node has not had what the notebook has now. Empty: it has."""
        if name := self._changed_in_notebook():
            return f"a line above it has changed {name}"
        for name in sorted(self.inputs):
            if name not in self._variables or not self._check_of_inputs.was_noted(name, self._variables[name]):
                return f"a line above it has given {name!r} another value"
        is_remote = not self._options.is_on_this_machine(self._variables)
        scope = Scope.of_cell(self._variables)
        now = LibrarySettings(scope, self._prepared.origin.file, self.libraries, on_threads=False, is_remote=is_remote)
        if self._read_settings(now)[1] != self._settings:
            return "a line above it has changed a setting"
        return ""

    def wait(self) -> bool:
        """Wait for the end of the call, or take it back if no node has begun it. Return whether it has run."""
        assert self.step is not None
        if self.is_running and self._stream is not None:
            self._stream.withdraw()
            wait(self._awaited, self._awaited.ended, None)
        return self.step.run.table.status[self.step.key] is not StepStatus.CANCELLED

    def why_unusable(self) -> str:
        """Return why the result of a call with the right inputs may differ from Python's. Empty: `take` can follow."""
        if self._failure or self.result is None:
            return self._failure
        returned = self._load({name: self._variables[name] for name in self.inputs})
        if (reason := returned.refusal or returned.unsendable) is not None:
            return f"it {reason.text}"
        assert returned.trace is not None
        effects = returned.effects
        if effects and (paths := outdated_reads(effects) or list(filter(self._is_newer, effects.listed))):
            return f"{short(paths[0])} has changed since the node has read it"
        conflict = self._conflicts.in_batch(self.result) or self._conflicts.in_iteration(effects, returned.trace)
        if conflict is not None:
            return f"it {conflict.reason.text}".replace(", an item of the loop", "")
        if self.result.has_figures:
            return "it draws a figure"
        if returned.may_hide_error(self._prepared):
            return f"it has caught {returned.handled} on a node"
        value = _value_in(returned)
        if value is _ABSENT or returned.viewed:
            return "its result cannot be sent"
        if sets_in([value]):
            return "its result has a set, whose copy has another order"
        self._accepted = returned
        return ""

    def _is_newer(self, folder: str) -> bool:
        try:
            return os.stat(folder).st_mtime_ns >= self._began_ns  # noqa: PTH116  # The path is a text.
        except OSError:
            return True

    def refuse_repetition(self, why: str) -> None:
        """Raise a RunError if the notebook must not make the call again."""
        effects = None if self.result is None else self.result.effects[0]
        if effects is None or (deed := effects.irreversible) is None or (self.call.may_query and not effects.changed):
            return
        raise RunError(
            f"line {self.call.node.lineno}: a node has called {self.code} ahead of its turn, but {why}. The call is "
            f"not repeated, because it has {deed}. Run the cell with --jobs 1"
        )

    def take(self) -> Any:
        """Print what the call has printed, give its models their states, and return its value."""
        assert self._accepted is not None
        assert self._accepted.trace is not None
        prepared, variables = self._prepared, self._scope.variables
        replay = FunctionType(compile_replay(prepared.division, prepared.origin), variables)
        Player(replay, (), lambda *_: False).play(Iteration({}, 0), self._accepted.trace)
        self._accepted = None
        return variables.pop(_VALUE)

    def close(self) -> None:
        """Cancel the call if it is running."""
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.close()
            stream.cancel()


def _tell(awaited: AwaitedStep, on_end: Callable[[], object], key: int) -> None:
    awaited.end(key)
    on_end()


def _value_in(returned: Returned) -> Any:
    entries = [values for event, values in returned.trace or () if event == Event.OTHERS]
    return entries[-1].get(_VALUE, _ABSENT) if entries else _ABSENT


def _unpacked(target: ast.expr, value: Any) -> dict[str, Any] | None:
    """Return the variables of an assignment. None: only code of the user could tell."""
    if isinstance(target, ast.Name):
        return {target.id: value}
    parts: Mapping[int, ast.expr] = dict(enumerate(getattr(target, "elts", ())))
    if type(value) not in (tuple, list) or len(value) != len(parts):
        return None
    found: dict[str, Any] = {}
    for position, part in parts.items():
        if (inner := _unpacked(part, value[position])) is None:
            return None
        found |= inner
    return found
