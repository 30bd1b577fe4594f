"""The first line of a workflow cell. `Command` derives its parser, help and completion from `WorkflowOptions`."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from dataclasses import KW_ONLY, dataclass

from msgspec.structs import replace

from mpreg_lab.client.loop.settings import MOST_THREADS, threads_for
from mpreg_lab.client.placement import Placements
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.automatic_cluster import automatic_cluster
from mpreg_lab.errors import MagicError, MpregError
from mpreg_lab.notebook import settings
from mpreg_lab.notebook.clusters import AnyCluster, Notebook, running_cluster
from mpreg_lab.system import IN_BROWSER
from mpreg_lab.system.machine import usable_processors
from mpreg_lab.workflow.cache_options import every_step
from mpreg_lab.workflow.model import SENT_FUNCTION, Keep, Workflow

_MAGIC = "%%mpreg_workflow"


@dataclass
class WorkflowOptions:
    """Run the workflow in the cell, and show it.

    Args:
        name: The name of the workflow in views
        out: Keep the run in this variable, even if it fails
        always: Run all lines as steps on nodes, even if that saves no time
        no_assign: Keep the results in the run, and assign no variables. All lines are then steps
        assign: Assign the variables even after `%mpreg config assign off`
        cache: Run only the steps that are outdated
        dry_run: Check and draw the workflow, but do not run it. With the cache, show which steps are outdated
        plain: Show the run as text
        check: Compute the cached steps again, and name those whose results differ. The functions really run
        sample: With --check, check only N steps, chosen at random. An N below 1 is a fraction of the steps
        jobs: Run at most N steps at once. -2 uses all processors but one
        threads: Run the steps on threads, for steps that wait for a service
    """

    notebook: Notebook  # The target of the command, which is not on its line.
    name: str = ""
    _: KW_ONLY
    cluster: str | None = None
    out: str | None = None
    always: bool = False
    no_assign: bool = False
    assign: bool = False
    timeout: float | None = None
    keep: Keep = "all"
    detach: bool = False
    cache: bool = False
    dry_run: bool = False
    plain: bool = False
    check: bool = False
    sample: float | None = None
    jobs: int | None = None
    threads: bool = False

    def __post_init__(self) -> None:
        """Refuse invalid options, and apply the defaults of `%mpreg config`."""
        if self.jobs == 0:
            raise MagicError(f"{_MAGIC}: --jobs must not be 0. Write a positive number, or -1 for all processors")
        if self.threads and self.jobs is not None and self.jobs > MOST_THREADS:
            raise MagicError(
                f"{_MAGIC}: --threads has at most {MOST_THREADS} threads. Write a smaller number for --jobs"
            )
        if self.check and self.dry_run:
            raise MagicError(f"{_MAGIC}: --check runs the functions, and --dry-run does not. Use one of them")
        if self.sample is not None and not self.check:
            raise MagicError(f"{_MAGIC}: --sample chooses the steps of a check. Add --check")
        if self.assign and self.no_assign:
            raise MagicError(f"{_MAGIC}: --assign and --no-assign contradict each other. Use one of them")
        self.assign = self.assign or (settings.current.assign == "on" and not self.no_assign)
        self.timeout = self.timeout or settings.current.timeout
        self.is_dry = self.dry_run or self.check
        """Whether the cell only examines its workflow. It then has no run, and assigns nothing."""
        self.out = self.out if self.is_dry else self.out or settings.current.variable
        self.notebook = self.notebook._replace(plain=self.plain or self.notebook.plain)

    def running_cluster(self) -> AnyCluster | None:
        """Return the cluster of the cell. None: it names none and none is running, or its dry run does without."""
        with suppress(MpregError) if self.dry_run and not self.cache else nullcontext():
            cluster = running_cluster(self.notebook, self.cluster)
            return _threads_of(cluster) if self.threads else cluster
        return None

    def placements(self) -> Placements:
        """Return the placed functions of the cell's cluster."""
        with suppress(MpregError):  # A run reports that later.
            if (cluster := running_cluster(self.notebook, self.cluster)) is not None:
                return cluster.submitter.placements
        return Placements()


def _threads_of(cluster: AnyCluster | None) -> Client:
    """Return the client that runs steps on threads for a cluster. None stands for the automatic cluster."""
    if isinstance(cluster, Client):
        raise MagicError(
            f"{_MAGIC}: --threads runs the steps in this process, but a Client sends them to its cluster. "
            "Remove --threads, or use a cluster that this notebook has started"
        )
    cluster = cluster or automatic_cluster(threads=True)
    return cluster._threads.client_for(cluster.submitter, cluster._registry)


def with_jobs(workflow: Workflow, cluster: AnyCluster, jobs: int | None, *, threads: bool) -> Workflow:
    """Return the workflow of a cell with its number of steps at once."""
    if threads:
        _refuse_places(workflow)
        jobs = threads_for(jobs, usable_processors()) if jobs else _default_threads(workflow)
    elif jobs is not None:
        if jobs < -1 and isinstance(cluster, Client):
            raise MagicError(f"{_MAGIC}: --jobs {jobs} needs the size of the cluster. With a Client, write -1 or more")
        jobs = cluster._jobs_for(SENT_FUNCTION, jobs, 1)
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
