"""Names the bottleneck of a level from its account.

The busiest resource bounds the throughput (Denning and Buzen, "The operational analysis of queueing network models",
1978). So if requests queue, utilisation names the resource, and not the longest queue. What fills that resource then
names the cause: slots that a dead node has taken away, or that failed attempts use up, are not simply too few.
Without a queue, the cause is what callers wait for most. `trends.py` adds what only several levels can show.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal

import msgspec
from msgspec.structs import replace

from mpreg_lab.support.public import public_dir
from mpreg_lab.view.formats.style import counted, duration, line, listed

from .account import Account, NodeFacts, Times
from .odd_nodes import SlowNodes, failing_nodes, slow_nodes
from .resources import Resource, resources_of
from .statistics import LevelFigures, Measurement
from .trends import Trends, trends_of

Cause = Literal[
    "slots",
    "amount",
    "limit",
    "rate",
    "retries",
    "link",
    "node",
    "lock",
    "loop",
    "drift",
    "gil",
    "processors",
    "function",
    "generator",
    "none",
]

_DOMINATES = 0.5
_SATURATED = 0.8
_AS_FULL = 0.9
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
_AWAIT = "Await its slow calls, or define it without async."


class Bottleneck(msgspec.Struct, frozen=True):
    """What holds up the requests of a load test.

    Attributes:
        cause: "slots", "amount", "limit", "rate", "retries", "link", "node", "lock", "loop", "drift", "gil",
            "processors", "function" or "generator". It is "none" if no cause dominates, or the test cannot tell.
        text: The evidence and the remedy, in a sentence or two.
        step: The variable of the step in the cell, or its name in the workflow. None: the cause has no step.
        function: The function of that step.
        nodes: Where that step runs. For "node", and for the link to one node, only the nodes that are to blame.
        share: For slots, an amount, a limit, a rate, the GIL and processors, how much of them was used. Otherwise, how
            much of the callers' time or of the capacity the cause has taken. From 0 to 1.
        callers: The number of callers in the level that it is about. None: that has a rate.
        rate: The rate of that level. None: it has callers.
        others: Further causes that would remain without this one. `text` names them too.
    """

    cause: Cause
    text: str
    step: str | None = None
    function: str | None = None
    nodes: tuple[str, ...] = ()
    share: float = 0.0
    callers: int | None = None
    rate: float | None = None
    others: tuple[Bottleneck, ...] = ()

    __dir__ = public_dir


def verdict_of(measured: Measurement) -> Bottleneck | None:
    """Return the bottleneck of a test. None: nothing is known about the time of its requests."""
    busiest = measured.busiest
    return None if busiest is None or busiest.account is None else bottleneck(busiest, trends_of(measured, busiest))


def bottleneck(figures: LevelFigures | None, trends: Trends = Trends()) -> Bottleneck | None:  # noqa: B008  # A tuple.
    """Return the bottleneck of a level. None: nothing is known about the time of its requests."""
    if figures is None or figures.account is None or not figures.account.parts.total_s:
        return None
    level = figures.level
    first, *others = [
        replace(each, callers=level.callers, rate=level.rate)
        for each in _Judge(figures.account, trends).causes(is_generator_limited=figures.is_generator_limited)
    ]
    return replace(first, text=" Also: ".join([first.text, *(each.text for each in others)]), others=tuple(others))


def names_text(nodes: Iterable[str]) -> str:
    """Name the first few nodes."""
    return listed((line(node, 30) for node in sorted(nodes)), 3)


class _Judge:
    def __init__(self, account: Account, trends: Trends) -> None:
        self._account, self._trends = account, trends
        self._resources = list(resources_of(account))
        self._steps = account.steps
        self._totals = {name: step.total for name, step in account.steps.items()}
        self._parts = account.parts
        self._total_s = self._parts.total_s
        self._ready_s = 0.0 if account.machine is None else account.machine.ready_s(self._sum(self._steps).cpu_s)
        self._down = {node.name for node in account.nodes if node.down_s > 0}

    def causes(self, *, is_generator_limited: bool) -> list[Bottleneck]:
        """Return the main cause, and then those that would remain without it."""
        full = self._full_resource()
        main = self._main_cause(full, is_generator_limited=is_generator_limited)
        main = self._doubt(main) or main
        found = [] if (failing := self._failing()) is None else [failing]
        if (drift := self._drifting()) is not None and self._doubt(drift) is None:
            found.append(drift)
        if main.cause in ("gil", "processors"):  # Other programs make the times drift too.
            found = [each for each in found if each.cause != "drift"]
        # Quick failures also fill retries, and leave other nodes little to do.
        if not found or main.cause not in ("function", "retries", "generator", "none"):
            found.append(main)
        if full is not None and main.cause in ("slots", "amount", "limit", "rate", "lock"):
            found += self._just_as_full(full)
        return found

    def _main_cause(self, full: Resource | None, *, is_generator_limited: bool) -> Bottleneck:
        if (found := self._blocked_loop()) is not None:
            return found
        is_idle_wait = full is not None and not _computes(self._sum(full.steps))
        if not is_idle_wait and (found := self._machine()) is not None:
            return found
        if is_generator_limited:
            return Bottleneck("generator", "Here, the load generator was the limit, so the cluster may take more.")
        if not self._down and (found := self._crowded(full)) is not None:
            return found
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

    def _full_resource(self) -> Resource | None:
        """Return the busiest resource for which requests wait. None: they hardly queue."""
        resources = [each for each in self._resources if each.queued_s >= _QUEUES * self._total_s]
        if saturated := [each for each in resources if each.busy >= _SATURATED]:
            # A limit that is as full as its slots would be just as full with more of them.
            return max(saturated, key=lambda each: each.busy + 0.05 * (each.kind != "slots"))
        # Requests also queue in bursts, after an outage, and behind the work of other programs.
        long = [each for each in resources if each.queued_s >= self._least_queue(each) * self._total_s]
        return max(long, key=lambda each: (self._lacks_node(each), each.kind != "slots", each.busy), default=None)

    def _just_as_full(self, full: Resource) -> Iterator[Bottleneck]:
        """Yield the resources of other steps that allow no more. Behind the first one, they have no queue."""
        for each in self._resources:
            shares_slots = each.kind == full.kind == "slots" and any(node in full.nodes for node in each.nodes)
            is_full = each.busy >= _SATURATED and each.needed_s >= _AS_FULL * full.needed_s
            if is_full and set(each.steps).isdisjoint(full.steps) and not shares_slots:
                step = max(each.steps, key=lambda name: self._totals[name].held_s)
                demands = self._steps[step].demands
                what = {"slots": "slots", "limit": demands.limit_text, "rate": demands.rate_text}.get(each.kind)
                what = what or line(each.name, 60)
                yield self._at(each.kind, f"{self._name(step)} is just as short of its {what}.", step, each.busy)

    def _lacks_node(self, resource: Resource) -> bool:
        return resource.kind in ("slots", "amount") and any(node.down_s for node in resource.nodes)

    def _least_queue(self, resource: Resource) -> float:
        return _AFTER_OUTAGE if self._lacks_node(resource) else _DOMINATES

    def _what_fills(self, resource: Resource) -> Bottleneck:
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

    def _too_small(self, resource: Resource, step: str) -> Bottleneck:
        demands = self._steps[step].demands
        if resource.kind == "amount":
            text = (
                f"Requests wait for the resource {line(resource.name, 60)} of {self._place(step)}, which is "
                f"{resource.busy:.0%} in use. Offer more of it, or let each call hold less: more slots would not help."
            )
        elif resource.kind != "slots":
            option = demands.limit_text if resource.kind == "limit" else demands.rate_text
            text = f"Requests wait for the {option} of {self._name(step)}. Raise it: more nodes would not help."
            if resource.kind == "limit" and demands.is_limit_per_node:
                text = f"Requests wait for the {option} of {self._name(step)}. Raise it, or add nodes."
        elif resource.busy >= _SATURATED:
            text = f"Requests wait for {self._place(step)}. The slots are {resource.busy:.0%} busy: add slots or nodes."
            if not self._trends.has_calm_level and sum(node.slots for node in resource.nodes) > 1:
                text += " A lock inside it would look the same: a lower level tells them apart."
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

    def _slow_node(self, steps: Iterable[str]) -> SlowNodes | None:
        """Return the nodes that cost most by being slower than the others with the same step."""
        found = filter(None, (slow_nodes(name, self._steps[name], self._down) for name in steps))
        return max(found, key=lambda each: each.excess_s, default=None)

    def _slow(self, slow: SlowNodes, share: float) -> Bottleneck:
        if down := [node for node in self._account.nodes if node.name in slow.nodes and node.down_s]:
            return self._outage(slow.step, down, share)
        if slow.travel_s >= _DOMINATES * slow.excess_s:
            return self._link(slow.step, share, slow.nodes)
        are, them = ("is", "it") if len(slow.nodes) == 1 else ("are", "them")
        text = (
            f"{names_text(slow.nodes)} {are} slow: {self._name(slow.step)} takes {slow.factor:.1f} times as long there "
            f"as on the other nodes. Repair or replace {them}."
        )
        return self._at("node", text, slow.step, share, slow.nodes)

    def _failing(self) -> Bottleneck | None:
        found = filter(None, (failing_nodes(name, step, self._down) for name, step in self._steps.items()))
        if (worst := max(found, key=lambda each: each.of_all, default=None)) is None:
            return None
        text = (
            f"{worst.share:.0%} of the calls of {self._name(worst.step)} fail on {names_text(worst.nodes)}, far more "
            f"than on the other nodes. Repair or replace {'it' if len(worst.nodes) == 1 else 'them'}."
        )
        return self._at("node", text, worst.step, worst.of_all, worst.nodes)

    # --- inside a function ---

    def _drifting(self) -> Bottleneck | None:
        if (drift := self._trends.drift) == 1:
            return None
        step = max(self._totals, key=lambda name: self._totals[name].path_ran_s)
        text = (
            f"{self._name(step)} slows down under the same load, to about {drift:.1f} times its first time. "
            "Look for something that grows, such as a table, a file or its memory."
        )
        return self._at("drift", text, step, 1 - 1 / drift)

    def _crowded(self, full: Resource | None) -> Bottleneck | None:
        """Blame a step whose calls wait for each other, if that fills the resource or takes much of the latency."""
        if (crowding := self._trends.crowding) is None:
            return None
        step, calm, calm_s, busy_s = crowding
        total, share = self._totals[step], 1 - calm_s / busy_s
        is_filling = full is not None and step in full.steps and total.ran_s >= _DOMINATES * self._sum(full.steps).ran_s
        is_long = share * total.path_ran_s >= _LOST_TIME * self._total_s
        if not (is_filling or is_long):
            return None
        takes = f"{self._name(step)} takes {duration(busy_s)}"
        if calm is None:
            return _unknown(
                f"{takes}, but its first call took {duration(calm_s)}. Its calls may wait for each other, as behind a "
                "lock. Add a level with 1 caller."
            )
        computes = _DOMINATES * calm_s * total.steps <= total.cpu_s <= _FULL * total.ran_s
        if computes and (self._account.machine is None or not self._account.machine.waited_s):
            return _unknown(
                f"{takes}, but {duration(calm_s)} with {calm.level}. Its calls compute, and share a lock or too few "
                "processors. More slots would not help."
            )
        # A call that waits for a pool has begun. One that waits for the loop has not.
        if self._is_free(step) and total.queued_s >= max(_QUEUES * share * total.ran_s, _DISTANT_S * total.steps):
            if len(on_loop := [name for name, each in self._steps.items() if not each.demands.takes_slot]) == 1:
                return self._blocks(step, share)
            names = listed(map(self._name, on_loop), 3)
            return Bottleneck("loop", f"One of {names} blocks the event loop. {_AWAIT}", share=share)
        text = (
            f"The calls of {self._name(step)} wait for each other inside it: they take {duration(busy_s)}, but "
            f"{duration(calm_s)} with {calm.level}. Look for a lock, a pool or a service that they share. "
            "More slots would not help."
        )
        return self._at("lock", text, step, share)

    def _blocked_loop(self) -> Bottleneck | None:
        """Blame an async step that has a queue although nothing limits it, and whose calls do not overlap."""
        for name, step in self._steps.items():
            total = self._totals[name]
            if not self._is_free(name):
                continue
            # Nodes on threads share their loop.
            loops = len(
                {"" if node.shares_process else node.name for node in self._account.nodes if node.name in step.nodes}
            )
            used = total.ran_s / self._account.elapsed_s / max(1, loops)
            has_queue = total.path_queued_s >= _AFTER_OUTAGE * self._total_s
            if has_queue and _SATURATED <= used <= _ONE_PROCESSOR[1] and total.ran_s >= _DISTANT_S * total.steps:
                return self._blocks(name, used)
        return None

    def _is_free(self, step: str) -> bool:
        """Whether a step needs nothing but its event loop to start."""
        demands = self._steps[step].demands
        return not (demands.takes_slot or demands.limit or demands.starts_per_s)

    def _blocks(self, step: str, share: float) -> Bottleneck:
        text = f"{self._name(step)} blocks its event loop, so its calls wait for each other. {_AWAIT}"
        return self._at("loop", text, step, share)

    # --- without a queue ---

    def _longest_wait(self) -> Bottleneck:
        parts, total_s, totals = self._parts, self._total_s, self._totals
        if parts.retries_s >= _DOMINATES * total_s:
            return self._retries(max(totals, key=lambda name: totals[name].path_retries_s), parts.retries_s / total_s)
        if (slow := self._slow_node(self._steps)) is not None:
            # Only some items of a fan-out are on the path.
            times = Times.summed([self._steps[slow.step].nodes[node] for node in slow.nodes])
            lost_s = (times.path_ran_s + times.path_travel_s) * (1 - 1 / slow.factor)
            ran_s = totals[slow.step].path_ran_s
            of_s = ran_s if ran_s >= _DOMINATES * total_s else total_s  # Otherwise, its function would be blamed.
            if lost_s >= _LOST_TIME * of_s and self._account.outside_s < _DOMINATES * total_s:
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

    def _link(self, step: str, share: float, far: Sequence[str] = ()) -> Bottleneck:
        nodes = self._steps[step].nodes
        if not far:
            longest_s = max(times.travel_s / max(1, times.steps) for times in nodes.values())
            far = [name for name, times in nodes.items() if name and times.travel_s >= longest_s * times.steps / 2]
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

    def _doubt(self, found: Bottleneck) -> Bottleneck | None:
        """Withdraw a cause whose evidence is a time that a busy machine may have stretched."""
        machine, total = self._account.machine, self._sum(self._steps)
        if machine is None or found.cause in ("limit", "rate", "retries", "gil", "processors", "generator", "none"):
            return None
        is_stretched = _computes(total) and total.ran_s >= _STRETCHED * max(total.cpu_s, self._account.elapsed_s)
        if is_stretched and (machine.gil_share or 0.0) >= _DOMINATES and found.cause != "loop" and not self._down:
            return _unknown(
                "the calls were held up, by the GIL, by other threads of this program, or because the machine has "
                "stalled. Repeat the test on a quiet machine, or with --processes."
            )
        blamed_s = found.share * (self._total_s - self._parts.queued_s * (found.cause != "loop"))
        if found.cause in ("slots", "amount") or self._down or blamed_s < _DISTANT_S * self._account.requests:
            return None
        if self._ready_s >= _DOMINATES * blamed_s:
            return _unknown(
                "threads have waited for processors about as long as for anything else. Repeat the test on a quiet "
                "machine."
            )
        return None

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
        if machine is None or self._ready_s < _READY[0] * total.ran_s:
            return None
        # The threads that pass requests and answers wait for processors too.
        is_brief = total.cpu_s < _BRIEF_S * self._account.requests or self._parts.ran_s < self._parts.travel_s
        if is_brief or total.cpu_s + self._ready_s < _READY[1] * total.ran_s:
            return None
        share = min(1.0, self._ready_s / total.ran_s)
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
                is_held = used >= _GIL_HELD and machine.own_cpu_s + self._ready_s >= _FULL * account.elapsed_s
                # Threads that wait for the GIL sleep. These were ready, so the probes have met a holder that was too.
                is_held &= self._ready_s < max(_DOMINATES * total.ran_s, _FULL * total.ran_s - total.cpu_s)
                is_crowded = self._total_s >= _STRETCHED * account.elapsed_s
                is_cause = is_held and is_crowded and total.cpu_s >= _DOMINATES * machine.own_cpu_s
            else:
                is_stretched = total.ran_s >= _STRETCHED * max(total.cpu_s, account.elapsed_s)
                # Native code that gets only one processor from a busy machine looks the same.
                is_stretched &= self._ready_s < _FULL * total.ran_s - total.cpu_s
                is_cause = is_stretched and _ONE_PROCESSOR[0] <= used <= _ONE_PROCESSOR[1]
            if is_cause:
                step = max(on_nodes, key=lambda name: on_nodes[name].cpu_s)
                remedy = "Start the cluster with --processes" if nodes is threads else "Add nodes instead of slots"
                text = (
                    f"Requests wait for the GIL: the calls of {self._name(step)} run on threads, which share one "
                    f"interpreter and so one processor. {remedy}."
                )
                if nodes is not threads or machine is None or machine.gil_share is None:
                    text += " A lock around their work would look the same."
                return self._at("gil", text, step, used)
        return None


def _unknown(why: str) -> Bottleneck:
    return Bottleneck("none", f"The test cannot tell the cause: {why}")


def _computes(times: Times) -> bool:
    return times.cpu_s >= _COMPUTES * times.ran_s > 0
