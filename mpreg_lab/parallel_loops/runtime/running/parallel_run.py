"""Gives each iteration that was read ahead its turn: replays what a node has returned, or runs it in the notebook.

Iterations have their turns strictly in order, on the thread of the cell. Results from nodes change the notebook only at
their turn, after `Conflicts` has checked them.

After a conflict, nothing more is sent, the batches that have begun are collected, their changes of files are undone,
and the notebook runs the remaining iterations. If one of them cannot be repeated, because it has made a request for
example, the loop raises an error instead. No doubtful result stays in a variable.
"""

from __future__ import annotations

import math
import sys
from collections import deque
from collections.abc import Callable, Mapping
from concurrent.futures import CancelledError
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import replace
from functools import partial
from itertools import islice
from types import FunctionType
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

from mpreg_lab import runtime
from mpreg_lab.effects import Effect
from mpreg_lab.engine.displays import displays_in_output
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.engine.tracking.watch import observing, patches
from mpreg_lab.errors import (
    ClusterStoppedError,
    NodeLostError,
    RunError,
    StepTimeoutError,
    UnserialisableResultError,
)
from mpreg_lab.parallel_loops import policy
from mpreg_lab.parallel_loops.analysis.accesses import Cost
from mpreg_lab.parallel_loops.analysis.compiling import PLAN, compile_replay
from mpreg_lab.parallel_loops.analysis.overtaking import passes_guarded_line
from mpreg_lab.parallel_loops.policy import Decision, NodeState, RemainingCosts
from mpreg_lab.parallel_loops.reasons import Cause, Conflict, Reason
from mpreg_lab.parallel_loops.runtime.planning.meter import Meter, Stopwatch
from mpreg_lab.parallel_loops.runtime.planning.weights import item_pass_s
from mpreg_lab.parallel_loops.runtime.preparing.nodes import POLL_S, LoopNodes
from mpreg_lab.parallel_loops.runtime.preparing.preparation import Prepared, reason_of
from mpreg_lab.parallel_loops.runtime.reading.prefetch import Iteration, Prefetcher, drawn_in_order
from mpreg_lab.parallel_loops.runtime.replaying.conflicts import Conflicts
from mpreg_lab.parallel_loops.runtime.replaying.early_prints import EarlyPrints
from mpreg_lab.parallel_loops.runtime.replaying.replay import Player
from mpreg_lab.parallel_loops.runtime.replaying.returned import Returned, iterations_of, reason_for_error
from mpreg_lab.parallel_loops.runtime.replaying.shared_files import outdated_reads, shared_file
from mpreg_lab.parallel_loops.runtime.replaying.undo import FileUndo, TurnObserver
from mpreg_lab.parallel_loops.runtime.replaying.withdrawal import EarlierVariables
from mpreg_lab.parallel_loops.runtime.reporting import messages
from mpreg_lab.parallel_loops.runtime.reporting.logbook import Logbook
from mpreg_lab.parallel_loops.worker.checkpoints import load_checkpoint
from mpreg_lab.parallel_loops.worker.claims import short
from mpreg_lab.parallel_loops.worker.handlers import handled_errors
from mpreg_lab.parallel_loops.worker.journal import Place, real_path
from mpreg_lab.parallel_loops.worker.results import BatchNote
from mpreg_lab.parallel_loops.worker.trace import Event, Trace
from mpreg_lab.parallel_loops.worker.work import Batch
from mpreg_lab.support.remarks import WORTH_ADVICE_S
from mpreg_lab.values.packing.error_pickling import add_note, message_of, notes_of

from .head_start import HeadStart

if TYPE_CHECKING:
    from .dispatch import Dispatcher

_SLOW_REPLAY_S = 0.3
_BRIEFEST_INNER_S = 0.003
"""Shorter iterations of an inner loop would be slowed down by a head start for each."""
_CHECK_REST = 50
"""The variables in the notebook are compared again after this multiple of the time that it takes."""
_DRAWS_REST_S = 0.005
"""Comparing the generators around a replay takes about 0.1 ms. It is done once for this much time of iterations."""
_FIRST_TURNS = 50
"""So many iterations are compared in addition, however brief they are."""
_ON_THREADS = "the iterations run on threads"
_EARLIER_RESULTS = "The variables hold the results of the earlier iterations"
_UNWATCHED = nullcontext()
_FIRST_ITERATIONS = 3
"""If so many first iterations on nodes all catch the same error, the nodes probably lack something."""
_END_THE_LOOP = (StepTimeoutError, NodeLostError, CancelledError, ClusterStoppedError)
"""Other errors of a step without a result mean that its work could not begin."""
_MAY_LACK = (
    "This ran in another process. If the cell works without the magic, that process probably lacks a setting of a "
    "library. Configure the library inside the function that the loop calls"
)


class Course(NamedTuple):
    """The place of a parallel run in its loop.

    Attributes:
        body: Returns the call that runs an iteration with these variables as plain Python.
        sends_at_once: False: the notebook runs iterations until the policy sends the rest.
    """

    logbook: Logbook
    body: Callable[[Mapping[str, Any]], Callable[[], object]]
    sends_at_once: bool


class ParallelRun:
    """Consecutive iterations of a loop that are read ahead, so that nodes can run them. Call `close` in any case.

    Attributes:
        waiting: The iterations that have been read, but not replayed.
        dispatcher: None: nothing has been sent.
        reason: Why the rest of the loop must run in order. None: it need not.
        is_explained: Whether the user has been told so.
        learned: What the next execution of the loop should know from the start.
        missing: The temporaries that the notebook lacks after `close`, although Python would have them.
        late_error: What the loop must raise after `close`, which has found that its results are doubtful.
        has_withdrawn: Whether the results that it had replayed were taken back.
    """

    def __init__(self, prepared: Prepared, reader: Prefetcher, nodes: LoopNodes, meter: Meter, course: Course) -> None:
        self._prepared = prepared
        self.reader = reader
        self._nodes = nodes
        self.meter = meter
        self._course = course
        self._logbook = course.logbook
        self.is_closed = False
        self._line = prepared.origin.line
        self._namespace = prepared.context.scope.variables
        self._globals = prepared.context.scope.globals
        self._conflicts = Conflicts(prepared)
        replay = FunctionType(compile_replay(prepared.division, prepared.origin), self._namespace)
        certain = prepared.function.__globals__[PLAN].certain
        self._player = Player(replay, certain, self._leaves_work, self._undo_rest)
        self._player.on_row = self._logbook.note_replayed if self._logbook.inner_levels else None
        self.early_prints = EarlyPrints(prepared.division)
        self.waiting = reader.waiting
        self.dispatcher: Dispatcher | None = None
        self.reason: Reason | None = None
        self.is_explained = False
        self.learned: Reason | None = None
        self.missing: list[str] = []
        self._returned: deque[Returned] = deque()
        self._playing = Returned()
        self._overtaken: Reason | None = None
        self._has_failed = False
        self._doubt: Conflict | None = None
        """What a replay has found. A `try` of the user could catch an error that is raised there."""
        self._interrupt: BaseException | None = None
        self.late_error: RunError | None = None
        self.has_withdrawn = False
        self._has_raised = False
        self._has_effects = prepared.context.on_threads
        self._undo = FileUndo()
        self._reached = Place(-1)
        """How far the iteration that has failed in its turn has come."""
        self._first_number = self._logbook.log.done
        self._earlier = EarlierVariables(prepared.division, self._namespace)
        self._known_errors: set[str] = set()
        self._ran_here = 0
        self._replayed = 0
        self._replay_s = 0.0
        self._next_check_s = 0.0
        self._unchecked = 0
        self._calls_in_order = prepared.division.ordered.cost is not Cost.NONE
        generators = prepared.division.variables.generators
        draws_ahead = any(line.accesses.reads & generators for line in prepared.division.before)
        self._checks_draws = draws_ahead and not prepared.options.independent
        self._draws_credit_s = _FIRST_TURNS * _DRAWS_REST_S
        with prepared.library_settings.sending(is_cached=prepared.options.cache):
            self._settings = CallerContext()
        self._contexts = ExitStack()
        if prepared.context.on_threads:
            self._contexts.enter_context(displays_in_output())
            # The replay leaves the variables of the work alone, so the cache takes a new cookie for its own doing.
            self._contexts.enter_context(program)

    def _costs(self) -> RemainingCosts:
        unread = self.reader.unread
        costs = self.meter.costs(unread, self._nodes.slots, self._nodes.processors)
        left = costs.left + len(self.waiting)
        return replace(costs, left=left, is_prepared=self._nodes.are_prepared, import_s=self._nodes.import_s)

    # --- until the nodes take over ---

    def _choose_place(self) -> None:
        """Read the next iteration, and begin to send if that pays."""
        reader = self.reader
        if not self._ran_here:
            reader.read_ahead(1)
            if reader.unsent:
                self.meter.item_pass_s = item_pass_s(reader.unsent[0].inputs.values())
                self._nodes.need(reader.libraries)
        if (not self._ran_here or self._conflicts.files.are_settled) and self._is_time_to_send():
            reason = self._prepared.changed_here(has_run_work=True) if self._ran_here else None
            if reason is not None:
                self._act_on(Conflict(reason))
                return
            try:
                self._send(may_read=True)
            except Exception as error:  # noqa: BLE001  # Sending runs code of the values' classes.
                self._go_back(_cannot_be_sent(error), has_begun=False)
        elif self._is_worth_reading():
            self._read_for_head_start()

    def _read_for_head_start(self) -> None:
        """Read the iterations that nodes can get while the notebook runs the next one, however long that takes."""
        reader = self.reader
        total_s = longest_s = 0.0
        for count in range(2, policy.BATCHES_PER_SLOT * self._nodes.slots + 2):
            began_s = runtime.monotonic()
            reader.read_ahead(count)
            took_s = runtime.monotonic() - began_s
            total_s += took_s
            longest_s = max(longest_s, took_s)
            # A single pause, such as a garbage collection, does not show that the items are slow.
            is_slow = total_s - longest_s > policy.FIRST_BATCH_S
            if count > 2 and (reader.waiting_bytes > policy.AHEAD_BYTES or is_slow):
                break

    def _is_time_to_send(self) -> bool:
        nodes = self._nodes
        if self.reader.is_over and not self.reader.unsent:
            return False
        if self._prepared.options.asks_for_nodes:
            return True
        if not self._ran_here:
            if not self._course.sends_at_once or nodes.state is NodeState.ABSENT or nodes.import_s:
                return False
            nodes.start()
            return nodes.wait(POLL_S)  # They answer at once if they have the libraries.
        decision = policy.decide(self._costs(), nodes.state) if self.meter.has_evidence else Decision.STAY
        if decision is Decision.START:
            nodes.start()
        return decision is Decision.SEND

    def _is_worth_reading(self) -> bool:
        """Whether to stay ahead of the notebook. Otherwise, the run ends with the iterations that have been read."""
        costs = self._costs()
        if not self._ran_here:
            return policy.can_read_blindly(costs)
        # The loop can only ask the policy again after a whole item of the outermost level.
        least_s = policy.LONG_ITERATION_S if len(self._prepared.levels) == 1 else _BRIEFEST_INNER_S
        return costs.work_s >= least_s and policy.should_read_ahead(costs, self._nodes.state)

    def _send(self, *, may_read: bool) -> None:
        if self.dispatcher is None:
            if self._nodes.state is NodeState.ABSENT:
                self._nodes.executor()  # First, so that new nodes import while this process does.
            # This imports the client, which a loop without nodes does not need.
            from .dispatch import Dispatcher

            parts = self._prepared, self.reader, self._nodes, self.meter
            # A function that is placed on another machine works on the files of that machine.
            is_placed = not self._nodes.are_on_this_machine and bool(self._nodes.suitable())
            journal = "" if is_placed else self._undo.open()
            self.dispatcher = Dispatcher(*parts, self._logbook, self._settings, self._costs, journal)
        self.dispatcher.send(may_read=may_read)
        self.dispatcher.progress.show_if_slow()

    def _run_here(self, iteration: Iteration, actual: Mapping[str, Any] | None) -> bool:
        """Run the iteration whose turn it is as plain Python. Nodes may begin the later ones meanwhile."""
        __tracebackhide__ = True
        reader = self.reader
        conflict = self._with_inputs(iteration, actual)
        if conflict is not None:
            self._act_on(conflict)
            return False
        can_be_sent = self._prepared.sent_work is not None  # This takes the snapshot.

        def is_undisturbed() -> bool:
            is_unchanged = self._prepared.changed_here(has_run_work=True) is None and self._conflicts.files.are_settled
            return can_be_sent and self.reason is None and is_unchanged and reader.are_unsent_as_read()

        reader.unsent.popleft()
        send = partial(self._send, may_read=False)
        head_start = HeadStart(self._nodes, self._costs(), self._settings, is_undisturbed, self._turn_observer(), send)
        self._logbook.begin(iteration.variables)
        stopwatch = Stopwatch()
        try:
            with reader.in_turn(draws_again=True):
                outside = head_start.run(self._course.body(iteration.variables if actual is None else actual))
        except BaseException as error:
            self._add_notes(error)
            raise
        self.meter.add_in_notebook(1, stopwatch.undelayed_s(), stopwatch.read()[1])
        self._logbook.add_time_here(1, *stopwatch.read())
        self._logbook.end()
        self._ran_here += 1
        reader.end_turn()
        reason = reader.reason if reader.draws.outdated else None
        if self.dispatcher is not None:
            self._check_clash()
            if (conflict := self._conflicts.after_run_here(outside)) is not None:
                self._act_on(conflict)
            reason = reason or self._prepared.changed_here(has_run_work=True)
        else:
            reason = reason or self._conflicts.files.after_run_alone()
            # Otherwise, a change would only be found and explained when the nodes are ready.
            if self._ran_here == 1 and self._prepared.check_s < policy.budget_s(self._costs().in_order_s):
                reason = reason or self._prepared.changed_here(has_run_work=True)
        if reason is not None:
            self._act_on(Conflict(reason))
        return True

    def _turn_observer(self) -> TurnObserver:
        is_shared = self._prepared.options.independent
        return TurnObserver(None if is_shared else self._undo, self._logbook.log.done)

    def _check_clash(self) -> None:
        """Leave the nodes if the notebook has undone their changes of files."""
        if path := self._undo.clash:
            self._act_on(Conflict(shared_file(path)))

    def slow_in_order(self) -> Reason | None:
        """Return why the notebook runs the part of the iterations that has taken most of their time so far."""
        if self._returned or self._replay_s < max(_SLOW_REPLAY_S, 4 * self.meter.on_nodes_s):
            return None
        division = self._prepared.division
        slowest = division.slowest_in_order
        # Nothing that the user could change would draw the figures elsewhere.
        return None if slowest is None or slowest.accesses.figure_acts else reason_of(division)

    # --- receiving ---

    def peek(self) -> Iteration | None:
        """Return the iteration whose turn is next. None: the parallel run is over."""
        if self._returned:
            return self.waiting[0]
        if self.dispatcher is None and not self._has_failed and self.reason is None:
            self._choose_place()
        if self._has_failed or not self._has_more():
            self.reason = self.reason or self.reader.reason
            return None
        return self.waiting[0]

    def _has_more(self) -> bool:
        dispatcher = self.dispatcher
        if dispatcher is None:
            return bool(self.reader.unsent) and self.reason is None
        dispatcher.is_stopped |= self.reason is not None
        dispatcher.send()
        dispatcher.progress.show_if_slow()
        if self.reader.has_ended and self.reader.error is None:
            self._logbook.log.total = self._logbook.log.done + len(self.waiting)
        if dispatcher.error is not None and not dispatcher.sent:
            if isinstance(dispatcher.error, _END_THE_LOOP):
                raise dispatcher.error
            self._go_back(_cannot_be_sent(dispatcher.error), has_begun=False)
        return bool(dispatcher.sent)

    def replay(self, actual: Mapping[str, Any] | None = None) -> bool:
        """Wait for the iteration of `peek`, and replay it. Return False if the notebook must run it.

        Args:
            actual: Its real variables, if those that were read are a prediction.
        """
        iteration = self.waiting[0]
        if iteration.printed:
            sys.stdout.write(iteration.printed)
            iteration.printed = ""
        if self.dispatcher is None:
            return self._run_here(iteration, actual)
        if not self._returned:
            self._receive(self.dispatcher, has_turn=True)
        if self._returned:
            self._examine(self._returned[0], iteration, actual)
        if not self._returned:
            return False
        returned = self._playing = self._returned[0]
        variables = iteration.variables if actual is None else actual
        if self._interrupt is None and self._may_hide_error(returned):
            self._compare_handled(returned, variables)
            return True
        if returned.trace is None or returned.deserves_second_try(self._prepared) or self._needs_variables(returned):
            self._run_again(returned, variables)
            return True
        self._returned.popleft()
        self._namespace.update(variables)
        began_s = runtime.monotonic()
        try:
            with self.early_prints.turn(self._logbook.log.done), self._watching_files(returned):
                if self._checks_draws and self._draws_credit_s >= 0:
                    self._draws_credit_s -= _DRAWS_REST_S
                    with self.reader.in_turn(draws_again=False):
                        self._player.play(iteration, returned.trace, self.reader.draws.compare)
                else:
                    self._player.play(iteration, returned.trace)
        except BaseException as error:
            self._reached = Place(self._logbook.log.done, self._player.reached)
            if self._doubt is not None and isinstance(error, Exception):
                self._act_on(self._doubt)
            self._add_notes(error)
            is_first_of_node = error is returned.error and not self._replayed
            if is_first_of_node and not self._prepared.context.on_threads:
                add_note(error, _MAY_LACK)
            raise
        if self._doubt is not None:
            self._act_on(self._doubt)
        self._undo.end_turn(returned.effects)
        ended_s = runtime.monotonic()
        self._replay_s += ended_s - began_s
        self.reader.end_turn()
        self._replayed += 1
        self._logbook.assigned.update(self._player.sent)
        self._logbook.end()
        self._unchecked += 1
        if self._overtaken is not None:
            self.learned, self._overtaken = self._overtaken, None
            self._unchecked = 0
            self._go_back(self.learned, has_begun=True, first=iteration)
            return True
        self._check_clash()
        if self._checks_draws:
            self._draws_credit_s += ended_s - began_s + (self.meter.work_s or 0.0)
            self._check_draws()
        if self._calls_in_order and (reason := self._conflicts.seeded_for_work()) is not None and self.waiting:
            self._act_on(Conflict(reason))
        if ended_s >= self._next_check_s and not self._prepared.context.on_threads:
            self._check_notebook()
        return True

    def _watching_files(self, returned: Returned) -> AbstractContextManager[None]:
        """Return the context of a replay, whose lines can use a file that a later iteration has changed."""
        if not self._calls_in_order or returned.effects is None or not returned.effects.changed:
            return _UNWATCHED
        if not patches.is_held_by(self):  # To install them for each iteration would take long.
            patches.hold(self)
            self._contexts.callback(patches.release, self)
        return observing(self._turn_observer())

    def _may_hide_error(self, returned: Returned) -> bool:
        """Whether the notebook runs an iteration that has handled an error. It does so once for each kind of error."""
        if self._replayed and not returned.handled and not self._prepared.options.independent:
            returned.handled = returned.caught or ""
        if returned.handled in self._known_errors or (self._replayed and self._prepared.context.on_threads):
            return False
        if not returned.may_hide_error(self._prepared) or (self._replayed and sys.gettrace() is not None):
            return False
        self._known_errors.add(returned.handled)
        return True

    def _needs_variables(self, returned: Returned) -> bool:
        """Whether the notebook runs the last iteration again, because a value that it leaves cannot be sent."""
        if len(self.waiting) > 1 or not self.reader.has_ended or returned.error or not returned.lacks_variables:
            return False
        options = self._prepared.options
        # A workflow cell leaves Python's variables, even at the cost of a hit.
        flags = [flag for flag in options.for_each_item if flag != "--cache" or not options.is_of_workflow]
        is_for_nodes = flags or self._nodes.suitable()
        return not (is_for_nodes or self._prepared.context.on_threads or self._undo.lasting(returned.effects))

    def _undo_rest(self, position: int) -> None:
        """Take back what the work has done below the line at which the replay has left its path."""
        number = self._logbook.log.done
        effects = self._playing.effects
        if effects is None:
            return
        if effects.changed:
            self._undo.undo(lambda place: place.iteration == number and place.position >= position)
        is_declared = self._prepared.options.declares_independence
        if not is_declared and (deed := self._undo.lasting(effects)) and passes_guarded_line(self._prepared.division):
            reason = Reason(0, "has run its work below a line that then raised inside try", Cause.CHECK)
            self._doubt = Conflict(reason, f"it has {deed}", affects_earlier=True)

    def _receive(self, dispatcher: Dispatcher, *, has_turn: bool = False) -> None:
        """Wait for the next batch, and add its iterations to those that have returned.

        Args:
            has_turn: Whether its first iteration is the next one of the loop, whose prints can be shown meanwhile.
        """
        first = len(self._returned)
        iterations = list(islice(self.waiting, first, first + len(dispatcher.sent[0].batch.inputs)))
        call = dispatcher.sent[0].call
        logged = dispatcher.sent[0].logged
        number = dispatcher.sent[0].batch.mpreg_hints.first
        error = None

        def show_prints(*, is_last: bool = False) -> None:
            is_final = is_last or not self._prepared.options.retries  # Only the last attempt prints.
            if has_turn and is_final and (report := logged.table.printed.get(logged.key)):
                self.early_prints.show(report, iterations, logged.numbers.start, self._player, is_last=is_last)

        try:
            result = dispatcher.receive(show_prints)
        except KeyboardInterrupt as stop:
            show_prints(is_last=True)
            if has_turn and self._take_checkpoint(number, iterations, stop):
                return
            self._add_notes(stop)
            raise
        except Exception as raised:  # noqa: BLE001  # It is the user's, and is raised in its turn.
            note = next((note for note in notes_of(raised) if isinstance(note, BatchNote)), None)
            if note is None:
                if isinstance(raised, _END_THE_LOOP):
                    show_prints(is_last=True)
                    if has_turn and self._take_checkpoint(number, iterations, raised):
                        return
                self._returned += [Returned() for _ in iterations]
                if not (self._has_failed and isinstance(raised, CancelledError)):
                    self._returned[first].failure = raised
                return
            result = note.result
            self._logbook.received(logged, result)
            error = raised
            dispatcher.remove_notes(raised)
        dispatcher.progress.steps += 1
        if call.is_hit:
            self._conflicts.files.stamp_anew(result.effects)
        found = iterations_of(result, error, [iteration.inputs for iteration in iterations], self._prepared)
        self._returned += found
        self._logbook.has_effects |= any(
            each and (each.read or each.listed or each.changed or each.reached) for each in result.effects
        )
        if call.is_hit:
            self._logbook.has_cached_requests |= any(each.has_made_requests for each in found)
        if error is None and found[-1].trace is not None:
            dispatcher.measure(result, sum(len(each.trace or ()) for each in found), is_hit=call.is_hit)

    def _take_checkpoint(self, number: int, iterations: list[Iteration], stop: BaseException) -> bool:
        """Give the saved iterations of a batch that was stopped their turns, and then raise. False: it has none."""
        result = load_checkpoint(self._undo.open(), number)
        if result is None:
            return False
        self._undo.stop()
        count = min(len(result.effects), len(self.waiting) - 1)
        inputs = [each.inputs for each in iterations[: len(result.effects)]]
        self._returned += iterations_of(result, None, inputs, self._prepared)[:count]
        self._returned.append(Returned(failure=CancelledError()))
        self._interrupt = stop
        return True

    def _end_if_interrupted(self) -> None:
        """After an interrupt, the notebook neither waits nor runs an iteration."""
        if self._interrupt is not None:
            self._add_notes(self._interrupt)
            raise self._interrupt

    def _examine(self, returned: Returned, iteration: Iteration, actual: Mapping[str, Any] | None) -> None:
        """Check the iteration whose turn has come. Afterwards, the notebook may have to run it."""
        if isinstance(returned.failure, _END_THE_LOOP):
            self._namespace.update(iteration.variables)
            self._end_if_interrupted()
            self._add_notes(returned.failure)
            raise returned.failure
        if returned.failure is not None:
            self._go_back(_cannot_be_sent(returned.failure), has_begun=False, are_later_valid=True)
        if returned.batch is not None:
            self._has_effects |= any(each and each.irreversible for each in returned.batch.effects)
            if (conflict := self._conflicts.in_batch(returned.batch)) is not None:
                self._act_on(conflict)
            self._player.has_seeds = self._conflicts.has_seeds
        if returned.is_left_out and not self._has_failed:
            self._collect()  # The later batches are too long as well. A further run can send shorter ones.
        if returned.viewed and returned.trace is not None:
            returned.unsendable, returned.trace = messages.copied_view(returned.viewed), None
        if returned.unsendable is not None:
            self._cannot_return(returned, returned.unsendable)
        elif returned.refusal is not None:
            self._after_refusal(returned, returned.refusal)
        elif not self._replayed and not self._has_failed and returned.caught is not None:
            self._check_first_errors(returned.caught)
        if returned.trace is None:
            return
        conflict = self._with_inputs(iteration, actual) or self._with_later_files(returned, returned.trace)
        if conflict is None and not returned.deserves_second_try(self._prepared):
            conflict = self._conflicts.in_iteration(returned.effects, returned.trace)
        if conflict is not None:
            self._act_on(conflict)

    def _after_refusal(self, returned: Returned, reason: Reason) -> None:
        if reason.cause is Cause.FILES:
            self._act_on(Conflict(reason))
        elif (deed := self._undo.lasting(returned.effects)) is not None:
            self._act_on(Conflict(replace(reason, cause=Cause.DEPENDENT), f"it has {deed}"))
        else:
            self._go_back(reason, has_begun=True, are_later_valid=True)

    def _with_later_files(self, returned: Returned, trace: Trace) -> Conflict | None:
        """Check whether an iteration has met a file as a later one has left it."""
        effects, options = returned.effects, self._prepared.options
        if effects is None or options.independent:
            return None
        paths = [*effects.read, *(path for event, value in trace if event == Event.REMOVAL for path in value[1])]
        paths += [path for path, effect in effects.changed.items() if not options.threads or effect != Effect.APPENDED]
        path = self._undo.changed_ahead(paths, set(map(real_path, effects.listed)), self._logbook.log.done)
        return Conflict(shared_file(path)) if path else None

    def _check_first_errors(self, caught: str) -> None:
        """A handler in the loop would hide an error that only the nodes have."""
        dispatcher = self.dispatcher
        assert dispatcher is not None
        if self._has_effects or self._prepared.options.independent or self._interrupt is not None:
            return
        for position in range(1, _FIRST_ITERATIONS):
            if position == len(self._returned) and dispatcher.sent:
                self._receive(dispatcher)
            if position < len(self._returned) and self._returned[position].caught != caught:
                return
        text = f"has caught {caught} in each of its first iterations, and that error may occur only on nodes"
        self._go_back(Reason(0, text, Cause.CHECK), has_begun=True, is_guess=True)

    def _compare_handled(self, returned: Returned, variables: Mapping[str, Any]) -> None:
        """Run an iteration again, and return to the notebook if the error that it has handled does not occur here."""
        __tracebackhide__ = True
        iteration = self.waiting[0]
        if sys.gettrace() is not None:
            self._run_again(returned, variables)
            text = f"has caught {returned.handled} on a node, and a debugger or coverage prevents the check of that"
            self._go_back(Reason(0, text, Cause.CLUSTER), has_begun=True, first=iteration, is_guess=True)
            return
        with handled_errors(until=returned.handled) as names:
            self._run_again(returned, variables)
        if returned.handled not in names:
            text = f"raised {returned.handled} on a node (a function has caught it), but not in the notebook"
            self._go_back(Reason(0, text, Cause.CLUSTER), has_begun=True, first=iteration)

    def _run_again(self, returned: Returned, variables: Mapping[str, Any]) -> None:
        """Run an iteration that was sent as plain Python, while later ones wait with their results."""
        __tracebackhide__ = True
        assert self.dispatcher is not None
        self._end_if_interrupted()
        if returned.is_locked_out:  # Other errors are usually the user's own, and should not wait.
            self._collect()
        iteration = self.waiting[0]
        self._returned.popleft()
        number = self._logbook.log.done
        if returned.effects is not None:
            self._undo.undo(lambda place: place.iteration == number)
        ledger = self._turn_observer()
        self._logbook.begin(variables)
        stopwatch = Stopwatch()
        try:
            with ExitStack() as stack:
                stack.enter_context(self.reader.in_turn(draws_again=True))
                stack.enter_context(self.early_prints.turn(self._logbook.log.done))
                stack.enter_context(observing(ledger))
                self._course.body(variables)()
        except BaseException as error:
            self._add_notes(error)
            raise
        self.reader.end_turn()
        self._replayed += 1
        self._logbook.add_time_here(1, *stopwatch.read())
        self._logbook.end()
        self._check_clash()
        if returned.error is not None:
            reason = reason_for_error(returned.error, self._prepared)
            if reason.variable or returned.is_locked_out:  # Any other error may have been chance.
                self.learned = reason
            self._go_back(reason, has_begun=True, are_later_valid=True, first=iteration)
        self._conflicts.after_run_here(ledger.take() or returned.effects)
        if self._returned and self._returned[0].trace is not None:
            changed = self.reader.reason if self.reader.draws.outdated else None
            if (changed := changed or self._prepared.changed_here(has_run_work=True)) is not None:
                self._act_on(Conflict(changed))

    def _leaves_work(self, is_suspect: bool, is_sampled: bool, can_leave: Callable[[], bool]) -> bool:
        """Return whether the notebook must run the rest of the iteration itself. See `Player.check`."""
        prepared = self._prepared
        if self._doubt is not None or prepared.options.independent:
            return False
        returned = self._playing
        reason = None
        if returned.effects is not None:
            removed = {path for event, value in returned.trace or () if event == Event.REMOVAL for path in value[1]}
            for path in {*outdated_reads(returned.effects)} - removed:
                reason = Reason(0, f"reads {short(path)}, which a line in the notebook writes", Cause.DEPENDENT)
        if name := self._player.drawn_since_work():  # The work below this line has not seen that draw.
            self._doubt = _too_late(drawn_in_order(f"<{name}>"))
            return False
        if reason is None and self._calls_in_order:
            reason = self._conflicts.seeded_for_work()
        if reason is None and (is_suspect or (is_sampled and not self._replayed)) and not prepared.context.on_threads:
            reason = prepared.changed_here(has_run_work=False, settings=self._player.settings)
        if reason is None:
            return False
        is_ahead = any(reason.variable in line.accesses.reads for line in prepared.division.before)
        is_final = prepared.context.on_threads or self._undo.lasting(returned.effects)
        if is_ahead or is_final or prepared.division.variables.own_state or not can_leave():
            self._doubt = _too_late(reason)
            return False
        self._overtaken = reason
        return True

    def _with_inputs(self, iteration: Iteration, actual: Mapping[str, Any] | None) -> Conflict | None:
        name = self.reader.first_changed(iteration, actual) if iteration.marks else ""
        if not name:
            return None
        division = self._prepared.division
        is_only_read = division.variables.changed.isdisjoint(division.variables.given) and not division.work.fits
        if is_only_read and actual is None and self.reader.keep_as_read(iteration):
            reason = Reason(0, "gets its items from a generator that changes them later", Cause.ITEMS)
            return Conflict(reason, "the items have already been read")
        return Conflict(Reason(0, f"needs {name.strip('<>')!r} from an earlier iteration", Cause.DEPENDENT))

    def _check_draws(self) -> None:
        """Act on a draw of other code from a generator of the `before` lines."""
        draws = self.reader.draws
        if draws.disturbed:
            self._checks_draws = False
            self._act_on(_too_late(drawn_in_order(draws.disturbed)))
        elif draws.outdated and self.waiting:
            self._checks_draws = False
            self._act_on(Conflict(drawn_in_order(draws.outdated)))

    def _check_notebook(self) -> None:
        """Find out whether the statements in the notebook have changed what the work reads."""
        began_s = runtime.monotonic()
        reason = self._prepared.changed_here(has_run_work=self._prepared.context.on_threads)
        ended_s = runtime.monotonic()
        self._next_check_s = ended_s + _CHECK_REST * (ended_s - began_s)
        if self._prepared.division.ordered.cost is Cost.NONE and not self._prepared.division.variables.deep:
            self._next_check_s = math.inf  # These statements do what they seem to do. The end is checked all the same.
        is_in_time = self._unchecked <= 1
        self._unchecked = 0
        if reason is None:
            return
        self._next_check_s = math.inf
        # What the lines that ran ahead have changed is not undone.
        is_ahead = any(reason.variable in line.accesses.reads for line in self._prepared.division.before)
        if is_ahead or not is_in_time:
            self._act_on(_too_late(reason))
        elif self.waiting:
            self._act_on(Conflict(reason))

    # --- when something is wrong ---

    def _act_on(self, conflict: Conflict) -> None:
        """Leave the rest of the loop to the notebook. Raises RunError if that would not give Python's results."""
        if conflict.reason.cause is Cause.ITEM and self.reader.source is not None and self.reader.source.keeps_items:
            conflict = conflict._replace(is_too_late="the code that makes the items has not seen the change")
        self.learned = conflict.reason
        if conflict.is_too_late:
            self._raise(conflict)
        if self.dispatcher is not None and self._prepared.context.on_threads:
            self._collect()
            if not self._can_repeat_on_threads(conflict.reason):
                self._raise(Conflict(conflict.reason, _ON_THREADS, affects_earlier=True))
        self._go_back(conflict.reason, has_begun=self.dispatcher is not None)

    def _can_repeat_on_threads(self, reason: Reason) -> bool:
        """Whether the work has left the notebook's own objects as they were."""
        batches = [each.batch for each in self._returned if each.batch is not None]
        kinds = {kind for batch in batches for _, kind in batch.changed} - {"refused", "shared"}
        is_unchanged = not kinds and self._prepared.changed_here(has_run_work=True) is None
        return is_unchanged and reason.cause in (Cause.FILES, Cause.DEPENDENT)

    def _raise(self, conflict: Conflict) -> NoReturn:
        """End the loop, because its results are doubtful."""
        __tracebackhide__ = True
        error = self._error_for(conflict)
        self._end_if_interrupted()
        raise error

    def _error_for(self, conflict: Conflict) -> RunError:
        """Take back what is doubtful, and return the error that says so."""
        self._has_raised = True
        self.learned = conflict.reason
        error = messages.not_repeated(self._line, conflict.reason, conflict.is_too_late, self._prepared.options)
        if not conflict.affects_earlier:
            add_note(error, _EARLIER_RESULTS)
            return error
        self.has_withdrawn = True
        self._logbook.withdraw(self._first_number)
        self._player.missing.clear()
        add_note(error, "The results of the parallel iterations were discarded")
        if deleted := self._earlier.withdraw():
            vars(error)["variables"] = deleted
            names = ", ".join(map(repr, deleted))
            add_note(error, f"The loop had changed {names}, so they were moved to sys.last_exc.variables")
        return error

    def _cannot_return(self, returned: Returned, reason: Reason) -> None:
        self.learned = reason
        if (deed := self._undo.lasting(returned.effects)) is not None:
            raise UnserialisableResultError(
                f"line {self._line}: the loop {reason.text}. Nothing was repeated, because it has "
                f"{deed}. {messages.remedy_for(reason)}".rstrip()
            )
        self._go_back(reason, has_begun=True, are_later_valid=True)

    def _collect(self) -> None:
        """Wait for the batches that have begun. Only their results show what they have done outside."""
        self._end_if_interrupted()
        self._has_failed = True
        dispatcher = self.dispatcher
        if dispatcher is not None:
            dispatcher.withdraw()
            while dispatcher.sent:
                self._receive(dispatcher)

    def _go_back(
        self,
        reason: Reason,
        *,
        has_begun: bool,
        are_later_valid: bool = False,
        is_guess: bool = False,
        first: Iteration | None = None,
    ) -> None:
        """Leave the rest of the loop to the notebook. Raises RunError if an iteration cannot be repeated.

        Args:
            are_later_valid: Whether the cause concerns only one iteration, so that all results are kept.
            is_guess: Whether nothing is known to be wrong, so that such an iteration keeps its result instead.
            first: The iteration that has just had its turn, if it is the cause.
        """
        self._collect()
        if not are_later_valid:
            self._discard(reason, is_guess=is_guess)
        first = first or next(iter(self.waiting), None)
        if first is not None and (has_begun or self._replayed) and not self.is_explained:
            self.is_explained = True
            item = repr(Batch([first.variables], False))
            left = self.meter.costs(self.reader.unread, 1, 1).left + len(self.waiting)
            is_long = left * (self.meter.work_s or 0.0) >= WORTH_ADVICE_S
            messages.say_repeated(
                self._line, reason, self._prepared.options, item, has_begun=has_begun, is_long=is_long
            )
        self.reason = self.reason or reason
        while self._returned and not self._returned[-1].is_needed:
            self._returned.pop()

    def _discard(self, reason: Reason, *, is_guess: bool) -> None:
        """Forget the results that wait for their turn, and undo their changes of files."""
        done = self._logbook.log.done
        deeds = {
            done + at: deed for at, each in enumerate(self._returned) if (deed := self._undo.lasting(each.effects))
        }
        if deeds and not is_guess:
            lasting = replace(reason, cause=Cause.DEPENDENT) if reason.cause is Cause.CLUSTER else reason
            self._raise(Conflict(lasting, f"it has {deeds[min(deeds)]}"))
        for number, returned in enumerate(self._returned, done):
            if number not in deeds:
                returned.discard()
        self._undo.undo(lambda place: place.iteration >= done and place.iteration not in deeds)

    def _add_notes(self, error: BaseException) -> None:
        if self.reader.source is not None and (len(self.waiting) > 1 or self.reader.has_ended):
            add_note(error, "The code that makes the items has run ahead, and what it has changed is not undone")
        if self.dispatcher is None:
            return
        self.dispatcher.remove_notes(error)
        if isinstance(error, Exception) and not isinstance(error, CancelledError) and self.waiting:
            variables = self.waiting[0].variables
            self._logbook.fail(variables, self.dispatcher.current)
            notes = notes_of(error)
            # The note of a node can repeat the iteration.
            offer = next((note for note in notes if note == messages.HOW_TO_DEBUG), messages.HOW_TO_DEBUG)
            others = [note for note in notes if note is not offer]
            place = f"In the iteration with {Batch([variables], False)!r}"
            BaseException.__setattr__(error, "__notes__", [*others, place, offer])
        if len(self.waiting) > 1:
            add_note(error, f"{_EARLIER_RESULTS}. Later ones may have made new files or sent requests")

    def close(self, error: BaseException | None) -> None:
        """Cancel the remaining iterations, and undo what was done ahead for them."""
        self.is_closed = True
        self.reader.draws.compare()
        self._logbook.log.in_order_s += self._replay_s + self.reader.source_s
        self._returned.clear()
        self._playing = Returned()
        self._interrupt = None
        self._undo.stop()
        try:
            with self._contexts:
                if self.dispatcher is not None:
                    self.dispatcher.close()
        finally:
            self.reader.undo(self.waiting)
            self._restore_files(keeps_new_files=error is not None and not self._has_raised)
        if not self._has_raised and (conflict := self._conflict_at_end(error)) is not None:
            late_error = self._error_for(conflict)
            self.late_error = late_error if error is None or isinstance(error, Exception) else None
        self.missing = sorted(self._player.missing - self._namespace.keys())
        # The player refers to this run, and the cycle would keep the variables until a garbage collection.
        del self._player, self._earlier

    def _restore_files(self, *, keeps_new_files: bool) -> None:
        """Undo what the work has changed beyond the place that plain Python has reached."""
        reached = max(self._reached, Place(self._logbook.log.done))
        self._undo.undo(lambda place: place >= reached, keeps_new_files=keeps_new_files)
        self._undo.close()  # Not after an error, because the journal then has the only copy of a file.

    def _conflict_at_end(self, error: BaseException | None) -> Conflict | None:
        if self.reader.overtaken is not None:
            return Conflict(self.reader.overtaken, "the items have already been read", affects_earlier=True)
        if self.dispatcher is None or isinstance(error, KeyboardInterrupt):
            return None
        if self._checks_draws and (name := self.reader.draws.disturbed):
            return _too_late(drawn_in_order(name))
        if self._replayed > 1 and (reason := self._conflicts.seeded_for_work()) is not None:
            return _too_late(reason)
        on_threads = self._prepared.context.on_threads
        is_unchecked = self._unchecked > (0 if on_threads else 1) and not self.is_explained
        if is_unchecked and (reason := self._prepared.changed_here(has_run_work=on_threads)) is not None:
            return Conflict(reason, _ON_THREADS, affects_earlier=True) if on_threads else _too_late(reason)
        return None


def _too_late(reason: Reason) -> Conflict:
    return Conflict(reason, "the dependency was noticed too late", affects_earlier=True)


def _cannot_be_sent(error: Exception) -> Reason:
    return Reason(0, f"cannot be sent: {message_of(error)}", Cause.CLUSTER)
