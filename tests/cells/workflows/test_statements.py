"""Dict comprehensions, unpacking, lines without a name and expressions in the last line give what Python gives."""

from __future__ import annotations

import pytest

from mpreg_lab import LocalCluster, NotationError, parse_workflow
from mpreg_lab.errors import RunFailedError
from mpreg_lab.workflow.notation import parse, to_notation


def load():
    return {"a": [1, 2], "b": [3], "c": []}


def fit(values, factor=1):
    return factor * sum(values)


def split(table):
    return list(table)[:2], list(table)[2:]


def inverse(number):
    return 1 / number


FUNCTIONS = {function.__name__: function for function in (load, fit, split, inverse)}


def variables():
    return FUNCTIONS | {
        "numbers": [2, 0, 4],
        "once": iter("xyz"),
        "zip": "a postcode",
        "ways": {"low": min, "high": max},
    }


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(2) as cluster:
        for function in FUNCTIONS.values():
            cluster.register(function)
        yield cluster


def run_of(cluster, text):
    return cluster.run(parse_workflow(f"table = load()\n{text}", variables()).workflow)


@pytest.mark.parametrize(
    ("text", "steps"),
    [
        ("x = {key: fit(values) for key, values in table.items()}", 6),
        ("x = {key.upper(): fit(table[key]) + 1 for key in table if key != 'b'}", 5),
        ("x = {n: fit(table['a'], n) for n in numbers}", 6),
        ("x = {name: way(*table['a']) for name, way in ways.items()}", 5),
        ("x = {(n, m): fit([n], m) for n in numbers for m in (1, 2) if n}", 6),
        ("x = {key: fit([1]) for key in once}", 5),
        ("x = {n > 0: fit([n]) for n in numbers}", 5),
        ("x = {n: fit([n]) for n in []}", 2),
        ("x = {key: fit(table[key]) for key in table if not key}", 3),
        ("s = [fit([n]) for n in numbers]\nx = {y: inverse(y) for y in sorted(s) if y}", 8),
        ("s = [fit(v) for v in table.values()]\nx = {y: fit([y], 2) for y in s}", 9),
        ("x = {key: len(values) for key, values in table.items()}", 2),
        ("y = {key: fit(values) for key, values in table.items()}\nx = inverse(y['a'])", 7),
        ("train, test = split(table)\nx = (test, train)", 5),
        ("(first, *x), _ = split(table)", 5),
        ("_, x, _ = table", 3),
        ("split, x = split(table)", 4),
        ("x, y = fit([1]), fit([2])", 3),
        ("y, *x = [fit([n]) for n in numbers]", 6),
        ("y, x = {n: fit([n]) for n in (5, 6)}", 6),
    ],
)
def test_a_line_gives_the_value_of_python(cluster, text, steps):
    expected = variables()
    exec(f"table = load()\n{text}", expected)

    run = run_of(cluster, text)

    assert repr(run["x"]) == repr(expected["x"])
    assert len(run.record.steps) == steps


@pytest.mark.parametrize("loop", ["numbers", "[len(v) * 2 - 2 or 0 for v in table.values() if v] + [4]"])
def test_a_value_that_is_left_out_takes_its_key_with_it(cluster, loop):
    assert run_of(cluster, f"x = {{n: inverse(n) | on_error('skip') for n in {loop}}}")["x"] == {2: 0.5, 4: 0.25}
    assert run_of(cluster, f"x = {{n: inverse(n) | on_error(None) for n in {loop}}}")["x"] == {2: 0.5, 0: None, 4: 0.25}


def test_a_dict_calls_the_function_of_the_notebook_or_else_the_registered_one(cluster):
    text = "table = load()\nx = {key: fit(values) for key, values in table.items()}"

    assert cluster.run(parse_workflow(text, {"fit": len}).workflow)["x"] == {"a": 2, "b": 1, "c": 0}
    assert cluster.run(parse_workflow(text, {}).workflow)["x"] == {"a": 3, "b": 3, "c": 0}


def test_a_wrong_number_of_names_fails_as_in_python(cluster):
    with pytest.raises(RunFailedError) as raised:
        run_of(cluster, "x, _ = table")

    assert raised.group_contains(ValueError, match="too many values to unpack")


@pytest.mark.parametrize(
    ("text", "results"),
    [
        ("fit(table['a']) | retry(1)\nfit(table['a'])", {"fit(table['a'])": 3, "fit(table['a']) (2)": 3}),
        ("[inverse(n) for n in (1, 2)]\nx = fit(table['b'])", {"inverse(n)": [1, 0.5], "x": 3}),
        ("x = fit([5])\ntable['a']", {"table['a']": [1, 2]}),
        ("x = fit([5])\nx, x + 1, len(table)", {"x": 5, "x + 1": 6, "len(table)": 3}),
        ("s = [fit([n]) for n in numbers]\ns[0], s[1:]", {"s[0]": 2, "s[1:]": [0, 4]}),
    ],
)
def test_a_step_without_a_name_is_named_after_its_code(cluster, text, results):
    assert run_of(cluster, text).results == results


@pytest.mark.parametrize(
    "text",
    [
        "fit(table['a']) | retry(1)\nx = fit([1])",
        "[inverse(n) for n in (1, 2)]",
        "x, (y, *z) = split(table) | retry(2)",
        "x = {key: fit(values) for key, values in table.items()}",
        "x = fit([5])\nx + 1, x",
        "table['a']",
    ],
)
def test_the_exported_text_gives_the_same_results(cluster, text):
    workflow = parse_workflow(f"table = load()\n{text}", variables()).workflow

    again = parse_workflow(to_notation(workflow), variables()).workflow

    assert list(cluster.run(again).results.values()) == list(cluster.run(workflow).results.values())
    assert sorted(step.retries for step in again.steps) == sorted(step.retries for step in workflow.steps)


def test_one_draw_for_all_items_of_a_result_is_refused_if_only_the_cluster_has_their_function():
    for call in ("resample(data)", "rng.normal()", "table.sample(frac=1)"):
        with pytest.raises(NotationError, match="would run once for all items"):
            parse(f"seeds = make()\nmeans = [mean({call}) for seed in seeds]")
    for call in ("resample(data, seed)", "resample(seeds)", "len(data)", "Model()", "np.zeros(3)"):
        assert not parse(f"seeds = make()\nmeans = [mean({call}) for seed in seeds]").doubts
    assert not parse("means = [mean(resample(data)) for seed in range(3)]").doubts
