"""Read the notebook of a job, and write its executed copy."""

from __future__ import annotations

import json
import warnings
from contextlib import suppress
from pathlib import Path

import nbformat
from nbformat import NotebookNode

from mpreg_lab.support import files
from mpreg_lab.system import permissions
from mpreg_lab.view.formats.style import line

from .errors import InvalidJobError

_MARK = "mpreg_lab_job"
"""The key in the metadata of an executed copy. A job replaces no other file unless the user names it."""
_MOST_BYTES = 2 << 30
_NEWEST_FORMAT = 4


def read_notebook(path: Path, name: str) -> NotebookNode:
    """Return a notebook in the current format, without its outputs.

    Args:
        name: What the user has called the file.

    Raises:
        InvalidJobError: If it cannot be read, or is no Python notebook.
    """
    try:
        notebook = _converted(files.read_text(path, _MOST_BYTES))
    except OSError as error:
        reason = "it does not exist" if isinstance(error, FileNotFoundError) else error.strerror
        raise InvalidJobError(f"cannot run {name}: {'it is a directory' if path.is_dir() else reason}") from error
    except ValueError as error:
        raise InvalidJobError(f"cannot run {name}: {error}") from error
    if not code_cells(notebook):
        raise InvalidJobError(f"cannot run {name}: it has no code. Save the notebook first")
    notebook.metadata.pop("widgets", None)
    notebook.metadata[_MARK] = {"source": path.name}
    return notebook


def _converted(text: str) -> NotebookNode:
    if not text.strip():
        raise ValueError("the file is empty")
    try:
        data = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"it is not a notebook, or is damaged. Its JSON is invalid: {error}") from error
    if not isinstance(data, dict) or type(data.get("nbformat")) is not int:
        raise ValueError("it is JSON, but not a notebook")
    if data["nbformat"] > _NEWEST_FORMAT:
        raise ValueError(
            f"it has notebook format {data['nbformat']}, and only formats up to {_NEWEST_FORMAT} are known"
        )
    try:
        with warnings.catch_warnings(action="ignore"):  # nbformat repairs the ids of cells, and warns of that.
            notebook: NotebookNode = nbformat.convert(nbformat.reader.reads(text), _NEWEST_FORMAT)
            for cell in notebook.cells:
                if cell.cell_type == "code":
                    cell.update(outputs=[], execution_count=None)
                    cell.metadata.pop("execution", None)
            if notebook.nbformat_minor >= 5:
                notebook = nbformat.from_dict(nbformat.validator.normalize(notebook, relax_add_props=True)[1])
            nbformat.validate(notebook, relax_add_props=True)
            return notebook
    except Exception as error:  # nbformat assumes the types of all fields, so any error can follow from a wrong one.
        reason = line(str(getattr(error, "message", error)), 120)
        raise ValueError(f"the notebook is damaged: {reason}. Open it in JupyterLab, and save it") from error


def code_cells(notebook: NotebookNode) -> dict[int, NotebookNode]:
    """Return the cells that a job executes, by their positions. Messages count these, as JupyterLab's prompts do."""
    return {
        position: cell
        for position, cell in enumerate(notebook.cells)
        if cell.cell_type == "code" and cell.source.strip() and "skip-execution" not in cell.metadata.get("tags", ())
    }


def default_output(path: Path) -> Path:
    """Return the place of the executed copy.

    Raises:
        InvalidJobError: If a file is there that no job has written.
    """
    output = path.with_suffix(".out.ipynb")
    if output.exists():
        with suppress(OSError, ValueError, TypeError, KeyError, RecursionError):
            if _MARK in json.loads(files.read_text(output, _MOST_BYTES))["metadata"]:
                return output
        raise InvalidJobError(f"{output} exists, and no job has written it. Move it, or choose a file with --output")
    return output


def is_private(path: Path) -> bool:
    """Whether only the user can read a notebook. Its copy must not show it to others."""
    return not permissions.others_can_use(path)


def write_notebook(path: Path, notebook: NotebookNode, *, private: bool) -> None:
    """Write a notebook whole, or leave the earlier file as it is. Raises OSError."""
    files.write_text(path, nbformat.v4.writes(notebook) + "\n", private=private)
