"""The solutions of the exercises in the tutorials run and give the expected outputs."""

from __future__ import annotations

import pytest

from scripts.notebooks import read
from tests.docs.exercises import Solution, run, solutions, unlike
from tests.docs.pages import ROOT

TUTORIALS = sorted((ROOT / "notebooks").glob("*.ipynb"))[1:]
"""All notebooks but the first one, which has no exercises."""

NOT_NEEDED = {
    "watching_a_run": ("Run a part again", "Export a run"),
    "when_things_fail": ("Retries", "Timeouts", "Several failures"),
    "processes_and_big_data": (
        "Functions are sent as code",
        "Output",
        "Large arrays",
        "Copies",
        "Smaller pieces",
        "More than one machine: Dask",
    ),
    "four_real_workflows": ("1. A data pipeline", "2. Three models and an ensemble"),
    "measuring": (
        *("Find the bottleneck", "How many nodes do I need?", "Kill a node under load", "Keep a spare node"),
        *("Inside one run", "Compare with a baseline"),
    ),
}
"""Sections of each tutorial that take long and that the exercises do not need. Nbval runs them."""


@pytest.mark.weekly
@pytest.mark.parametrize("path", TUTORIALS, ids=lambda path: path.stem)
def test_the_solutions_do_what_they_say(path):
    ran = run(path, NOT_NEEDED.get(path.stem[3:], ()))

    assert ran
    assert [told for told in (unlike(solution, shown) for solution, shown in ran) if told] == []


@pytest.mark.parametrize("path", TUTORIALS, ids=lambda path: path.stem)
def test_omitted_sections_exist(path):
    headings = {
        line.removeprefix("## ") for cell in read(path).cells for line in cell.source.split("\n") if line[:3] == "## "
    }

    assert set(NOT_NEEDED.get(path.stem[3:], ())) <= headings


@pytest.mark.parametrize("path", TUTORIALS, ids=lambda path: path.stem)
def test_every_tutorial_has_a_solution_that_can_be_checked(path):
    assert any(solution.gives for solution in solutions(read(path)))


def test_a_wrong_expected_output_is_detected():
    honest = Solution("run", "NodeLostError: ... (attempt 1):  it may")

    assert unlike(honest, "E NodeLostError: node 'a' went away (attempt 1):\nit may or may not") == ""
    assert "gave\n\nConnectionLostError" in unlike(honest, "ConnectionLostError: gone")
