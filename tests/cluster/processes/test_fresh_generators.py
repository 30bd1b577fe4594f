"""A seed ends with the work that has set it on a node process, unless a set-up has set it."""

import random

import numpy as np
import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow, parse_workflow

CODE = """
import random, time
import numpy as np
from random import seed as seed_by_name
import mpreg_lab

def draw(_=None):
    return random.random(), float(np.random.random())

def seed(number):
    random.seed(number)
    np.random.seed(number)

def run(code):
    exec(code, {})

def seed_unseen(number):
    run(f"import random, numpy; random.seed({number}); numpy.random.seed({number})")
    return number

@mpreg_lab.per_node
def seeding_set_up(number):
    seed_by_name(number)
    np.random.seed(number)

@mpreg_lab.per_node
def drawing_set_up():
    return draw()

def seed_before_set_up(number):
    seed(number)
    drawing_set_up()

def wait_for(path):
    while not path.exists():
        time.sleep(0.005)

def draw_later(folder, number):
    seed_unseen(number)
    (folder / "began").touch()
    wait_for(folder / "go")
    return draw()
"""
NAMES = {"__name__": "__main__"}
exec(CODE, NAMES)
draw, seed, run = NAMES["draw"], NAMES["seed"], NAMES["run"]


def draws_after(number, count):
    of_python, of_numpy = random.Random(number), np.random.RandomState(number)
    return [(of_python.random(), of_numpy.random()) for _ in range(count)]


def are_independent(draws):
    numbers = [number for pair in draws for number in pair]
    return len(set(numbers)) == len(numbers)


@pytest.fixture(scope="module")
def node():
    with LocalCluster(1, processes=True, slots=1) as cluster:
        cluster.function(draw)
        cluster.function(NAMES["seed_unseen"])
        yield cluster


@pytest.fixture(scope="module")
def two_slots():
    with LocalCluster(1, processes=True, slots=2) as cluster:
        yield cluster


def call(node, function, *args):
    return node.submit(function, *args).result()


def test_a_seed_ends_with_its_call_however_it_was_set(node):
    ways = [
        "import numpy as np; np.random.seed(1)",
        "from random import seed; seed(1)",
        "import random; random.setstate(random.Random(1).getstate())",
        "import numpy as np; np.random.set_state(np.random.RandomState(1).get_state())",
        "import numpy as np; np.random.rand.__self__.seed(1)",
        "import numpy as np; np.random.set_bit_generator(np.random.PCG64(1))",
        "import random; random.seed(1); raise ValueError",
    ]
    for way in ways:
        draws = []
        for _ in range(2):
            node.submit(run, way).exception()
            draws.append(call(node, draw))

        assert are_independent(draws), way


def test_futures_that_are_submitted_together_do_not_pass_a_seed_on(node):
    futures = [node.submit(function, 1) for _ in range(200) for function in (seed, draw)]

    assert are_independent([future.result() for future in futures[1::2]])


@pytest.mark.filterwarnings("ignore:.*generator")
def test_a_seed_holds_along_a_chain_of_steps(node):
    workflow = parse_workflow("first = seed_unseen(4)\nsecond = draw(first)", {}).workflow

    assert [node.run(workflow)["second"]] == draws_after(4, 1)


@pytest.mark.filterwarnings("ignore:.*generator")
def test_a_fan_out_does_not_get_the_seeds_of_the_one_before(node):
    cell = "first = [seed_unseen(n) for n in [4, 4, 4]]\nsecond = [draw(x) for x in first]"
    workflow = parse_workflow(cell, {}).workflow

    assert are_independent(node.run(workflow)["second"])


def test_the_seed_of_a_set_up_stays_until_work_sets_another(node):
    call(node, NAMES["seeding_set_up"], 5)
    first = call(node, draw)
    node.options(seed=1).submit(draw).result()

    assert [first, call(node, draw)] == draws_after(5, 2)
    call(node, seed, 6)
    assert are_independent([call(node, draw), *draws_after(6, 1)])


def test_a_set_up_that_only_draws_keeps_no_seed(node):
    call(node, NAMES["seed_before_set_up"], 7)

    assert are_independent([call(node, draw), *draws_after(7, 2)])


def test_a_running_step_keeps_its_seed_while_others_begin_and_end(two_slots, tmp_path):
    running = two_slots.submit(NAMES["draw_later"], tmp_path, 8)
    call(two_slots, NAMES["wait_for"], tmp_path / "began")
    call(two_slots, (tmp_path / "go").touch)

    assert [running.result()] == draws_after(8, 1)


def test_a_seed_ends_although_the_node_is_never_idle(two_slots, tmp_path):
    running = two_slots.submit(NAMES["draw_later"], tmp_path, None)
    call(two_slots, NAMES["wait_for"], tmp_path / "began")
    call(two_slots, seed, 9)
    drawn = call(two_slots, draw)
    (tmp_path / "go").touch()

    assert are_independent([drawn, running.result(), *draws_after(9, 2)])


def test_a_seed_on_a_thread_stays_in_the_program():
    state = random.getstate()
    try:
        with LocalCluster(1) as cluster:
            call(cluster, run, "import random; random.seed(2)")

            assert call(cluster, draw)[0] == random.Random(2).random()
    finally:
        random.setstate(state)


@pytest.mark.weekly
def test_a_seed_of_pytorch_stays_only_if_a_set_up_has_set_it(node):
    torch = pytest.importorskip("torch")

    def seed_torch():
        torch.manual_seed(1)

    def draw_torch():
        return torch.rand(2).tolist()

    seeded = torch.rand(2, generator=torch.Generator().manual_seed(1)).tolist()
    call(node, seed_torch)
    assert call(node, draw_torch) != seeded
    call(node, node.per_node(seed_torch))
    assert call(node, draw_torch) == seeded


def test_a_seed_reaches_the_steps_of_its_run_that_depend_on_it(node):
    first = Step("first", "seed_unseen", (4,))
    second = Step("second", "draw", (Ref("first"),))
    third = Step("third", "draw", ([Ref("first"), Ref("second")],))

    done = node.run(Workflow([first, second, third]))

    assert [done["second"], done["third"]] == draws_after(4, 2)
    assert are_independent([call(node, draw), *draws_after(4, 3)])


def test_a_step_does_not_get_the_seed_of_one_of_its_independent_inputs(node):
    seeding = [Step(name, "seed_unseen", (4,)) for name in "ab"]

    done = node.run(Workflow([*seeding, Step("both", "draw", ([Ref("a"), Ref("b")],))]))

    assert are_independent([done["both"], *draws_after(4, 1)])
