"""`n_jobs`: how many calls of a loop run at once.

A node makes the calls of a batch one after the other. So a batch counts as one job, like a single step, until the node
has none of its steps any more.
"""

from __future__ import annotations

from collections.abc import Sequence

from mpreg_lab.workflow.columns import are_all


class JobLimit:
    """The jobs that a run has on nodes.

    Args:
        is_sent: For each step, whether a node has it. The scheduler keeps it current.
    """

    def __init__(self, most: int, is_sent: Sequence[bool]) -> None:
        self._most = most
        self._is_sent = is_sent
        self._jobs: list[list[Sequence[int]]] = []
        """The keys of each job, in parts."""

    def is_reached(self) -> bool:
        """Return whether no further job may be sent."""
        if len(self._jobs) >= self._most:
            self._jobs = [job for job in self._jobs if not all(are_all(self._is_sent, keys, False) for keys in job)]
        return len(self._jobs) >= self._most

    def begin(self, key: int) -> None:
        """Count a step that is about to be sent."""
        self._take_over(key)
        self._jobs.append([(key,)])

    def extend(self, keys: Sequence[int]) -> None:
        """Add the steps that are about to be sent in a batch with the latest one."""
        self._take_over(keys[0])
        self._jobs[-1].append(keys)

    def _take_over(self, key: int) -> None:
        """Steps that were handed back or are retried must not keep their first job alive."""
        for job in self._jobs:
            if any(key in keys for keys in job):
                job[:] = [[each for each in keys if self._is_sent[each]] for keys in job]
