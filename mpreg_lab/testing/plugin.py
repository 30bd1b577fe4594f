"""The pytest plugin: fixtures for testing functions and workflows. See docs/guide/testing.md.

Every pytest session in an environment with mpreg_lab loads this module. Fixtures therefore import their dependencies
when they are used. No fixture is async, and no object runs on the loop of a test, so all fixtures work with
pytest-asyncio in both modes, with anyio on asyncio, with loops of any scope, and in sync tests.
"""

from __future__ import annotations

import inspect
import secrets
import tempfile
import traceback
import warnings
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import ExitStack, nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from mpreg_lab.cluster.faults import Faults
    from mpreg_lab.cluster.local import LocalCluster

    from .clients import ServerClient
    from .clock import VirtualClock
    from .context import AsyncTestContext
    from .leaks import Watch
    from .recorder import Recorder
    from .servers import Server

LEVELS = ("error", "warn", "off")

_watch: pytest.StashKey[Watch] = pytest.StashKey()
_wider: pytest.StashKey[dict[object, object]] = pytest.StashKey()
"""The values of the active fixtures whose scope is wider than a test."""
_context: pytest.StashKey[AsyncTestContext] = pytest.StashKey()


# --- hooks ----------------------------------------------------------------------------------------------------------


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    """Register the ini option `mpreg_leaks`, and keep pytest from rewriting the assertions of this package."""
    # It does that to each package with a plugin, and has no public way to decline. This takes seconds, and on Python
    # 3.11 it fails where two threads import modules. Later hooks would come after the imports of a conftest.py.
    with suppress(AttributeError):
        pluginmanager.rewrite_hook._must_rewrite.discard("mpreg_lab")  # type: ignore[attr-defined]
    text = "how to report tests with mpreg_lab fixtures that leak resources: error, warn or off"
    parser.addini("mpreg_leaks", text, default="error")


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker `mpreg_leaks`."""
    config.addinivalue_line("markers", "mpreg_leaks(level): how to report leaks of this test: 'error', 'warn' or 'off'")
    _check_level(config.getini("mpreg_leaks"))


def pytest_collectstart(collector: pytest.Collector) -> None:
    """Let nbval ignore the parts of views and messages that differ between releases, and isolate the cache."""
    patterns = getattr(collector, "sanitize_patterns", None)
    if patterns is not None:
        from .saved_outputs import PATTERNS

        patterns.update(PATTERNS)
        vars(collector)["setup"] = partial(_set_up_notebook, collector, collector.setup)


def pytest_itemcollected(item: Any) -> None:
    """Let nbval compare the data of views, and ignore progress and messages, in notebooks that use them."""
    if not hasattr(item.parent, "sanitize_patterns") or not hasattr(item, "compare_outputs"):
        return
    from .plain_cells import has_cell_magic, is_plain, uses_package
    from .saved_outputs import PATTERNS, CellComparison, compare_despite_progress

    source, patterns = item.cell.source, item.parent.sanitize_patterns
    # A cell without the magic may show the run of another one.
    cells = [item.cell] if has_cell_magic(source) else item.parent.nb.cells
    if not uses_package(cells):
        for pattern in PATTERNS:  # nbval reads the notebook after `pytest_collectstart`, and the user's file later.
            patterns.pop(pattern, None)
        item.compare_outputs = partial(compare_despite_progress, item.compare_outputs)
        return
    sources = [cell.source for cell in cells if cell.cell_type == "code"]
    item.compare_outputs = CellComparison(item.compare_outputs, source, sources, patterns, is_plain(source, sources))


def _set_up_notebook(notebook: Any, start_kernel: Callable[[], None]) -> None:
    """Let nbval see updated outputs, and start its kernel with an empty default store.

    With the user's store, a second test would only see cached steps.
    """
    from .updated_outputs import Updates

    notebook.get_kernel_message = Updates(notebook.get_kernel_message)
    home = tempfile.TemporaryDirectory(prefix="mpreg-cache-", ignore_cleanup_errors=True)
    notebook.config.add_cleanup(home.cleanup)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MPREG_CACHE_HOME", home.name)
        start_kernel()


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef: Any, request: pytest.FixtureRequest) -> Generator[None, Any, Any]:
    """Note the value of a fixture that outlives a test."""
    value = yield
    if request.scope != "function":
        values = request.config.stash.setdefault(_wider, {})
        values[fixturedef] = value
        request.addfinalizer(lambda: values.pop(fixturedef, None))
    return value


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, Any, Any]:
    """Close the context of an async test on its loop, record the tasks that it leaves, and report unseen errors."""
    watch = item.stash.get(_watch, None)
    if watch is None:
        return (yield)
    from .unseen import UnseenErrors

    unseen = UnseenErrors()
    test = item.obj if isinstance(item, pytest.Function) else None
    if isinstance(item, pytest.Function) and inspect.iscoroutinefunction(test):
        owned = item.stash[_context] if _context in item.stash else nullcontext()
        item.obj = unseen.following_loop(watch.watching(test, owned))
    try:
        with unseen.following_calls():
            result = yield
    except KeyboardInterrupt, pytest.exit.Exception:
        # Interrupted tests have no time to clean up, so leaks are not reported.
        del item.stash[_watch]
        raise
    except BaseException as error:
        if place := watch.awaited:
            error.add_note(f"the test awaits at {place}")
        if _context in item.stash:
            _note_dead_tasks(item.stash[_context], error)
        for text in unseen.found():
            error.add_note(text)
        raise
    finally:
        if isinstance(item, pytest.Function):
            item.obj = test
    if found := unseen.found():
        _complain(item, "\n".join(["the test has not looked at these errors:", *found]))
    return result


# --- fixtures -------------------------------------------------------------------------------------------------------


@pytest.fixture
def no_leaks(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail the test if it leaks a server, client, task, thread or socket. Most other fixtures include this one."""
    from .leaks import Watch

    level = _level_of(request.node)
    # Even without leak detection, contexts must be closed on the loop of the test.
    watch = request.node.stash[_watch] = Watch(request.config.stash.setdefault(_wider, {}).values())
    yield
    if level != "off" and _watch in request.node.stash and (left := watch.left()):
        _complain(request.node, "the test leaked:\n" + "\n".join(f"- {line}" for line in left))


@pytest.fixture
def server_factory(no_leaks: None) -> Iterator[Callable[..., Server]]:
    """Create and start servers. The arguments are fields of ServerSettings: `resources={"gpu"}, peers=[other.url]`.

    All servers of a test have the same cluster id by default. They are stopped after the test.
    """
    from .servers import Server, ServerSettings

    cluster_id = f"test-{secrets.token_hex(4)}"
    with ExitStack() as stack:

        def start(**fields: Any) -> Server:
            fields.setdefault("cluster_id", cluster_id)
            return stack.enter_context(Server(ServerSettings(**fields)))

        yield start


@pytest.fixture
def single_server(server_factory: Callable[..., Server]) -> Server:
    """A server, `server-1`, that holds `model-a` and `dataset-1`."""
    return server_factory(name="server-1", resources=_held(1))


@pytest.fixture
def cluster_2_servers(server_factory: Callable[..., Server]) -> tuple[Server, Server]:
    """Two servers of one cluster. `server-1` holds `model-a` and `dataset-1`, `server-2` `model-b` and `dataset-2`."""
    first, second = _cluster(server_factory, 2)
    return first, second


@pytest.fixture
def cluster_3_servers(server_factory: Callable[..., Server]) -> tuple[Server, Server, Server]:
    """Three servers of one cluster: like `cluster_2_servers`, and `server-3` holds `model-c` and `dataset-3`."""
    first, second, third = _cluster(server_factory, 3)
    return first, second, third


@pytest.fixture
def enhanced_server(server_factory: Callable[..., Server]) -> Server:
    """A server with the functions of `mpreg_lab.testing.recorder`, such as `data_processing` and `ml_inference`."""
    from .recorder import ENHANCED

    server = server_factory(name="server-1", resources=_held(1))
    for name, (function, resources) in ENHANCED.items():
        server.register_command(name, function, resources)
    return server


@pytest.fixture
def client_factory(no_leaks: None) -> Iterator[Callable[..., Awaitable[ServerClient]]]:
    """Create and connect clients for a server, its port or its address. Must be awaited."""
    from .clients import ServerClient

    with ExitStack() as stack:

        async def connect(where: Server | str | int, *, token: str | None = None) -> ServerClient:
            __tracebackhide__ = True
            client = ServerClient(where, token=token)
            stack.callback(client.close)
            return await client.connect()

        yield connect


@pytest.fixture
def test_context(request: pytest.FixtureRequest, no_leaks: None) -> Iterator[AsyncTestContext]:
    """An AsyncTestContext that is closed on the loop of the test, as soon as the test function has ended."""
    from mpreg_lab.support.loop_thread import LoopThread

    from .context import AsyncTestContext

    context = request.node.stash[_context] = AsyncTestContext()
    yield context
    if not context.empty:
        # The test is not async, or other fixtures have added objects since.
        loop = LoopThread("mpreg-teardown")
        try:
            loop.call(context.close())
        finally:
            loop.stop()


@pytest.fixture
def lab_cluster(no_leaks: None) -> Iterator[LocalCluster]:
    """A LocalCluster with the nodes `a`, `b` and `c`. `b` and `c` hold `gpu`."""
    from mpreg_lab.cluster.local import LocalCluster

    with LocalCluster({"a": [], "b": ["gpu"], "c": ["gpu"]}) as cluster:
        yield cluster


@pytest.fixture
def faults(request: pytest.FixtureRequest) -> Iterator[Faults]:
    """Inject faults into the servers of the test, or into `lab_cluster`. All links are healed after the test."""
    for name in ("cluster_3_servers", "cluster_2_servers", "single_server", "enhanced_server"):
        if name in request.fixturenames:
            found = request.getfixturevalue(name)
            server: Server = found[0] if isinstance(found, tuple) else found
            faults = server.faults
            break
    else:
        faults = request.getfixturevalue("lab_cluster").faults
    yield faults
    faults.heal()


@pytest.fixture
def recorder(no_leaks: None) -> Recorder:
    """A Recorder of calls: `server.register_command("f", recorder.wrap(f))`, then `recorder.count("f")`."""
    from .recorder import Recorder

    return Recorder()


@pytest.fixture
def virtual_clock() -> VirtualClock:
    """A VirtualClock, which runs workflows in virtual time."""
    from .clock import VirtualClock

    return VirtualClock()


# --- helpers --------------------------------------------------------------------------------------------------------


def _level_of(item: pytest.Item) -> object:
    marker = item.get_closest_marker("mpreg_leaks")
    level = marker.args[0] if marker is not None and marker.args else item.config.getini("mpreg_leaks")
    _check_level(level)
    return level


def _complain(item: pytest.Item, message: str) -> None:
    from .leaks import LeakWarning

    message += '\nTo allow this, use @pytest.mark.mpreg_leaks("off"), or mpreg_leaks = off in the configuration.'
    if (level := _level_of(item)) == "error":
        pytest.fail(message, pytrace=False)
    if level == "warn":
        warnings.warn(LeakWarning(f"{item.nodeid}: {message}"), stacklevel=1)


def _note_dead_tasks(context: AsyncTestContext, error: BaseException) -> None:
    """Add the errors of tasks to that of a test. A timeout ends it from outside, so its context is still open."""
    from .context import unseen_error

    for task in context.tasks:
        if (problem := unseen_error(task)) is not None:
            error.add_note(f"a task of the test has died:\n{''.join(traceback.format_exception(problem)).rstrip()}")


def _cluster(start: Callable[..., Server], count: int) -> list[Server]:
    servers: list[Server] = []
    for number in range(1, count + 1):
        peers = [server.url for server in servers[:1]]
        servers.append(start(name=f"server-{number}", resources=_held(number), peers=peers))
    return servers


def _held(number: int) -> set[str]:
    return {f"model-{'abc'[number - 1]}", f"dataset-{number}"}


def _check_level(level: object) -> None:
    if level not in LEVELS:
        raise pytest.UsageError(f"mpreg_leaks must be 'error', 'warn' or 'off', not {level!r}")
