"""Gives each iteration that was read ahead its turn: replays what a node has returned, or runs it in the notebook.

Iterations have their turns strictly in order, on the thread of the cell. Results from nodes change the notebook only at
their turn, after `Conflicts` has checked them.

After a conflict, nothing more is sent, the batches that have begun are collected, and the notebook runs the remaining
iterations. Work that cannot be repeated, such as a request, keeps its result. If the results may then differ from
Python's, the user gets one warning.
"""

from __future__ import annotations

import math
import sys
from collections import deque
from collections.abc import Callable, Mapping
from concurrent.futures import CancelledError
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import islice
from types import FunctionType
from typing import TYPE_CHECKING, Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.engine.displays import displays_in_output
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.engine.tracking.observer import Observer
from mpreg_lab.engine.tracking.watch import observing
from mpreg_lab.errors import (
    ClusterStoppedError,
    NodeLostError,
    StepTimeoutError,
    UnserialisableResultError,
)
from mpreg_lab.parallel_loops import policy
from mpreg_lab.parallel_loops.analysis.accesses import Cost
from mpreg_lab.parallel_loops.analysis.compiling import PLAN, compile_replay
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
from mpreg_lab.parallel_loops.runtime.replaying.shared_files import outdated_reads, short, spoiled_input
from mpreg_lab.parallel_loops.runtime.reporting import messages
from mpreg_lab.parallel_loops.runtime.reporting.logbook import Logbook
from mpreg_lab.parallel_loops.worker.handlers import handled_errors
from mpreg_lab.parallel_loops.worker.results import BatchNote
from mpreg_lab.parallel_loops.worker.trace import Event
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
_TOO_LATE = "the dependency was noticed too late"
_FIRST_ITERATIONS = 3
"""If so many first iterations on nodes all catch the same error, the nodes probably lack something."""
_END_THE_LOOP = (StepTimeoutError, NodeLostError, CancelledError, ClusterStoppedError)
"""Other errors of a step without a result mean that its work could not begin."""
_MAY_LACK = (
    "This ran in another process. If the cell works without the magic, that process probably lacks a setting of a "
    "library. Configure the library inside the function that the loop calls"
)
_WRITTEN_AHEAD = (
    "This iteration has read {path}, which has changed during the loop. If a later iteration has written it, that may "
    "be the cause: restore the file, and run the cell without the magic"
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
        self._player = Player(replay, prepared.function.__globals__[PLAN].certain, self._leaves_work)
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
        self._has_warned = False
        self._has_named_view = False
        self._irreversible = "the iterations run on threads" if prepared.context.on_threads else ""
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
        return replace(costs, left=costs.left + len(self.waiting), is_prepared=self._nodes.are_prepared)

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
                self._goes_on(Conflict(reason))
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
            if not self._course.sends_at_once or nodes.state is NodeState.ABSENT:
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
            self.dispatcher = Dispatcher(*parts, self._logbook, self._settings, self._costs)
        self.dispatcher.send(may_read=may_read)
        self.dispatcher.progress.show_if_slow()

    def _run_here(self, iteration: Iteration, actual: Mapping[str, Any] | None) -> bool:
        """Run the iteration whose turn it is as plain Python. Nodes may begin the later ones meanwhile."""
        __tracebackhide__ = True
        reader = self.reader
        conflict = self._with_inputs(iteration, actual)
        if conflict is not None and not self._goes_on(conflict):
            return False
        can_be_sent = self._prepared.sent_work is not None  # This takes the snapshot.

        def is_undisturbed() -> bool:
            is_unchanged = self._prepared.changed_here(has_run_work=True) is None and self._conflicts.files.are_settled
            return can_be_sent and self.reason is None and is_unchanged and reader.are_unsent_as_read()

        reader.unsent.popleft()
        send = partial(self._send, may_read=False)
        head_start = HeadStart(self._nodes, self._costs(), self._settings, is_undisturbed, send)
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
            if (conflict := self._conflicts.after_run_here(outside)) is not None:
                self._goes_on(conflict)
            reason = reason or self._prepared.changed_here(has_run_work=True)
        else:
            reason = reason or self._conflicts.files.after_run_alone()
            # Otherwise, a change would only be found and explained when the nodes are ready.
            if self._ran_here == 1 and self._prepared.check_s < policy.budget_s(self._costs().in_order_s):
                reason = reason or self._prepared.changed_here(has_run_work=True)
        if reason is not None:
            self._goes_on(Conflict(reason))
        return True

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
        if not self._replayed and returned.may_hide_error(self._prepared):
            self._compare_handled(returned, iteration.variables if actual is None else actual)
            return True
        if returned.trace is None or (returned.error is not None and returned.deserves_second_try(self._prepared)):
            self._run_again(returned, iteration.variables if actual is None else actual)
            return True
        self._returned.popleft()
        self._namespace.update(iteration.variables if actual is None else actual)
        began_s = runtime.monotonic()
        try:
            with self.early_prints.turn(self._logbook.log.done):
                if self._checks_draws and self._draws_credit_s >= 0:
                    self._draws_credit_s -= _DRAWS_REST_S
                    with self.reader.in_turn(draws_again=False):
                        self._player.play(iteration, returned.trace, self.reader.draws.compare)
                else:
                    self._player.play(iteration, returned.trace)
        except BaseException as error:
            self._add_notes(error)
            self._name_changed_input(error, returned)
            is_first_of_node = error is returned.error and not self._replayed
            if is_first_of_node and not self._prepared.context.on_threads:
                add_note(error, _MAY_LACK)
            raise
        ended_s = runtime.monotonic()
        self._replay_s += ended_s - began_s
        self.reader.end_turn()
        self._replayed += 1
        self._logbook.end()
        self._unchecked += 1
        if self._overtaken is not None:
            self.learned, self._overtaken = self._overtaken, None
            self._unchecked = 0
            self._go_back(self.learned, has_begun=True, first=iteration)
            return True
        if self._player.has_diverged and not self._has_warned:
            self._has_warned = True
            messages.warn(
                self._line,
                "a line that runs in order has raised inside try, but the parallel lines below it had already run",
            )
        if self._checks_draws:
            self._draws_credit_s += ended_s - began_s + (self.meter.work_s or 0.0)
            self._check_draws()
        if self._calls_in_order and (reason := self._conflicts.seeded_for_work()) is not None and self.waiting:
            self._goes_on(Conflict(reason))
        if ended_s >= self._next_check_s and not self._prepared.context.on_threads:
            self._check_notebook()
        return True

    def _receive(self, dispatcher: Dispatcher, *, has_turn: bool = False) -> None:
        """Wait for the next batch, and add its iterations to those that have returned.

        Args:
            has_turn: Whether its first iteration is the next one of the loop, whose prints can be shown meanwhile.
        """
        first = len(self._returned)
        iterations = list(islice(self.waiting, first, first + len(dispatcher.sent[0].batch.inputs)))
        call = dispatcher.sent[0].call
        logged = dispatcher.sent[0].logged
        error = None

        def show_prints(*, is_last: bool = False) -> None:
            is_final = is_last or not self._prepared.options.retries  # Only the last attempt prints.
            if has_turn and is_final and (report := logged.table.printed.get(logged.key)):
                self.early_prints.show(report, iterations, logged.numbers.start, self._player, is_last=is_last)

        try:
            result = dispatcher.receive(show_prints)
        except KeyboardInterrupt as stop:
            show_prints(is_last=True)
            self._add_notes(stop)
            raise
        except Exception as raised:  # noqa: BLE001  # It is the user's, and is raised in its turn.
            note = next((note for note in notes_of(raised) if isinstance(note, BatchNote)), None)
            if note is None:
                if isinstance(raised, _END_THE_LOOP):
                    show_prints(is_last=True)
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
        if call.is_hit:
            self._logbook.has_cached_requests |= any(each.has_made_requests for each in found)
        if error is None and found[-1].trace is not None:
            dispatcher.measure(result, sum(len(each.trace or ()) for each in found))

    def _examine(self, returned: Returned, iteration: Iteration, actual: Mapping[str, Any] | None) -> None:
        """Check the iteration whose turn has come. Afterwards, the notebook may have to run it."""
        if isinstance(returned.failure, _END_THE_LOOP):
            self._namespace.update(iteration.variables)
            self._add_notes(returned.failure)
            raise returned.failure
        if returned.failure is not None:
            self._go_back(_cannot_be_sent(returned.failure), has_begun=False, are_later_valid=True)
        if returned.batch is not None:
            effects = (each.irreversible for each in returned.batch.effects if each and each.irreversible)
            self._irreversible = self._irreversible or next((f"it has {effect}" for effect in effects), "")
            if (conflict := self._conflicts.in_batch(returned.batch)) is not None:
                self._goes_on(conflict)
            self._player.has_seeds = self._conflicts.has_seeds
        if returned.is_left_out and not self._has_failed:
            self._collect()  # The later batches are too long as well. A further run can send shorter ones.
        if returned.unsendable is not None:
            self._cannot_return(returned, returned.unsendable)
        elif returned.refusal is not None:
            self._go_back(returned.refusal, has_begun=True, are_later_valid=True)
        elif not self._replayed and not self._has_failed and returned.caught is not None:
            self._check_first_errors(returned.caught)
        if returned.trace is None:
            return
        conflict = self._with_inputs(iteration, actual)
        if conflict is None and (returned.error is None or not returned.deserves_second_try(self._prepared)):
            conflict = self._conflicts.in_iteration(returned.effects, returned.trace)
        if conflict is not None:
            self._goes_on(conflict)
        if returned.viewed and returned.trace is not None and not self._has_named_view:
            self._has_named_view = True
            messages.say_copied_view(self._line, returned.viewed)

    def _check_first_errors(self, caught: str) -> None:
        """A handler in the loop would hide an error that only the nodes have."""
        dispatcher = self.dispatcher
        assert dispatcher is not None
        if self._irreversible or self._prepared.options.independent:
            return
        for position in range(1, _FIRST_ITERATIONS):
            if position == len(self._returned) and dispatcher.sent:
                self._receive(dispatcher)
            if position < len(self._returned) and self._returned[position].caught != caught:
                return
        text = f"has caught {caught} in each of its first iterations, and that error may occur only on nodes"
        self._go_back(Reason(0, text, Cause.CHECK), has_begun=True)

    def _compare_handled(self, returned: Returned, variables: Mapping[str, Any]) -> None:
        """Run an iteration again, and return to the notebook if the error that it has handled does not occur here."""
        __tracebackhide__ = True
        iteration = self.waiting[0]
        if sys.gettrace() is not None:
            self._run_again(returned, variables)
            text = f"has caught {returned.handled} on a node, and a debugger or coverage prevents the check of that"
            self._go_back(Reason(0, text, Cause.CLUSTER), has_begun=True, first=iteration)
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
        if returned.is_locked_out:  # Other errors are usually the user's own, and should not wait.
            self._collect()
        iteration = self.waiting[0]
        self._returned.popleft()
        ledger = Observer()
        self._logbook.begin(variables)
        stopwatch = Stopwatch()
        try:
            with ExitStack() as stack:
                stack.enter_context(self.reader.in_turn(draws_again=True))
                stack.enter_context(self.early_prints.turn(self._logbook.log.done))
                if self._has_failed:
                    stack.enter_context(observing(ledger))
                self._course.body(variables)()
        except BaseException as error:
            self._add_notes(error)
            self._name_changed_input(error, returned)
            raise
        self.reader.end_turn()
        self._replayed += 1
        self._logbook.add_time_here(1, *stopwatch.read())
        self._logbook.end()
        if returned.error is not None:
            reason = reason_for_error(returned.error, self._prepared)
            if reason.variable or returned.is_locked_out:  # Any other error may have been chance.
                self.learned = reason
            self._go_back(reason, has_begun=True, are_later_valid=True, first=iteration)
        self._conflicts.after_run_here(ledger.take() or returned.effects)
        if self._returned and self._returned[0].trace is not None:
            changed = self.reader.reason if self.reader.draws.outdated else None
            if (changed := changed or self._prepared.changed_here(has_run_work=True)) is not None:
                self._goes_on(Conflict(changed))

    def _leaves_work(self, is_suspect: bool, can_leave: Callable[[], bool]) -> bool:
        """Return whether the notebook must run the rest of the iteration itself. See `Player.check`."""
        prepared = self._prepared
        if self._has_warned or prepared.options.independent:
            return False
        returned = self._playing
        reason = None
        if returned.effects is not None:
            removed = {path for event, value in returned.trace or () if event == Event.REMOVAL for path in value[1]}
            for path in {*outdated_reads(returned.effects)} - removed:
                reason = Reason(0, f"reads {short(path)}, which a line in the notebook writes", Cause.DEPENDENT)
        if name := self._player.drawn_since_work():  # The work below this line has not seen that draw.
            self._goes_on(Conflict(drawn_in_order(f"<{name}>"), _TOO_LATE))
            return False
        if reason is None and self._calls_in_order:
            reason = self._conflicts.seeded_for_work()
        if reason is None and (is_suspect or not self._replayed) and not prepared.context.on_threads:
            reason = prepared.changed_here(has_run_work=False)
        if reason is None:
            return False
        is_ahead = any(reason.variable in line.accesses.reads for line in prepared.division.before)
        if is_ahead or self._irreversible or prepared.division.variables.own_state or not can_leave():
            self._goes_on(Conflict(reason, self._irreversible or _TOO_LATE))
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
            self._goes_on(Conflict(drawn_in_order(draws.disturbed), _TOO_LATE))
        elif draws.outdated and self.waiting:
            self._checks_draws = False
            self._goes_on(Conflict(drawn_in_order(draws.outdated)))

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
            self._goes_on(Conflict(reason, _TOO_LATE))
        elif self.waiting or self._irreversible:
            self._goes_on(Conflict(reason))

    # --- when something is wrong ---

    def _goes_on(self, conflict: Conflict) -> bool:
        """Act on a conflict. Return whether the results are used all the same."""
        if conflict.reason.cause is Cause.ITEM and self.reader.source is not None and self.reader.source.keeps_items:
            conflict = Conflict(conflict.reason, "the code that makes the items has not seen the change")
        why_not_repeated = conflict.is_too_late or self._irreversible
        self.learned = conflict.reason
        if not why_not_repeated:
            self._go_back(conflict.reason, has_begun=self.dispatcher is not None)
            if conflict.affects_earlier and not self._has_warned:
                self._has_warned = True
                messages.say_earlier_may_differ(self._line, conflict.reason)
            return False
        if not self._has_warned:
            self._has_warned = True
            messages.say_may_differ(self._line, conflict.reason, why_not_repeated)
        if conflict.is_too_late:
            self.reason = conflict.reason
            self.is_explained = True
        return True

    def _cannot_return(self, returned: Returned, reason: Reason) -> None:
        self.learned = reason
        if returned.irreversible:
            raise UnserialisableResultError(
                f"line {self._line}: the loop {reason.text}. Nothing was repeated, because it has "
                f"{returned.irreversible}. {messages.remedy_for(reason)}".rstrip()
            )
        self._go_back(reason, has_begun=True, are_later_valid=True)

    def _collect(self) -> None:
        """Wait for the batches that have begun. Only their results show what they have done outside."""
        self._has_failed = True
        dispatcher = self.dispatcher
        if dispatcher is not None:
            dispatcher.withdraw()
            while dispatcher.sent:
                self._receive(dispatcher)

    def _go_back(
        self, reason: Reason, *, has_begun: bool, are_later_valid: bool = False, first: Iteration | None = None
    ) -> None:
        """Leave the rest of the loop to the notebook. An iteration that cannot be repeated keeps its result.

        Args:
            are_later_valid: Whether the cause concerns only one iteration, so that all results are kept.
            first: The iteration that has just had its turn, if it is the cause.
        """
        self._collect()
        if (spoiled := spoiled_input(returned.effects for returned in self._returned)) is not None:
            if not self._has_warned:
                self._has_warned = self.is_explained = True
                messages.say_may_differ(self._line, spoiled.reason, spoiled.is_too_late)
            are_later_valid = True  # Their results are at least as close to Python's as those of a second run.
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
        for returned in () if are_later_valid else self._returned:
            if not returned.irreversible:
                returned.discard()
            elif not self._has_warned:
                self._has_warned = True
                messages.say_kept(self._line, reason, str(returned.irreversible))
        while self._returned and not self._returned[-1].is_needed:
            self._returned.pop()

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
            later = "Later ones may have had effects, such as changed files"
            add_note(error, f"The variables hold the results of the earlier iterations. {later}")

    def _name_changed_input(self, error: BaseException, returned: Returned) -> None:
        """An error does not wait for the later iterations, so only the files can show what they have done."""
        if returned.error is None or returned.effects is None or len(self.waiting) < 2:
            return
        if path := self._conflicts.files.written_ahead(returned.effects):
            add_note(error, _WRITTEN_AHEAD.format(path=short(path)))

    def close(self, error: BaseException | None) -> None:
        """Cancel the remaining iterations, and undo what was done ahead for them."""
        self.is_closed = True
        self.reader.draws.compare()
        self._logbook.log.in_order_s += self._replay_s + self.reader.source_s
        self._returned.clear()
        self._playing = Returned()
        self.missing = sorted(self._player.missing - self._namespace.keys())
        del self._player  # It refers to this run, and the cycle would keep the variables until a garbage collection.
        try:
            if self.dispatcher is not None:
                self.dispatcher.close()
        finally:
            self._contexts.close()
            self.reader.undo(self.waiting)
        if self.dispatcher is not None and not isinstance(error, KeyboardInterrupt):
            self._check_generators_at_end()
        if self.reader.overtaken is not None:
            self._goes_on(Conflict(self.reader.overtaken, "the items have already been read"))
        if self._unchecked and not self._has_warned and not self.is_explained:
            self._check_at_end(error)

    def _check_generators_at_end(self) -> None:
        if self._checks_draws and (name := self.reader.draws.disturbed):
            self._goes_on(Conflict(drawn_in_order(name), _TOO_LATE))
        elif self._replayed > 1 and (reason := self._conflicts.seeded_for_work()) is not None:
            self._goes_on(Conflict(reason, _TOO_LATE))

    def _check_at_end(self, error: BaseException | None) -> None:
        on_threads = self._prepared.context.on_threads
        reason = self._prepared.changed_here(has_run_work=on_threads)
        if reason is not None and (on_threads or self._unchecked > 1) and not isinstance(error, KeyboardInterrupt):
            self._goes_on(Conflict(reason, self._irreversible or _TOO_LATE))


def _cannot_be_sent(error: Exception) -> Reason:
    return Reason(0, f"cannot be sent: {message_of(error)}", Cause.CLUSTER)
