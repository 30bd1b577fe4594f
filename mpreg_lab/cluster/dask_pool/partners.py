"""Brings large results together that one step combines, by computing them on the same worker.

Dask gives neighbours in its queue to different workers, so half of such results or more would move. While it has a
backlog, a task therefore waits here until its partner has started. It then prefers that worker, but idle ones may
still take it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice

from .tasks import Task

MOST_PARTNERS = 3
_LOOK_AHEAD = 16
"""How many tasks of the backlog are looked at for each large result."""


class Partners:
    """The tasks that follow others.

    Args:
        partners_of: Returns the tasks whose results are combined with that of a task, None for those that have ended.
    """

    def __init__(self, partners_of: Callable[[Task], Sequence[Task | None]]) -> None:
        self._partners_of = partners_of
        self._followers: dict[Task, list[Task]] = {}
        self._following: dict[Task, bool] = {}
        """For each follower, whether it waits here."""

    def __bool__(self) -> bool:
        return bool(self._followers)

    def find(self, group: str, backlog: Iterable[Task]) -> list[Task]:
        """Return new followers, which must be recalled from Dask.

        Args:
            group: That of a task that has had a large result.
            backlog: The tasks that Dask has not given to a worker yet, in order.
        """
        found = []
        for task in islice(backlog, _LOOK_AHEAD):
            others = self._partners_of(task) if task.key[0] == group and self._is_free(task) else ()
            # In an open run, a step can be added that uses several results of one chain.
            if followers := [
                each for each in dict.fromkeys(others) if each and each is not task and self._is_free(each)
            ]:
                self._followers[task] = followers
                self._following |= dict.fromkeys(followers, False)
                found += followers
        return found

    def _is_free(self, task: Task) -> bool:
        """Whether a task waits in Dask, and nothing else decides where it runs."""
        is_bound = task.addresses or task.resources or task.near or task.has_large_inputs
        return bool(task.key) and not (task.worker or is_bound or task in self._followers or task in self._following)

    def keeps(self, task: Task) -> bool:
        """Take a task that was recalled, if it follows one that has not started."""
        if task in self._following:
            self._following[task] = True
        return task in self._following

    def release(self, task: Task, address: str = "") -> list[Task]:
        """Note that a task has started on a worker, or has ended. Return its followers that must be submitted."""
        self._following.pop(task, None)
        followers = [each for each in self._followers.pop(task, ()) if each in self._following]
        for each in followers:
            each.near = address
        return [each for each in followers if self._following.pop(each)]
