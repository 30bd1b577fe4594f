"""Looking at other threads neither freezes nor crashes the process."""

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
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=Path(__file__).parents[2], timeout=120)

    assert output.split() == [b"True", b"False"]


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


ENDING_THREAD = """
import gc, threading
from mpreg_lab.support.frames import current_frames

arrived, leave = threading.Event(), threading.Event()

def descend(depth):
    if depth:
        return descend(depth - 1)
    arrived.set()
    leave.wait()

def let_it_end(phase, info):  # Any finalizer can let other threads run.
    leave.set()
    thread.join()

thread = threading.Thread(target=descend, args=(500,))
thread.start()
arrived.wait()
frame = current_frames()[thread.ident]
gc.collect()
gc.callbacks.append(let_it_end)
gc.set_threshold(100)
count = 0
while frame is not None:
    count += frame.f_code.co_name == "descend"
    frame = frame.f_back
gc.callbacks.clear()
leave.set()
print(count)
"""


def test_a_stack_can_be_read_although_a_collection_would_let_its_thread_end():
    output = subprocess.check_output([sys.executable, "-c", ENDING_THREAD], cwd=Path(__file__).parents[2], timeout=120)

    assert int(output) == 501
