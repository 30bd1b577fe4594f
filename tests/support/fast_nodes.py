"""Takes timing out of cells that run in order: nodes get all that they can, and are faster than the notebook."""

import time
from collections.abc import Callable

from mpreg_lab.notebook.in_order import policy
from mpreg_lab.notebook.in_order.ahead import CallsAhead
from mpreg_lab.notebook.workflow import magic
from mpreg_lab.parallel_loops.runtime.options import CellOptions

_LIMIT_S = 100


def send_all_calls(patch: Callable[[object, str, object], object] = setattr) -> None:
    """Let each call that can leave end on a node before the notebook begins the current line."""
    patch(policy, "LEAST_S", 0)
    patch(policy, "START_S", 0)
    patch(policy, "budget_s", lambda *_, **__: _LIMIT_S)
    patch(CellOptions, "slots", lambda self, _: self.jobs or 2)
    begin = CallsAhead.begin

    def begin_later(self, position):
        statement = begin(self, position)
        deadline = time.monotonic() + _LIMIT_S
        while _has_work(self):
            assert time.monotonic() < deadline
            time.sleep(0.002)
        return statement

    patch(CallsAhead, "begin", begin_later)


def send_all_loops(patch: Callable[[object, str, object], object] = setattr) -> None:
    """Let loops use nodes however brief they are."""
    patch(magic, "CellOptions", lambda *args, **kwargs: CellOptions(*args, **kwargs | {"always": True}))


def _has_work(ahead: CallsAhead) -> bool:
    with ahead._lock:
        unsent = [each for each in ahead._unsent() if ahead._has_inputs(each)]
        return bool(unsent) or any(each.is_running for each in ahead._offers.values())
