"""Completion with Tab. ‸ marks the cursor."""

from __future__ import annotations

import pytest

from mpreg_lab.node.functions import describe
from mpreg_lab.notebook.command_line import Command
from mpreg_lab.notebook.magics.commands import COMMANDS
from mpreg_lab.notebook.magics.completion import KnownNames, complete_cell, complete_command, complete_line
from mpreg_lab.notebook.magics.dispatch import FUNCTIONS, WORKFLOW
from mpreg_lab.notebook.magics.fault_words import FAULTS
from mpreg_lab.notebook.settings import SETTINGS
from mpreg_lab.types import FunctionName


def parse(text: str, sep: str = ",", *, skip: int = 0): ...
def score(rows, /, weight=1, *rest, **more): ...


INFOS = {
    "parse": describe(parse, FunctionName("parse")),
    "pkg.load": describe(len, FunctionName("pkg.load")),
    "score": describe(score, FunctionName("score")),
}


class Known(KnownNames):
    """Names that do not depend on a cluster."""

    functions = INFOS
    resources = ("csv", "gpu", "gpu-large")
    nodes = ("ingest", "work")
    all_nodes = (*nodes, "old")
    clusters = ("cluster", "lab")
    runs = ("run",)
    steps = ("scores", "report")
    saved = ("run.json",)


OFFERS = Known({"text": "", "chunks": []})

OPTIONS = "retries timeout wait_for limit rate on_error seed cache always_run node resources after"
QUOTED = '"csv" "gpu" "gpu-large"'
NODES = '"ingest" "work"'

CELLS: dict[str, str | None] = {
    # functions
    "a = ‸": "parse pkg.load score",
    "a = p‸": "parse pkg.load",
    "a = pkg.‸": "pkg.load",
    "a = parse‸": "parse",
    "a = zebra‸": "",
    "a = [‸": "parse pkg.load score",
    "a = [sc‸ for c in chunks]": "score",
    "a = parse() ‸": "",
    # arguments
    "a = parse(‸": "text= sep= skip= text chunks",
    "a = parse(te‸": "text= text",
    "a = parse(x, ‸": "sep= skip= text chunks",
    "a = parse(x, sep=';', ‸": "skip= text chunks",
    "a = parse(x, sep=‸": "sep= skip= text chunks",
    "a = parse(f(1, 2), ‸": "sep= skip= text chunks",
    "a = score(‸": "weight= text chunks",
    "a = score([‸": "text chunks",
    "a = zebra(‸": "text chunks",
    "rows = parse(text)\nb = score(‸": "weight= rows text chunks",
    "b = score(‸\nlater = parse(text)": "weight= later text chunks",
    "rows = parse(text)\nb = score(ro‸)": "rows",
    "b = score({'all': ‸": "text chunks",
    "b = score(rows.‸\nrows = parse(text)": "",
    "b = score(text.up‸": None,
    "a = [score(c, ‸ for c in chunks]": "weight= c text chunks",
    "a = [score(c) for c in ‸": "c text chunks",
    "a = [score(c) for ‸": "",
    "rows = parse(text)\na = [score(c) for c in ‸]": "rows c text chunks",
    # resources
    "a = parse(text) @ ‸": QUOTED,
    "a = parse(text) @ gp‸": '"gpu" "gpu-large"',
    'a = parse(text) @ "‸': 'csv" gpu" gpu-large"',
    'a = parse(text) @ "g‸"': "gpu gpu-large",
    "a = parse(text) @ 'g‸": "gpu' gpu-large'",
    'a = parse(text) @ ("csv", ‸': QUOTED,
    'a = parse(text) @ ("csv", "‸': 'csv" gpu" gpu-large"',
    'a = [score(c) @ "g‸" for c in chunks]': "gpu gpu-large",
    "a = [score(c) @ ‸": QUOTED,
    'a = parse(text) @ "csv" ‸': "",
    # options
    "a = parse(text) | ‸": OPTIONS,
    'a = parse(text) @ "gpu" | re‸': "retries resources",
    "a = parse(text) | retry(3) | t‸": "timeout",
    "a = [score(c) | ‸ for c in chunks]": OPTIONS,
    "rows = parse(text)\nb = parse(text) | after(‸": "rows",
    "a = parse(text) | retry(‸": "text chunks",
    "a = parse(text) | retry(3, ‸": "backoff= jitter= retry_on=",
    "a = parse(text) | retry(3, b‸)": "backoff=",
    "a = parse(text) | cache(‸": "ttl= cache_only= files=",
    "a = parse(text) | cache(‸)": "ttl= cache_only= files=",
    "a = parse(text) | on(‸": f"{NODES} text chunks",
    'a = parse(text) | node("‸': 'ingest" work"',
    'a = parse(text) | resources("g‸")': "gpu gpu-large",
    'a = parse(text) | on("‸': 'ingest" work"',
    'a = [score(c) | on("w‸") for c in chunks]': "work",
    # the last line
    "rows = parse(text)\n‸": "rows",
    "rows = parse(text)\nb = score(rows)\nrows, ‸": "rows b",
    # nothing to complete
    "# a = p‸": "",
    "a = parse(text)  # @ ‸": "",
    'a = parse("p‸': "",
    "a = parse('it # is ‸": "",
    'a = parse(f"{te‸}")': "",
    'a = parse(text["k‸': None,
    'rows = parse(text)\nb = score(rows["k‸': "",
    # errors elsewhere in the text do not matter
    "a = parse('\nb = ‸": "parse pkg.load score",
    "a = parse(text))\nb = ‸": "parse pkg.load score",
    'a = parse("""one\n# two""", ‸': "sep= skip= text chunks",
    "a = parse('é', ‸": "sep= skip= text chunks",
}


def split(text: str) -> tuple[str, int]:
    return text.replace("‸", ""), text.index("‸")


@pytest.mark.parametrize("marked", CELLS)
def test_in_a_workflow_cell(marked: str):
    text, cursor = split(marked)

    offered = complete_cell(text, cursor, OFFERS)

    expected = CELLS[marked]
    assert expected == (None if offered is None else " ".join(word.text for word in offered.words))


@pytest.mark.parametrize(
    ("marked", "start"),
    [("a = par‸", 4), ("a = pkg.l‸", 4), ('a = f() @ "g‸"', 11), ("a = f() @ gp‸", 10), ("a = f(x, ro‸)", 9)],
)
def test_what_is_replaced_begins_where_the_word_does(marked: str, start: int):
    text, cursor = split(marked)

    offered = complete_cell(text, cursor, OFFERS)

    assert offered is not None
    assert cursor - offered.length == start


@pytest.mark.parametrize("marked", CELLS)
def test_completion_never_raises_at_any_position(marked: str):
    text, _ = split(marked)

    for cursor in range(len(text) + 1):
        offered = complete_cell(text, cursor, OFFERS)
        assert offered is None or 0 <= offered.length <= cursor


FLAGS = (
    "--cluster --out --always --no-assign --assign --timeout --keep --detach --cache --dry-run --plain --check"
    " --sample"
    " --jobs --threads --help"
)
LINES: dict[str, tuple[Command | None, str]] = {
    "‸": (WORKFLOW, FLAGS),
    "--d‸": (WORKFLOW, "--detach --dry-run"),
    "-o ‸": (WORKFLOW, "run"),
    "-c ‸": (WORKFLOW, "cluster lab"),
    "--cluster l‸": (WORKFLOW, "lab"),
    "--timeout ‸": (WORKFLOW, ""),
    "name -o run ‸": (WORKFLOW, FLAGS.replace("--out ", "")),
    "w‸": (FUNCTIONS, "work"),
    "work ‸": (FUNCTIONS, "ingest old --resources --cluster --help"),
    "work -r ‸": (FUNCTIONS, "csv gpu gpu-large"),
    "work -r csv,g‸": (FUNCTIONS, "gpu gpu-large"),
    "  st‸": (None, "start stop status store stop-node"),
    "stop ‸": (None, "cluster lab --all --help"),
    "start 3 --transport ‸": (None, "memory ws"),
    "kill work ‸": (None, "ingest old --cluster --help"),
    "kill -c lab w‸": (None, "work"),
    "help fa‸": (None, "faults"),
    "compare ‸": (None, "run --cluster --help"),
    "compare run r‸": (None, "run"),
    "cancel ‸": (None, "run --cluster --help"),
    "cancel -1 ‸": (None, "--cluster --help"),
    "run run --only ‸": (None, "graph timeline latency frame events faults"),
    "rerun run --from ‸": (None, "scores report"),
    "rerun --from sc‸": (None, "scores"),
    "export run.svg r‸": (None, "run"),
    "export run --format p‸": (None, "python"),
    "open ‸": (None, "run.json --out --help"),
    "demo d‸": (None, "distributed data-pipeline"),
    "unregister p‸": (None, "parse pkg.load"),
    "view l‸": (None, "lab"),
    "config ‸": (None, " ".join([*SETTINGS, "--reset", "--help"])),
    "config view ‸": (None, "live plain none --reset --help"),
    "config view p‸": (None, "plain"),
    "faults ‸": (None, " ".join([*FAULTS, "--cluster", "--help"])),
    "faults cut i‸": (None, "ingest"),
    "faults cut ingest ‸": (None, "ingest work old client --silent --help"),
    "faults kill work; re‸": (None, "reorder restart resume"),
    "faults kill work; restart o‸": (None, "old"),
    "faults kill work; at 0.5 re‸": (None, "reorder restart resume"),
    "faults partition ingest,w‸": (None, "work"),
    "faults drop ingest work ‸": (None, "--help"),
}


@pytest.mark.parametrize("marked", LINES)
def test_on_the_line_of_a_magic(marked: str):
    command, expected = LINES[marked]
    before = marked.removesuffix("‸")

    # Without a command, the line is that of %mpreg.
    offered = complete_line(before, command, OFFERS) if command else complete_command(before, COMMANDS, OFFERS)

    assert offered is not None
    assert " ".join(word.text for word in offered.words) == expected
