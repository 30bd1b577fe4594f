"""Find the clusters and runs that magic commands refer to: by variable, by name, or by number.

Without a name, a magic command uses the cluster of `%mpreg config cluster`, or the newest one. If something does not
exist or is of the wrong kind, all functions raise an MpregError.
"""

from __future__ import annotations

import os
import shlex
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from mpreg_lab import terminal
from mpreg_lab.client.history import MAX_KEPT, Entry, Runs, SavedRun
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.automatic_cluster import automatic_cluster
from mpreg_lab.cluster.connected import ConnectedCluster
from mpreg_lab.cluster.local import AUTOMATIC, AUTOMATIC_THREADS, Launched, LocalCluster, find_cluster, running_clusters
from mpreg_lab.cluster.sending.guest_functions import difference, offers_of
from mpreg_lab.cluster.spec import MAX_NODES
from mpreg_lab.errors import MagicError, NoClusterError, RoutingError, StoreError
from mpreg_lab.protocol.messages import Member
from mpreg_lab.system import IN_BROWSER
from mpreg_lab.types import FunctionName
from mpreg_lab.values.inspection.callees import identity
from mpreg_lab.workflow.cache_options import every_step
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.plan import did_you_mean
from mpreg_lab.workflow.steps.names import normal_name
from mpreg_lab.workflow.steps.resources import covers, enough_for
from mpreg_lab.workflow.work_graph import width_of

from . import dask_clients, settings

if TYPE_CHECKING:
    from mpreg_lab.store import Store

AnyCluster = Launched | Client
"""All clusters that accept workflows from a cell."""
_CELL_RUNS = "_mpreg_cell_runs"


def members(cluster: AnyCluster) -> Iterable[Member]:
    """Return the nodes of a cluster."""
    if isinstance(cluster, Client):  # The order in which its node has heard of the others depends on timing.
        return sorted(cluster.members(), key=lambda member: member.name)
    return cluster.nodes.values()


def client_of(cluster: AnyCluster) -> Client:
    """Return the client through which a cluster runs workflows."""
    return cluster if isinstance(cluster, Client) else cluster._client


def is_connection(cluster: AnyCluster) -> bool:
    """Return whether `%mpreg connect` has made a cluster."""
    return not isinstance(cluster, Client) and cluster._is_connection


def has_only_threads(cluster: AnyCluster | None) -> bool:
    """Return whether all nodes of a cluster are in this process. None stands for the automatic cluster."""
    if not isinstance(cluster, LocalCluster) or cluster._registry.by_code:  # Node processes have an entry node here.
        return False
    return len(cluster._launcher.nodes_here) >= len(cluster.nodes)


def running_cluster(notebook: Notebook, wanted: str | None) -> AnyCluster | None:
    """Return the cluster of a workflow cell. None: it names none, and none is running that is meant for it."""
    if wanted or settings.current.cluster:
        return notebook.cluster(wanted)
    try:
        cluster = find_cluster()
    except NoClusterError:
        return None
    if cluster._is_borrowed:
        return None
    # An earlier cell with --threads must not keep this one from using all processors.
    return None if cluster.name == AUTOMATIC_THREADS and not cluster._registry.placed else cluster


def cluster_for(workflow: Workflow, running: AnyCluster | None, jobs: int | None = None) -> AnyCluster:
    """Return the cluster that runs a cell. Without a running one, it is that of `parallel_map`.

    Raises:
        RoutingError: If the automatic cluster lacks the resources of a step.
    """
    if running is not None and not (isinstance(running, LocalCluster) and running.name == AUTOMATIC):
        return running
    held = [set(member.resources) for member in members(running)] if running is not None else []
    steps = [step for step in every_step(workflow) if step.resources and step.wait_for_s is None]
    needed = dict.fromkeys(tuple(enough_for(each)) for each in dict.fromkeys(step.resources for step in steps))
    if any(not any(covers(resources, wanted) for resources in held) for wanted in needed):
        nodes = [f"node-{number}={','.join(wanted)}" for number, wanted in enumerate(needed, 1)]
        raise RoutingError(
            "this cell needs nodes with resources, which the automatic cluster does not have. Start them: "
            + shlex.join(["%mpreg", "start", *nodes, "--processes"])
        )
    if running is not None:
        return running
    return automatic_cluster(n_jobs=jobs, calls=width_of(workflow, {}, MAX_NODES))


def runs_of_cells(variables: dict[str, Any]) -> deque[Entry]:
    """Return the history of the cells that ran in order. It is among the variables, so `%reset` removes it."""
    found: deque[Entry] = variables.setdefault(_CELL_RUNS, deque(maxlen=MAX_KEPT))
    return found


def warn_of_other_functions(workflow: Workflow, cluster: AnyCluster, variables: dict[str, Any]) -> None:
    """Warn of each function of the notebook for which the cluster of a Client has another. A Client sends none."""
    if not isinstance(cluster, Client):
        return
    own = sorted({step.function for step in every_step(workflow) if callable(variables.get(step.function))})
    offers = offers_of(cluster.members()) if own else {}
    for name in own:
        function = variables[name]
        if (
            name in offers
            and (text := difference(name, function, offers[name]))
            and not _shares(cluster, name, function)
        ):
            terminal.warn(f"{text}. To call the notebook's, use %mpreg connect in place of a Client")


def _shares(client: Client, name: FunctionName, function: object) -> bool:
    """Whether a client leads to nodes of this notebook that have this very function, with its current variables."""
    urls = {member.url for member in client.members()}
    for cluster in running_clusters():
        placed = cluster._registry.placed.get(name)
        is_same = placed is not None and identity(placed.function) == identity(function)
        if is_same and isinstance(cluster, LocalCluster) and urls & {node.url for node in cluster.nodes.values()}:
            return has_only_threads(cluster) or not cluster._registry.has_changed(name)
    return False


class Notebook(NamedTuple):
    """The notebook in which a magic command runs."""

    names: dict[str, Any]
    """The variables of the notebook."""
    say: Callable[[str], object] = print
    """Prints a text."""
    plain: bool = True
    """Whether to show runs as text only."""
    silent: bool = False
    """Whether to show nothing."""

    def cluster(self, wanted: str | None) -> AnyCluster:
        """Return the cluster with this variable or name. None: the default."""
        wanted = wanted or settings.current.cluster
        named = self.names.get(normal_name(wanted)) if wanted else None
        if isinstance(named, AnyCluster):
            return named
        if wanted and dask_clients.is_of_dask(named):
            return dask_clients.cluster_of(named, normal_name(wanted))
        if named is not None:
            raise MagicError(f"{wanted} is not a cluster, but a value of type {type(named).__name__}")
        return find_cluster(wanted)

    def local_cluster(self, wanted: str | None) -> Launched:
        """Like `cluster`, but refuse a Client. A connected cluster says itself what it cannot do."""
        cluster = self.cluster(wanted)
        if not isinstance(cluster, Launched):
            raise MagicError(
                f"{wanted or cluster!r} is a {type(cluster).__name__}: its nodes run elsewhere. Use a LocalCluster"
            )
        return cluster

    def runs(self, cluster: str | None) -> Runs:
        """Return the history of a cluster. That of the default one also has the cells that ran in order."""
        if cluster or not (cells := self.names.get(_CELL_RUNS)):
            return Runs() if self.has_no_cluster(cluster) else self.cluster(cluster).runs
        running = running_cluster(self, None)
        return (Runs() if running is None else running.runs)._with_cells(cells)

    def has_no_cluster(self, wanted: str | None) -> bool:
        """Return whether none is running, and none is named."""
        return not (wanted or settings.current.cluster or running_clusters())

    def history(self, cluster: str | None) -> Runs:
        """Like `runs`, after the runs that other kernels and jobs have left in the store."""
        runs = self.runs(cluster)
        earlier = None
        with suppress(StoreError):  # There is no default store.
            if not self.has_no_cluster(cluster):
                owner = self.cluster(cluster)
                earlier = None if isinstance(owner, Client) else owner._default_runs()
            elif (store := self.store(None)) is not None:
                from mpreg_lab.client.stored_runs.saving import StoredRuns  # It imports SQLite.

                earlier = StoredRuns(store)
        return runs if earlier is None or not len(saved := Runs(earlier)) else saved + runs

    def store(self, cluster: str | None) -> Store | None:
        """Return the store in which a cell would keep its cache. None: its cluster has none here."""
        if not self.has_no_cluster(cluster):
            if isinstance(owner := self.cluster(cluster), Client):
                return None
            return owner.store if (default := owner._default_runs()) is None else default.store
        if IN_BROWSER and not os.environ.get("MPREG_STORE"):
            return None
        from mpreg_lab.store.default import current_store  # It imports SQLite.

        return current_store()

    def _numbered(self, number: int, cluster: str | None) -> SavedRun:
        runs = self.runs(cluster)
        if not -len(runs) <= number < 0:  # Most commands mean the last run, and need not read the store.
            own, runs = len(runs), self.history(cluster)
            if len(runs) > own and self.has_no_cluster(cluster):
                automatic_cluster(calls=None)  # A saved run belongs to a cluster, on which it can run again.
                runs = self.history(cluster)
        owner = running_cluster(self, cluster)
        if number >= len(runs) and isinstance(owner, Launched) and not isinstance(owner, ConnectedCluster):
            runs += owner.other_runs  # in the order of %mpreg runs --all
        try:
            return runs[number]
        except IndexError as exc:
            raise MagicError(f"{exc}. %mpreg runs lists them" if len(runs) else str(exc)) from exc

    def run(self, word: str, cluster: str | None) -> SavedRun:
        """Return a run by variable, or by its number in the history of a cluster."""
        if word.removeprefix("-").isdecimal():
            return self._numbered(int(word), cluster)
        held = self.names.get(normal_name(word))
        if isinstance(held, SavedRun):
            return held
        if held is not None:
            raise MagicError(f"{word} is not a run, but a value of type {type(held).__name__}")
        known = [name for name, value in self.names.items() if isinstance(value, SavedRun) and name.isidentifier()]
        near = did_you_mean(word, [name for name in known if not name.startswith("_")], "Variables that hold one: ")
        raise MagicError(f"there is no run {word!r}. Name a variable, or its number in %mpreg runs. {near}".rstrip())


_started: dict[str, Launched] = {}
"""The clusters that magic commands have started, by name. They run until they are stopped, even without a variable."""


def start(notebook: Notebook, line: str, variable: str, name: str, **options: Any) -> LocalCluster:
    """Start a cluster and assign it to a variable. A running cluster of the same name is stopped.

    Args:
        line: A line that starts such a cluster, for error messages: `%mpreg start 3`.
        options: Those of LocalCluster.
    """
    older = [cluster for cluster in running_clusters() if cluster.name == name]
    had_store = any(cluster._stored_runs is not None for cluster in older)
    check_variable(notebook, line, variable)
    cluster = LocalCluster(name=name, **options)
    if cluster.submitter.caches:
        cluster._use_default_store()
    stop(each for each in older if each._is_connection)
    keep(notebook, variable, cluster)
    if older:
        text = f"The cluster {name!r} was stopped and replaced."
        text += " If you had registered functions on it, register them again."
        if had_store and cluster._stored_runs is None:
            text += " The new cluster does not have its store. To keep the cache, add --store again."
        notebook.say(text)
    return cluster


def check_variable(notebook: Notebook, line: str, variable: str) -> None:
    """Refuse to replace a value of the user by a cluster. See `start` for the line."""
    held = notebook.names.get(variable)
    if held is not None and not isinstance(held, Launched):
        raise MagicError(
            f"the variable {variable!r} holds a value of type {type(held).__name__}. "
            f"Choose another for the cluster: {line} --as my_cluster"
        )


def keep(notebook: Notebook, variable: str, cluster: Launched) -> None:
    """Assign a cluster to a variable, and keep it running until it is stopped."""
    notebook.names[variable] = _started[cluster.name] = cluster


def stop(clusters: Iterable[Launched]) -> None:
    """Stop clusters."""
    for cluster in clusters:
        cluster.stop()
        _started.pop(cluster.name, None)
