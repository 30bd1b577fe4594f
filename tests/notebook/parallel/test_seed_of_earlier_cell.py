"""`--seed` leaves the notebook the numbers of a seed that the user has set."""

import random
import runpy
import sys

import numpy as np
import pytest

from mpreg_lab.cells.reading.seeds import seeded_in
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


def test_a_seed_that_a_module_sets_counts_as_that_of_the_user(tmp_path, monkeypatch):
    (tmp_path / "project_setup.py").write_text("import random, numpy\nrandom.seed(3)\nnumpy.random.seed(4)")
    (tmp_path / "cells").mkdir()
    monkeypatch.syspath_prepend(tmp_path)
    draw = "found += [random.random(), np.random.rand()]"
    python, numpy = random.Random(3), np.random.RandomState(4)
    expected = [python.random(), numpy.rand(), python.random(), numpy.rand()]
    with open_notebook(tmp_path / "cells", "%mpreg start 1") as notebook:
        for earlier, inside in (("import project_setup", ""), ("", "import project_setup")):
            notebook.begin(f"found = []\n{earlier}")
            notebook.run(f"%%mpreg_parallel --seed 1\n{inside}\n{draw}\nvalues = [slow(x) for x in range(2)]")
            notebook.run(draw)
            del sys.modules["project_setup"]

            assert notebook.shell.user_ns["found"] == expected, (earlier, inside)


def test_a_seed_from_before_the_extension_was_loaded_counts_too(tmp_path):
    with open_notebook(tmp_path, "%unload_ext mpreg_lab") as notebook:
        notebook.begin()
        notebook.shell.run_cell("random.seed(3)", store_history=True)
        notebook.run("%load_ext mpreg_lab")
        notebook.run("%%mpreg_parallel --seed 1\nfound = random.random()")

        assert notebook.shell.user_ns["found"] == random.Random(3).random()


@pytest.mark.parametrize(
    ("last_lines", "is_seeded"),
    [
        ("main()", True),
        ("if __name__ == '__main__':\n  main()", False),
        ("if __name__ == '__main__':\n  pass\nelse:\n  main()", True),
        ("if __name__ != '__main__':\n  main()", True),
    ],
)
def test_a_module_from_before_the_extension_has_not_run_its_main_block(tmp_path, last_lines, is_seeded):
    (tmp_path / "training.py").write_text(f"import random\ndef main():\n  random.seed(3)\n{last_lines}")
    variables = runpy.run_path(str(tmp_path / "training.py"), run_name="training")

    found = seeded_in([(tmp_path / "training.py").read_text()], variables, are_imported=True)

    assert ("random" in found) is is_seeded
