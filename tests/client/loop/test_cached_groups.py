"""A new group outdates the others only if the function may see its labels in them."""

import pandas as pd
import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.node.cache import call_keys
from mpreg_lab.workflow.record import StepStatus


@pytest.fixture(
    scope="module", params=[pytest.param(False, marks=pytest.mark.weekly), True], ids=["threads", "processes"]
)
def cluster(request):
    with LocalCluster(1, processes=request.param) as cluster:
        yield cluster


def visits(towns):
    table = pd.DataFrame(
        [(town, day, ord(town) + day) for town in towns for day in (1, 2)], columns=["town", "day", "n"]
    )
    return table.assign(mayor=table["town"].str.upper())


def with_levels(towns):
    return visits(towns).set_index(["town", "day"]).groupby("town")


def with_categories(towns):
    return visits(towns).astype({"mayor": "category"}).groupby("town")[["day", "n", "mayor"]]


def count_towns(index):
    return len(index.levels[0])


def computed(cluster):
    return [step.status for step in cluster.runs[-1].record.steps.values()].count(StepStatus.DONE)


CASES = {
    "no longer sorted": (lambda towns: visits(towns).groupby("town")["n"], lambda group: group.idxmax(), 1),
    "levels": (with_levels, lambda group: group["n"].sum(), 1),
    "levels of a Series": (lambda towns: with_levels(towns)["n"], lambda group: group.cumsum(), 1),
    "levels in a helper": (with_levels, lambda group: count_towns(group.index), 4),
    "private levels": (with_levels, lambda group: len(group.index._levels[0]), 4),
    "unstack": (with_levels, lambda group: group["n"].unstack(0).columns[0], 1),
    "unsorted unstack": (with_levels, lambda group: group["n"].unstack(0, sort=False).columns[0], 4),
    "drop of a column": (with_levels, lambda group: group.drop(columns="n").size, 1),
    "drop in a level": (with_levels, lambda group: group.drop(1, level="day").size, 4),
    "other columns": (with_categories, lambda group: group[["day", "n"]].sum() / len(group) + group.n.max(), 1),
    "counted categories": (with_categories, lambda group: group["mayor"].value_counts(), 4),
    "categories by attribute": (with_categories, lambda group: len(group.mayor.cat.categories), 4),
    "a method of the group": (with_categories, lambda group: group.iloc[:, 2].cat.codes.max(), 4),
    "the whole group": (with_categories, lambda group: pd.get_dummies(group).shape[1], 4),
}


@pytest.mark.parametrize("case", CASES)
def test_a_new_group_computes_those_whose_results_can_differ(cluster, case):
    grouped, function, count = CASES[case]
    cached = cluster.options(cache=True)
    cached.apply(grouped("bcd"), function)

    found = cached.apply(grouped("bcda"), function)

    assert found.equals(grouped("bcda").apply(function))
    assert computed(cluster) == count


def test_results_under_the_keys_of_whole_groups_are_found(monkeypatch):
    grouped, function, _ = CASES["levels"]
    with LocalCluster(1) as cluster:
        with monkeypatch.context() as earlier:
            earlier.setattr(call_keys, "visible_part", lambda group, _: group)
            cluster.options(cache=True).apply(grouped("bcd"), function)

        cluster.options(cache=True).apply(grouped("bcd"), function)

        assert computed(cluster) == 0
