"""A function with large variables stays a pickle until its first call, so other nodes spend no memory on it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.errors import FunctionError
from mpreg_lab.node.functions import Function
from mpreg_lab.protocol.messages import FunctionInfo
from mpreg_lab.values.unpickling import Packed, loads


class UnloadedFunction:
    """Takes the place of a function in the table of a node.

    Attributes:
        function: None: it is not loaded yet.
        on_load: Receives the processor time for loading it.
    """

    def __init__(self, info: FunctionInfo, head: Any, *buffers: Any) -> None:
        self.info = info
        self.on_load: Callable[[float], object] = lambda _: None
        self._packed: Packed | None = head, buffers
        self.function: Function | None = None
        self._lock = runtime.Lock()

    def load(self) -> Function:
        """Return the function. Other threads wait while one loads it.

        Raises:
            FunctionError: If it cannot be loaded.
        """
        with self._lock:
            if self.function is None:
                self.function = self._loaded()
                self._packed = None
            return self.function

    def _loaded(self) -> Function:
        assert self._packed is not None
        began_s = runtime.thread_time()
        try:
            # Loading this object has given it buffers of its own.
            function: Function = loads(self._packed, list)
        except Exception as error:  # It runs code of the values' classes.
            raise FunctionError(
                f"function {self.info.name!r} cannot be loaded on the node: {type(error).__name__}: {error}"
            ) from error
        self.on_load(runtime.thread_time() - began_s)
        return function

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self.load()(*args, **kwargs)
