"""What the scheduler and the workers of Dask run before they have mpreg_lab, which the scheduler never needs.

This module is sent as source text, so that it also works with other versions of Python. It must only import the
standard library and `distributed`. Each program has a *session*, whose id is the second part of all its keys.
"""

from __future__ import annotations

import asyncio
import hashlib
import importlib
import importlib.util
import io
import socket
import sys
import sysconfig
import tempfile
import zipfile
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import distributed
from distributed.protocol.serialize import dask_deserialize, dask_serialize, to_serialize

NAME = __name__
"""Differs between versions of this module, which can share a cluster."""
OPEN, CLAIM, USAGE, REPORT, TELL, DROP, RECALL, SPILL, ITEMS, GO_ON = (
    f"{NAME}_{verb}"
    for verb in ("open", "claim", "usage", "report", "tell", "drop", "recall", "spill", "items", "go_on")
)
PACKAGE = "mpreg_lab"
DISK_BYTES = f"{PACKAGE}_disk_bytes"
"""The metric of a worker for the values that it has written to disk without Dask."""
LIBRARIES = ("msgspec", "xxhash")
"""The libraries that a worker needs besides those of Dask."""
READY_S = 5.0
"""How long a task waits until its worker is ready. It then returns without a claim, and is submitted again."""
BATCH_S = 0.001
"""How long messages between a program and the scheduler wait for others. With Dask's 10 ms, limits are not used up."""


class Relay(distributed.SchedulerPlugin):
    """Lets each task start once, and passes messages between programs and workers in order."""

    def start(self, scheduler: Any) -> None:  # type: ignore[override]  # it need not be async
        self._scheduler = scheduler
        self._clients: dict[str, str] = {}
        scheduler.handlers.update({OPEN: self._open, CLAIM: self._claim, USAGE: self._usage})
        told = {REPORT: self._report, DROP: self._drop, RECALL: self._recall, SPILL: self._spill, GO_ON: self._go_on}
        scheduler.stream_handlers.update(told)

    def add_worker(self, scheduler: Any, worker: str) -> None:
        for session in self._clients:
            self._send(session, "joined", _described(scheduler.workers[worker]))

    def remove_worker(self, scheduler: Any, worker: str, **_: Any) -> None:
        for session in self._clients:
            self._send(session, "left", worker)

    def remove_client(self, scheduler: Any, client: str) -> None:
        for session in [session for session, owner in self._clients.items() if owner == client]:
            del self._clients[session]
            for worker in list(scheduler.workers):
                self._tell(worker, session, "close")

    def valid_workers_downscaling(self, scheduler: Any, workers: list[Any]) -> list[Any]:
        """Keep workers with running steps when an adaptive cluster shrinks. Dask cannot repeat these steps."""
        return [worker for worker in workers if not any("worker" in _notes(task) for task in worker.processing)]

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
            used, mapped = each.memory, each.metrics.get(DISK_BYTES, 0)
            results = max(0, used.managed - mapped), used.spilled + mapped
            found[address] = each.metrics.get("cpu", 0.0), used.process, each.memory_limit or 0, *results
        return found

    def _claim(self, key: Any, worker: str) -> list[int] | bool:
        """Return the cancelled calls of a task that may start, False if it must not, True if it must run elsewhere."""
        task = self._scheduler.tasks.get(key)
        on = None if task is None else task.processing_on
        if on is None or on.address != worker or {"worker", "recalled"} & _notes(task).keys():
            return False
        if on.status.name.startswith("closing"):
            return True
        task.metadata = {**(task.metadata or {}), NAME: {**_notes(task), "worker": worker}}
        self._send(key[1], "started", key[2], worker)
        return list(_notes(task).get("dropped", ()))

    def _drop(self, client: str, tasks: Any) -> None:
        for key, calls in tasks:
            task = self._scheduler.tasks.get(key)
            if task is None:
                continue
            notes = _notes(task)
            if "worker" in notes:
                self._tell(notes["worker"], key[1], "drop", key[2], calls)
            else:
                task.metadata = {**(task.metadata or {}), NAME: {**notes, "dropped": calls}}

    def _recall(self, client: str, key: Any) -> None:
        task = self._scheduler.tasks.get(key)
        if task is not None and "worker" not in _notes(task):
            task.metadata = {**(task.metadata or {}), NAME: {"recalled": True}}
            self._send(key[1], "recalled", key[2])

    def _spill(self, client: str, keys: Any) -> None:
        for key in keys:
            task = self._scheduler.tasks.get(key)
            for worker in () if task is None else task.who_has or ():
                self._tell(worker.address, key[1], "spill", key)

    def _go_on(self, client: str, session: str, tasks: Any) -> None:
        for worker, number in tasks:
            self._tell(worker, session, "go_on", number)

    def _report(self, worker: str, session: str, event: Any, stored: Any) -> None:
        if worker not in self._scheduler.workers:
            return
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


def _described(worker: Any) -> tuple[str, str, int, list[str]]:
    held = [name for name, amount in (worker.resources or {}).items() if amount > 0]
    return worker.address, str(worker.name), worker.nthreads, sorted(held)


class OnDisk:
    """A value of a worker that is in a file. Dask counts it as small. Other processes receive the list of its parts."""

    def __init__(self, read: Callable[[], list[bytes | memoryview]], size_bytes: int) -> None:
        self.read, self.size_bytes = read, size_bytes


dask_serialize.register(OnDisk, lambda value: ({}, value.read()))  # type: ignore[no-untyped-call]  # it has no hints
dask_deserialize.register(OnDisk, lambda _, parts: [memoryview(part) for part in parts])  # type: ignore[no-untyped-call]


class Sessions(distributed.WorkerPlugin):
    """The sessions of a worker. As a plugin, it also brings this module to workers before their first task."""

    def setup(self, worker: Any) -> None:
        _sessions_of(worker)

        def tell(session: str, verb: str, args: Any) -> None:
            opening = _sessions_of(worker).get(session)
            if verb == "close":
                _sessions_of(worker)[session] = _CLOSED  # The order to open it may still arrive.
            if opening is not None and opening is not _CLOSED:
                opening.add_done_callback(lambda _: opening.result() and getattr(opening.result(), verb)(*args))

        async def items(session: str, run: str, wanted: Any) -> Any:
            """See `items.fetch_items`. A worker that cannot run steps may still have lists, and sends all of them."""
            if any(key not in worker.data for key, _ in wanted):
                return None
            values = [worker.data[key] for key, _ in wanted]
            opening = _sessions_of(worker).get(session, _CLOSED)
            if opening.done() and opening.result() is not None:
                values = await asyncio.to_thread(opening.result().items, run, wanted, values)
            return [*map(to_serialize, values)]

        worker.stream_handlers[TELL], worker.handlers[ITEMS] = tell, items

    def teardown(self, worker: Any) -> None:
        for session in list(_sessions_of(worker)):
            worker.stream_handlers[TELL](session, "close", ())


_CLOSED: Future[Any] = Future()
_CLOSED.set_result(None)


def _sessions_of(worker: Any) -> dict[str, Future[Any]]:
    """Return the sessions of a worker by id. The result of a future is None if the worker cannot run steps."""
    sessions: dict[str, Future[Any]] = vars(worker).setdefault(NAME, {})
    return sessions


def run(frame: Any, inputs: list[Any]) -> None:
    """Execute a chain of calls as a task. Its outcomes and results are reported, not returned."""
    worker = distributed.get_worker()
    key: Any = worker.get_current_task()
    opening = _sessions_of(worker).setdefault(key[1], Future())
    try:
        session = opening.result(READY_S)
    except TimeoutError:
        return
    if session is not None:
        session.run(key, frame, inputs)


async def call(session: str, verb: str, *args: Any, dask_worker: Any) -> Any:
    """Await a method of a session."""
    return await _sessions_of(dask_worker)[session].result(0).call(verb, *args)


async def open_session(session: str, needs: dict[str, str], archives: dict[str, bytes], dask_worker: Any) -> Any:
    """Begin a session on a worker.

    Args:
        needs: What `environment` returns in the program, and the digest of its package.
        archives: Packages to unpack first, by name.

    Returns:
        The name of the machine, the packages that must be sent first, and why the worker cannot run steps.
    """
    opening = _sessions_of(dask_worker).setdefault(session, Future())
    if opening is _CLOSED:
        return socket.gethostname(), [], "the session has ended"
    opened, problem = None, ""
    try:
        if missing := _missing(needs, archives, dask_worker.local_directory):
            return socket.gethostname(), missing, ""
        module = await asyncio.to_thread(importlib.import_module, f"{PACKAGE}.cluster.dask_pool.worker")
        opened = await module.WorkerSession.open(session, dask_worker, sys.modules[NAME])
    except _UnfitError as error:
        problem = str(error)
    except Exception as error:  # noqa: BLE001  # an import can raise anything, and the worker must stay in its cluster
        problem = f"it cannot import {PACKAGE} ({type(error).__name__}: {error}). Install it: pip install mpreg-lab"
    opening.set_result(opened)
    return socket.gethostname(), [], problem


class _UnfitError(Exception):
    """A worker cannot run the steps of a program."""


def _missing(needs: dict[str, str], archives: dict[str, bytes], folder: str) -> list[str]:
    """Return the packages that this process lacks, unless they are among the archives. These are unpacked."""
    here = environment()
    if here["python"] != needs["python"]:
        raise _UnfitError(
            f"it has Python {here['python']}, and the notebook has {needs['python']}. Functions are sent as bytecode, "
            "so use the same version"
        )
    missing = [name for name in LIBRARIES if name in needs and _folder_of(name) is None]
    if missing and here["platform"] != needs["platform"]:
        raise _UnfitError(
            f"it lacks {' and '.join(missing)}, which {PACKAGE} needs, and has another platform than the notebook. "
            f"Install there: pip install {' '.join(missing)}"
        )
    installed = _folder_of(PACKAGE)
    if installed is None or digest_of(installed) != needs[PACKAGE]:
        if sys.modules.get(PACKAGE) is not None:
            raise _UnfitError(
                f"it has imported another version of {PACKAGE} than the notebook, from {installed}. Restart the worker"
            )
        missing.append(PACKAGE)
    if not missing or not archives.keys() >= {*missing}:
        return missing
    # The name of the folder marks its modules as libraries.
    target = Path(tempfile.mkdtemp(dir=folder), "site-packages")
    for name in missing:
        zipfile.ZipFile(io.BytesIO(archives[name])).extractall(target)
    sys.path.insert(0, str(target))
    importlib.invalidate_caches()
    return []


def environment() -> dict[str, str]:
    """Return what must be equal for bytecode, and for compiled modules."""
    return {"python": "{}.{}".format(*sys.version_info), "platform": str(sysconfig.get_config_var("EXT_SUFFIX"))}


def _folder_of(package: str) -> Path | None:
    spec = importlib.util.find_spec(package)
    return None if spec is None or spec.origin is None else Path(spec.origin).parent


def digest_of(package: Path) -> str:
    """Return a digest of the source of a package. Versions between two releases have the same number."""
    digest = hashlib.sha256()
    for name in sorted(file.relative_to(package).as_posix() for file in package.rglob("*.py")):
        digest.update(name.encode() + (package / name).read_bytes().replace(b"\r\n", b"\n"))
    return digest.hexdigest()


def archive_of(package: str) -> bytes:
    """Return the modules of a package as a zip file."""
    folder, content = _folder_of(package), io.BytesIO()
    assert folder is not None
    with zipfile.ZipFile(content, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as archive:
        for file in folder.rglob("*"):
            if file.suffix in (".py", ".so", ".pyd"):
                archive.write(file, file.relative_to(folder.parent))
    return content.getvalue()
