"""A file that cannot be written completely leaves the earlier one."""

import os
import stat
import subprocess
import sys

from mpreg_lab.support import files

ON_FULL_DISK = """
import os, resource, sys
from mpreg_lab import LocalCluster, Step, Workflow

with LocalCluster(1) as cluster:
    cluster.register(len)
    run = cluster.run(Workflow([Step("n", "len", ("x" * 100,))]))
    names = ("json", "html", "svg", "dot", "mermaid", "trace", "python")
    writers = [getattr(run, f"to_{name}") for name in names] + [lambda path: run.save_failure("n", path)]
    resource.setrlimit(resource.RLIMIT_FSIZE, (20, resource.RLIM_INFINITY))
    for write in writers:
        for path in ("single", "linked", "new"):
            try:
                write(path)
            except OSError as error:
                assert error.filename == path, error
            else:
                sys.exit(f"{write} has not failed")
"""


def test_no_export_destroys_a_file_on_a_full_disk(tmp_path):
    for name in ("single", "linked"):
        (tmp_path / name).write_text("earlier")
    os.link(tmp_path / "linked", tmp_path / "link")

    subprocess.run([sys.executable, "-B", "-c", ON_FULL_DISK], cwd=tmp_path, check=True, timeout=100)

    found = {path.name: path.read_text() for path in tmp_path.iterdir()}
    assert found == dict.fromkeys(("single", "linked", "link"), "earlier")


def test_a_replaced_file_keeps_its_links_and_its_mode(tmp_path):
    path = tmp_path / "report"
    path.write_text("earlier")
    path.chmod(0o640)
    (tmp_path / "soft").symlink_to(path)

    files.write_text(tmp_path / "soft", "second")
    assert (path.read_text(), stat.S_IMODE(path.stat().st_mode)) == ("second", 0o640)

    os.link(path, tmp_path / "hard")
    files.write_text(path, "3rd")
    assert (tmp_path / "hard").read_text() == "3rd"


def test_a_pipe_receives_the_text():
    reader, writer = os.pipe()
    with os.fdopen(reader) as pipe:
        files.write_text(f"/dev/fd/{writer}", "text")
        os.close(writer)

        assert pipe.read() == "text"
