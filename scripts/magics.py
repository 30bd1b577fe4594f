"""Generate the parts of the documentation that describe the code: `--write` updates them, `--check` compares them."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path

from mpreg_lab.client.keywords import KEYWORDS
from mpreg_lab.notebook.command_line import Command
from mpreg_lab.notebook.commands import COMMANDS
from mpreg_lab.notebook.magics import FUNCTIONS, WORKFLOW
from mpreg_lab.notebook.parallel.magic import PARALLEL
from mpreg_lab.workflow.steps.step_options import STEP_OPTIONS

DOCS = Path(__file__).parents[1] / "docs"
PAGES = (DOCS / "reference/magics.md", DOCS / "reference/options.md")
_EXPLAINED_ONCE = (
    "A variable, or the name of a cluster. Default: the newest cluster",
    "A variable that holds a run, or its number in %mpreg runs. Default: the last run",
    "Names of nodes",
)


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
    """Yield a section for each command. The page explains once the arguments that many of them have."""
    for command in COMMANDS.values():
        yield f"### {command.magic}\n"
        yield from _command(command, _EXPLAINED_ONCE)
        if command.more:
            yield f"```\n{command.more()}\n```\n"


def _command(command: Command, explained: Collection[str] = ()) -> Iterator[str]:
    arguments = [each for each in (*command.positionals, *command.options) if each.written != "--help"]
    own = [argument for argument in arguments if argument.described not in explained]
    common_options = ["[-c CLUSTER]" for option in command.options if option.described in explained]
    has_own_options = any(option in own for option in command.options)
    usage = " ".join([command.usage.removesuffix(" [options]"), *common_options, *["[options]"] * has_own_options])
    yield f"`{usage}`\n"
    yield f"{command.summary}\n"
    for argument in own:
        yield f"- `{argument.written}`: {argument.described}"
    if own:
        yield ""
    if command.examples:
        yield from _table("example", "", ((f"`{line}`", what) for line, what in command.examples.items()))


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
    "commands": _commands,
}


if __name__ == "__main__":
    sys.exit(main())
