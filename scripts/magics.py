"""Generate the parts of the documentation that describe the code: `--write` updates them, `--check` compares them."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from mpreg_lab.client.keywords import KEYWORDS
from mpreg_lab.notebook.command_line import Command
from mpreg_lab.notebook.magics.commands import COMMANDS
from mpreg_lab.notebook.magics.dispatch import FUNCTIONS, WORKFLOW
from mpreg_lab.notebook.magics.load_cell import LOAD
from mpreg_lab.notebook.parallel.magic import PARALLEL
from mpreg_lab.workflow.steps.step_options import STEP_OPTIONS

DOCS = Path(__file__).parents[1] / "docs"
PAGES = (DOCS / "reference/magics.md", DOCS / "reference/options.md")
_COMMON_FLAGS = ("--help", "-c CLUSTER")


def outdated() -> dict[Path, str]:
    """Return the outdated pages with their new text."""
    texts = {page: page.read_text(encoding="utf-8") for page in PAGES}
    return {page: new for page, text in texts.items() if (new := with_reference(text)) != text}


def main() -> int:
    """Write or check the pages. Return 1 if a page is outdated."""
    parser = argparse.ArgumentParser(description=__doc__)
    act = parser.add_mutually_exclusive_group(required=True)
    act.add_argument("--write", action="store_true")
    act.add_argument("--check", action="store_true")
    write = parser.parse_args().write
    pages = outdated()
    for page, text in pages.items():
        if write:
            page.write_text(text, encoding="utf-8")
        else:
            print(f"docs/reference/{page.name} differs from the code. Run python scripts/magics.py --write")
    return 1 if pages and not write else 0


_PART = re.compile(r"(<!-- made from the code: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)


def with_reference(page: str) -> str:
    """Return the page with its generated parts replaced by current ones."""
    return _PART.sub(lambda part: "\n".join([part[1], *_PARTS[part[2]](), part[3]]), page)


def _keywords() -> Iterator[str]:
    rows = []
    for name, keyword in KEYWORDS.items():
        shown = f"`{name}={keyword.default!r}`"
        rows.append((f"**{shown}**" if name in STEP_OPTIONS else shown, keyword.line))
    return _table("option and default", "meaning", rows)


def _commands() -> Iterator[str]:
    """Yield a row for each command. `%mpreg help COMMAND` describes its arguments."""
    rows = []
    for command in COMMANDS.values():
        flags = [option.written for option in command.options if option.written not in _COMMON_FLAGS]
        usage = " ".join([command.usage.removeprefix("%mpreg ").removesuffix(" [options]"), *map("[{}]".format, flags)])
        rows.append((f"`{usage}`", command.summary))
    return _table("command", "effect", rows)


def _command(command: Command) -> Iterator[str]:
    yield f"`{command.usage}`\n"
    yield f"{command.summary}\n"
    for argument in (*command.positionals, *command.options):
        if argument.written != "--help":
            yield f"- `{argument.written}`: {argument.described}"
    yield ""


def _table(left: str, right: str, rows: Iterable[tuple[str, str]]) -> Iterator[str]:
    yield f"| {left} | {right} |"
    yield "| --- | --- |"
    for row in rows:
        yield "| {} | {} |".format(*(cell.replace("|", "\\|") for cell in row))
    yield ""


_PARTS: dict[str, Callable[[], Iterator[str]]] = {
    "keywords": _keywords,
    "workflow": lambda: _command(WORKFLOW),
    "parallel": lambda: _command(PARALLEL),
    "functions": lambda: _command(FUNCTIONS),
    "load": lambda: _command(LOAD),
    "commands": _commands,
}


if __name__ == "__main__":
    sys.exit(main())
