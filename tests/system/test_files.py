"""Files that are in use, locks and permissions. The tests hold on every operating system."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from mpreg_lab.cluster.standalone import read_token, write_token
from mpreg_lab.engine.disk import Disk
from mpreg_lab.errors import ClusterSpecError, StoreError
from mpreg_lab.store import CacheFolder, make_private
from mpreg_lab.store.files import LARGE_BYTES
from mpreg_lab.system import files, permissions
from mpreg_lab.system.locks import LockFile
from mpreg_lab.types import Secret
from mpreg_lab.values.mappings import place_of, writable
from tests.support.platforms import open_to_all
from tests.support.waiting import until


def test_a_cached_result_that_is_in_use_can_be_replaced_and_removed(tmp_path: Path):
    cache = CacheFolder(tmp_path / "store" / "cache", 1 << 30)
    used = []
    for letter in (b"a", b"b"):
        assert cache.put("key", (letter * LARGE_BYTES, ()))
        used.append(cache.read("key", None))

    cache.clear()

    assert cache.read("key", None) is None
    assert [bytes(head) for head, _ in used] == [b"a" * LARGE_BYTES, b"b" * LARGE_BYTES]
    used.clear()
    cache.clear()
    assert not cache.folder.exists()


def test_a_reader_does_not_keep_a_file_from_being_replaced(tmp_path: Path):
    (tmp_path / "file").write_bytes(b"old\r\n\x1a")
    (tmp_path / "new").write_bytes(b"new")

    with files.open_to_read(tmp_path / "file") as file:
        files.replace(tmp_path / "new", tmp_path / "file")
        assert file.readall() == b"old\r\n\x1a"

    assert (tmp_path / "file").read_bytes() == b"new"


def test_the_status_shows_a_change_whose_time_was_set_back(tmp_path: Path):
    path = tmp_path / "file"
    path.write_text("a")
    before = files.status(str(path))

    def rewritten() -> bool:
        path.write_text("b")
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
        return files.status(str(path)).st_ctime_ns > before.st_ctime_ns

    until(rewritten)
    with files.open_to_read(path) as file:
        assert files.status(file.fileno()).st_ctime_ns == files.status(str(path)).st_ctime_ns


def test_results_on_disk_are_mapped_while_the_file_grows_and_leave_nothing(tmp_path: Path):
    disk = Disk(str(tmp_path))
    contents = [disk.write("run", [letter * 70_000, b"\n\x1a"]).read() for letter in (b"a", b"b")]

    (copy,) = writable(contents[1:])
    copy[0] = ord("c")

    assert [place_of(content) is not None for content in contents] == [True, True]
    assert [bytes(content) for content in contents] == [letter * 70_000 + b"\n\x1a" for letter in (b"a", b"b")]
    assert bytes(place_of(contents[1])[0].copy()[:2]) == b"bb"
    del contents, copy
    assert list(tmp_path.iterdir()) == []


def test_locks_exclude_each_other_within_a_process_unless_both_are_shared(tmp_path: Path):
    for first, second in ((False, False), (False, True), (True, False), (True, True)):
        with closing(LockFile(tmp_path / "lock")) as one, closing(LockFile(tmp_path / "lock")) as other:
            assert one.acquire(shared=first)
            assert other.acquire(shared=second) == (first and second), (first, second)


def test_a_lock_ends_with_its_process(tmp_path: Path):
    code = """
import os, pathlib, sys
from mpreg_lab.system.locks import LockFile
print(LockFile(pathlib.Path(sys.argv[1])).acquire(), flush=True)
sys.stdin.read()
os._exit(1)
"""
    command = [sys.executable, "-c", code, tmp_path / "lock"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline().strip() == b"True"
        with closing(LockFile(tmp_path / "lock", create=False)) as lock:
            assert not lock.acquire(shared=True)
            process.stdin.close()
            until(lambda: lock.acquire(shared=True))


def test_a_new_store_is_private_even_in_an_open_folder(tmp_path: Path):
    open_to_all(tmp_path)

    make_private(tmp_path / "new" / "store")

    assert not permissions.others_can_use(tmp_path / "new" / "store")
    with pytest.raises(StoreError, match=r"other users can write.*(chmod|icacls)"):
        make_private(tmp_path)


def test_a_token_file_is_private_even_in_an_open_folder_and_is_refused_otherwise(tmp_path: Path):
    open_to_all(tmp_path)
    path = tmp_path / "token"

    write_token(path, Secret("secret"))

    assert read_token(path) == "secret"
    with pytest.raises(ClusterSpecError, match="cannot write"):
        write_token(path, Secret("other"))
    open_to_all(path)
    with pytest.raises(ClusterSpecError, match=r"other users can read.*(chmod|icacls)"):
        read_token(path)


def test_a_store_whose_files_would_have_too_long_paths_says_so(tmp_path: Path, monkeypatch):
    monkeypatch.setattr(files, "path_limit", lambda: 259)

    with pytest.raises(StoreError, match="shorter path"):
        make_private(tmp_path / ("x" * 180))
