"""Batches that call a service with a limit and a rate, through one entry node, and the checks of what it receives."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Literal

from mpreg_lab import Client, Group, Ref, Step, Workflow, current_step, runtime

_ROUNDING_S = 1e-5


@dataclass(frozen=True)
class Batch:
    """Calls of the service.

    Attributes:
        items: For each call, its duration in seconds, and how many of its attempts fail.
        cancel_after_s: None: it is not cancelled.
    """

    name: str
    begin_s: float
    way: Literal["workflow", "futures"]
    function: str
    items: tuple[tuple[float, int], ...]
    retries: int
    timeout_s: float | None
    on_error: str | None
    cancel_after_s: float | None


@dataclass(frozen=True)
class Service:
    """What a service allows, and its callers."""

    entry: str
    limit: int | None
    per_node: bool
    rate: int | None
    batches: tuple[Batch, ...]

    @property
    def options(self) -> dict[str, Any]:
        limit = {"limit": self.limit, "limit_per_node": self.per_node, "limit_key": "service"} if self.limit else {}
        return limit | ({"rate": self.rate, "rate_key": "service"} if self.rate else {})


def draw_service(seed: int, nodes: list[str], *, lossy: bool) -> Service | None:
    """Return a service for every second seed."""
    chance = random.Random(f"service {seed}")
    if chance.random() < 0.5:
        return None
    limit = chance.choice((None, 1, 2, 3))
    batches = tuple(
        Batch(
            f"b{number}",
            begin_s=chance.uniform(0.0, 2.0),
            way=chance.choice(("workflow", "futures")),
            function=chance.choice(("ask", "ask", "ask_async")),
            items=tuple(
                (chance.choice((0.0, 0.02, 0.3, 1.5)) * chance.random(), chance.choice((0, 0, 0, 1, 5)))
                for _ in range(chance.choice((4, 12)))
            ),
            retries=chance.choice((0, 2)),
            timeout_s=chance.choice((0.2, 2.0, 2.0 if lossy else None)),
            on_error=chance.choice(("raise", "skip", None)),
            cancel_after_s=chance.expovariate(1.0) if chance.random() < 0.2 else None,
        )
        for number in range(chance.choice((1, 2, 3)))
    )
    rate = chance.choice((3, 10) if limit is None else (None, 3, 10))
    return Service(chance.choice(nodes), limit, chance.random() < 0.3, rate, batches)


class RefusedError(Exception):
    """The service asks its caller to wait."""

    retry_after = 0.25


def _request(tag: str, failures: int, change: int) -> None:
    runtime.loop.on_request(tag, current_step().node, change)  # type: ignore[union-attr]
    if change < 0 and current_step().attempt <= failures:
        raise RefusedError(tag)


def ask(tag: str, duration_s: float, failures: int, *_: object) -> str:
    _request(tag, failures, 1)
    runtime.sleep(duration_s)
    _request(tag, failures, -1)
    return tag


async def ask_async(tag: str, duration_s: float, failures: int, *_: object) -> str:
    _request(tag, failures, 1)
    try:
        await asyncio.sleep(duration_s)
    except asyncio.CancelledError:
        _request(tag, 0, -1)
        raise
    _request(tag, failures, -1)
    return tag


@dataclass
class Observer:
    """Plays the batches, and notes what the service sees.

    Attributes:
        is_strict: Whether the limit and the rate must hold. They do not if messages can be lost or reordered, or if the
            entry node is replaced while its steps are running.
    """

    service: Service
    now_s: Callable[[], float]
    note: Callable[[str], object]
    is_strict: bool
    broken: list[str] = field(default_factory=list)
    _running: Counter[str] = field(default_factory=Counter)
    _starts_s: list[float] = field(default_factory=list)

    def on_request(self, tag: str, node: str, change: int) -> None:
        service, now_s = self.service, self.now_s()
        self.note(f"{tag} {'starts' if change > 0 else 'ends'} on {node}")
        place = node if service.per_node else ""
        self._running[place] += change
        if change < 0 or not self.is_strict:
            return
        if service.limit and self._running[place] > service.limit:
            self.broken.append(f"{tag} exceeds the limit of {service.limit} at {now_s:.3f}")
        self._starts_s.append(now_s)
        if service.rate and sum(now_s - at_s < 1 - _ROUNDING_S for at_s in self._starts_s) > service.rate:
            self.broken.append(f"{tag} exceeds the rate of {service.rate} at {now_s:.3f}")

    def play(self, client: Client, batch: Batch) -> None:
        """Run a batch, and check that its aggregate has exactly the results of the steps that have succeeded."""
        options = self.service.options | {"retries": batch.retries, "timeout": batch.timeout_s}
        options |= {"on_error": batch.on_error, "backoff": 0.05, "jitter": 1.0, "wait_for": 10.0}
        tags = [f"{batch.name}[{i}]" for i in range(len(batch.items))]
        if batch.way == "futures":
            executor = client.options(**options)
            futures = [executor.submit(batch.function, tag, *item) for tag, item in zip(tags, batch.items, strict=True)]
            if batch.cancel_after_s is not None:
                runtime.sleep(batch.cancel_after_s)
                for future in futures:
                    future.cancel()
            for tag, future in zip(tags, futures, strict=True):
                if not future.cancelled() and future.exception() is None and future.result() not in (tag, None):
                    self.broken.append(f"{tag} returns {future.result()!r}")
            return
        run = client.submit(_workflow(batch, tags, options))
        if batch.cancel_after_s is not None:
            run.join(batch.cancel_after_s)
            run.cancel()
        run.join()
        self.note(f"{batch.name} ends: {run!r}")
        if run.exception is None and run.record.steps["all"].status.succeeded:
            every = [tag if run.record.steps[tag].status.succeeded else None for tag in tags]
            right = [tag for tag in every if tag or batch.on_error is None]
            if run["all"] != right or run.partial != bool(run.errors):
                self.broken.append(f"{batch.name} returns {run['all']} instead of {right}: {run!r}")

    def check_free(self, client: Client, patience_s: float) -> Iterator[str]:
        """Check that no permit is left, when all batches have ended and all faults are healed."""
        count = self.service.limit or 1
        options = {**self.service.options, "rate": None, "rate_key": None, "node": self.service.entry}
        self.is_strict = False
        run = client.submit(Workflow([Step(f"s{i}", "ask_async", ("last", 5.0, 0), **options) for i in range(count)]))
        if not run.join(patience_s) or (run.record.duration_s or 0.0) > 9.0:
            yield f"a permit has leaked: {count} steps do not run at once: {run!r}"


def _workflow(batch: Batch, tags: list[str], options: dict[str, Any]) -> Workflow:
    """Every third item has a step before it that only it needs, so that it could be part of a chain."""
    steps = [Step(f"before {tag}", "echo", (0,), retries=0, wait_for_s=10.0) for tag in tags[::3]]
    for i, (tag, item) in enumerate(zip(tags, batch.items, strict=True)):
        steps.append(Step(tag, batch.function, (tag, *item, *([] if i % 3 else [Ref(f"before {tag}")])), **options))
    steps.append(Step("all", "echo", ([Ref(tag) for tag in tags],), retries=2, wait_for_s=10.0))
    return Workflow(steps, groups=[Group(batch.name, tags)])
