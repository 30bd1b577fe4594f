"""Whatever else IPython does with a cell, its loops are parallel, or it says why they are not."""

import sys

import pytest

SET_UP = "items, out = [1, 2, 3], []"
LOOP = "for i in items:\n  out.append(slow(i))"
RESULTS = [4 / 7, 8 / 7, 1 / 7]


@pytest.fixture(autouse=True)
def every_loop_is_slow(assume):
    """A brief loop does not say that it runs in order."""
    assume("loops are slow")


@pytest.mark.parametrize("interactivity", ["all", "last"])
def test_a_notebook_that_shows_all_values_has_parallel_loops(notebook, monkeypatch, interactivity):
    monkeypatch.setattr(notebook.shell, "ast_node_interactivity", interactivity)
    for cell in (f"len(items)\n{LOOP}\n  print(i)", "1 + 1\n[slow(i) for i in items]"):
        seen = notebook.compare(SET_UP, cell)

        assert (seen.here, seen.said) == (0, ""), cell


@pytest.mark.parametrize("interactivity", ["all", "last"])
def test_a_loop_whose_values_are_shown_says_that_it_runs_in_order(notebook, monkeypatch, interactivity):
    monkeypatch.setattr(notebook.shell, "ast_node_interactivity", interactivity)

    seen = notebook.compare(SET_UP, "for i in items:\n  if i:\n    slow(i)")

    assert seen.here == 3
    assert "line 4" in seen.said
    assert "ast_node_interactivity" in seen.said


def test_the_loops_of_a_timed_line_are_parallel(notebook):
    for line in (
        "%time out = [slow(i) for i in items]",
        "out = %time [slow(i) for i in items]",
        "if items:\n  %time for i in items: out.append(slow(i))",
    ):
        notebook.begin(SET_UP)

        seen = notebook.run(f"%%mpreg_parallel --always\n{line}")

        assert (seen.here, seen.error, seen.said) == (0, None, ""), line
        assert "Wall time" in seen.printed
        assert notebook.shell.user_ns["out"] == RESULTS


def test_a_timed_loop_in_order_is_named_by_its_line_in_the_cell(notebook):
    notebook.begin(SET_UP)

    seen = notebook.run("%%mpreg_parallel --always\ny = 0\n%time for i in items: y = slow(y)")

    assert seen.said.startswith("line 3:")


def test_a_timed_line_that_fails_does_not_make_the_next_cell_parallel(notebook):
    notebook.begin(SET_UP)

    assert notebook.run("%%mpreg_parallel --always\n%time for for").error
    assert notebook.run(LOOP).here == 3


def test_code_that_another_magic_runs_is_said_to_run_in_order(notebook):
    for cell in (
        f"%%mpreg_parallel --always\n%%timeit -n1 -r1\n{LOOP}",
        f"%%timeit -n1 -r1\n%%mpreg_parallel --always\n{LOOP}",
        f"%%prun -q\n%%mpreg_parallel --always\n{LOOP}",
        "%%mpreg_parallel --always\n%timeit -n1 -r1 out.extend([slow(i) for i in items])",
    ):
        notebook.begin(SET_UP)

        seen = notebook.run(cell)

        assert notebook.shell.user_ns["out"] == RESULTS, (cell, seen.error)
        assert "in order" in seen.said, cell


def test_a_cell_that_cannot_be_rewritten_says_so_and_the_next_one_is_parallel(notebook):
    deep_sum = " + ".join(["1"] * int(sys.getrecursionlimit() * 0.4))

    seen = notebook.compare(SET_UP, f"{LOOP}\ntotal = {deep_sum}")

    assert seen.here == 3
    assert "RecursionError" in seen.said
    assert notebook.compare(SET_UP, LOOP).here == 0


def test_a_terminal_waits_for_an_empty_line(notebook):
    for text in ("%%mpreg_parallel", "%%mpreg_parallel --jobs 2\nout = []", "%%mpreg_workflow"):
        assert notebook.shell.check_complete(text)[0] == "incomplete", text
        assert notebook.shell.check_complete(f"{text}\n\n")[0] == "complete", text


def test_a_single_line_may_be_a_magic_without_its_sign(notebook):
    notebook.begin()

    assert notebook.run("%%mpreg_parallel\npwd").value == f"str {str(notebook.folder)!r}"
    notebook.run("pwd = 1")
    assert notebook.run("%%mpreg_parallel\npwd").value == "int 1"


def test_the_words_of_other_tools_lead_to_jobs(notebook):
    for flag in ("--workers 4", "--max-workers=4", "-n 4", "--cores 4"):
        assert "mean --jobs" in str(notebook.run(f"%%mpreg_parallel {flag}\nx = 1").error), flag


def test_a_space_in_the_name_of_the_magic_is_pointed_out(notebook):
    seen = notebook.run("%%mpreg parallel\nx = abs(-1)")

    assert "%%mpreg_parallel" in seen.said
    assert seen.error is None


def test_a_question_mark_shows_the_whole_help(notebook):
    for magic, word in (("%%mpreg_parallel", "--threads"), ("%%mpreg_workflow", "--assign"), ("%mpreg", "rerun")):
        assert word in notebook.shell.object_inspect_text(magic), magic
