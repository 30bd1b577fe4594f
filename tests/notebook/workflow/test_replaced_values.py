"""A large value is freed when its variable is assigned again, although runs in `Out` have assigned or read it."""

import gc
import weakref

import pytest

from tests.notebook.workflow import test_deleted_values

notebook = test_deleted_values.notebook


@pytest.fixture(autouse=True)
def _functions(notebook):
    notebook("class Pages(list):\n    pass\ndef read(n=0):\n    return Pages(str(n).ljust(9000) for n in range(500))")
    notebook("def count(pages, more=0):\n    return len(pages) + more")


@pytest.mark.parametrize("later", ["pages = 1", "%%mpreg\npages = read(1)", "%%mpreg\npages = list(pages[:2])"])
def test_a_replaced_result_is_freed_and_stays_readable(notebook, later):
    run = notebook.workflow("pages = read()")

    assert notebook.frees("pages", later)
    assert len(run["pages"]) == 500


def test_the_value_that_a_detached_run_replaces_is_freed_at_its_end(notebook):
    notebook.workflow("pages = read()")
    old = weakref.ref(notebook.names["pages"])

    notebook("%%mpreg --detach\npages = count(pages)")

    assert notebook("pages").endswith("500\n")
    gc.collect()
    assert old() is None


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("found = count(pages)", 500),
        ("found = count(pages) + len(pages[0])", 9500),
        ("found = [count(pages, n) for n in range(2)]", [500, 501]),
        ("more = numbers()\nfound = [count(pages, n) for n in more]", [501, 502]),
        ("found = 0\nwhile found < 600:\n    found += count(pages)", 1000),
    ],
)
def test_a_replaced_argument_is_freed_and_its_steps_can_run_again(notebook, text, expected):
    notebook("pages = read()")
    run = notebook.workflow(text)

    assert notebook.frees("pages", "pages = []")
    assert run.rerun()["found"] == expected


def test_a_replaced_value_stays_in_its_run_while_another_variable_has_it(notebook):
    run = notebook.workflow("pages = read()")

    notebook("kept, pages = [pages], 1")

    assert run["pages"] is notebook.names["kept"][0]
