"""Each example of why-not-parallel.md gives its quoted message in a kernel, and its remedy is parallel."""

from __future__ import annotations

import os
import re

import pytest
from jupyter_client.manager import start_new_kernel

from tests.docs.pages import ROOT, blocks

PAGE = ROOT / "docs/reference/why-not-parallel.md"
SETUP, *CELLS = (block.text for block in blocks(PAGE))
MESSAGES = re.findall(r"^> (.+)$", PAGE.read_text(encoding="utf-8"), re.MULTILINE)
EXAMPLES = list(zip(MESSAGES, CELLS[::2], CELLS[1::2], strict=True))


def output_of(client, cell):
    """Return the texts under a cell, which must succeed."""
    texts = []

    def collect(message):
        content = message["content"]
        texts.append(content.get("text") or content.get("data", {}).get("text/plain", ""))

    reply = client.execute_interactive(cell, output_hook=collect, timeout=120)["content"]
    assert reply["status"] == "ok", reply
    return "".join(texts)


@pytest.fixture(scope="module")
def kernel(tmp_path_factory):
    # The test suite configures the package through the environment, and a reader does not.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("MPREG_")}
    environment |= {"MPREG_LAB_STRICT_VIEWS": "1", "MPREG_CACHE_HOME": os.environ["MPREG_CACHE_HOME"]}
    manager, client = start_new_kernel(kernel_name="python3", cwd=tmp_path_factory.mktemp("cells"), env=environment)
    try:
        output_of(client, SETUP)
        yield client
    finally:
        client.stop_channels()
        manager.shutdown_kernel(now=True)
        manager.cleanup_resources()


@pytest.mark.slow
@pytest.mark.parametrize(("message", "example", "remedy"), EXAMPLES, ids=MESSAGES)
def test_an_example_gives_its_message_and_its_remedy_is_parallel(kernel, message, example, remedy):
    last_run = "[run.id for run in cluster.runs][-1:]"

    assert message in output_of(kernel, example)

    earlier_run = output_of(kernel, last_run)
    # On a busy machine, the magic can rightly expect no gain from the nodes.
    shown = output_of(kernel, remedy.replace("%%mpreg_parallel", "%%mpreg_parallel --always"))

    assert not re.search("in order|warning", shown)
    assert output_of(kernel, last_run) != earlier_run
