"""`current_directory` answers as `os.getcwd` does."""

import os
import sys

import pytest

from mpreg_lab.system.directory import current_directory

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="other systems use os.getcwd itself")


def test_it_follows_each_change_of_the_directory(tmp_path, monkeypatch):
    for name in ("a longer name", "b", "größe"):
        (tmp_path / name).mkdir()
        monkeypatch.chdir(tmp_path / name)

        assert current_directory() == str((tmp_path / name).resolve())


def test_a_replacement_of_getcwd_is_asked(monkeypatch):
    monkeypatch.setattr(os, "getcwd", lambda: "/pretended")

    assert current_directory() == "/pretended"


@on_linux
def test_a_removed_directory_raises(tmp_path, monkeypatch):
    (tmp_path / "removed").mkdir()
    monkeypatch.chdir(tmp_path / "removed")
    (tmp_path / "removed").rmdir()

    with pytest.raises(FileNotFoundError):
        current_directory()


@on_linux
def test_a_path_that_is_longer_than_the_buffer_is_whole(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    name = "d" * 200
    for _ in range(21):
        os.mkdir(name)  # noqa: PTH102
        os.chdir(name)

    assert current_directory() == str(tmp_path.resolve()) + f"/{name}" * 21


@on_linux
def test_it_does_not_call_getcwd_which_releases_the_gil():
    called = []
    sys.setprofile(lambda _frame, event, function: called.append(function) if event == "c_call" else None)
    try:
        current_directory()
    finally:
        sys.setprofile(None)

    assert called
    assert os.getcwd not in called
