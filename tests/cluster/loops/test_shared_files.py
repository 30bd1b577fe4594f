"""A map raises if its calls share a file that one of them changes."""

import asyncio
import logging
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import warnings
from contextlib import closing, suppress
from pathlib import Path

import pytest

from mpreg_lab import LocalCluster, parallel_map
from mpreg_lab.errors import RunError


def save(path, text):
    with open(path, "w") as file:  # noqa: PTH123
        print(text, file=file)


def through_scratch(k):
    save("scratch.txt", k)
    return Path("scratch.txt").read_text()


def through_copy(k):
    shutil.copy("input.txt", "scratch.txt")


def through_program(k):
    subprocess.run([sys.executable, "-S", "-c", f"import sys; print({k}, file=open(sys.argv[1], 'w'))", "scratch.txt"])


def counting(k):
    with Path("scratch.txt").open("a") as file:
        file.write("1")
    return len(Path("scratch.txt").read_text())


def seeking(k):
    with Path("scratch.txt").open("a+") as file:
        file.seek(0)
        file.write(f"{len(file.read())}")


def size_of(file):
    file.seek(0)
    return len(file.read())


def seeking_in_helper(k):
    with Path("scratch.txt").open("a+") as file:
        file.write(f"{size_of(file)}")


def only_last_writes(k):
    if k == 199:
        save("scratch.txt", k)
    with suppress(FileNotFoundError):
        return Path("scratch.txt").read_text()


async def awaiting(k):
    save("scratch.txt", k)
    await asyncio.sleep(0)


def own_file(k):
    Path("out").mkdir(exist_ok=True)
    save(f"out/{k}.txt", Path("input.txt").read_text())


def temporary_folder(k):
    with tempfile.TemporaryDirectory() as folder:
        save(f"{folder}/scratch.txt", k)


def appending(k):
    with Path("rows.txt").open("a") as file:
        file.write(f"{k}\n")


def appending_with_plus(k):
    with Path("rows.txt").open("a+") as file:
        file.write(f"{k}\n")


def appending_after_touch(k):
    Path("rows.txt").touch()
    appending(k)


def logging_to_file(k):
    with closing(logging.FileHandler("calls.log", "w")):
        save(f"{k}.txt", k)


def inserting(k):
    with closing(sqlite3.connect("rows.db", timeout=60)) as database:
        database.execute("create table if not exists t(k)")
        database.execute("insert into t values (?)", (k,))
        database.commit()


@pytest.fixture(scope="module", params=[False, True], ids=["threads", "processes"])
def cluster(request):
    with LocalCluster(2, processes=request.param) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("input.txt").write_text("a")


def said(loop):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        loop()
    return [str(each.message) for each in caught]


@pytest.mark.parametrize(
    "function", [through_scratch, through_copy, through_program, counting, seeking, seeking_in_helper, awaiting]
)
def test_the_error_names_the_shared_file(cluster, function):
    with pytest.raises(RunError, match=f"{function.__name__}.*'scratch.txt'"):
        parallel_map(function, range(4))


def test_each_of_many_brief_calls_is_watched(cluster):
    with pytest.raises(RunError, match=r"'scratch\.txt'"):
        list(cluster.map(only_last_writes, range(200)))


def test_cached_calls_raise_too(cluster):
    for _ in range(2):
        with pytest.raises(RunError, match=r"'scratch\.txt'"):
            parallel_map(through_scratch, range(4), cache=True)


@pytest.mark.parametrize(
    "function",
    [own_file, temporary_folder, appending, appending_with_plus, appending_after_touch, logging_to_file, inserting],
)
def test_calls_that_only_read_append_or_insert_get_none(cluster, function):
    assert said(lambda: parallel_map(function, range(4))) == []


def test_calls_that_run_one_after_another_get_none(cluster):
    assert said(lambda: parallel_map(through_scratch, range(4), n_jobs=1)) == []
    assert said(lambda: parallel_map(through_scratch, [1])) == []
    with LocalCluster(1, slots=1) as narrow:
        assert said(lambda: list(narrow.map(through_scratch, range(4)))) == []
