"""Every feature that handles step options reads them from one table."""

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from mpreg_lab.errors import WorkflowError
from mpreg_lab.notebook.magics.completion import KnownNames, complete_cell, described
from mpreg_lab.notebook.magics.dispatch import WORKFLOW
from mpreg_lab.workflow.model import OPTION_DEFAULTS, Group, Step, Workflow
from mpreg_lab.workflow.notation import parse_workflow, to_notation
from mpreg_lab.workflow.steps.step_options import STEP_OPTIONS, StepOption


def test_the_options_set_all_optional_fields_of_a_step():
    fields = [value.field for option in STEP_OPTIONS.values() for value in option.values]

    assert sorted(fields) == sorted(["resources", *OPTION_DEFAULTS])


@pytest.fixture
def options() -> Iterator[dict[str, StepOption]]:
    """The table of step options, which a test may change."""
    with patch.dict(STEP_OPTIONS):
        yield STEP_OPTIONS


def test_a_new_row_is_read_written_completed_and_explained(options: dict[str, StepOption]):
    # All fields of Step are taken, so the new option uses those of another one.
    retry = options.pop("retries")
    options["again"] = StepOption("Attempt the step n times more.", retry.value, {"pause": retry.keywords["backoff"]})
    text = "a = f() | again(2, pause=0.5)\n"

    made = parse_workflow(text, {}).workflow
    offered = complete_cell("a = f() | ag", 12, KnownNames({}))
    keywords = complete_cell("a = f() | again(2, ", 19, KnownNames({}))

    assert made.steps == (Step("a", "f", retries=2, backoff_s=0.5),)
    assert to_notation(made) == text
    assert offered is not None
    assert [word.text for word in offered.words] == ["again"]
    assert keywords is not None
    assert [word.text for word in keywords.words] == ["pause="]
    assert "Attempt the step n times more." in (described(text, 12, ()) or "")
    assert "| again(n, pause=s)     Attempt the step n times more" in WORKFLOW.help()


def test_a_fan_out_with_the_cache_on_for_some_steps_cannot_be_written():
    steps = (Step("a[0]", "f", cache=True), Step("a[1]", "f"))

    with pytest.raises(WorkflowError, match=r"'a\[1\]' differs from its first step"):
        to_notation(Workflow(steps, groups=[Group("a", ("a[0]", "a[1]"))]))


def test_cache_false_exempts_a_step():
    made = parse_workflow("a = f() | cache(False)\nb = f() | cache(on)\nc = f()", {"on": True}).workflow

    assert made.steps == (Step("a", "f", always_run=True), Step("b", "f", cache=True), Step("c", "f"))
    assert parse_workflow(to_notation(made), {}).workflow == made


def test_a_step_cannot_be_both_cached_and_exempt():
    with pytest.raises(WorkflowError, match="both cache and always_run"):
        parse_workflow("a = f() | cache() | always_run()", {})


def test_a_cached_step_can_declare_files():
    text = 'a = f() | cache(files=folder)\nb = [f(x) | cache(files=[f"{x}.h5", "*.ini"]) for x in "pq"]'
    made = parse_workflow(text, {"folder": Path("data")}).workflow

    assert [step.cache_files for step in made.steps] == [("data",), ("*.ini", "p.h5"), ("*.ini", "q.h5")]
    assert parse_workflow(to_notation(made), {}).workflow.steps == made.steps
    with pytest.raises(WorkflowError, match="a path or a list of paths"):
        parse_workflow("a = f() | cache(files=[3])", {})
