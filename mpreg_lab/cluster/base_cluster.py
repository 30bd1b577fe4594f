"""What all kinds of cluster share: launching and stopping, functions, and their display as text and HTML."""

from __future__ import annotations

import os
import sys
import textwrap
import weakref
from abc import abstractmethod
from collections.abc import Callable, Collection, Coroutine, Iterable, Sequence
from contextlib import ExitStack
from functools import partial
from html import escape
from itertools import count, zip_longest
from os import PathLike
from typing import TYPE_CHECKING, Any, ClassVar, Protocol, Self, TypeVar, cast, overload

from mpreg_lab import runtime, terminal
from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.client.blocking import async_variant, hide_internal_frames, in_a_thread
from mpreg_lab.client.calls.starter import Starter
from mpreg_lab.client.frontend import frontend
from mpreg_lab.client.history import Runs, add_other_run
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.sync import Client
from mpreg_lab.client.verbs import Verbs
from mpreg_lab.client.watch import StatusWatch
from mpreg_lab.engine.per_node import PerNode, clear_here, family_to_clear, per_node
from mpreg_lab.engine.settings import unfinished_imports
from mpreg_lab.errors import ClusterSpecError, ClusterStoppedError, StoreError
from mpreg_lab.node.functions import BUILTINS, function_name, is_async
from mpreg_lab.protocol.messages import Described, Member, is_mpreg_server
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.system import IN_BROWSER, after_fork
from mpreg_lab.transport.auth import TokenFile
from mpreg_lab.types import ClusterId, FunctionName, NodeName, Resource, StepName
from mpreg_lab.values.inspection.imported_notebooks import notebooks_without_module
from mpreg_lab.values.packing.code_pickling import always_as_code
from mpreg_lab.view.cluster_status import ClusterStatus
from mpreg_lab.view.formats.style import counted
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.plan import SENT_FUNCTION
from mpreg_lab.workflow.steps.names import normal_name
from mpreg_lab.workflow.steps.resources import GivenResources
from mpreg_lab.workflow.steps.text import plain

from .default_store import DefaultStores
from .launcher import EntryDialer, Launcher, ListenConfig, all_done
from .loop_threads import LoopThreads
from .sending.functions import FunctionRegistry
from .sending.guest_functions import GuestFunctions
from .sending.sent_functions import Registration
from .spec import resource_names

if TYPE_CHECKING:
    from mpreg_lab.client.calls.submitter import Submitter
    from mpreg_lab.client.loop.apply import PandasEngine
    from mpreg_lab.client.stored_runs.saving import StoredRuns
    from mpreg_lab.node.node import Node
    from mpreg_lab.store import Store

F = TypeVar("F", bound=Callable[..., Any])

_THREADS_END_S = 0.5
_SAVE_S = 30.0
"""How long `stop()` waits until the last results are saved."""
_launches = count()


class _Size(Protocol):
    """See `AutomaticSize`, which needs the class of the cluster."""

    full_size: int

    def fit(self, calls: int | None, n_jobs: int | None, *, is_async: bool) -> int | None: ...

    def follow_user(self, *, has_scaled: bool) -> None: ...


class BaseCluster(Verbs):
    """A cluster that this process has launched or is connected to, with a client of its entry node.

    A running cluster of the same type and name is stopped first. A subclass sets `_launcher` and calls `_open`.
    """

    _clusters: ClassVar[weakref.WeakValueDictionary[str, Any]]
    """The running clusters of this type by name, the newest last."""
    _finalizer: weakref.finalize[..., Any]
    _launcher: Launcher
    _registry: FunctionRegistry | GuestFunctions
    _is_inherited = False
    """Whether this process is a fork of the one that has launched the cluster, and lacks its threads."""
    _is_connection = False
    """Whether `%mpreg connect` has made it, so that `stop` only disconnects."""
    _is_borrowed = False
    """Whether it stands for the user's client of Dask. It then runs only the cells and loops that name it."""
    _size: _Size | None = None
    """Only the automatic cluster has it."""

    @property
    def _is_far(self) -> bool:
        """Whether its nodes may be on other machines, so that a cell leaves its large results there."""
        return False

    def _result_bytes(self, run: Run, steps: Sequence[StepName]) -> list[int]:  # For subclasses.
        """Return the estimated sizes of results that have never left their nodes. 0: unknown."""
        return [0] * len(steps)

    def __init_subclass__(cls) -> None:
        cls._clusters = weakref.WeakValueDictionary()

    def __init__(
        self,
        name: str,
        stored_runs: StoredRuns | None = None,
        cluster_id: str | None = None,
        loop: LoopThread | None = None,
    ) -> None:
        if (older := self._clusters.pop(name, None)) is not None and not older._is_inherited:
            older.stop()
        self.name = name
        self.store = None if stored_runs is None else stored_runs.store
        """The saved runs and the cache. None: it has no store, and no cell has used the default one."""
        self.cluster_id = ClusterId(cluster_id or f"{name}-{runtime.token_hex(4)}")
        """The id that nodes from elsewhere must have to join."""
        self._stored_runs = stored_runs
        self._default_stores = DefaultStores()
        self._threads = LoopThreads(self.store)
        self._number = next(_launches)
        self._other_runs = Runs()
        self._stopping = runtime.Lock()
        self._loop = loop or LoopThread(f"mpreg-{name}")

    def _open(
        self,
        launch: Coroutine[Any, Any, None],
        watch: StatusWatch,
        listen: ListenConfig,
        *,
        by_code: bool,
        share_values: bool = False,
        cache: bool = False,
    ) -> None:
        """Launch the cluster. It is shut down if this fails, when it is stopped, or when nothing refers to it.

        Args:
            by_code: Whether functions are sent as code.
            cache: Whether all steps use the cache.
        """
        self._token = None if listen.guests else listen.token
        self._entry = EntryDialer(self._launcher)
        self._registry = FunctionRegistry(self._launcher, self._loop, by_code=by_code)
        self._token_file = TokenFile(self.cluster_id, listen.token)
        self._watch = watch
        parts = (
            self._loop,
            self._launcher,
            self._token_file,
            watch,
            self._stored_runs,
            self._default_stores,
            self._threads,
        )
        self._finalizer = weakref.finalize(self, _shut_down, *parts)
        with ExitStack() as cleanup:
            cleanup.callback(self._finalize)
            self._loop.call(launch)
            self._loop.call(self._connect(share_values=share_values))
            cleanup.pop_all()
        self._keep_token()
        self._client = Client.on(self._loop, self._aio)
        self._serve(cache=cache)

    def _serve(self, *, cache: bool) -> None:
        """Submit work through `_client` from now on, and become the newest cluster."""
        self.submitter = self._client.submitter
        self.submitter.caches, self.submitter.cluster = bool(cache), weakref.ref(self)
        if self._stored_runs is not None:
            from mpreg_lab.client.calls.loading import restore_for  # It imports the store.

            self._stored_runs.attach(restore_for(self.submitter, self._stored_runs.store))
            self._aio.runs = Runs(self._stored_runs)
        self._clusters[self.name] = self
        _launched.add(self)

    def _default_runs(self) -> StoredRuns | None:
        """Return the runs in the default store of the working directory. None: the cluster does not use that store."""
        if not self._default_stores.are_allowed or IN_BROWSER:
            return None
        from mpreg_lab.store.default import default_store  # It imports SQLite.

        return self._default_stores.runs_in(default_store(), self.submitter)

    def _use_default_store(self) -> None:
        """From now on, keep the cache and the runs that use it in the default store, unless there is another."""
        try:
            runs = self._default_runs()
        except StoreError as error:
            terminal.warn(f"{error}. Until then, the cache ends with the kernel")
            return
        if runs is not None:
            self.store, self._aio.runs._default = runs.store, runs
            cache = str(runs.store.cache.folder), runs.store.max_bytes
            self._threads.use_default_store(cache)
            for node in self._nodes_here():
                node.use_default_store(cache)

    def _nodes_here(self) -> Sequence[Node]:
        return self._launcher.nodes_here

    async def _connect(self, *, share_values: bool) -> None:
        self._aio = AsyncClient.over(
            await self._entry.dial(),
            self._entry,
            share_values=share_values,
            workers=self._launcher.workers,
            functions=self._registry,
        )
        self._aio._placements = self._registry.placements
        self._aio._libraries.nodes = self._aio._modules.nodes = partial(getattr, self._launcher, "joined")
        self._launcher.run_observers.append(partial(add_other_run, self._other_runs, self._aio.has_id))

    @property
    @abstractmethod
    def nodes(self) -> dict[str, Member]:
        """The nodes by name."""

    @abstractmethod
    def scale(self, nodes: int) -> None:
        """Add or remove nodes, so that there are this many."""

    async def scale_async(self, nodes: int) -> None:
        """Async variant of `scale`. Works on any event loop."""
        await in_a_thread(partial(self.scale, nodes))

    @hide_internal_frames
    def apply(self, data: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Return `data.apply(function, ...)` of pandas, computed in parallel. See docs/guide/loops.md.

        Each value, row, column or group is a step. For retries, the cache and other options, use `options(...).apply`.

        Args:
            data: A Series, a DataFrame or a groupby.
            kwargs: As for the `apply` of the data, such as `axis=1`.

        Raises:
            Exception: The first exception of the function. Its note names the row, column or group.
        """
        return self.__pandas_udf__.like_pandas(data, function, *args, **kwargs)

    @property
    def __pandas_udf__(self) -> PandasEngine:
        """With this attribute, pandas accepts the cluster as the `engine` of `DataFrame.apply` and `Series.map`."""
        return self.options().__pandas_udf__

    @property
    @abstractmethod
    def _max_workers(self) -> int:
        """The number of calls that can run at once. Libraries that accept an executor read this attribute."""

    @property
    def other_runs(self) -> Runs:
        """The last runs and calls of other programs, newest last, such as those of MPREG's clients.

        A notebook shows a run live: `cluster.other_runs[-1]`.
        """
        return self._other_runs

    # --- functions ---

    @overload
    def function(self, function: F, /) -> F: ...
    @overload
    def function(
        self,
        /,
        *,
        resources: GivenResources = (),
        name: str | None = None,
        nodes: Iterable[str] | str | None = None,
    ) -> Callable[[F], F]: ...
    def function(
        self,
        function: F | None = None,
        /,
        *,
        resources: GivenResources = (),
        name: str | None = None,
        nodes: Iterable[str] | str | None = None,
    ) -> F | Callable[[F], F]:
        """Decorator that registers a function on the nodes that hold all these resources.

        Use `@cluster.function` or `@cluster.function(resources=["gpu"], name="train")`. See `register`.
        """

        def decorate(function: F) -> F:
            self.register(function, resources=resources, name=name, nodes=nodes)
            return function

        return decorate if function is None else decorate(function)

    @hide_internal_frames
    def register(
        self,
        function: Callable[..., Any],
        *,
        resources: GivenResources = (),
        name: str | None = None,
        nodes: Iterable[str] | str | None = None,
    ) -> None:
        """Register a function on the nodes that hold all these resources, or on all nodes.

        It replaces a function of the same name on all nodes. When this method returns, all nodes know the function,
        except those that are blocked by a step. These receive it later, and get no new steps until then.

        Args:
            resources: What a node needs to receive it. Each call holds the amounts, as in `{"gpu": 0.5}`.
            nodes: The names of the nodes that receive the function. None: all nodes that hold the resources.

        Raises:
            FunctionError: If the object is not callable or has no name, or no node holds the resources.
            UnknownNodeError: If there is no node of one of these names.
        """
        self._check_running()
        held = resource_names(resources, "a function")
        named = function_name(function, name)
        only = None if nodes is None else frozenset((nodes,) if isinstance(nodes, str) else nodes)
        self._check_placement(named, held, only)
        self._loop.call(self._registry.place(named, Registration(function, held, only)), doing="register()")

    @hide_internal_frames
    def unregister(self, name: str) -> None:
        """Remove a function from all nodes. Nothing happens if none has it."""
        self._check_running()
        self._loop.call(self._registry.remove(FunctionName(normal_name(name))), doing="unregister()")

    per_node = cast("PerNode", staticmethod(per_node))

    @hide_internal_frames
    def clear_per_node(self, function: Callable[..., Any] | None = None) -> None:
        """Clean up the values that the nodes have built for a function with `per_node`, or for all of them.

        It waits for a free slot on each node. A value that is in use is cleaned up when its steps have ended.

        Raises:
            FunctionError: If the function has no `per_node`.
        """
        self._check_running()
        family = None if function is None else family_to_clear(function)
        nodes = [NodeName(name) for name in self.nodes if not is_mpreg_server(name)]
        if nodes:
            steps = [Step(f"clear_{i}", SENT_FUNCTION, (clear_here, family), node=name) for i, name in enumerate(nodes)]
            self.run(Workflow(steps, name="clear_per_node")).print_output()
        if self._threads.client is not None:
            self._threads.client.options(cache=False).submit(clear_here, family).result()

    # --- how it is ---

    @abstractmethod
    def status(self) -> ClusterStatus:
        """Return the state of the nodes."""

    async def status_async(self) -> ClusterStatus:
        """Async variant of `status`. Works on any event loop."""
        return await in_a_thread(self.status)

    @hide_internal_frames
    def watch(self, listener: Callable[[ClusterStatus], object]) -> Callable[[], None]:
        """Call a function with the current status, and again after each change.

        There are at most ten calls per second. Watching a cluster that does not change causes no traffic.

        Args:
            listener: Called on the loop of the cluster, so it must not block. The cluster keeps a reference to it.

        Returns:
            A thread-safe function that ends the calls.
        """
        self._check_running()
        self._loop.call_soon(self._watch.add, listener)
        return partial(self._loop.call_soon, self._watch.remove, listener)

    def view(self) -> object:
        """Return the live view of the cluster, with actions for each node and link.

        A cluster as the last expression of a cell displays the same view. See docs/reference/views.md.
        """
        return frontend().cluster_view(self)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the cluster as a client, so that functions can use it in the process of a node."""
        return Client, (self.url,)

    @property
    def url(self) -> str:
        """The address for clients in other programs on this machine: `Client(cluster.url)`."""
        self._check_not_stopped()  # A fork can connect too.
        return next(entry.member.url for entry in self._launcher.entries if entry.alive)

    @property
    def token(self) -> str | None:
        """The token that clients of other users or machines must send. None if no token is required.

        Clients with the token can run any code. Its repr is hidden; use `print(cluster.token)` to see it.
        """
        return self._token

    @property
    def running(self) -> bool:
        """Whether the cluster has not been stopped."""
        return self._finalizer.alive

    def stop(self) -> None:
        """Stop the cluster. Its runs are cancelled. May be called twice.

        Raises:
            WrongThreadError: If called from within an async function of the cluster.
        """
        self._loop.check_not_here("stop()")
        if self._clusters.get(self.name) is self:
            del self._clusters[self.name]
        with self._stopping:
            self._finalize()

    def _finalize(self) -> None:
        # Calling a finalizer has no effect after those that were left at exit have run.
        if (pending := self._finalizer.detach()) is not None:
            _, end, parts, _ = pending
            end(*parts)

    @classmethod
    async def launch_async(cls, *args: Any, **kwargs: Any) -> Self:
        """Async variant of the constructor: `async with await LocalCluster.launch_async(3) as cluster`."""
        return await in_a_thread(partial(cls, *args, **kwargs))

    async def nodes_async(self) -> dict[str, Member]:
        """Async variant of `nodes`. Works on any event loop."""
        return await in_a_thread(lambda: self.nodes)

    apply_async = async_variant(apply)
    register_async = async_variant(register)
    unregister_async = async_variant(unregister)
    watch_async = async_variant(watch)
    clear_per_node_async = async_variant(clear_per_node)
    stop_async = async_variant(stop)

    def __enter__(self) -> Self:
        return self

    def __repr__(self) -> str:
        return cluster_text(type(self).__name__, self.name, *self._displayed())

    def _repr_html_(self) -> str:
        from mpreg_lab.view.reports.html import without_math

        return without_math(cluster_html(type(self).__name__, self.name, *self._displayed()))

    def _ipython_display_(self) -> None:
        frontend().cluster_view(self)._ipython_display_()

    def _display_(self) -> object:
        return self.view()  # for marimo

    # --- for subclasses ---

    @abstractmethod
    def _check_placement(self, function: FunctionName, held: frozenset[Resource], only: frozenset[str] | None) -> None:
        """Raise an MpregError if a function cannot be registered with these resources and on these nodes."""

    def _jobs_for(self, function: str | Callable[..., Any], n_jobs: int | None, calls: int | None) -> int | None:
        if self._size is None or self._loop.here:
            return super()._jobs_for(function, n_jobs, calls)
        called = self._registry.latest(FunctionName(function)) if isinstance(function, str) else function
        return self._size.fit(calls, n_jobs, is_async=callable(called) and is_async(called))

    def _on_threads(self, function: str | Callable[..., Any]) -> tuple[Starter, str | Callable[..., Any]]:
        if isinstance(function, str):
            latest = self._registry.latest(FunctionName(normal_name(function)))
            function = function if latest is None else latest
        return self._threads.submitter_for(self.submitter), function

    def _submitters(self) -> list[Starter]:
        clients = self, self._threads.client
        return [client.submitter for client in clients if client is not None]

    def _keep_token(self) -> None:
        nodes = dict.fromkeys((*self._launcher.entries, *self._launcher.alive))
        self._token_file.write(handle.member.url for handle in nodes if handle.member.url.startswith("ws"))

    def _end(self) -> None:
        self.stop()

    @property
    def _is_running(self) -> bool:
        return self.running

    def _check_running(self) -> None:
        if self._is_inherited:
            raise ClusterStoppedError(
                f"cluster {self.name!r} belongs to the process that has forked this one. Connect to it with "
                "Client(cluster.url), or start a cluster in this process"
            )
        self._check_not_stopped()
        super()._check_running()
        if unfinished_imports.noted and self._registry.by_code:
            unfinished_imports.withhold_noted()
        if "import_ipynb" in sys.modules and self._registry.by_code:
            for name in notebooks_without_module():
                always_as_code(name)

    def _check_not_stopped(self) -> None:
        if not self.running:
            again = f"{type(self).__name__}({len(self._launcher.handles) or 3})"
            raise ClusterStoppedError(f"cluster {self.name!r} was stopped. Create another one: {again}")

    def _displayed(self) -> tuple[Sequence[Member] | None, Collection[str]]:
        """Return the nodes, or None if the cluster was stopped, and the names of the nodes that are restarting."""
        return tuple(self.nodes.values()) if self.running else None, ()


_launched = weakref.WeakSet[BaseCluster]()
_inherited: list[BaseCluster] = []
"""A fork keeps the clusters of its parent. Closing their sockets would change the selector that both share."""


def _note_fork() -> None:
    for cluster in _launched:
        cluster._is_inherited = True
        _inherited.append(cluster)


after_fork(_note_fork)


def use_default_store(submitter: Submitter) -> None:
    """Let the cluster of a submitter keep its cache in the default store, unless it has another or runs elsewhere."""
    if isinstance(cluster := submitter.cluster(), BaseCluster):
        cluster._use_default_store()


def open_store(store: str | PathLike[str] | Store | None) -> StoredRuns | None:
    """Return the runs of a store. None: that of the environment variable MPREG_STORE, if there is one."""
    store = os.environ.get("MPREG_STORE") if store is None else store
    if not store:
        return None
    # Imported only here, because most clusters have no store.
    from mpreg_lab.client.stored_runs.saving import StoredRuns
    from mpreg_lab.store import Store

    if not isinstance(store, (str, PathLike, Store)):
        raise ClusterSpecError(f"store must be the path of a folder, or a Store, not {store!r:.40}")
    return StoredRuns(store if isinstance(store, Store) else Store(store))


def _shut_down(
    loop: LoopThread,
    launcher: Launcher,
    token_file: TokenFile,
    watch: StatusWatch,
    stored_runs: StoredRuns | None,
    default_stores: DefaultStores,
    threads: LoopThreads,
) -> None:
    if loop.here:
        # The last reference was released on the loop, which cannot wait for its own end.
        arguments = (loop, launcher, token_file, watch, stored_runs, default_stores, threads)
        runtime.Thread(target=_shut_down, args=arguments, daemon=True).start()
        return
    token_file.remove()
    # After the handlers of `atexit`, the thread of the loop does not run any more. Node processes end with this one.
    if loop.alive and not sys.is_finalizing():
        # Do this first, so that the views show a stopped cluster, not one with dead nodes.
        loop.call_soon(watch.close)
        # Before the nodes end, because they have the results.
        savers = default_stores.runs if stored_runs is None else [stored_runs]
        savers = [saver for saver in savers if saver.finish(_SAVE_S)]
        threads.stop()
        handles = dict.fromkeys((*launcher.entries, *launcher.handles.values()))
        loop.call(all_done(handle.stop() for handle in handles))
        loop.call(launcher.close())
        loop.stop()
        for handle in handles:
            handle.join_threads(_THREADS_END_S)
        for saver in savers:
            saver.finish(_SAVE_S)


_BUILTIN_NAMES = frozenset(function.__name__ for function in BUILTINS)
_LISTED = 12


def cluster_text(kind: str, name: str, members: Sequence[Member] | None, restarting: Collection[str] = ()) -> str:
    """Return one line for the cluster and one per node. `members` is None if the cluster was stopped."""
    if members is None:
        return f"{kind}({name!r}, stopped)"
    lines = [f"{kind}({name!r}, {counted(len(members), 'node')})"]
    names = [_line(member.name) for member in members]
    width = max(map(len, names), default=0)
    for shown, member in zip(names, members, strict=True):
        held = ", ".join(map(_line, member.resources)) or "-"
        own = ", ".join(map(_line, _own(member))) or "-"
        state = "  restarting" if member.name in restarting else ""
        lines.append(f"  {shown:<{width}}  resources: {held}  functions: {own}{state}")
    return "\n".join(lines)


def cluster_html(kind: str, name: str, members: Sequence[Member] | None, restarting: Collection[str] = ()) -> str:
    """Return a table with one row per node."""
    title = f"<strong>{escape(kind)}</strong> {escape(_line(name))}"
    if members is None:
        return f"<div>{title}: stopped</div>"
    rows = "".join(
        f"<tr><td><strong>{escape(_line(member.name))}</strong>{' (restarting)' if member.name in restarting else ''}"
        f"</td><td>{_tags(member.resources)}</td>"
        f"<td>{_tags(_own(member))}</td><td>{member.slots}</td></tr>"
        for member in members
    )
    heads = "".join(f'<th style="text-align: left">{head}</th>' for head in ("node", "resources", "functions", "slots"))
    common = ", ".join(f"<code>{escape(builtin)}</code>" for builtin in sorted(_BUILTIN_NAMES))
    return (
        f"<div>{title}: {counted(len(members), 'node')}</div>"
        f"<table><thead><tr>{heads}</tr></thead><tbody>{rows}</tbody></table>"
        f"<div>Every node also has {common}.</div>"
    )


def status_text(described: Described, width: int = 80) -> str:
    """Format a cluster for a terminal, with one row per node and text wrapped to the width."""
    members = described.members
    names = max(4, *(len(_line(member.name)) for member in members))
    widths = (min(names, width // 4), 5)
    left = width - sum(widths) - 6
    columns = (*widths, left * 2 // 5, left - left * 2 // 5)
    rows: list[tuple[str, ...]] = [("node", "slots", "resources", "functions")]
    rows += [
        (_line(m.name), str(m.slots), _line(", ".join(m.resources)) or "-", _line(", ".join(_own(m))) or "-")
        for m in members
    ]
    title = f"cluster {_line(described.cluster_id)}: {counted(len(members), 'node')}"
    return "\n".join([textwrap.shorten(title, width), *(line for row in rows for line in _row(row, columns))])


def _row(cells: Sequence[str], widths: Sequence[int]) -> list[str]:
    wrapped = [textwrap.wrap(cell, width) or [""] for cell, width in zip(cells, widths, strict=True)]
    lines = zip_longest(*wrapped, fillvalue="")
    return ["  ".join(f"{part:<{width}}" for part, width in zip(line, widths, strict=True)).rstrip() for line in lines]


def _own(member: Member) -> list[str]:
    return [info.name for info in member.functions if info.name not in _BUILTIN_NAMES]


def _tags(names: Sequence[str]) -> str:
    shown = " ".join(f"<code>{escape(_line(name))}</code>" for name in names[:_LISTED])
    return shown + (f" and {len(names) - _LISTED} more" if len(names) > _LISTED else "") or "&ndash;"


def _line(text: str) -> str:
    return " ".join(plain(text).split())
