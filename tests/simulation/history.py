"""Runs a scenario on a simulated cluster. Records what happened and which guarantees were violated."""

from __future__ import annotations

import asyncio
import gc
import json
import random
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError
from contextlib import ExitStack
from functools import partial
from typing import Any
from zlib import crc32

from mpreg_lab import Client, LocalCluster, Run, Step, Workflow, current_step
from mpreg_lab.errors import MpregError
from mpreg_lab.protocol import codec
from mpreg_lab.protocol.messages import Beat, Hello
from mpreg_lab.testing.faults import Action, Cut, Drop, Heal, Kill, Reorder, Restart
from tests.support import checked_scheduler
from tests.thresholds.override import overridden

from .computing import compute, compute_async, split
from .leftovers import leftovers
from .network import SimulatedConnection
from .player import Player
from .promises import FlakyError, Start, broken_promises, wrong_results
from .scenario import FAULTS_END_S, NODES, Ambush, Drain, Job, Scenario, SingleCall, StopNode, make_result
from .service import Batch, Observer, ask, ask_async
from .simulation import Simulation
from .virtual_time import DeadlockError

__all__ = ["History", "simulate"]

_TOKEN = "simulated"
_PATIENCE_S = 200.0
"""Longer than the timeouts and backoffs of any scenario. What has not ended after this time never ends."""
_RECOVERY_S = 15.0
"""The time after the last fault until every node must know all others."""
_RELEASE_S = (1.0, 60.0)
"""The times to wait for the release of results. A node keeps those of a client that it has lost for 30 s."""


class _Outside:
    """A function of the simulator that is not part of the fingerprint of the steps that call it.

    Otherwise, the fingerprint would read the whole simulation. That takes long, and no result would be cached.
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function

    def __call__(self, *args: Any) -> Any:
        return self._function(*args)

    def __reduce__(self) -> tuple[Any, ...]:
        return str, ("outside",)


class History:
    """What happened in one scenario.

    Attributes:
        events: Times in seconds, and descriptions.
        broken: The violated guarantees.
        trace: A hash of all frames and their times of arrival. Equal histories have equal hashes.
    """

    def __init__(self, scenario: Scenario, *, frames: bool = False) -> None:
        self.scenario = scenario
        self.events: list[tuple[float, str]] = []
        self.broken: list[str] = []
        self.runs: list[tuple[str, Run]] = []
        self.trace = 0
        self._frames = frames
        self._names: dict[SimulatedConnection, str] = {}
        self._starts: list[Start] = []
        self._simulation = Simulation(scenario.seed)
        self._simulation.network.on_frame = self._note_frame
        self._simulation.loop.on_call = self._note_call
        on_read = partial(self._spring_ambush, "read")
        self._players = [Player(p, calm=scenario.calm, note=self._note, on_read=on_read) for p in scenario.programs]
        self._program_starts: Counter[str] = Counter()
        self._holders: dict[str, str] = {}
        """The node that has computed each large result of the programs."""
        self._moments: Counter[str] = Counter()
        self._ambush: Any = None
        """The thread of the latest ambush."""
        self._observer: Observer | None = None
        if scenario.service is not None:
            is_lossy = any(isinstance(action, (Drop, Reorder)) for _, action in scenario.faults)
            self._observer = Observer(scenario.service, lambda: self._simulation.now_s, self._note, not is_lossy)
            self._simulation.loop.on_request = self._observer.on_request

    def happen(self) -> History:
        """Run the scenario. Call this only once."""
        checked_scheduler.install()
        try:
            with overridden(self.scenario.thresholds):
                self._simulation.run(self._play)
        except DeadlockError as error:
            self._break(f"hangs: {error}")
        finally:
            # The finalizer of a client refers to the loop and the network. They would keep this history forever.
            loop, network = self._simulation.loop, self._simulation.network
            loop.on_call = loop.on_request = network.on_frame = _ignore
            of_programs = [text for player in self._players for text in player.broken]
            of_programs += self._observer.broken if self._observer else []
            self.broken[:0] = [*checked_scheduler.take_violations(), *of_programs]
            for context in self._simulation.errors:
                self._break(
                    f"an error that nobody handles: {context.get('message')}: {context.get('exception')!r:.200}"
                )
        return self

    def __str__(self) -> str:
        lines = [f"{at_s:8.3f}  {text}" for at_s, text in sorted(self.events, key=lambda event: event[0])]
        for name, run in self.runs:
            lines += ["", f"{name}: {run!r}", *_table(run)]
        scenario = self.scenario
        head = (
            f"seed {scenario.seed}: transport={scenario.transport!r}, slots={scenario.slots}, "
            f"thresholds={json.dumps(scenario.thresholds)}"
        )
        return "\n".join([head, *lines, "", *(f"BROKEN: {text}" for text in self.broken)])

    # --- the scenario, in simulated threads --- ---

    def _play(self) -> None:
        cluster = LocalCluster(
            NODES, name="simulated", transport=self.scenario.transport, slots=self.scenario.slots, token=_TOKEN
        )
        self._cluster = cluster
        with cluster:
            for function in (*self._functions(), *((compute, compute_async, split) if self._players else ())):
                cluster.register(function)
            threads = [
                *self._start_batches(cluster),
                self._start("the faults", self._do_faults, cluster),
                self._start("the changes of nodes", self._change_nodes, cluster),
                self._start("register()", self._register, cluster),
                *(
                    self._start(f"the client of {job.workflow.name}", self._run_job, cluster, job)
                    for job in self.scenario.jobs
                ),
                *(self._start(call.tag, self._call, cluster, call) for call in self.scenario.calls),
                *(self._start(player.program.name, self._run_program, cluster, player) for player in self._players),
            ]
            began_s = self._simulation.now_s
            for thread in threads:
                thread.join(max(0.0, began_s + _PATIENCE_S - self._simulation.now_s))
                if thread.is_alive():
                    doing = "".join(f" {p.doing}" for p in self._players if p.program.name == thread.name)
                    self._break(f"hangs: {thread.name}{doing}")
            for name, run in self.runs:
                for text in broken_promises(run, self._starts):
                    self._break(f"{name} {text}")
            if any(thread.is_alive() for thread in threads):
                cluster.stop()  # The end of the block would wait for futures.
                return
            self._end_ambushes()
            self._restore_nodes(cluster)
            self._check_healed(cluster)
            self._check_permits(cluster)
            if self._players:
                self._check_programs(cluster)
            cluster.stop()

    def _start(self, name: str, function: Callable[..., None], *args: Any) -> Any:
        thread = self._simulation.threading.Thread(target=partial(function, *args), name=name)
        thread.start()
        return thread

    def _functions(self) -> tuple[Callable[..., Any], ...]:
        def begin(tag: str, failures: int) -> float:
            here = current_step()
            self._starts.append(Start(here.run, here.step, here.attempt, here.node, tag))
            self._note(f"{tag} starts on {here.node}, attempt {here.attempt}")
            if here.attempt <= failures:
                raise FlakyError(f"{tag}, attempt {here.attempt}")
            chance = random.Random(f"{self.scenario.seed} {tag} {here.attempt}")
            return 2 * self.scenario.typical_work_s * chance.random() ** 3

        draw_duration, sleep = _Outside(begin), _Outside(self._simulation.sleep)

        def work(tag: str, failures: int, large: bool, *inputs: object) -> object:
            sleep(draw_duration(tag, failures))
            return make_result(tag, large, inputs)

        async def work_async(tag: str, failures: int, large: bool, *inputs: object) -> object:
            await asyncio.sleep(draw_duration(tag, failures))
            return make_result(tag, large, inputs)

        return work, work_async

    def _run_job(self, cluster: LocalCluster, job: Job) -> None:
        self._simulation.sleep(job.begin_s)
        name = job.workflow.name
        with ExitStack() as cleanup:
            try:
                client: LocalCluster | Client = cluster
                if job.entry is not None:
                    client = cleanup.enter_context(Client(cluster.nodes[job.entry].url, token=_TOKEN))
                run = client.submit(job.workflow, timeout=job.timeout_s)
            except (MpregError, KeyError) as error:
                # The entry node is dead, or its links are cut.
                self._note(f"{name} is not submitted: {error!r:.100}")
                return
            self._watch(name, run)
            if job.cancel_after_s is not None:
                run.join(job.cancel_after_s)
                run.cancel()
            run.join()
            if job.rerun is None:
                return
            options: dict[str, Any] = {"from_failed": True} if job.rerun == "failed" else {"from_step": job.rerun}
            try:
                again = run.rerun(**({} if job.rerun == "all" else options), wait=False)
            except MpregError as error:
                self._note(f"{name} is not run again: {error!r:.100}")
                return
            self._watch(f"{name} again", again)
            again.join()

    def _call(self, cluster: LocalCluster, call: SingleCall) -> None:
        """Make a single call. It has the right result or an error of the cluster, and starts at most once."""
        self._simulation.sleep(call.begin_s)
        self._note(f"{call.tag} is made")
        started = 1
        try:
            value = cluster.call(call.function, call.tag, 0, call.large)
        except MpregError as error:
            self._note(f"{call.tag} fails: {error!r:.100}")
            started = 0
        else:
            self._note(f"{call.tag} returns")
            if value != make_result(call.tag, call.large, ()):
                self._break(f"{call.tag} returns {value!r:.60}")
        count = sum(start.tag == call.tag for start in self._starts)
        if not started <= count <= 1:
            self._break(f"{call.tag} has started {count} times")

    def _run_program(self, cluster: LocalCluster, player: Player) -> None:
        program = player.program
        self._simulation.sleep(program.begin_s)
        if program.entry is None:
            player.play(cluster)
            return
        try:
            client = Client(cluster.nodes[program.entry].url, token=_TOKEN)
        except (MpregError, KeyError) as error:
            self._note(f"{program.name} cannot connect: {error!r:.100}")
            return
        self._note(f"{program.name} is connected to {program.entry}")
        player.play(client)
        client.shutdown()

    def _start_batches(self, cluster: LocalCluster) -> list[Any]:
        if self._observer is None:
            return []
        cluster.register(ask)
        cluster.register(ask_async)
        return [self._start(each.name, self._run_batch, cluster, each) for each in self._observer.service.batches]

    def _run_batch(self, cluster: LocalCluster, batch: Batch) -> None:
        assert self._observer is not None
        self._simulation.sleep(batch.begin_s)
        try:
            with Client(cluster.nodes[self._observer.service.entry].url, token=_TOKEN) as client:
                self._observer.play(client, batch)
        except (MpregError, KeyError, CancelledError) as error:
            self._note(f"{batch.name} ends: {error!r:.100}")

    def _note_end_of(self, node: str) -> None:
        """A new entry node does not know the steps that its predecessor has left running."""
        if self._observer is not None and node == self._observer.service.entry:
            self._observer.is_strict = False

    def _check_permits(self, cluster: LocalCluster) -> None:
        if self._observer is not None:
            with Client(cluster.nodes[self._observer.service.entry].url, token=_TOKEN) as client:
                self.broken += self._observer.check_free(client, _PATIENCE_S)

    def _note_call(self, event: str, tag: str) -> None:
        here = current_step()
        if event == "starts":
            self._program_starts[tag] += 1
            self._note(f"{tag} starts on {here.node}, attempt {here.attempt}")
        elif event == "returns a large result":
            self._holders[tag] = here.node
            self._spring_ambush("returns", tag)

    def _spring_ambush(self, moment: str, tag: str) -> None:
        """Start the ambush that waits for this moment, unless another one is in progress."""
        if tag not in self._holders or (self._ambush is not None and self._ambush.is_alive()):
            return
        self._moments[moment] += 1
        for ambush in self.scenario.ambushes:
            if (ambush.moment, ambush.skips + 1) == (moment, self._moments[moment]):
                self._ambush = self._start("an ambush", self._do_ambush, ambush, self._holders[tag])
                return

    def _do_ambush(self, ambush: Ambush, node: str) -> None:
        self._simulation.sleep(ambush.after_s)
        cuts = [Cut(node, other, silent=ambush.silent) for other in ambush.cut_from if other != node]
        for action in cuts or [Kill(node)]:
            self._do(self._cluster, action)
        self._simulation.sleep(ambush.lasts_s)
        self._do(self._cluster, Heal() if cuts else Restart(node))

    def _end_ambushes(self) -> None:
        self._moments.update(read=1000, returns=1000)  # All of them have passed.
        if self._ambush is not None:
            self._ambush.join()

    def _check_programs(self, cluster: LocalCluster) -> None:
        """Check how often the calls have started, and that their results are released with their futures and runs."""
        for player in self._players:
            for text in player.wrong_starts(self._program_starts):
                self._break(f"{player.program.name} {text}")
        cluster.runs.clear()
        cluster.other_runs.clear()
        for pause_s in _RELEASE_S:
            gc.collect()
            self._simulation.sleep(pause_s)
            gc.collect()
            if not (left := leftovers(cluster, self._simulation.loop)):
                return
        self._break(f"large values are left after all futures and runs were dropped: {left}")

    def _watch(self, name: str, run: Run) -> None:
        self.runs.append((name, run))
        self._note(f"{name} is submitted")
        run.on_end(lambda: self._note(f"{name} ends: {run.status}"))

    def _do_faults(self, cluster: LocalCluster) -> None:
        began_s = self._simulation.now_s
        for at_s, action in self.scenario.faults:
            self._simulation.sleep(max(0.0, began_s + at_s - self._simulation.now_s))
            self._do(cluster, action)
        self._simulation.sleep(max(0.0, began_s + FAULTS_END_S - self._simulation.now_s))
        self._do(cluster, Heal())
        if self.scenario.ambushes or self.scenario.changes:
            return  # They restart nodes themselves, and `_restore_nodes` starts the others.
        for name in sorted(NODES.keys() - _living(cluster)):
            self._note(f"restart {name}")
            cluster.restart(name)

    def _do(self, cluster: LocalCluster, action: Action | StopNode) -> None:
        self._note(str(action))
        if isinstance(action, (Kill, StopNode)):
            self._note_end_of(action.node)
        try:
            if isinstance(action, StopNode):
                cluster.stop_node(action.node, timeout=0)
            else:
                cluster.faults.do(action)
        except MpregError as error:
            # For example, a node cannot join because all its links are cut.
            self._note(f"{action} fails: {error!r:.100}")

    def _change_nodes(self, cluster: LocalCluster) -> None:
        for pause_s, change in self.scenario.changes:
            self._simulation.sleep(pause_s)
            self._note(str(change))
            try:
                if isinstance(change, Drain):
                    try:
                        cluster.stop_node(change.node)
                    finally:
                        self._note_end_of(change.node)
                    self._note(f"{change.node} has stopped")
                    self._simulation.sleep(change.for_s)
                    if change.node not in _living(cluster):
                        cluster.restart(change.node)
                else:
                    cluster.scale(len(_living(cluster)) + change.more)
                    self._simulation.sleep(change.for_s)
                    # A node that was killed in the meantime is made up for by one that stays.
                    cluster.scale(max(1, len(_living(cluster) & NODES.keys())))
                self._note(f"{change} has ended")
            except MpregError as error:
                self._note(f"{change} fails: {error!r:.100}")
                if self.scenario.calm:
                    self._break(f"{change} fails without a fault: {error!r:.200}")

    def _restore_nodes(self, cluster: LocalCluster) -> None:
        """Return to the first nodes after changes."""
        if not self.scenario.changes:
            return
        known = {str(node.name) for node in cluster.status().nodes}
        for name in sorted(NODES.keys() - _living(cluster)):
            if name in known:
                cluster.restart(name)
            else:
                cluster.add(name, NODES[name])
        for name in sorted(_living(cluster) - NODES.keys()):
            cluster.stop_node(name)

    def _register(self, cluster: LocalCluster) -> None:
        self._simulation.sleep(self.scenario.registers_s)
        self._note("register 'late'")
        cluster.register(_late, name="late")
        self._note("'late' is registered")

    def _check_healed(self, cluster: LocalCluster) -> None:
        """Check that each node knows all others, has no steps left, and runs new steps."""
        self._simulation.sleep(_RECOVERY_S)
        status = cluster.status()
        for node in [node for node in status.nodes if node.name in NODES]:
            others = {name for name, belief in node.beliefs.items() if belief == "alive"}
            if node.life != "alive" or not node.heard or others != NODES.keys() - {node.name}:
                self._break(f"node {node.name} does not recover: {node.life}, knows {sorted(others)}")
            if node.running or node.waiting:
                self._break(f"node {node.name} keeps {node.running} running and {node.waiting} waiting steps")
        for name, earlier in self.runs:
            for text in wrong_results(earlier):
                self._break(f"{name} {text}")
        run = cluster.submit(Workflow([Step(f"on-{name}", "late", (name,), node=name) for name in NODES]))
        if not run.join(_PATIENCE_S):
            self._break("hangs: a run after everything was healed")
        elif run.exception is not None:
            self._break(f"a run after everything was healed raises {run.exception!r:.300}")

    # --- the record of the history --- ---

    def _note(self, text: str) -> None:
        self.events.append((self._simulation.now_s, text))

    def _break(self, text: str) -> None:
        self.broken.append(text)

    def _note_frame(self, end: SimulatedConnection, frame: Any) -> None:
        size = len(frame) if isinstance(frame, (bytes, str)) else type(frame).__name__
        self.trace = crc32(f"{self._simulation.now_s!r} {end.peer_name} {size}".encode(), self.trace)
        if self._frames:
            message = codec.decode(frame) if isinstance(frame, (bytes, str)) else frame
            if isinstance(message, (Hello, Beat)):
                self._names[end] = str(message.member.name if isinstance(message, Hello) else message.node)
            source, target = self._names.get(end, end.peer_name), self._names.get(end.other, end.other.peer_name)
            self._note(f"    {source} -> {target}: {message!r:.300}")


def simulate(scenario: Scenario, *, frames: bool = False) -> History:
    """Return the history of a scenario. It is the same each time.

    Args:
        frames: Whether the events include every message.
    """
    # Earlier histories must neither run their finalizers in this one, nor count as its leftovers. This one is created
    # afterwards, because frozen objects are never collected.
    gc.collect()
    gc.freeze()
    return History(scenario, frames=frames).happen()


def _ignore(*_: object) -> None:
    """Replaces the observers of a history that has ended."""


def _late(name: str) -> str:
    return name


def _living(cluster: LocalCluster) -> set[str]:
    return {str(node.name) for node in cluster.status().nodes if node.life == "alive"}


def _table(run: Run) -> Iterator[str]:
    for step, state in zip(run.workflow.steps, run.record.steps.values(), strict=True):
        needs = ", ".join(str(name) for name in state.plan.needs)
        error = f": {run.errors[step.name]!r:.120}" if step.name in run.errors else ""
        options = f"retries={step.retries} timeout_s={step.timeout_s} wait_for_s={step.wait_for_s} node={step.node}"
        ended = f"{state.status} on {state.node}, attempts {state.attempts}"
        yield f"    {step.name} ({options} needs={needs}) {ended}{error}"
