"""Run CPython for Windows on Linux, with Wine.

    python scripts/windows.py check [PART ...]                       scripts/portable.py
    python scripts/windows.py python -m pytest tests/cli/test_cli.py     any command line of Python
    python scripts/windows.py stop                                   end all of its processes

The first use installs Python from conda-forge and the Windows wheels of the libraries into build/windows. The package
itself is imported from this repository. Python runs in a virtual environment, as in the README: there, python.exe is a
launcher that starts the interpreter as a second process.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

__all__ = ["main"]

ROOT = Path(__file__).resolve().parents[1]
FOLDER = ROOT / "build" / "windows"
_BASE = FOLDER / "python"
_VENV = FOLDER / "venv"
_PYTHON = _VENV / "Scripts" / "python.exe"
_VERSION = "3.14"
"""conda-forge has no later one for Windows."""
_FOR_QUICK = ("--editable=.[notebook]", "filelock", "hypothesis", "joblib", "pytest-asyncio", "pytest-timeout")
_FOR_ALL = (
    "--editable=.[dask,examples,lab,test]",
    *("duckdb", "jsonschema", "nbval", "polars", "pyarrow", "pydantic", "trustme"),
)
"""The libraries that the other checks add. Most of the extra `dev` is not needed."""
_PROGRAMS = {
    "wine": "On Debian: apt-get install --no-install-recommends wine wine64",
    "ld": "On Debian: apt-get install binutils",
    "micromamba": "It installs Python for Windows from conda-forge: https://mamba.readthedocs.io",
}


def main(arguments: Sequence[str]) -> int:
    """Run a command and return its exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("command", choices=["check", "python", "stop"])
    command = parser.parse_args(arguments[:1]).command
    for program, remedy in _PROGRAMS.items():
        if shutil.which(program) is None:
            print(f"{program} is not installed. {remedy}", file=sys.stderr)
            return 2
    if command == "stop":
        _stop()
        return 0
    if command == "python":
        _set_up(is_quick=False)
        return _wine(_PYTHON, *arguments[1:])
    try:
        _set_up(is_quick=list(arguments[1:]) == ["quick"])
        return _wine(_PYTHON, _path(ROOT / "scripts" / "portable.py"), *arguments[1:])
    finally:
        _stop()


def _set_up(*, is_quick: bool) -> None:
    """Install what is missing or outdated."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    _start()
    if not (has_python := FOLDER / "has_python").exists():
        _install_python()
        has_python.touch()
    versions = [(ROOT / name).read_bytes() for name in ("pyproject.toml", "constraints.txt")]
    for name, requirements in [("quick", _FOR_QUICK), ("all", _FOR_ALL)][: 1 if is_quick else 2]:
        note, wanted = FOLDER / f"has_libraries_for_{name}", repr([requirements, versions])
        if not note.exists() or note.read_text(encoding="utf-8") != wanted:
            _install_libraries(requirements)
            note.write_text(wanted, encoding="utf-8")


def _install_python() -> None:
    create = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(_BASE), "--channel", "conda-forge"]
    environment = os.environ | {"CONDA_OVERRIDE_WIN": "10"}
    subprocess.run([*create, "--platform", "win-64", f"python={_VERSION}"], env=environment, check=True)
    # Wine 8 lacks CopyFile2, and what the queries of `platform` need. Python has other ways for both.
    (_BASE / "Lib" / "sitecustomize.py").write_text("import _winapi\ndel _winapi.CopyFile2\n", encoding="utf-8")
    (_BASE / "DLLs" / "_wmi.pyd").unlink(missing_ok=True)
    # Wine 8 imitates Windows 7 by default, on which Python does not start.
    for command in (["winecfg", "-v", "win10"], [_BASE / "python.exe", "-m", "venv", "--without-pip", _path(_VENV)]):
        if status := _wine(*command):
            raise subprocess.CalledProcessError(status, ["wine", *command])
    # Libraries in Rust, such as polars and pydantic, take random bytes from a DLL that Wine 8 does not have.
    exports = FOLDER / "bcryptprimitives.def"
    exports.write_text("EXPORTS\nProcessPrng = advapi32.SystemFunction036\n", encoding="utf-8")
    library = _BASE / "bcryptprimitives.dll"
    subprocess.run(["ld", "-m", "i386pep", "--shared", "--entry=0", "--output", library, exports], check=True)


def _install_libraries(requirements: Sequence[str]) -> None:
    site = _VENV / "Lib" / "site-packages"
    install = [
        sys.executable,
        "-m",
        "uv",
        "pip",
        "install",
        "--quiet",
        "--python",
        sys.executable,
        "--target",
        str(site),
    ]
    platform = ["--python-platform", "x86_64-pc-windows-msvc", "--python-version", _VERSION]
    subprocess.run([*install, *platform, "--constraint", "constraints.txt", *requirements], cwd=ROOT, check=True)
    for link in site.glob("*mpreg_lab*.pth"):
        link.unlink()  # It has no drive letter.
    (site / "mpreg_lab.pth").write_text(_path(ROOT), encoding="utf-8")
    # Dask waits until `time.time` repeats a value, as it does on Windows. In Wine, it is exact.
    if (metrics := site / "distributed" / "metrics.py").exists():
        text = metrics.read_text(encoding="utf-8").removesuffix(exact := "\ntime = timemod.time\n")
        metrics.unlink()  # It is a link into the cache of uv.
        metrics.write_text(text + exact, encoding="utf-8")


def _wine(*command: str | Path) -> int:
    """Run a Windows program and return its exit status.

    Its output is a pipe: Python does not start if Wine passes it a file of Linux.
    """
    with subprocess.Popen(
        ["wine", *command],
        env=_environment(),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as process:
        assert process.stdout is not None
        for line in process.stdout:
            print(line.decode("cp1252", "replace").rstrip("\r\n"), flush=True)
    return process.returncode


def _start() -> None:
    """Start Wine's services. If a program started them, they would keep its output open after it has ended."""
    (FOLDER / "wine").mkdir(exist_ok=True)
    for command in (["wineserver", "--persistent=60"], ["wine", "cmd", "/c", "exit"]):
        # The first one fails if the server is running.
        subprocess.run(command, env=_environment(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=False)


def _stop() -> None:
    subprocess.run(["wineserver", "--kill"], env=_environment(), check=False)


def _environment() -> dict[str, str]:
    # Python's variables of Linux mean nothing there, and PYTHONUTF8 would hide mistakes with encodings.
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "XDG_"))}
    return inherited | {
        "WINEPREFIX": str(FOLDER / "wine"),
        "WINEDEBUG": "-all",
        # No mount manager, which triples the time of `os.stat`. No dialogs for crashes, .NET or HTML, and no menu
        # entries. NumPy needs Microsoft's C library.
        "WINEDLLOVERRIDES": "mountmgr.sys,winedbg.exe,winemenubuilder.exe,mscoree,mshtml=d;ucrtbase=n,b",
        "WINEPATH": f"{_path(_BASE)};{_path(_BASE / 'Library' / 'bin')}",
        # The code page is 1252.
        "LC_ALL": "C.UTF-8",
        # The modules that pytest compiles contain their paths, so they cannot be shared with Linux.
        "PYTHONPYCACHEPREFIX": _path(FOLDER / "compiled"),
    }


def _path(path: Path) -> str:
    """Return the name of a file in Wine, whose drive Z is the root directory."""
    return "Z:" + str(path).replace("/", "\\")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
