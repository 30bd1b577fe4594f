"""Check the health of nodes, and detect a memory leak and slow, hanging and dead nodes.

Each node reports the state of its process and its machine with psutil. `survey` asks all nodes at once and evaluates
the replies. A node that replies but uses more memory than before, or replies late, is degraded. A node that does not
reply but whose process exists is hanging. A node without a process is dead. `main` runs a first survey, causes real
problems on four of five nodes (a memory leak, slow links, SIGSTOP, SIGKILL), and runs a second survey.
"""

from __future__ import annotations

import os
import statistics
import textwrap
import time
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

import psutil

from mpreg_lab import LocalCluster, RoutingError, Step, Workflow, current_step
from mpreg_lab.examples import Functions, offer

MB = 1_000_000


@dataclass(frozen=True)
class Examination:
    """The metrics of a node.

    Attributes:
        cpu_share: The average use of a processor since the process started; 1 is one full processor.
        memory_mb: The memory of the process.
        load: The load average of the last minute, per processor.
        machine_memory: The share of the machine's memory that is in use. `machine_disk` is the same for the disk.
    """

    node: str
    pid: int
    cpu_share: float
    memory_mb: float
    threads: int
    files: int
    load: float
    machine_memory: float
    machine_disk: float


class Health(StrEnum):
    """The health of a node, from best to worst."""

    HEALTHY = "healthy"
    DEGRADED = "degraded"
    HANGING = "hanging"
    DEAD = "dead"


@dataclass(frozen=True)
class Limits:
    """The limits above which a node is degraded.

    Attributes:
        growth_mb: The growth of its memory since the first survey.
        late_s: The additional response time compared with other nodes.
        answer_s: The time limit for a reply. Slower nodes are hanging.
    """

    growth_mb: float = 100.0
    files: int = 500
    late_s: float = 0.3
    answer_s: float = 2.0


@dataclass(frozen=True)
class Check:
    """The health of a node, with the reason.

    Attributes:
        found: The metrics. None if the node did not reply.
        answer_s: The response time in seconds. None if the node did not reply.
    """

    node: str
    health: Health
    why: str
    found: Examination | None = None
    answer_s: float | None = None


@dataclass(frozen=True)
class Report:
    """The health of all nodes."""

    checks: tuple[Check, ...]

    def of(self, health: Health) -> list[str]:
        """Return the nodes with this health."""
        return [check.node for check in self.checks if check.health is health]


# --- The functions that run on the nodes --------------------------------------------------------------------------


def examine() -> Examination:
    """Return the metrics of this node and its machine."""
    process = psutil.Process()
    with process.oneshot():
        times = process.cpu_times()
        age_s = max(1e-3, time.time() - process.create_time())
        return Examination(
            node=current_step().node,
            pid=process.pid,
            cpu_share=(times.user + times.system) / age_s,
            memory_mb=process.memory_info().rss / MB,
            threads=process.num_threads(),
            files=process.num_fds(),
            load=psutil.getloadavg()[0] / (os.cpu_count() or 1),
            machine_memory=psutil.virtual_memory().percent / 100,
            machine_disk=psutil.disk_usage("/").percent / 100,
        )


_leaked: list[bytearray] = []


def leak(megabytes: int) -> None:
    """Allocate memory and never release it."""
    # Allocate it in small pieces, because a large one would block the node.
    _leaked.extend(bytearray(b"x" * MB) for _ in range(megabytes))


# --- The cluster and the workflow ---------------------------------------------------------------------------------

FUNCTIONS: Functions = {"": (examine, leak)}


def nodes() -> dict[str, list[str]]:
    """Return the nodes and their resources, for `LocalCluster`."""
    return {"front": [], "search": [], "cache": [], "mail": [], "images": []}


def workflow(names: Sequence[str] = tuple(nodes()), limits: Limits = Limits()) -> Workflow:
    """Return one step per node, which runs on that node."""
    # A workflow with a step for a node that is known to be dead is rejected. With a short wait, only the step fails.
    return Workflow(Step(name, "examine", node=name, timeout=limits.answer_s, wait_for=0.1) for name in names)


def survey(
    cluster: LocalCluster, names: Sequence[str], limits: Limits = Limits(), before: Report | None = None
) -> Report:
    """Ask all nodes at once. The report takes at most `limits.answer_s`, even if nodes do not reply.

    Args:
        before: An earlier report, which is needed to detect memory growth and to find the processes of silent nodes.
            All nodes must be on this machine.
    """
    run = cluster.run(workflow(names, limits), check=False)
    known = {check.node: check.found for check in before.checks} if before else {}
    # As measured by the node that sent the requests.
    answers = {name: (step.known_s or 0) - (step.ready_s or 0) for name, step in run.record.steps.items()}
    usual_s = statistics.median([answers[name] for name in answers if name in run.results] or [0.0])
    return Report(
        tuple(
            judge(run.results[name], answer_s, usual_s, limits, known.get(name))
            if name in run.results
            else _silent(name, run.errors[name], limits, known.get(name))
            for name, answer_s in answers.items()
        )
    )


def judge(
    found: Examination,
    answer_s: float,
    usual_s: float,
    limits: Limits = Limits(),
    before: Examination | None = None,
) -> Check:
    """Evaluate the metrics and the response time of a node, relative to other nodes and an earlier report."""
    growth_mb = found.memory_mb - (before or found).memory_mb
    reasons = []
    if growth_mb > limits.growth_mb:
        reasons.append(f"{growth_mb:.0f} MB more than before")
    if found.files > limits.files:
        reasons.append(f"{found.files} open files")
    if answer_s - usual_s > limits.late_s:
        reasons.append(f"{answer_s - usual_s:.1f} s later than others")
    health = Health.DEGRADED if reasons else Health.HEALTHY
    return Check(found.node, health, "; ".join(reasons), found, answer_s)


def table(surveyed: Report) -> str:
    """Format the report in lines of at most 80 characters."""
    lines = [f"{'node':7} {'health':8} {'answer':>7} {'memory':>7} {'CPU':>4} {'files':>5}  why"]
    for check in surveyed.checks:
        found, figures = check.found, f"{'-':>7} {'-':>7} {'-':>4} {'-':>5}"
        if found is not None and check.answer_s is not None:
            answer_ms = 1000 * check.answer_s
            figures = f"{answer_ms:4.0f} ms {found.memory_mb:4.0f} MB {found.cpu_share:4.0%} {found.files:5}"
        start = f"{check.node:7} {check.health:8} {figures}  "
        lines += textwrap.wrap(start + check.why, 80, subsequent_indent=" " * len(start))
    answered = [check.found for check in surveyed.checks if check.found is not None]
    if answered:
        machine = answered[0]
        lines.append(
            f"machine: {machine.machine_memory:.0%} of memory and {machine.machine_disk:.0%} of disk in use, "
            f"load {machine.load:.1f} per CPU"
        )
    bad = [f"{health.title()}: {', '.join(nodes)}." for health in list(Health)[1:] if (nodes := surveyed.of(health))]
    told = " ".join(bad) or "All are healthy."
    lines.append(f"{len(answered)} of {len(surveyed.checks)} nodes answered. {told}")
    return "\n".join(lines)


def main() -> None:
    """Survey five nodes in separate processes, before and after four of them were broken."""
    names = tuple(nodes())
    with LocalCluster(nodes(), processes=True) as cluster:
        offer(cluster, FUNCTIONS)
        before = survey(cluster, names, Limits(late_s=10, answer_s=30))  # The nodes have only just started.
        print(table(before))
        print("\nsearch leaks 200 MB, images has slow links, cache is paused, mail is killed.\n")
        cluster.run(Workflow([Step("leak", "leak", (200,), node="search")]))
        cluster.faults.slow("images", 0.5)
        cluster.pause("cache")
        cluster.kill("mail")
        print(table(survey(cluster, names, before=before)))
        cluster.resume("cache")


# --- Helpers ------------------------------------------------------------------------------------------------------


def _silent(node: str, error: Exception, limits: Limits, before: Examination | None) -> Check:
    if isinstance(error, TimeoutError):
        return Check(node, Health.HANGING, f"no reply within {limits.answer_s:g} s")
    # The other nodes consider a node lost if it does not answer for some seconds, whatever the reason.
    if before is not None and psutil.pid_exists(before.pid):
        return Check(node, Health.HANGING, f"considered lost, but process {psutil.Process(before.pid).status()}")
    why = "not in the cluster" if isinstance(error, RoutingError) else "lost during the check"
    return Check(node, Health.DEAD, why)


if __name__ == "__main__":
    main()
