"""All uses of the internals of Dask: on the scheduler, on workers and in the client. `misfit` checks them."""

from __future__ import annotations

import asyncio
import functools
import sys
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any

import dask.config
import distributed

NAME = __name__.rpartition(".")[0]
"""Differs between versions of the agent, which can share a cluster."""
OPEN, CLAIM, USAGE, REPORT, TELL, DROP, RECALL, ITEMS = (
    f"{NAME}_{verb}" for verb in ("open", "claim", "usage", "report", "tell", "drop", "recall", "items")
)
BATCH_S = 0.001
"""How long messages between a program and the scheduler wait for others. With Dask's 10 ms, limits are not used up."""
_LOOK_S = 1.0
"""How often the scheduler is asked whether a worker that has not answered yet still has a value."""
_SILENT_S = 3.0
"""A worker that takes longer for a heartbeat or a greeting is frozen, or has a task that holds the GIL."""

_RETIREMENTS = ("worker-close-gracefully", "retire-workers")
"""How the ids of the stimuli begin that remove a worker before it closes."""

NO_PROFILER = {"distributed.worker.profile.enabled": False}
"""For the workers that this package launches. Dask's profiler takes the interpreter from their steps every 10 ms."""

_USED = {
    "scheduler": "client_comms client_send generation handle_worker_status_change handlers queued stream_comms "
    "stream_handlers tasks transitions unregister_worker_plugin update_data worker_send workers",
    "scheduler's task": "loose_restrictions metadata priority processing_on worker_restrictions",
    "scheduler's worker": "address host last_seen memory memory_limit metrics name nthreads processing resources "
    "status",
    "worker": "batched_send data get_current_task handlers local_directory loop.asyncio_loop memory_manager.max_spill "
    "memory_manager.memory_limit metrics monitor.get_process_memory nanny rpc scheduler state.tasks stream_handlers "
    "update_data",
    "client": "_send_to_scheduler scheduler_comm.interval",
    "future": "_state.wait",
}


def misfit(objects: Mapping[str, Any]) -> str:
    """Return why this version of Dask cannot be used, given some of its objects by their roles. Empty: it can."""
    for role, found in objects.items():
        for path in _USED[role].split():
            try:
                functools.reduce(getattr, path.split("."), found)
            except AttributeError:
                version = distributed.__version__  # type: ignore[attr-defined]
                return (
                    f"distributed {version} does not fit this version of mpreg_lab: its {role} has no "
                    f"{path!r}. Upgrade mpreg_lab, or install an earlier release of distributed (2024.8 or later)"
                )
    return ""


# --- the scheduler ---


class Relay(distributed.SchedulerPlugin):
    """Lets each task start once, and passes messages between programs and workers in order."""

    def start(self, scheduler: Any) -> None:  # type: ignore[override]  # it need not be async
        classes = sys.modules["distributed.scheduler"]
        parts = {"scheduler's task": classes.TaskState, "scheduler's worker": classes.WorkerState}
        if problem := misfit({"scheduler": scheduler, **parts}):
            raise NotImplementedError(problem)
        self._scheduler = scheduler
        self._clients: dict[str, str] = {}
        self._last_client = ""
        self._last_generation = self._others_generation = scheduler.generation
        """Those of the last graph, and of the last one of another client than `_last_client`."""
        scheduler.handlers.update({OPEN: self._open, CLAIM: self._claim, USAGE: self._usage})
        scheduler.stream_handlers.update({REPORT: self._report, DROP: self._drop, RECALL: self._recall})

    async def remove(self) -> None:
        """Remove the agent from the scheduler and the workers. Raises RuntimeError while programs use it."""
        if self._clients:
            raise RuntimeError(f"{len(self._clients)} programs still use {NAME}. Stop their clusters first")
        await self._scheduler.unregister_worker_plugin(None, NAME)
        self._scheduler.remove_plugin(NAME)
        _remove_handlers(self._scheduler)

    def add_worker(self, scheduler: Any, worker: str) -> None:
        for session in self._clients:
            self._send(session, "joined", _described(scheduler.workers[worker]))

    def remove_worker(self, scheduler: Any, worker: str, *, stimulus_id: str, **_: Any) -> None:
        for session in self._clients:
            self._send(session, "left", worker, stimulus_id.startswith(_RETIREMENTS))

    def update_graph(self, scheduler: Any, *, client: str, keys: Any, **_: Any) -> None:
        """Let tasks with a priority pass those of their own program, but none that another client submitted earlier."""
        if client != self._last_client:
            self._last_client = client
            self._others_generation = self._last_generation
        self._last_generation = scheduler.generation
        if client not in self._clients.values():
            return
        tasks = [task for task in map(scheduler.tasks.get, keys) if task and task.priority and task.priority[0] < 0]
        others_wait = bool(tasks) and any(_session_of(task) != _session_of(tasks[0]) for task in scheduler.queued)
        for task in tasks:
            task.priority = (0, self._others_generation + 0.5, *task.priority[1:])
            if others_wait and task.loose_restrictions:
                # Dask sends a task with a preference to a worker at once, past the queue of the scheduler.
                task.worker_restrictions = None

    def remove_client(self, scheduler: Any, client: str) -> None:
        for session in [session for session, owner in self._clients.items() if owner == client]:
            del self._clients[session]
            for worker in list(scheduler.workers):
                self._tell(worker, session, "close")

    def valid_workers_downscaling(self, scheduler: Any, workers: list[Any]) -> list[Any]:
        """Keep hosts with running steps when an adaptive cluster shrinks. Dask cannot repeat these steps."""
        if not any(worker.processing for worker in scheduler.workers.values()):
            for session in self._clients:
                self._send(session, "shrinks")
        # Closing a worker ends its whole job in a queue. Plugins are not told the jobs, but a job has one host.
        every = scheduler.workers.values()
        busy = {worker.host for worker in every if any("worker" in _notes(task) for task in worker.processing)}
        return [worker for worker in workers if worker.host not in busy]

    def _open(self, session: str, client: str) -> None:
        self._clients[session] = client
        self._scheduler.client_comms[client].interval = BATCH_S
        for worker in self._scheduler.workers.values():
            self._send(session, "joined", _described(worker))
        self._send(session, "opened")

    def _usage(self) -> dict[str, tuple[float, int, int, int, int]]:
        """Return what each worker has reported with its last heartbeat. See `members.Usage`."""
        found = {}
        for address, each in self._scheduler.workers.items():
            used, (cpu, children, on_disk) = each.memory, each.metrics.get(USAGE, (0.0, 0, 0))
            process = each.metrics.get("cpu", 0.0) + cpu, used.process + children, each.memory_limit or 0
            found[address] = *process, max(0, used.managed - on_disk), used.spilled + on_disk
        return found

    def _claim(self, key: Any, worker: str, timeout_s: float | None) -> list[int] | bool:
        """Return the cancelled calls of a task that may start, False if it must not, True if it must run elsewhere."""
        task = self._scheduler.tasks.get(key)
        on = None if task is None else task.processing_on
        if on is None or on.address != worker or {"worker", "recalled"} & _notes(task).keys():
            return False
        if on.status.name.startswith("closing"):
            return True
        task.metadata = {**(task.metadata or {}), NAME: {**_notes(task), "worker": worker}}
        self._send(key[1], "started", key[2], worker)
        if timeout_s is not None:
            asyncio.get_running_loop().call_later(timeout_s, self._watch, key, on.last_seen, 0.0)
        return list(_notes(task).get("dropped", ()))

    def _watch(self, key: Any, seen_s: float, silent_s: float) -> None:
        """Tell a program if the worker of a task falls silent, and so cannot report a timeout."""
        task = self._scheduler.tasks.get(key)
        if task is None or (on := task.processing_on) is None:
            return
        # The looks are counted, because the scheduler may have been frozen itself.
        silent_s = silent_s + _LOOK_S if on.last_seen == seen_s else 0.0
        if silent_s > _SILENT_S + len(self._scheduler.workers) / 25:  # Large clusters have fewer heartbeats.
            self._send(key[1], "silent", key[2])
        else:
            asyncio.get_running_loop().call_later(_LOOK_S, self._watch, key, on.last_seen, silent_s)

    def _drop(self, client: str, tasks: Any) -> None:
        for key, calls, is_whole in tasks:
            task = self._scheduler.tasks.get(key)
            if task is None:
                continue
            notes = _notes(task)
            if "worker" in notes:
                self._tell(notes["worker"], key[1], "drop", key[2], calls, is_whole)
            else:
                dropped = [*notes.get("dropped", ()), *calls]
                task.metadata = {**(task.metadata or {}), NAME: {**notes, "dropped": dropped}}

    def _recall(self, client: str, key: Any) -> None:
        task = self._scheduler.tasks.get(key)
        if task is not None and "worker" not in _notes(task):
            task.metadata = {**(task.metadata or {}), NAME: {"recalled": True}}
            self._send(key[1], "recalled", key[2])

    def _report(self, worker: str, session: str, event: Any, stored: Any) -> None:
        if stored and worker not in self._scheduler.workers:
            return  # A retired worker still reports, but its values cannot be fetched.
        self._send(session, event[0], worker, *event[1:])
        if stored:
            sizes, client = dict(stored), self._clients.get(session)
            self._scheduler.update_data(who_has={key: [worker] for key in sizes}, nbytes=sizes, client=client)
            if client is None:
                self._scheduler.transitions(dict.fromkeys(sizes, "forgotten"), stimulus_id=NAME)

    def _send(self, session: str, *event: Any) -> None:
        # Not `log_event`: the scheduler would keep the last thousands of events, with the results in them.
        if session in self._clients:
            self._scheduler.client_send(self._clients[session], {"op": "event", "topic": session, "event": event})

    def _tell(self, worker: str, session: str, verb: str, *args: Any) -> None:
        if worker in self._scheduler.stream_comms:
            self._scheduler.worker_send(worker, {"op": TELL, "session": session, "verb": verb, "args": args})


def _notes(task: Any) -> dict[str, Any]:
    """Return what the relay knows about a task: the worker that has claimed it, or its cancelled calls."""
    notes: dict[str, Any] = (task.metadata or {}).get(NAME, {})
    return notes


def _session_of(task: Any) -> Any:
    return task.key[1:2] if isinstance(task.key, tuple) else None


def _described(worker: Any) -> tuple[str, str, int, dict[str, float]]:
    held = {name: float(amount) for name, amount in (worker.resources or {}).items() if amount > 0}
    return worker.address, str(worker.name), worker.nthreads, held


def _remove_handlers(server: Any) -> None:
    for handlers in (server.handlers, server.stream_handlers):
        for name in [name for name in handlers if name.startswith(NAME)]:
            del handlers[name]


def set_status(scheduler: Any, names: Collection[str], status: str) -> bool:
    """Set the status of workers on a scheduler of this process. Return whether they have tasks."""
    workers = [worker for worker in scheduler.workers.values() if str(worker.name) in names]
    for worker in workers:
        scheduler.handle_worker_status_change(status, worker, "mpreg-drains")
    return any(worker.processing for worker in workers)


# --- workers ---


class Worker:
    """A worker of Dask. Coroutines must run on its loop, and other methods can be called on any thread.

    Attributes:
        may_write: Whether files may be written to its folder. With `max-spill`, Dask must know all that is written.
        limit_bytes: Its memory limit. 0: it has none.
        fatal_bytes: The memory above which its nanny would end it. 0: there is no such limit.
    """

    def __init__(self, worker: Any) -> None:
        self._worker = worker
        self.name, self.folder, self.loop = str(worker.name), worker.local_directory, worker.loop.asyncio_loop
        self.may_write = hasattr(worker.data, "evict") and not worker.memory_manager.max_spill
        share = dask.config.get("distributed.worker.memory.terminate") if worker.nanny else 0
        self.limit_bytes = worker.memory_manager.memory_limit or 0
        self.fatal_bytes = int(self.limit_bytes * (share or 0))

    def count_too(self, further_bytes: Callable[[], int]) -> None:
        """Add to the memory by which Dask spills and pauses. Other versions of the agent may have done so."""
        before = self._worker.monitor.get_process_memory
        self._worker.monitor.get_process_memory = lambda: before() + further_bytes()

    def used_bytes(self) -> int:
        """Return the memory of the worker, with that of `count_too`."""
        return int(self._worker.monitor.get_process_memory())

    async def is_removed(self) -> bool:
        """Return whether the scheduler has removed the worker, as it does when that retires."""
        try:
            present = await asyncio.wait_for(getattr(self._worker.scheduler, USAGE)(), _LOOK_S)
        except OSError, ValueError:  # The scheduler or the relay has ended.
            return False
        return self._worker.address not in present

    def install(self, tell: Callable[..., None], items: Callable[..., Any], usage: Callable[[], Any]) -> None:
        """Add the handlers of the relay and of `fetch`, and a metric for each heartbeat."""
        self._worker.stream_handlers[TELL], self._worker.handlers[ITEMS] = tell, items
        self._worker.metrics = {**self._worker.metrics, USAGE: lambda _: usage()}

    def uninstall(self) -> None:
        """Undo `install`."""
        _remove_handlers(self._worker)
        self._worker.metrics = {name: metric for name, metric in self._worker.metrics.items() if name != USAGE}

    def variables(self) -> list[tuple[Any, Any]]:
        """Return the context variables that `distributed.get_worker` reads, with their values."""
        variable = getattr(sys.modules["distributed.worker"], "_worker_cvar", None)
        return [] if variable is None else [(variable, self._worker)]

    def current_task(self) -> Any:
        """Return the key of the task of this thread."""
        return self._worker.get_current_task()

    def is_executing(self, key: Any) -> bool:
        """Return whether a task is running, and is still wanted."""
        return getattr(self._worker.state.tasks.get(key), "state", None) == "executing"

    def get(self, key: Any) -> Any:
        """Return a value of this worker, or None. Must be called on the loop."""
        return self._worker.data.get(key)

    async def claim(self, key: Any, timeout_s: float | None) -> Any:
        """See `Relay._claim`."""
        return await getattr(self._worker.scheduler, CLAIM)(key=key, worker=self._worker.address, timeout_s=timeout_s)

    def report(self, session: str, event: tuple[Any, ...], data: dict[Any, Any]) -> None:
        """Send an event to a program, and give Dask values for it. It arrives before the end of the current tasks."""

        def send() -> None:
            if data:
                self._worker.update_data(data)
            sizes = tuple([(key, value.size_bytes) for key, value in data.items()])  # What a transfer costs.
            self._worker.batched_send({"op": REPORT, "session": session, "event": event, "stored": sizes})

        self._worker.loop.add_callback(send)

    async def fetch(self, session: str, wanted: Mapping[Any, Any], *, is_patient: bool = True) -> dict[Any, Any] | None:
        """Return values by key: those of this worker, or what the handler `items` of another one answers for them.

        Returns:
            None if one of them is being moved or was lost.

        Raises:
            TimeoutError: If another worker is silent, unless `is_patient`.
        """
        found = {key: value for key in wanted if (value := self.get(key)) is not None}
        asked: dict[str, list[Any]] = {}
        if others := [key for key in wanted if key not in found]:
            holders = await self._worker.scheduler.who_has(keys=others)
            for key in others:
                if not holders.get(key):
                    return None
                asked.setdefault(holders[key][0], []).append(key)
        for address, keys in asked.items():
            send = getattr(self._worker.rpc(address), ITEMS)
            if not is_patient:
                await asyncio.wait_for(send(session=session, wanted=[]), _SILENT_S)
            values = await self._while_held(send(session=session, wanted=[(k, wanted[k]) for k in keys]), address, keys)
            if values is None:
                return None
            found |= dict(zip(keys, values, strict=True))
        return found

    async def _while_held(self, question: Awaitable[Any], address: str, keys: list[Any]) -> Any:
        asking = asyncio.ensure_future(question)
        try:
            # A frozen worker never answers, and connecting to a dead one takes long to fail. Others may have copies.
            while not (await asyncio.wait((asking,), timeout=_LOOK_S))[0]:
                holders = await self._worker.scheduler.who_has(keys=keys)
                if not asking.done() and any(address not in holders.get(key, ()) for key in keys):
                    return None
            return asking.result()
        finally:
            asking.cancel()


class LocalWorker(distributed.Worker):
    """A worker in this process. Its end does not wait for functions, which would take up to 30 s."""

    def __init__(self, *args: Any, **options: Any) -> None:
        with dask.config.set(NO_PROFILER):
            super().__init__(*args, **options)

    async def close(self, **options: Any) -> Any:  # type: ignore[override]  # all callers use keywords
        options["executor_wait"] = False
        return await super().close(**options)


class LocalNanny(distributed.Nanny):
    """The process of a local worker. Its end does not wait for functions either, which would take 4 s."""

    async def kill(self, timeout: float = 5, reason: str = "nanny-kill") -> None:
        if self.process is not None:
            await self.process.kill(timeout, executor_wait=False, reason=reason)


# --- the client ---


def is_adaptive(where: Any) -> bool:
    """Return whether `adapt` was called for a cluster object, or for that of a client."""
    return getattr(getattr(where, "cluster", where), "_adaptive", None) is not None


def send_promptly(client: Any) -> None:
    """Let the messages of a client wait for BATCH_S."""
    client.scheduler_comm.interval = BATCH_S


def tell(client: Any, operation: str, **arguments: Any) -> None:
    """Send a message to the relay, after the tasks that have been submitted."""
    if client.status == "running":
        client._send_to_scheduler({"op": operation, **arguments})


async def done(future: Any) -> BaseException | None:
    """Wait until a future has ended, and return its exception. `distributed.wait` takes much longer."""
    while not future.done():
        await future._state.wait()
    return future._state.exception if future.status == "error" else None
