"""The configuration for Binder, checked with repo2docker: it is found, and it installs what the tutorials need."""

import re
import subprocess
import sys

import pytest
from packaging.requirements import Requirement

from scripts.host_memory import execute, serving
from tests.scripts.test_constraints import PROJECT
from tests.scripts.test_readme import ROOT
from tests.support.waiting import until

RENDER = """
from repo2docker.app import Repo2Docker

app = Repo2Docker()
pack = next(pack for pack in (kind(app.base_image) for kind in app.buildpacks) if pack.detect())
pack.platform = "linux/amd64"
print(type(pack).__name__, pack.python_version)
print(pack.render({}))
"""


def test_repo2docker_finds_all_that_it_needs():
    python = (ROOT / "binder" / "runtime.txt").read_text().strip().removeprefix("python-")

    # Use a separate process, because importing repo2docker causes a warning.
    command = [sys.executable, "-W", "ignore", "-c", RENDER]
    said = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    first, recipe = said.split("\n", 1)

    assert first == f"PythonBuildPack {python}"
    assert Requirement(f"python{PROJECT['requires-python']}").specifier.contains(python)
    # The package is installed from the repository, so the complete repository must be copied first.
    assert re.search(r"^COPY .*src/ \S+\n(.*\n)*.*pip install .*binder/requirements.txt", recipe, re.MULTILINE)
    assert "binder/postBuild" in recipe


@pytest.mark.weekly
def test_a_further_notebook_stops_the_kernel_that_has_been_idle_for_longest(tmp_path):
    config = tmp_path / "jupyter_server_config.py"
    config.write_text((ROOT / "binder" / config.name).read_text().replace("MOST_KERNELS = 4", "MOST_KERNELS = 3"))

    def states():
        return {session["path"]: session["kernel"]["execution_state"] for session in server.request("sessions")}

    with serving(tmp_path, {}, config=config) as server, server.notebook("busy") as busy:
        until(lambda: execute(busy, "pass") or states()["busy"] == "idle")
        busy.execute("import threading; threading.Event().wait()")
        until(lambda: states()["busy"] == "busy")
        for name in ("old", "recent", "new"):
            with server.notebook(name) as client:
                execute(client, "pass")

        assert sorted(states()) == ["busy", "new", "recent"]
