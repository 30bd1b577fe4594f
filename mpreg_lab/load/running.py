"""`load_test` and its async variant, and the two steps that `%%mpreg_load` shares with them."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from mpreg_lab import terminal
from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.client.blocking import hide_internal_frames, hide_internal_frames_async, in_a_thread, wait, wait_async
from mpreg_lab.client.captured import Captured
from mpreg_lab.client.frontend import frontend
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.base_cluster import BaseCluster
from mpreg_lab.cluster.connected import ConnectedCluster
from mpreg_lab.cluster.faults import Action
from mpreg_lab.engine.program import program
from mpreg_lab.errors import InvalidLoadError, LoadTestError, SavedRunError
from mpreg_lab.protocol.messages import FunctionInfo
from mpreg_lab.support.files import AnyPath
from mpreg_lab.view.formats.style import listed
from mpreg_lab.workflow.model import SENT_FUNCTION
from mpreg_lab.workflow.record import RunStatus
from mpreg_lab.workflow.steps.limits import limited

from .baseline import with_baseline
from .each import Turns
from .findings import missed_limits, misses
from .generator import LoadTest
from .plan import WARM_UP_S, LoadPlan, Rates, load_plan
from .requests import Args, Kwargs, Rebuilt, Sender, Varied, Work, tasks_of
from .result import LoadResult
from .shared_state import refuse_copied_state
from .statistics import Measurement

Show = Callable[[LoadTest], Callable[[LoadResult], object]]
"""Begins to show a test, and returns the function that receives its result."""
Faults = str | Iterable[str | tuple[float, Action]]

_CODE = re.compile(r"[(=\n]")
"""No name of a function has these, and each cell with a step has one."""
_AT_ONCE_S = 0.1
"""How long to wait for a refusal before showing a test. One that never started needs no view."""


@hide_internal_frames
def load_test(
    cluster: Any,
    work: Work,
    *,
    args: Args = (),
    kwargs: Kwargs = None,
    callers: int | Iterable[int] | None = None,
    rate: Rates = None,
    seconds: float | None = None,
    warm_up: float = WARM_UP_S,
    timeout: float = 30,
    expect: str | Iterable[str] = (),
    faults: Faults = (),
    name: str = "",
    requests: int | None = None,
    each: Mapping[str, object] | None = None,
    names: Mapping[str, object] | None = None,
    baseline: LoadResult | AnyPath | None = None,
) -> LoadResult:
    """Put a cluster under load, and return its throughput and latency. A notebook shows the test live.

    The work really runs, many times, with all its effects. See docs/guide/load.md.

    Args:
        cluster: A cluster, a client, or a server or client of the fixtures.
        work: A function, its name, the text of a cell, a workflow, or a list of workflows that the requests take in
            turn. A text needs the extra `notebook`.
        args: The arguments of the function, or a function that returns them for the number of a request, from 0.
            If that raises StopIteration, the test ends with what it has measured.
        kwargs: The keyword arguments of the function, or a function that returns them, as for `args`.
        callers: For each level, how many callers send a request as soon as they have the previous answer. Without
            callers and rate, they double from 1 to twice the slots of the cluster, and at least to 16.
        rate: For each level, how many requests are due each second, whether or not earlier ones are answered.
            "auto" searches for the highest rate that is kept within the limits: see `LoadResult.capacity`.
        seconds: The duration of each level. None: about ten seconds for all.
        warm_up: The seconds of load before the first level, which are not counted.
        timeout: The seconds after which a request is cancelled, and counts as failed.
        expect: Limits for each level, such as "p95<200ms" and "errors<1%".
        faults: Faults with their seconds since the first level began: "at 1 kill b", or as for `cluster.faults.play`.
        name: The name in views. Empty: that of the work.
        requests: Each level ends after so many requests. There is then no warm-up, unless `warm_up` is given.
        each: Lists or tables by a name. Each request gets the next value or row: as a variable of the text, or as a
            keyword argument of the function.
        names: The variables and functions that the text uses, such as `globals()`.
        baseline: An earlier result or its JSON file, for limits such as "p95<baseline+20%". Without callers and rate,
            the test has the same load.

    Raises:
        InvalidLoadError: If an argument is invalid, or the requests cannot share a counter. Nothing was sent.
        RoutingError: If no node can run the work.
        LoadTestError: If a level misses a limit, the work only fails, or a fault could not happen. Its `load` is the
            result. An exception of `args` or `kwargs` has that attribute too.
        KeyboardInterrupt: After an interrupt. Its `load` is the result so far.
    """
    plan = relative_to(baseline, load_plan(callers, rate, seconds, warm_up, timeout, expect, requests))
    return run_test(prepare(cluster, work, args, kwargs, plan, faults, name, each=each, names=names), _live_view())


@hide_internal_frames_async
async def load_test_async(
    cluster: Any,
    work: Work,
    *,
    args: Args = (),
    kwargs: Kwargs = None,
    callers: int | Iterable[int] | None = None,
    rate: Rates = None,
    seconds: float | None = None,
    warm_up: float = WARM_UP_S,
    timeout: float = 30,
    expect: str | Iterable[str] = (),
    faults: Faults = (),
    name: str = "",
    requests: int | None = None,
    each: Mapping[str, object] | None = None,
    names: Mapping[str, object] | None = None,
    baseline: LoadResult | AnyPath | None = None,
) -> LoadResult:
    """Async variant of `load_test`. Works on any event loop. Cancelling the awaiting task ends the test."""
    plan = relative_to(baseline, load_plan(callers, rate, seconds, warm_up, timeout, expect, requests))
    preparing = asyncio.ensure_future(
        in_a_thread(
            partial(prepare, cluster, work, args, kwargs, plan, faults, name, Captured(), each=each, names=names)
        )
    )
    try:
        test = await asyncio.shield(preparing)
    except asyncio.CancelledError:
        await in_a_thread((await preparing).close)  # It may have a connection of its own.
        raise
    show, keep = _live_view(), None
    with program:
        try:
            await in_a_thread(test.start)
            keep = None if show is None else show(test)
            test.proceed()
            await wait_async(test, test.on_end)
        finally:
            await in_a_thread(test.close)
            result = LoadResult(test.measurement(), test.requests)
            if keep is not None:
                keep(result)
    return _checked(test, result)


def relative_to(baseline: LoadResult | AnyPath | None, plan: LoadPlan) -> LoadPlan:
    """Return a plan whose relative limits have their values. Raises InvalidLoadError."""
    if isinstance(baseline, str | os.PathLike):
        try:
            baseline = LoadResult.from_json(Path(baseline))
        except (OSError, SavedRunError) as error:
            why = error.strerror if isinstance(error, OSError) else error
            raise InvalidLoadError(
                f"the baseline {baseline} cannot be read: {why}. Save one with to_json, or with %mpreg export"
            ) from error
    if not isinstance(baseline, LoadResult | None):
        raise InvalidLoadError(f"the baseline must be the result of a load test or its file, not {baseline!r:.60}")
    return with_baseline(plan, None if baseline is None else (baseline._measured, baseline._requests))


def prepare(
    cluster: Any,
    work: Work | Varied | Rebuilt,
    args: Args,
    kwargs: Kwargs,
    plan: LoadPlan,
    faults: Faults,
    name: str,
    context: Captured | None = None,
    *,
    each: Mapping[str, object] | None = None,
    names: Mapping[str, object] | None = None,
) -> LoadTest:
    """Return a test that has not started. `run_test` must follow. See `load_test` for the arguments.

    Args:
        context: The settings for all requests. None: those of this thread.
    """
    for option, given in {"each": each, "names": names}.items():
        if not isinstance(given, Mapping | None):
            raise InvalidLoadError(f"{option} must be a dict by the names of variables, not {given!r:.60}")
    turns = Turns(each or {}, terminal.say)
    with ExitStack() as cleanup:
        if not isinstance(cluster, BaseCluster | Client):
            cluster = _client_for(cluster)
            cleanup.callback(cluster.close)
        cluster._check_running()
        cluster._jobs_for(SENT_FUNCTION, None, None)  # Nodes that start during the test would change its figures.
        if isinstance(work, str) and (names is not None or _CODE.search(work)):
            if args != () or kwargs is not None:
                raise InvalidLoadError("args and kwargs are for a function. To vary the text of a cell, give each=")
            work = frontend().load_work(cluster, work, names or {}, turns, plan)
        elif names is not None or (each and not (isinstance(work, str) or callable(work))):
            raise InvalidLoadError("names is for the text of a cell, and each for such a text or a function")
        elif each:
            kwargs = partial(_with_turn, kwargs or {}, turns)
        own_name, task_for = tasks_of(cluster.submitter, work, args, kwargs)
        refuse_copied_state(cluster, work)
        script = _script(cluster, faults)
        if script and plan.searches:
            raise InvalidLoadError("a search needs the same cluster for each probe. Give a rate, or no faults")
        sender = Sender(cluster.submitter, context or Captured(), _functions_of(cluster))
        test = LoadTest(cluster, sender, str(name or own_name), task_for, plan, script, closing := ExitStack())
        closing.enter_context(cleanup.pop_all())
    return test


def _with_turn(kwargs: Kwargs, turns: Turns, number: int) -> dict[str, object]:
    return {**((kwargs(number) if callable(kwargs) else kwargs) or {}), **turns.at(number)}


def run_test(test: LoadTest, show: Show | None) -> LoadResult:
    """Run a test and wait for its end. It is shown and has its result before any exception is raised."""
    keep: Callable[[LoadResult], object] | None = None
    try:
        with program:
            try:
                test.start()
                test.is_tried.wait(_AT_ONCE_S)
                if show is not None and not test.is_refused:
                    keep = show(test)
                test.proceed()
                wait(test, test.ended, None)
            finally:
                try:
                    test.close()
                finally:  # Users press Stop twice.
                    result = LoadResult(test.measurement(), test.requests)
                    if show is not None and (keep or not test.is_refused):
                        (keep or show(test))(result)
    except KeyboardInterrupt as interrupt:
        vars(interrupt)["load"] = result = LoadResult(test.measurement(), test.requests)
        if show is None:
            interrupt.add_note(repr(result))
        raise
    return _checked(test, result)


def _live_view() -> Show | None:
    return frontend().show_load if frontend().has_widgets() else None


def _checked(test: LoadTest, result: LoadResult) -> LoadResult:
    """Return a result, unless the test has failed or has not shown that its limits hold."""
    measured, error = result._measured, test.error
    plan = measured.plan
    if error is None and (missed := misses(measured)):
        # The figures are notes, because nbval compares the message.
        error = LoadTestError(f"the load test has missed {listed(missed_limits(measured), 8)}")
        error.add_note("\n".join(missed))
    elif error is None and plan.limits and plan.searches and measured.status is RunStatus.DONE and not measured.best:
        error = LoadTestError("the load test has found no rate that the cluster keeps up with")
        error.add_note(result.finding)
    elif error is None and plan.limits and not _has_tried_all(measured):
        error = LoadTestError("the load test has ended before all levels were checked against its limits")
    if error is None:
        return result
    if not test.is_refused:
        vars(error)["load"] = result
    raise error


def _has_tried_all(measured: Measurement) -> bool:
    if measured.plan.searches:
        return measured.status is RunStatus.DONE
    return sum(each.is_complete for each in measured.levels) == len(measured.plan.levels)


def _functions_of(cluster: BaseCluster | Client) -> dict[str, FunctionInfo]:
    """Return the functions of a cluster that another program has started."""
    if cluster.submitter.aio._functions is not None and not isinstance(cluster, ConnectedCluster):
        return {}
    members = cluster.submitter.members()
    return {info.name: info for member in members for info in member.functions}


def _client_for(target: Any) -> Client:
    """Return a blocking client for the node of an async client, or of a server or client of the fixtures."""
    if isinstance(target, AsyncClient):
        return Client(target.url, token=target._address._token, tls=target._address._tls)
    if any(kind.__module__.startswith("mpreg_lab.testing.") for kind in type(target).__mro__) and hasattr(
        target, "url"
    ):
        return Client(target.url, token=getattr(target, "_token", None))
    raise InvalidLoadError(f"the first argument must be a cluster or a client, not {target!r:.60}")


def _script(cluster: BaseCluster | Client, faults: Faults) -> list[tuple[float, Action]]:
    """Check the faults now, because a script only logs its errors."""
    entries = [faults] if isinstance(faults, str) else list(limited(faults, "faults of a load test", InvalidLoadError))
    script: list[tuple[float, Action]] = []
    for entry in (each for each in entries if each != ""):
        if not hasattr(cluster, "faults"):
            raise InvalidLoadError("faults need a cluster that this program has started, not a client")
        at_s, action = entry if isinstance(entry, tuple | list) and len(entry) == 2 else (None, None)
        if isinstance(entry, str):
            script += frontend().read_faults(cluster.faults, entry)
        elif isinstance(at_s, int | float) and at_s >= 0 and isinstance(action, Action):
            script.append((at_s, action))
        else:
            raise InvalidLoadError(
                f'a fault must be a text such as "at 2 kill a", or a pair such as (2.0, Kill("a")), not {entry!r:.60}'
            )
    for _, action in script:
        cluster.faults._check(action)  # type: ignore[union-attr]
    return script
