"""The runs of `map` and `apply` that releases have saved can be read whole, and run again. See program.py."""

from __future__ import annotations

import pytest

from mpreg_lab import DebugError, LocalCluster, Run
from mpreg_lab.values.payload import Payload, loaded_error
from tests.stored.copies import FIXTURES, PYTHON, WITH_CODE, continued, copy_of_store

LOOPS_OF_RELEASES = [
    "66c23634-loops",
    "8728cc5a-loops",
    "1be54e67-loops",
    "ef127d35-loops",
    "1.0.0-loops",
    "1.1.0-loops",
    "1.2.0-loops",
    "1.3.0-loops",
    "1.4.0-loops",
    "1.5.0-loops",
    "fa53dd61-loops",
    "2.0.0-loops",
]
FIXTURE = "3793f42e-loops"
HAS_THIS_PYTHON = PYTHON == "3.11"
FAILED = "ZeroDivisionError"


def has_this_python(fixture):
    return WITH_CODE.get(fixture.removesuffix("-loops")) == PYTHON


def invert(x):
    return 60 // (x % 10)


def squares(count):
    return [x * x for x in range(count)]


def inverses(instead):
    return [invert(x) if x % 10 else instead for x in range(1, 25)]


def chunks(values):
    return [values[first : first + 10] for first in range(0, len(values), 10)]


WITHOUT_FAILED = [value for value in inverses(None) if value is not None]
BLOCKS = [squares(40)[40 * i // 32 : 40 * (i + 1) // 32] for i in range(32)]
SAVED = {
    "plain": ("square", 40, squares(40)),
    "few": ("square", 3, squares(3)),
    "lambda": ("<lambda>", 20, [4 * x + 100 for x in range(20)]),
    "objects": ("predict", 20, [x * x + 3 for x in range(20)]),
    "chunksize": ("square", 25, squares(25)),
    "buffersize": ("square", 20, squares(20)),
    "fallback": ("invert", 24, inverses(-1)),
    "skip": ("invert", 24, WITHOUT_FAILED),
    "return_exceptions": ("invert", 24, WITHOUT_FAILED),
    "failed": ("invert", 21, None),
    "chunks": ("square", 3, chunks(squares(25))),
    "chunks_of_lambda": ("<lambda>", 3, chunks([4 * x + 100 for x in range(25)])),
    "chunks_with_exceptions": ("invert", 3, chunks(inverses(FAILED))),
    "apply_values": ("square", 32, BLOCKS),
    "apply_nan": ("<lambda>", 2, [[False], [True]]),
    "apply_rows": ("<lambda>", 3, [[11], [41], [91]]),
    "apply_columns": ("<lambda>", 2, [6, 60]),
    "apply_groups": ("<lambda>", 2, [(0, 40), (1, 20)]),
    "apply_failed": ("invert", 2, None),
    "cached": ("square", 18, [*squares(17), 9]),
}
"""The runs in their order: the name, the number of steps, and the results of the steps. None: the run has failed."""
SUCCEEDED = [kind for kind, (_, _, results) in SAVED.items() if results is not None]
WITHOUT_CODE = [kind for kind in SUCCEEDED if not kind.startswith("apply") and SAVED[kind][0] in ("square", "invert")]
WITHOUT_CODE.remove("cached")

# The functions of these tests differ from those of program.py, which a rerun notices.
pytestmark = pytest.mark.filterwarnings("ignore:the rerun reuses outdated results")


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    with LocalCluster(1, store=copy_of_store(FIXTURE, tmp_path_factory.mktemp("fixture"))) as cluster:
        cluster.register(lambda x: x * x, name="square")
        cluster.register(lambda model, x: model.predict(x), name="predict")
        cluster.register(invert)
        yield dict(zip(SAVED, cluster.runs[:], strict=True))


def plain(value):
    """Return a result without the classes in which chunks and blocks hold their values."""
    if type(value).__name__ == "Caught":
        return type(loaded_error(Payload.packed(value.head, value.buffers))).__name__
    if type(value).__name__ == "_Sent":
        return value.data
    if isinstance(value, list):
        return [plain(each) for each in value]
    return value


def test_each_run_has_all_its_steps(runs):
    for kind, (name, count, results) in SAVED.items():
        record = runs[kind].record
        assert record.name == name, kind
        assert list(record.steps) == [f"{name}[{i}]" for i in range(count)], kind
        assert {step.node for step in record.steps.values()} == {"node-1"}, kind
        assert runs[kind].status == ("failed" if results is None else "done"), kind


def test_each_run_has_all_its_results(runs):
    for kind in SUCCEEDED:
        name, _, results = SAVED[kind]
        assert plain(runs[kind][name]) == results, kind
        assert plain(runs[kind].results[name]) == results, kind
        assert plain(runs[kind][f"{name}[1]"]) == results[1], kind


def test_each_run_can_be_shown_and_exported(runs):
    for kind, (_, count, _) in SAVED.items():
        run = runs[kind]
        assert len(run.frame()) == count, kind
        assert f"{count} steps" in run.to_html(), kind
        assert Run.from_json(run.to_json()).record.summary == run.record.summary, kind


@pytest.mark.parametrize("kind", SUCCEEDED if HAS_THIS_PYTHON else WITHOUT_CODE)
def test_a_run_computes_its_results_again(runs, kind):
    name, count, results = SAVED[kind]

    again = runs[kind].rerun()

    assert plain(again[name]) == results
    assert len(again.record.steps) == count
    assert "reused" not in {step.status for step in again.record.steps.values()}


@pytest.mark.parametrize(("kind", "attempts"), [("fallback", 2), ("skip", 1), ("return_exceptions", 1)])
def test_items_keep_their_exceptions_attempts_and_output(runs, kind, attempts):
    run = runs[kind]
    steps = run.record.steps

    assert {name: type(error).__name__ for name, error in run.errors.items()} == {
        "invert[9]": FAILED,
        "invert[19]": FAILED,
    }
    assert [steps[f"invert[{i}]"].attempts for i in (8, 9, 19)] == [1, attempts, attempts]
    printed = {name: step.printed for name, step in steps.items() if step.printed}
    assert printed == {f"invert[{x - 1}]": f"inverting {x}\n" for x in (3, 10, 17, 24)}
    assert run.rerun(from_failed=True).record.summary == "24 steps: 22 reused, 2 failed (partial results)"


def test_chunks_keep_their_output_and_only_those_with_exceptions_run_again(runs):
    run = runs["chunks_with_exceptions"]

    again = run.rerun(from_failed=True)

    assert run.record.steps["invert[0]"].printed == "inverting 3\ninverting 10\n"
    assert [step.status for step in again.record.steps.values()] == ["done", "done", "reused"]


def test_a_failed_map_has_its_other_results_and_continues_with_a_corrected_function(tmp_path):
    with LocalCluster(1, store=copy_of_store(FIXTURE, tmp_path)) as cluster:
        cluster.register(lambda x: f"corrected {x}", name="invert")
        run = cluster.runs[list(SAVED).index("failed")]
        assert isinstance(run, Run)

        assert [run[f"invert[{i}]"] for i in range(20)] == [60, 30, 20, 15, 12] * 4
        assert list(run.errors) == ["invert[20]"]
        assert run.rerun(from_failed=True)["invert"] == [60, 30, 20, 15, 12] * 4 + ["corrected 0"]


def test_a_failed_apply_names_its_row(runs):
    run = runs["apply_failed"]

    assert plain(run["invert[0]"]) == [60]
    assert "while the function was applied to the row 1" in run.errors["invert[1]"].__notes__
    if HAS_THIS_PYTHON:
        assert type(run.rerun(from_failed=True, check=False).errors["invert[1]"]).__name__ == FAILED


def test_the_failure_file_of_an_item_loads_with_the_python_that_wrote_it():
    file = FIXTURES / FIXTURE / "item.failure"
    if not HAS_THIS_PYTHON:
        with pytest.raises(DebugError, match=r"Python 3\.11"):
            Run.load_failure(file)
        return

    call = Run.load_failure(file)

    assert (call.step.step, call.args, type(call.exception).__name__) == ("invert[20]", (0,), FAILED)
    assert call.function(4) == 15


def test_the_cached_items_of_a_map_are_used_after_an_upgrade(tmp_path):
    code = "values, run = cached_map('store')\nanswer = [values, [step.status for step in run.record.steps.values()]]"

    values, statuses = continued(FIXTURE, tmp_path, code)

    assert values == [*squares(17), 9]
    if HAS_THIS_PYTHON:
        assert statuses == ["cached"] * 18


@pytest.mark.parametrize("fixture", ["format-4-ranges", "format-5-ranges", *LOOPS_OF_RELEASES])
def test_the_ranges_of_store_4_can_be_read_and_run_again(fixture, tmp_path):
    with LocalCluster(1, store=copy_of_store(fixture, tmp_path)) as cluster:
        cluster.register(lambda x: x * x, name="square")
        cluster.register(lambda model, x: model.predict(x), name="predict")
        cluster.register(invert)
        numbers, objects, lists, tolerant = cluster.runs[:4]

        assert numbers["square"] == numbers.rerun()["square"] == squares(40)
        assert objects["predict"] == [x * x + 3 for x in range(20)]
        assert lists["sorted"] == [[0, x] for x in range(20)]
        assert lists.workflow.steps[13].args[-1] == [13, 0]
        assert tolerant["invert"] == inverses(-1)
        assert [step.attempts for step in tolerant.record.steps.values()] == [1 + (x % 10 == 0) for x in range(1, 25)]
        assert tolerant.record.steps["invert[2]"].printed == "inverting 3\n"
        assert all(0 <= step.ran_s < 60 for step in numbers.record.steps.values())
        if has_this_python(fixture):
            assert objects.rerun()["predict"] == objects["predict"]


@pytest.mark.parametrize("fixture", LOOPS_OF_RELEASES)
def test_the_items_of_apply_and_joblib_can_be_read_and_run_again(fixture, tmp_path):
    saved = [squares(40), [False, True], [11, 41, 91], [6, 60], [(0, 40), (1, 20)], [[0], [1], [4], [9], [16]]]
    with LocalCluster(1, store=copy_of_store(fixture, tmp_path)) as cluster:
        for run, results in zip(cluster.runs[4:], saved, strict=True):
            assert [run[name] for name in run.record.steps] == results
            if has_this_python(fixture):
                again = run.rerun()
                assert [again[name] for name in again.record.steps] == results


@pytest.mark.parametrize(
    "release", ["ef127d35", "1.0.0", "1.1.0", "1.2.0", "1.3.0", "1.4.0", "1.5.0", "fa53dd61", "2.0.0"]
)
def test_the_stored_iterations_of_a_release_are_shown_as_iterations(release, tmp_path):
    with LocalCluster(1, store=copy_of_store(f"{release}-iterations", tmp_path)) as cluster:
        whole, failed = cluster.runs[:]

        assert whole.frame()[["n", "y"]].to_numpy().tolist() == [[n, n * n] for n in range(20)]
        assert list(failed.frame()["status"]) == ["done", "done", "failed"]
        assert "ZeroDivisionError" in failed.to_html()
