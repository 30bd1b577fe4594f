"""The work of a loop with a snapshot of its variables, which is packed once for all batches, and a packed batch.

Both are stand-ins: a node unpickles the function or the batch itself, so these classes never reach it. The snapshot of
the work does not follow later changes of the variables.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from types import FunctionType
from typing import Any

from mpreg_lab.cluster.sending.packed_once import PackedOnce
from mpreg_lab.engine.lent_values import PYTHON
from mpreg_lab.parallel_loops.worker.loaded import load_batch, take
from mpreg_lab.parallel_loops.worker.work import Batch
from mpreg_lab.values.packing.pickling import pack_value
from mpreg_lab.values.payload import Payload
from mpreg_lab.values.stand_in import StandIn, as_buffers


class SentWork(StandIn):
    """Unpickling it gives the function. Raises CannotTravelError if that cannot be pickled.

    The classes and modules that the function reaches must be sent first: see `Stream`.
    """

    def __init__(self, function: FunctionType, libraries: Iterable[str]) -> None:
        self._once = PackedOnce(function)
        self.__name__ = function.__name__
        # Each submission examines this code, and must not find the variables behind it.
        self.code = (take, *filter(None, map(sys.modules.get, sorted(libraries))))

    def __reduce__(self) -> tuple[Any, ...]:
        return take, (self._once.token, PYTHON, *as_buffers(self._once.packed()))

    def __repr__(self) -> str:
        return f"<function {self.__name__}>"

    def load(self) -> Any:
        return Payload.packed(*self._once.packed()).value()

    def __call__(self, batch: Any) -> Any:
        return self.load()(batch)


class SentBatch(StandIn):
    """Unpickling it gives the batch. A submission would search and copy each of its inputs several times.

    Args:
        code: The functions and classes in the inputs.
        is_large: Whether it goes to shared memory, from which the node reads it without a further copy.
    """

    def __init__(self, batch: Batch, code: Iterable[Any], *, is_large: bool) -> None:
        self._shared = PackedOnce(batch) if is_large else None
        self._head = b"" if is_large else bytes(pack_value(batch, inline_bytes=sys.maxsize)[0])
        self._text = repr(batch)
        self.code = tuple(code)

    def __reduce__(self) -> tuple[Any, ...]:
        if self._shared is None:
            return load_batch, (PYTHON, self._head)
        return load_batch, (PYTHON, *as_buffers(self._shared.packed()))

    def __repr__(self) -> str:
        return self._text

    def load(self) -> Any:
        if self._shared is None:
            return load_batch(PYTHON, self._head)
        return Payload.packed(*self._shared.packed()).value()
