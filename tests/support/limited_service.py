"""An HTTP service on loopback that refuses callers who exceed its limit or its rate."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Self


class LimitedService(ThreadingHTTPServer):
    """Answers `GET /text` with the text after `work_s`, or with 429.

    Args:
        together: The first requests are not answered before so many are in progress.
        is_busy: Whether to refuse the first request, and all others for a second after it.

    Attributes:
        accepted_s: When each accepted request has arrived.
        refused: The number of refused requests.
        most: The largest number of requests in progress.
    """

    request_queue_size = 128

    def __init__(
        self, at_once: int, per_second: int, work_s: float, *, together: int = 1, is_busy: bool = False
    ) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.accepted_s: list[float] = []
        self.refused = self.most = 0
        self.work_s = work_s
        self.changed = threading.Condition()
        self._at_once, self._active = at_once, 0
        self._together = together
        self._free_s = None if is_busy else -math.inf
        self._recent_s: deque[float] = deque(maxlen=per_second)

    def enter(self) -> bool:
        """Count a request. Return whether it is accepted."""
        with self.changed:
            now_s, recent = time.monotonic(), self._recent_s
            if self._free_s is None:
                self._free_s = now_s + 1.0
            is_too_fast = len(recent) == recent.maxlen and now_s - recent[0] < 1.0
            if self._active >= self._at_once or is_too_fast or now_s < self._free_s:
                self.refused += 1
                return False
            self._active += 1
            self.most = max(self.most, self._active)
            recent.append(now_s)
            self.accepted_s.append(now_s)
            self.changed.notify_all()
            self.changed.wait_for(lambda: self.most >= self._together, 30)
            return True

    def leave(self) -> None:
        """Count the end of an accepted request."""
        with self.changed:
            self._active -= 1

    def wait_for(self, count: int, timeout_s: float = 60.0) -> bool:
        """Wait until so many requests have been accepted."""
        with self.changed:
            return self.changed.wait_for(lambda: len(self.accepted_s) >= count, timeout_s)

    def handle_error(self, request: object, client_address: object) -> None:
        """Print nothing if a caller was killed."""

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    server: LimitedService

    def do_GET(self) -> None:
        if is_accepted := self.server.enter():
            time.sleep(self.server.work_s)
            self.server.leave()
        self.send_response(200 if is_accepted else 429)
        self.send_header("Retry-After", "1")
        self.end_headers()
        self.wfile.write(self.path[1:].encode())

    def log_message(self, *_: object) -> None:
        """Print nothing."""
