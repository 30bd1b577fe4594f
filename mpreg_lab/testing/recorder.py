"""Recorder: record function calls, and example functions for tests."""

from __future__ import annotations

import contextlib
import functools
import inspect
import json
import math
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from typing import Any, TypeVar, cast

import msgspec

from mpreg_lab.errors import FunctionError, NoStepError
from mpreg_lab.step_context import CurrentStep, current_step
from mpreg_lab.workflow.steps.attributes import signature_of

from .servers import result_of

F = TypeVar("F", bound=Callable[..., Any])


class Recorded(msgspec.Struct, frozen=True):
    """The start of a function call.

    Attributes:
        step: The step that called the function, with `run`, `step`, `attempt` and `node`. None if it was called
            directly.
    """

    function: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    step: CurrentStep | None = None

    @property
    def node(self) -> str | None:
        """The name of the node. None if the function was called directly."""
        return None if self.step is None else str(self.step.node)


class Recorder:
    """Records each call of the functions that it wraps, before the function runs. Thread-safe.

    ```python
    server.register_command("train", recorder.wrap(train))
    ...
    assert recorder.count("train") == 1
    ```

    Only calls in this process are recorded. `LocalCluster(processes=True)` rejects wrapped functions.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._calls: list[Recorded] = []
        self._waiting: list[tuple[str, int, Future[None]]] = []

    def wrap(self, function: F, *, name: str | None = None) -> F:
        """Return a function that records its calls. Works with sync and async functions.

        Args:
            name: The name under which calls are recorded. None: the name of the function.
        """
        called = name or getattr(function, "__name__", "")
        if not callable(function) or not called:
            raise FunctionError(f"cannot record {function!r:.40}: it must be callable and have a name. Pass name=...")
        if inspect.iscoroutinefunction(function):

            @functools.wraps(function)
            async def recorded(*args: Any, **kwargs: Any) -> Any:
                self._note(called, args, kwargs)
                return await function(*args, **kwargs)
        else:

            @functools.wraps(function)
            def recorded(*args: Any, **kwargs: Any) -> Any:
                self._note(called, args, kwargs)
                return function(*args, **kwargs)

        with contextlib.suppress(TypeError, ValueError):  # It takes the same arguments, so nodes can check them.
            vars(recorded)["__signature__"] = signature_of(function)
        return cast(F, recorded)

    @property
    def calls(self) -> tuple[Recorded, ...]:
        """All calls, in chronological order."""
        with self._lock:
            return tuple(self._calls)

    def of(self, name: str) -> tuple[Recorded, ...]:
        """Return the calls of one function."""
        return tuple(call for call in self.calls if call.function == name)

    def count(self, name: str | None = None) -> int:
        """Return the number of calls of one function, or of all functions if `name` is None."""
        return len(self.calls if name is None else self.of(name))

    def nodes(self, name: str) -> dict[str | None, int]:
        """Return the number of calls of a function on each node."""
        return dict(Counter(call.node for call in self.of(name)))

    def clear(self) -> None:
        """Delete all recorded calls."""
        with self._lock:
            self._calls.clear()

    async def started(self, name: str, times: int = 1) -> tuple[Recorded, ...]:
        """Wait until a function has been called this many times, and return its calls.

        Use asyncio.timeout for a time limit.
        """
        await result_of(self._seen(name, times))
        return self.of(name)

    def wait(self, name: str, times: int = 1, timeout_s: float | None = None) -> tuple[Recorded, ...]:
        """Blocking variant of `started`.

        Raises:
            TimeoutError: If the time limit is exceeded.
        """
        self._seen(name, times).result(timeout_s)
        return self.of(name)

    def __repr__(self) -> str:
        counts = Counter(call.function for call in self.calls)
        return f"Recorder({', '.join(f'{name}: {times}' for name, times in counts.items()) or 'nothing'})"

    def _note(self, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        with self._lock:
            self._calls.append(Recorded(name, args, kwargs, _step()))
            reached = [wait for wait in self._waiting if self._reached(*wait[:2])]
            self._waiting = [wait for wait in self._waiting if wait not in reached]
        for _, _, future in reached:
            future.set_result(None)

    def _seen(self, name: str, times: int) -> Future[None]:
        future: Future[None] = Future()
        with self._lock:
            if not self._reached(name, times):
                self._waiting.append((name, times, future))
                return future
        future.set_result(None)
        return future

    def _reached(self, name: str, times: int) -> bool:
        return sum(call.function == name for call in self._calls) >= times


def _step() -> CurrentStep | None:
    try:
        return current_step()
    except NoStepError:
        return None


def data_processing(data: Iterable[float]) -> float:
    """Add numbers."""
    return sum(data)


def ml_inference(model: str, features: Mapping[str, Any]) -> dict[str, Any]:
    """Return the prediction of a model that does nothing: it contains the `value` of the features."""
    return {"model": model, "prediction": f"processed_{features.get('value', 'unknown')}", "confidence": 0.95}


def format_results(results: Any, format_type: str = "json") -> str:
    """Format results as JSON, or their `prediction` as a summary."""
    if format_type == "summary":
        return f"Result: {results.get('prediction', 'N/A')}"
    return json.dumps(results) if format_type == "json" else str(results)


def process_data(data: Any) -> dict[str, Any]:
    """Clean data: strip strings and drop empty items.

    Args:
        data: A list, a mapping whose values are used, or a single item.

    Returns:
        The remaining `items`, and the number of `dropped` ones.
    """
    values = _values(data)
    cleaned = [value.strip() if isinstance(value, str) else value for value in values]
    items = [value for value in cleaned if value is not None and value != ""]
    return {"items": items, "dropped": len(values) - len(items)}


def analyze(data: Any) -> dict[str, Any]:
    """Describe raw data or the output of `process_data`: `count`, and `least`, `most` and `mean` of its numbers."""
    values = list(data["items"]) if isinstance(data, Mapping) and "items" in data else _values(data)
    numbers = [value for value in values if isinstance(value, (int, float)) and not isinstance(value, bool)]
    mean = math.fsum(numbers) / len(numbers) if numbers else None
    return {
        "count": len(values),
        "least": min(numbers, default=None),
        "most": max(numbers, default=None),
        "mean": mean,
    }


def format_text(results: Any, title: str = "Results") -> str:
    """Format results as text, with a title and one line per item of a mapping or list."""
    if isinstance(results, Mapping):
        lines = [f"{key}: {value}" for key, value in results.items()]
    else:
        lines = [str(value) for value in _values(results)]
    return "\n".join([title, *(f"- {line}" for line in lines)])


ENHANCED: Mapping[str, tuple[Callable[..., Any], tuple[str, ...]]] = {
    "data_processing": (data_processing, ("data-processor",)),
    "ml_inference": (ml_inference, ("ml-model",)),
    "format_results": (format_results, ("formatter",)),
    "process_data": (process_data, ()),
    "analyze": (analyze, ()),
    "format": (format_text, ()),
}
"""The functions of `enhanced_server` by name, with the resources that they require. The first three are as in MPREG."""


def _values(data: Any) -> list[Any]:
    if isinstance(data, Mapping):
        return list(data.values())
    return list(data) if isinstance(data, Iterable) and not isinstance(data, (str, bytes)) else [data]
