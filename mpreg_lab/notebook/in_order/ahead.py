"""Sends later calls of a cell while the notebook runs a line, and gives each its turn.

Before a line that may be slow, the cell's thread makes offers for the next calls. That takes a snapshot of their
variables, which no other thread could do safely. A background thread then watches the clock, starts the nodes, and
sends each call when its inputs are known. So a brief line ends before anything was sent, and a branch goes on although
the notebook is busy for minutes.

At its turn, `b = f(x)` has become `b = ahead.take(0) if ahead.has(0) else f(x)`.
"""

from __future__ import annotations

import ast
import contextvars
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.cells.reading.trees import at, copied_tree
from mpreg_lab.notebook.parallel.sites import add_site, call_of_site
from mpreg_lab.parallel_loops.analysis.compiling import Origin
from mpreg_lab.parallel_loops.policy import Decision
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.parallel_loops.runtime.planning.meter import PASSES_TO_PREPARE
from mpreg_lab.parallel_loops.runtime.planning.weights import Weight
from mpreg_lab.parallel_loops.runtime.preparing.nodes import POLL_S, LoopNodes, sharing_the_interpreter
from mpreg_lab.support.frames import importing_much
from mpreg_lab.view.summaries.statements import ObservedCall, Statement

from . import policy
from .timings import Timing, code_of, timing_of

if TYPE_CHECKING:
    from .calls import Call, Section
    from .offer import Offer

_OFFERS_PER_SLOT = 2
"""So many slow calls are prepared at once. Each keeps a copy of its variables."""


class CallsAhead:
    """The calls of one execution of a cell. Call `close` in any case.

    Args:
        positions: Those of the statements that will run.
        finished: The calls that nodes have finished for the execution which this one continues.

    Attributes:
        reasons: Why the notebook has made a call again, by the position of its statement.
        unsent: Why no node has made the call of a statement. It only matters if that turns out to be slow.
    """

    def __init__(
        self,
        nodes: Sequence[ast.stmt],
        statements: Sequence[Statement],
        positions: Sequence[int],
        variables: dict[str, Any],
        options: CellOptions,
        file: str,
        finished: Sequence[Offer] = (),
    ) -> None:
        self._nodes = nodes
        self._statements = statements
        self._positions = frozenset(positions)
        self._variables = variables
        self._options = options
        self._file = file
        self._number = add_site(self)
        self._section: Section | None = None
        self._offers: dict[ast.expr, Offer] = {offer.call.node: offer for offer in finished}
        self._reused = set(finished)
        self._considered: set[ast.expr] = set(self._offers)
        self._in_turn: list[ast.expr] = []
        self._taken: list[ObservedCall] = []
        self._timings: dict[ast.AST, Timing] = {}
        self._code: dict[ast.AST, frozenset[Any]] = {}
        self._latest_s: dict[frozenset[Any], float] = {}
        """The last duration of the lines of this cell that reach the same functions."""
        self._cluster: LoopNodes | None = None
        self._libraries: set[str] = set()
        self._position = -1
        self._began_s = self._line_began_s = runtime.monotonic()
        self._line_s = 0.0
        self._spent_s = 0.0
        self._waited_s = self._on_nodes_s = 0.0
        self._is_waiting = False
        self._is_closed = False
        self._lock = runtime.RLock()
        self._changed = runtime.Event()
        self._has_thread = False
        self._cleanup = ExitStack()
        self.reasons: dict[int, str] = {}
        self.unsent: dict[int, str] = {}

    # --- on the thread of the cell ---

    def begin(self, position: int) -> ast.stmt:
        """Offer later calls if a statement may be slow. Return it with its offers in place of its calls."""
        node = self._nodes[position]
        with self._lock:
            self._position = position
            self._line_s = self._expected_s(node) or 0.0
            began_s = runtime.thread_time()
            if position in self._positions:
                self.unsent.setdefault(position, self._why_unsent(position))
            self._make_offers(position)
            self._spent_s += runtime.thread_time() - began_s
            self._in_turn = [each for each, offer in self._offers.items() if offer.call.position == position]
            self._waited_s = self._on_nodes_s = 0.0
            self._line_began_s = runtime.monotonic()
        self._changed.set()
        if not self._in_turn:
            return node
        return copied_tree(node, {call: self._choice(number, call) for number, call in enumerate(self._in_turn)})

    def _why_unsent(self, position: int) -> str:
        """Return why the notebook makes the calls of the next statement, if it does."""
        section = self._section
        if section is not None and position >= section.end:
            return f"no call overtakes line {self._nodes[section.end - 1].lineno}"
        if section is None:
            return "no slow line above it has left a node time to work ahead"
        calls = [call for call in section.calls if call.position == position and call.is_work]
        if not calls:
            return "it may write or change something, or has no call for a node"
        if (ready_at := min(call.ready_at for call in calls)) >= position:
            return f"it had to wait for line {self._nodes[ready_at - 1].lineno}"
        return "its turn came before a node had begun it"

    def _choice(self, number: int, call: ast.expr) -> ast.expr:
        has, take = (call_of_site(self._number, method, ast.Constant(number)) for method in ("has", "take"))
        choice: ast.expr = at(call, ast.IfExp(has, take, copied_tree(call)))
        return choice

    def end(self) -> None:
        """Note the time of the statement that has succeeded. A call on a node counts with its own time."""
        position = self._position
        node = self._nodes[position]
        took_s = runtime.monotonic() - self._line_began_s - self._waited_s + self._on_nodes_s
        self._timing(node).took_s = took_s
        if code := self._code[node]:
            self._latest_s[code] = took_s

    def has(self, number: int) -> bool:
        """Return whether a node has made a call of the current statement as Python would make it now."""
        __tracebackhide__ = True
        node = self._in_turn[number]
        with self._lock:
            offer = self._offers.get(node)
            if offer is None or offer.step is None:
                self._drop(node)
                return False
        began_s = runtime.monotonic()
        why = outdated = offer.why_outdated()
        has_run = True
        # Only its result shows whether an unknown library has reached something.
        if not outdated or offer.call.is_opaque:
            has_run = self._wait_for(offer)
            with self._lock:
                offer.receive()
                why = outdated or (offer.why_unusable() if has_run else "no node has begun it")
        self._waited_s += runtime.monotonic() - began_s
        if not why:
            return True
        with self._lock:
            self._drop(node)
        if has_run:
            self._timing(node).why_here = self.reasons[self._position] = why
            offer.refuse_repetition(why)
        return False

    def _wait_for(self, offer: Offer) -> bool:
        self._is_waiting = True
        self._changed.set()
        try:
            return offer.wait()
        finally:
            self._is_waiting = False

    def take(self, number: int) -> Any:
        """Return the result for which `has` was true."""
        __tracebackhide__ = True
        node = self._in_turn[number]
        with self._lock:
            offer = self._offers[node]
            self._send_what_is_due()  # The calls that need this result must get it before the notebook can change it.
            self._taken += filter(None, [self._observed(offer)])
            self._drop(node)
        assert offer.result is not None
        timing = self._timing(node)
        timing.took_s, timing.copy_s = offer.result.work_s, offer.copy_s
        self._on_nodes_s += offer.result.work_s
        self._spent_s -= offer.result.work_s
        return offer.take()

    def close(self) -> list[Offer]:
        """Cancel the calls that are running, and return those that have ended without having had their turn."""
        with self._lock:
            self._is_closed = True
            finished = [each for each in self._offers.values() if each.step is not None and not each.is_running]
            for offer in finished:
                offer.receive()
            for node in list(self._offers):
                self._drop(node)
        self._changed.set()
        self._cleanup.close()
        # The sites keep this object long after the cell.
        self._section = None
        self._nodes = self._statements = ()
        for table in (self._timings, self._code, self._reused, self._considered, self._in_turn):
            table.clear()
        return [offer for offer in finished if offer.result is not None]

    def _drop(self, node: ast.expr) -> None:
        if (offer := self._offers.pop(node, None)) is not None:
            self._reused.discard(offer)
            offer.close()

    # --- making offers ---

    def _timing(self, node: ast.AST) -> Timing:
        if node not in self._timings:
            code = self._code[node] = code_of(node, self._variables)
            self._timings[node] = timing_of(node, code)
        return self._timings[node]

    def _expected_s(self, node: ast.AST) -> float | None:
        """Return the last time of some code, or else that of a line of this cell with the same functions."""
        took_s = self._timing(node).took_s
        return self._latest_s.get(self._code[node]) if took_s is None else took_s

    def _expected_of_call(self, call: Call) -> float | None:
        of_line = self._expected_s(self._nodes[call.position])
        of_call = self._timing(call.node).took_s
        return of_line if of_call is None or of_line is None else min(of_call, of_line)

    def _may_be_slow(self, position: int) -> bool:
        expected_s = self._expected_s(self._nodes[position])
        return not self._statements[position].caption.is_brief if expected_s is None else expected_s >= policy.LEAST_S

    def _was_slow(self, position: int) -> bool:
        return (self._timing(self._nodes[position]).took_s or 0.0) >= policy.LEAST_S

    def _make_offers(self, position: int) -> None:
        if not self._may_be_slow(position):
            return
        if not self._has_nodes():
            self.unsent[position] = "there is no node process that could work beside the notebook"
            return
        if self._section is None or position >= self._section.end:
            calls_here = sum(isinstance(part, ast.Call) for part in ast.walk(self._nodes[position]))
            if calls_here < 2 and not any(self._may_be_slow(each) for each in self._positions if each > position):
                return
            with importing_much():
                from .calls import read_section

            self._section = read_section(self._nodes, position, self._variables, self._was_slow)
        if position not in self._section.slow:
            return
        most = _OFFERS_PER_SLOT * self._options.slots(self._variables)
        for call in self._candidates(self._section.calls):
            if sum(offer.call.is_work for offer in self._offers.values()) >= most:
                break
            self._offer_with_producers(call)
        if self._offers and not self._has_thread:
            self._has_thread = True
            in_cell = contextvars.copy_context().run
            runtime.Thread(target=in_cell, args=(self._watch,), name="mpreg-calls-ahead", daemon=True).start()

    def _has_nodes(self) -> bool:
        """Whether a call can run beside the notebook. On threads, it would change the real variables on trial."""
        options, variables = self._options, self._variables
        has_several = options.slots(variables) > 1
        return has_several and not options.runs_here(variables) and options.placements(variables) is None

    def _candidates(self, calls: Sequence[Call]) -> Iterator[Call]:
        """Yield the slow calls that have no offer yet, except the one that the notebook is about to make."""
        left = [call for call in calls if call.position >= self._position and call.position in self._positions]
        for call in left[1:] if left and left[0].position == self._position else left:
            if call.is_work and call.node not in self._considered and not policy.is_brief(self._expected_of_call(call)):
                yield call

    def _pending_producers(self, call: Call) -> dict[str, Call]:
        """Return the producers of a call whose lines have yet to run."""
        return {
            name: producer
            for name, producer in call.producers.items()
            if producer.position >= self._position and producer.position in self._positions
        }

    def _can_leave(self, call: Call, known: dict[Call, bool]) -> bool:
        """Whether nodes can make a call and its producers before the notebook has ended the current line."""
        if call not in known:
            producers = self._pending_producers(call).values()
            known[call] = call.node in self._offers or (
                call.node not in self._considered
                and call.ready_at <= self._position
                and not self._timing(call.node).why_here
                and all(each.position > self._position or each.node in self._offers for each in producers)
                and all(self._can_leave(each, known) for each in producers)
            )
        return known[call]

    def _offer_with_producers(self, call: Call) -> None:
        if not self._can_leave(call, {}):
            return
        needed = [call]
        for each in needed:
            producers = self._pending_producers(each).values()
            needed += [one for one in producers if one.node not in self._offers and one not in needed]
        expected_s = self._expected_of_call(call)
        spare_s = policy.spare_s(cell_s=runtime.monotonic() - self._began_s, spent_s=self._spent_s)
        budget_s = policy.budget_s(expected_s, spare_s, is_known_slow=call.is_known_slow)
        self._considered.add(call.node)
        if sum(self._cost_s(each, budget_s) for each in needed) > budget_s:
            self.unsent[call.position] = "copying its inputs may take longer than a node would save"
            return
        made: dict[ast.expr, Offer] = {}
        for each in sorted(needed, key=lambda one: one.position):
            if (offer := self._new_offer(each)) is None:
                self.unsent[call.position] = "it, or a call that it needs, would not do the same on copies"
                return
            made[each.node] = offer
        self._offers |= made
        self._considered.update(made)

    def _cost_s(self, call: Call, budget_s: float) -> float:
        names = {name.id for name in free_names(call.node)} - self._pending_producers(call).keys()
        values = {name: self._variables[name] for name in sorted(names & self._variables.keys())}
        weight = Weight(values, max(0.0, budget_s) / PASSES_TO_PREPARE)
        return PASSES_TO_PREPARE * weight.pass_s + self._timing(call.node).copy_s

    def _new_offer(self, call: Call) -> Offer | None:
        with importing_much():
            from .offer import Offer

        inputs = frozenset({*self._pending_producers(call), *call.models})
        try:
            offer = Offer(call, inputs, self._variables, self._options, Origin(self._file, call.node.lineno))
        except Exception:  # noqa: BLE001  # Besides StaysError, looking at the variables runs code of their classes.
            return None
        if self._cluster is None or not self._libraries >= offer.libraries:
            self._libraries |= offer.libraries
            self._cluster = LoopNodes(self._options, self._variables)
            self._cluster.iterations = self._cluster.slots
            self._cluster.need(self._libraries)
            self._cleanup.callback(self._cluster.close)
        return offer

    # --- in the background ---

    def _watch(self) -> None:
        with ExitStack() as sharing:
            is_sharing = False
            while not self._is_closed:
                self._changed.wait(POLL_S if self._unsent() else None)
                self._changed.clear()
                with self._lock:
                    if not is_sharing and self._decision() is not Decision.STAY:
                        is_sharing = True
                        sharing.enter_context(sharing_the_interpreter())
                    self._send_what_is_due()

    def _unsent(self) -> list[Offer]:
        unsent = [offer for offer in self._offers.copy().values() if offer.step is None]
        return sorted(unsent, key=lambda offer: offer.call.position)

    def _decision(self) -> Decision:
        unsent = self._unsent()
        if self._is_closed or self._cluster is None or not unsent:
            return Decision.STAY
        notebook_s = max(self._line_s, runtime.monotonic() - self._line_began_s)
        if any(offer.step is not None for offer in self._offers.values()):  # A branch has begun on the nodes.
            notebook_s = max(notebook_s, policy.LEAST_S)
        calls_s = [self._expected_of_call(offer.call) for offer in unsent if offer.call.is_work]
        return policy.decide(notebook_s, calls_s, self._cluster.state)

    def _send_what_is_due(self) -> None:
        decision = self._decision()
        if self._cluster is None or decision is Decision.STAY:
            return
        if decision is Decision.START:
            with suppress(Exception):  # The notebook then makes the calls itself.
                self._cluster.start()
            return
        ready = [offer for offer in self._unsent() if self._has_inputs(offer)]
        for offer in list(ready):
            running = sum(each.is_running for each in self._offers.values())
            slots, is_busy = self._cluster.slots, not self._is_waiting
            if not policy.has_room(slots=slots, running=running, unsent=len(ready), is_notebook_busy=is_busy):
                return
            self._send(offer, self._cluster, calls=min(slots, running + len(ready) + is_busy))
            ready.remove(offer)

    def _has_inputs(self, offer: Offer) -> bool:
        producers = [self._offers.get(each.node) for each in self._pending_producers(offer.call).values()]
        return all(each is not None and each.step is not None and not each.is_running for each in producers)

    def _send(self, offer: Offer, cluster: LoopNodes, calls: int) -> None:
        """Send a call. If that fails, a later line may offer it again, when the notebook has made its inputs."""
        node = offer.call.node
        producers = self._pending_producers(offer.call)
        is_sent = False
        with suppress(Exception):  # Sending runs code of the values' classes.
            outputs = {each: self._offers[each.node].outputs() or {} for each in set(producers.values())}
            given = {
                name: outputs[producers[name]][name] if name in producers else self._variables[name]
                for name in offer.inputs
            }
            is_sent = offer.send(cluster.executor(), given, calls, self._changed.set)
        if not is_sent:
            self._drop(node)
            if producers:
                self._considered.discard(node)

    # --- on any thread ---

    def observed(self) -> list[ObservedCall]:
        """Return the calls that nodes have, and those whose results the notebook has taken."""
        offers = self._offers.copy().values()
        return [*self._taken, *filter(None, map(self._observed, offers))]

    def _observed(self, offer: Offer) -> ObservedCall | None:
        if (found := offer.state()) is None or not (nodes := self._nodes):
            return None
        call = offer.call
        statement = nodes[call.position]
        is_whole = call.target is not None or (isinstance(statement, ast.Expr) and statement.value is call.node)
        return ObservedCall(call.position, offer.code, is_whole, offer in self._reused, *found)
