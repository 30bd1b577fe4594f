"""A connection in the pool of a wider fixture is no leak, but another one to the same server is."""

import re
import subprocess
import sys

import pytest

PROJECT = """
import http.server, threading
import pytest, requests

class Handler(http.server.SimpleHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

def new_session():
    session = requests.Session()
    session.trust_env = False
    return session

@pytest.fixture(scope="session")
def server():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server
        server.shutdown()

@pytest.fixture(scope="module")
def get(server, pytestconfig):
    with new_session() as session:
        yield lambda: session.get(server.url)

forgotten = []

def test_kept(get, no_leaks):
    assert get().ok

def test_forgotten(server, get, no_leaks):
    forgotten.append(new_session())
    assert forgotten[0].get(server.url).ok
"""


@pytest.mark.slow
def test_only_the_connections_of_wider_fixtures_may_stay_open(tmp_path):
    (tmp_path / "test_service.py").write_text(PROJECT)

    ran = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True, check=False)

    assert re.findall(r"^ERROR \S+::(\w+)", ran.stdout, re.MULTILINE) == ["test_forgotten"], ran.stdout
    assert "2 passed" in ran.stdout
    assert "- socket tcp" in ran.stdout
