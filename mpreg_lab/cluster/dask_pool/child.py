"""The main program of the process in which the steps of one program run on a Dask worker. It never imports Dask.

It is prepared like a node process. But it has the directory, environment and import path of its worker, except for what
the program has changed since it created its cluster.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import mmap
import os
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.cluster.launcher import Location
from mpreg_lab.engine.calling.usage import measure_process
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings import pools
from mpreg_lab.engine.settings.process_settings import Follower
from mpreg_lab.engine.step_log import outlet
from mpreg_lab.engine.subprocesses import capture_subprocesses
from mpreg_lab.engine.tracking import refuse_relative_paths
from mpreg_lab.errors import ClusterError, MpregError
from mpreg_lab.node.execution import journal
from mpreg_lab.node.execution.module_copies import modules
from mpreg_lab.node.execution.process_state import ProcessState
from mpreg_lab.step_context import current_step
from mpreg_lab.system import children, interrupts
from mpreg_lab.system.environment import key_of
from mpreg_lab.system.machine import return_freed_memory, tune_memory_for_steps
from mpreg_lab.values.adapters import distributed as persisted
from mpreg_lab.values.inspection.libraries import own_modules
from mpreg_lab.values.inspection.module_sources import Source
from mpreg_lab.values.packing.main_module import stand_in_for_main
from mpreg_lab.values.packing.module_state import Place

from . import in_worker
from .agent.pipe import STARTED, Pipe
from .directories import ANYWHERE, REMEDY, is_same, mark_of
from .own_modules import ProgramFinder
from .read_variables import ReadVariables
from .session import Post, Session, _Task
from .written_files import WrittenFiles

_LOOK_S = 0.5
_CLEAN_UP_S = 2.5
_OF_THE_NANNY = "MALLOC_TRIM_THRESHOLD_"
"""Dask sets it to measure a worker, and it makes each new array slow. A child returns its memory when it is idle."""


def main() -> None:
    """Serve the worker over stdin and stdout, until it closes the session or ends."""
    incoming, outgoing = children.take_pipes()
    children.end_with_parent()
    interrupts.hold_back()
    stand_in_for_main()
    threshold = os.environ.pop(_OF_THE_NANNY, None)
    tune_memory_for_steps()
    if threshold is not None:
        os.environ[_OF_THE_NANNY] = threshold
    program.is_here = False
    pools.send_code()
    capture_subprocesses()
    measure_process()
    pipe = Pipe(os.fdopen(incoming, "rb"), os.fdopen(outgoing, "wb"))
    session, inbox = ChildSession(pipe.send), runtime.SimpleQueue[tuple[Any, ...]]()
    persisted.call_in_worker = session.compute_in_worker
    outlet.open(lambda line: session.send(("logged", line)))

    def listen() -> None:
        while message := pipe.receive():
            if message[1:3] == ("order", "source"):
                session.take(*message)  # An import waits for it with the lock of all imports, which others may need.
            else:
                inbox.put(message)
            del message  # It can contain values.
        children.end_at_once()

    os.write(outgoing, STARTED)
    runtime.Thread(target=listen, name="mpreg-orders", daemon=True).start()
    try:
        while not session.is_closed:
            session.take(*inbox.get())
    except BaseException:  # noqa: BLE001  # it is logged, and the worker reports a crash
        sys.excepthook(*sys.exc_info())
    children.end_at_once()


class ChildSession(Session):
    """A session that has its process to itself."""

    def __init__(self, post: Post) -> None:
        super().__init__(post)
        self._start = Location.here()
        """That of the worker."""
        self._own: tuple[str | None, Sequence[str], dict[bytes, bytes | None], int | None] = None, (), {}, None
        """What the program has changed: the directory, the import path, variables and the umask."""
        self._mark: Sequence[Any] = ()
        """That of the program's directory."""
        self._rule: str | None = None
        """The argument `directory` of DaskCluster."""
        self._other_directory = ""
        """Where steps begin, if that is not the program's directory and the program has not been told."""
        self._is_worker_there = True
        self._settings = Follower()  # First, as in a node process.
        self._state = ProcessState()
        self._written: WrittenFiles | None = None
        self._read: ReadVariables | None = None

    async def _look_around(self) -> None:
        parent, ended = os.getppid(), 0
        while os.getppid() == parent:  # A fork of the worker can keep its pipes open.
            await asyncio.sleep(_LOOK_S)
            if ended != self.executor.ended and not self.executor.unfinished:
                ended = self.executor.ended
                return_freed_memory()
        children.end_at_once()

    def _on_close(self, number: int) -> None:
        self.stop()
        if hasattr(self, "executor"):
            self.loop.spawn(self.executor.node_values.cleaned(_CLEAN_UP_S)).result()

    def _on_start(self, number: int, dropped: Sequence[int] | None) -> None:
        if self._other_directory and dropped is not None:
            self.send(("elsewhere", self._other_directory))
            self._other_directory = ""
        task = self._tasks[number]
        if self._written is not None and task.paths and task.left:
            self._written.note_named((task.job.run, next(reversed(task.left.values()))), task.paths)
        super()._on_start(number, dropped)

    def compute_in_worker(self, call: Callable[[], Any]) -> Any:
        """Make one call of the current step on the thread of its task. The rest of the step runs here."""
        step = current_step()
        attempt = step.run, step.step, step.attempt
        with self._lock:
            tasks = [task for task in self._tasks.values() if task.job.run == step.run and task.has_started]
            task = next((task for task in tasks if step.step in task.left.values()), None)
            if task is None:
                raise ClusterError(f"step {step.step!r} has ended, so it cannot compute on its Dask cluster")
            task.in_worker.append(attempt)
            in_worker.ways[attempt] = in_worker.Way(partial(self._call_in_worker, task), True, self._all_in_worker)
        return in_worker.call_in_worker(call)

    def _call_in_worker(self, task: _Task, call: Any, package: tuple[str, str] = ("", "")) -> Any:
        if self._rule == "here" and not self._is_worker_there:
            raise ClusterError(
                f"this step runs in its Dask worker, which has another working directory: {self._start.directory}. "
                f"Start the workers in {self._own[0]}. {ANYWHERE}"
            )
        return super()._call_in_worker(task, call, package)

    def _on_follow(self, number: int, before: Sequence[Any], now: Sequence[Any]) -> None:
        """Take what `client.run`, a plugin or `upload_file` has changed in the worker. See `host._surroundings`."""
        directory, path, variables, uploads = now
        changed = {name: None for name, _ in before[2]} | dict(variables)
        changed = {
            key_of(name): None if value is None else os.fsencode(value)
            for name, value in changed.items() - {*before[2]}
        }
        sent = [entry for entry in self._start.import_path if entry not in before[1] and entry not in path]
        environment = self._start.environment | changed
        self._start = replace(self._start, directory=directory, import_path=(*sent, *path), environment=environment)
        self._relocate(changed)
        importlib.invalidate_caches()
        for file, _ in {*uploads} - {*before[3]}:
            for name, module in own_modules().items():
                is_uploaded = "." not in name and Path(module.__file__ or "").is_relative_to(file)
                if is_uploaded and name not in self._finder.own:
                    try:
                        importlib.reload(module)
                    except Exception:  # noqa: BLE001  # runs code of the user; a step that imports it gets the error
                        sys.modules.pop(name, None)

    def _relocate(self, names: Iterable[bytes]) -> None:
        """Combine the locations of the worker and the program, given the variables that may have changed."""
        start, (directory, added, variables, umask) = self._start, self._own
        environment = {name: start.environment.get(name) for name in names} | variables
        path = *[entry for entry in added if entry not in start.import_path], *start.import_path
        self._is_worker_there = is_same(self._mark, mark_of(start.directory))
        is_there = self._is_worker_there if directory is None else is_same(self._mark, mark_of(directory))
        if self._rule == "job":
            if not is_there:
                directory = None
                is_there = self._is_worker_there
            reason = f"its Dask worker lacks the job's directory {self._own[0]}, and is in {start.directory}. {REMEDY}"
            refuse_relative_paths("" if is_there else start.directory, reason)
        self._state.relocate(directory or start.directory, path, environment, start.umask if umask is None else umask)
        self._refuses = self._rule == "here" and not is_there
        self._other_directory = "" if is_there else directory or start.directory

    def _ask(self, name: str) -> Source | None:
        source: Source | str | None = self._ask_program("imports", name)
        if isinstance(source, str):
            raise ImportError(f"the notebook cannot load its module {name!r}: {source}", name=name)
        return source

    def _is_of_worker(self, name: bytes, value: bytes | None) -> bool:
        return name not in self._own[2] and self._start.environment.get(name) == value

    def _report_unshared(self, task: _Task) -> None:
        if self._read is not None and (read := self._read.take(self._remote_session)):
            self.send(("read", read))
        if self._written is not None and self._written.has_notes:
            running = {(each.job.run, step) for each in self._tasks.values() for step in each.left.values()}
            if files := self._written.take(task.job.run, running):
                self.send(("wrote", task.job.run, files))

    # --- orders ---

    async def _order_open(
        self, name: str, folder: str, reserve_bytes: int | None, noted: str, key: bytes
    ) -> tuple[bool, bool]:
        has_disk, _ = await super()._order_open(name, folder, reserve_bytes, noted, key)
        self.executor.caller.process_state, self.executor.caller.explain = self._state, in_worker.explain
        self._looking = self.loop.spawn(self._look_around())
        pools.set_authkey(key)
        self._finder = ProgramFinder(self._ask, Path(folder, "modules"))
        sys.meta_path.insert(0, self._finder)
        with suppress(OSError):  # A crash then costs whole batches.
            self.executor.journal = _journal_in(noted)
        return has_disk, self.executor.journal is not None

    def _order_source(self, number: int, source: Source | str | None) -> None:
        self._answer(number, source)

    def _order_remote(self, session: str) -> None:
        super()._order_remote(session)
        self._written = WrittenFiles()
        self._read = ReadVariables(self._is_of_worker)

    async def _order_compare(self, digests: Sequence[Any], again: bool, deleted: Sequence[Any]) -> bytes:
        def compare() -> bytes:
            modules.delete([Place(*place) for place in deleted])
            return msgspec.msgpack.encode(modules.compare([(Place(*p), each) for p, each in digests], again=again))

        return await asyncio.to_thread(compare)

    async def _order_reload(self) -> str:
        try:
            await asyncio.to_thread(self._finder.refresh)
            await asyncio.to_thread(modules.reload)
        except (MpregError, ImportError) as error:
            return str(error)
        return ""

    def _order_relocate(self, *changes: Any) -> tuple[bool, bool]:
        directory, added, variables, umask, settings, self._mark, self._rule = changes
        before, self._own = self._own[2], (directory, added, dict(variables), umask)
        self._relocate(before)
        self._settings.apply(_without_log_files(settings))
        is_there = not self._other_directory
        exists = directory is None or self._rule == "job" or Path(directory).is_dir()
        if not exists:
            self._other_directory = ""  # The program has a message of its own for this.
        return exists, is_there


def _journal_in(path: str) -> journal.Journal:
    with Path(path).open("r+b") as file:
        file.truncate(journal.SIZE_BYTES)
        return journal.Journal(mmap.mmap(file.fileno(), journal.SIZE_BYTES))


def _without_log_files(text: str) -> str:
    """Return settings by which only the program writes log files. A file of the same path can be another one here."""
    settings = json.loads(text)
    for logger in settings["logging"]["loggers"].values():
        for handler in logger["handlers"]:
            if handler["copy"] is not None and handler["copy"]["target"] not in ("stdout", "stderr"):
                handler.update(copy=None, is_prompt=False)
    return json.dumps(settings)
