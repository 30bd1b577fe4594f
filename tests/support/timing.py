"""Pytest plugin: a fixture for tests whose path must not depend on the load of the machine."""

from __future__ import annotations

from collections.abc import Callable

import pytest

_NEVER_S = 3600

_THRESHOLDS = {
    "items are batched": {
        "workflow.scheduling.batch_sizes.BATCH_S": _NEVER_S,
        "workflow.scheduling.batch_sizes._LONGEST_STEP_S": _NEVER_S,
        "workflow.scheduling.batch_sizes._SHORTEST_S": _NEVER_S,
    },
    "batches stay whole": {
        "node.execution.executor._LONG_BATCH_S": _NEVER_S,
        "node.execution.executor._SLOW_IN_BATCH_S": _NEVER_S,
    },
    "loops stay on nodes": {"parallel_loops.runtime.running.dispatch._JUDGED_AFTER_S": _NEVER_S},
    "loops are brief": {"parallel_loops.runtime.loop.SLOW_S": _NEVER_S},
    "loops are slow": {
        "parallel_loops.runtime.loop.SLOW_S": 0,
        "parallel_loops.runtime.loop.WORTH_ADVICE_S": 0,
        "parallel_loops.runtime.running.parallel_run.WORTH_ADVICE_S": 0,
    },
    "imports are brief": {"cluster.processes._SLOW_S": float("inf")},
    "imports are slow": {"cluster.processes._SLOW_S": 0},
}


@pytest.fixture
def assume(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Fix what measured time would decide in this process, as in `assume("loops are slow")`."""

    def fix(*outcomes: str) -> None:
        for outcome in outcomes:
            for name, seconds in _THRESHOLDS[outcome].items():
                monkeypatch.setattr(f"mpreg_lab.{name}", seconds)

    return fix
