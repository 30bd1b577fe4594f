"""Runs a cell with and without `%%mpreg_workflow`, on the path in order."""

import textwrap
from dataclasses import replace

from mpreg_lab.notebook.settings import reset
from tests.notebook.parallel.comparing import Notebook, Seen


class Cells:
    def __init__(self, notebook: Notebook) -> None:
        self.notebook = notebook
        self.names = notebook.shell.user_ns

    def begin(self, setup: str = "") -> None:
        self.notebook.shell.extension_manager.reload_extension("mpreg_lab")  # It forgets which cell has set a seed.
        self.notebook.begin(setup)

    def run(self, cell: str, flags: str = "") -> Seen:
        """Run a cell with the magic, which may fail."""
        return self.notebook.run(f"%%mpreg_workflow {flags}\n" + textwrap.dedent(cell).lstrip("\n"))

    def plain(self, cell: str) -> Seen:
        """Run a cell without it, which must succeed."""
        seen = self.notebook.run(cell)
        if seen.error is not None:
            raise seen.error
        return seen

    def compare(self, setup: str, cell: str) -> Seen:
        """Return what a cell does with the magic, which must be what it does without. `here` is the calls saved."""
        cell = textwrap.dedent(cell).lstrip("\n")
        self.begin(setup)
        plain = self.notebook.run(f"# plain\n{cell}")
        self.begin(setup)
        self.plain("%mpreg config view none")
        try:
            seen = self.run(cell)
        finally:
            reset()
        assert not seen.differences(plain), (cell, seen.differences(plain), seen.said)
        assert seen.files == plain.files
        return replace(seen, here=plain.here - seen.here)
