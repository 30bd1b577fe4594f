"""How Sphinx builds the guide: `make docs`. The notebooks are shown as they are stored; they run as tests elsewhere."""

from __future__ import annotations

import inspect
import json
import pkgutil
import re
import shutil
import tomllib
from pathlib import Path

from nbformat.v4 import new_markdown_cell
from sphinx.application import Sphinx
from sphinx.pycode import ModuleAnalyzer

from mpreg_lab.support.public import MODULES, public_members
from scripts.lite import UNSUITABLE

HERE = Path(__file__).parent
ROOT = HERE.parent
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
REPOSITORY = PROJECT.get("urls", {}).get("Repository")
"""Its address; None while the project has none."""

project = PROJECT["name"]
release = PROJECT["version"]
html_title = f"{project} {release}"
extensions = ["myst_nb", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "sphinx_copybutton"]
exclude_patterns = ["_build", "examples/node_modules"]
html_theme = "furo"

myst_heading_anchors = 4
myst_enable_extensions = ["colon_fence"]
nb_execution_mode = "off"
nb_execution_show_tb = True
# A page has no kernel: what a notebook stores beside each widget is what it shows.
nb_mime_priority_overrides = [("html", "application/vnd.jupyter.widget-view+json", None), ("html", "text/html", 0)]

autodoc_member_order = "bysource"
autodoc_typehints = "signature"
napoleon_numpy_docstring = False
napoleon_use_rtype = False
default_role = "literal"
copybutton_prompt_text = "$ "
suppress_warnings = ["mystnb.unknown_mime_type"]


def bring_notebooks(app: Sphinx) -> None:
    """Copy the tutorials to where Sphinx looks for pages."""
    to = HERE / "tutorials"
    shutil.rmtree(to, ignore_errors=True)
    to.mkdir()
    for notebook in sorted((ROOT / "notebooks").glob("*.ipynb")):
        shutil.copy(notebook, to)


def point_outside(app: Sphinx, name: str, text: list[str]) -> None:
    """Links to files that are not pages lead to the repository, if it has an address; else they become their text."""

    def link(found: re.Match[str]) -> str:
        target = (HERE / name).parent / found[2]
        inside = target.resolve().relative_to(ROOT)
        if inside.parts[0] == "docs" and inside.parts[1] != "examples":
            return found[0]
        if inside.parts[0] == "notebooks" and inside.suffix == ".ipynb":
            return f"{found[1]}({'../' * name.count('/')}tutorials/{inside.name})"
        return f"{found[1]}({REPOSITORY}/blob/main/{inside})" if REPOSITORY else found[1][1:-1]

    if not name.startswith("tutorials/"):
        text[0] = re.sub(r"(\[[^\]]*\])\((?!https?:)((?:\.\./)+[^)]*)\)", link, text[0])
        return
    notebook = Path(name).name
    if notebook not in UNSUITABLE:
        page = f"../lite/lab/index.html?path=notebooks/{notebook}.ipynb"
        first = json.loads(text[0])
        first["cells"].insert(
            1, new_markdown_cell(f'<a href="{page}">Open in your browser</a>, with nothing installed.')
        )
        text[0] = json.dumps(first)
    # A notebook's links are relative to notebooks/, which is beside docs/.
    text[0] = text[0].replace("](../docs/", "](../")


def show_code(app: Sphinx, what: str, name: str, told: object, options: object, lines: list[str]) -> None:
    """Fenced code in a docstring becomes a code block, and a property's sentence stays one."""
    shown, inside = list[str](), False
    if what in ("attribute", "property") and lines:
        # Napoleon takes what stands before a colon for the type.
        lines[0] = f": {lines[0]}"
    for line in lines:
        if line.strip().startswith("```"):
            inside = not inside
            shown += ["", ".. code-block:: python", ""] if inside else [""]
        else:
            shown.append(f"    {line}" if inside else line)
    lines[:] = shown


def omit_overloads(app: Sphinx) -> None:
    """Show one signature for each verb. Its many overloads are for type checkers."""
    for module in ("client.options", "client.verbs", "cluster.parallel_map", "engine.per_node"):
        analyzer = ModuleAnalyzer.for_module(f"mpreg_lab.{module}")  # Sphinx keeps it.
        analyzer.analyze()
        analyzer.overloads.clear()


def skip_plumbing(app: Sphinx, what: str, name: str, member: object, skip: bool, options: object) -> bool | None:
    """Leave out the members that mpreg_lab/support/public.py does not list. None: Sphinx decides."""
    module = app.env.current_document.autodoc_module
    if what == "module":
        listed = set(MODULES[module.removeprefix("mpreg_lab.")].split())
    else:
        listed = public_members(pkgutil.resolve_name(f"{module}:{app.env.current_document.autodoc_class}"))
    return None if name in listed else True


def omit_plumbing(app: Sphinx, what: str, name: str, told: object, options: object, lines: list[str]) -> None:
    """Leave out the same names under "Attributes:" in the docstring of a class."""
    if not inspect.isclass(told) or "Attributes:" not in lines:
        return
    start = end = lines.index("Attributes:") + 1
    kept = []
    is_listed = True
    while end < len(lines) and lines[end].startswith(" "):
        if entry := re.match(r"    (\w+):", lines[end]):
            is_listed = entry[1] in public_members(told)
        if is_listed:
            kept.append(lines[end])
        end += 1
    lines[start - 1 : end] = ["Attributes:", *kept] if kept else []


def setup(app: Sphinx) -> None:
    """Called by Sphinx."""
    app.connect("autodoc-process-docstring", show_code, priority=400)  # before napoleon
    app.connect("autodoc-process-docstring", omit_plumbing, priority=400)
    app.connect("autodoc-skip-member", skip_plumbing)
    app.connect("builder-inited", omit_overloads)
    app.connect("builder-inited", bring_notebooks)
    app.connect("source-read", point_outside)
