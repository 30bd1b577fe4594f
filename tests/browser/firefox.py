"""Controls Firefox through geckodriver. Playwright only supports its own builds of that browser."""

from __future__ import annotations

import base64
import json
import shutil
import subprocess
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.browser.lab import ROOT
from tests.support.waiting import until

ENTER = "\ue007"
_PATIENCE_S = 60
_OFFLINE = {"network.proxy.type": 0, "network.captive-portal-service.enabled": False, "app.update.enabled": False}
_CLICK = "pointerDown", "pointerUp"
_MIDDLE = """async (element) => {
  if (!element) return null;
  const box = () => element.getBoundingClientRect();
  element.scrollIntoView({ block: "center" });
  const before = JSON.stringify(box());
  await new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve)));
  const middle = [box().x + box().width / 2, box().y + box().height / 2].map(Math.round);
  return before === JSON.stringify(box()) && element.contains(document.elementFromPoint(...middle)) ? middle : null;
}"""
"""Returns the middle of an element if it is at rest and can be clicked."""
_direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Firefox:
    """A session of WebDriver. Elements are given by CSS selectors, and methods wait for them."""

    def __init__(self, url: str) -> None:
        self._url = url

    def visit(self, url: str) -> None:
        self._post("url", url=url)

    def evaluate(self, expression: str) -> Any:
        """Return the value of JavaScript. Promises are awaited."""
        return self._post("execute/sync", script=f"return {expression}", args=[])

    def wait_for(self, expression: str) -> Any:
        return until(lambda: self.evaluate(expression), _PATIENCE_S)

    def expect(self, selector: str, text: str) -> None:
        """Wait until an element contains a text."""
        elements = f"[...document.querySelectorAll({json.dumps(selector)})]"
        self.wait_for(f"{elements}.some((each) => each.textContent.includes({json.dumps(text)}))")

    def click(self, selector: str) -> None:
        x, y = self.wait_for(f"({_MIDDLE})(document.querySelector({json.dumps(selector)}))")
        moves = [{"type": "pointerMove", "x": x, "y": y}, *({"type": kind, "button": 0} for kind in _CLICK)]
        self._post("actions", actions=[{"type": "pointer", "id": "mouse", "actions": moves}])

    def press(self, key: str) -> None:
        strokes = [{"type": kind, "value": key} for kind in ("keyDown", "keyUp")]
        self._post("actions", actions=[{"type": "key", "id": "keyboard", "actions": strokes}])

    def screenshot(self, name: str) -> None:
        path = ROOT / "build" / "screenshots" / f"{name}.png"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(base64.b64decode(_request("GET", f"{self._url}/screenshot")))

    def _post(self, command: str, **body: object) -> Any:
        return _request("POST", f"{self._url}/{command}", body)


@contextmanager
def started_firefox() -> Iterator[Firefox]:
    """Start Firefox without a window, with a temporary profile."""
    driver = shutil.which("geckodriver")
    if driver is None:
        pytest.fail("this test needs Firefox and geckodriver, which conda-forge has", pytrace=False)
    command = [driver, "--host", "127.0.0.1", "--port", "0", "--websocket-port", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        try:
            address = next(line for line in process.stdout if "Listening on" in line).split()[-1]
            # Keep reading, because a full pipe would block the driver.
            threading.Thread(target=process.stdout.read, daemon=True).start()
            options = {"args": ["-headless", "--width=1280", "--height=1400"], "prefs": _OFFLINE}
            wanted = {"moz:firefoxOptions": options, "timeouts": {"script": 1000 * _PATIENCE_S}}
            session = _request("POST", f"http://{address}/session", {"capabilities": {"alwaysMatch": wanted}})
            url = f"http://{address}/session/{session['sessionId']}"
            try:
                yield Firefox(url)
            finally:
                _request("DELETE", url)
        finally:
            process.terminate()


def _request(method: str, url: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    try:
        with _direct.open(request, timeout=2 * _PATIENCE_S) as response:
            return json.load(response)["value"]
    except urllib.error.HTTPError as error:
        with error:
            pytest.fail(f"Firefox has refused {url}: {json.load(error)['value']['message']}", pytrace=False)
