"""Looking at other threads does not freeze the process."""

import subprocess
import sys
from pathlib import Path

PROGRAM = """
import gc, threading
from mpreg_lab.support.frames import current_frames

def look():
    return current_frames()

for count in range(1, 30):  # One of them starts a collection within the call.
    gc.collect(0)
    gc.set_threshold(count)
    garbage = [threading.local()]
    garbage.append(garbage)
    del garbage
    assert threading.get_ident() in look()
print(gc.isenabled())
gc.disable()
look()
print(gc.isenabled())
"""


def test_garbage_with_data_of_threads_does_not_freeze_the_process():
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=Path(__file__).parents[1], timeout=120)

    assert output.split() == [b"True", b"False"]
