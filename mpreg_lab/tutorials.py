"""Find the tutorials for `mpreg-lab lab`, and copy them into a folder of the user."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

FIRST = "01_first_workflow.ipynb"
DEFAULT_FOLDER = "mpreg-lab-tutorials"

_PACKAGE = Path(__file__).parent
# The tutorials link to the pages, so both keep the layout of the repository. pyproject.toml puts them into the wheel.
_PATTERNS = ("notebooks/*.ipynb", "notebooks/*.cfg", "docs/**/*.md", "docs/images/*", "docs/examples/*.*")
_MARK = ".mpreg-lab-tutorials"
"""An empty file in each copy. Nothing is added to other folders with tutorials, such as a checkout."""


def first_tutorial(folder: Path) -> Path | None:
    """Return the first tutorial in a folder or in its `notebooks`, or None."""
    return next((path for path in (folder / "notebooks" / FIRST, folder / FIRST) if path.is_file()), None)


def provide(folder: Path) -> tuple[Path, int]:
    """Copy the files that a folder lacks. Return its first tutorial, and the number of new files.

    Existing files are never changed, because they may contain the user's work.

    Raises:
        OSError: If the folder cannot be written, or the package was installed without the tutorials.
    """
    first = first_tutorial(folder)
    if first is not None and not (folder / _MARK).exists():
        return first, 0
    originals = list(_originals())
    folder.mkdir(parents=True, exist_ok=True)
    _create(folder / _MARK, b"")
    copied = sum(_create(folder / name, path.read_bytes()) for name, path in originals)
    return folder / "notebooks" / FIRST, copied


def _originals() -> Iterator[tuple[Path, Path]]:
    # In an editable installation, the parent of the package is the checkout.
    for root in (_PACKAGE / "tutorial_files", _PACKAGE.parent):
        if first_tutorial(root) is not None:
            return ((path.relative_to(root), path) for pattern in _PATTERNS for path in root.glob(pattern))
    raise FileNotFoundError("this installation of mpreg_lab has no tutorials")


def _create(path: Path, content: bytes) -> bool:
    """Write a file unless it exists. Return whether it was written."""
    path.parent.mkdir(parents=True, exist_ok=True)
    try:
        file = path.open("xb")
    except FileExistsError:
        return False
    try:
        with file:
            file.write(content)
    except BaseException:
        path.unlink()  # Half a file would be kept as an edit of the user.
        raise
    return True
