"""A check computes cached steps again, and names those whose results differ although their inputs do not."""

import logging
import os
import random
import time
import uuid
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from matplotlib.figure import Figure

from mpreg_lab import LocalCluster, WorkflowError, parse_workflow
from mpreg_lab.values.comparing.differing_parts import first_difference


def note(name):
    descriptor = os.open(os.environ["CHECKED_CALLS"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(descriptor, f"{name} ".encode())
    os.close(descriptor)


def items(count):
    note("items")
    return list(range(count))


def square(x):
    note("square")
    return x * x


def draw():
    return random.SystemRandom().random()


def setting(kind):
    value = str(10 // logging.getLogger("checked").level)  # The cache does not look into libraries.
    return {"text": value, "order": sorted("ab", reverse=value == "5"), "sum": 1 + int(value) * 1e-14}[kind]


def stamp(path):
    Path(path).write_text(uuid.uuid4().hex)


@pytest.fixture(scope="module")
def shared():
    with LocalCluster(2, cache=True) as cluster:
        for function in (items, square, draw, setting, stamp):
            cluster.register(function)
        yield cluster


@pytest.fixture
def cluster(shared):
    shared.clear_cache()
    return shared


@pytest.fixture
def calls(tmp_path, monkeypatch):
    monkeypatch.setenv("CHECKED_CALLS", str(tmp_path / "calls"))
    seen = []

    def since_last_time():
        # To empty the file would outdate the steps that have appended to it.
        found = (tmp_path / "calls").read_text().split()[len(seen) :]
        seen.extend(found)
        return sorted(found)

    return since_last_time


def workflow_of(text, **names):
    return parse_workflow(text, names).workflow


def test_only_the_step_that_differs_is_named_and_the_cache_keeps_its_result(cluster, calls, capsys):
    workflow = workflow_of("x = draw()\ny = square(x)\nz = y + 1")
    first = cluster.run(workflow)
    calls()

    check = cluster.check_cache(workflow)

    assert (list(check.different), check.same, calls()) == (["x"], ("y", "z"), ["square"])
    assert "random numbers without a seed" in check.different["x"].causes
    assert repr(check).startswith(f"1 of 3 checked steps differs from the cache\n  x: {first['x']} in the cache, ")
    assert "3 steps really run again" in capsys.readouterr().out
    assert cluster.runs[-1] is first
    assert cluster.run(workflow)["z"] == first["z"]


def test_the_causes_come_from_the_kind_of_difference(cluster, monkeypatch):
    workflow = workflow_of('text = setting("text")\norder = setting("order")\nnear = setting("sum")')
    monkeypatch.setattr(logging.getLogger("checked"), "level", 1)
    cluster.run(workflow)
    assert cluster.check_cache(workflow).same == ("text", "order", "near")

    logging.getLogger("checked").level = 2
    causes = {name: " ".join(found.causes) for name, found in cluster.check_cache(workflow).different.items()}
    logging.getLogger("checked").level = 0
    failing = cluster.check_cache(workflow).different

    assert ("cannot see" in causes["text"], "order" in causes["order"], "rounding" in causes["near"]) == (True,) * 3
    assert "fails now with ZeroDivisionError" in failing["text"].what


def test_exempt_and_outdated_steps_do_not_run(cluster, calls):
    text = "xs = items(3) | cache(False)\nsquares = [square(x) for x in xs]\nother = square(n)\nlast = square(other)"
    cluster.run(workflow_of(text, n=10))
    calls()

    check = cluster.check_cache(workflow_of(text, n=11))

    assert calls() == ["square"] * 3
    assert {"squares[0]", "squares[1]", "squares[2]"} <= {*check.same}
    assert (check.different, check.unchecked.keys()) == ({}, {"xs", "other", "last"})
    assert "not checked: xs: exempt from the cache" in repr(check)


def test_a_sample_has_steps_of_all_lines(cluster, calls):
    workflow = workflow_of("many = [square(x) for x in range(19)]\none = items(1)")
    cluster.run(workflow)
    calls()

    for sample in (4, 0.2):
        check = cluster.check_cache(workflow, sample=sample)

        assert (calls(), len(check.same), len(check.unchecked)) == (["items", *["square"] * 3], 4, 16)
    for sample in (0, -1, 1.5, True, "3", float("nan")):
        with pytest.raises(WorkflowError, match="sample must be"):
            cluster.check_cache(workflow, sample=sample)


def test_a_file_with_other_contents_is_a_difference(cluster, tmp_path):
    workflow = workflow_of("written = stamp(path)", path=str(tmp_path / "stamp.txt"))
    cluster.run(workflow)

    assert "stamp.txt" in cluster.check_cache(workflow).different["written"].what


def test_an_empty_cache_is_not_reported_as_correct(cluster):
    assert repr(cluster.check_cache(workflow_of("x = draw()"))).startswith("no step was checked\n  not checked: x")


def fit(shop):
    time.sleep(0)
    return {"shop": shop, "noise": random.SystemRandom().random()}


def stamped():
    return time.monotonic()


def test_a_fan_out_has_one_line_with_the_part_that_differs_and_sleep_is_not_the_clock(cluster):
    cluster.register(fit)
    cluster.register(stamped)
    workflow = workflow_of("fits = [fit(shop) for shop in range(16)]\nother = fit(99)\nwhen = stamped()")
    first = cluster.run(workflow)

    check = cluster.check_cache(workflow)

    text = repr(check)
    assert f"fits (16 steps), such as fits[0]: ['noise'] is {first['fits'][0]['noise']} in the cache" in text
    assert "shop" not in text
    assert text.count("random numbers without a seed") == 1
    assert check.different["other"].causes == ("random numbers without a seed",)
    assert check.different["when"].causes == ("the clock",)


def chart(is_steady):
    figure = Figure(figsize=(1, 1))
    figure.subplots().set_title("same" if is_steady else uuid.uuid4().hex[:8])
    return {"figure": figure}


def test_figures_are_equal_if_they_look_the_same(cluster):
    cluster.register(chart)
    workflow = workflow_of("steady = chart(True)\nchanging = chart(False)")
    cluster.run(workflow)

    check = cluster.check_cache(workflow)

    assert check.same == ("steady",)
    assert check.different["changing"].what == "['figure'] is another Figure than in the cache"


@pytest.mark.parametrize(
    ("old", "new", "path"),
    [
        ([1, (2, 3)], [1, (2, 4)], "[1][1]"),
        ([1], [1, 2], ""),
        ({1: 0}, {1.0: 0}, ""),
        (np.array([[np.nan, 1]]), np.array([[np.nan, 2]]), "[0, 1]"),
        (np.array([1], "i4"), np.array([1], "i8"), ""),
        (pd.DataFrame({"a": [1, 2], "b": [3, 4]}), pd.DataFrame({"a": [1, 2], "b": [3, 5]}), "['b'].iloc[1]"),
    ],
)
def test_the_part_that_differs(old, new, path):
    assert first_difference(old, new).path == path
    assert first_difference(old, old) is None
