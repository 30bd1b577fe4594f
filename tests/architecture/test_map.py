"""docs/internals/architecture.md and the texts in the code only name modules, classes and methods that exist."""

import ast
import re
from pathlib import Path

from mpreg_lab.engine.calling.watches import TABLE

ROOT = Path(__file__).parents[2]


def test_the_architecture_page_names_what_exists():
    page = (ROOT / "docs/internals/architecture.md").read_text(encoding="utf-8")
    contributing = (ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8")
    page += contributing.split("\n## Where to look\n")[1].partition("\n## ")[0]
    spans = set(re.findall(r"`([\w./]+)`", page))
    files = {span for span in spans if "/" in span}
    names = {span for span in spans if re.fullmatch(r"[A-Z]\w+(\.\w+)?", span)}
    known = {name for path in (ROOT / "mpreg_lab").rglob("*.py") for name in defined(path)}

    assert {
        file for file in files if not any((folder / file).exists() for folder in (ROOT, ROOT / "mpreg_lab"))
    } == set()
    assert len(names) > 10
    assert names - known == set()


def test_the_files_for_an_option_and_for_a_library_exist():
    contributing = (ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8")
    sections = contributing.split("\n### A new option of a step\n")[1].partition("\n## ")[0]
    files = set(re.findall(r"`(\w+/[a-z_./]+)`", sections))

    assert len(files) > 20
    assert {file for file in files if not (ROOT / file).exists() and not (ROOT / "mpreg_lab" / file).exists()} == set()


def table_under(heading: str, file: str = "docs/internals/architecture.md") -> list[list[str]]:
    """Return the rows of the table in a section of a page, without its header."""
    page = (ROOT / file).read_text(encoding="utf-8")
    section = page.split(f"## {heading}\n")[1].partition("\n##")[0]
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in section.splitlines() if line.startswith("|")][
        2:
    ]


def rows_under(heading: str, *file: str) -> list[list[list[str]]]:
    """Like `table_under`, but each cell is the list of its spans of code."""
    return [[re.findall(r"`([^`]+)`", cell) for cell in row] for row in table_under(heading, *file)]


def test_each_feature_leads_to_folders_that_exist():
    rows = rows_under("From a feature to its code")

    assert len(rows) > 10
    for feature, folders in rows:
        assert folders, feature
        assert [folder for folder in folders if not (ROOT / "mpreg_lab" / folder / "__init__.py").exists()] == []


def test_each_safeguard_leads_to_the_modules_that_have_it():
    rows = rows_under("Other safeguards", "CONTRIBUTING.md")

    assert len(rows) >= 6
    for _, modules in rows:
        assert modules
        assert [module for module in modules if not (ROOT / "mpreg_lab" / module).is_file()] == []


def test_the_page_has_the_table_of_watches():
    columns = ("call", "loop", "workflow cell", "parallel cell")
    expected = {
        row.make.__name__: [
            "" if row.condition == "always" else row.condition,
            *["yes" if entrance in row.entrances else "no" for entrance in columns],
        ]
        for row in TABLE
    }
    rows = table_under("Which watches an entrance gets")
    of_parsed = {row.make.__name__ for row in TABLE if "parsed workflow" in row.entrances}
    of_cell = {row.make.__name__ for row in TABLE if "workflow cell" in row.entrances}

    assert {name: others for names, _, *others in rows for name in re.findall(r"\w+", names)} == expected
    assert of_parsed == of_cell | {"watch_variables"}


def test_modules_that_the_code_names_as_text_exist():
    """Code that recognizes frames and classes by the name of their module would silently stop doing so after a move."""
    named = {
        name.rstrip(".")
        for path in (ROOT / "mpreg_lab").rglob("*.py")
        for name in re.findall(r'"(mpreg_lab\.\w+\.[\w.]*)"', path.read_text(encoding="utf-8"))
        if path.name != "earlier_names.py"
    }
    # Users select a logger and warnings by these names, which therefore stay when their modules move.
    named -= {"mpreg_lab.engine.workers", "mpreg_lab.values.step_warnings"}
    paths = {name: ROOT.joinpath(*name.split(".")) for name in named}

    assert "mpreg_lab.engine" in named
    assert [name for name, path in paths.items() if not path.is_dir() and not path.with_suffix(".py").exists()] == []


def defined(path: Path) -> set[str]:
    """Return the constants, classes, fields and methods of a module, such as "Client" and "Client.submit"."""
    found = set()
    for node in ast.parse(path.read_text(encoding="utf-8")).body:
        if isinstance(node, ast.ClassDef):
            methods = (inner.name for inner in node.body if isinstance(inner, ast.FunctionDef | ast.AsyncFunctionDef))
            found |= {node.name, *(f"{node.name}.{method}" for method in methods)}
            found |= {f"{node.name}.{each.target.id}" for each in node.body if isinstance(each, ast.AnnAssign)}
        elif isinstance(node, ast.Assign):
            found |= {target.id for target in node.targets if isinstance(target, ast.Name)}
    return found
