"""Which results a client lets its nodes discard."""

from mpreg_lab import Run, Step, Workflow
from mpreg_lab.client.runs.releases import Releases
from mpreg_lab.client.runs.step_queue import SubmittedStep
from mpreg_lab.protocol.messages import Forget
from mpreg_lab.workflow.plan import validate

STEP = Step("a", "f")


def new_run(run_id):
    plan = validate(Workflow([STEP]))
    return Run(run_id, plan, None, record=plan.record())


def test_a_deleted_run_is_reported_once_in_place_of_its_steps():
    releases = Releases()
    kept, deleted = new_run("kept"), new_run("deleted")
    releases.watch(kept)
    releases.watch(deleted)
    releases.release_with(SubmittedStep(deleted, "a", STEP))

    del deleted

    assert releases.kept() == ["kept"]
    assert [releases.take(), releases.take(), releases.repeated()] == [[Forget("deleted")], [], []]
    assert [releases.has_run(kept), releases.has_run(new_run("kept")), releases.has_id("deleted")] == [
        True,
        False,
        False,
    ]


def test_deleted_steps_share_a_message_that_a_new_connection_repeats():
    releases = Releases()
    run = new_run("run")
    releases.watch(run)

    for name in "abc":
        step = SubmittedStep(run, name, STEP)  # It deletes the one before.
        releases.release_with(step)

    assert releases.take() == releases.repeated() == [Forget("run", ("a", "b"))]
