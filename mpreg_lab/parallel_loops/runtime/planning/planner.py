"""Measures a loop, asks the policy where its next iterations should run, and prepares the loop if that is on nodes.

The steps are ordered by their cost: measuring, weighing the variables, and preparing. The policy is asked again after
each, so a loop without a gain pays only for the first. There are three exceptions:

- With few items, a long first iteration would leave the other slots idle. Such a loop is prepared before anything is
  measured, if the budget allows. It is sent at once if it calls a function of the user or fits a model, and the nodes
  are ready. Otherwise, it gets a `HeadStart`. An inner loop that has just proved brief is measured first.
- With `--always`, the loop is prepared at once, and the policy only chooses the batches. So is a loop that calls a
  placed function, which must not run in the notebook.
- With a flag for each item, such as `--cache`, it is prepared at once too, unless it is long and has no slow call. Such
  a loop is measured first. With `--seed`, it then stays in order, because moving would change its numbers.
"""

from __future__ import annotations

import ast
import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Any

from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.parallel_loops import policy
from mpreg_lab.parallel_loops.analysis.accesses import AccessReader, Cost
from mpreg_lab.parallel_loops.analysis.compiling import Origin
from mpreg_lab.parallel_loops.analysis.division import Line, LoopPart
from mpreg_lab.parallel_loops.analysis.liveness import bound_by
from mpreg_lab.parallel_loops.analysis.rewriting import has_plain_targets, levels_of
from mpreg_lab.parallel_loops.analysis.variables import LoopContext
from mpreg_lab.parallel_loops.policy import Bottleneck, Decision, NodeState, RemainingCosts
from mpreg_lab.parallel_loops.reasons import Cause, Reason, unreadable
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.parallel_loops.runtime.preparing.nodes import LoopNodes
from mpreg_lab.parallel_loops.runtime.reading.items import Sources, expected_length, repeatable
from mpreg_lab.parallel_loops.runtime.reporting.logbook import MOST_COMBINATIONS
from mpreg_lab.parallel_loops.scope import Scope
from mpreg_lab.support.frames import importing_much
from mpreg_lab.system.machine import free_memory_bytes
from mpreg_lab.values.comparing.fingerprint import only_references

from . import history
from .budget import Budget
from .meter import PASSES_TO_PREPARE, Meter
from .weights import Weight, item_pass_s

if TYPE_CHECKING:
    from mpreg_lab.parallel_loops.runtime.preparing.preparation import Prepared

_COMBINATION_S = 1e-3
"""Being an iteration of its own adds a few percent to a combination that takes so long."""
_MOST_UNMEASURED = 1000
"""A longer loop is measured first, if it has options for each item but no slow call, or if it is an inner loop."""
_SMALL_BYTES = 16 << 20
"""Smaller variables take less memory than the process of a node does."""
_CHECK_OF_SETTINGS_S = 0.01
"""The first check can take so long without any variables."""
_WORTH_SECOND_TRIAL_S = 5.0
"""A second trial costs a preparation and two iterations in the notebook. The rest of the loop must take this long."""
TOO_BRIEF = Reason(0, "has iterations that take less time than sending them", Cause.BRIEF)


class Planner:
    """Decides for one execution of a loop. Where a method returns True, the loop is prepared for a parallel run.

    Args:
        scope: Returns the present variables.
        budget: That of the cell. None: the loop has one of its own.

    Attributes:
        done: The number of items so far.
        reason: Why the rest must run in order.
        sends_at_once: See `Course`.
        results: Those of one iteration that cost as much as items do, as far as they are known.
        is_probably_brief: True: nothing is invested in the loop before its iterations are measured.
        may_use_reserve: See `Budget.with_reserve_s`.
    """

    def __init__(
        self,
        node: Any,
        options: CellOptions,
        origin: Origin,
        sources: Sources,
        scope: Callable[[], Scope],
        nodes: LoopNodes,
        budget: Budget | None = None,
    ) -> None:
        self._node = node
        self._options = options
        self._origin = origin
        self._sources = sources
        self._scope = scope
        self._nodes = nodes
        self.meter = Meter()
        self.done = 0
        self.reason: Reason | None = None
        self.prepared: Prepared | None = None
        self.sends_at_once = True
        self._weight: Weight | None = None
        self._budget = budget or Budget()
        self.results: list[Any] = []
        self.is_probably_brief = False
        self.may_use_reserve = False
        self._has_forgiven = False

    @property
    def left(self) -> int | None:
        """The number of further items. None: it is not known."""
        total = self._sources.total
        return None if total is None or total < self.done else total - self.done

    @cached_property
    def _memory(self) -> history.Remembered:
        memory = history.remembered(self._node, self._scope().variables, self._options)
        if memory.meter is not None:
            self.meter.recall(memory.meter)
        return memory

    def _costs(self) -> RemainingCosts:
        costs = self.meter.costs(self.left, self._nodes.slots, self._nodes.processors)
        return replace(costs, is_prepared=self._nodes.are_prepared, import_s=self._nodes.import_s)

    # --- before the first iteration ---

    def begins_in_parallel(self) -> bool:
        """Decide before the first iteration."""
        # The cache of the cluster has no iterations that ran in the notebook either.
        options = self._options = self._options._replace(cache=self._nodes.use_cache)
        left = self.left
        if left == 0 or self.reason is not None:
            return False
        if len(levels_of(self._node)) == 1:
            self._nodes.iterations = left
        self._nodes.note_callees(self._node, self._scope)
        if self._nodes.suitable():
            options = self._options = options._replace(always=True)
        if options.always:
            return self._prepare()
        if self.is_probably_brief and not options.for_each_item:
            return False
        if not options.for_each_item and not policy.is_few(left, self._nodes.slots):
            return False
        scope = self._scope()
        cost = max(map(AccessReader(scope.variables, scope.globals, [self._node]).cost_of, self._node.body))
        if options.for_each_item:
            is_long = left is not None and left > _MOST_UNMEASURED
            # The flags of a workflow cell are not meant for each of its brief loops.
            takes_brief = not is_long and not options.is_of_workflow
            return (cost is Cost.HEAVY or (cost is Cost.SOME and takes_brief)) and self._prepare()
        if cost is Cost.NONE or (left == 1 and len(levels_of(self._node)) == 1):
            return False
        last = self._memory.meter
        if last is not None and last.work_s is not None and left is not None:
            if left > 1 and self._decide() is not Decision.STAY:
                return True
            if left > 1 or last.work_s < policy.LONG_ITERATION_S:
                return False
        elif last is not None and not policy.should_read_ahead(self._costs(), self._nodes.state):
            return False
        return self._prepare_blindly(cost)

    def _prepare_blindly(self, cost: Cost) -> bool:
        """Prepare a loop with few items whose duration is not known, if that is cheap. They may all be long."""
        runs_here = self._options.runs_here(self._scope().notebook)
        budget = self._budget
        budget_s = min(policy.BLIND_BUDGET_S, budget.with_reserve_s if self.may_use_reserve else budget.spare_s)
        if cost is not Cost.HEAVY:
            if self.left is None or runs_here:
                return False
            budget_s /= 2  # Most such loops are brief, and must leave a budget to the others.
        self._weigh(budget_s, [self._node])
        prepare_s = self._costs().prepare_s
        if prepare_s > budget_s:
            self._weight = None  # It includes the items.
            self.meter.variables_pass_s = 0.0
            return False
        budget.draw(prepare_s)
        if not self._prepare():
            return False
        prepared = self.prepared
        assert prepared is not None
        costs = self._costs()
        if PASSES_TO_PREPARE * costs.check_s > policy.BLIND_BUDGET_S:
            return False
        # With one processor, only work that waits can gain, and only a measurement shows that.
        self.sends_at_once = prepared.division.work.cost is Cost.HEAVY and (runs_here or self._nodes.processors > 1)
        self.sends_at_once &= costs.load_s < policy.BLIND_BUDGET_S
        entries = self._entries(prepared.division.lines, math.inf)
        return (
            not prepared.needs_first_iteration and entries <= _MOST_UNMEASURED and (self.sends_at_once or not runs_here)
        )

    def can_afford(self, items: Sequence[Any]) -> bool:
        """Whether the first item of a generator may be copied and compared before any work is measured."""
        limit_s = policy.BLIND_BUDGET_S / PASSES_TO_PREPARE
        self.meter.item_pass_s = item_pass_s(items)
        costs = self._costs()
        if self._nodes.state is NodeState.ABSENT and not policy.can_read_blindly(costs):
            return False  # The notebook would run this iteration alone anyway.
        return self.meter.item_pass_s <= limit_s

    # --- later ---

    def goes_parallel(self, item: Any) -> bool:
        """Decide after some iterations in the notebook, of which this is an item."""
        work_s = self.meter.work_s or 0.0
        if self.reason is not None or work_s < policy.ITERATION_OVERHEAD_S or not self.meter.has_evidence:
            return False
        if self._options.seed is not None:  # Its numbers would depend on the moment at which the nodes take over.
            self.reason = Reason(
                0, "began in the notebook, and moving to nodes would change the random numbers", Cause.SEED
            )
            return False
        was_prepared = self.prepared is not None
        decision = self._decide([item])
        is_long = work_s >= policy.LONG_ITERATION_S
        if decision is Decision.STAY or (decision is Decision.START and not is_long):
            return False
        self.sends_at_once = decision is Decision.SEND
        assert self.prepared is not None
        if not was_prepared:
            # One more stretch shows the changes that the text does not, and nothing has to be repeated for that.
            return is_long and not self._has_forgiven
        reason = self.prepared.changed_here(has_run_work=True)
        if reason is None:
            return True
        if not self.forgives(reason):
            self.learn(reason)
        self.discard()
        return False

    def _decide(self, items: Sequence[Any] = ()) -> Decision:
        """Ask the policy again after each step that costs time, because each also shows more of the costs."""
        if self._ask() is Decision.STAY:
            return Decision.STAY
        if self.prepared is None:
            self.reason = self._memory.reason
            if self.reason is not None:
                return Decision.STAY
            budget_s = policy.budget_s(self._costs().in_order_s, self._budget.spare_s)
            if self._weight is None or not self._weight.is_complete:
                self._weigh(budget_s, self._node.body)
            if items:
                self.meter.item_pass_s = item_pass_s([*items, *self.results], budget_s / PASSES_TO_PREPARE)
            if self._ask() is Decision.STAY or not self._prepare():
                return Decision.STAY
            self._nodes.need(only_references(items).libraries)
        decision = self._ask()
        if decision is Decision.START and items:  # Otherwise, the run sees the libraries of the items.
            self._nodes.start()
        return decision

    def _ask(self) -> Decision:
        return policy.decide(replace(self._costs(), spare_s=self._budget.spare_s), self._nodes.state)

    def _weigh(self, budget_s: float, code: Sequence[ast.AST]) -> None:
        """Estimate the cost of the variables, and how many copies of them fit in memory."""
        scope = self._scope()
        names = {name.id for each in code for name in free_names(each)} - bound_by(self._node)
        values = {name: scope.variables[name] for name in sorted(names & scope.variables.keys())}
        # Twice the limit, so that a growing budget does not repeat the search after each iteration.
        weight = self._weight = Weight(values, 2 * budget_s / PASSES_TO_PREPARE)
        self.meter.variables_pass_s = weight.pass_s * self.meter.underestimate
        shared_bytes = weight.shared_bytes + weight.copied_bytes + weight.object_bytes // 2
        is_copied = shared_bytes > _SMALL_BYTES and not self._options.runs_here(scope.notebook)
        if is_copied and self._nodes.are_on_this_machine and (free_bytes := free_memory_bytes()) is not None:
            # The check of a copy needs about as much again.
            copy_bytes = 2 * weight.object_bytes + weight.copied_bytes
            self._nodes.most_copies = policy.copies_that_fit(copy_bytes, shared_bytes, free_bytes)

    @property
    def heaviest(self) -> str:
        """The variable that costs the most."""
        return "" if self._weight is None else self._weight.heaviest

    def why_no_gain(self) -> Reason | None:
        """Return which cost keeps a slow loop in the notebook. None: there is none."""
        costs = self._costs()
        match policy.bottleneck(replace(costs, left=costs.left + self.done)):
            case Bottleneck.ITERATIONS:
                return TOO_BRIEF
            case Bottleneck.VARIABLES if self.heaviest.replace(".", "").isidentifier():
                text = (
                    f"reads {self.heaviest!r}, which takes longer to send and to check for changes than the nodes "
                    "would save"
                )
                return Reason(0, text, Cause.COSTLY, self.heaviest)
            case Bottleneck.IMPORTS:
                return Reason(0, "would gain less than it loses while the nodes import its libraries", Cause.BRIEF)
            case Bottleneck.PROCESSORS if self._nodes.slots < self._nodes.all_slots:
                text = f"reads {self.heaviest!r}, and there is not enough free memory for a copy on each node"
                return Reason(0, text, Cause.MEMORY, self.heaviest)
            case Bottleneck.PROCESSORS:
                return Reason(0, "has only one processor or one node to run on", Cause.CLUSTER)
        return None

    # --- preparing ---

    @importing_much()
    def _prepare(self) -> bool:
        """Divide the loop with the present variables. Return whether it can run in parallel."""
        # These import the worker and the pickling of code, which most loops never need.
        from mpreg_lab.parallel_loops.runtime.preparing.preparation import Prepared, StaysError
        from mpreg_lab.parallel_loops.runtime.preparing.seed_streams import followed_seeds

        options = self._options
        self.reason = self._memory.reason
        if self.reason is not None:
            return False
        scope = self._scope()
        levels = self._levels(scope)
        context = LoopContext(
            scope,
            seeded=followed_seeds(options, scope.notebook),
            learned=dict(self._memory.learned),
            on_threads=options.runs_here(scope.notebook),
            has_own_items=self._sources.are_own and self._sources.number <= 1 and len(levels) == 1,
        )
        try:
            if self._weight is None and not context.on_threads:
                self._weigh(math.inf, self._node.body)
            prepared = Prepared(levels, context, options, self._origin)
            if len(levels) > 1 and not self._has_fixed_levels(prepared):
                prepared = Prepared(levels[:1], context, options, self._origin)
            self._nodes.need(prepared.libraries)
        except StaysError as error:
            self.reason = error.reason
            return False
        except Exception as error:  # noqa: BLE001  # Looking at the variables runs code of their classes.
            self.reason = unreadable(error)
            return False
        self.prepared = prepared
        self.meter.is_prepared = True
        pass_s = 0.0 if context.on_threads else max(0.0, prepared.check_s - _CHECK_OF_SETTINGS_S)
        self.meter.variables_pass_s = pass_s
        if self._weight is not None:
            self.meter.underestimate = max(1.0, pass_s / max(self._weight.pass_s, 1e-6))
        self.meter.entries = self._entries(prepared.division.lines, 1)
        return True

    def discard(self) -> None:
        """Prepare the loop anew if it needs nodes again."""
        self.prepared = None
        self.meter.is_prepared = False

    def _entries(self, lines: Sequence[Line], if_unknown: float) -> float:
        """Return the expected length of a trace, with an assumption for inner loops of unknown length."""
        entries = 0.0
        for line in lines:
            if line.part is not LoopPart.WORK:
                entries += 1
            elif line.has_ordered:
                inner = 1 + sum(self._entries(block, if_unknown) for block in line.blocks)
                is_loop = isinstance(line.node, ast.For | ast.While)
                entries += inner * (self._length_of(line.node) or if_unknown) if is_loop else inner
        return entries

    def _length_of(self, loop: ast.stmt) -> int | None:
        if not isinstance(loop, ast.For):
            return None
        return expected_length(loop.iter, self._scope().variables, bound_by(self._node))

    def iterations_left(self, levels: list[ast.For]) -> int | None:
        """Return how many iterations the innermost of some levels has left. None: that is not known."""
        lengths = [self.left, *map(self._length_of, levels[1:])]
        known = [length for length in lengths if length is not None]
        return math.prod(known) if known == lengths else None

    def _levels(self, scope: Scope) -> list[ast.For]:
        """Return the loop and the inner loops whose iterations are sent one by one, to fill the slots or a table."""
        levels = levels_of(self._node)
        is_forced = bool(self._options.for_each_item) or self._is_sweep(levels)
        if not is_forced and (self.left is None or not policy.is_few(self.left, self._nodes.slots)):
            return levels[:1]
        for depth, level in enumerate(levels[1:], 1):
            if not has_plain_targets(level) or repeatable(level.iter, scope.variables) is not level.iter:
                return levels[:depth]
            if not self._options.asks_for_nodes and (self._length_of(level) or math.inf) > _MOST_UNMEASURED:
                return levels[:depth]  # It may have millions of tiny iterations, and can become parallel itself.
        return levels

    def _is_sweep(self, levels: list[ast.For]) -> bool:
        """Whether a table has room for all combinations, and each is worth being an iteration."""
        if (
            len(levels) == 1
            or not self.left
            or not (count := self.iterations_left(levels))
            or count > MOST_COMBINATIONS
        ):
            return False
        return self._options.always or (self.meter.work_s or 0.0) * self.left >= count * _COMBINATION_S

    def _has_fixed_levels(self, prepared: Prepared) -> bool:
        """Whether the body leaves the variables of the outer levels alone, and the items of the inner ones."""
        variables = prepared.division.variables
        names = {name.id for level in prepared.levels[1:] for name in free_names(level.iter)}
        names.update(name for level in prepared.levels[:-1] for name in bound_by(level.target))
        values = [prepared.context.scope.variables.get(name) for name in names - prepared.targets]
        is_apart = prepared.leaves_alone(values) and len(prepared.targets) == sum(
            len(bound_by(level.target)) for level in prepared.levels
        )
        return is_apart and names.isdisjoint(variables.assigned | variables.changed | variables.carried.keys())

    def forgives(self, reason: Reason) -> bool:
        """Decide whether to prepare the loop again after its first iterations in the notebook have changed a variable.

        Many objects only change when they are first used, as a tokenizer does that notes its options.
        """
        if self._has_forgiven or reason.text != f"changes {reason.variable!r}":
            return False
        self._has_forgiven = self._costs().in_order_s >= _WORTH_SECOND_TRIAL_S
        return self._has_forgiven

    def learn(self, reason: Reason) -> None:
        """Let later preparations know of a conflict."""
        memory = self._memory
        assert self.prepared is not None
        variables = self.prepared.division.variables
        is_variable = reason.variable in variables.whole.reads | variables.assigned and reason.variable.isidentifier()
        if is_variable and reason.variable not in memory.learned and reason.variable not in variables.given:
            memory.learned[reason.variable] = reason.text
        else:
            memory.reason = reason

    def close(self) -> None:
        """Let the next execution know the costs of this one, which has ended without an error."""
        if "_memory" in vars(self):
            self._memory.meter = self.meter
