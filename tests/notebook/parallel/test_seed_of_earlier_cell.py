"""`--seed` leaves the notebook the numbers of a seed that the user has set."""

from tests.notebook.parallel.comparing import open_notebook


def test_the_lines_around_a_loop_and_later_cells_follow_the_seed_of_an_earlier_cell(tmp_path):
    draw = "found += [random.random(), np.random.rand()]"
    found = []
    with open_notebook(tmp_path, "%mpreg start 1") as notebook:
        for first_line in ("# plain", "%%mpreg_parallel --seed 1"):
            notebook.begin("random.seed(3)\nnp.random.seed(4)\nfound = []")
            notebook.run(f"{first_line}\n{draw}\nvalues = [slow(x) for x in range(2)]\n{draw}")
            notebook.run(draw)
            found.append(notebook.shell.user_ns["found"])

    assert len(found[0]) == 6
    assert found[1] == found[0]


def test_the_seeds_of_iterations_on_threads_do_not_count_as_those_of_the_user(tmp_path):
    cell = "%%mpreg_parallel --seed 1\nfound.append(draw())\nvalues = [draw() for _ in range(2)]"
    with open_notebook(tmp_path, "%mpreg start 1") as notebook:
        notebook.begin("found = []\ndef draw():\n  return slow(0), random.random(), np.random.rand()")
        notebook.run(cell)
        notebook.run(cell)
        first, second = notebook.shell.user_ns["found"]

    assert first == second
