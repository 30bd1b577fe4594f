"""A cached batch that appends each answer continues after a restart, without asking or writing twice."""

from pathlib import Path

import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.engine.tracking import appends


def plainly(k):
    with Path("answers.csv").open("a") as file:
        file.write(f"{k}\n")


def with_header(k):
    is_new = not Path("answers.csv").exists()
    with Path("answers.csv").open("a") as file:
        file.write("k\n" * is_new + f"{k}\n")


def with_header_by_size(k):
    with Path("answers.csv").open("a") as file:
        file.write("k\n" * (Path("answers.csv").stat().st_size == 0) + f"{k}\n")


def with_header_first(k):
    if not Path("answers.csv").exists():
        Path("answers.csv").write_text("k\n")
    plainly(k)


def with_mode(k):
    is_new = not Path("answers.csv").exists()
    with Path("answers.csv").open("w" if is_new else "a") as file:
        file.write("k\n" * is_new + f"{k}\n")


def after_touch(k):
    Path("answers.csv").touch()
    with_header_by_size(k)


def with_pandas(k):
    import pandas as pd

    pd.DataFrame({"k": [k]}).to_csv("answers.csv", mode="a", index=False, header=not Path("answers.csv").exists())


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def computed(function, count, **options):
    with LocalCluster(1, **{"slots": 1, "store": "store", **options}) as cluster:
        list(cluster.options(cache=True).map(function, range(count)))
        return sum(step.status == "done" for step in cluster.runs[-1].record.steps.values())


def rows():
    return sorted(Path("answers.csv").read_text().split())


@pytest.mark.parametrize(
    "function", [plainly, with_header, with_header_by_size, with_header_first, with_mode, after_touch, with_pandas]
)
def test_only_the_missing_items_run(function):
    counts = [computed(function, count) for count in (3, 5, 5)]

    assert counts == [3, 2, 0]
    assert rows() == [*"01234", *"k" * (function is not plainly)]


@pytest.mark.weekly
def test_items_on_several_processes_continue_too():
    counts = [computed(plainly, count, slots=2, processes=True) for count in (20, 30, 30)]

    assert counts == [20, 10, 0]
    assert rows() == sorted(map(str, range(30)))


def test_only_the_items_run_again_whose_rows_are_gone():
    computed(plainly, 5)
    Path("answers.csv").write_text("0\n1\n2\n")

    assert computed(plainly, 5) == 2
    assert rows() == [*"01234"]


def test_a_hit_reads_only_its_own_row(monkeypatch):
    computed(plainly, 10)
    ranges, digest = [], appends._digest
    monkeypatch.setattr(appends, "_digest", lambda *args: ranges.append(args[2] - args[1]) or digest(*args))

    assert computed(plainly, 10) == 0
    assert ranges == [2] * 10
