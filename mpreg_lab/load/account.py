"""The account of a level: each second of each request belongs to one step, one node and one cause.

It has two kinds of sums. Those of all steps say how busy slots, limits and processors were. Those of the *path* say
what the caller waited for: the path of a request is the chain of steps that ends with its last one. Ten items of 10 ms
that run side by side take 100 ms of slots, but 10 ms of the path.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Self

import msgspec
from msgspec.structs import astuple, replace

from mpreg_lab.types import FunctionName, StepName
from mpreg_lab.workflow.record import MEASURED_S, NO_OVERHEAD, StepStatus, StepTable
from mpreg_lab.workflow.steps.names import line_of


class _Sums(msgspec.Struct, gc=False):
    @classmethod
    def summed(cls, several: Iterable[Self]) -> Self:
        return cls(*map(sum, zip(*map(astuple, several), strict=True)))


class Parts(_Sums):
    """Seconds that callers have waited. Copies and checks count as running."""

    queued_s: float = 0.0
    travel_s: float = 0.0
    retries_s: float = 0.0
    """Failed attempts, and the pauses after them."""
    ran_s: float = 0.0

    @property
    def total_s(self) -> float:
        return self.queued_s + self.travel_s + self.retries_s + self.ran_s

    def divided(self, count: int) -> Parts:
        return Parts(*(each_s / count for each_s in astuple(self)))


class Times(_Sums):
    """The sums of one step, or of all steps of a fan-out, on one node."""

    steps: int = 0
    queued_s: float = 0.0
    travel_s: float = 0.0
    retries_s: float = 0.0
    ran_s: float = 0.0
    cpu_s: float = 0.0
    held_s: float = 0.0
    """For how long its attempts had a slot while the level started requests. A slot is taken during transit too."""
    failed_attempts: int = 0
    failed_s: float = 0.0
    """For how long those attempts had a slot that were followed by another."""
    done: int = 0
    done_s: float = 0.0
    """Running and transit of the steps that have succeeded. Quick errors would make the other nodes seem slow."""
    done_squares: float = 0.0
    done_travel_s: float = 0.0
    path_queued_s: float = 0.0
    path_travel_s: float = 0.0
    path_retries_s: float = 0.0
    path_ran_s: float = 0.0
    later_attempts: int = 0
    """The attempts that were not the first of their step. `later_done` has those that have succeeded."""
    later_done: int = 0

    @property
    def path(self) -> Parts:
        return Parts(self.path_queued_s, self.path_travel_s, self.path_retries_s, self.path_ran_s)


class Demands(msgspec.Struct, frozen=True):
    """What a step needs to start.

    Attributes:
        node: The only node that may run it. Empty: any.
        limit_text, rate_text: The options as the user has written them.
        limit_key, rate_key: Steps with the same key count together.
    """

    resources: tuple[str, ...] = ()
    node: str = ""
    takes_slot: bool = True
    limit: int = 0
    is_limit_per_node: bool = False
    limit_key: str = ""
    limit_text: str = ""
    starts_per_s: float = 0.0
    rate_key: str = ""
    rate_text: str = ""


class StepAccount(msgspec.Struct):
    """The sums of a step by node. The empty name has the steps that have reached none.

    Attributes:
        error: The name of the exception of its latest attempt that was retried.
        lead_s: How long after the start of the level a request first reached it. Nothing could be busy before.
    """

    function: str
    demands: Demands
    nodes: dict[str, Times] = {}
    error: str = ""
    lead_s: float = 0.0

    @property
    def total(self) -> Times:
        return Times.summed(self.nodes.values())

    def on(self, node: str | None) -> Times:
        return self.nodes.get(node or "") or self.nodes.setdefault(node or "", Times())


class NodeFacts(msgspec.Struct, frozen=True):
    """A node during a level.

    Attributes:
        down_s: For how long it was dead, paused or lost.
        absent_s: How long after the start of the level it has joined.
        shares_process: Whether it runs on threads of a program, with one interpreter for all such nodes.
    """

    name: str
    slots: int
    resources: tuple[str, ...] = ()
    functions: tuple[str, ...] = ()
    shares_process: bool = False
    down_s: float = 0.0
    absent_s: float = 0.0


class MachineUse(msgspec.Struct, frozen=True):
    """What the machine of the test and its nodes has done during a level.

    Attributes:
        own_cpu_s: The processor time of this process.
        waited_s: For how long threads of the nodes were ready to run while others had the processors. 0: unknown.
        gil_share: How often a thread of this process had to wait for the GIL. None: unknown.
        stolen_share: How much of the time in which a virtual machine wanted a processor its host has given to others.
            Threads count that neither as running nor as waiting.
    """

    processors: int
    own_cpu_s: float
    waited_s: float = 0.0
    gil_share: float | None = None
    stolen_share: float = 0.0

    def ready_s(self, cpu_s: float) -> float:
        """Return for how long threads that have computed for some time have lacked a processor, for any reason."""
        return self.waited_s + cpu_s * self.stolen_share / max(1 - self.stolen_share, 1e-3)


class Account(msgspec.Struct, frozen=True):
    """All sums of a level.

    Attributes:
        seconds: For how long it has started requests.
        elapsed_s: The time until its last request ended.
        outside_s: The time of requests between this program and their entry node.
        machine: None if the nodes may be on other machines.
    """

    steps: dict[str, StepAccount]
    requests: int
    seconds: float
    elapsed_s: float
    outside_s: float
    nodes: tuple[NodeFacts, ...] = ()
    machine: MachineUse | None = None

    @property
    def parts(self) -> Parts:
        """What the callers have waited for."""
        return Parts.summed([Parts(travel_s=self.outside_s), *(step.total.path for step in self.steps.values())])

    def slot_s(self, node: NodeFacts) -> float:
        """Return the time that the slots of a node have offered."""
        steps = [step for step in self.steps.values() if node.name in step.nodes]
        return node.slots * max(0.0, min(self.reached_s(steps), self.seconds - node.absent_s) - node.down_s)

    def reached_s(self, steps: Iterable[StepAccount]) -> float:
        """Return for how much of the level requests have reached some steps."""
        return max(self.seconds / 2, self.seconds - min((step.lead_s for step in steps), default=0.0))

    def busy_share(self, nodes: Iterable[NodeFacts]) -> float:
        """Return the share of their slots' time that some nodes have given to the requests."""
        held_s = offered_s = 0.0
        for node in nodes:
            offered_s += self.slot_s(node)
            on_slots = (step for step in self.steps.values() if step.demands.takes_slot and node.name in step.nodes)
            held_s += sum([step.nodes[node.name].held_s for step in on_slots])
        return min(1.0, held_s / offered_s) if offered_s > 0 else 0.0


DemandsOf = Callable[[str, str, Iterable[str]], Demands]
"""Takes the name, the function and the resources of a step."""


class Ledger:
    """Adds up requests. One thread adds them, and any thread may ask for the account.

    Args:
        seconds: For how long the level starts requests at most.
    """

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._steps: dict[str, StepAccount] = {}
        self._by_name: dict[str, StepAccount] = {}
        self._tables: dict[str, StepTable] = {}
        self._requests = 0
        self._outside_s = 0.0

    def account(self, seconds: float, elapsed_s: float) -> Account:
        steps = {
            name: replace(step, nodes={node: replace(times) for node, times in step.nodes.copy().items()})
            for name, step in self._steps.copy().items()
        }
        return Account(steps, self._requests, seconds, elapsed_s, self._outside_s)

    def step(self, name: str, function: str, resources: Iterable[str], demands_of: DemandsOf) -> StepAccount:
        """Return the sums for a step, which it shares with the others of its fan-out."""
        step = self._by_name.get(name)
        if step is None:
            line = line_of(name)
            step = self._steps.get(line) or StepAccount(function, demands_of(name, function, resources))
            self._steps[line] = self._by_name[name] = step
        return step

    def table_for(self, name: StepName, function: FunctionName) -> StepTable:
        """Return a table with one row, into which the state of a single call can be written for `add_run`."""
        if name not in self._tables:
            self._tables[name] = StepTable([name], [function], [()], [()])
        return self._tables[name]

    def add_call(
        self, times: Times, took_s: float, left_s: float, parts: Parts, waited_s: float, ran_s: float, cpu_s: float
    ) -> None:
        """Add a call that has no record. See `add_run`."""
        outside_s = max(0.0, took_s - waited_s - ran_s)
        self._requests += 1
        self._outside_s += outside_s
        times.steps += 1
        times.queued_s += waited_s
        times.path_queued_s += waited_s
        times.ran_s += ran_s
        times.path_ran_s += ran_s
        times.cpu_s += cpu_s
        times.held_s += ran_s if took_s <= left_s else max(0.0, ran_s - took_s + left_s)
        parts.queued_s += waited_s
        parts.travel_s += outside_s
        parts.ran_s += ran_s

    def add_run(self, table: StepTable, took_s: float, left_s: float, parts: Parts, demands_of: DemandsOf) -> None:
        """Add a request that has ended, or was given up.

        Args:
            took_s: Its latency from when it was sent.
            left_s: For how long its level went on starting requests after that.
            parts: Further sums for its path.
        """
        rows: dict[int, _Row] = {}
        for key in range(len(table)):
            if table.ready_s[key] is not None and table.status[key] is not StepStatus.SKIPPED:
                step = self.step(table.names[key], table.functions[key], table.resources[key], demands_of)
                is_first = not step.nodes
                row = rows[key] = _Row(table, key, step, took_s, left_s)
                if (lead_s := self._seconds - left_s + row.first_s) < step.lead_s or is_first:
                    step.lead_s = lead_s
        if not rows:
            return  # The entry node has not reported anything, so nothing is known about its time.
        row = max(rows.values(), key=_ended_s)
        outside_s = max(0.0, took_s - row.ended_s - row.back_s)
        self._requests += 1
        self._outside_s += outside_s
        parts.travel_s += outside_s
        back_s = row.back_s
        while True:
            del rows[row.key]
            # The items of a fan-out over a result do not name the step that has given their list.
            needs = [rows[need] for need in table.needs[row.key] if need in rows] or [
                each for each in rows.values() if each.ended_s <= row.first_s
            ]
            if not needs:
                row.add_to_path(0.0, back_s, parts)
                return
            need = max(needs, key=_ended_s)
            # In a chain, a step starts on the node of the last, and does not wait for the report about that.
            need_back_s = max(0.0, min(need.back_s, row.first_s - need.ended_s))
            row.add_to_path(need.ended_s + need_back_s, back_s, parts)
            row, back_s = need, need_back_s


class _Row:
    """The times of a step in one request. Creating it adds them to the sums of all steps.

    Attributes:
        first_s: When its first attempt was sent. Without a retry, when it was ready.
        started_s, ended_s: The times of its last attempt, with copies and checks.
            An attempt that has not ended lasts to the end.
    """

    __slots__ = ("back_s", "ended_s", "first_s", "key", "retries", "started_s", "there_s", "times")

    def __init__(self, table: StepTable, key: int, step: StepAccount, took_s: float, left_s: float) -> None:
        self.key = key
        status = table.status[key]
        ready_s = self.first_s = table.ready_s[key] or 0.0
        self.retries: list[tuple[Times, float]] = []
        if key in table.earlier:
            ready_s = self._add_attempts(table, step, took_s if status is StepStatus.RETRYING else ready_s, left_s)
        sent_s, started_s, ended_s = table.sent_s[key], table.started_s[key], table.ended_s[key]
        if ended_s is None or ended_s < ready_s - MEASURED_S:  # The latter is the time of an earlier attempt.
            ended_s = max(ready_s, took_s)
        # A step that follows another in a chain is sent before it is ready.
        is_sent = sent_s is not None and table.attempts[key] > len(self.retries)
        if started_s is None or not is_sent:
            started_s = max(ready_s, sent_s or 0.0) if is_sent else ended_s
        usage = table.usage.get(key)
        ran_s = max(0.0, ended_s - started_s)
        cpu_s = usage.cpu_s if usage is not None and usage.cpu_s is not None else ran_s * (ran_s < MEASURED_S)
        if usage is not None and usage.overhead is not NO_OVERHEAD:
            started_s -= usage.overhead.before_s
            ended_s += usage.overhead.after_s + usage.overhead.packing_s
            ran_s += usage.overhead.total_s
        there_s, back_s = (is_sent and table.transit_s(key)) or (0.0, 0.0)
        there_s = max(0.0, min(there_s, started_s - ready_s))
        self.started_s, self.ended_s, self.there_s, self.back_s = started_s, ended_s, there_s, back_s
        times = self.times = step.on(table.node[key] if is_sent else None)
        times.steps += 1
        times.later_attempts += bool(self.retries)
        times.queued_s += max(0.0, started_s - there_s - ready_s)
        times.travel_s += there_s + back_s
        times.ran_s += ran_s
        times.cpu_s += cpu_s
        times.held_s += max(0.0, min(ended_s + back_s, left_s) - started_s + there_s)
        if status is StepStatus.DONE:
            add_success(times, ran_s, there_s + back_s)
            times.later_done += bool(self.retries)

    def _add_attempts(self, table: StepTable, step: StepAccount, ready_s: float, left_s: float) -> float:
        """Add the attempts before the last, each with the pause after it. Return when the last one was ready."""
        attempts = table.earlier[self.key]
        self.first_s = attempts[0].sent_s
        ready_s = max(ready_s, attempts[-1].ended_s)
        step.error = attempts[-1].failure.type_name
        for attempt, next_s in zip(attempts, [*(each.sent_s for each in attempts[1:]), ready_s], strict=True):
            times, lost_s = step.on(attempt.node), max(0.0, next_s - attempt.sent_s)
            times.failed_attempts += 1
            times.later_attempts += bool(self.retries)
            times.failed_s += attempt.ended_s - attempt.sent_s
            times.held_s += max(0.0, min(attempt.ended_s, left_s) - attempt.sent_s)
            times.retries_s += lost_s
            self.retries.append((times, lost_s))
        return ready_s

    def add_to_path(self, from_s: float, back_s: float, parts: Parts) -> None:
        """Add its time since the outcome of the step before it has arrived."""
        retries_s = 0.0
        for times, lost_s in self.retries:
            times.path_retries_s += lost_s
            retries_s += lost_s
        queued_s = max(0.0, self.started_s - self.there_s - retries_s - from_s)
        travel_s, ran_s = self.there_s + back_s, max(0.0, self.ended_s - self.started_s)
        times = self.times
        times.path_queued_s += queued_s
        times.path_travel_s += travel_s
        times.path_ran_s += ran_s
        parts.queued_s += queued_s
        parts.travel_s += travel_s
        parts.retries_s += retries_s
        parts.ran_s += ran_s


def add_success(times: Times, ran_s: float, travel_s: float) -> None:
    """Add a step that has succeeded to the sums by which its node is compared with others."""
    times.done += 1
    times.done_s += ran_s + travel_s
    times.done_squares += (ran_s + travel_s) ** 2
    times.done_travel_s += travel_s


def _ended_s(row: _Row) -> float:
    return row.ended_s
