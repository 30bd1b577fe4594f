"""The flags of a `%%mpreg_parallel` cell.

The flags never change during a cell. They are hashable, because what was learned of a loop holds only for the same
flags. Only `executor` starts a cluster: the other methods describe the one that runs or would start.
"""

from __future__ import annotations

import sys
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, NamedTuple

from mpreg_lab.client.frontend import frontend
from mpreg_lab.system import IN_BROWSER
from mpreg_lab.system.machine import usable_processors

if TYPE_CHECKING:
    from mpreg_lab.client.options import CallOptions
    from mpreg_lab.client.placement import Placements

_FOR_EACH_ITEM = ("cache", "retries", "timeout", "rate", "seed")


class CellOptions(NamedTuple):
    """See `read_options` for the meaning of each.

    Attributes:
        is_for_other_loop: Whether these are the options for a loop in a function, and the cell has a loop of its own.
        is_of_workflow: Whether they are those of a workflow cell, which has not asked for any one loop to be parallel.
        keeps_effects: Whether a loop also stays in order if it sends to a service, or pauses between its requests.
    """

    jobs: int | None = None
    threads: bool = False
    cache: bool = False
    retries: int | None = None
    timeout: float | None = None
    rate: float | None = None
    rate_per: float | None = None
    seed: int | None = None
    independent: bool = False
    always: bool = False
    cluster: str | None = None
    dry_run: bool = False
    is_for_other_loop: bool = False
    is_of_workflow: bool = False
    keeps_effects: bool = False

    @property
    def for_each_item(self) -> list[str]:
        """The flags that only hold for an iteration if it is sent on its own."""
        values = {name: getattr(self, name) for name in _FOR_EACH_ITEM}
        return [f"--{name}" for name, value in values.items() if value is not None and value is not False]

    @property
    def for_whole_loop(self) -> list[str]:
        """The flags that say how a loop runs on nodes."""
        return [f"--{name}" for name in ("jobs", "threads", "independent", "always") if getattr(self, name)]

    @property
    def flags(self) -> list[str]:
        """Those of both kinds."""
        return self.for_each_item + self.for_whole_loop

    @property
    def declares_independence(self) -> bool:
        """Whether the user has said that the iterations can run in any order."""
        return self.independent or self.threads

    @property
    def overrides_seeds(self) -> bool:
        """Whether the work gets the numbers of `--seed`, even from a generator that the user has seeded."""
        return self.seed is not None and not self.is_for_other_loop

    @property
    def asks_for_nodes(self) -> bool:
        """Whether the loop uses nodes even if that saves no time."""
        return self.always or bool(self.for_each_item)

    def of_calls(self) -> dict[str, Any]:
        """Return the keywords for `options`."""
        names = "threads", "retries", "timeout", "rate", "rate_per", "seed"
        given = {name: getattr(self, name) for name in names} | {"n_jobs": self.jobs, "cache": self.cache or None}
        return {name: value for name, value in given.items() if value is not None}

    def running_cluster(self, names: dict[str, Any]) -> Any:
        """Return the cluster that a loop would use. None: one would have to start."""
        if self.cluster is not None:
            return frontend().cluster_named(self.cluster, names)
        if "mpreg_lab.cluster.base_cluster" not in sys.modules:
            return None
        from mpreg_lab.cluster.local import AUTOMATIC_THREADS, default_clusters

        running = default_clusters()
        return running[-1] if running and (self.threads or running[-1].name != AUTOMATIC_THREADS) else None

    def placements(self, names: dict[str, Any]) -> Placements | None:
        """Return the placed functions of that cluster. None: it has none."""
        cluster = self.running_cluster(names)
        if cluster is None or not cluster.submitter.placements.places:
            return None
        placements: Placements = cluster.submitter.placements
        return placements.for_threads() if self.threads else placements

    def executor(self, names: dict[str, Any], iterations: int | None) -> CallOptions:
        """Return the executor for a loop. It starts a cluster if there is none."""
        from mpreg_lab.cluster.automatic_cluster import executor_for

        if self.cluster is None:
            executor = executor_for(ExitStack(), self.of_calls(), calls=iterations)
        else:
            executor = frontend().cluster_named(self.cluster, names).options(**self.of_calls())
        if self.cache or executor._client.submitter.caches:
            from mpreg_lab.cluster.base_cluster import use_default_store  # Only now: see `early_template`.

            use_default_store(executor._client.submitter)
        return executor

    def runs_here(self, names: dict[str, Any]) -> bool:
        """Whether the work would run on threads of this process."""
        if self.threads or IN_BROWSER:
            return True
        cluster = self.running_cluster(names)
        return cluster is not None and not cluster.submitter.pickles_arguments()

    def is_on_this_machine(self, names: dict[str, Any]) -> bool:
        """Whether all nodes certainly are."""
        cluster = self.running_cluster(names)
        return cluster is None or isinstance(cluster, sys.modules["mpreg_lab.cluster.local"].LocalCluster)

    def slots(self, names: dict[str, Any]) -> int:
        """Return how many iterations would run at once."""
        if self.jobs is not None and self.jobs > 0:
            return self.jobs
        if self.threads:
            return min(32, usable_processors() + 4)
        slots: int = getattr(self.running_cluster(names), "_max_workers", 0) or usable_processors()
        return slots
