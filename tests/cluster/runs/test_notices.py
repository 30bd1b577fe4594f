"""Notices are data in the output of steps, and appear once for each function and run."""

import json
import sys
import warnings

import msgspec
import pytest

from mpreg_lab import Client, LocalCluster, Step, Workflow, parse_workflow, terminal
from mpreg_lab.client.calls.call_runs import FuturesRun
from mpreg_lab.engine.output import LIMIT, capture, install, uninstall
from mpreg_lab.protocol.codec import encode
from mpreg_lab.protocol.messages import CallReturned
from mpreg_lab.support import remarks
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.workflow.steps import output_codec
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind
from mpreg_lab.workflow.steps.output_codec import Figure, notices_in

NOTICE = Notice(NoticeKind.NOT_CACHED, ("db",), "some words")
CELL = """
found = []
def note(x):
    found.append(x)
"""


def test_a_repeat_is_known_by_its_data_and_not_by_its_words(capsys):
    seen = set()
    reworded = msgspec.structs.replace(NOTICE, text="other words")
    other = msgspec.structs.replace(NOTICE, values=("file",))

    for notice in (NOTICE, reworded, other):
        terminal.write(terminal.without_repeats(f"own\n{output_codec.encode(notice)}", seen))

    assert capsys.readouterr().out == "own\nsome words\nown\nown\nsome words\n"


def test_a_cell_shows_the_advice_of_one_loop_and_the_other_notices_of_all(capsys):
    remarks.begin_cell()
    try:
        for name in ("first", "second"):
            advice = Notice(NoticeKind.COSTLY_COPIES, (name,), f"advice of {name}")
            terminal.write(terminal.without_repeats(output_codec.encode(advice, NOTICE), set()))
    finally:
        remarks.end_cell()

    assert "".join(capsys.readouterr()) == "advice of first\nsome words\nsome words\n"


def test_output_that_only_looks_like_a_notice_is_none():
    assert notices_in("\x1b_4abcd\x1b\\text\n\x1b_4a\x1b\\text\n") == []


def test_a_client_that_uses_json_receives_only_the_sentence():
    frame = encode(CallReturned(0, 1, 0.0, 0.0, 0.0, None, output_codec.encode(NOTICE, Figure("abcd"))), text=True)

    assert json.loads(frame)["printed"] == "some words\n[figure]\n"


def test_a_warning_is_kept_after_more_output_than_the_limit():
    def show(message, *_):
        sys.stderr.write(str(message))

    install(show)
    try:
        with warnings.catch_warnings(), capture() as printed:
            warnings.simplefilter("always")
            warnings.showwarning = show  # That of pytest writes nothing.
            sys.stdout.write("x" * 2 * LIMIT)
            warn_of_step(NoticeKind.CHANGED_VARIABLE, ("f", "v"), "changed", RuntimeWarning, show)
    finally:
        uninstall(show)

    (notice,) = notices_in(printed.take())
    assert (notice.values, notice.file, notice.line) == (("f", "v"), __file__, show.__code__.co_firstlineno)


@pytest.mark.slow
def test_each_run_has_the_notice_once_at_the_function_of_the_user():
    notebook = {"__name__": "__main__"}
    exec(compile(CELL, "<cell>", "exec"), notebook)
    workflow = parse_workflow("notes = [note(x) | retries(1) for x in range(8)]", notebook).workflow
    with LocalCluster(2, processes=True, slots=1) as cluster:
        cluster.register(notebook["note"])
        for _ in range(2):
            steps = cluster.run(workflow).record.steps.values()

            found = {(each.kind, each.values, each.file, each.line) for step in steps for each in step.notices}
            (printed,) = [step.printed for step in steps if step.printed]
            assert found == {("changed variable", ("note", "found"), "<cell>", 3)}
            assert printed.startswith("<cell>:3: RuntimeWarning: 'found' has changed")
        assert not cluster.run(Workflow([Step("note", "note", (0,))])).record.steps["note"].notices


@pytest.mark.slow
def test_each_loop_of_submit_has_the_notice_and_calls_that_wait_do_not_repeat_it(capsys, monkeypatch):
    monkeypatch.setattr(FuturesRun, "tick", lambda _: None)  # A pause also ends a loop.
    notebook = {"__name__": "__main__"}
    exec(compile(CELL, "<cell>", "exec"), notebook)
    with LocalCluster(1, processes=True, slots=1) as cluster:

        def notices(calls_at_once, rounds):
            for _ in range(rounds):
                for future in [cluster.submit(notebook["note"], x) for x in range(calls_at_once)]:
                    assert future.result() is future.result()
            return "".join(capsys.readouterr()).count("'found' has changed")

        assert notices(calls_at_once=2, rounds=3) == 3
        assert notices(calls_at_once=1, rounds=20) == 1


WARNING_CELL = """
import random, warnings
import mpreg_lab

def odd(x):
    print("before")
    warnings.warn("an odd\\nitem")
    print("after")

def each_time(x):
    with warnings.catch_warnings(action="always"):
        warnings.warn("an odd item")

def use(generator):
    return generator.random()

async def awaited(x):
    return x

def outer(x):
    mpreg_lab.parallel_map(odd, range(2))
    mpreg_lab.parallel_map(use, [random.Random(1), random.Random(1)])
    mpreg_lab.parallel_map(awaited, range(2), seed=1)
"""


@pytest.fixture(scope="module")
def two_nodes():
    with LocalCluster(2, processes=True, slots=1) as cluster:
        yield cluster


def on_both_nodes(cluster, name):
    notebook = {"__name__": "__main__"}
    exec(compile(WARNING_CELL, "<cell>", "exec"), notebook)
    cluster.register(notebook[name])
    steps = [Step(f"s{at}", name, (at,), node=node) for at, node in enumerate([*cluster.nodes] * 2)]
    cluster.run(Workflow(steps)).print_output()


@pytest.mark.filterwarnings("default")
def test_a_warning_of_the_user_appears_as_often_as_in_one_process(two_nodes, capsys, monkeypatch):
    monkeypatch.setattr(sys, "stderr", sys.stdout)

    on_both_nodes(two_nodes, "odd")
    once = capsys.readouterr().out
    on_both_nodes(two_nodes, "each_time")

    assert once == "before\n<cell>:7: UserWarning: an odd\nitem\nafter\n" + "before\nafter\n" * 3
    assert capsys.readouterr().out.count("an odd item") == 4


def test_the_notices_of_inner_loops_appear_once(two_nodes, capsys):
    with warnings.catch_warnings(record=True, action="default") as caught:
        on_both_nodes(two_nodes, "outer")

    shown = "".join(capsys.readouterr())
    assert [shown.count(text) for text in ("an odd", "async function", "same random numbers")] == [1, 1, 0]
    assert [(each.category.__name__, each.filename) for each in caught] == [("CopyWarning", __file__)]


def test_a_client_on_the_network_and_a_store_have_notices_as_data(tmp_path, capsys):
    def tell(_):
        sys.stdout.write(output_codec.encode(NOTICE, Figure("abcd")))

    workflow = Workflow([Step(name, "tell", (0,)) for name in "ab"])
    with LocalCluster(1, transport="ws", store=tmp_path) as cluster:
        cluster.register(tell)
        with Client(cluster.url, token=cluster.token) as client:
            received = client.run(workflow)
            received.print_output()
        saved_id = cluster.run(workflow).id
    with LocalCluster(1, store=tmp_path) as cluster:
        (saved,) = [run for run in cluster.runs if run.id == saved_id]

    shown = capsys.readouterr()
    assert shown.out == "some words\n"
    assert "only shown in a notebook" in shown.err
    assert received.record.steps["b"].notices == saved.record.steps["b"].notices == (NOTICE,)
    assert "abcd" not in saved.record.table.printed[0]
