"""A `map` for a caller in this package that reads its items ahead and counts its progress itself."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from mpreg_lab.client.calls.advice import advise
from mpreg_lab.client.calls.progress import Progress
from mpreg_lab.client.calls.submitter import Submitter
from mpreg_lab.workflow.record import RunRecord

from .mapping import Mapping

_REFILLS = 3
"""Items are added when this part of the buffer is free: adding some costs little more than adding one."""


class Stream(Mapping):
    """The calls of a `map` with a buffer that can grow. The function is sent as it is now, for all items."""

    def __init__(
        self,
        client: Submitter,
        function: Callable[..., Any],
        iterables: Sequence[Iterable[Any]],
        *,
        progress: Progress,
        **how: Any,
    ) -> None:
        # Otherwise, all its variables would be read again for each item that is added.
        super().__init__(client, client.offered(function), iterables, **how)
        self.progress = progress
        self._places = self._buffered or 1
        self._refill = max(1, self._places // _REFILLS)

    def _advise(self, record: RunRecord) -> None:
        # The other remedies rewrite a function that the user has not written.
        advise(record, may_use_threads=self._may_use_threads(record.now_s), kinds=("threads", "waiting"))

    def widen(self) -> None:
        """Make room for one more item in the buffer."""
        if self._unread is not None:
            self._read_next()
            self._places += 1
            self._refill = max(1, self._places // _REFILLS)
