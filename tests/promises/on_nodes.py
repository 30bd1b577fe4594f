"""What the functions of the promises use on the nodes. It imports no library, because each new node imports it."""

import os
from collections import Counter


def value(item):
    """Return the item, also if `apply` has passed it as a row or a group of one value."""
    if hasattr(item, "iloc"):
        return item.iloc[0]
    return item


class Starts:
    """Counts the calls for each item, in a file that all processes share."""

    def __init__(self, path):
        self._path = path
        path.touch()

    def add(self, item):
        """Count a call, and return the value of its item."""
        # A parallel cell would find `open(path, "a")` in the code, and run its loop in order.
        descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND)
        try:
            os.write(descriptor, f"{value(item)}\n".encode())
        finally:
            os.close(descriptor)
        return value(item)

    def counts(self):
        return Counter(map(int, self._path.read_text().split()))
