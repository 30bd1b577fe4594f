"""The cache in workflow cells: the switch, the dry run, and pipelines over several cells."""

import pytest
from IPython.utils.capture import capture_output

from mpreg_lab.errors import NotationError
from tests.notebook.magics.test_magics import run, shell

__all__ = ["shell"]

FUNCTIONS = "def load(n): return list(range(n))\ndef double(x): return 2 * x"
CELL = "rows = load(3)\ntable = [double(x) for x in rows]"


@pytest.fixture
def prepared(shell):
    run(shell, "%mpreg start 1")
    run(shell, FUNCTIONS)
    return run(shell, f"%%mpreg_workflow --cache -o prep\n{CELL}")


def said(shell, cell):
    with capture_output() as output:
        shell.run_cell(cell).raise_error()
    return output.stdout


def test_the_switch_caches_all_steps_of_its_cell_only(shell, prepared):
    assert run(shell, f"%%mpreg_workflow --cache\n{CELL}").record.summary == "5 steps: 5 cached"
    assert run(shell, f"%%mpreg_workflow\n{CELL}").record.summary == "5 steps: 5 done"


def test_a_dry_run_says_what_will_run_and_why(shell, prepared):
    run(shell, "def double(x): return x + x")

    predicted = run(shell, f"%%mpreg_workflow --cache --dry-run -o plan\n{CELL}")

    assert predicted is shell.user_ns["plan"]
    headline, reason = repr(predicted).splitlines()
    assert headline.startswith("3 of 4 steps will run, about ")
    assert reason == "  table (3 steps): `double` changed"
    assert "3 of 4 steps will run" in predicted._repr_html_()


def test_a_dry_run_uses_the_switch_of_the_cluster(shell):
    run(shell, "%mpreg start 1 --cache")
    run(shell, FUNCTIONS)
    run(shell, f"%%mpreg_workflow\n{CELL}")

    assert run(shell, f"%%mpreg_workflow --dry-run\n{CELL}").headline == "0 of 4 steps will run"


def test_a_step_of_a_run_without_a_cell_gets_a_hint(shell, prepared):
    run(shell, "from mpreg_lab import Step, Workflow\nprep = cluster.run(Workflow([Step('part', 'load', [1])]))")
    with pytest.raises(NotationError, match=r'Write prep\["part"\]'):
        run(shell, "%%mpreg_workflow\ntotal = sum(part)")
    run(shell, "cluster.run(Workflow([Step('other', 'load', [1])]))")
    with pytest.raises(NotationError, match="-o "):
        run(shell, "%%mpreg_workflow --dry-run\ntotal = sum(other)")


def test_an_outdated_result_of_an_earlier_cell_is_marked_where_it_is_used(shell, prepared):
    later = '%%mpreg_workflow -o report\ntotal = sum(prep["table"])\ncount = len(prep["rows"])'
    assert "outdated" not in said(shell, later)
    run(shell, "def double(x): return 3 * x")

    text = said(shell, later)

    assert 'prep["table"] is outdated: `double` changed' in text
    assert 'prep["rows"]' not in text
    assert shell.user_ns["report"].frame().loc["table[1]", "reason"] == "`double` changed"


def test_a_rerun_names_the_results_of_a_changed_function_and_offers_to_run_them(shell, prepared):
    run(shell, f"%%mpreg_workflow\n{CELL}\ntotal = sum(table)")
    run(shell, "def double(x): return 3 * x")

    text = said(shell, "%mpreg rerun --from total -o mixed")

    assert "outdated results of table (3 steps): `double` changed" in text
    assert (shell.user_ns["mixed"]["total"], run(shell, "%mpreg rerun --from-outdated")["total"]) == (6, 9)
    assert "%mpreg rerun --from-outdated" in text


def test_a_check_says_that_the_functions_run_and_names_the_steps_that_differ(shell, prepared):
    run(shell, "import os\ndef token(): return os.urandom(8)")
    cell = f"{CELL}\nkey = token()"
    run(shell, f"%%mpreg_workflow --cache\n{cell}")

    text = said(shell, f"%%mpreg_workflow --check -o found\n{cell}")

    assert "6 steps really run again" in text
    assert list(shell.user_ns["found"].different) == ["key"]
    assert len(run(shell, f"%%mpreg_workflow --check --sample 2\n{CELL}").same) == 2
    for wrong in ("--sample 2", "--check --dry-run"):
        with pytest.raises(Exception, match="--check"):
            run(shell, f"%%mpreg_workflow {wrong}\n{CELL}")
