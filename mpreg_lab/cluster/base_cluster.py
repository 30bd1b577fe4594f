"""The base class of all clusters, and how they are displayed: as text, and as HTML in a notebook."""

from __future__ import annotations

import textwrap
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Coroutine, Sequence
from contextlib import ExitStack
from functools import partial
from html import escape
from itertools import zip_longest
from typing import Any, ClassVar, Self

from mpreg_lab import runtime
from mpreg_lab.client.blocking import async_variant, in_a_thread
from mpreg_lab.client.run import Run
from mpreg_lab.loop_thread import LoopThread
from mpreg_lab.node.functions import BUILTINS
from mpreg_lab.protocol.messages import Described, Member
from mpreg_lab.view.html import without_math
from mpreg_lab.view.style import counted
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.text import plain


class BaseCluster(ABC):
    """A cluster with a name and an event loop. A running cluster of the same type and name is stopped first."""

    _clusters: ClassVar[weakref.WeakValueDictionary[str, Any]]
    """The running clusters of this type by name, the newest last."""
    _finalizer: weakref.finalize[..., Any]

    def __init_subclass__(cls) -> None:
        cls._clusters = weakref.WeakValueDictionary()

    def __init__(self, name: str) -> None:
        if (older := self._clusters.pop(name, None)) is not None:
            older.stop()
        self.name = name
        self._stopping = runtime.Lock()
        self._loop = LoopThread(f"mpreg-{name}")

    def _open(self, launch: Coroutine[Any, Any, None], end: Callable[..., object], *arguments: object) -> None:
        """Launch the cluster. `end` is called if this fails, when it is stopped, or when nothing refers to it."""
        self._finalizer = weakref.finalize(self, end, self._loop, *arguments)
        with ExitStack() as cleanup:
            cleanup.callback(self._finalizer)
            self._loop.call(launch)
            cleanup.pop_all()

    @property
    @abstractmethod
    def nodes(self) -> dict[str, Member]:
        """The nodes by name."""

    @abstractmethod
    def run(self, workflow: Workflow, *, timeout: float | None = None, check: bool = True) -> Run:
        """Run a workflow and wait for its end. An interrupt (Ctrl-C, the Stop button) cancels it.

        Args:
            timeout: The time limit in seconds, after which the run is cancelled.
            check: Whether to raise an exception if the run fails. Otherwise, see `run.exception`.

        Raises:
            WorkflowError: If the workflow is invalid. Nothing was sent.
            RoutingError: If no node can run one of the steps. No step was started.
            Exception: With `check`, the exception of a failed step, or a RunFailedError if several steps failed.
        """

    @abstractmethod
    def call(self, function: str, /, *args: Any, **kwargs: Any) -> Any:
        """Call one function on a suitable node and return its result.

        Raises:
            RoutingError: If no node has the function.
            Exception: The exception of the function.
        """

    @abstractmethod
    async def call_async(self, function: str, /, *args: Any, **kwargs: Any) -> Any:
        """Async variant of `call`. Works on any event loop."""

    @abstractmethod
    async def submit_async(self, workflow: Workflow, *, timeout: float | None = None) -> Run:
        """Async variant of `submit`. Works on any event loop."""

    async def run_async(self, workflow: Workflow, *, timeout: float | None = None, check: bool = True) -> Run:
        """Async variant of `run`. Works on any event loop."""
        run = await self.submit_async(workflow, timeout=timeout)
        return await (run if check else run.ended())

    @property
    def running(self) -> bool:
        """Whether the cluster has not been stopped."""
        return self._finalizer.alive

    def stop(self) -> None:
        """Stop the cluster. Its runs are cancelled. May be called twice.

        Raises:
            WrongThreadError: If called from within an async function of the cluster.
        """
        self._loop.check_not_here("stop()")
        if self._clusters.get(self.name) is self:
            del self._clusters[self.name]
        with self._stopping:
            self._finalizer()

    @classmethod
    async def launch_async(cls, *args: Any, **kwargs: Any) -> Self:
        """Async variant of the constructor: `async with await LocalCluster.launch_async(3) as cluster`."""
        return await in_a_thread(partial(cls, *args, **kwargs))

    stop_async = async_variant(stop)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: object, *_: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await in_a_thread(partial(self.__exit__, *error))

    def __repr__(self) -> str:
        return cluster_text(type(self).__name__, self.name, *self._displayed())

    def _repr_html_(self) -> str:
        return without_math(cluster_html(type(self).__name__, self.name, *self._displayed()))

    def _displayed(self) -> tuple[Sequence[Member] | None, Collection[str]]:
        """Return the nodes, or None if the cluster was stopped, and the names of the nodes that are restarting."""
        return tuple(self.nodes.values()) if self.running else None, ()


_BUILTIN_NAMES = frozenset(function.__name__ for function in BUILTINS)
_LISTED = 12


def cluster_text(kind: str, name: str, members: Sequence[Member] | None, restarting: Collection[str] = ()) -> str:
    """Return one line for the cluster and one per node. `members` is None if the cluster was stopped."""
    if members is None:
        return f"{kind}({name!r}, stopped)"
    lines = [f"{kind}({name!r}, {counted(len(members), 'node')})"]
    names = [_line(member.name) for member in members]
    width = max(map(len, names), default=0)
    for shown, member in zip(names, members, strict=True):
        held = ", ".join(map(_line, member.resources)) or "-"
        own = ", ".join(map(_line, _own(member))) or "-"
        state = "  restarting" if member.name in restarting else ""
        lines.append(f"  {shown:<{width}}  resources: {held}  functions: {own}{state}")
    return "\n".join(lines)


def cluster_html(kind: str, name: str, members: Sequence[Member] | None, restarting: Collection[str] = ()) -> str:
    """Return a table with one row per node."""
    title = f"<strong>{escape(kind)}</strong> {escape(_line(name))}"
    if members is None:
        return f"<div>{title}: stopped</div>"
    rows = "".join(
        f"<tr><td><strong>{escape(_line(member.name))}</strong>{' (restarting)' if member.name in restarting else ''}"
        f"</td><td>{_tags(member.resources)}</td>"
        f"<td>{_tags(_own(member))}</td><td>{member.slots}</td></tr>"
        for member in members
    )
    heads = "".join(f'<th style="text-align: left">{head}</th>' for head in ("node", "resources", "functions", "slots"))
    common = ", ".join(f"<code>{escape(builtin)}</code>" for builtin in sorted(_BUILTIN_NAMES))
    return (
        f"<div>{title}: {counted(len(members), 'node')}</div>"
        f"<table><thead><tr>{heads}</tr></thead><tbody>{rows}</tbody></table>"
        f"<div>Every node also has {common}.</div>"
    )


def status_text(described: Described, width: int = 80) -> str:
    """Format a cluster for a terminal, with one row per node and text wrapped to the width."""
    members = described.members
    names = max(4, *(len(_line(member.name)) for member in members))
    widths = (min(names, width // 4), 5)
    left = width - sum(widths) - 6
    columns = (*widths, left * 2 // 5, left - left * 2 // 5)
    rows: list[tuple[str, ...]] = [("node", "slots", "resources", "functions")]
    rows += [
        (_line(m.name), str(m.slots), _line(", ".join(m.resources)) or "-", _line(", ".join(_own(m))) or "-")
        for m in members
    ]
    title = f"cluster {_line(described.cluster_id)}: {counted(len(members), 'node')}"
    return "\n".join([textwrap.shorten(title, width), *(line for row in rows for line in _row(row, columns))])


def _row(cells: Sequence[str], widths: Sequence[int]) -> list[str]:
    wrapped = [textwrap.wrap(cell, width) or [""] for cell, width in zip(cells, widths, strict=True)]
    lines = zip_longest(*wrapped, fillvalue="")
    return ["  ".join(f"{part:<{width}}" for part, width in zip(line, widths, strict=True)).rstrip() for line in lines]


def _own(member: Member) -> list[str]:
    return [info.name for info in member.functions if info.name not in _BUILTIN_NAMES]


def _tags(names: Sequence[str]) -> str:
    shown = " ".join(f"<code>{escape(_line(name))}</code>" for name in names[:_LISTED])
    return shown + (f" and {len(names) - _LISTED} more" if len(names) > _LISTED else "") or "&ndash;"


def _line(text: str) -> str:
    return " ".join(plain(text).split())
