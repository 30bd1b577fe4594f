"""The threads of a node import different modules of one library at the same time."""

import asyncio
import importlib
import sys
import time

import pytest

from mpreg_lab import LocalCluster

# Each of its two modules needs the other, so it only works if the package imports them in its own order.
TANGLED = {
    "__init__": "from . import first",
    "first": "import time; time.sleep(0.5); value = 1; from .second import doubled",
    "second": "from .first import value; doubled = 2 * value",
}
THREADED = {
    "__init__": "",
    "second": "",
    "first": """
import importlib, threading
thread = threading.Thread(target=importlib.import_module, args=["threaded.second"])
thread.start()
thread.join()
value = 3
""",
}


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, slots=2, processes=True) as cluster:
        yield cluster


def install(name, modules, folder, monkeypatch):
    (folder / name).mkdir()
    for module, source in modules.items():
        (folder / name / f"{module}.py").write_text(source)
    monkeypatch.syspath_prepend(folder)


def test_a_step_waits_for_the_library_that_another_one_is_importing(cluster, tmp_path, monkeypatch):
    install("tangled", TANGLED, tmp_path, monkeypatch)

    def doubled(module, after):
        while after not in sys.modules:
            time.sleep(0.001)
        return importlib.import_module(module).doubled

    later = cluster.submit(doubled, "tangled.second", "tangled.first")
    earlier = cluster.submit(doubled, "tangled.first", "sys")

    assert (earlier.result(), later.result()) == (2, 2)


def test_a_library_can_wait_for_a_thread_that_imports(cluster, tmp_path, monkeypatch):
    install("threaded", THREADED, tmp_path, monkeypatch)

    assert cluster.submit(lambda name: importlib.import_module(name).value, "threaded.first").result() == 3


@pytest.mark.filterwarnings("ignore:the import of .* runs a loop")
@pytest.mark.parametrize(
    ("package", "loop"),
    [
        ("mapping", "values = mpreg_lab.parallel_map(scaled, range(3))"),
        ("submitting", "with mpreg_lab.LocalCluster(1) as own: values = [*own.map(scaled, range(3))]"),
    ],
)
def test_an_import_can_wait_for_steps_that_import_its_package(cluster, package, loop, tmp_path, monkeypatch):
    table = f"import mpreg_lab\ndef scaled(x):\n  from . import units\n  return x * units.factor\n{loop}"
    install(package, {"__init__": "", "units": "factor = 2", "table": table}, tmp_path, monkeypatch)

    call = cluster.options(timeout=60).submit(lambda name: importlib.import_module(name).values, f"{package}.table")

    assert call.result() == [0, 2, 4]


@pytest.mark.parametrize(
    ("package", "call"),
    [("handing", "to_thread(factor)"), ("pooling", "get_running_loop().run_in_executor(None, factor)")],
)
def test_an_import_can_wait_for_a_thread_of_its_own_event_loop(cluster, package, call, tmp_path, monkeypatch):
    table = "import asyncio\ndef factor():\n  from . import units\n  return units.factor\n"
    table += f"async def load(): return await asyncio.{call}\nvalue = asyncio.run(load())"
    install(package, {"__init__": "", "units": "factor = 2", "table": table}, tmp_path, monkeypatch)

    future = cluster.options(timeout=30).submit(lambda name: importlib.import_module(name).value, f"{package}.table")

    assert future.result() == 2


def test_the_threads_of_async_steps_wait_for_each_others_imports(cluster, tmp_path, monkeypatch):
    install("knotted", TANGLED, tmp_path, monkeypatch)

    async def doubled(module, after):
        while after not in sys.modules:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        return (await asyncio.to_thread(importlib.import_module, module)).doubled

    later = cluster.submit(doubled, "knotted.second", "knotted.first")
    earlier = cluster.submit(doubled, "knotted.first", "sys")

    assert (earlier.result(), later.result()) == (2, 2)
