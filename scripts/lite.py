"""Build a website with the tutorials, in which clusters run in the browser tab.

    python -m scripts.lite DIRECTORY

The site consists of static files: JupyterLite, Pyodide, this package and the libraries that it needs.
"""

from __future__ import annotations

import hashlib
import json
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

__all__ = ["main"]

ROOT = Path(__file__).parents[1]
PYODIDE = ROOT / "node_modules" / "pyodide"
JUPYTERLITE = (
    *("--from", "jupyterlite-core==0.8.7"),
    *("--with", "jupyterlite-pyodide-kernel==0.8.7,anywidget,jupyter-server,jupyterlab-server"),
)
KERNEL = "@jupyterlite/pyodide-kernel-extension:kernel"
LIBRARIES = ["anywidget", "cloudpickle", "ipython", "micropip", "msgspec", "nest-asyncio2", "websockets", "xxhash"]
FROM_THE_INTERNET = ["matplotlib", "pandas"]
"""Libraries that PyPI does not offer for browsers. The page loads them from the website of Pyodide on first use."""
UNSUITABLE = {
    "01_first_workflow",
    "02_loops_and_futures",
    "04_only_what_is_outdated",
    "05_batches",
    "07_processes_and_big_data",
    "10_four_real_workflows",
    "12_testing_your_own_workflows",
    "13_speaking_mpreg_from_anywhere",
    "14_jobs",
}
"""Tutorials that need processes, sockets or a store, which do not exist in a browser."""
FIRST = "lab/index.html?path=notebooks/00_five_nodes.ipynb"
"""What the website shows first."""
_PYTHON, _ABI = "3.14", "pyemscripten_2026_0"  # of PYODIDE
_PINNED = ("--constraints", str(ROOT / "constraints.txt"))


def main(site: Path) -> None:
    """Build the site. An existing one is replaced."""
    site = site.absolute()
    shutil.rmtree(site, ignore_errors=True)
    with tempfile.TemporaryDirectory() as folder:
        # The same directories as in the repository, so that links work.
        contents = Path(folder) / "contents"
        for path in (*ROOT.glob("notebooks/*.ipynb"), *ROOT.glob("docs/**/*.md")):
            if path.stem not in UNSUITABLE:
                (contents / path.parent.relative_to(ROOT)).mkdir(parents=True, exist_ok=True)
                shutil.copy(path, contents / path.parent.relative_to(ROOT))
        build = [
            "jupyter-lite",
            "build",
            "--no-libarchive",
            "--no-sourcemaps",
            "--lite-dir",
            folder,
            "--contents",
            str(contents),
        ]
        _run("uv", "tool", "run", *JUPYTERLITE, *_PINNED, *build, "--output-dir", str(site), cwd=folder)
    _replace(site, "index.html", r"await import\('./config-utils.js'\)", f'location.replace("{FIRST}")')
    # JupyterLite cancels the following cells after each error, unless its cause is an interrupt. With this change, "Run
    # All" continues after a cell that may raise an exception, as in JupyterLab.
    _replace(
        site,
        "build/*.js",
        r'(msgType:"execute_reply",channel:"shell",parentHeader:(\w+)\.header,[^{}]*,content:\w+)\}',
        r'\1,metadata:{cause:\2.content.stop_on_error?"":"interrupt"}}',
    )
    pyodide = site / "static" / "pyodide"
    pyodide.mkdir(parents=True)
    for name in ("pyodide.mjs", "pyodide.asm.mjs", "pyodide.asm.wasm", "python_stdlib.zip"):
        shutil.copy(PYODIDE / name, pyodide)
    _add_wheels(pyodide)
    for wheel in site.glob("extensions/**/*.whl"):
        if "widgetsnbextension" not in wheel.name:
            shutil.copy(wheel, pyodide)
    packages = _write_lock(pyodide)
    configuration = site / "jupyter-lite.json"
    content = json.loads(configuration.read_text())
    kernel = {"pyodideUrl": "./static/pyodide/pyodide.mjs", "loadPyodideOptions": {"packages": packages}}
    settings = content["jupyter-config-data"]
    settings["exposeAppInBrowser"] = True  # for tests
    settings.setdefault("litePluginSettings", {}).setdefault(KERNEL, {}).update(kernel)
    configuration.write_text(json.dumps(content, indent=2))


def _replace(site: Path, files: str, pattern: str, by: str) -> None:
    """Change the only place that matches a pattern in some files of JupyterLite."""
    changed = 0
    for path in site.glob(files):
        text, count = re.subn(pattern, by, path.read_text())
        if count:
            path.write_text(text)
            changed += count
    if changed != 1:
        raise RuntimeError(f"this version of JupyterLite has {changed} places like {pattern}, not one")


def _run(module: str, *arguments: str, cwd: str | Path = ROOT) -> None:
    """Run a module of the development environment."""
    subprocess.run([sys.executable, "-m", module, *arguments], cwd=cwd, check=True, stdout=subprocess.DEVNULL)


def _add_wheels(folder: Path) -> None:
    """Build the wheel of this package, and download those of the libraries."""
    _run("pip", "wheel", "--quiet", "--no-deps", "--no-build-isolation", "--wheel-dir", str(folder), str(ROOT))
    with tempfile.NamedTemporaryFile("w", suffix=".in") as wanted, tempfile.NamedTemporaryFile(suffix=".txt") as found:
        wanted.write("\n".join(LIBRARIES))
        wanted.flush()
        without = ("--no-emit-package=jupyterlab-widgets", "--no-emit-package=widgetsnbextension")  # for JupyterLab
        platform = ["--python-platform", f"wasm32-{_ABI}", "--python-version", _PYTHON]
        _run("uv", "pip", "compile", "--quiet", *platform, *_PINNED, *without, wanted.name, "--output-file", found.name)
        platform = [f"--platform={_ABI}_wasm32", f"--python-version={_PYTHON}", "--abi=cp314", "--abi=none"]
        options = ["--quiet", "--no-deps", "--only-binary=:all:", "--dest", str(folder)]
        _run("pip", "download", *options, *platform, "--requirement", found.name)


def _write_lock(folder: Path) -> list[str]:
    """List the wheels for Pyodide. Return the names of the packages that are loaded at the start."""
    lock = json.loads((PYODIDE / "pyodide-lock.json").read_text())
    version = json.loads((PYODIDE / "package.json").read_text())["version"]
    website = f"https://cdn.jsdelivr.net/pyodide/v{version}/full"
    online, ours = lock["packages"], {}
    for wheel in sorted(folder.glob("*.whl")):
        name, version, _ = wheel.name.split("-", 2)
        name = re.sub(r"[-_.]+", "-", name).lower()
        ours[name] = {
            "name": name,
            "version": version,
            "file_name": wheel.name,
            "sha256": hashlib.sha256(wheel.read_bytes()).hexdigest(),
            "install_dir": "site",
            "package_type": "package",
            "imports": [],
            "depends": [],
            "unvendored_tests": False,
        }
    lock["packages"] = dict(ours)
    wanted = list(FROM_THE_INTERNET)
    while wanted:
        name = wanted.pop()
        if name not in lock["packages"]:
            package = online[name]
            lock["packages"][name] = package | {"file_name": f"{website}/{package['file_name']}"}
            wanted += package["depends"]
    (folder / "pyodide-lock.json").write_text(json.dumps(lock))
    return sorted(ours)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
