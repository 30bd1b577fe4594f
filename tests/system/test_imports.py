"""Native libraries that a node process imports while it loads functions."""

import importlib

from mpreg_lab import LocalCluster

LIBRARY = """
import threading

threading.current_thread().has_imported = True

def importer_is_alive():
    importers = [thread for thread in threading.enumerate() if hasattr(thread, "has_imported")]
    for thread in importers:
        thread.join(0.2)
    return [thread.is_alive() for thread in importers]
"""


def test_the_thread_that_has_imported_a_module_for_a_function_does_not_end(tmp_path, monkeypatch):
    (tmp_path / "like_native.py").write_text(LIBRARY, encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)

    with LocalCluster(1, processes=True) as cluster:
        cluster.register(importlib.import_module("like_native").importer_is_alive)

        assert cluster.call("importer_is_alive") == [True]
