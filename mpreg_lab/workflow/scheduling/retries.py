"""Whether a failed step is retried, and when: the kinds of its exception, and the delay that the exception asks for."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, timedelta
from typing import Any

from mpreg_lab import errors
from mpreg_lab.errors import MpregError
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.step_options import RAISE, class_name

from .events import Raised

QUIET_DELAY_S = 60.0
"""If an exception asks for a longer delay, there is a warning."""
LONGEST_DELAY_S = 86_400.0
"""If it asks for more than this, its step is not retried. The header may be a time since 1970."""
_MOST_CAUSES = 4
_LONGEST_PATIENCE_S = 60.0
"""For a node that is gone, unless the step has `wait_for`."""
_MOST_DOUBLINGS = 60
_PLACES: dict[str, Callable[[Any], Any]] = {
    "retry_after": lambda value: value,
    "headers": lambda headers: _header(headers),  # urllib, aiohttp
    "response": lambda response: _header(response.headers),  # requests, httpx, and clients that use them
}


def kinds_of(kind: type) -> tuple[str, ...]:
    """Return the names of an exception class and of its bases."""
    return tuple([class_name(base) for base in kind.__mro__[:-1]])


def is_retried(step: Step, type_name: str, kinds: Sequence[str], asked_s: float | None = None) -> bool:
    """Return whether `retry_on` and the delay allow a retry after an exception.

    Args:
        kinds: See `kinds_of`. Empty: it was not raised by the function, but is one of this package.
        asked_s: The delay that the exception asks for.
    """
    if asked_s is not None and asked_s > LONGEST_DELAY_S:
        return False
    if step.retry_on is None:
        return True
    if not kinds and isinstance(ours := getattr(errors, type_name, None), type):
        kinds = kinds_of(ours)
    return not {type_name, *kinds, *[kind.rpartition(".")[2] for kind in kinds]}.isdisjoint(step.retry_on)


def delay_s(step: Step, attempt: int, asked_s: float | None, chance: float) -> float:
    """Return the time from a failed attempt to the next one. Jitter only makes it longer.

    Args:
        asked_s: The delay that the exception asks for.
        chance: A random number from 0 to 1.
    """
    backoff_s = step.backoff_s * 2.0 ** min(attempt - 1, _MOST_DOUBLINGS)
    return max(backoff_s, asked_s or 0.0) * (1 + step.jitter * chance)


def patience_s(step: Step, attempts: int, error: MpregError) -> float:
    """Return how long a step with retries waits for a node that is gone: as long as its further backoffs would take.

    Args:
        attempts: How often it was sent so far.
        error: Why no node can run it.
    """
    if not step.retries or not isinstance(error, errors.RoutingError) or not error.gone_nodes:
        return 0.0
    if not (is_retried(step, errors.NodeLostError.__name__, ()) or is_retried(step, type(error).__name__, ())):
        return 0.0
    if error._is_restarting:
        return _LONGEST_PATIENCE_S
    left = range(attempts + 1, step.retries + 1)[:_MOST_DOUBLINGS]
    return min(_LONGEST_PATIENCE_S, sum(delay_s(step, attempt, None, 0.0) for attempt in left))


def pauses_loop(step: Step, event: Raised) -> bool:
    """Return whether the other items wait for the delay that an item asks for. They do if its loop goes on."""
    asked_s = event.retry_after_s
    if not asked_s or asked_s > LONGEST_DELAY_S or event.has_other_sites or line_of(step.name) == step.name:
        return False
    return step.on_error != RAISE or _has_retry(step, event)


def _has_retry(step: Step, event: Raised) -> bool:
    return event.attempt <= step.retries and is_retried(step, event.failure.type_name, event.kinds)


def notice_of_delay(step: Step, event: Raised) -> str:
    """Return the warning about a long delay that an exception asks for. Empty if there is none, or nothing waits."""
    asked_s, type_name = event.retry_after_s, event.failure.type_name
    if asked_s is None or asked_s <= QUIET_DELAY_S:
        return ""
    is_loop_paused = pauses_loop(step, event)
    if not is_loop_paused and not _has_retry(step, event):
        return ""
    asks = f"step {step.name!r} has raised {type_name}, whose Retry-After asks for a delay of {asked_s:,.0f} s"
    if asked_s > LONGEST_DELAY_S:
        return f"{asks}. That is more than the maximum of one day, so the step is not retried. Run it again later"
    waiting = "Its loop" if is_loop_paused else "Its retry"
    return f"{asks}. {waiting} waits that long. To go on at another time, cancel the run and run it again"


def asked_delay_s(error: BaseException, now: float) -> float | None:
    """Return the delay that an exception or its cause asks for, in `retry_after`, Retry-After or retry-after-ms.

    Args:
        now: Seconds since 1970, as the header can be a date.
    """
    for cause in with_causes(error):
        for name, find in _PLACES.items():
            with suppress(Exception):  # attributes of a user's exception
                attribute = getattr(cause, name, None)
                if attribute is not None and math.isfinite(found_s := _seconds(find(attribute), now)):
                    return max(0.0, found_s)
    return None


def with_causes(error: BaseException) -> list[BaseException]:
    """Return an exception and its first causes."""
    found = [error]
    while len(found) < _MOST_CAUSES and (cause := found[-1].__cause__) is not None:
        found.append(cause)
    return found


def _header(headers: Any) -> Any:
    by_name = {name.lower(): value for name, value in headers.items()}
    with suppress(KeyError, ValueError):
        return float(by_name["retry-after-ms"]) / 1000  # It is more exact, if a service sends both.
    return by_name["retry-after"]


def _seconds(value: Any, now: float) -> float:
    if isinstance(value, timedelta):
        return value.total_seconds()
    try:
        return float(value)
    except ValueError:
        from email.utils import parsedate_to_datetime  # It takes milliseconds to import.

        date = parsedate_to_datetime(value)
        return (date if date.tzinfo else date.replace(tzinfo=UTC)).timestamp() - now
