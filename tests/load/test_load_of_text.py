"""`load_test` takes what `%%mpreg_load` takes."""

import subprocess
import sys
import uuid
from pathlib import Path

import pandas as pd
import pytest

from mpreg_lab import Client, LocalCluster, load_test, load_test_async
from mpreg_lab.errors import InvalidLoadError, MpregError

CELL = """
    size = extract(row) @ "cpu"
    label = note(path, f"{size * FACTOR} {uuid.uuid4()}") @ "gpu" | retries(1)
"""
FACTOR = 10
ROWS = pd.DataFrame({"size": [1, 2, 3]})


def extract(row):
    return row["size"]


def note(path, text):
    with Path(path).open("a") as file:
        print(text, file=file)


def nodes(**options):
    return LocalCluster({"a": ["cpu"], "b": ["gpu"]}, **options)


@pytest.mark.weekly
@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_text_runs_with_its_names(tmp_path, processes):
    names = {"extract": extract, "note": note, "uuid": uuid, "FACTOR": FACTOR, "path": tmp_path / "seen"}
    given = dict(names)
    with nodes(processes=processes) as cluster:
        load = load_test(cluster, CELL, names=given, each={"row": ROWS}, callers=1, requests=4)

    sizes, ids = zip(*map(str.split, (tmp_path / "seen").read_text().splitlines()), strict=True)
    assert (sizes, len(set(ids)), load.errors, given) == (("10", "20", "30", "10"), 4, {}, names)
    assert {step.node for step in load.slowest.record.steps.values()} == {"a", "b"}


async def test_a_text_calls_the_functions_of_the_cluster(tmp_path):
    with nodes() as cluster, Client(cluster.url) as client:
        cluster.register(note)
        text = f"note({str(tmp_path / 'seen')!r}, word)"

        await load_test_async(client, text, each={"word": ["x", "y"]}, callers=1, requests=3)

    assert (tmp_path / "seen").read_text().split() == ["x", "y", "x"]


def test_a_function_gets_each_value_as_a_keyword(tmp_path):
    with nodes() as cluster:
        load_test(cluster, note, args=(tmp_path / "seen",), each={"text": range(2)}, callers=1, requests=3)

    assert (tmp_path / "seen").read_text().split() == ["0", "1", "0"]


@pytest.mark.parametrize(
    ("work", "options", "named"),
    [
        ("%%mpreg_load --rate 5\necho(1)", {}, "Remove that line"),
        ("echo(missing)", {}, "names=globals()"),
        ("echo(1)", {"args": (1,)}, "give each="),
        ("echo(row)", {"each": {"row": "rows.csv"}}, "read the file into a table"),
        ("echo(row)", {"each": [1, 2]}, "each must be a dict"),
        (extract, {"names": {}}, "names is for the text"),
        (extract, {"faults": "at 1 kil b"}, "Did you mean 'kill'"),
        (extract, {"faults": "at 1 kill z"}, "'z'"),
    ],
)
def test_a_mistake_is_named(work, options, named):
    with nodes() as cluster, pytest.raises(MpregError) as raised:
        load_test(cluster, work, callers=1, requests=1, **options)

    assert named in " ".join([str(raised.value), *getattr(raised.value, "__notes__", ())])


def test_a_client_has_no_faults():
    with nodes() as cluster, Client(cluster.url) as client, pytest.raises(InvalidLoadError, match="not a client"):
        load_test(client, "echo", faults="kill b")


@pytest.mark.slow
def test_faults_as_text_need_no_ipython():
    program = """
import sys
from mpreg_lab import LocalCluster, load_test
with LocalCluster({"a": [], "b": []}) as cluster:
    print(load_test(cluster, "echo", args=(1,), rate=10, requests=2, faults="at 60 kill b; at 1 min restart b").finding)
assert "IPython" not in sys.modules
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)

    assert "b killed at 60 s, b restarted at 60 s" in done.stdout
    assert done.returncode == 0, done.stderr
