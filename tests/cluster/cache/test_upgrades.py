"""A store has no hit after an upgrade of a library that a step uses, however that is installed."""

import json
import os
import shutil
import subprocess
import sys

PROGRAM = """
import json, uuid
import aliased, copied, frontend, from_git, space.first, steady
from mpreg_lab import LocalCluster

calls = {
    "aliased": lambda: aliased.answer,
    "copied": lambda: copied.answer,
    "frontend": lambda: frontend.answer,
    "from_git": lambda: from_git.answer,
    "space": lambda: space.first.answer,
    "steady": lambda: steady.answer + uuid.uuid4().hex,
}
with LocalCluster(1, store="store") as cluster:
    cached = cluster.options(cache=True)
    print(json.dumps({name: cached.submit(call).result() for name, call in calls.items()}))
"""


def install(folder, name, version, files, *, needs="", origin=None):
    about = f"{name}-{version}.dist-info"
    record = "".join(f"{path},sha256={hash(text)},1\n" for path, text in files.items())
    metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n" + f"Requires-Dist: {needs}\n" * bool(needs)
    files = files | {f"{about}/RECORD": record, f"{about}/METADATA": metadata}
    for path, text in (files | ({f"{about}/direct_url.json": origin} if origin else {})).items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)


def answers(home, version):
    folder = home / "site-packages"
    shutil.rmtree(folder, ignore_errors=True)
    code = f"answer = {version!r}"
    install(folder, "aliased", "0.1", {"README": ""})
    install(folder, "real_name", version, {"aliased/__init__.py": code})
    install(folder, "frontend", "1", {"frontend.py": "from backend import answer"}, needs="back-end>=1")
    install(folder, "back_end", version, {"backend.py": code})
    install(folder, "from_git", "0.1", {"from_git.py": code}, origin='{"vcs_info": {}}')
    # The set of the versions in this namespace stays the same.
    install(folder, "space_first", version, {"space/first.py": code})
    install(folder, "space_second", "1", {"space/second.py": ""})
    install(folder, "space_third", "2", {"space/third.py": ""})
    install(folder, "steady", "1", {"steady.py": "answer = ''"})
    (folder / "copied.py").write_text(code)
    path = os.pathsep.join(filter(None, [str(folder), os.environ.get("PYTHONPATH")]))
    command = [sys.executable, "-B", "-c", PROGRAM]
    return json.loads(subprocess.check_output(command, cwd=home, env=os.environ | {"PYTHONPATH": path}, timeout=100))


def test_only_the_steps_of_upgraded_libraries_run_again(tmp_path):
    before = answers(tmp_path, "1")

    assert answers(tmp_path, "2") == dict.fromkeys(before, "2") | {"steady": before["steady"]}
