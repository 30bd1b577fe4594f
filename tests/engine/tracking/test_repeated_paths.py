"""A loop can look at one path thousands of times. That costs little, and hides nothing that happens in between."""

import os
from pathlib import Path

import pytest

from mpreg_lab.engine.tracking import file_changes, hooks
from mpreg_lab.engine.tracking.ledger import Ledger
from mpreg_lab.engine.tracking.observer import Observer
from mpreg_lab.engine.tracking.watch import observing
from tests.engine.observing import observe


@pytest.fixture
def words(tmp_path):
    (tmp_path / "words.txt").write_text("a")
    return tmp_path / "words.txt"


def calls_of(monkeypatch, owner, name):
    calls, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args, **kwargs: calls.append(args) or original(*args, **kwargs))
    return calls


def look(path, times):
    return [path.resolve().read_text() for _ in range(times) if path.exists()]


def test_an_iteration_walks_the_stack_only_for_its_first_look_at_a_path(words, monkeypatch):
    ledger, walks, counts = Observer(), calls_of(monkeypatch, hooks, "_origin"), []

    for times in (2, 200):
        with observing(ledger):
            walks.clear()
            look(words, times)
            counts.append(len(walks))
        assert list(ledger.take().read) == [str(words)]

    assert counts[1] <= counts[0]


def test_descriptors_and_files_of_the_system_do_not_make_an_iteration_walk_the_stack_again(words, monkeypatch):
    ledger, walks, counts = Observer(), calls_of(monkeypatch, hooks, "_origin"), []

    for times in (2, 200):
        with observing(ledger):
            walks.clear()
            for _ in range(times):
                with os.fdopen(os.open(words, os.O_RDONLY)):
                    Path(os.devnull).exists()
            counts.append(len(walks))
        assert list(ledger.take().read) == [str(words)]

    assert counts[1] <= counts[0]


def test_a_cached_call_notes_each_way_of_looking_at_a_path_once(words, monkeypatch):
    names = calls_of(monkeypatch, Ledger, "_name")

    seen = observe(look, words, 200)
    words.write_text("changed")

    assert len(names) < 200
    assert file_changes(seen.files)


def test_a_reading_after_a_write_or_in_another_folder_counts_again(words, tmp_path, monkeypatch):
    (tmp_path / "other").mkdir()
    ledger = Observer()

    with observing(ledger):
        for folder in (tmp_path, tmp_path / "other"):
            monkeypatch.chdir(folder)
            Path("words.txt").exists()
        look(words, 2)
        words.write_text("b")
        look(words, 1)
    taken = ledger.take()

    assert taken.rereads
    assert str(tmp_path / "other" / "words.txt") in taken.read


@pytest.mark.parametrize("module", ["__main__", "helpers"])
@pytest.mark.parametrize("is_absolute", [True, False])
def test_each_iteration_notes_the_tests_of_a_notebook_as_those_of_a_module(tmp_path, monkeypatch, module, is_absolute):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "old").touch()
    (tmp_path / "folder").mkdir()
    names = {"__name__": module, "os": os, "root": str(tmp_path) * is_absolute}
    exec("def look(): return [os.path.exists(os.path.join(root, n)) for n in ('old', 'new', 'folder') * 2]", names)
    ledger = Observer()

    with observing(ledger):
        names["look"]()
        first = ledger.take()
        names["look"]()
        (tmp_path / "new").write_text("x")
        names["look"]()
        second = ledger.take()

    assert {Path(path).name: stamp is not None for path, stamp in first.read.items()} == {"old": True, "new": False}
    assert second.read == first.read
    assert (first.rereads, second.rereads) == (False, True)
