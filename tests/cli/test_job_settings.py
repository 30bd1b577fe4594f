"""`--set` holds wherever a module is executed, and wherever its variables come from."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.environments import ROOT

pytestmark = pytest.mark.slow

LOGGING = """
import os
LIMIT = 0
with open(os.environ["SEEN"], "a") as seen:
    print(LIMIT, file=seen)

def limit():
    return LIMIT
"""
USING = "\ndef both():\n    return [limit(), LIMIT]\n"


@pytest.fixture
def job(tmp_path):
    """Returns a function that writes modules, and runs `a = both()` with them."""

    def run(modules, *words, functions="steps.py", workflow="a = both()"):
        for name, text in modules.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)
        (tmp_path / "flow").write_text(workflow)
        command = [sys.executable, "-m", "mpreg_lab", "run", "flow", "--json", "--functions", functions, *words]
        path = os.pathsep.join([str(ROOT), str(tmp_path / "site-packages")])
        environment = os.environ | {"PYTHONPATH": path, "SEEN": str(tmp_path / "seen")}
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    return run


def result(ended):
    assert ended.returncode == 0, ended.stderr
    return json.loads(ended.stdout)["a"]


def seen(folder: Path) -> list[str]:
    """Return the value that each execution of the module has seen."""
    return (folder / "seen").read_text().split()


@pytest.mark.weekly_except("package")
@pytest.mark.parametrize(
    ("modules", "functions"),
    [
        ({"steps.py": LOGGING + USING}, "steps.py"),
        ({"site-packages/steps.py": LOGGING + USING}, "steps"),
        (
            {
                "shop/__init__.py": "from . import config, steps",
                "shop/config.py": LOGGING,
                "shop/steps.py": f"from .config import *{USING}",
            },
            "shop.steps",
        ),
    ],
    ids=["file", "installed", "package"],
)
def test_no_process_executes_a_module_with_the_default(job, tmp_path, modules, functions):
    assert result(job(modules, "--processes", "--set", "LIMIT=5", functions=functions)) == [5, 5]
    assert set(seen(tmp_path)) == {"5"}
    assert len(seen(tmp_path)) > 1


@pytest.mark.weekly
def test_a_node_that_replaces_a_crashed_one_has_the_value(job, tmp_path):
    crashing = """
def nodes():
    return 1

def both():
    if not os.path.exists("crashed"):
        open("crashed", "w").close()
        os._exit(1)
    return LIMIT
"""

    ended = job({"steps.py": LOGGING + crashing}, "--processes", "--set", "LIMIT=5", workflow="a = both() | retry(1)")

    assert result(ended) == 5
    assert seen(tmp_path) == ["5"] * 3


def test_no_child_of_a_dask_worker_executes_a_module_with_the_default(job, tmp_path):
    from tests.cluster.dask_clusters import dask_cluster

    config = LOGGING.replace('os.environ["SEEN"]', repr(str(tmp_path / "seen")))
    modules = {"job_config.py": config, "steps.py": f"from job_config import LIMIT, limit{USING}"}
    with dask_cluster(1) as workers:
        assert result(job(modules, "--dask", workers.scheduler_address, "--set", "LIMIT=5")) == [5, 5]

    assert seen(tmp_path) == ["5", "5"]


@pytest.mark.parametrize(
    "modules",
    [
        {"config.py": LOGGING, "steps.py": "from config import *"},
        {"config.py": f"{LOGGING}__all__ = ['LIMIT', 'limit']", "steps.py": "from config import *"},
        {"lib/config.py": LOGGING, "steps.py": "import sys\nsys.path.append('lib')\nfrom config import LIMIT, limit"},
        {
            "config.py": LOGGING,
            "middle.py": "from config import LIMIT as MOST",
            "steps.py": "from config import limit\nif True:\n    from middle import MOST as LIMIT",
        },
    ],
    ids=["star", "all", "changed path", "aliases"],
)
def test_an_imported_name_is_set_where_it_comes_from(job, tmp_path, modules):
    assert result(job(modules | {"steps.py": modules["steps.py"] + USING}, "--set", "LIMIT=5")) == [5, 5]
    assert seen(tmp_path) == ["5"]


def test_an_imported_list_stays_one_object(job):
    steps = "import config\nfrom config import ITEMS\ndef both():\n    return [ITEMS, ITEMS is config.ITEMS]"

    assert result(job({"config.py": "ITEMS = []", "steps.py": steps}, "--set", "ITEMS=[1]")) == [[1], True]


def test_a_list_is_replaced_again_after_the_module_has_extended_it(job):
    assert result(
        job({"steps.py": "ITEMS = []\nITEMS += [2]\ndef both():\n    return ITEMS"}, "--set", "ITEMS=[1]")
    ) == [1]


@pytest.mark.parametrize(
    ("config", "steps"),
    [(LOGGING, "from config import *\nLIMIT = 1"), (f"{LOGGING}__all__ = ['limit']", "from config import *")],
    ids=["assigned", "not exported"],
)
def test_a_variable_of_the_same_name_in_another_module_keeps_its_value(job, config, steps):
    modules = {"config.py": config, "steps.py": f"{steps}\ndef both(given):\n    return [limit(), given]"}

    assert result(job(modules, "--set", "LIMIT=5", workflow="a = both(LIMIT)")) == [0, 5]


@pytest.mark.parametrize(
    ("first", "words"),
    [("from math import pi as LIMIT\nfrom library import limit", ["--processes"]), ("from library import *", [])],
)
def test_a_name_from_a_library_is_set_only_in_the_module_and_a_message_says_so(job, first, words):
    ended = job({"site-packages/library.py": LOGGING, "steps.py": first + USING}, "--set", "LIMIT=5", *words)

    assert result(ended) == [0, 5]
    assert ended.stderr.count("--set LIMIT holds for the module 'steps'") == 1


def test_a_name_that_is_declared_as_global_is_refused_before_the_module_uses_it(job, tmp_path):
    modules = {"steps.py": "LIMIT = 1\ndef reset():\n    global LIMIT\n    LIMIT = 0\nopen('used', 'w')"}

    ended = job(modules, "--set", "LIMIT=5")

    assert ended.returncode == 2
    assert "--set LIMIT" in ended.stderr
    assert not (tmp_path / "used").exists()


@pytest.mark.weekly
def test_the_cache_tells_the_values_of_an_installed_module_apart(job):
    modules = {"site-packages/steps.py": LOGGING + USING}

    for value in (5, 6):
        ended = job(modules, "--cache", "--store", "runs", "--set", f"LIMIT={value}", functions="steps")

        assert result(ended) == [value, value]
