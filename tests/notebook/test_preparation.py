"""`%load_ext` starts a template that follows the imports of the notebook. Its nodes equal new ones."""

import os
import textwrap
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest
from jupyter_client.manager import run_kernel

from tests.support.waiting import until

pytestmark = pytest.mark.slow

WAIT_S = 120
CUSTOMIZE = "import os, sys\nsys.born = os.getpid()\nsys.edition = 1\n"
"""A fork has the id of its template. Not in variables of this module, which nodes would get from the notebook."""
SETUP = """
import os, pathlib, sys, time, psutil
from mpreg_lab.system import machine
machine.usable_processors = lambda root=None: 2
from mpreg_lab import parallel_map, running_clusters
from mpreg_lab.cluster import templates

def magic(line):
    get_ipython().run_line_magic("mpreg", line)

def children():
    return [child.pid for child in psutil.Process().children()]

def until(condition):
    while not condition():
        time.sleep(0.02)

def ready():
    until(templates.is_template_ready)
    [pid] = children()
    return pid

def on_nodes(function):
    if not running_clusters():
        magic("start 2 --processes")
    [cluster] = running_clusters()
    return [cluster.options(node=node).submit(function).result() for node in cluster.nodes]

def born():
    return sys.born
"""
Cell = Callable[[str], str]


@contextmanager
def notebook(folder: Path, first_cell: str) -> Iterator[Cell]:
    """Start a kernel, and yield a function that runs a cell and returns what it has printed."""
    (folder / "site").mkdir()
    (folder / "site/sitecustomize.py").write_text(CUSTOMIZE)
    variables = {name: value for name, value in os.environ.items() if not name.endswith(("_THREADS", "MPREG_PREPARE"))}
    path = os.pathsep.join(filter(None, [str(folder / "site"), os.environ.get("PYTHONPATH")]))
    with run_kernel(cwd=folder, env=variables | {"IPYTHONDIR": str(folder), "PYTHONPATH": path}) as kernel:

        def run(code: str) -> str:
            printed: list[str] = []
            reply = kernel.execute_interactive(
                textwrap.dedent(code).strip(),
                timeout=WAIT_S,
                output_hook=lambda message: printed.append(message["content"].get("text", "")),
            )["content"]
            assert reply["status"] == "ok", "\n".join(reply["traceback"])
            return "".join(printed).strip()

        run(SETUP)
        run(first_cell)
        yield run


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cell]:
    with notebook(tmp_path_factory.mktemp("notebook"), "import numpy.fft, numpy.random\n%load_ext mpreg_lab") as run:
        yield run


@pytest.fixture
def cell(shared: Cell) -> Cell:
    """The same kernel, without a cluster. The variable `template` is the id of its template."""
    shared("%mpreg stop --all\n%mpreg config --reset")
    shared("template = ready()")
    return shared


@pytest.mark.parametrize(
    "start",
    [
        "%%mpreg_workflow --always\nfound = [born() for _ in range(2)]",
        "%%mpreg_parallel --always\nfound = []\nfor _ in range(2):\n    found.append(born())",
        "found = parallel_map(lambda _: born(), range(2))",
        "%mpreg start 3 --processes\nfound = on_nodes(born)",
        "%mpreg start 1 --processes\nfound = on_nodes(born)",
    ],
    ids=["workflow", "parallel", "parallel_map", "three nodes", "one node"],
)
@pytest.mark.weekly
def test_each_way_to_start_takes_its_nodes_from_the_template(cell: Cell, start: str):
    cell(start)

    assert cell("print({*found} == {template}, len(children()) == len(running_clusters()[0].nodes))") == "True True"


def test_the_template_imports_the_safe_libraries_of_the_notebook_from_before_and_after_the_load(cell: Cell):
    names = "numpy.fft", "numpy.polynomial", "numpy.ctypeslib", "colorsys"

    cell("import colorsys, numpy.polynomial\nuntil(lambda: 'numpy.polynomial' in templates._early.asked)")
    cell(f"found = on_nodes(lambda: (born(), [name in sys.modules for name in {names}]))")

    cell("assert found == [(template, [True, True, False, False])] * 2, found")


def test_the_template_is_a_guest_and_its_nodes_are_like_those_that_start_alone(cell: Cell):
    cell("""
        guest = psutil.Process(template)
        assert (guest.num_threads(), guest.children(), guest.net_connections("all")) == (1, [], [])
        assert os.sched_getscheduler(template) == os.SCHED_BATCH

        def describe():
            import gc, resource, signal
            return (
                dict(os.environ), os.getcwd(), sys.path, hash("text"), os.sched_getscheduler(0), os.nice(0),
                gc.isenabled(), callable(signal.getsignal(signal.SIGINT)), resource.getrlimit(resource.RLIMIT_NOFILE),
                [type(finder).__name__ for finder in sys.meta_path], os.getppid(), os.getsid(0) == os.getpid(),
            )

        magic("start 2 --processes --slots 3")
        cluster.restart("node-2")
        assert [pid == template for pid in on_nodes(born)] == [True, False]
        forked, alone = on_nodes(describe)
        assert forked == alone, [pair for pair in zip(forked, alone) if pair[0] != pair[1]]
    """)


def test_each_node_has_its_own_random_numbers_whatever_the_seed_of_the_notebook(cell: Cell):
    cell("import random\nrandom.seed(0)\nnumpy.random.seed(0)")
    cell("""
        def draw():
            return born(), sys.modules["random"].random(), sys.modules["numpy.random"].random()

        pids, *draws = zip(*on_nodes(draw), (template, random.random(), numpy.random.random()))
        random.seed()
        numpy.random.seed()
        assert ({*pids}, [len({*each}) for each in draws]) == ({template}, [3, 3])
    """)


CHANGES = {
    "new variable": ("os.environ['LATE'] = 'a'", "os.environ['LATE']", "'a'", "del os.environ['LATE']"),
    "variable that Python reads": (
        "%env PYTHONOPTIMIZE=1",
        "sys.flags.optimize",
        "1",
        "del os.environ['PYTHONOPTIMIZE']",
    ),
    "hash seed": ("%env PYTHONHASHSEED=0", "sys.flags.hash_randomization", "0", "del os.environ['PYTHONHASHSEED']"),
    "thread limit": (
        "%env OPENBLAS_NUM_THREADS=2",
        "(os.environ['OPENBLAS_NUM_THREADS'], 'numpy.fft' in sys.modules)",
        "('2', False)",
        "del os.environ['OPENBLAS_NUM_THREADS']",
    ),
    "directory": ("%mkdir -p inner\n%cd -q inner", "pathlib.Path.cwd().name", "'inner'", "%cd -q .."),
    "import path": ("sys.path.insert(0, '/first')", "sys.path[0]", "'/first'", "sys.path.remove('/first')"),
    "Path in the import path": ("sys.path.append(pathlib.Path('/last'))", "sys.path[-1]", "'/last'", "sys.path.pop()"),
    "limit": (
        "import resource\nlimit = resource.getrlimit(resource.RLIMIT_MSGQUEUE)\n"
        "resource.setrlimit(resource.RLIMIT_MSGQUEUE, (7, limit[1]))",
        "resource.getrlimit(resource.RLIMIT_MSGQUEUE)[0]",
        "7",
        "resource.setrlimit(resource.RLIMIT_MSGQUEUE, limit)",
    ),
    "edited module": (
        "file = pathlib.Path('site/sitecustomize.py')\nfile.write_text(file.read_text() + 'sys.edition += 1\\n')",
        "sys.edition",
        "file.read_text().count('edition')",
        "pass",
    ),
    "installed package": ("pathlib.Path('site/new-1.0.dist-info').mkdir()", "1", "1", "%rmdir site/new-1.0.dist-info"),
    "hidden module": (
        "pathlib.Path('site/usercustomize.py').touch()",
        "1",
        "1",
        "pathlib.Path('site/usercustomize.py').unlink()",
    ),
}
"""Each change, what shows it on a node, the value of that, and how to undo it."""


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.weekly
def test_a_change_between_cells_replaces_the_template(cell: Cell, change: str):
    code, shown, expected, undo = CHANGES[change]

    cell(code)
    cell(f"replaced = ready()\nfound = on_nodes(lambda: (born(), {shown}))")
    cell(undo)

    cell(f"assert replaced != template and found == [(replaced, {expected})] * 2, (template, replaced, found)")


@pytest.mark.weekly_except("installed package")
@pytest.mark.parametrize("change", ["variable that Python reads", "directory", "edited module", "installed package"])
def test_a_change_just_before_the_start_reaches_the_nodes(cell: Cell, change: str):
    code, shown, expected, undo = CHANGES[change]

    cell(f"{code}\nfound = on_nodes(lambda: (born() == template, {shown}))")
    cell(undo)

    cell(f"assert found == [(False, {expected})] * 2, found")


def test_new_files_that_the_template_has_not_looked_for_do_not_replace_it(cell: Cell):
    cell("%mkdir results")
    cell("%%writefile helper.py\nANSWER = 42")

    cell("import helper\nassert on_nodes(lambda: (born(), helper.ANSWER)) == [(template, 42)] * 2")


def test_nodes_start_although_the_template_is_killed(cell: Cell):
    cell("psutil.Process(template).kill()\nassert template not in on_nodes(born) and len(children()) == 2")


def test_the_switches_end_the_template_and_bring_it_back(cell: Cell):
    assert "template process prepares the next nodes, with numpy" in cell("%mpreg status")
    for off, on in [
        ("magic('config prepare off')", "magic('config prepare on')"),
        ("%env MPREG_PREPARE=off", "%env MPREG_PREPARE=on"),
        ("%unload_ext mpreg_lab", "%load_ext mpreg_lab"),
    ]:
        cell(off)
        assert cell("print(children(), templates.template_libraries())") == "[] None", off
        cell(on)
        assert cell("print(len(children()))") == "1", on


def test_an_unused_template_ends_and_the_next_cell_brings_it_back(cell: Cell):
    template = int(cell("print(template)\nstanding_s, templates._STANDING_S = templates._STANDING_S, 0"))

    until(lambda: not psutil.pid_exists(template))

    cell("templates._STANDING_S = standing_s")
    cell("assert ready() != template")


def test_no_template_starts_with_one_processor_or_little_memory(cell: Cell):
    for name, value, expected in [
        ("usable_processors", 1, "0"),
        ("free_memory_bytes", 2**30 - 1, "0"),
        ("free_memory_bytes", 2**30, "1"),
    ]:
        cell(f"templates.discard_template()\nreal = templates.{name}\ntemplates.{name} = lambda: {value}")
        assert cell(f"templates.{name} = real\nprint(len(children()))") == expected, (name, value)


SLOW_LIBRARY = """
import os, pathlib, time
os.environ.setdefault("SET_BY_IMPORT", "yes")
if "mpreg node" in pathlib.Path("/proc/self/cmdline").read_text():
    pathlib.Path("importing").touch()
    while not pathlib.Path("go on").exists():
        time.sleep(0.02)
"""
IMPORT_SLOWLY = "import scipy\nuntil(pathlib.Path('importing').exists)\n[template] = children()"


@pytest.mark.weekly
def test_a_cell_waits_for_the_imports_of_the_template_and_their_variables_are_no_difference(tmp_path: Path):
    (tmp_path / "scipy.py").write_text(SLOW_LIBRARY)
    with notebook(tmp_path, "%load_ext mpreg_lab") as cell:
        cell(IMPORT_SLOWLY)
        cell("""
            import threading
            def release():
                until(lambda: templates._early is None)
                pathlib.Path("go on").touch()
            threading.Thread(target=release).start()
            found = on_nodes(lambda: (born(), os.environ["SET_BY_IMPORT"], os.sched_getscheduler(0)))
            assert found == [(template, "yes", os.SCHED_OTHER)] * 2, found
        """)
        cell("%mpreg stop\ndel os.environ['SET_BY_IMPORT'], sys.modules['scipy']")
        cell("template = ready()\nimport scipy\nos.environ['SET_BY_IMPORT'] = 'otherwise'")
        cell("assert on_nodes(lambda: (born() == template, os.environ['SET_BY_IMPORT'])) == [(False, 'otherwise')] * 2")


@pytest.mark.weekly
def test_a_cell_does_not_wait_for_libraries_that_it_does_not_use(tmp_path: Path):
    (tmp_path / "scipy.py").write_text(SLOW_LIBRARY)
    with notebook(tmp_path, "import scipy") as cell:
        cell("""
            %load_ext mpreg_lab
            [template] = children()
            get_ipython().run_cell_magic("mpreg_workflow", "--always", "found = [born() for _ in range(2)]")
            assert found == [template] * 2
        """)


@pytest.mark.weekly
@pytest.mark.parametrize("state", ["template = ready()", IMPORT_SLOWLY], ids=["ready", "importing"])
def test_the_template_ends_with_a_killed_kernel(tmp_path: Path, state: str):
    (tmp_path / "scipy.py").write_text(SLOW_LIBRARY)
    with notebook(tmp_path, "%load_ext mpreg_lab") as cell:
        kernel, template = map(int, cell(f"{state}\nprint(os.getpid(), template)").split())
        process = psutil.Process(template)

        psutil.Process(kernel).kill()

        until(lambda: not _is_alive(process))


def _is_alive(process: psutil.Process) -> bool:
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def test_an_idle_kernel_imports_what_the_first_workflow_needs(tmp_path: Path):
    with notebook(tmp_path, "%load_ext mpreg_lab") as cell:
        while cell("print('mpreg_lab.notebook.widgets.run_view' in sys.modules)") != "True":
            time.sleep(0.5)
        cell("from mpreg_lab.notebook import preparation\nhad = set(sys.modules)")

        cell("%%mpreg_workflow\nfound = born()")

        cell("assert had >= set(preparation._FOR_KERNEL), set(preparation._FOR_KERNEL) - had")
        cell("new = [name for name in sys.modules.keys() - had if name.startswith('mpreg')]\nassert len(new) < 10, new")


FIRST_IMPORTER = """
import threading
importers = {}
class Finder:
    def find_spec(self, name, path=None, target=None):
        importers.setdefault(name, threading.current_thread().name)
sys.meta_path.insert(0, Finder())
"""


@pytest.mark.weekly
@pytest.mark.parametrize(("flag", "importer"), [("", "mpreg-widgets"), ("--plain", "None")])
def test_a_first_cell_imports_widgets_while_its_nodes_start_and_only_if_it_shows_them(
    tmp_path: Path, flag: str, importer: str
):
    with notebook(tmp_path, "%load_ext mpreg_lab\n%mpreg config prepare off") as cell:
        cell(FIRST_IMPORTER)

        cell(f"%%mpreg_workflow --always {flag}\nfound = born()")

        assert cell("print(importers.get('ipywidgets'))") == importer
        beside = "[name for name, by in importers.items() if by == 'mpreg-widgets' and name.startswith('mpreg')]"
        assert cell(f"print({beside})") == "[]"
        assert cell("print('mpreg_lab.notebook.magics.dispatch' in sys.modules)") == "True"
