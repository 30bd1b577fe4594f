"""Pauses of the garbage collector end."""

import subprocess
import sys
from pathlib import Path

OVERLAP = """
import gc, sys
from mpreg_lab.support.frames import without_collections

other = without_collections()
other.__enter__()

def let_other_leave(frame, event, function):  # As another thread can do after any call.
    if event == "c_return" and function is gc.isenabled:
        other.__exit__(None, None, None)

sys.setprofile(let_other_leave)
with without_collections():
    sys.setprofile(None)
print(gc.isenabled())
"""


def test_collections_resume_if_one_pause_ends_while_another_begins():
    output = subprocess.check_output([sys.executable, "-c", OVERLAP], cwd=Path(__file__).parents[2], timeout=120)

    assert output.split() == [b"True"]
