"""The flags --threads and --jobs of a workflow cell. They use the threads and the count of jobs that loops have."""

from __future__ import annotations

from msgspec.structs import replace

from mpreg_lab.client.loop.settings import MOST_THREADS, threads_for
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.automatic_cluster import automatic_cluster
from mpreg_lab.errors import MagicError
from mpreg_lab.notebook.clusters import AnyCluster
from mpreg_lab.system import IN_BROWSER
from mpreg_lab.system.machine import usable_processors
from mpreg_lab.workflow.cache_options import every_step
from mpreg_lab.workflow.model import SENT_FUNCTION, Workflow

_MAGIC = "%%mpreg_workflow"


def check_jobs(jobs: int | None, *, threads: bool) -> None:
    """Raise MagicError if the value of --jobs is invalid."""
    if jobs == 0:
        raise MagicError(f"{_MAGIC}: --jobs must not be 0. Write a positive number, or -1 for all processors")
    if threads and jobs is not None and jobs > MOST_THREADS:
        raise MagicError(f"{_MAGIC}: --threads has at most {MOST_THREADS} threads. Write a smaller number for --jobs")


def threads_of(cluster: AnyCluster | None) -> Client:
    """Return the client that runs steps on threads for a cluster. None stands for the automatic cluster."""
    if isinstance(cluster, Client):
        raise MagicError(
            f"{_MAGIC}: --threads runs the steps in this process, but a Client sends them to its cluster. "
            "Remove --threads, or use a cluster that this notebook has started"
        )
    cluster = cluster or automatic_cluster(threads=True)
    return cluster._threads.client_for(cluster.submitter, cluster._registry)


def with_jobs(workflow: Workflow, cluster: AnyCluster, jobs: int | None, *, threads: bool) -> Workflow:
    """Return the workflow of a cell with its number of steps at once. The automatic cluster grows to that number."""
    if threads:
        _refuse_places(workflow)
        jobs = threads_for(jobs, usable_processors()) if jobs else _default_threads(workflow)
    elif jobs is not None:
        if jobs < -1 and isinstance(cluster, Client):
            raise MagicError(f"{_MAGIC}: --jobs {jobs} needs the size of the cluster. With a Client, write -1 or more")
        jobs = cluster._jobs_for(SENT_FUNCTION, jobs)
    if jobs is None or workflow.cell is None:
        return workflow
    return replace(workflow, cell=replace(workflow.cell, jobs=jobs))


def can_use_threads(workflow: Workflow, cluster: AnyCluster) -> bool:
    """Whether --threads is possible for a cell, and its options would let more steps run at once."""
    if isinstance(cluster, Client) or IN_BROWSER:
        return False
    slots = cluster._max_workers
    return not any(
        step.resources or step.node or step.rate or (step.limit and step.limit <= slots)
        for step in every_step(workflow)
    )


def _default_threads(workflow: Workflow) -> int:
    """Return enough threads to reach all limits at once. A small limit of one line must not hold back the others."""
    limits = {step.limit_key or step.function: step.limit for step in every_step(workflow) if step.limit}
    return max(threads_for(None, usable_processors()), sum(limits.values()))


def _refuse_places(workflow: Workflow) -> None:
    for step in every_step(workflow):
        if step.resources or step.node:
            raise MagicError(
                f"{_MAGIC}: --threads runs the steps in this process, but {step.name!r} asks for a node or a resource. "
                "Remove --threads, or move that line to another cell"
            )
