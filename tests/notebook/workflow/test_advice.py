"""The code that a message of a workflow cell suggests works when it is pasted into the next cell."""

import re

import pytest
from IPython.utils.capture import capture_output

from mpreg_lab.notebook.output import step_output
from tests.notebook.magics.test_magics import run, shell  # noqa: F401

SETUP = """
%mpreg start 2
%mpreg config view plain
def inverse(x):
    return 1 / x
def say(x):
    print("said", x)
def fail(x):
    raise [KeyError, OSError, TypeError, ValueError, IndexError, EOFError][x]
def halves():
    yield from (1, 2)
"""
WAYS_TO_THE_RUN = [
    ("", ""),
    ("", "-o found"),
    ("del cluster", ""),
    ("del cluster\n%mpreg start 1 --name b --as _b", ""),
]


@pytest.fixture
def advice(shell):  # noqa: F811
    """Run a cell, and return the groups of a pattern in its output."""

    def advice(cell, pattern):
        with capture_output() as captured:
            shell.run_cell(cell)
        found = re.search(pattern, captured.stdout)
        assert found, captured.stdout
        return found[1] if found.re.groups == 1 else found.groups()

    run(shell, SETUP)
    return advice


@pytest.mark.parametrize(("before", "flags"), WAYS_TO_THE_RUN)
def test_advice_reaches_the_run_with_or_without_a_variable(shell, advice, monkeypatch, before, flags):  # noqa: F811
    monkeypatch.setattr(step_output, "MOST_CHARACTERS", 8)
    run(shell, before)
    magic = f"%%mpreg -c notebook {flags}\n"

    frame = advice(magic + "parts = [inverse(x) for x in (1, 0, 2)]", "have results: (.*)")
    assert run(shell, frame).result.dropna().tolist() == [1.0, 0.5]
    failed = advice(magic + "parts = [fail(x) for x in range(6)]", "and 1 more: (.*)")
    assert len(run(shell, failed)) == 6
    printing = advice(magic + "parts = [say(x) for x in range(3)];", "To see all output: (.*)]")
    assert advice(printing, "(said 2)")


def test_the_options_for_failed_items_let_the_run_succeed(shell, advice):  # noqa: F811
    cell = "%%mpreg\nparts = [inverse(x) {} for x in (1, 0)]"

    skip, replace = advice(cell.format(""), r"add (\| \S+) or (\| \S+)")

    assert run(shell, cell.format(skip))["parts"] == [1.0]
    assert run(shell, cell.format(replace))["parts"] == [1.0, None]


def test_the_lines_for_a_nested_call_make_it_a_step(shell, advice):  # noqa: F811
    run(shell, "cluster.register(inverse)")

    lines = advice("%%mpreg\na = abs(inverse(next(halves())))", r"write:\n((?:    .*\n)+)")

    ran = run(shell, f"%%mpreg\n{lines}")
    assert (ran["a"], len(ran.record.steps)) == (1, 2)


def test_the_remedies_for_a_name_of_a_cell_give_its_value(shell, advice):  # noqa: F811
    flagged = "%%mpreg --no-assign"
    run(shell, f"{flagged}\na = inverse(2)")
    flag, option, item = advice("a", r"remove (--\S+) from %%mpreg_workflow, or add (.*) and write (.*)")

    run(shell, f"{flagged} {option}\na = inverse(2)")
    assert run(shell, item) == run(shell, advice("a", "write (.*), or")) == 0.5
    run(shell, f"{flagged.replace(flag, '')}\na = inverse(2)")
    assert run(shell, "a") == 0.5


def test_the_line_for_a_loop_over_a_generator_makes_it_a_fan_out(shell, advice):  # noqa: F811
    loop = "out = []\nfor x in {}:\n    out.append(inverse(x))"

    line = advice(f"%%mpreg --assign\n{loop.format('halves()')}", "write `(.*)`")

    ran = run(shell, f"%%mpreg --assign\n{line}\n{loop.format(line.split()[0])}")
    assert len(ran.record.group("out").steps) == 2


def test_the_command_after_a_check_replaces_the_result(shell, advice):  # noqa: F811
    run(shell, "import uuid\ndef draw():\n    return uuid.uuid4()")
    cell = "%%mpreg --cache {}\na = draw()"
    first = run(shell, cell.format(""))["a"]

    command = re.search("%mpreg .*", repr(run(shell, cell.format("--check"))))[0]

    assert run(shell, command)["a"] == run(shell, cell.format(""))["a"] != first


def test_the_example_for_a_cell_without_functions_registers_one(shell, advice):  # noqa: F811
    run(shell, "%%mpreg_functions\n" + advice("%%mpreg_functions\nx = 1", "at least one: (.*)"))

    assert run(shell, "cluster.call('double', 2)") == 4


def test_the_command_for_the_events_of_a_large_run_lists_them(shell, advice):  # noqa: F811
    ran = run(shell, "%%mpreg\na = [abs(x) for x in range(30)]")
    ran.plain = False

    command = re.search("(%mpreg .*?) has all", ran._repr_mimebundle_()[0]["text/html"])[1]

    assert run(shell, command).equals(ran.events())
