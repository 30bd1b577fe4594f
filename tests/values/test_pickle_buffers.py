"""The garbage collector can free packed values that contain other packed values. A fault ends the process."""

import subprocess
import sys

import pytest

PROGRAM = """
import gc, weakref
import numpy as np
from mpreg_lab.values.payload import Payload, Separate
from mpreg_lab.values.stand_in import as_buffers

gc.disable()
array = np.arange(100_000)
seen = weakref.ref(array)
cycle = [{value}]
cycle.append(cycle)
del array, cycle
gc.collect()
gc.collect()
print(seen() is None)
"""


@pytest.mark.parametrize(
    "value",
    [
        "as_buffers(Payload(array).pack())",
        "Payload(as_buffers(Payload(array).pack())).pack()",
        "Payload(Separate(array, repr)).pack()",
    ],
)
def test_buffers_in_a_reference_cycle_are_freed(value):
    command = [sys.executable, "-c", PROGRAM.format(value=value)]

    ran = subprocess.run(command, capture_output=True, text=True, check=False)

    assert (ran.returncode, ran.stderr, ran.stdout) == (0, "", "True\n")
