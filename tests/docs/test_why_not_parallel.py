"""Each example of docs/guide/why-not-parallel.md gives the message that the page quotes, and its remedy is parallel."""

from __future__ import annotations

import re

import matplotlib.pyplot as plt
import pytest

from mpreg_lab import find_cluster
from mpreg_lab.parallel_loops.runtime import loop
from tests.docs.pages import ROOT, blocks
from tests.notebook.parallel.comparing import open_notebook

PAGE = ROOT / "docs/guide/why-not-parallel.md"
SETUP, *CELLS = (block.text for block in blocks(PAGE))
MESSAGES = re.findall(r"^> (.+)$", PAGE.read_text(encoding="utf-8"), re.MULTILINE)
EXAMPLES = list(zip(MESSAGES, CELLS[::2], CELLS[1::2], strict=True))


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 2 --processes") as notebook:
        yield notebook
    plt.close("all")


@pytest.mark.slow
@pytest.mark.parametrize(("message", "before", "after"), EXAMPLES, ids=MESSAGES)
def test_an_example_gives_its_message_and_its_remedy_is_parallel(notebook, monkeypatch, message, before, after):
    monkeypatch.setattr(loop, "SLOW_S", 0.1)  # The loops of the page take less than a second.
    monkeypatch.setenv("SIZE", "")  # An example sets it.
    notebook.begin(SETUP.removeprefix("%load_ext mpreg_lab\n"))

    in_order = notebook.run(before)
    runs_before = len(find_cluster().runs)
    parallel = notebook.run(after)

    assert (in_order.error, parallel.error) == (None, None)
    assert message in in_order.said
    assert parallel.said == ""
    assert len(find_cluster().runs) > runs_before
