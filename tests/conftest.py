"""Settings for all tests."""

from __future__ import annotations

import atexit
import gc
import linecache
import os
import signal
import sys
from collections.abc import Callable, Generator, Iterator
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from types import ModuleType

import pytest

from tests.support.platforms import is_excluded

try:
    from filelock import FileLock

    import tests.support.kernel_ports  # noqa: F401  # sets the ports of the kernels that tests start
except ModuleNotFoundError:
    sys.exit(f'The tests need more libraries: {sys.executable} -m pip install -c constraints.txt -e ".[dev]"')

pytest_plugins = [
    "tests.support.tiers",
    "tests.support.missing_libraries",
    "tests.support.idle_modules",
    "tests.support.timing",
    "tests.support.reports",
    "tests.support.surroundings",
]

if find_spec("hypothesis"):
    from hypothesis import HealthCheck, settings
    from hypothesis.internal.conjecture import providers

    # hypothesis parses each imported module of the project for constants to try, and has no setting against that. It
    # takes a minute, and makes the inputs of a test depend on the files that were collected with it.
    # Nodes would follow a plain assignment, so each call of each test would carry it.
    vars(providers).update(is_local_module_file=lambda _: False)

    # The number of random inputs that a test tries: by default, and in `.ci/run all`. An input has no time limit,
    # because the machine may be busy with other tests.
    _QUICK = settings(max_examples=30, deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
    settings.register_profile("quick", _QUICK)
    settings.register_profile("thorough", _QUICK, max_examples=100)
    # Other inputs each time: `pytest -m hypothesis --hypothesis-profile=new`.
    settings.register_profile("new", _QUICK, max_examples=1000, derandomize=False)
    settings.load_profile("quick")

# An error in a view fails a test. Users get their run as text. Kernels inherit this.
os.environ["MPREG_LAB_STRICT_VIEWS"] = "1"
# Progress, and the advice after a slow run, would make tests depend on the load. Kernels inherit this.
# `tests/journeys` runs without these three variables.
os.environ["MPREG_PROGRESS"] = "off"
# Hundreds of tests load the extension, and few start node processes. `tests/notebook/test_preparation.py` turns it on.
os.environ["MPREG_PREPARE"] = "off"
# The records of jobs never lie in the developer's folder. Kernels inherit this.
_STATE_HOME = TemporaryDirectory(prefix="mpreg-state-", ignore_cleanup_errors=True)
os.environ["XDG_STATE_HOME"] = _STATE_HOME.name
atexit.register(_STATE_HOME.cleanup)
# For the workers that tests start without this package, as for those that it launches.
os.environ["DASK_DISTRIBUTED__WORKER__PROFILE__ENABLED"] = "False"


def pytest_configure(config: pytest.Config) -> None:
    """Register a mark, and make sure that Python handles interrupts."""
    config.addinivalue_line("markers", "python(major, minor, only=False): is left out on earlier or all other versions")
    # A shell ignores SIGINT in processes that it starts in the background, and Python inherits that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Hide the modules and tests from the garbage collector. They stay anyway, and each visit takes half a second."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Let one worker at a time import a test module. Otherwise, each compiles it, and the libraries that it imports."""
    if not (isinstance(collector, pytest.Module) and hasattr(collector.config, "workerinput")):
        return (yield)
    folder_of_all_workers = Path(collector.config.option.basetemp).parent
    with FileLock(folder_of_all_workers / f"{collector.path.name}.lock"):
        return (yield)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave out the tests that cannot run on this system or Python."""
    if excluded := [item for item in items if not _can_run(item)]:
        items[:] = filter(_can_run, items)
        config.hook.pytest_deselected(items=excluded)


def _can_run(item: pytest.Item) -> bool:
    for mark in item.iter_markers("python"):
        if sys.version_info < mark.args or (mark.kwargs.get("only") and sys.version_info[:2] != mark.args):
            return False
    return not is_excluded(item.nodeid)


if sys.platform == "win32":

    def pytest_asyncio_loop_factories() -> dict[str, Callable[[], object]]:
        """Run async tests on the loop that nodes use."""
        from mpreg_lab.system import loops

        return {"node": loops.new_loop}


@pytest.fixture(scope="session")
def _cache_homes() -> Iterator[Path]:
    """They are all removed at the end. A cluster that outlives a test may still be writing to its store."""
    with TemporaryDirectory(prefix="mpreg-cache-", ignore_cleanup_errors=True) as homes:
        yield Path(homes)


def _own_cache_home(_cache_homes: Path) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MPREG_CACHE_HOME", mkdtemp(dir=_cache_homes))
        yield


# Default stores never lie in the developer's cache folder. Each test has its own, and so have the kernels of a file.
_cache_home_of_session = pytest.fixture(autouse=True, scope="session", name="_cache_of_session")(_own_cache_home)
_cache_home_of_module = pytest.fixture(autouse=True, scope="module", name="_cache_of_module")(_own_cache_home)
_cache_home_of_test = pytest.fixture(autouse=True, name="_cache_of_test")(_own_cache_home)


@pytest.fixture(autouse=True, scope="module")
def _hide_survivors() -> Iterator[None]:
    """Collect the garbage of a module, and spare later collections what is left: mostly libraries and reports."""
    yield
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="module")
def _no_extension_left() -> Iterator[None]:
    """Fail a file that leaves the extension loaded. Its hooks and builtins would fail whichever file runs later."""
    yield
    extension = sys.modules.get("mpreg_lab.notebook.extension")
    if extension is None:
        return
    shells = list(extension._installed)
    for shell in shells:
        extension.unload(shell)
    assert not shells, "a test of this file has not run %unload_ext mpreg_lab"


@pytest.fixture(autouse=True, scope="module")
def _same_main_module() -> Iterator[None]:
    """Put `__main__` back, which each new IPython shell replaces. Clusters look for functions there."""
    main = sys.modules["__main__"]
    yield
    sys.modules["__main__"] = main


@pytest.fixture(autouse=True, scope="module")
def _no_earlier_keys_left() -> Iterator[None]:
    """Forget that a file had cookies or lazy attributes. Later files would read their values again, for older keys."""
    yield
    from mpreg_lab.values.comparing import http_clients
    from mpreg_lab.values.inspection import lazy_attributes

    http_clients._left_out.clear()
    lazy_attributes._left_out.clear()


@pytest.fixture(autouse=True)
def _no_seed_left() -> Iterator[None]:
    """Give the generators that a test has seeded new entropy. The cell magics of later tests would follow the seed."""
    yield
    from mpreg_lab.support.global_generators import GLOBAL_GENERATORS

    numpy, torch = sys.modules.get("numpy.random"), sys.modules.get("torch")
    if numpy is not None and GLOBAL_GENERATORS["numpy.random"].shows_seed(numpy):
        numpy.set_bit_generator(numpy.MT19937())
    if hasattr(torch, "initial_seed") and GLOBAL_GENERATORS["torch"].shows_seed(torch):
        torch.seed()


@pytest.fixture(autouse=True, scope="module")
def _no_seeding_module_left(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Forget the modules with a seed that a file has written. The cell magics of later files would follow the seed."""
    before = set(sys.modules)
    yield
    for name in sys.modules.keys() - before:
        module = sys.modules.get(name)
        path = Path(vars(module).get("__file__") or "") if type(module) is ModuleType else Path()
        if path.is_relative_to(tmp_path_factory.getbasetemp()) and "seed" in "".join(linecache.getlines(str(path))):
            del sys.modules[name]


@pytest.fixture(autouse=True)
def _scheduler_invariants() -> Iterator[None]:
    """Fail a test during which a scheduler of this process violates an invariant."""
    from tests.support import checked_scheduler  # It imports the package, which must happen after `pytest_configure`.

    checked_scheduler.install()
    yield
    if found := checked_scheduler.take_violations():
        pytest.fail("\n".join(found[:5]), pytrace=False)
