"""New virtual environments with the package, for tests with other versions of Python or of libraries."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

__all__ = ["ROOT", "UV", "environment"]

ROOT = Path(__file__).parents[2]
UV = (sys.executable, "-m", "uv")


def environment(folder: Path, extra: str, *requirements: str, python: str = sys.executable) -> Path:
    """Create an environment with the package, one of its extras, and other requirements. Return its `bin` directory."""
    subprocess.run([*UV, "venv", "--quiet", "--python", python, str(folder)], check=True)
    install = [*UV, "pip", "install", "--quiet", "--python", str(folder)]
    subprocess.run([*install, f"mpreg-lab[{extra}] @ {ROOT.as_uri()}", *requirements], check=True)
    return folder / "bin"
