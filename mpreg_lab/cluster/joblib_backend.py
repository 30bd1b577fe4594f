"""The joblib backend "mpreg": `joblib.Parallel`, and with it scikit-learn, runs its tasks on a cluster.

Each task is a step. A batch of joblib becomes a range of items, as in `map`. A large array that all its tasks have
at the same place is a part of their function. Tasks that have other large arguments or their own functions, like those
of scikit-learn, become single calls. Either way, the result of a step is a list of one value.
"""

from __future__ import annotations

import traceback
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import CancelledError
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar, copy_context
from dataclasses import dataclass
from functools import partial
from itertools import chain, repeat
from multiprocessing import current_process
from operator import is_
from types import MethodType
from typing import Any, cast
from weakref import WeakValueDictionary, proxy, ref

from joblib.parallel import (
    AutoBatchingMixin,
    FallbackToBackend,
    ParallelBackendBase,
    SequentialBackend,
    parallel_config,
)

from mpreg_lab import runtime, terminal
from mpreg_lab.client.blocking import hide_internal_frames, wait
from mpreg_lab.client.calls.futures import CallFuture, take_whole_output
from mpreg_lab.client.calls.lookups import check_lookups
from mpreg_lab.client.calls.open_run import OpenRun, open_run_of
from mpreg_lab.client.calls.repeated_draws import Draws, PassedGenerators
from mpreg_lab.client.frontend import frontend
from mpreg_lab.client.loop.pushed import PushedLoop, PushedRange
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.errors import MpregError, NoStepError, RunCancelledError
from mpreg_lab.step_context import current_step, has_seed, release_slot
from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.types import SCALARS, StepName
from mpreg_lab.values import shared_memory
from mpreg_lab.values.blocks import LARGEST_BYTES
from mpreg_lab.values.copies.copying import StepMemo, copied
from mpreg_lab.values.copies.differences import warn_again, warn_of_uncopied
from mpreg_lab.values.copies.handles import is_mapped
from mpreg_lab.values.inspection.libraries import imported, module_of
from mpreg_lab.values.items import FlatArguments
from mpreg_lab.values.packing.moved_values import MovedValue, NoRoomError
from mpreg_lab.values.payload import Payload, Separate, add_note
from mpreg_lab.values.stand_in import StandIn, as_buffers
from mpreg_lab.values.unpickling import loads
from mpreg_lab.view.formats.values import short_text
from mpreg_lab.workflow.model import ParameterValue, Step
from mpreg_lab.workflow.parameters import arguments_of, candidate_of
from mpreg_lab.workflow.plan import SENT_FUNCTION
from mpreg_lab.workflow.steps.wrappers import name_of, wrapper

from .connected import ConnectedCluster
from .dask import DaskCluster
from .local import Launched, find_cluster

Task = tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]

_MOST_DESCRIBED = 32
"""Larger batches have brief tasks. Describing their arguments for views would take longer than running them."""
_SENDING_FACTOR = 8
"""Each job has two batches under way, and sending them should take at most a quarter of the time."""
_in_task = ContextVar("mpreg_joblib_task", default=False)


class MpregBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]  # joblib has no type hints
    """Runs the tasks of `joblib.Parallel` on a cluster.

    As with joblib's own processes, a task can modify its arguments without effects on other tasks, and arrays of
    `max_nbytes` (1 MB) or more are read-only unless `mmap_mode` says otherwise. They are sent to each node once.

    Args:
        cluster: The cluster or its name. None: the newest running cluster at the time of each Parallel call.
        nesting_level: Set by joblib.
    """

    MIN_IDEAL_BATCH_DURATION = 0.1
    """Tasks that take less time are sent together. If a busy machine needs longer for a single one, none ever are."""

    default_n_jobs = -1
    supports_retrieve_callback = True
    supports_inner_max_num_threads = True
    """Otherwise, joblib fails with an AssertionError. `configure` says what to use instead."""

    def __init__(self, cluster: Launched | str | None = None, nesting_level: int | None = None) -> None:
        super().__init__(nesting_level=nesting_level)
        self._chosen = cluster
        self._calls = _Calls()

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Return the number of tasks that run at once, at most one per slot of the cluster."""
        if n_jobs == 0:
            raise ValueError(
                "n_jobs == 0 in Parallel has no meaning: the number of tasks that run at once cannot be 0. "
                "Use -1 for all slots"
            )
        if self._is_nested(self._chosen):
            return 1
        slots = self._find()._max_workers
        n_jobs = -1 if n_jobs is None else n_jobs
        return min(n_jobs, slots) if n_jobs > 0 else max(1, slots + 1 + n_jobs)

    def configure(
        self,
        *,
        n_jobs: int,
        parallel: Any,
        cluster: Launched | str | None = None,
        max_nbytes: int | None = None,
        mmap_mode: str | None = "r",
        inner_max_num_threads: int | None = None,
        initializer: object = None,
        **_: object,
    ) -> int:
        """Prepare a Parallel object. joblib passes its options, and those that it does not know."""
        if self._is_nested(self._chosen if cluster is None else cluster):
            raise FallbackToBackend(SequentialBackend(nesting_level=self.nesting_level))
        if cluster is not None and cluster != self._chosen:
            # This backend can belong to a `parallel_config`, which other Parallel objects use as well.
            raise FallbackToBackend(MpregBackend(cluster, self.nesting_level))
        # Tracebacks and runs can refer to this backend for longer than the cluster is needed.
        self._cluster = cast("Launched", proxy(self._find()))
        self._remote = self._cluster._registry.by_code
        self._max_nbytes = float("inf") if max_nbytes is None else max_nbytes
        self._is_read_only = mmap_mode in ("r", "readonly")
        self.parallel = parallel
        jobs = self.effective_n_jobs(n_jobs)
        if jobs == 1:
            # joblib runs the tasks itself, and then warns that it ignores `timeout`.
            raise FallbackToBackend(SequentialBackend(nesting_level=self.nesting_level))
        if initializer is not None:
            message = 'the joblib backend "mpreg" does not call `initializer`. Call that function in each task'
            warn_caller(message, repeats=False)
        if not self._is_read_only and mmap_mode not in (None, "c", "copyonwrite"):
            message = (
                f'the joblib backend "mpreg" treats mmap_mode={mmap_mode!r} like "c": other tasks do not see what a '
                "task writes to an array. To share that, pass a numpy.memmap"
            )
            warn_caller(message, repeats=False)
        if inner_max_num_threads is not None or self.inner_max_num_threads is not None:
            message = (
                'the joblib backend "mpreg" does not apply `inner_max_num_threads`. A node process limits libraries to '
                "its share of the processors. To change that, set variables such as OMP_NUM_THREADS before it starts"
            )
            warn_caller(message, repeats=False, is_doubt=False)
        self._cluster._jobs_for(SENT_FUNCTION, None, jobs)
        self._jobs = jobs
        self._is_limited = jobs < self._cluster._max_workers
        if self._is_limited:
            # By default, joblib submits twice as many tasks, and relies on the backend to run only `n_jobs` at once.
            parallel.pre_dispatch = jobs
        return jobs

    def start_call(self) -> None:
        """Called at the beginning of each Parallel call."""
        self._large: WeakValueDictionary[int, _Large] = WeakValueDictionary()
        client = self._cluster._client
        self._run = open_run_of(client) or frontend().run_of_cell(client, "joblib")
        self._groups: dict[str, StepName] = {}
        self._context = CallerContext()
        self._loop = PushedLoop(client.submitter, self._context)
        self._function: Callable[..., Any] | None = None
        self._calls = _Calls()
        self._allow_for(0.0)
        self.reset_batch_stats()  # A batch of an aborted call can end after `stop_call`.

    def stop_call(self) -> None:
        """Called at the end of each Parallel call."""
        self.reset_batch_stats()

    def submit(self, func: Any, callback: Callable[[_Tasks], object]) -> _Tasks:
        """Start a batch of tasks. `callback` is called with the returned object when they have ended."""
        large: list[_Large] = []
        calls = self._calls
        loop = self._loop
        context = self._context
        tasks = _Tasks()
        calls.add(tasks)
        try:
            self._cluster._client.submitter.check_accepts_calls()
            began_s = runtime.thread_time()
            for task in func.items:
                self._cluster._client.submitter.check_sets(*task)
            if func.items and not self._cluster._client.submitter.aio._share_values:
                check_lookups(func.items[0][0], ((*args, *named.values()) for _, args, named in func.items))
            tasks.items = self._add_items(func.items, large)
            if tasks.items is None:
                self._add_calls(func.items, large, tasks.calls)
            else:
                calls.generators.note_items((function, *args, *named.values()) for function, args, named in func.items)
                self._allow_for(runtime.thread_time() - began_s)
        except Exception as error:  # noqa: BLE001  # joblib would lose it on the thread of a callback, and never return
            tasks.cancel()
            tasks.error = error
        except BaseException:
            tasks.cancel()
            tasks.output = []
            loop.pause()
            raise

        def go_on() -> None:
            try:
                context.enter_thread()  # joblib submits the next batch here.
                tasks.collect()
                try:
                    calls.print_output(tasks)
                except Exception as error:  # noqa: BLE001  # a warning that a filter raises: joblib must get it
                    tasks.error = tasks.error or error
                callback(tasks)
            finally:
                large.clear()  # Only now, because the next batch would otherwise send the same values again.
                if calls.remove(tasks):
                    loop.pause()

        # On a thread of its own, where joblib takes the next tasks from the iterator of the caller. That iterator may
        # wait for another Parallel call.
        tasks.on_end(runtime.Thread(target=copy_context().run, args=(go_on,), daemon=True).start)
        return tasks

    def _allow_for(self, sending_s: float) -> None:
        """Let batches grow until sending them is a small part of their time.

        joblib counts the wait for the other batches that are being sent. Brief tasks with a large function or argument
        would seem slow, and go on travelling singly.
        """
        wanted_s = min(_SENDING_FACTOR * self._jobs * sending_s, self.MAX_IDEAL_BATCH_DURATION / 4)
        self.MIN_IDEAL_BATCH_DURATION = max(type(self).MIN_IDEAL_BATCH_DURATION, wanted_s)

    def _add_items(self, tasks: list[Task], large: list[_Large]) -> PushedRange | None:
        """Add tasks as a range of items. None: they need calls of their own. `large` keeps what was sent."""
        function, args, kwargs = tasks[0]
        if self._function is None:
            self._function = function
        # The items of a loop have one function: nodes warn if they all draw from copies of a generator in it.
        shape = _identity(self._function), len(args), tuple(kwargs)
        if any((_identity(each[0]), len(each[1]), tuple(each[2])) != shape for each in tasks):
            return None
        # An item cannot be empty. `_task` ignores the None.
        values = list(chain.from_iterable([(*each[1], *each[2].values()) or (None,) for each in tasks]))
        width = len(values) // len(tasks)
        # Packing refuses larger items anyway, but only after it has read one.
        checked = values[:width] if self._max_nbytes > LARGEST_BYTES else values
        found = list(map(self._find_large, checked))
        large += filter(None, found)
        arrays = _common_arrays(found, values, width) if large else {}
        if arrays is None:
            return None
        for place in arrays:
            values[place::width] = [None] * len(tasks)
        new_bytes = sum([each.take_bytes() for each in large])
        client = self._cluster._client.submitter
        self._prepare(function)
        keywords = dict.fromkeys(kwargs)
        if arrays:
            shared = len(arrays), *arrays, *arrays.values()
            common = partial(_task_with_arrays, function, self._inner_level, len(args), *shared, **keywords)
        else:
            common = partial(_task, function, self._inner_level, len(args), **keywords)
        name = _name_of(function)
        run = self._open_run()
        group = StepName(name) if run is None else self._group_in(run, name)
        # A limit sends each item alone. It is only needed where the entry node would do so anyway.
        options = ({} if self._travels_whole else self._options(tasks)) | self._place(tasks)
        step = Step(group, SENT_FUNCTION, (client.offered(common),), **client.with_cache(options))
        items = self._loop.add(
            step, FlatArguments(values, width), run, stays_whole=self._is_limited, new_bytes=new_bytes
        )
        if items is not None and run is not None:
            shown = [_shown_arguments(task, len(tasks)) for task in tasks]
            run.queue.add_members(group, dict(zip(items.names, shown, strict=True)))
        return items

    def _add_calls(self, tasks: list[Task], large: list[_Large], calls: list[CallFuture]) -> None:
        """Submit each task as a single call. Add their large arguments and their futures to the lists."""
        # Each task can have its own object for the same method.
        functions = {_identity(function): function for function, _, _ in tasks}
        for function in functions.values():
            self._prepare(function)
        packed = {key: self._cluster._registry.packed_once(function) for key, function in functions.items()}
        options = self._options(tasks)
        for task in tasks:
            self._calls.generators.note((task[0], *task[1], *task[2].values()))
            own: list[_Large] = []
            batch = self._batch((packed[_identity(task[0])], task[1], task[2]), own)
            large += own
            sources = tuple([value.source for value in own])
            place = self._place([task])
            with self._group(batch.__name__, task, len(tasks)):
                calls.append(self._cluster._client.submitter.submit_call(batch, sources, {}, options | place))

    def _batch(self, task: Task, large: list[_Large]) -> _Batch:
        """Return the function of the call for a task, and add its large arguments to the list."""

        def replace(value: Any) -> Any:
            found = self._find_large(value)
            if found is None:
                return value
            if found not in large:
                large.append(found)
            return _Place(large.index(found))

        function, args, kwargs = task
        task = function, tuple(map(replace, args)), {name: replace(value) for name, value in kwargs.items()}
        if not self._remote:
            memo = StepMemo()
            task = copied(task, memo)
            warn_of_uncopied(memo)
        return _Batch([task], self._inner_level)

    def _options(self, tasks: list[Task]) -> dict[str, Any]:
        """Return the options that let the tasks of a batch run one at a time, if `n_jobs` limits the batches."""
        if not self._is_limited or len(tasks) == 1:
            return {}
        return {"limit": 1, "limit_key": f"n_jobs {runtime.token_hex(4)}"}

    def _place(self, tasks: list[Task]) -> dict[str, Any]:
        """Return the options that send tasks of one function to the nodes of the placed functions that they call."""
        placements = self._cluster.submitter.placements
        if not placements.places:
            return {}
        arguments = [value for _, args, kwargs in tasks for value in (*args, *kwargs.values())]
        callees = placements.called_by(tasks[0][0], arguments)
        return {"resources": placements.for_callees(Step("task", SENT_FUNCTION), callees).resources}

    @property
    def _travels_whole(self) -> bool:
        """Whether a range of items reaches a node of this cluster's own as one piece."""
        return not self._cluster._client.submitter.caches and not isinstance(self._cluster, DaskCluster)

    @property
    def _inner_level(self) -> int:
        return int(self.nesting_level or 0) + 1

    def _prepare(self, function: Any) -> None:
        """Let a function be sent to Dask. The wrapper of scikit-learn has the caller's filters of warnings."""
        if self._remote and isinstance(self._cluster, DaskCluster):
            filters = getattr(function, "__dict__", {}).get("warning_filters")
            if type(filters) is list:
                function.warning_filters = _Filters(filters)

    def _open_run(self) -> OpenRun | None:
        """Return the run that shows the tasks. A generator of results can outlive it."""
        run: OpenRun | None = self._run
        return run if run is not None and run.queue.is_open else None

    def _group_in(self, run: OpenRun, name: str) -> StepName:
        if name not in self._groups:
            self._groups[name] = run.new_group(name)
        return self._groups[name]

    def _group(self, name: str, task: Task | None = None, batch_size: int = 1) -> AbstractContextManager[None]:
        """Add the calls in this context to a fan-out of the run that shows them, if there is one."""
        run = self._open_run()
        if run is None:
            return nullcontext()
        arguments = {} if task is None else _shown_arguments(task, batch_size)
        return run.collecting(self._group_in(run, name), arguments)

    def _find_large(self, value: Any) -> _Large | None:
        """Return the entry for a large argument, sending it first if necessary. Return None for small ones."""
        if type(value) in SCALARS:
            return None
        if (known := self._large.get(id(value))) is not None:
            return known
        numpy = imported("numpy")
        is_array = numpy is not None and issubclass(type(value), numpy.ndarray) and not value.dtype.hasobject
        if is_array and is_mapped(value):
            return None  # Tasks can write their results to its file.
        is_array = is_array and self._is_read_only  # Otherwise, each task gets a copy, as of any other value.
        size_bytes = value.nbytes if is_array else Payload(value).size_bytes if self._remote else 0
        if size_bytes < self._max_nbytes:
            return None
        found = _Large(value, _Shared(value) if is_array else value)
        if is_array and self._travels_whole:
            self._share(found)
        if self._remote:
            with self._group("data"):
                found.source = self._cluster.submit("echo", found.source)
        self._large[id(value)] = found
        return found

    def _share(self, array: _Large) -> None:
        """Let an array be a part of the function of items, if each batch then carries only a reference to it."""
        if self._remote:
            # The class of a subclass would have to be sent. A node that has joined may be on another machine.
            is_elsewhere = isinstance(self._cluster, ConnectedCluster) or self._cluster._launcher.joined
            if module_of(type(array.value)) != "numpy" or is_elsewhere:
                return
            head, buffers = Payload(array.source).pack()
            try:
                array.moved = MovedValue([head], buffers, None, shared_memory.written)
            except NoRoomError:
                return
            array.source = _Moved(array.value, array.moved)
        array.in_function = array.source

    def retrieve_result_callback(self, out: _Tasks) -> Any:
        """Return the results of a batch, or raise the exception of a task."""
        try:
            return out.result()
        except CancelledError:
            raise RunCancelledError("the tasks were cancelled") from None
        except Exception as error:
            if isinstance(error, MpregError) and not self._cluster.running:
                # Tasks that began while the cluster stopped fail with different errors than cancelled tasks.
                raise RunCancelledError("the cluster was stopped") from None
            if frames := out.frames:
                # joblib removes the traceback.
                add_note(error, f"Traceback of the task:\n{''.join(traceback.format_list(frames))}".rstrip())
            raise

    def abort_everything(self, ensure_ready: bool = True) -> None:
        self._calls.cancel()

    @contextmanager
    def retrieval_context(self) -> Iterator[None]:
        """Called when joblib waits for the tasks. Release the slot of a step that waits for its own Parallel call."""
        if not self.parallel.return_generator and self.parallel.timeout is None:
            # joblib's own loop would block the kernel, so that a click on Cancel would have no effect.
            hide_internal_frames(wait)(self._calls, self._calls.ended, None)
        with release_slot():
            yield

    @staticmethod
    def _is_nested(cluster: Launched | str | None) -> bool:
        """Whether the caller is a task, or a step or pool worker in a process that has not launched the cluster."""
        if _in_task.get() or has_seed():  # With a seed, the tasks draw the numbers of their item, in their order.
            return True
        try:
            current_step()
        except NoStepError:
            if not current_process().daemon:
                return False
        try:
            found = cluster if isinstance(cluster, Launched) else find_cluster(cluster)
        except MpregError:
            return True
        return current_process().daemon and not found._loop.alive  # A fork copies the cluster without its threads.

    def _find(self) -> Launched:
        return self._chosen if isinstance(self._chosen, Launched) else find_cluster(self._chosen)


class _Tasks:
    """A batch of joblib, as a range of items or as single calls.

    Attributes:
        error: Why there are no results. `frames` has its traceback, if a task has raised it.
        output: What the tasks have printed and drawn. None until they have ended.
    """

    def __init__(self) -> None:
        self.items: PushedRange | None = None
        self.calls: list[CallFuture] = []
        self.error: Exception | None = None
        self.frames: list[traceback.FrameSummary] = []
        self.output: list[str] | None = None
        self._results: list[Any] = []

    def on_end(self, callback: Callable[[], object]) -> None:
        """Call `callback()` when all tasks have ended, on any thread. A failure cancels the tasks after it."""
        if self.items is not None:
            self.items.on_end(callback)
        else:
            self._follow(callback, 0)

    def _follow(self, callback: Callable[[], object], position: int) -> None:
        for at in range(position, len(self.calls)):
            if not self.calls[at].done():
                self.calls[at].on_end(partial(self._follow, callback, at))
                return
            if self.calls[at].error is not None:
                self.cancel()
                break
        callback()

    def cancel(self) -> None:
        if self.items is not None:
            self.items.cancel()
        for call in tuple(self.calls):
            call.cancel()

    def collect(self) -> None:
        """Take the outcome of the tasks, which have ended. joblib keeps this object, so release their steps."""
        items, self.items = self.items, None
        calls, self.calls = self.calls, []
        if items is None:
            self.output = [take_whole_output(call) for call in calls if call.output]
        else:
            self.output = items.output()
        if self.error is not None:
            return
        try:
            results = [call.result() for call in calls] if items is None else items.results()
            self._results = list(chain.from_iterable(results))
        except Exception as error:  # noqa: BLE001  # `result` raises it
            self.error = error
            frames = traceback.walk_tb(error.__traceback__)
            theirs = [each for each in frames if not each[0].f_globals.get("__name__", "").startswith("mpreg_lab.")]
            self.frames = traceback.StackSummary.extract(theirs)
            for call in calls:
                if not call.cancelled():
                    call.exception()  # The end of an open run would raise those of the later tasks.

    def result(self) -> list[Any]:
        if self.error is not None:
            raise self.error
        return self._results


class _Calls:
    """The batches of a Parallel call that have not ended.

    Attributes:
        ended: Set while there are none, and when one has failed.
    """

    def __init__(self) -> None:
        self.ended = runtime.Event()
        self.ended.set()
        self._lock = runtime.Lock()
        self._left: set[_Tasks] = set()
        self._on_end: list[Callable[[], object]] = []
        self._unprinted: deque[_Tasks] = deque()
        self._printing = runtime.Lock()
        self._notes: set[str] = set()
        self.generators = PassedGenerators()
        self._draws = Draws(self.generators)

    def add(self, call: _Tasks) -> None:
        self._unprinted.append(call)
        with self._lock:
            self._left.add(call)
            self.ended.clear()

    def print_output(self, ended: _Tasks) -> None:
        """Print the output of the batches that have ended, in their order. Only a failure does not wait for others."""
        with self._printing:
            for printed in ended.output or ():
                ended.error = ended.error or self._draws.error_for(printed)
            for call in tuple(self._unprinted) if ended.error is not None else self._ended_first():
                while call.output:
                    printed = warn_again(call.output.pop(0), self._notes)
                    terminal.write(terminal.without_repeats(printed, self._notes))

    def _ended_first(self) -> Iterator[_Tasks]:
        while self._unprinted and self._unprinted[0].output is not None:
            yield self._unprinted.popleft()

    def remove(self, call: _Tasks) -> bool:
        """Note that a batch has ended, after joblib has submitted the next one. Return whether it was the last."""
        with self._lock:
            self._left.discard(call)
            is_last = not self._left
            if not is_last and call.error is None:
                return False
            self.ended.set()
            callbacks, self._on_end = self._on_end, []
        for callback in callbacks:
            callback()
        return is_last

    def on_end(self, callback: Callable[[], object]) -> None:
        with self._lock:
            if not self.ended.is_set():
                self._on_end.append(callback)
                return
        callback()

    def cancel(self) -> None:
        for call in tuple(self._left):
            call.cancel()


@dataclass(eq=False)
class _Large:
    """A large argument, until the last batch that uses it has ended."""

    value: Any
    """The argument. The reference prevents another object from getting the same id."""
    source: Any
    """What represents it in calls: its future on a node, or itself if the nodes are in this process."""
    in_function: _Shared | None = None
    """What represents it in the function of items. None: its tasks need calls of their own."""
    moved: MovedValue | None = None
    """Its copy in shared memory."""
    is_counted: bool = False

    def take_bytes(self) -> int:
        """Return the size of an array the first time, and then 0."""
        if self.is_counted:
            return 0
        self.is_counted = True
        return int(self.value.nbytes)


def _common_arrays(found: list[_Large | None], values: list[Any], width: int) -> dict[int, _Shared] | None:
    """Return the large arguments of a batch by their places. None unless they are arrays that all tasks have there.

    Args:
        found: The entry for each of the first values.
        values: The arguments of all tasks, of which each has `width`.
    """
    if len(values) == width:
        return None  # Nothing shows that other tasks have them too.
    arrays: dict[int, _Shared] = {}
    for at, large in enumerate(found):
        if large is None or at % width in arrays:
            continue
        place = at % width
        if large.in_function is None or not all(map(is_, values[place::width], repeat(large.value))):
            return None
        arrays[place] = large.in_function
    return arrays


class _Place(int):
    """Stands for a large argument in a task: its place in the arguments of the batch."""

    def __repr__(self) -> str:
        return "..."


class _Filters(list[Any]):
    """Filters of warnings. A process that lacks the library of a class, such as IPython, needs no filter for it."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _loaded_filters, ([each if module_of(each[2]) == "builtins" else Separate(each, str) for each in self],)


def _loaded_filters(filters: list[Any]) -> list[Any]:
    return [each for each in filters if type(each) is not str]


class _Shared:
    """An object that nodes pass to steps by reference, like all objects of the classes in this package."""

    def __init__(self, value: Any) -> None:
        self.value = value


class _Moved(_Shared, StandIn):
    """An array that has a copy in shared memory, so messages carry only its place. It is unpickled as `_Shared`."""

    code = ()

    def __init__(self, array: Any, moved: MovedValue) -> None:
        super().__init__(array)
        self._moved = ref(moved)  # An open run keeps its steps for longer than the copy is needed.

    def load(self) -> _Shared:
        return _Shared(self.value)

    def __reduce__(self) -> tuple[Any, ...]:
        moved = self._moved()
        if moved is None:
            return _Shared, (self.value,)
        return _load_moved, tuple(as_buffers(moved.read()))


def _load_moved(head: Any, *buffers: Any) -> Any:
    return loads((head, buffers), list)


@wrapper
class _Batch(_Shared):
    """The function of a task that is a single call. In stored runs, it can have several tasks."""

    nesting_level = 1
    """The value for batches in stores that do not have their own."""
    is_whole_call = True
    """See `engine.calling.copied_generators`."""

    def __init__(self, tasks: list[Task], nesting_level: int) -> None:
        super().__init__(tasks)
        self.nesting_level = nesting_level
        self.__name__ = _name_of(tasks[0][0])

    @property
    def wrapped(self) -> tuple[Any, ...]:
        return tuple([value for function, args, kwargs in self.value for value in (function, *args, *kwargs.values())])

    def __repr__(self) -> str:
        calls = (
            ", ".join([short_text(v, 60) for v in args] + [f"{k}={short_text(v, 60)}" for k, v in kwargs.items()])
            for _, args, kwargs in self.value[:3]
        )
        return " ".join(f"{self.__name__}({call})" for call in calls)

    def __call__(self, *large: Any) -> list[Any]:
        values = [_read_only(value.value) if isinstance(value, _Shared) else value for value in large]

        def put_back(value: Any) -> Any:
            return values[value] if type(value) is _Place else value

        with _as_task(self.nesting_level):
            return [
                function(*map(put_back, args), **{name: put_back(value) for name, value in kwargs.items()})
                for function, args, kwargs in self.value
            ]


@wrapper
def _task(function: Callable[..., Any], nesting_level: int, count: int, /, *values: Any, **keywords: None) -> list[Any]:
    """Run a task that is an item. It has `count` positional arguments, followed by a value for each keyword."""
    with _as_task(nesting_level):
        if not keywords:
            return [function(*values[:count])]
        return [function(*values[:count], **dict(zip(keywords, values[count:], strict=False)))]


@wrapper
def _task_with_arrays(
    function: Callable[..., Any], nesting_level: int, count: int, /, *given: Any, **keywords: None
) -> list[Any]:
    """Same as `_task`. The values are preceded by a number of arrays, their places among them, and the arrays."""
    shared, *rest = given
    values = rest[2 * shared :]
    for place, array in zip(rest[:shared], rest[shared : 2 * shared], strict=True):
        values[place] = _read_only(array.value)
    return _task(function, nesting_level, count, *values, **keywords)


def _as_task(nesting_level: int) -> AbstractContextManager[Any]:
    _in_task.set(True)  # in the context of this step
    # The tasks already use all slots of the cluster. More threads or processes would only compete with them.
    return cast("AbstractContextManager[Any]", parallel_config(backend=SequentialBackend(nesting_level=nesting_level)))


def _name_of(function: Any) -> str:
    return name_of(function, "task").strip("_")


def _shown_arguments(task: Task, batch_size: int) -> Mapping[str, ParameterValue]:
    """Return what views show of a task."""
    candidate = candidate_of(task[0], task[2])
    if candidate is not None:
        return candidate
    return arguments_of(*task) if batch_size <= _MOST_DESCRIBED else {}


def _identity(function: Any) -> tuple[int, ...]:
    return (id(function.__self__), id(function.__func__)) if type(function) is MethodType else (id(function),)


def _read_only(array: Any) -> Any:
    view = array.view()
    view.setflags(write=False)
    return view
