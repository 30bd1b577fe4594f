"""The part of a worker that serves programs. Each program is a *guest*, whose steps run in a child process.

A task of Dask claims its key, passes its calls and inputs to the child, and waits. Workers that are threads of the
program need no child. `session.py` is the other end in both cases.
"""

from __future__ import annotations

import asyncio
import hashlib
import importlib.util
import io
import json
import math
import multiprocessing
import os
import queue
import shutil
import socket
import sys
import tempfile
import threading
import time
import zipfile
import zlib
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from functools import partial
from importlib.machinery import EXTENSION_SUFFIXES
from itertools import count
from pathlib import Path
from types import FunctionType
from typing import Any

import cloudpickle
import dask.core
import distributed
import psutil
from distributed.protocol.serialize import to_serialize
from tblib import pickling_support  # type: ignore[import-untyped]  # Dask depends on it

from mpreg_lab.system.bare_children import BareChild
from mpreg_lab.system.memory_files import file_in_memory

from .held import RESERVE_BYTES, Folder, Held
from .internals import NAME, Worker, misfit
from .pipe import STARTED, Pipe

PACKAGE = "mpreg_lab"
COPY = f"{PACKAGE}_copy_"
"""How the names begin under which a worker imports the versions of this package that programs have."""
LIBRARIES = ("msgspec", "xxhash")
"""The libraries that a child needs besides those of Dask."""
UNAVAILABLE = "mpreg_lab: an upload is unavailable"
"""The answer to an order whose uploads cannot be fetched. The program then sends them with the order."""
_START_S = 60.0
"""How long a child may take to start, unless the worker has the variable MPREG_START_TIMEOUT."""
_READY_S = 5.0
"""How long a task waits until its guest is ready. It then returns without a claim, and is submitted again."""
_STUCK_S = 1.0
"""How long a cancelled step may go on. Its child is then ended, as soon as no other step runs there."""
_LATE_S = 0.5
"""How long after a timeout a child that has not reported it counts as blocked."""
_LEAVE_S = 3.0
"""How long a child may take to clean up."""
RETIRE_S = 5.0
"""How long the running steps of a retired worker may go on."""
_LOOK_S = 0.1
_PERSISTED_BYTES = 1_000_000_000
"""The most data that a result takes from the cluster. It must fit into one worker several times."""
_UPLOADED = (".py", ".zip", ".egg", ".pyz")
_CRASHED, _CANCELLED = "has crashed", "was ended to stop a cancelled step"
_BOOT = f"""
import json, sys
sys.path[:] = json.loads(open(0, "rb", buffering=0, closefd=False).readline())
try:
    from {PACKAGE}.cluster.dask_pool.child import main
except BaseException as error:
    print(f"{{type(error).__name__}}: {{error}}")
else:
    main()
"""

programs: dict[str, Callable[..., Any]] = {}
"""For the sessions that this process has opened, what creates their `Session`."""
_copying = threading.Lock()


class UnfitError(Exception):
    """A worker cannot run the steps of a program."""


class Guest:
    """One program on one worker, until its child ends. Methods can be called on any thread.

    Attributes:
        folder: None until it is opened. The next guest of the program takes it over.
        child: None: it has not been started, or the program is in this process.
        is_ready: Set when tasks need not wait any longer.
    """

    def __init__(self, host: Host, session: str, folder: Folder | None = None) -> None:
        self._host, self._worker, self._session = host, host.worker, session
        self.folder = folder
        self.child: BareChild | None = None
        self.is_ready = threading.Event()
        self._send: Callable[..., None] | None = None
        self._sender = ThreadPoolExecutor(1, "mpreg-tells")
        """For the loop, which must not wait while a step holds the GIL of the child."""
        self._lock = threading.Lock()
        self._inboxes: dict[int, Callable[[tuple[Any, ...]], object]] = {}
        """Those of tasks by their numbers, and of orders by negative ones. An empty message says that it is over."""
        self._orders = count(-1, -1)
        self._cancelled_s: dict[int, float] = {}
        self._prepared_s: dict[int, float] = {}
        """For the tasks that may have started: on the clock of the child, which its journal uses."""
        self._due_s: dict[int, float] = {}
        """For tasks with a timeout: when the child must have spoken of them again."""
        self._blocked_s: dict[int, float] = {}
        """When it was found not to have done so."""
        self._is_over = False
        self._why = ""
        """Why the child ends."""
        self._journal = ""
        self._reader: threading.Thread | None = None
        self._process: Any = None
        self._subprocesses: list[Any] = []
        self._shared_bytes = 0
        """What the sizes of these processes count more than once."""
        self.has_run = False
        self._told: tuple[Any, ...] = ()
        """The `_surroundings` that the child knows."""
        self._telling = threading.Lock()

    # --- its life ---

    async def open(self, needs: dict[str, str], archives: dict[str, bytes]) -> list[str]:
        """Start the session, unless packages must be sent first. Return these. Raises UnfitError or OSError."""
        folder = self.folder = self.folder or Folder(self._worker.folder)
        if missing := await asyncio.to_thread(_missing, needs, archives, folder.path / "site-packages"):
            return missing
        if self._is_over:
            raise UnfitError("the session has ended")
        if self._session in programs:
            self._send = programs[self._session](self._take, self._worker.variables()).take
        else:
            await asyncio.to_thread(self._start_child, folder.path)
        reserve_bytes = RESERVE_BYTES if self._worker.may_write else None
        key = bytes(multiprocessing.current_process().authkey)
        arguments = self._worker.name, str(folder.path), reserve_bytes, self._journal, key
        folder.has_disk, can_open = await self.order("open", *arguments)
        folder.has_shared_memory = can_open and not self._journal.startswith(str(folder.path))
        return []

    def _start_child(self, folder: Path) -> None:
        with self._lock:
            if self._is_over:
                raise UnfitError("the session has ended")
            self._told = _surroundings(self._worker.folder)
            child = self.child = BareChild(["-P", "-c", _BOOT, "mpreg_lab steps"])
        assert child.stdin is not None
        assert child.stdout is not None
        sent = [str(path) for path in [folder / "site-packages"] if path.is_dir()]
        with suppress(OSError):
            child.stdin.write(json.dumps([*sent, *self._told[1]]).encode() + b"\n")
            child.stdin.flush()
        _wait_for_start(child)
        try:
            descriptor, self._journal = file_in_memory("mpreg-dask")
        except OSError:
            self._journal = str(folder / f"journal-{child.pid}")
            descriptor = os.open(self._journal, os.O_CREAT | os.O_RDWR)
        pipe = Pipe(child.stdout, child.stdin)
        self._send = pipe.send
        self._reader = threading.Thread(
            target=self._read, args=(child, pipe, descriptor), name="mpreg-listens", daemon=True
        )
        self._reader.start()

    def _read(self, child: BareChild, pipe: Pipe, journal: int) -> None:
        while message := pipe.receive():
            self._take(*message)
            del message  # It can contain a value.
        with self._lock:
            self._why = self._why or _CRASHED
        child.close()
        with os.fdopen(journal, "rb") as file:
            if not self._is_over:
                why = "" if self._why is _CRASHED else self._why
                noted = zlib.compress(file.read(), 1), tuple(self._prepared_s.copy().items())
                if self.folder is not None:
                    self.folder.remove_unreported()
                self._host.replace(self._session, self)
                self._worker.report(self._session, ("ended", child.returncode, why, *noted), {})
        self._release()

    def _release(self) -> None:
        """Let all tasks and orders return."""
        with self._lock:
            self._is_over, inboxes = True, [*self._inboxes.values()]
        self.is_ready.set()
        for inbox in inboxes:
            inbox(())

    def _end_child(self, why: str) -> None:
        """End the child by force. The caller has the lock."""
        if self.child is not None and not self._why:
            self._why = why
            self.child.end()

    def _notice_end(self) -> None:
        """End the subprocesses of a child that has crashed. Its forks would keep its pipe open."""
        with self._lock:
            if self.child is not None and self.child.poll() is not None:
                self._end_child(_CRASHED)

    @property
    def is_used(self) -> bool:
        """Whether it cannot be opened any more."""
        return self._is_over or self._send is not None

    @property
    def is_busy(self) -> bool:
        """Whether steps are running."""
        return bool(self._prepared_s)

    async def retire(self) -> None:
        """Return the calls that have not begun to the program, and give the others some time to end."""
        self._tell(0, "retire")
        until_s = time.monotonic() + RETIRE_S
        while self.is_busy and time.monotonic() < until_s:  # noqa: ASYNC110  # threads end them
            await asyncio.sleep(_LOOK_S)
        self._worker.report(self._session, ("retired",), {})

    def give_up(self) -> None:
        """End the child at once. The files stay, because they can have results."""
        self._release()
        self._tell(0, "close")  # For a session in this process.
        with self._lock:
            self._end_child("was ended")

    def close(self) -> None:
        """Cancel all steps, end the child, and remove the files. Takes up to _LEAVE_S."""
        self._release()
        self._tell(0, "close")
        self._sender.shutdown(wait=False)
        if self._reader is not None:
            self._reader.join(_LEAVE_S)
        self.give_up()
        if self._reader is not None:
            self._reader.join(_LEAVE_S)
        if self.folder is not None:
            self.folder.close()

    def usage(self) -> tuple[float, int, int]:
        """Return the processor share, the memory that Dask does not count, and the size of the files."""
        cpu = 0.0
        self._notice_end()
        if self.child is not None and not self._why:
            with suppress(psutil.Error):
                child = self._process = self._process or psutil.Process(self.child.pid)
                cpu = child.cpu_percent()
                if self.is_busy or self._subprocesses:  # The search reads the list of all processes.
                    self._subprocesses = child.children(recursive=True)
        self._shared_bytes = 0
        if self._subprocesses and 0 < self._worker.limit_bytes < 4 * self.used_bytes():  # It takes long to find out.
            self._shared_bytes = _shared_bytes([self._process, *self._subprocesses])
        return cpu, 0 if self.is_busy else self.used_bytes(), 0 if self.folder is None else self.folder.size_bytes

    def used_bytes(self) -> int:
        """Return the memory of the child and its subprocesses, without mapped values."""
        if self._process is None or self._why:
            return 0
        return max(0, sum(map(_private_bytes, [self._process, *self._subprocesses])) - self._shared_bytes)

    def end_for_memory(self) -> None:
        """End the child, as the nanny ends a worker."""
        limit_mb = self._worker.fatal_bytes / 1e6
        with self._lock:
            self._end_child(f"was the largest when all exceeded the memory limit of the worker, {limit_mb:,.0f} MB")

    # --- messages ---

    def _take(self, number: int, verb: str, *args: Any) -> None:
        if verb == "event":
            assert self.folder is not None
            self._worker.report(self._session, args[0], {key: self.folder.take(value) for key, value in args[1]})
        elif verb == "due":
            self._expect_within(number, args[0])
        elif (inbox := self._inboxes.get(number)) is not None:
            inbox((verb, *args))

    def _expect_within(self, number: int, left_s: float | None) -> None:
        with self._lock:
            if left_s is not None and self.child is not None and number in self._prepared_s:
                self._due_s[number] = time.monotonic() + left_s + _LATE_S
                self._blocked_s.pop(number, None)

    def _tell(self, *message: Any) -> None:
        if self._send is not None:
            with suppress(RuntimeError):  # It was closed.
                self._sender.submit(self._send, *message)

    def _tell_surroundings(self) -> None:
        """Let the child follow changes in the worker. Can block."""
        if self.child is not None and self._send is not None:
            with self._telling:
                if (now := _surroundings(self._worker.folder)) != self._told:
                    self._send(0, "follow", self._told, now)
                    self._told = now

    def _expect(self, number: int, inbox: Callable[[tuple[Any, ...]], object]) -> bool:
        with self._lock:
            if self._send is None or self._is_over or self._why or number in self._inboxes:
                return False
            self._inboxes[number] = inbox
        return True

    async def order(self, verb: str, *args: Any) -> Any:
        """Await a method of the session. Raises ConnectionError if that has ended, and RuntimeError if it fails."""
        number, loop, inbox = next(self._orders), asyncio.get_running_loop(), asyncio.Queue[tuple[Any, ...]]()
        answer: tuple[Any, ...] = ()
        if self._expect(number, lambda message: loop.call_soon_threadsafe(inbox.put_nowait, message)):
            try:
                if verb != "open":  # Orders can import modules.
                    with suppress(RuntimeError):  # It was closed.
                        self._sender.submit(self._tell_surroundings)
                self._tell(number, "order", verb, args)
                answer = await inbox.get()
            finally:
                with self._lock:
                    del self._inboxes[number]
        if not answer:
            if verb == "await_end" and (self._send is None or self._why):
                return None  # There is no child in which a call could run.
            raise ConnectionError("the process of its steps has ended")
        if answer[0] == "error":
            raise RuntimeError(answer[1])
        if verb == "ready":
            self.is_ready.set()
        return answer[1]

    def drop(self, number: int, calls: Sequence[int], is_whole: bool) -> None:
        """Cancel calls of a task, or all of them."""
        with self._lock:
            if is_whole and number in self._inboxes:
                self._cancelled_s.setdefault(number, time.monotonic())
        if calls:
            self._tell(number, "drop", calls)

    async def items(self, wanted: Sequence[tuple[Any, Sequence[int]]], lists: list[Held]) -> list[Held]:
        """Return some items of each list, or the whole one if that is not possible."""
        if (folder := self.folder) is None or not self.is_ready.is_set():
            return lists
        lent = await asyncio.to_thread(lambda: [(each.number, folder.lend(each)) for each in lists])
        try:
            found = await self.order("items", lent, [positions for _, positions in wanted])
        except ConnectionError:
            return lists
        return [whole if some is None else folder.take(some) for whole, some in zip(lists, found, strict=True)]

    # --- on the thread of a task ---

    def run(self, key: Any, frame: Any, inputs: list[Held], lists: list[tuple[Any, Any]]) -> None:
        """Execute calls, unless they have been claimed before or cannot be executed here."""
        number, inbox = key[2], queue.SimpleQueue[tuple[Any, ...]]()
        if not self.is_ready.wait(_READY_S) or self.folder is None or (fetched := self._fetch(key, lists)) is None:
            return
        inputs = [*fetched, *inputs]  # Their files must stay until the end.
        lent = [(each.number, self.folder.lend(each)) for each in inputs]
        if self._send is None or not self._expect(number, inbox.put):
            return
        try:
            self._tell_surroundings()
            self._send(number, "prepare", key, frame, lent)
            answer = self._next(number, inbox)
            with self._lock:
                if is_prepared := answer[:1] == ("prepared",) and not self._why:
                    self._prepared_s[number] = answer[1]
                    self.has_run = True
            if is_prepared:
                self._execute(key, inbox, self._send, answer[2])
            elif answer[:1] == ("failed",):  # The program gives up after some tries.
                raise OSError(answer[1])
            elif not answer and self._why not in ("", _CANCELLED):
                raise OSError(f"the process of the steps {self._why} when it received the task")
        finally:
            with self._lock:
                del self._inboxes[number]
                for times_s in (self._cancelled_s, self._prepared_s, self._due_s, self._blocked_s):
                    times_s.pop(number, None)

    def _fetch(self, task: Any, lists: list[tuple[Any, Any]]) -> list[Held] | None:
        """Return the items that a task uses of large lists. As its inputs, Dask would move the whole lists."""
        if not lists:
            return []
        wanted: dict[Any, list[int]] = {}
        for key, positions in lists:  # A result of an earlier run can have several names.
            wanted.setdefault(key, []).extend(positions)
        fetching = asyncio.run_coroutine_threadsafe(self._worker.fetch(self._session, wanted), self._worker.loop)
        while not wait((fetching,), _LOOK_S).done:
            if self._is_over or not self._worker.is_executing(task):
                fetching.cancel()
                return None
        return None if (found := fetching.result()) is None else [found[key] for key, _ in lists]

    def _execute(
        self, key: Any, inbox: queue.SimpleQueue[tuple[Any, ...]], send: Callable[..., None], timeout_s: float | None
    ) -> None:
        answer = False
        try:
            answer = asyncio.run_coroutine_threadsafe(self._worker.claim(key, timeout_s), self._worker.loop).result()
        finally:
            send(key[2], "start", None if isinstance(answer, bool) else answer)
        if answer is True:
            raise distributed.Reschedule
        self._expect_within(key[2], timeout_s)
        while (message := self._next(key[2], inbox))[:1] not in ((), ("end",)):
            if message[0] == "secede":
                distributed.secede()  # type: ignore[no-untyped-call]  # it has no hints
            elif message[0] == "cancelled":  # Only such calls are left.
                self.drop(key[2], (), is_whole=True)
            else:
                send(key[2], "called", _call_plainly(message[1], partial(self._copy_package, *message[2:])))

    def _copy_package(self, name: str, source: str) -> None:
        """Let the worker import the child's version of this package by another name, so that versions do not clash.

        Args:
            name: Empty: the call does not need it.
        """
        assert self.folder is not None
        with _copying:
            if not name or importlib.util.find_spec(name) is not None:
                return
            # Not in the folder of the session: the modules stay imported when that has ended.
            target = Path(tempfile.mkdtemp(prefix=COPY, dir=self.folder.path.parent), "site-packages")
            for file in Path(source).rglob("*.py"):
                copy = target / name / file.relative_to(source)
                copy.parent.mkdir(parents=True, exist_ok=True)
                copy.write_bytes(file.read_bytes().replace(PACKAGE.encode(), name.encode()))
            for library in LIBRARIES:
                if _folder_of(library) is None and (sent := self.folder.path / "site-packages" / library).is_dir():
                    shutil.copytree(sent, target / library)
            sys.path.append(str(target))

    def _next(self, number: int, inbox: queue.SimpleQueue[tuple[Any, ...]]) -> tuple[Any, ...]:
        """Wait for a message, and watch the child meanwhile."""
        while True:
            with suppress(queue.Empty):
                return inbox.get(timeout=_STUCK_S / 4)
            self._notice_end()
            self._report_if_blocked(number)
            with self._lock:
                due_s = time.monotonic() - _STUCK_S
                given_up_s = self._blocked_s | self._cancelled_s
                if self._prepared_s and all(given_up_s.get(each, due_s) < due_s for each in self._prepared_s):
                    self._end_child(_CANCELLED)

    def _report_if_blocked(self, number: int) -> None:
        """Send the journal of a child that cannot keep a timeout, because a call holds its GIL. It names the call."""
        if self._due_s.get(number, math.inf) > time.monotonic() or number in self._cancelled_s:
            return
        journal = b""
        with suppress(OSError):
            journal = Path(self._journal).read_bytes()
        with self._lock:
            if self._due_s[number] > time.monotonic() or self._why:  # It has gone on meanwhile, or has ended.
                return
            del self._due_s[number]
            self._blocked_s[number] = time.monotonic()
            self._worker.report(self._session, ("blocked", number, zlib.compress(journal, 1)), {})


def _private_bytes(process: Any) -> int:
    try:
        memory = process.memory_info()
    except psutil.Error:
        return 0
    return int(memory.rss - getattr(memory, "shared", 0))


def _shared_bytes(processes: list[Any]) -> int:
    """Return how much `_private_bytes` counts too often, because forks share the pages of their parent."""
    total = 0
    for process in processes:
        with suppress(psutil.Error, AttributeError):  # Only Linux has the proportional size.
            total += max(0, _private_bytes(process) - process.memory_full_info().pss)
    return total


def _call_plainly(call: Any, prepare: Callable[[], None]) -> Any:
    """Make a call as a plain task does. Return whether it has raised, and its outcome; as bytes if it came as such."""
    is_packed, classes = not callable(call), ()
    try:
        if is_packed:
            prepare()
            call, classes = cloudpickle.loads(call)
        outcome = False, call()
        return _Outcome(classes).packed(outcome) if is_packed else outcome
    except BaseException as error:  # noqa: BLE001  # user code
        if not is_packed:
            return True, error
        with suppress(Exception):
            pickling_support.install(error)  # As Dask does, to keep the traceback.
            return _Outcome(classes).packed((True, error))
        return _Outcome(()).packed((True, RuntimeError(repr(error))))


class _Outcome(cloudpickle.Pickler):  # type: ignore[misc]  # it has no hints
    """Pickles the classes that came with a call as their positions, and ours by name. See `in_worker.py`.

    A collection that the call has persisted takes its data along, which Dask would drop when the call has returned.

    Args:
        data: The results of its futures, by the addresses of these objects.
    """

    def __init__(self, classes: Sequence[type], data: dict[int, Any] | None = None) -> None:
        self._file, self._positions = io.BytesIO(), {id(kind): at for at, kind in enumerate(classes)}
        self._classes, self._data = classes, data or {}
        self._collections: list[Any] = []
        self._futures: list[Any] = []
        """Those of a client in this worker. Those that came with the call have none."""
        super().__init__(self._file)

    def reducer_override(self, value: Any) -> Any:
        if type(value) is distributed.Future and value.client is not None:
            if id(value) in self._data:
                return tuple, ([dask.core.literal(self._data[id(value)])],)  # type: ignore[no-untyped-call]  # A task.
            self._futures.append(value)
        elif hasattr(type(value), "__dask_postpersist__"):
            self._collections.append(value)
        return super().reducer_override(value)

    def persistent_id(self, value: Any) -> int | str | None:
        is_ours = isinstance(value, type | FunctionType) and str(value.__module__).startswith(COPY)
        if is_ours and "<" not in value.__qualname__:
            _, dot, module = value.__module__.partition(".")
            return f"{PACKAGE}{dot}{module}:{value.__qualname__}"
        return self._positions.get(id(value))

    def packed(self, outcome: tuple[bool, Any]) -> bytes:
        self.dump(outcome)
        if self._futures and self._collections and not self._data:
            inside = _Outcome(self._classes)
            inside.dump(self._collections)
            if inside._futures:
                return _Outcome(self._classes, _data_of(inside._futures)).packed(outcome)
        return self._file.getvalue()


def _data_of(futures: list[Any]) -> dict[int, Any]:
    """Return the results of futures, by the addresses of these objects."""
    with distributed.worker_client() as client:  # Their tasks may need the slot of this one.
        distributed.wait(futures)  # type: ignore[no-untyped-call]  # it has no hints
        keys = [future.key for future in futures if future.status == "finished"]
        if keys and (size_bytes := sum(client.nbytes(keys).values())) > _PERSISTED_BYTES:
            raise MemoryError(
                f"the step has persisted {size_bytes / 1e9:.1f} GB, which is too much for its result. Return the "
                "collection without persist(), and persist it in a plain cell"
            )
        return dict(zip(map(id, futures), client.gather(futures), strict=True))


def _surroundings(folder: str) -> tuple[Any, ...]:
    """Return the directory, the import path, the environment and the uploaded modules of this worker."""
    directory, uploads = "/", []
    with suppress(OSError):
        directory = str(Path.cwd())
        with os.scandir(folder) as entries:
            uploads = [(each.path, each.stat().st_mtime_ns) for each in entries if each.name.endswith(_UPLOADED)]
    return directory, [entry or directory for entry in map(str, sys.path)], [*os.environ.copy().items()], uploads


class Host(distributed.WorkerPlugin):
    """The guests of a worker. As a plugin, it also brings the agent to workers before their first task."""

    def setup(self, worker: Any) -> None:
        self.problem = misfit({"worker": worker})
        self._guests: dict[str, Guest] = {}
        self._closed: deque[str] = deque(maxlen=1000)
        """The sessions that have ended. Their tasks, and the order to open them, may still arrive."""
        self._closing: set[asyncio.Future[None]] = set()
        if not self.problem:
            self.worker = Worker(worker)
            self.worker.install(self._tell, self._items, self._usage)
            self.worker.count_too(self._busy_bytes)

    async def teardown(self, worker: Any) -> None:
        if not self.problem:
            if any(guest.has_run for guest in self._guests.values()) and await self.worker.is_removed():
                await asyncio.gather(*[guest.retire() for guest in self._guests.values()])
            for session in list(self._guests):
                self._tell(session, "close", ())
            await asyncio.gather(*self._closing)
            self.worker.uninstall()

    def guest(self, session: str) -> Guest | None:
        """Return the guest of a session. None: the session has ended, or Dask does not fit."""
        if (found := self._guests.get(session)) is None and not self.problem and session not in self._closed:
            return self._guests.setdefault(session, Guest(self, session))
        return found

    async def unused_guest(self, session: str) -> Guest | None:
        """Like `guest`, but replace one that has been opened before: the program tries again after a failure."""
        if (guest := self.guest(session)) is not None and guest.is_used:
            self._guests[session] = Guest(self, session, guest.folder)
            await asyncio.to_thread(guest.give_up)
        return self.guest(session)

    def replace(self, session: str, guest: Guest) -> None:
        """Let further tasks wait until the program has opened its session again."""

        def replace() -> None:
            if self._guests.get(session) is guest:
                self._guests[session] = Guest(self, session, guest.folder)

        self.worker.loop.call_soon_threadsafe(replace)

    def _tell(self, session: str, verb: str, args: Any) -> None:
        if verb == "drop" and session in self._guests:
            self._guests[session].drop(*args)
        elif verb == "close":
            self._closed.append(session)
            if (guest := self._guests.pop(session, None)) is not None:
                closing = asyncio.ensure_future(asyncio.to_thread(guest.close))
                self._closing.add(closing)
                closing.add_done_callback(self._closing.discard)

    async def _items(self, session: str, wanted: Any) -> Any:
        lists = [self.worker.get(key) for key, _ in wanted]
        if None in lists or (guest := self.guest(session)) is None:
            return None
        are_whole = all(positions is None for _, positions in wanted)
        return [*map(to_serialize, lists if are_whole else await guest.items(wanted, lists))]

    async def uploads(self, session: str, given: Sequence[Any]) -> list[Held] | None:
        """Return values that are given by their keys, or as lists of parts. None: they cannot be fetched now."""
        if all(isinstance(each, list) for each in given):
            return [*map(Held, given)]
        try:
            found = await self.worker.fetch(session, dict.fromkeys(given), is_patient=False)
        except OSError:
            return None
        return None if found is None else [found[key] for key in given]

    def _busy_bytes(self) -> int:
        """Return the memory for which Dask spills and pauses. For an idle child, it would never resume."""
        return sum(guest.used_bytes() for guest in [*self._guests.values()] if guest.is_busy)

    def _usage(self) -> tuple[float, ...]:
        """Return the sums of `Guest.usage`. If all processes together exceed the limit, end the largest child."""
        guests = [*self._guests.values()]
        cpu, idle_bytes, file_bytes = map(sum, zip((0.0, 0, 0), *[guest.usage() for guest in guests], strict=True))
        # A child that has run nothing would be replaced by one of the same size.
        grown = [guest for guest in guests if guest.has_run and guest.used_bytes()]
        if grown and 0 < self.worker.fatal_bytes < self.worker.used_bytes() + idle_bytes:
            max(grown, key=Guest.used_bytes).end_for_memory()
        return cpu, idle_bytes, file_bytes


# --- what programs call ---


def run(frame: Any, inputs: list[Held], lists: str) -> None:
    """Execute calls as a task. Their outcomes and results are reported, not returned.

    Args:
        lists: Keys, and the positions of the items that the calls use. As JSON, in which Dask finds no keys.
    """
    host: Any = distributed.get_worker().plugins[NAME]
    if not host.problem and (guest := host.guest((key := host.worker.current_task())[1])) is not None:
        guest.run(key, frame, inputs, [(tuple(key), positions) for key, positions in json.loads(lists)])


async def call(session: str, verb: str, *args: Any, dask_worker: Any) -> Any:
    """See `Guest.order`."""
    if (guest := dask_worker.plugins[NAME].guest(session)) is None:
        raise ConnectionError("the session has ended")
    return await guest.order(verb, *args)


async def call_with(session: str, uploads: Sequence[Any], verb: str, *args: Any, dask_worker: Any) -> Any:
    """Like `call`, with uploads as the first argument of the order. See `Host.uploads`."""
    host = dask_worker.plugins[NAME]
    if (guest := host.guest(session)) is None or guest.folder is None:
        raise ConnectionError("the session has ended")
    if (values := await host.uploads(session, uploads)) is None:
        return UNAVAILABLE
    lent = [await asyncio.to_thread(guest.folder.lend, value) for value in values]
    return await guest.order(verb, lent, *args)


async def excerpt(session: str, key: Any, rows: tuple[int, int, str], dask_worker: Any) -> Any:
    """Return the part of a value that a view shows. None: this worker does not have it, or its guest is not ready."""
    host = dask_worker.plugins[NAME]
    guest, held = host.guest(session), host.worker.get(key)
    if held is None or guest is None or guest.folder is None or not guest.is_ready.is_set():
        return None
    return await guest.order("excerpt", (held.number, await asyncio.to_thread(guest.folder.lend, held)), *rows)


async def empty_copies(session: str, keys: Sequence[Any], dask_worker: Any) -> list[tuple[Any, Any]]:
    """Return the keys of those values that this worker has, each with its packed `empty_copy`."""
    host = dask_worker.plugins[NAME]
    guest, found = host.guest(session), []
    for key in keys if guest is not None and guest.is_ready.is_set() else ():
        if (held := host.worker.get(key)) is not None:
            found.append((key, await guest.order("empty_copy", await asyncio.to_thread(guest.folder.lend, held))))
    return found


async def open_session(
    session: str, uploads: Sequence[Any], needs: dict[str, str], names: list[str], dask_worker: Any
) -> Any:
    """Begin a session on a worker.

    Args:
        needs: What `environment` returns in the program, and the digest of its package.
        uploads, names: The archives of the packages to unpack first. See `Host.uploads`.

    Returns:
        The name of the machine, the packages that must be sent first, why the worker cannot run steps, and whether it
        has a memory limit that nothing enforces for its children.
    """
    while (host := dask_worker.plugins.get(NAME)) is None:  # noqa: ASYNC110  # The worker is still joining.
        await asyncio.sleep(_LOOK_S)
    if (values := await host.uploads(session, uploads)) is None:
        return UNAVAILABLE
    archives = {name: bytes(value.parts()[-1]) for name, value in zip(names, values, strict=True)}
    if (guest := await host.unused_guest(session)) is None:
        return socket.gethostname(), [], host.problem or "the session has ended", False
    try:
        missing = await guest.open(needs, archives)
    except (UnfitError, OSError, RuntimeError) as error:
        await asyncio.to_thread(guest.close if host.guest(session) is None else guest.give_up)
        return socket.gethostname(), [], str(error), False
    is_unguarded = guest.child is not None and host.worker.limit_bytes > 0 and not host.worker.fatal_bytes
    return socket.gethostname(), missing, "", is_unguarded


def _wait_for_start(child: BareChild) -> None:
    """Raise UnfitError if a child ends or takes too long. It is then closed."""
    assert child.stdout is not None
    limit_s = _START_S
    with suppress(KeyError, ValueError):
        limit_s = float(os.environ["MPREG_START_TIMEOUT"])
    until_s = time.monotonic() + limit_s
    timer = threading.Timer(limit_s, child.end)
    timer.daemon = True
    timer.start()
    last = b""
    try:
        while line := child.stdout.readline():
            if line.endswith(STARTED):
                return
            last = line
    finally:
        timer.cancel()
    child.close()
    if time.monotonic() >= until_s:
        raise UnfitError(
            f"its child process did not start within {limit_s:g} s. It may be waiting for a slow file system, or code "
            "that runs when Python starts. To wait longer, set MPREG_START_TIMEOUT on the worker"
        )
    why = last.decode(errors="replace").strip() or f"exit code {child.returncode}"
    raise UnfitError(f"it cannot import {PACKAGE} ({why}). Install it: pip install mpreg-lab")


def _missing(needs: dict[str, str], archives: dict[str, bytes], target: Path) -> list[str]:
    """Return the packages that a child would lack, unless they are among the archives. These are unpacked.

    Args:
        target: The folder for packages. Its name marks them as libraries.
    """
    here = environment()
    if here["python"] != needs["python"]:
        raise UnfitError(
            f"it has Python {here['python']}, and the notebook has {needs['python']}. Functions are sent as bytecode, "
            "so use the same version"
        )
    if target.is_dir():
        return []
    missing = [name for name in LIBRARIES if name in needs and _folder_of(name) is None]
    if missing and here["platform"] != needs["platform"]:
        raise UnfitError(
            f"it lacks {' and '.join(missing)}, which {PACKAGE} needs, and has another platform than the notebook. "
            f"Install there: pip install {' '.join(missing)}"
        )
    if (installed := _folder_of(PACKAGE)) is None or digest_of(installed) != needs[PACKAGE]:
        missing.append(PACKAGE)
    if not archives.keys() >= {*missing}:
        return missing
    for name in missing:
        zipfile.ZipFile(io.BytesIO(archives[name])).extractall(target)
    return []


def environment() -> dict[str, str]:
    """Return what must be equal for bytecode, and for compiled modules."""
    # Not from `sysconfig`: in Python 3.11, it answers None while another thread asks for the first time.
    return {"python": "{}.{}".format(*sys.version_info), "platform": max(EXTENSION_SUFFIXES, key=len)}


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
