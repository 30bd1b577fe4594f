"""Names the bottleneck of a level from its account.

The busiest resource bounds the throughput (Denning and Buzen, "The operational analysis of queueing network models",
1978). So if requests queue, utilisation names the resource, and not the longest queue. What fills that resource then
names the cause: slots that a dead node has taken away, or that failed attempts use up, are not simply too few.
Without a queue, the cause is what callers wait for most.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from statistics import median
from typing import Literal, NamedTuple

import msgspec

from mpreg_lab.support.public import public_dir
from mpreg_lab.view.formats.style import counted, duration, line, listed

from .account import Account, NodeFacts, StepAccount, Times
from .statistics import LevelFigures

Cause = Literal[
    "slots", "limit", "rate", "retries", "link", "node", "gil", "processors", "function", "generator", "none"
]

_DOMINATES = 0.5
_SATURATED = 0.8
_QUEUES = 0.1
"""A saturated resource is the bottleneck if callers spend this share of their time in its queue."""
_AFTER_OUTAGE = 0.25
"""The same if it was not saturated throughout, but has lacked a node for a while."""
_LOST_CAPACITY = 0.1
"""A node is the cause if it costs the others of its kind this share of their capacity."""
_WASTED = 0.35
"""Failed attempts are the cause if they take this share of a saturated resource."""
_LOST_TIME = 0.2
"""Without a queue, a node is the cause if it costs callers this share of their time."""
_SLOW_NODE = 1.5
_SLOW_NODE_STEPS = 4
_SLOW_NODE_ERRORS = 4.0
"""A slow node takes that many times as long as the others, with enough steps, and by so many standard errors."""
_COMPUTES = 0.05
"""Steps that spend a smaller share of their time on a processor are not held up by processors or the GIL."""
_STRETCHED = 1.5
_ONE_PROCESSOR = (0.8, 1.15)
_FULL = 0.8
_GIL_HELD = 0.65
"""The share of probes that must wait for the GIL. On a busy machine, some miss a held GIL or wait for a free one."""
_READY = (0.25, 0.6)
"""Others have the processors if steps wait for one for the first share of their time, and want one for the second."""
_BRIEF_S = 0.002
_DISTANT_S = 0.005
"""Less time outside of the steps is the cost of any request."""


class Bottleneck(msgspec.Struct, frozen=True):
    """What holds up the requests of a load test.

    Attributes:
        cause: "slots", "limit", "rate", "retries", "link", "node", "gil", "processors", "function" or "generator".
            It is "none" if no cause dominates.
        text: The evidence and the remedy, in a sentence or two.
        step: The variable of the step in the cell, or its name in the workflow. None: the cause has no step.
        function: The function of that step.
        nodes: Where that step runs. For "node", and for the link to one node, only the nodes that are to blame.
        share: For slots, a limit, a rate, the GIL and processors, how much of them was used. Otherwise, how much of
            the callers' time or of the capacity the cause has taken. From 0 to 1.
        callers: The number of callers in the level that it is about. None: that has a rate.
        rate: The rate of that level. None: it has callers.
    """

    cause: Cause
    text: str
    step: str | None = None
    function: str | None = None
    nodes: tuple[str, ...] = ()
    share: float = 0.0
    callers: int | None = None
    rate: float | None = None

    __dir__ = public_dir


class _Resource(NamedTuple):
    """Slots, a limit or a rate, with the steps that use it and the time that callers have waited for it."""

    kind: Literal["slots", "limit", "rate"]
    steps: list[str]
    nodes: list[NodeFacts]
    busy: float
    queued_s: float


class _SlowNode(NamedTuple):
    """`excess_s` is the time that its steps would have saved on the others, and `travel_s` the transit in that."""

    step: str
    node: str
    factor: float
    excess_s: float
    travel_s: float


def bottleneck(figures: LevelFigures | None) -> Bottleneck | None:
    """Return the bottleneck of a level. None: nothing is known about the time of its requests."""
    if figures is None or figures.account is None or not figures.account.parts.total_s:
        return None
    found = _Judge(figures.account).verdict(is_generator_limited=figures.is_generator_limited)
    return msgspec.structs.replace(found, callers=figures.level.callers, rate=figures.level.rate)


def names_text(nodes: Iterable[str]) -> str:
    """Name the first few nodes."""
    return listed((line(node, 30) for node in sorted(nodes)), 3)


class _Judge:
    def __init__(self, account: Account) -> None:
        self._account = account
        self._steps = account.steps
        self._totals = {name: step.total for name, step in account.steps.items()}
        self._parts = account.parts
        self._total_s = self._parts.total_s
        self._down = {node.name for node in account.nodes if node.down_s > 0}

    def verdict(self, *, is_generator_limited: bool) -> Bottleneck:
        full = self._full_resource()
        is_idle_wait = full is not None and not _computes(self._sum(full.steps))
        if not is_idle_wait and (found := self._machine()) is not None:
            return found
        if is_generator_limited:
            return Bottleneck("generator", "Here, the load generator was the limit, so the cluster may take more.")
        # More slots would not shorten a pause before a retry, or the way to the cluster.
        is_elsewhere = max(self._parts.retries_s, self._parts.travel_s) >= _DOMINATES * self._total_s
        if full is not None and not is_elsewhere:
            return self._what_fills(full)
        return self._lost_node() or self._longest_wait()

    def _sum(self, steps: Iterable[str]) -> Times:
        return Times.summed([self._totals[name] for name in steps])

    def _at(self, cause: Cause, text: str, step: str, share: float, nodes: Iterable[str] = ()) -> Bottleneck:
        nodes = tuple(sorted(nodes or filter(None, self._steps[step].nodes)))
        return Bottleneck(cause, text, step, self._steps[step].function, nodes, min(1.0, share))

    def _name(self, step: str) -> str:
        """Name a step by its function, and also by its variable if several steps have that function."""
        function = self._steps[step].function
        is_shared = sum(each.function == function for each in self._steps.values()) > 1
        return line(f"{function} ({step})" if is_shared else function, 60)

    def _place(self, step: str) -> str:
        nodes = names_text(filter(None, self._steps[step].nodes))
        return f"{self._name(step)} on {nodes}" if nodes else self._name(step)

    # --- with a queue ---

    def _full_resource(self) -> _Resource | None:
        """Return the busiest resource for which requests wait. None: they hardly queue."""
        resources = [each for each in self._resources() if each.queued_s >= _QUEUES * self._total_s]
        if saturated := [each for each in resources if each.busy >= _SATURATED]:
            # A limit that is as full as its slots would be just as full with more of them.
            return max(saturated, key=lambda each: each.busy + 0.05 * (each.kind != "slots"))
        # Requests also queue in bursts, after an outage, and behind the work of other programs.
        long = [each for each in resources if each.queued_s >= self._least_queue(each) * self._total_s]
        return max(long, key=lambda each: (self._lacks_node(each), each.kind != "slots", each.busy), default=None)

    def _lacks_node(self, resource: _Resource) -> bool:
        return resource.kind == "slots" and any(node.down_s for node in resource.nodes)

    def _least_queue(self, resource: _Resource) -> float:
        return _AFTER_OUTAGE if self._lacks_node(resource) else _DOMINATES

    def _resources(self) -> Iterator[_Resource]:
        account = self._account
        pools = {name: self._pool(step) for name, step in self._steps.items()}
        groups: dict[tuple[str, object], list[str]] = {}
        for name, step in self._steps.items():
            demands = step.demands
            keys = {
                "slots": tuple([node.name for node in pools[name]]) if demands.takes_slot else None,
                "limit": demands.limit_key if demands.limit else None,
                "rate": demands.rate_key if demands.starts_per_s else None,
            }
            for kind, key in keys.items():
                if key is not None:
                    groups.setdefault((kind, key), []).append(name)
        for (kind, _), names in groups.items():
            total, nodes, demands = self._sum(names), pools[names[0]], self._steps[names[0]].demands
            if kind == "slots":
                yield _Resource("slots", names, nodes, account.busy_share(nodes), total.path_queued_s)
            elif kind == "limit":
                up_s = sum(account.slot_s(node) / node.slots for node in nodes)
                reached_s = account.reached_s([self._steps[name] for name in names])
                offered_s = demands.limit * (up_s if demands.is_limit_per_node and up_s else reached_s)
                yield _Resource("limit", names, nodes, min(1.0, total.held_s / offered_s), total.path_queued_s)
            else:
                unsent = sum(self._steps[name].nodes.get("", Times()).steps for name in names)
                starts = total.steps - unsent + total.failed_attempts
                busy = starts / (demands.starts_per_s * account.elapsed_s)
                yield _Resource("rate", names, nodes, min(1.0, busy), total.path_queued_s)

    def _pool(self, step: StepAccount) -> list[NodeFacts]:
        """Return the nodes that have run a step, and those that could have done so if they had not been down."""
        demands = step.demands
        fitting = [
            node
            for node in self._account.nodes
            if set(demands.resources) <= set(node.resources) and demands.node in ("", node.name)
        ]
        # A node that was dead when the function was sent lacks it, but would receive it.
        is_placed = len({step.function in node.functions for node in fitting if not node.down_s}) > 1
        missed = [node for node in fitting if node.down_s and (step.function in node.functions or not is_placed)]
        return [node for node in self._account.nodes if node.name in step.nodes or node in missed]

    def _what_fills(self, resource: _Resource) -> Bottleneck:
        names = resource.steps
        if resource.kind == "slots":
            # A brief step can be the one in the queue, while another has the slots of its nodes.
            held_s = {
                name: sum(step.nodes[node.name].held_s for node in resource.nodes if node.name in step.nodes)
                for name, step in self._steps.items()
                if step.demands.takes_slot
            }
            names = [name for name in held_s if held_s[name] or name in names]
            step = max(names, key=held_s.__getitem__)
        else:
            step = max(names, key=lambda name: self._totals[name].held_s)
        total = self._sum(names)
        used_s = (total.ran_s + total.travel_s + total.failed_s) or math.inf
        if self._lacks_node(resource):
            offered_s = sum(node.slots for node in resource.nodes) * self._account.seconds
            lost = sum(node.slots * node.down_s for node in resource.nodes) / offered_s
            if lost >= _LOST_CAPACITY or resource.busy < _SATURATED:
                return self._outage(step, [node for node in resource.nodes if node.down_s], lost)
        if resource.kind == "rate":
            wasted = total.failed_attempts / (total.steps + total.failed_attempts)
        else:
            wasted = total.failed_s / used_s
            if (slow := self._slow_node(names)) is not None and slow.excess_s >= _LOST_CAPACITY * used_s:
                return self._slow(slow, slow.excess_s / used_s)
            if total.travel_s >= _DOMINATES * used_s:
                return self._link(max(names, key=lambda name: self._totals[name].travel_s), total.travel_s / used_s)
        if wasted >= _WASTED:
            return self._retries(max(names, key=lambda name: self._totals[name].failed_s), wasted)
        return self._too_small(resource, step)

    def _too_small(self, resource: _Resource, step: str) -> Bottleneck:
        demands = self._steps[step].demands
        if resource.kind != "slots":
            option = demands.limit_text if resource.kind == "limit" else demands.rate_text
            text = f"Requests wait for the {option} of {self._name(step)}. Raise it: more nodes would not help."
            if resource.kind == "limit" and demands.is_limit_per_node:
                text = f"Requests wait for the {option} of {self._name(step)}. Raise it, or add nodes."
        elif resource.busy >= _SATURATED:
            text = f"Requests wait for {self._place(step)}. The slots are {resource.busy:.0%} busy: add slots or nodes."
        else:
            text = (
                f"Requests wait for {self._place(step)}. On average the slots are only {resource.busy:.0%} busy with "
                "this test, so steps come in bursts, or other work takes the slots: add slots or nodes."
            )
        return self._at(resource.kind, text, step, resource.busy)

    # --- one node ---

    def _outage(self, step: str, nodes: Sequence[NodeFacts], share: float) -> Bottleneck:
        names = [node.name for node in nodes]
        down = max(node.down_s for node in nodes) / self._account.seconds
        was = f"{names_text(names)} {'was' if len(names) == 1 else 'were'} down for {min(1.0, down):.0%} of the time"
        text = f"{was}, so requests wait for {self._name(step)}. Restart or replace it, or keep a spare node."
        return self._at("node", text, step, share, names)

    def _lost_node(self) -> Bottleneck | None:
        """Blame the nodes that went down if callers have waited for the steps that these had."""
        lost_s = {
            (name, node.name): times.path.total_s - times.done_s
            for name, step in self._steps.items()
            for node in self._account.nodes
            if node.down_s and (times := step.nodes.get(node.name)) is not None
        }
        if sum(lost_s.values()) < _LOST_TIME * self._total_s:
            return None
        step, _ = max(lost_s, key=lost_s.__getitem__)
        nodes = [node for node in self._account.nodes if lost_s.get((step, node.name), 0.0) > 0]
        return self._outage(step, nodes, sum(lost_s.values()) / self._total_s)

    def _slow_node(self, steps: Iterable[str]) -> _SlowNode | None:
        """Return the node that costs most by being slower than the others with the same step."""
        found = []
        for name in steps:
            nodes = {node: times for node, times in self._steps[name].nodes.items() if times.done}
            for node, own in nodes.items():
                others = [times for other, times in nodes.items() if other != node and times.done >= _SLOW_NODE_STEPS]
                if not others or own.done < (1 if node in self._down else _SLOW_NODE_STEPS):
                    continue
                own_s, others_s = own.done_s / own.done, median(each.done_s / each.done for each in others)
                error_s = math.sqrt(_variance_of_mean(own) + _variance_of_mean(Times.summed(others)))
                is_clear = own_s - others_s >= _SLOW_NODE_ERRORS * error_s or node in self._down
                if own_s >= _SLOW_NODE * others_s > 0 and is_clear:
                    travel_s = own.done_travel_s - own.done * median(each.done_travel_s / each.done for each in others)
                    found.append(_SlowNode(name, node, own_s / others_s, own.done * (own_s - others_s), travel_s))
        return max(found, key=lambda each: each.excess_s, default=None)

    def _slow(self, slow: _SlowNode, share: float) -> Bottleneck:
        if slow.node in self._down:
            return self._outage(slow.step, [node for node in self._account.nodes if node.name == slow.node], share)
        if slow.travel_s >= _DOMINATES * slow.excess_s:
            return self._link(slow.step, share, slow.node)
        text = (
            f"{line(slow.node, 30)} is slow: {self._name(slow.step)} takes {slow.factor:.1f} times as long there as "
            "on the other nodes. Repair or replace it."
        )
        return self._at("node", text, slow.step, share, [slow.node])

    # --- without a queue ---

    def _longest_wait(self) -> Bottleneck:
        parts, total_s, totals = self._parts, self._total_s, self._totals
        if parts.retries_s >= _DOMINATES * total_s:
            return self._retries(max(totals, key=lambda name: totals[name].path_retries_s), parts.retries_s / total_s)
        if (slow := self._slow_node(self._steps)) is not None:
            # Only some items of a fan-out are on the path.
            times = self._steps[slow.step].nodes[slow.node]
            lost_s = (times.path_ran_s + times.path_travel_s) * (1 - 1 / slow.factor)
            if lost_s >= _LOST_TIME * total_s and self._account.outside_s < _DOMINATES * total_s:
                return self._slow(slow, lost_s / total_s)
        if parts.travel_s >= _DOMINATES * total_s:
            step = max(totals, key=lambda name: totals[name].path_travel_s)
            if totals[step].path_travel_s > self._account.outside_s:
                return self._link(step, parts.travel_s / total_s)
            return self._outside(parts.travel_s / total_s)
        step = max(totals, key=lambda name: totals[name].path_ran_s)
        if (share := totals[step].path_ran_s / total_s) >= _DOMINATES:
            queue = "Requests hardly queue, and spend" if parts.queued_s < _QUEUES * total_s else "Requests spend"
            text = f"{queue} most time in {self._place(step)}. Only a faster function shortens that."
            return self._at("function", text, step, share)
        shares = {f"in {self._name(name)}": times.path_ran_s for name, times in totals.items()}
        shares |= {"in queues": parts.queued_s, "in transit": parts.travel_s, "in retries": parts.retries_s}
        largest = sorted(shares, key=shares.__getitem__, reverse=True)[:3]
        spent = ", ".join(f"{shares[each] / total_s:.0%} {each}" for each in largest if shares[each] >= total_s / 100)
        return Bottleneck("none", f"No cause dominates. Of their time, requests spend {spent}.")

    def _retries(self, step: str, share: float) -> Bottleneck:
        total, error = self._totals[step], line(self._steps[step].error, 40)
        text = (
            f"Requests lose their time in retries of {self._name(step)}: "
            f"{counted(total.failed_attempts, 'attempt')} failed, the last with {error}. Remove that error."
        )
        return self._at("retries", text, step, share)

    def _link(self, step: str, share: float, node: str = "") -> Bottleneck:
        nodes = self._steps[step].nodes
        if not node:
            longest_s = max(times.travel_s / max(1, times.steps) for times in nodes.values())
            far = [name for name, times in nodes.items() if name and times.travel_s >= longest_s * times.steps / 2]
        else:
            far = [node]
        total = Times.summed([nodes[name] for name in far])
        text = (
            f"Requests lose most time in transit to and from {self._name(step)} on {names_text(far)}, "
            f"{duration(total.travel_s / max(1, total.steps))} each time. Check the link, or send less data."
        )
        return self._at("link", text, step, share, far)

    def _outside(self, share: float) -> Bottleneck:
        each_s = self._account.outside_s / self._account.requests
        text = "Most of the time goes into passing requests and answers, not into the work."
        if each_s >= _DISTANT_S:
            text = (
                f"Requests lose most time in transit between this program and the cluster, {duration(each_s)} each. "
                "Check the link, or send less data."
            )
        return Bottleneck("link", text, share=share)

    # --- processors ---

    def _machine(self) -> Bottleneck | None:
        total, machine, elapsed_s = self._sum(self._steps), self._account.machine, self._account.elapsed_s
        if not _computes(total):
            return None
        step = max(self._totals, key=lambda name: self._totals[name].cpu_s)
        remedy = "More slots or nodes on this machine would not help."
        if machine is not None:
            is_here = all(node.shares_process for node in self._account.nodes)
            cpu_s = machine.own_cpu_s + (0.0 if is_here else total.cpu_s)
            used = cpu_s / (machine.processors * elapsed_s)
            if used >= _FULL and total.cpu_s >= _DOMINATES * cpu_s:
                text = f"The processors are full: {counted(machine.processors, 'processor')}, {min(1.0, used):.0%} busy"
                return self._at("processors", f"{text}, mostly with {self._name(step)}. {remedy}", step, used)
        if (found := self._gil()) is not None:
            return found
        if machine is None or machine.waited_s < _READY[0] * total.ran_s:
            return None
        # The threads that pass requests and answers wait for processors too.
        is_brief = total.cpu_s < _BRIEF_S * self._account.requests or self._parts.ran_s < self._parts.travel_s
        if is_brief or total.cpu_s + machine.waited_s < _READY[1] * total.ran_s:
            return None
        share = min(1.0, machine.waited_s / total.ran_s)
        text = f"The processors are full, partly with other programs: {self._name(step)} waits for one {share:.0%} of"
        return self._at("processors", f"{text} its time. {remedy}", step, 1.0)

    def _gil(self) -> Bottleneck | None:
        account, machine = self._account, self._account.machine
        threads = [node for node in account.nodes if node.shares_process]
        for nodes in [threads, *([node] for node in account.nodes if not node.shares_process)]:
            on_nodes = {
                name: Times.summed([step.nodes[node.name] for node in nodes if node.name in step.nodes])
                for name, step in self._steps.items()
            }
            total = Times.summed(on_nodes.values())
            if not _computes(total):
                continue
            used = total.cpu_s / account.elapsed_s
            if nodes is threads and machine is not None and machine.gil_share is not None:
                # On a busy machine, the thread that has the GIL gets only a part of a processor.
                used = machine.gil_share
                is_held = used >= _GIL_HELD and machine.own_cpu_s + machine.waited_s >= _FULL * account.elapsed_s
                is_crowded = self._total_s >= _STRETCHED * account.elapsed_s
                is_cause = is_held and is_crowded and total.cpu_s >= _DOMINATES * machine.own_cpu_s
            else:
                is_stretched = total.ran_s >= _STRETCHED * max(total.cpu_s, account.elapsed_s)
                is_cause = is_stretched and _ONE_PROCESSOR[0] <= used <= _ONE_PROCESSOR[1]
            if is_cause:
                step = max(on_nodes, key=lambda name: on_nodes[name].cpu_s)
                remedy = "Start the cluster with --processes" if nodes is threads else "Add nodes instead of slots"
                text = (
                    f"Requests wait for the GIL: the calls of {self._name(step)} run on threads, which share one "
                    f"interpreter and so one processor. {remedy}."
                )
                return self._at("gil", text, step, used)
        return None


def _computes(times: Times) -> bool:
    return times.cpu_s >= _COMPUTES * times.ran_s > 0


def _variance_of_mean(times: Times) -> float:
    return max(0.0, times.done_squares / times.done - (times.done_s / times.done) ** 2) / max(1, times.done - 1)
