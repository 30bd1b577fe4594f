"""A result that follows a failed request is not cached, whichever way the call was submitted."""

import http.server
import threading
import urllib.error
import urllib.request
from contextlib import contextmanager

import pytest

from mpreg_lab import LocalCluster, Step, Workflow, parallel_map


@contextmanager
def failing_service():
    """Serve the status 503, until the attribute `status` is changed."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            server.requests += 1
            self.send_response(server.status)
            self.end_headers()

        def log_message(self, *_):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.requests = 0
        server.status = 503
        server.url = f"http://127.0.0.1:{server.server_port}/"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def service():
    with failing_service() as server:
        yield server


def status_of(url):
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as response:
            return response.status
    except urllib.error.HTTPError as error:
        error.close()
        return None


def as_step(cluster, url):
    return cluster.run(Workflow([Step("a", "status_of", (url,), cache=True)]))["a"]


def as_item(cluster, url):
    return parallel_map(status_of, [url], cache=True)[0]


@pytest.mark.parametrize("ask", [as_step, as_item])
@pytest.mark.parametrize(("status", "later", "requests"), [(503, 200, 2), (404, None, 1)])
def test_an_outage_is_not_cached_but_an_answer_is(service, ask, status, later, requests):
    with LocalCluster(1) as cluster:
        cluster.function(status_of)
        service.status = status
        assert ask(cluster, service.url) is None
        service.status = 200

        assert [ask(cluster, service.url), ask(cluster, service.url)] == [later, later]
        assert service.requests == requests
