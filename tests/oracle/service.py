"""A service on loopback that keeps a list of numbers for each path."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

_numbers: dict[str, list[int]] = {}


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self._reply(json.dumps(sorted(_numbers.get(self.path, ()))).encode())

    def do_POST(self) -> None:
        _numbers.setdefault(self.path, []).append(int(self.rfile.read(int(self.headers["Content-Length"]))))
        self._reply(b"")

    def do_DELETE(self) -> None:
        _numbers.pop(self.path, None)
        self._reply(b"")

    def _reply(self, body: bytes) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


def start_service() -> str:
    """Return the URL of a service that ends with this process."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), _Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"
