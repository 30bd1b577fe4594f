"""A barrier for two steps. In a module of tests, the check of each step would read the code of all its imports."""

import threading

BOTH_STEPS = threading.Barrier(2)
