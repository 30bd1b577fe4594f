"""An HTTP service on loopback that bills its answers, gives each visitor a cookie, and can ask for a pause."""

from __future__ import annotations

import os
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Self


class PaidService(ThreadingHTTPServer):
    """Answers `GET /text` with the text in capitals, and `GET /` with 400.

    Args:
        pause_at: The text whose first request gets a 429. So do all requests in the pause that this asks for.
        cookie: The value of the cookie. Empty: each answer has another one.

    Attributes:
        billed: The texts that were answered.
        refused: The texts that have got a 429.
    """

    request_queue_size = 128

    def __init__(self, pause_at: str = "", pause_s: float = 0.3, cookie: str = "") -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.billed: list[str] = []
        self.refused: list[str] = []
        self.pause_s, self.cookie = pause_s, cookie
        self._pause_at = pause_at
        self._open_s = 0.0
        self._lock = threading.Lock()

    def status_for(self, text: str) -> int:
        """Count a request."""
        if not text:
            return 400
        with self._lock:
            if text == self._pause_at:
                self._pause_at = ""
                self._open_s = time.monotonic() + self.pause_s
            is_refused = time.monotonic() < self._open_s
            (self.refused if is_refused else self.billed).append(text)
        return 429 if is_refused else 200

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    server: PaidService

    def do_GET(self) -> None:
        text = self.path[1:]
        status = self.server.status_for(text)
        self.send_response(status)
        self.send_header("Set-Cookie", f"visitor={self.server.cookie or os.urandom(8).hex()}; Path=/; HttpOnly")
        if status == 429:
            self.send_header("retry-after-ms", str(1000 * self.server.pause_s))
        self.end_headers()
        self.wfile.write(text.upper().encode())

    def log_message(self, *_: object) -> None:
        """Print nothing."""
