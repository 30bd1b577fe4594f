"""Normalize notebooks, so that the same content always gives the same file.

    python scripts/notebooks.py --check | --write | --execute [PATH ...]

--check lists problems and exits with 1. --write fixes them where possible. --execute also runs the notebooks, each in a
fresh kernel and in its own directory. PATH is a notebook or a directory (default: "notebooks").

If nbval should not compare the output of a cell, the cell needs the tag `nbval-ignore-output` and a comment with the
reason: `# Times differ between runs.`

Two runs of a notebook give the same file, except for elements with the class `mpreg-timing` (see nbval_sanitize.cfg).
"""

from __future__ import annotations

import argparse
import copy
import difflib
import os
import re
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import nbformat
from nbformat import NotebookNode

from mpreg_lab.view.reports.saved_copies import MARK

__all__ = ["execute", "main", "normalised", "problems", "read", "text_of"]

METADATA = {
    "kernelspec": {"display_name": "Python 3", "language": "python", "name": "python3"},
    "language_info": {
        "file_extension": ".py",
        "mimetype": "text/x-python",
        "name": "python",
        "nbconvert_exporter": "python",
        "pygments_lexer": "ipython3",
    },
}
"""The metadata of every notebook, which does not depend on the Python version."""

CELL_METADATA = {"jupyter", "slideshow", "tags"}
"""The metadata that cells keep. Execution times and editor settings are removed."""

WIDGET_VIEW = "application/vnd.jupyter.widget-view+json"
MAY_WARN, MAY_RAISE = "stderr", "raises-exception"
"""The tags of cells that show a warning or an error on purpose."""

NOT_COMPARED = "nbval-ignore-output"
"""The tag of cells whose output differs between runs. It requires a comment with the reason."""

SHOWS_PROGRESS = "shows-progress"
"""The tag of cells that are saved with their progress line. They also need NOT_COMPARED."""

REASON = re.compile(r"^# .*\bdiffers?\b", re.MULTILINE)

LONGEST_LINE = 100
"""The number of characters that JupyterLab shows beside its file list on a small screen (1280 by 800)."""

CELL_TIMEOUT_S = 120
ADDRESS = re.compile(r"\bat 0x[0-9a-fA-F]{6,}")


def normalised(notebook: NotebookNode) -> NotebookNode:
    """Return a copy without data that differs between runs. Idempotent."""
    clean = copy.deepcopy(notebook)
    clean.nbformat, clean.nbformat_minor = 4, 5
    clean.metadata = nbformat.from_dict(METADATA)
    count = 0
    for number, cell in enumerate(clean.cells, start=1):
        cell.id = f"cell-{number:02}"
        cell.metadata = nbformat.from_dict({k: v for k, v in cell.metadata.items() if k in CELL_METADATA})
        cell.source = "\n".join(line.rstrip() for line in cell.source.strip("\n").split("\n"))
        if cell.cell_type == "code":
            count += bool(cell.source)
            _normalise_code(cell, count if cell.source else None)
    return clean


def problems(notebook: NotebookNode) -> Iterator[str]:
    """Yield the problems that normalising cannot fix."""
    for number, cell in enumerate(notebook.cells, start=1):
        if cell.cell_type == "code":
            tags = cell.metadata.get("tags", [])
            if NOT_COMPARED in tags and not REASON.search(cell.source):
                yield f"cell {number} is tagged '{NOT_COMPARED}'; add the reason: '# Times differ between runs.'"
            if long := next((line for line in cell.source.split("\n") if len(line) > LONGEST_LINE), None):
                yield f"cell {number} has a line of more than {LONGEST_LINE} characters: {long!r}"
            yield from (f"cell {number} {problem}" for output in cell.outputs for problem in _problems(output, tags))


def text_of(notebook: NotebookNode) -> str:
    """Return the text of the file: validated, with sorted keys, indented by one space."""
    nbformat.validate(notebook)
    return f"{nbformat.writes(notebook, version=nbformat.NO_CONVERT)}\n"


def read(path: Path) -> NotebookNode:
    """Read a notebook and convert it to the current format version."""
    notebook: NotebookNode = nbformat.read(path, as_version=4)
    return notebook


def execute(notebook: NotebookNode, folder: Path) -> NotebookNode:
    """Return a copy with new outputs, after running all cells in a fresh kernel in `folder`."""
    from nbclient import NotebookClient

    fresh = copy.deepcopy(notebook)
    # Widget state would be removed again.
    client = NotebookClient(
        fresh,
        timeout=CELL_TIMEOUT_S,
        kernel_name="python3",
        resources={"metadata": {"path": str(folder)}},
        store_widget_state=False,
    )

    def set_progress(cell: NotebookNode, **_: object) -> None:
        setting = "on" if SHOWS_PROGRESS in cell.metadata.get("tags", []) else "off"
        assert client.kc is not None
        client.kc.execute(f"__import__('os').environ['MPREG_PROGRESS'] = {setting!r}", silent=True)

    if any(SHOWS_PROGRESS in cell.metadata.get("tags", []) for cell in fresh.cells):
        client.on_cell_execute = set_progress
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as caches:  # The saved outputs are of a first run.
        # Progress depends on the clock.
        client.execute(env=os.environ | {"MPREG_PROGRESS": "off", "MPREG_CACHE_HOME": caches, "XDG_STATE_HOME": caches})
    return fresh


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command and return its exit status."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    what = parser.add_mutually_exclusive_group(required=True)
    what.add_argument("--check", action="store_true", help="list problems")
    what.add_argument("--write", action="store_true", help="fix problems")
    what.add_argument("--execute", action="store_true", help="run the notebooks and fix problems")
    parser.add_argument("paths", nargs="*", type=Path, default=[Path("notebooks")], help="notebooks or directories")
    options = parser.parse_args(arguments)
    found = list(_notebooks(options.paths))
    if not found:
        parser.error(f"no notebooks in {', '.join(map(str, options.paths))}")
    complaints = [complaint for path in found for complaint in _handle(path, options)]
    print("\n".join(complaints) or f"{len(found)} notebook{'' if len(found) == 1 else 's'}: no problems")
    return 1 if complaints else 0


def _handle(path: Path, options: argparse.Namespace) -> Iterator[str]:
    """Process one notebook and yield its remaining problems."""
    before, notebook = path.read_text(encoding="utf-8"), read(path)
    if options.execute:
        notebook = execute(notebook, path.parent)
    clean = normalised(notebook)
    after = text_of(clean)
    yield from (f"{path}: {problem}" for problem in problems(clean))
    if after == before:
        return
    if options.check:
        yield f"{path}: not normalised. Run `make fmt`. First difference: {_first_difference(before, after)}"
    else:
        path.write_text(after, encoding="utf-8")


def _normalise_code(cell: NotebookNode, count: int | None) -> None:
    cell.execution_count = count
    cell.outputs = _merged(cell.outputs)
    for output in cell.outputs:
        if output.output_type == "execute_result":
            output.execution_count = count
        if WIDGET_VIEW in output.get("data", {}):
            output.data[WIDGET_VIEW]["model_id"] = ""
        if "text/html" in output.get("data", {}):
            output.data["text/html"] = MARK.sub("", output.data["text/html"])  # It has that id too.


def _problems(output: NotebookNode, tags: Sequence[str]) -> Iterator[str]:
    if output.get("name") == "stderr" and MAY_WARN not in tags:
        yield f"writes to stderr: {output.text.strip()[:80]!r}; tag it '{MAY_WARN}' if that is intended"
    if output.output_type == "error" and MAY_RAISE not in tags:
        yield f"raises {output.ename}: {output.evalue[:80]}; tag it '{MAY_RAISE}' if that is intended"
    if found := next(filter(None, map(ADDRESS.search, _texts(output))), None):
        yield f"shows an address, which differs between runs: {found[0]!r}"


def _merged(outputs: Iterable[NotebookNode]) -> list[NotebookNode]:
    """Merge adjacent outputs of the same stream, because the kernel splits them arbitrarily."""
    merged: list[NotebookNode] = []
    for output in outputs:
        last = merged[-1] if merged else None
        if output.output_type == "stream" and last is not None and last.get("name") == output.name:
            last.text += output.text
        else:
            merged.append(output)
    return merged


def _texts(output: NotebookNode) -> Iterator[str]:
    yield output.get("text", "")
    yield from (value for value in output.get("data", {}).values() if isinstance(value, str))


def _first_difference(before: str, after: str) -> str:
    lines = list(difflib.unified_diff(before.splitlines(), after.splitlines(), n=0, lineterm=""))
    return next((repr(line[:100]) for line in lines[3:]), "the end of the file")


def _notebooks(paths: Iterable[Path]) -> Iterator[Path]:
    for path in paths:
        if path.is_dir():
            yield from sorted(p for p in path.rglob("*.ipynb") if ".ipynb_checkpoints" not in p.parts)
        else:
            yield path


if __name__ == "__main__":
    sys.exit(main())
