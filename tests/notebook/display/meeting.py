"""A barrier for two steps. In a module of tests, the check of each step would read the code of all its imports."""

import threading


class _Meeting(threading.Barrier):
    """Each step changes it for good, so no cell can repeat one. A mere barrier seems changed only now and then."""

    visits = 0

    def wait(self, timeout=None):
        self.visits += 1
        return super().wait(timeout)


BOTH_STEPS = _Meeting(2)
