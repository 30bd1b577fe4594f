"""Values load also if another thread imports their modules at the same time."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from mpreg_lab.protocol.unpickling import loads


def test_a_value_is_loaded_again_if_two_imports_wait_for_each_other(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(threading, "test_both", threading.Barrier(2), raising=False)
    monkeypatch.setattr(threading, "test_seen", set(), raising=False)
    for name, other in (("ring_a", "ring_b"), ("ring_b", "ring_a")):
        (tmp_path / f"{name}.py").write_text(
            "import importlib, threading\nVALUE = 1\n"
            "if __name__ not in threading.test_seen:\n"
            "    threading.test_seen.add(__name__)\n    threading.test_both.wait(10)\n"
            f"importlib.import_module({other!r})\n"
        )

    with ThreadPoolExecutor(2) as pool:
        loaded = list(pool.map(loads, [(b"c%b\nVALUE\n." % name, ()) for name in (b"ring_a", b"ring_b")]))
    del sys.modules["ring_a"], sys.modules["ring_b"]

    assert loaded == [1, 1]
