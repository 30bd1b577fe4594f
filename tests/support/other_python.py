"""A Python of another minor version, for tests of clusters whose sides differ."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

from tests.support.environments import ROOT, UV

_NEEDED = ("cloudpickle", "msgspec", "platformdirs", "psutil", "threadpoolctl", "websockets", "xxhash")


def installed_pythons() -> dict[int, str]:
    """Return the paths of the installed versions of Python 3 that the package supports, including those of pyenv."""
    places = [*map(str, Path.home().glob(".pyenv/versions/*/bin")), os.environ["PATH"]]
    command = [*UV, "python", "list", "--only-installed", "--output-format", "json", ">=3.14"]
    inside = os.environ | {"PATH": os.pathsep.join(places)}
    found = json.loads(subprocess.run(command, env=inside, capture_output=True, check=True).stdout)
    # Those in PATH come last, because pyenv has commands there that fail.
    return {each["version_parts"]["minor"]: each["path"] for each in found[::-1] if each["variant"] == "default"}


def other_python(folder: Path) -> tuple[str, str] | None:
    """Create an environment with the libraries of the base install. Return its Python, and the version of that.

    The package itself is imported from the root of the repository. None: no other Python is installed.
    """
    others = {minor: path for minor, path in installed_pythons().items() if minor != sys.version_info.minor}
    if not others:
        return None
    minor = min(others)
    subprocess.run([*UV, "venv", "--quiet", "--python", others[minor], str(folder)], check=True)
    pinned = "--constraint", str(ROOT / "constraints.txt")
    subprocess.run([*UV, "pip", "install", "--quiet", "--python", str(folder), *pinned, *_NEEDED], check=True)
    return str(folder / "bin" / "python"), f"3.{minor}"
