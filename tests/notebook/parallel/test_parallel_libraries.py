"""What cells set in libraries reaches the work of a loop, but no file, and only the cache keys that it concerns."""

import base64
import calendar
import ftplib
import os
import reprlib
import threading

import pandas as pd
import pytest

from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.parallel_loops.runtime.preparing.library_settings import LibrarySettings
from mpreg_lab.parallel_loops.scope import Scope
from tests.notebook.parallel.comparing import open_notebook


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    return tmp_path_factory.mktemp("store")


@pytest.fixture(scope="module")
def notebook(tmp_path_factory, store):
    with open_notebook(tmp_path_factory.mktemp("cells"), f"%mpreg start 1 --processes --store '{store}'") as notebook:
        yield notebook


@pytest.fixture
def secret(monkeypatch):
    monkeypatch.setenv("KEY_OF_TEST", os.urandom(12).hex())
    monkeypatch.setattr(ftplib, "api_key", None, raising=False)
    return os.environ["KEY_OF_TEST"]


def bytes_in(store):
    # A thread saves the runs after their cells. When it closes the database, pages move from one file to another.
    for thread in threading.enumerate():
        if thread.name == "mpreg-store":
            thread.join(60)
    return b"".join(path.read_bytes() for path in store.rglob("*") if path.is_file())


ASSIGNS = "import ftplib\nftplib.api_key = os.environ['KEY_OF_TEST']\n"


def test_an_assigned_key_reaches_the_work_that_imports_its_library_and_no_file(notebook, store, secret):
    notebook.begin(ASSIGNS + "def f(i):\n  import ftplib\n  return slow(0) + len(ftplib.api_key) / i")

    unused = notebook.run(
        "%%mpreg_parallel --always\nimport sys\nv = [slow(0) or 'ftplib' in sys.modules for _ in 'a']"
    )
    used = notebook.run("%%mpreg_parallel --cache\nw = [f(i) for i in (1, 2)]")
    notebook.run("%%mpreg_parallel --retries 0\n[f(i) for i in (0, 1)]")
    notebook.run("%mpreg runs")

    assert (unused.here, used.here) == (0, 0)
    assert [notebook.shell.user_ns[name] for name in "vw"] == [[False], [24, 12]]
    stored = bytes_in(store)
    forms = [secret.encode(), *(base64.b64encode(secret[shift : shift + 18].encode()) for shift in range(3))]
    assert b"ftplib" in stored
    assert not any(form in stored for form in forms)


def test_a_key_in_the_text_of_a_cell_reaches_no_file(notebook, store, secret):
    notebook.begin(f"import ftplib\nKEY = '{secret}'\nftplib.api_key = KEY\ndef marked(i):\n  return slow(i)")

    seen = notebook.run(f"%%mpreg_parallel --cache\nftplib.api_key = '{secret}'\nv = [marked(i) for i in (1, 2)]")
    notebook.run("%mpreg runs")

    stored = bytes_in(store)
    assert (seen.here, b"def marked" in stored, secret.encode() in stored) == (0, True, False)


def test_unpacking_and_setattr_assign_to_a_library_too(notebook, monkeypatch):
    for name in "abc":
        monkeypatch.setattr(calendar, name, 0, raising=False)
    setup = "import calendar\ncalendar.a, calendar.b = 1, 2\nsetattr(calendar, 'c', 3)"

    assert notebook.compare(setup, "v = [slow(getattr(calendar, name, 0)) for name in 'abc']").here == 0


def test_another_machine_gets_only_what_the_work_needs(secret):
    names = {"In": [ASSIGNS, "calendar.EPOCH = 1970"], "ftplib": ftplib, "calendar": calendar}
    for library, expected in (("math", []), ("ftplib", ["ftplib"]), ("pandas", ["calendar"])):
        settings = LibrarySettings(Scope.of_cell(names), "", frozenset([library]), on_threads=False, is_remote=True)

        with settings.sending(is_cached=False):
            sent = {each.module for each in CallerContext().assigned}

        assert sent >= {*expected}
        assert bool(sent) is bool(expected)
        assert (settings.missing_for(frozenset(["ftplib"])) is None) is ("ftplib" in sent)


def test_a_setting_on_an_object_of_a_library_holds(notebook, monkeypatch):
    monkeypatch.setattr(reprlib.aRepr, "maxlist", reprlib.aRepr.maxlist)
    for setup in ("reprlib.aRepr.maxlist = 2", "from reprlib import aRepr\naRepr.maxlist = 3"):
        seen = notebook.compare(f"import reprlib\n{setup}", "v = [reprlib.repr([slow(i)] * 5) for i in range(2)]")

        assert seen.here == 0


def test_only_edits_that_concern_the_work_outdate_its_cache(notebook, secret, monkeypatch):
    monkeypatch.setattr(calendar, "EPOCH", 1970)
    notebook.begin("import calendar\ndef f(n):\n  return calendar.EPOCH, os.urandom(8)")
    loop = "out, n = [], 0\nfor i in range(2):\n  n += 1\n  out.append(f(n))"
    notebook.run(f"%%mpreg_parallel --cache\n{loop}")
    first = notebook.shell.user_ns["out"]

    with pd.option_context("display.max_rows", 60):
        for edit in ("# A comment", ASSIGNS, "pd.set_option('display.max_rows', 7)", "calendar.EPOCH = 2000"):
            notebook.run(f"%%mpreg_parallel --cache\n{edit}\n{loop}")

            assert (notebook.shell.user_ns["out"] == first) is ("EPOCH" not in edit), edit
