from __future__ import annotations

from typing import Any

import pytest

from mpreg_lab.errors import ArgumentsError, RoutingError, UnknownFunctionError
from mpreg_lab.node.functions import describe
from mpreg_lab.node.router import Router
from mpreg_lab.protocol.messages import Member
from mpreg_lab.types import FunctionName, NodeName, Resource
from mpreg_lab.workflow.model import Step


def train(data: str, *, epochs: int = 1) -> str:
    raise NotImplementedError


def member(name: str, resources: str = "", functions: str = "", slots: int = 1) -> Member:
    held = tuple(map(Resource, resources.split()))
    infos = tuple(describe(train, FunctionName(function), held) for function in functions.split())
    return Member(NodeName(name), resources=held, functions=infos, slots=slots)


def router(*members: Member) -> Router:
    made = Router()
    for each in members:
        made.update(each)
    return made


MIXED = (
    member("a", "", "train clean"),
    member("b", "gpu", "train"),
    member("c", "gpu disk", "train clean"),
    member("d", "disk", "clean"),
    member("e", "vault", ""),
)


def test_an_mpreg_server_has_only_labels():
    made = router(member("ws://one", "gpu shard:1", "train"), member("ws://two", "shard:2", "train"))
    half = Step("s", "train", resources={"gpu": 0.5})

    assert made.capable(Step("s", "train", resources="shard:1")) == made.capable(half) == ("ws://one",)
    assert not made.needs_of(half)
    assert "MPREG servers have only labels" in made.uncounted(half)


# --- nodes that can run a step --- ---


@pytest.mark.parametrize(
    ("step", "nodes"),
    [
        (Step("s", "train"), "a b c"),
        (Step("s", "clean"), "a c d"),
        (Step("s", "train", resources="gpu"), "b c"),
        (Step("s", "train", resources=["gpu", "disk"]), "c"),
        (Step("s", "clean", resources=["disk"]), "c d"),
        (Step("s", "train", node="b"), "b"),
        (Step("s", "train", resources=["gpu"], node="a"), ""),
        (Step("s", "train", resources=["vault"]), ""),
        (Step("s", "trian"), ""),
    ],
)
def test_a_node_can_run_a_step_if_it_has_the_function_and_all_resources(step, nodes):
    assert router(*MIXED).capable(step) == tuple(nodes.split())


def test_a_change_of_functions_or_resources_takes_effect():
    made = router(*MIXED)
    assert made.choose(Step("s", "train", resources=["gpu", "disk"])) == "c"

    made.update(member("c", "gpu"))
    assert made.capable(Step("s", "train", resources=["gpu", "disk"])) == ()
    made.update(member("f", "gpu disk", "train"))
    assert made.choose(Step("s", "train", resources=["gpu", "disk"])) == "f"
    made.remove(NodeName("f"))
    assert not made.can_run(Step("s", "train", resources=["gpu", "disk"]), NodeName("f"))


# --- the choice of a node --- ---


def loaded(**steps: int) -> Router:
    """A router for nodes a, b and c with nine slots each, which run these numbers of steps."""
    made = router(*(member(name, "", "train", slots=9) for name in "abc"))
    for name, count in steps.items():
        give(made, name, count)
    return made


def give(made: Router, name: str, count: int = 1) -> None:
    for _ in range(count):
        made.began(NodeName(name), STEP)


def take(made: Router, name: str, ran_s: float | None = None) -> None:
    made.ended(NodeName(name), STEP, ran_s)


STEP = Step("s", "train")


@pytest.mark.parametrize(
    ("made", "near", "avoid", "chosen"),
    [
        (loaded(), (), (), "a"),
        (loaded(a=1), (), (), "b"),
        (loaded(a=2, b=1, c=1), (), (), "b"),
        (loaded(), ("c",), (), "c"),
        (loaded(c=1), ("c",), (), "a"),
        (loaded(), (), ("a",), "b"),
        (loaded(c=5), (), ("a", "b"), "c"),
        (loaded(a=1), (), ("a", "b", "c"), "b"),
    ],
    ids=[
        "the first",
        "the least loaded",
        "the first of the least loaded",
        "where the data is",
        "load before data",
        "not where it failed",
        "not where it failed, however busy the other",
        "where it failed, if it failed everywhere",
    ],
)
def test_the_best_of_several_nodes_is_chosen(made, near, avoid, chosen):
    assert made.choose(STEP, dict.fromkeys(near, 0), avoid) == chosen


def test_a_suspected_node_is_preferred_to_one_on_which_the_step_failed():
    made = loaded(c=5)
    made.doubt(NodeName("c"))

    assert made.choose(STEP, avoid=(NodeName("a"), NodeName("b"))) == "c"


def test_the_load_is_relative_to_the_number_of_slots():
    made = router(member("small", "", "train", slots=1), member("big", "", "train", slots=4))
    give(made, "small", 1)
    give(made, "big", 3)

    assert made.choose(STEP) == "big"


def test_of_idle_nodes_the_one_that_got_the_fewest_steps_is_chosen():
    made = loaded(a=1)
    take(made, "a")

    assert made.choose(STEP) == "b"


def test_steps_are_spread_evenly():
    made = loaded()
    chosen = []
    for _ in range(9):
        node = made.choose(STEP)
        assert node is not None
        give(made, node)
        chosen.append(node)

    assert sorted(chosen) == [*"aaabbbccc"]


def test_a_step_waits_while_all_slots_are_taken():
    made = router(member("a", "", "train"), member("b", "", "train"))
    give(made, "a")
    give(made, "b")
    assert made.choose(STEP) is None

    freed = []
    made.on_free = lambda: freed.append(True)
    take(made, "b", ran_s=5.0)

    assert made.choose(STEP) == "b"
    assert freed == [True]


def test_a_node_that_hands_steps_back_gets_more_after_one_has_ended():
    made = router(member("a", "", "train", slots=9))
    give(made, "a", 2)
    take(made, "a")
    made.overtaxed(NodeName("a"))
    assert made.choose(STEP) is None

    take(made, "a")
    assert made.choose(STEP) == "a"

    made.overtaxed(NodeName("a"))
    assert made.choose(STEP) == "a"


@pytest.mark.parametrize(("ran_s", "most"), [(0.001, 20), (1e-6, 192), (0.5, 1)])
def test_short_steps_are_sent_before_a_slot_is_free(ran_s, most):
    made = router(member("a", "", "train"))
    give(made, "a")
    take(made, "a", ran_s)

    count = 0
    while made.choose(STEP):
        give(made, "a")
        count += 1

    assert count == most


def test_after_one_slow_call_no_steps_are_sent_in_advance():
    made = router(member("a", "", "train"))
    give(made, "a", 3)
    take(made, "a", ran_s=0.001)
    take(made, "a", ran_s=2.0)

    assert made.choose(STEP) is None


def test_async_functions_take_no_slot():
    async def wait() -> None: ...

    made = router(Member(NodeName("a"), functions=(describe(wait, FunctionName("wait")),), slots=1))
    step = Step("s", "wait")
    for _ in range(100):
        assert made.choose(step) == "a"
        made.began(NodeName("a"), step)
    assert made.busy == {"a"}


def test_outcomes_from_lost_nodes_are_ignored():
    made = loaded(a=1)
    made.remove(NodeName("a"))
    take(made, "a")
    give(made, "a")

    assert made.choose(STEP) == "b"


# --- no node can run a step --- ---

REFUSALS: dict[str, tuple[Step, type[Exception], str]] = {
    "a mistyped function": (
        Step("fit", "trian"),
        UnknownFunctionError,
        "step 'fit': no node has a function 'trian'. Did you mean 'train'?",
    ),
    "an unknown function": (
        Step("fit", "zebra"),
        UnknownFunctionError,
        "step 'fit': no node has a function 'zebra'. Functions: train, clean. "
        "Register it where the cluster was started: @cluster.function",
    ),
    "a mistyped resource": (
        Step("fit", "train", resources="gpus"),
        RoutingError,
        "step 'fit': no node can run function 'train' with resource ['gpus']. Nodes with 'train': a, b, c. "
        "Nodes with 'gpus': none. Did you mean 'gpu'?",
    ),
    "a resource that nobody has": (
        Step("fit", "train", resources="quantum"),
        RoutingError,
        "step 'fit': no node can run function 'train' with resource ['quantum']. Nodes with 'train': a, b, c. "
        "Nodes with 'quantum': none. Add a node: cluster.add('my-node', ['quantum'])",
    ),
    "a resource where the function is not": (
        Step("fit", "train", resources="vault"),
        RoutingError,
        "step 'fit': no node can run function 'train' with resource ['vault']. Nodes with 'train': a, b, c. "
        "Nodes with 'vault': e. Move it there: cluster.register(train, resources=['vault'])",
    ),
    "resources that no node has together": (
        Step("fit", "train", resources=["vault", "gpu"]),
        RoutingError,
        "step 'fit': no node can run function 'train' with resources ['gpu', 'vault']. Nodes with 'train': a, b, c. "
        "Nodes with 'gpu': b, c. Nodes with 'vault': e. Add a node: cluster.add('my-node', ['gpu', 'vault'])",
    ),
    "a function elsewhere than on the node": (
        Step("fit", "train", node="d"),
        RoutingError,
        "step 'fit': node 'd' cannot run function 'train'. Nodes with 'train': a, b, c. "
        "Leave out the node: a, b, c can run it",
    ),
    "a resource elsewhere than on the node": (
        Step("fit", "train", resources="gpu", node="a"),
        RoutingError,
        "step 'fit': node 'a' cannot run function 'train' with resource ['gpu']. Nodes with 'train': a, b, c. "
        "Nodes with 'gpu': b, c. Leave out the node: b, c can run it",
    ),
    "an unknown node": (
        Step("fit", "train", node="zebra"),
        RoutingError,
        "step 'fit' should run on node 'zebra', which is not in the cluster. Nodes: a, b, c, d, e",
    ),
}


@pytest.mark.parametrize(("step", "kind", "message"), REFUSALS.values(), ids=REFUSALS)
def test_the_error_for_a_step_that_no_node_can_run_lists_functions_and_resources(step, kind, message):
    made = router(*MIXED)
    for refuse in (made.check, made.choose):
        refusing: Any = refuse
        with pytest.raises(RoutingError) as caught:
            refusing(step)
        assert str(caught.value) == message
        assert type(caught.value) is kind
        assert caught.value.step == "fit"


def test_the_error_suggests_a_node_with_the_resources_of_function_and_step():
    made = router(member("a", "disk", "train"))
    with pytest.raises(RoutingError, match=r"Add a node: cluster.add\('my-node', \['disk', 'quantum'\]\)$"):
        made.check(Step("fit", "train", resources="quantum"))


def test_the_error_for_invalid_arguments_contains_the_signature():
    made = router(*MIXED)
    made.check(Step("fit", "train"), 1, ["epochs"])

    with pytest.raises(ArgumentsError) as caught:
        made.check(Step("fit", "train"), 1, ["epoch"])
    assert str(caught.value) == (
        "step 'fit' cannot call train(data: str, *, epochs: int = 1) -> str: it has no parameter 'epoch'"
    )


def test_a_step_waits_for_the_node_with_its_large_inputs_if_that_is_faster_than_moving_them():
    for size_mb, chosen in {0: "b", 25: "b", 400: "a"}.items():
        made = router(member("a", "", "train"), member("b", "", "train"))
        made.ended(NodeName("a"), STEP, 0.1)
        made.began(NodeName("a"), STEP)

        assert made.choose(STEP, {NodeName("a"): size_mb * 1_000_000}) == chosen, size_mb
