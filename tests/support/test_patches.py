"""The package leaves Python and libraries as it has found them."""

from __future__ import annotations

import importlib
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from importlib.machinery import ModuleSpec
from types import ModuleType

import pytest

from mpreg_lab.engine.tracking import watch
from mpreg_lab.parallel_loops.worker import removals
from mpreg_lab.support.patches import Patch, Patches

pytestmark = pytest.mark.slow

BEFORE_AND_AFTER = """
import concurrent.futures.process, concurrent.futures.thread, io, logging, random, ssl, sys, threading
import duckdb, joblib, matplotlib._pylab_helpers, numpy.random, pyarrow, tqdm.notebook, typing_extensions

modules = {name: module for name, module in sys.modules.items() if name != "__main__"}
handler = logging.StreamHandler()
logging.root.addHandler(handler)

def snapshot():
    found = {"finders": [*map(id, sys.meta_path)], "handler": id(handler.stream)}
    for name, module in modules.items():
        for key, value in dict(vars(module)).items():
            if callable(value) or isinstance(value, io.IOBase):
                found[f"{name}.{key}"] = id(value)
            if isinstance(value, type) and value.__module__ in (name, "_duckdb"):
                found[f"{name}.{key}"] = {each[0]: id(each[1]) for each in vars(value).items() if is_patchable(*each)}
            kept.append(value)
    return found

def is_patchable(name, value):
    kept.append(value)
    return callable(value) or name in ("figs", "_instances")

def changed():
    now = snapshot()
    return {name for name in before if now.get(name) != before[name]} - {"shutil._rmtree_safe_fd_step"}  # It remains.

kept = []
before, at_exit = snapshot(), [*threading._threading_atexits]
import mpreg_lab
for name in mpreg_lab.__all__:
    getattr(mpreg_lab, name)
assert not changed(), changed()
assert threading._threading_atexits == at_exit

def work(seed):
    random.seed(seed)
    return duckdb.sql("select 1").fetchall(), type(sys.modules["os"].stat).__name__

for _ in range(2):
    with mpreg_lab.LocalCluster(1, cache=True) as first:
        with mpreg_lab.LocalCluster(1, name="second") as second:
            assert first.submit(work, 1).result() == ([(1,)], "_Reporting")
            second.submit(abs, 1).result()
        during = changed()
        assert {"sys.stdout", "handler", "finders", "tqdm.std.tqdm", "matplotlib._pylab_helpers.Gcf"} <= during, during
        assert not [name for name in during if name.startswith(("os", "duckdb", "random", "numpy", "socket"))], during
    assert not changed(), changed()
"""


@pytest.mark.weekly
def test_importing_changes_nothing_and_the_last_cluster_restores_everything():
    done = subprocess.run([sys.executable, "-c", BEFORE_AND_AFTER], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("patches", [watch.patches, removals._patches], ids=["lstat", "rmdir"])
@pytest.mark.parametrize("begins_patched", [False, True])
def test_a_tree_is_removed_while_another_thread_applies_or_undoes_patches(
    tmp_path, monkeypatch, patches, begins_patched
):
    for name in "abc":
        (tmp_path / "tree" / name / "inner").mkdir(parents=True)
    close, swaps = os.close, [patches.release if begins_patched else patches.hold]

    def close_and_swap(descriptor):
        close(descriptor)
        if swaps:
            swaps.pop()("test")

    with ExitStack() as stack:
        stack.callback(patches.release, "test")
        if begins_patched:
            patches.hold("test")
        monkeypatch.setattr(os, "close", close_and_swap)
        shutil.rmtree(tmp_path / "tree")

    assert (swaps, list(tmp_path.iterdir())) == ([], [])


def test_a_failed_assertion_of_a_handler_ends_the_removal_of_a_tree(tmp_path):
    watch.patches.hold("test")
    watch.patches.release("test")

    def handler(*_):
        raise AssertionError("of the handler")

    with pytest.raises(AssertionError, match="of the handler"):
        shutil.rmtree(tmp_path / "missing", onexc=handler)


class Library:
    """Finds and loads a module that is in no file, as the finders of editable installations and bundlers do."""

    def find_spec(self, name, path=None, target=None):
        return ModuleSpec(name, self) if name == "patched_library" else None

    def create_module(self, spec):
        return None

    def exec_module(self, module):
        module.value = "original"


@pytest.fixture
def patches():
    patches = Patches({"patched_library": lambda module: [Patch(module, "value", lambda value: f"patched {value}")]})
    yield patches
    patches.release("test")
    sys.modules.pop("patched_library", None)


def test_a_library_of_another_finder_is_patched_when_it_is_imported(patches):
    sys.meta_path.append(finder := Library())
    try:
        patches.hold("test")
        library = importlib.import_module("patched_library")
    finally:
        sys.meta_path.remove(finder)
    assert (library.value, library.__loader__, library.__spec__.loader) == ("patched original", finder, finder)

    patches.release("test")
    assert library.value == "original"


def test_a_replacement_of_the_program_stays_and_is_patched_in_turn(patches):
    library = sys.modules["patched_library"] = ModuleType("patched_library")
    library.value = "original"
    patches.hold("test")
    library.value = "own"
    patches.release("test")
    assert library.value == "own"

    patches.hold("test")
    assert library.value == "patched own"
    patches.release("test")
    assert library.value == "own"
