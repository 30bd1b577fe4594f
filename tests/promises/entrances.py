"""The ways to run a loop. Each takes a cluster, a function, a list and options, and returns the list of results."""

import sys

import pandas as pd
from joblib import Parallel, delayed

import mpreg_lab
from tests.promises.shells import run_cell


def through_parallel_map(cluster, function, items, options):
    assert mpreg_lab.find_cluster() is cluster
    return mpreg_lab.parallel_map(function, items, **options)


def through_map(cluster, function, items, options):
    return list(_executor(cluster, options).map(function, items))


def through_submit(cluster, function, items, options):
    executor = _executor(cluster, options)
    futures = []
    try:
        futures.extend(executor.submit(function, item) for item in items)
        return [future.result() for future in futures]
    finally:
        for future in futures:
            future.cancel()


def through_fan_out(cluster, function, items, options):
    cluster.register(function, name="work")
    cell = f"results = [work(item) {_in_notation(options)} for item in items]"
    run = cluster.run(mpreg_lab.parse_workflow(cell, {"items": items}).workflow)
    for step in run.record.steps.values():
        sys.stdout.write(step.printed)  # A notebook shows it in the view of the run.
    return list(run["results"])


def through_values(cluster, function, items, options):
    return list(_executor(cluster, options).apply(pd.Series(items), function))


def through_rows(cluster, function, items, options):
    return list(_executor(cluster, options).apply(pd.DataFrame({"item": items}), function, axis=1))


def through_groups(cluster, function, items, options):
    groups = pd.Series(items).groupby(level=0)
    return list(_executor(cluster, options).apply(groups, function))


def through_joblib(cluster, function, items, options):
    assert not options
    # By default, joblib chooses the size by the clock, and what items of one batch do to each other would be chance.
    parallel = Parallel(backend="mpreg", cluster=cluster, batch_size=10, pre_dispatch="all")
    return parallel(delayed(function)(item) for item in items)


def through_workflow_cell(cluster, function, items, options):
    assert mpreg_lab.find_cluster() is cluster
    cell = f"%%mpreg_workflow --assign\nresults = [function(item) {_in_notation(options)} for item in items]"
    return run_cell(cell, items=items, function=function)["results"]


def through_parallel_cell(cluster, function, items, options):
    assert mpreg_lab.find_cluster() is cluster
    flags = [f"--{option}" if setting is True else f"--{option} {setting}" for option, setting in options.items()]
    cell = f"%%mpreg_parallel --always {' '.join(flags)}\nresults = [function(item) for item in items]"
    return run_cell(cell, items=items, function=function)["results"]


MAGICS = {"workflow_cell": through_workflow_cell, "parallel_cell": through_parallel_cell}
"""They need the shell of `shells.py`."""
ENTRANCES = {
    "parallel_map": through_parallel_map,
    "map": through_map,
    "submit": through_submit,
    "fan_out": through_fan_out,
    "joblib": through_joblib,
    "values": through_values,
    "rows": through_rows,
    "groups": through_groups,
    **MAGICS,
}


def _executor(cluster, options):
    if options:
        return cluster.options(**options)
    return cluster


def _in_notation(options):
    """Return the options as they follow a step in a cell."""
    calls = {}
    for option, setting in options.items():
        name, keyword = _NOTATION.get(option, (option, ""))
        text = setting.__name__ if isinstance(setting, type) else repr(setting)
        calls.setdefault(name, []).append(keyword + text)
    return " ".join(f"| {name}({', '.join(arguments)})" for name, arguments in calls.items())


_NOTATION = {
    "retry_on": ("retries", "retry_on="),
    "max_failures": ("on_error", "max_failures="),
}
