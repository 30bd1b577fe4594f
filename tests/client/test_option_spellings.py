"""Each option has one spelling, which means the same on every entrance. Exported words are still read."""

import copy
import pickle
import re
from pathlib import Path

import msgspec
import pandas as pd
import pytest

import mpreg_lab
from mpreg_lab import LocalCluster, NotationError, Step, Workflow, parse_workflow
from mpreg_lab.client.loop.settings import LoopSettings
from mpreg_lab.errors import InvalidStepError
from mpreg_lab.workflow.model import OPTION_DEFAULTS
from mpreg_lab.workflow.notation import to_notation
from mpreg_lab.workflow.steps.step_options import LOOP_OPTIONS, STEP_OPTIONS, VALUES
from tests.support.each import each

# The first keyword of each is the one that follows `|` in a cell. The fields are those that must result.
OPTIONS = [
    (
        {"retries": 2, "backoff": 0.5, "jitter": 0.25, "retry_on": OSError},
        {"retries": 2, "backoff_s": 0.5, "jitter": 0.25, "retry_on": ("OSError",)},
    ),
    ({"timeout": 30}, {"timeout_s": 30}),
    ({"wait_for": 7}, {"wait_for_s": 7}),
    ({"limit": 3, "limit_per_node": True, "limit_key": "a"}, {"limit": 3, "limit_per_node": True, "limit_key": "a"}),
    ({"rate": 900, "rate_per": 2, "rate_key": "b"}, {"rate": 900, "rate_per_s": 2, "rate_key": "b"}),
    ({"on_error": -1, "max_failures": 4}, {"on_error": -1, "max_failures": 4}),
    ({"seed": 42, "seed_position": 5}, {"seed": 42, "seed_position": 5}),
    (
        {"cache": True, "ttl": 60, "files": Path(__file__)},
        {"cache": True, "cache_ttl_s": 60, "cache_files": (__file__,)},
    ),
    ({"cache": True, "cache_only": True}, {"cache": True, "cache_only": True}),
    ({"always_run": True}, {"always_run": True}),
    ({"node": "large"}, {"node": "large"}),
    ({"resources": "gpu"}, {"resources": frozenset({"gpu"})}),
]


def double(x):
    return 2 * x


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster({"small": [], "large": ["gpu"]}) as cluster:
        cluster.register(double)
        yield cluster


def in_a_cell(cluster, options):
    first, *others = options
    arguments = ", ".join([f"given[{first!r}]", *(f"{name}=given[{name!r}]" for name in others)])
    return cluster.run(parse_workflow(f"a = double(4) | {first}({arguments})", {"given": options}).workflow)["a"]


def in_a_step(cluster, options):
    return cluster.run(Workflow([Step("a", "double", (4,), **options)]))["a"]


def in_submit(cluster, options):
    with cluster.open_run():
        return cluster.options(**options).submit("double", 4).result()


def in_map(cluster, options):
    return next(cluster.options().options(**options).map("double", [4]))


def in_parallel_map(_, options):
    return mpreg_lab.parallel_map("double", [4], **options)[0]


def in_apply(_, options):
    return mpreg_lab.options(**options).apply(pd.Series([4]), double)[0]


LOOPS = [in_map, in_parallel_map, in_apply]


def set_fields(step):
    defaults = {"resources": frozenset(), **OPTION_DEFAULTS}
    return {field: getattr(step, field) for field, default in defaults.items() if getattr(step, field) != default}


def test_the_examples_have_every_option():
    assert {name for options, _ in OPTIONS for name in options} == set(VALUES)
    assert LoopSettings._fields == LOOP_OPTIONS


@pytest.mark.filterwarnings("ignore:.*seed")  # The nodes are threads.
@pytest.mark.parametrize("entrance", [in_a_cell, in_a_step, in_submit, *LOOPS])
@each("example", OPTIONS)
def test_each_option_has_one_spelling_on_every_entrance(cluster, entrance, example):
    options, fields = map(dict, example)
    if entrance in LOOPS and "seed_position" in options:
        with pytest.raises(TypeError, match=r"seed_position=.*submit"):
            entrance(cluster, options)
        del options["seed_position"], fields["seed_position"]
    if "cache_only" in options:
        entrance(cluster, {"cache": True})

    assert entrance(cluster, options) == 8
    assert set_fields(cluster.runs[-1].workflow.steps[-1]) == fields


@each("example", OPTIONS)
def test_a_step_also_takes_the_names_of_its_fields(example):
    options, fields = example

    assert Step("a", "f", **fields) == Step("a", "f", **options)


def test_another_word_for_an_option_of_calls_is_refused_with_its_spelling(cluster):
    words = {value.field: keyword for keyword, value in VALUES.items() if value.field != keyword}
    words |= {"retry": "retries", "on": "node", "per_node": "limit_per_node", "cache_ttl": "ttl"}
    for word, keyword in words.items():
        with pytest.raises(TypeError, match=rf"no option '{word}'\. Did you mean [^?]*'{keyword}'\?"):
            cluster.options(**{word: 1})


@each(
    "lines",
    [
        ("retry(2, on=OSError)", "retries(2, retry_on=OSError)"),
        ("retry(2, retry_on=OSError)", "retries(2, on=OSError)"),
        ("limit(2, per_node=True, key='k')", "limit(2, limit_per_node=True, limit_key='k')"),
        ("rate(2, per=60, key='k')", "rate(2, rate_per=60, rate_key='k')"),
        ("cache(only=True)", "cache(cache_only=True)"),
        ("on('large')", "node('large')"),
    ],
)
def test_the_words_of_exported_workflows_keep_their_meaning(lines):
    for call in ("f(b)", "b.mean()", "(b + 1)"):
        exported, taught = (parse_workflow(f"b = g()\na = {call} | {line}", {}).workflow.step("a") for line in lines)

        assert set_fields(exported) == set_fields(taught) != {}


@each("example", OPTIONS)
def test_to_notation_writes_the_one_spelling(example):
    options, fields = example

    text = to_notation(Workflow([Step("a", "f", **options)]))

    assert set(re.findall(r"(\w+)[(=]", text)) == {"f", *options} - {"resources"}
    assert set_fields(parse_workflow(text, {}).workflow.step("a")) == fields


def test_a_step_has_the_same_value_under_both_names_also_as_a_copy():
    step = Step("a", "f", retries=1, backoff=0.5, timeout=3)
    copies = [pickle.loads(pickle.dumps(step)), copy.deepcopy(step), msgspec.convert(msgspec.to_builtins(step), Step)]

    assert [(each.timeout, each.timeout_s, each.backoff) for each in (step, *copies)] == [(3, 3, 0.5)] * 4
    assert msgspec.to_builtins(step) == {"name": "a", "function": "f", "retries": 1, "backoff_s": 0.5, "timeout_s": 3}
    assert msgspec.structs.replace(step, timeout_s=5).timeout == 5
    assert eval(repr(step)) == step
    assert "timeout=" not in repr(step)


def test_a_step_can_be_an_argument_and_a_result(cluster):
    step = Step("a", "f", ([1],), timeout=3)

    assert cluster.options(cache=True).submit(lambda step: [step], step).result() == [step]


def test_two_spellings_of_one_option_are_refused():
    with pytest.raises(InvalidStepError, match="both timeout and timeout_s"):
        Step("a", "f", timeout=1, timeout_s=2)
    for options in ("retries(1) | retry(2)", "retries(1, on=OSError, retry_on=OSError)", "node('a') | on('b')"):
        with pytest.raises(NotationError, match=r"twice|expected retries"):
            parse_workflow(f"a = f() | {options}", {})
    with pytest.raises(NotationError, match="'resources' is given twice"):
        parse_workflow("a = f() @ 'x' | resources('y')", {})


@pytest.mark.parametrize("entrance", [in_a_step, in_submit, *LOOPS])
@each("name", ["backoff", "timeout", "wait_for", "rate_per", "ttl", "files"])
def test_an_invalid_value_is_named_as_it_was_written(cluster, entrance, name):
    with pytest.raises(InvalidStepError, match=f"(^|: ){name} must be .*, not -1"):
        entrance(cluster, {"cache": True, name: -1})


@each("name", LOOP_OPTIONS)
def test_an_option_of_loops_is_refused_for_a_step(name):
    with pytest.raises(NotationError, match=f"{name}.*parallel_map, map and apply"):
        parse_workflow(f"a = f() | {name}(1)", {})
    with pytest.raises(TypeError, match=name):
        Step("a", "f", **{name: 1})


@each("name", [keyword for option in STEP_OPTIONS.values() for keyword in option.keywords])
def test_a_cell_says_in_which_parentheses_a_keyword_belongs(name):
    with pytest.raises(NotationError, match=rf"write \w+\(.*{name}="):
        parse_workflow(f"a = f() | {name}(1)", {})


def test_a_keyword_of_exported_cells_leads_to_the_spelling(cluster):
    with pytest.raises(TypeError, match="'limit_key' or 'rate_key'"):
        cluster.options(limit=1, key="a")
    with pytest.raises(TypeError, match="Did you mean 'retries'"):
        cluster.options(retrys=1)


def test_a_step_with_options_can_be_copied_field_by_field():
    step = Step("a", "f", retries=1, backoff=0.5, timeout=3, cache=True, files="data")

    assert Step(**{field: getattr(step, field) for field in step.__struct_fields__}) == step
    assert Step(**msgspec.structs.asdict(step)) == step


@pytest.mark.parametrize("timeout", [None, 9])
def test_replacing_an_option_that_is_set_names_its_field(timeout):
    with pytest.raises(InvalidStepError, match="replace its timeout_s"):
        msgspec.structs.replace(Step("a", "f", timeout=3), timeout=timeout)


def test_a_subclass_of_step_can_have_further_fields():
    class Noted(Step, frozen=True):
        note: str = ""

    step = Noted("a", "f", timeout=3, note="mine")

    assert (step.timeout_s, step.note) == (3, "mine")
