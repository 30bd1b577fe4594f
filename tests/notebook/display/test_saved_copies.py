"""The outputs for saved notebooks name their live views, in a way that lets no front end lose other outputs."""

import re

import pytest

from mpreg_lab.view.reports.saved_copies import MARK
from tests.support.editor import editor_with_kernel
from tests.support.every_view import CELLS, run_every_view


@pytest.fixture(scope="module")
def editor():
    with editor_with_kernel() as started:
        started.requests = run_every_view(started)
        yield started


def versions(editor, request):
    """Return the contents that each output of a cell has had, if it is HTML."""
    found = {}
    for message in editor.messages:
        content = message["content"]
        name = content.get("transient", {}).get("display_id") or message["msg_id"]
        if message["msg_type"] == "update_display_data":
            found.get(name, []).append(content)
        elif message["parent_header"].get("msg_id") == request and "text/html" in content.get("data", {}):
            found[name] = [content]
    return list(found.values())


def test_no_update_changes_the_metadata_of_an_output(editor):
    outputs = {name: versions(editor, request) for name, request in editor.requests.items()}
    updated = {name for name in CELLS if any(len(contents) > 1 for contents in outputs[name])}

    assert updated >= CELLS.keys() - {"quick", "failed"}
    for name in CELLS:
        for first, *later in outputs[name]:
            assert [each["metadata"] for each in later] == [first["metadata"]] * len(later), name


def test_only_the_copy_of_work_in_progress_makes_a_page_ask_for_its_end(editor):
    for name in ("slow", "detached", "progress", "parallel", "lines", "load"):
        first, *_, last = versions(editor, editor.requests[name])[0]

        assert "mpreg-awaiting" in first["data"]["text/html"], name
        assert "mpreg-awaiting" not in last["data"]["text/html"], name


def test_all_versions_of_a_copy_name_one_view_and_other_displays_of_a_run_name_none(editor):
    for name, request in editor.requests.items():
        pages = [each["data"]["text/html"] for each in versions(editor, request)[0]]
        views = {tuple(re.findall(r"mpreg-copy-of-(\w+)", page)) for page in pages}
        assert [len(each) for each in views] == [1], name

    again = editor.start("detached")
    editor.finish(again)

    [[shown]] = versions(editor, again)
    assert "mpreg-run-static" in shown["data"]["text/html"]
    assert not MARK.search(shown["data"]["text/html"])
